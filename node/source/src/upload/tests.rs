//! Uploads through a pipe.

use std::io::{self, BufReader, Read as _};
use std::path::Path;
use std::process::Command;
use std::time::{Duration, SystemTime};

use super::cache::Cache;
use super::{Sent, Upload};
use crate::Source;

fn shell(directory: &Path, script: &str) -> String {
    let ended = Command::new("sh").args(["-ec", script]).current_dir(directory).output().unwrap();
    assert!(ended.status.success(), "{ended:?}");
    String::from_utf8(ended.stdout).unwrap()
}

/// Sends an upload over a connection that ends after `most` bytes.
fn send(upload: &Upload, cache: &Cache, most: u64) -> io::Result<Sent> {
    let ((input, server), (answers, answering)) = (io::pipe()?, io::pipe()?);
    std::thread::scope(|scope| {
        scope.spawn(|| cache.receive(input.take(most), answering));
        upload.send(
            server,
            BufReader::new(b"Welcome, without a line break".chain(answers)),
            |_, _| {},
        )
    })
}

#[test]
fn a_cut_upload_continues_and_only_new_or_damaged_chunks_are_sent() {
    let root = tempfile::tempdir().unwrap();
    let (root, site) = (root.path(), root.path().join("site"));
    let mut noise = vec![0; 4_000_000];
    blake3::Hasher::new().finalize_xof().fill(&mut noise);
    shell(
        root,
        "mkdir -p site/empty site/.git 'site/a b'; cd site; echo 'exclude = [\".env\"]' >baton.toml; echo secret >.env; touch .git/x none 'a b/ä'; chmod +x none; ln -s none link",
    );
    std::fs::write(site.join("large"), noise).unwrap();
    let (cache, read) = (Cache::open(&root.join("cache")).unwrap(), || {
        Upload::of(&Source::here(site.to_str().unwrap()).unwrap()).unwrap()
    });

    let upload = read();
    assert!(send(&upload, &cache, 3_000_000).is_err() && cache.assemble(upload.id()).is_err());
    assert!(send(&upload, &cache, u64::MAX).unwrap().new < 1_300_000);
    let files = cache.assemble(upload.id()).unwrap();
    shell(
        root,
        &format!(
            "diff -r --no-dereference -x .git -x .env site {0}; cd {0}; test -x none -a ! -e .env -a ! -e .git",
            files.path.display()
        ),
    );
    assert_eq!(send(&upload, &cache, u64::MAX).unwrap().new, 0);

    shell(
        root,
        "(echo; cat site/large) >moved; mv moved site/large; for file in $(find cache -size -100c -type f); do echo >$file; done",
    );
    let upload = read();
    assert!(send(&upload, &cache, u64::MAX).unwrap().new < 600_000);
    let files = cache.assemble(upload.id()).unwrap();
    shell(root, &format!("diff -r --no-dereference -x .git -x .env site {}", files.path.display()));

    cache.trim(SystemTime::now(), 0).unwrap();
    assert!(cache.assemble(upload.id()).is_ok());
    cache.trim(SystemTime::now() + Duration::from_secs(7200), 0).unwrap();
    shell(root, "echo changed >site/baton.toml");
    assert!(
        send(&upload, &cache, u64::MAX)
            .unwrap_err()
            .to_string()
            .ends_with("baton.toml has changed during the upload")
    );
}

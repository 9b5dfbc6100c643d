//! Tests of uploads, with pipes in place of ssh.

use std::io::{self, BufReader, Read as _};
use std::path::Path;
use std::process::Command;
use std::time::{Duration, SystemTime};

use super::cache::UploadCache;
use super::{Upload, UploadStats};
use crate::ReleaseSource;

fn shell(directory: &Path, script: &str) -> String {
    let output = Command::new("sh").args(["-ec", script]).current_dir(directory).output().unwrap();
    assert!(output.status.success(), "{output:?}");
    String::from_utf8(output.stdout).unwrap()
}

/// Sends an upload over a connection that ends after `max_bytes` bytes.
fn send(upload: &Upload, cache: &UploadCache, max_bytes: u64) -> io::Result<UploadStats> {
    let ((input, server), (responses, response_writer)) = (io::pipe()?, io::pipe()?);
    std::thread::scope(|scope| {
        scope.spawn(|| cache.receive(input.take(max_bytes), response_writer));
        upload.send(
            server,
            BufReader::new(b"Welcome, without a line break".chain(responses)),
            |_, _| {},
        )
    })
}

#[test]
fn interrupted_upload_resumes_and_sends_only_new_or_damaged_chunks() {
    let root = tempfile::tempdir().unwrap();
    let (root, site) = (root.path(), root.path().join("site"));
    let mut noise = vec![0; 4_000_000];
    blake3::Hasher::new().finalize_xof().fill(&mut noise);
    shell(
        root,
        "mkdir -p site/empty site/.git 'site/a b'; cd site; echo 'exclude = [\".env\"]' >baton.toml; echo secret >.env; touch .git/x none 'a b/ä'; chmod +x none; ln -s none link",
    );
    std::fs::write(site.join("large"), noise).unwrap();
    let (cache, read) = (UploadCache::open(&root.join("cache")).unwrap(), || {
        Upload::from_source(&ReleaseSource::from_local_path(site.to_str().unwrap()).unwrap())
            .unwrap()
    });

    let upload = read();
    assert!(send(&upload, &cache, 3_000_000).is_err() && cache.assemble(upload.id()).is_err());
    assert!(send(&upload, &cache, u64::MAX).unwrap().sent_bytes < 1_300_000);
    let files = cache.assemble(upload.id()).unwrap();
    shell(
        root,
        &format!(
            "diff -r --no-dereference -x .git -x .env site {0}; cd {0}; test -x none -a ! -e .env -a ! -e .git",
            files.path.display()
        ),
    );
    assert_eq!(send(&upload, &cache, u64::MAX).unwrap().sent_bytes, 0);

    shell(
        root,
        "(echo; cat site/large) >moved; mv moved site/large; for file in $(find cache -size -100c -type f); do echo >$file; done",
    );
    let upload = read();
    assert!(send(&upload, &cache, u64::MAX).unwrap().sent_bytes < 600_000);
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

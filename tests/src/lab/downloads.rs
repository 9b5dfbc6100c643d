//! Cache of the files that this host downloads for its labs.

use std::fs::{self, File};
use std::hash::{DefaultHasher, Hash, Hasher as _};
use std::path::{Path, PathBuf};
use std::process::Command;

use super::LabServer;
use super::slot::CACHE_DIR;
use crate::binaries::run;

impl LabServer {
    /// Copies the files that `script` downloads or builds into the directory `to` on the server.
    /// The script runs once, in an empty directory on this host.
    #[track_caller]
    pub fn fetch(&self, script: &str, to: &str) {
        let archive = cached("files", script, |directory| {
            let work = tempfile::tempdir().unwrap();
            let script =
                format!(r#"mkdir files && cd files && {script} && tar -cf "$0/files.tar" ."#);
            run(Command::new("sh").args(["-c", &script]).arg(directory).current_dir(&work))
                .assert_code(0);
        });
        self.copy_file(&archive.join("files.tar"), "/root/files.tar");
        self.output(&format!("mkdir -p {to} && tar -C {to} -xf files.tar && chmod -R a+rX {to}"));
    }
}

/// Returns the cache directory for `key`. `fetch` fills it once, even if several tests need it at
/// the same time.
pub(super) fn cached(kind: &str, key: impl Hash, fetch: impl FnOnce(&Path)) -> PathBuf {
    let mut hasher = DefaultHasher::new();
    key.hash(&mut hasher);
    let directory = Path::new(CACHE_DIR).join(format!("{kind}-{:016x}", hasher.finish()));
    let lock = File::create(directory.with_extension("lock")).unwrap();
    lock.lock().unwrap();
    if !directory.exists() {
        // At normal CPU priority, a build of Next.js would use most of its test's time limit.
        crate::priority::raise();
        let unfinished = directory.with_extension("unfinished");
        let _ = fs::remove_dir_all(&unfinished);
        fs::create_dir(&unfinished).unwrap();
        fetch(&unfinished);
        fs::rename(unfinished, &directory).unwrap();
    }
    directory
}

//! Files that this host fetches for its labs, and keeps.

use std::fs::{self, File};
use std::hash::{DefaultHasher, Hash, Hasher as _};
use std::path::{Path, PathBuf};
use std::process::Command;

use super::LabServer;
use super::slot::CACHE_DIR;
use crate::binaries::run;

impl LabServer {
    /// Puts the files that a script fetches or builds into a directory. The script runs once, in an empty directory of this host.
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

/// Returns the directory for `key`. `fetch` fills it once, also if several tests ask at the same time.
pub(super) fn cached(kind: &str, key: impl Hash, fetch: impl FnOnce(&Path)) -> PathBuf {
    let mut hasher = DefaultHasher::new();
    key.hash(&mut hasher);
    let directory = Path::new(CACHE_DIR).join(format!("{kind}-{:016x}", hasher.finish()));
    let lock = File::create(directory.with_extension("lock")).unwrap();
    lock.lock().unwrap();
    if !directory.exists() {
        // With its usual share, a build of Next.js would take most of its test's time limit.
        crate::priority::raise();
        let unfinished = directory.with_extension("unfinished");
        let _ = fs::remove_dir_all(&unfinished);
        fs::create_dir(&unfinished).unwrap();
        fetch(&unfinished);
        fs::rename(unfinished, &directory).unwrap();
    }
    directory
}

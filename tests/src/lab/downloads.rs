//! Files that this host fetches for its labs, and keeps.

use std::fs::{self, File};
use std::hash::{DefaultHasher, Hash, Hasher as _};
use std::path::{Path, PathBuf};

use super::slot::HOME;

/// Returns the directory for `key`. `fetch` fills it once, also if several tests ask at the same time.
pub(super) fn cached(kind: &str, key: impl Hash, fetch: impl FnOnce(&Path)) -> PathBuf {
    let mut hasher = DefaultHasher::new();
    key.hash(&mut hasher);
    let directory = Path::new(HOME).join(format!("{kind}-{:016x}", hasher.finish()));
    let lock = File::create(directory.with_extension("lock")).unwrap();
    lock.lock().unwrap();
    if !directory.exists() {
        let unfinished = directory.with_extension("unfinished");
        let _ = fs::remove_dir_all(&unfinished);
        fs::create_dir(&unfinished).unwrap();
        fetch(&unfinished);
        fs::rename(unfinished, &directory).unwrap();
    }
    directory
}

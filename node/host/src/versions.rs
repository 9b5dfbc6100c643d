//! Reserves automatic version numbers, so that the daemon and the builds on this server never pick
//! the same one. A release may be created minutes after its version is chosen.

use std::fs::File;
use std::io;
use std::path::Path;

use baton_api::version_names::timestamp_version;
use baton_base::id::Version;
use baton_files::access::FileAccess;

/// File in the data directory that lists the latest reserved versions, one per line.
const FILE: &str = "versions";

/// Number of versions kept in the file. No more releases than this are in progress at once.
const RESERVED_MAX: usize = 64;

/// Returns an automatic version that is not in `taken`, and that no other process on this server
/// will get. Does blocking I/O.
pub fn reserve(data_dir: &Path, taken: impl IntoIterator<Item = Version>) -> io::Result<Version> {
    let path = data_dir.join(FILE);
    let lock = FileAccess::Private.open_or_create(&path).and_then(|_| File::open(&path))?;
    lock.lock()?;
    let text = String::from_utf8_lossy(&std::fs::read(&path)?).into_owned();
    let mut reserved = Vec::from_iter(text.lines().filter_map(|line| line.parse::<Version>().ok()));
    let version = timestamp_version(taken.into_iter().chain(reserved.clone()));
    reserved.push(version.clone());
    let latest_versions = reserved.iter().skip(reserved.len().saturating_sub(RESERVED_MAX));
    FileAccess::Private
        .write(&path, String::from_iter(latest_versions.map(|version| format!("{version}\n"))))?;
    Ok(version)
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn simultaneous_releases_get_different_versions() {
        let data_dir = tempfile::tempdir().unwrap();
        let versions = std::thread::scope(|scope| {
            let threads = Vec::from_iter(
                (0..8).map(|_| scope.spawn(|| reserve(data_dir.path(), []).unwrap())),
            );
            BTreeSet::from_iter(threads.into_iter().map(|thread| thread.join().unwrap()))
        });
        assert_eq!(versions.len(), 8);
    }
}

//! Comparison of files, and the replacement of a configuration file. After a crash, the file has either the old or the new text.

use std::ffi::OsString;
use std::fs::File;
use std::io::{self, Read as _};
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

/// Bytes that are compared at a time.
const BLOCK_BYTES: usize = 64 * 1024;

/// Returns whether two files have the same content.
pub(crate) fn has_same_bytes(a: &Path, b: &Path) -> io::Result<bool> {
    let (mut a, mut b) = (File::open(a)?, File::open(b)?);
    let (mut of_a, mut of_b) = (Vec::new(), Vec::new());
    loop {
        of_a.clear();
        of_b.clear();
        a.by_ref().take(BLOCK_BYTES as u64).read_to_end(&mut of_a)?;
        b.by_ref().take(BLOCK_BYTES as u64).read_to_end(&mut of_b)?;
        if of_a != of_b {
            return Ok(false);
        }
        if of_a.is_empty() {
            return Ok(true);
        }
    }
}

/// Writes the new text of `file` beside it, durably and with the same owner and permissions. Returns the path of the new file, which
/// the caller renames or removes.
pub fn prepare(file: &Path, text: &str) -> io::Result<PathBuf> {
    let mut new = OsString::from(file);
    new.push(".baton-new");
    let new = PathBuf::from(new);
    std::fs::write(&new, text)?;
    if let Ok(old) = std::fs::metadata(file) {
        // A service may read its file by its group. Only root can give a file away, so for other users this is an attempt.
        let _ = std::os::unix::fs::chown(&new, Some(old.uid()), Some(old.gid()));
        std::fs::set_permissions(&new, old.permissions())?;
    }
    File::open(&new)?.sync_all()?;
    Ok(new)
}

/// Replaces the text of `file`, or creates it.
pub fn replace(file: &Path, text: &str) -> io::Result<()> {
    std::fs::rename(prepare(file, text)?, file)
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt as _;

    use super::*;

    #[test]
    fn a_file_that_is_replaced_keeps_its_permissions() {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("node.toml");
        replace(&file, "old").unwrap();
        std::fs::set_permissions(&file, std::fs::Permissions::from_mode(0o600)).unwrap();
        replace(&file, "new").unwrap();
        assert_eq!(std::fs::read_to_string(&file).unwrap(), "new");
        assert_eq!(std::fs::metadata(&file).unwrap().permissions().mode() & 0o777, 0o600);
        assert_eq!(std::fs::read_dir(dir.path()).unwrap().count(), 1, "nothing else is left");
    }
}

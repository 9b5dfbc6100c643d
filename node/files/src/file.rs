//! Comparison of files, and the replacement of a configuration file. After a crash, the file has either the old or the new text.

use crate::access::Access;
use std::ffi::OsString;
use std::fs::{File, Permissions};
use std::io::{self, Read as _, Write as _};
use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _};
use std::path::{Path, PathBuf};

/// Bytes that are compared at a time.
const BLOCK_BYTES: usize = 64 * 1024;

/// Links that one path may lead through, as in the kernel.
pub const LINKS_MAX: u32 = 40;

/// Bytes of a token, a key or a password.
const SECRET_BYTES_MAX: u64 = 64 * 1024;

/// Reads a token, a key or a password, without a byte order mark and the white space at its end.
///
/// # Errors
/// The input is too long for one, or no text in UTF-8.
pub fn read_secret(input: impl io::Read) -> io::Result<String> {
    let mut bytes = Vec::new();
    if input.take(SECRET_BYTES_MAX + 1).read_to_end(&mut bytes)? as u64 > SECRET_BYTES_MAX {
        return Err(io::Error::other(format!("it has more than {SECRET_BYTES_MAX} bytes")));
    }
    let text = String::from_utf8(bytes)
        .map_err(|_| io::Error::other("it is no text in UTF-8. Save it in that encoding"))?;
    Ok(text.trim_start_matches('\u{feff}').trim_end().to_owned())
}

/// Returns whether two files have the same content.
pub fn has_same_bytes(a: &Path, b: &Path) -> io::Result<bool> {
    let (mut a, mut b) = (File::open(a)?, File::open(b)?);
    let (mut of_a, mut of_b) = (Vec::new(), Vec::new());
    loop {
        of_a.clear();
        of_b.clear();
        (&mut a).take(BLOCK_BYTES as u64).read_to_end(&mut of_a)?;
        (&mut b).take(BLOCK_BYTES as u64).read_to_end(&mut of_b)?;
        if of_a != of_b {
            return Ok(false);
        }
        if of_a.is_empty() {
            return Ok(true);
        }
    }
}

/// Returns the path to which the links at `path` lead, also if no file is there yet. Another user's link could lead root to replace any file.
pub fn follow_links(path: &Path) -> io::Result<PathBuf> {
    let mut path = path.to_owned();
    for _ in 0..LINKS_MAX {
        let Ok(target) = std::fs::read_link(&path) else { return Ok(path) };
        if ![0, rustix::process::geteuid().as_raw()].contains(&path.symlink_metadata()?.uid()) {
            return Err(io::Error::other(format!(
                "{} is a link of another user. Name the file itself",
                path.display()
            )));
        }
        path = path.with_file_name("").join(target);
    }
    Err(rustix::io::Errno::LOOP.into())
}

/// Makes a file that only its owner can read, from its first byte on, and syncs it. Whatever had its name is removed, so that no link
/// is followed.
pub fn write_private(path: &Path, bytes: &[u8]) -> io::Result<File> {
    match std::fs::remove_file(path) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
        _ => {}
    }
    let mut file = Access::Private.new_file(path)?;
    file.write_all(bytes)?;
    file.sync_all().map(|()| file)
}

/// Writes the new text of `file` beside it, durably and with the same owner and permissions. Returns the path of the new file, which
/// the caller gives to [`commit`] or removes.
pub fn prepare(file: &Path, text: &str) -> io::Result<PathBuf> {
    let mut path = OsString::from(file);
    path.push(".baton-new");
    let new = write_private(path.as_ref(), &super::saved::encode(text))?;
    let old = std::fs::metadata(file).ok();
    if let Some(old) = &old {
        // A service may read its file by its group. Only root can give a file away, so for other users this is an attempt.
        let _ = std::os::unix::fs::fchown(&new, Some(old.uid()), Some(old.gid()));
    }
    new.set_permissions(
        old.map_or(Permissions::from_mode(Access::Public.file_mode()), |it| it.permissions()),
    )?;
    new.sync_all().map(|()| path.into())
}

/// Puts a prepared file in the place of `file`, durably.
pub fn commit(new: &Path, file: &Path) -> io::Result<()> {
    std::fs::rename(new, file)?;
    let directory = file.parent().filter(|it| *it != Path::new(""));
    File::open(directory.unwrap_or(Path::new(".")))?.sync_all()
}

/// Replaces the text of `file`, or creates it.
pub fn replace(file: &Path, text: &str) -> io::Result<()> {
    commit(&prepare(file, text)?, file)
}

/// Replaces a file by one that nobody but its owner can read at any moment. A missing directory is made in the same way.
pub fn replace_private(file: &Path, text: &str) -> io::Result<()> {
    Access::Private.directory(file.parent().unwrap_or(file))?;
    let mut new = OsString::from(file);
    new.push(".baton-new");
    write_private(new.as_ref(), text.as_bytes())?.sync_all()?;
    commit(new.as_ref(), file)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_secret_is_read_without_its_mark_and_only_up_to_its_limit() {
        assert_eq!(read_secret("\u{feff}s3cret\r\n".as_bytes()).unwrap(), "s3cret");
        assert!(read_secret(io::repeat(b'a')).unwrap_err().to_string().contains("more than"));
    }

    #[test]
    fn a_file_that_is_replaced_keeps_its_permissions() {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("node.toml");
        replace(&file, "old").unwrap();
        std::fs::set_permissions(&file, Permissions::from_mode(0o600)).unwrap();
        let other = tempfile::NamedTempFile::new().unwrap();
        std::os::unix::fs::symlink(other.path(), dir.path().join("node.toml.baton-new")).unwrap();
        replace(&file, "new").unwrap();
        assert_eq!(std::fs::read_to_string(other.path()).unwrap(), "", "no link is followed");
        assert_eq!(std::fs::read_to_string(&file).unwrap(), "new");
        assert_eq!(std::fs::metadata(&file).unwrap().permissions().mode() & 0o777, 0o600);
        assert_eq!(std::fs::read_dir(dir.path()).unwrap().count(), 1, "nothing else is left");
    }
}

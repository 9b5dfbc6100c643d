//! Comparison of files, and the one way to replace a file. After a crash, the file has either the old or the new bytes.

use crate::access::FileAccess;
use std::ffi::OsString;
use std::fs::{File, Permissions};
use std::io::{self, Read as _, Write as _};
use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _};
use std::path::{Path, PathBuf};

/// Bytes that are compared at a time.
const COMPARE_BLOCK_BYTES: usize = 64 * 1024;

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
    let (mut block_a, mut block_b) = (Vec::new(), Vec::new());
    loop {
        block_a.clear();
        block_b.clear();
        (&mut a).take(COMPARE_BLOCK_BYTES as u64).read_to_end(&mut block_a)?;
        (&mut b).take(COMPARE_BLOCK_BYTES as u64).read_to_end(&mut block_b)?;
        if block_a != block_b {
            return Ok(false);
        }
        if block_a.is_empty() {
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

/// Way in which a file is replaced. Readers, and a process that is killed, leave either the old or the new bytes.
#[derive(Clone, Copy)]
pub struct AtomicWriter {
    /// Mode of the new file; `None` for the owner and the mode of the old one.
    pub access: Option<FileAccess>,
    /// Whether the new bytes must outlast a power cut. Without that, the file can be empty after one.
    pub is_durable: bool,
}

/// Change of the disk during a replacement, for the store's simulation of power cuts.
#[allow(missing_docs)]
pub enum ReplaceStep<'a> {
    Removed(&'a Path),
    Written(&'a Path),
    Synced(&'a Path),
    Renamed(&'a Path, &'a Path),
}

impl AtomicWriter {
    /// Replacement of a person's file.
    pub const KEEP_PERMISSIONS: Self = Self { access: None, is_durable: true };

    /// Returns the durable replacement by a file with this mode.
    pub const fn durable(access: FileAccess) -> Self {
        Self { access: Some(access), is_durable: true }
    }

    /// Gives `file` these bytes, or creates it.
    pub fn write(self, file: &Path, bytes: &[u8]) -> io::Result<()> {
        self.write_checked(file, bytes, |_| Ok(()), |_| {})
    }

    /// Like [`Self::write`], if `check` accepts the new file, which lies beside the old one until then. `on_step` gets each step.
    pub fn write_checked(
        self,
        file: &Path,
        bytes: &[u8],
        check: impl FnOnce(&Path) -> io::Result<()>,
        mut on_step: impl FnMut(ReplaceStep<'_>),
    ) -> io::Result<()> {
        let mut new = OsString::from(file);
        new.push(".baton-new");
        let new = Path::new(&new);
        // The directory may belong to another user. Only a new file is sure not to be a link to some other file.
        match std::fs::remove_file(new) {
            Ok(()) => on_step(ReplaceStep::Removed(new)),
            Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
            Err(_) => {}
        }
        let mut temporary = self.access.unwrap_or(FileAccess::Private).create_new_file(new)?;
        temporary.write_all(bytes)?;
        if self.access.is_none() {
            copy_owner_and_mode(&temporary, file)?;
        }
        on_step(ReplaceStep::Written(new));
        if self.is_durable {
            temporary.sync_all()?;
            on_step(ReplaceStep::Synced(new));
        }
        if let Err(error) = check(new) {
            return std::fs::remove_file(new).and(Err(error));
        }
        std::fs::rename(new, file)?;
        on_step(ReplaceStep::Renamed(new, file));
        if self.is_durable {
            let directory =
                file.parent().filter(|it| *it != Path::new("")).unwrap_or(Path::new("."));
            File::open(directory)?.sync_all()?;
            on_step(ReplaceStep::Synced(directory));
        }
        Ok(())
    }
}

/// Gives a new file the owner and the mode of an old one; if there is none, a mode for all readers.
fn copy_owner_and_mode(new: &File, old: &Path) -> io::Result<()> {
    let old = std::fs::metadata(old).ok();
    if let Some(old) = &old {
        // A service may read its file by its group. Only root can give a file away, so for other users this is an attempt.
        let _ = std::os::unix::fs::fchown(new, Some(old.uid()), Some(old.gid()));
    }
    new.set_permissions(
        old.map_or(Permissions::from_mode(FileAccess::Public.file_mode()), |it| it.permissions()),
    )
}

/// Replaces the text of a person's file, or creates it.
pub fn replace(file: &Path, text: &str) -> io::Result<()> {
    AtomicWriter::KEEP_PERMISSIONS.write(file, &super::text_file::encode(text))
}

/// Replaces a file by one that nobody but its owner can read at any moment. A missing directory is made in the same way.
pub fn replace_private(file: &Path, text: &str) -> io::Result<()> {
    FileAccess::Private.ensure_directory(file.parent().unwrap_or(file))?;
    AtomicWriter::durable(FileAccess::Private).write(file, text.as_bytes())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn secret_is_read_without_byte_order_mark_and_limited_in_size() {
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

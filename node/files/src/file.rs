//! Atomic file replacement, which all of baton uses: after a crash, a file has either its old or
//! its new content. Also has helpers that compare files, resolve symlinks and read secrets.

use crate::access::FileAccess;
use std::ffi::OsString;
use std::fs::{File, Permissions};
use std::io::{self, Read as _, Write as _};
use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _};
use std::path::{Path, PathBuf};

const COMPARE_BLOCK_BYTES: usize = 64 * 1024;

/// Maximum number of symlinks in one path. The kernel has the same limit.
pub const LINKS_MAX: u32 = 40;

const SECRET_BYTES_MAX: u64 = 64 * 1024;

/// Reads a token, key or password, and strips a byte order mark and trailing whitespace.
///
/// # Errors
/// The input is longer than [`SECRET_BYTES_MAX`], or is not UTF-8.
pub fn read_secret(input: impl io::Read) -> io::Result<String> {
    let text = crate::text_file::read_from(input, SECRET_BYTES_MAX)?;
    match text.contains(crate::text_file::is_escaped_byte) {
        true => Err(io::Error::other("it is no text in UTF-8. Save it in that encoding")),
        false => Ok(text.trim_end().to_owned()),
    }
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

/// Resolves the symlinks at `path`, even if the target does not exist yet. Rejects another user's
/// symlink, which could trick root into replacing any file.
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

/// Options for replacing a file atomically. Readers see either the old or the new content, even if
/// the writer is killed.
#[derive(Clone, Copy)]
pub struct AtomicWriter {
    /// Mode of the new file. `None` keeps the old file's owner and mode.
    pub access: Option<FileAccess>,
    /// Whether the new content must survive a power cut. Otherwise the file can be empty after one.
    pub is_durable: bool,
}

/// One disk operation of a replacement. The store's simulation of power cuts observes these.
pub enum ReplaceStep<'a> {
    Removed(&'a Path),
    Written(&'a Path),
    Synced(&'a Path),
    Renamed(&'a Path, &'a Path),
}

impl AtomicWriter {
    /// Durable, and keeps the owner and the mode. For files that belong to an admin.
    pub const KEEP_PERMISSIONS: Self = Self { access: None, is_durable: true };

    /// Returns a durable writer that gives the file this mode.
    pub const fn durable(access: FileAccess) -> Self {
        Self { access: Some(access), is_durable: true }
    }

    /// Replaces or creates `file`.
    pub fn write(self, file: &Path, bytes: &[u8]) -> io::Result<()> {
        self.write_checked(file, bytes, |_| Ok(()), |_| {})
    }

    /// Like [`Self::write`], but first passes the temporary file, which lies next to `file`, to
    /// `check`. Reports each disk operation to the last argument.
    pub fn write_checked(
        self,
        file: &Path,
        bytes: &[u8],
        check: impl FnOnce(&Path) -> io::Result<()>,
        mut on_step: impl FnMut(ReplaceStep<'_>),
    ) -> io::Result<()> {
        let mut temporary_name = OsString::from(file);
        temporary_name.push(".baton-new");
        let temporary_path = Path::new(&temporary_name);
        // The directory may belong to another user, who could have put a symlink here. Only a newly
        // created file is safe to write.
        match std::fs::remove_file(temporary_path) {
            Ok(()) => on_step(ReplaceStep::Removed(temporary_path)),
            Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
            Err(_) => {}
        }
        let mut temporary_file =
            self.access.unwrap_or(FileAccess::Private).create_new_file(temporary_path)?;
        temporary_file.write_all(bytes)?;
        if self.access.is_none() {
            copy_owner_and_mode(&temporary_file, file)?;
        }
        on_step(ReplaceStep::Written(temporary_path));
        if self.is_durable {
            temporary_file.sync_all()?;
            on_step(ReplaceStep::Synced(temporary_path));
        }
        if let Err(error) = check(temporary_path) {
            return std::fs::remove_file(temporary_path).and(Err(error));
        }
        std::fs::rename(temporary_path, file)?;
        on_step(ReplaceStep::Renamed(temporary_path, file));
        if self.is_durable {
            let directory =
                file.parent().filter(|it| *it != Path::new("")).unwrap_or(Path::new("."));
            File::open(directory)?.sync_all()?;
            on_step(ReplaceStep::Synced(directory));
        }
        Ok(())
    }
}

/// Copies the owner and the mode of `old_path`. If `old_path` does not exist, makes `new_file`
/// world-readable.
fn copy_owner_and_mode(new_file: &File, old_path: &Path) -> io::Result<()> {
    let old_metadata = std::fs::metadata(old_path).ok();
    if let Some(old) = &old_metadata {
        // A service may read the file through its group. Only root can change the owner, so a
        // failure is ignored.
        let _ = std::os::unix::fs::fchown(new_file, Some(old.uid()), Some(old.gid()));
    }
    new_file.set_permissions(
        old_metadata
            .map_or(Permissions::from_mode(FileAccess::Public.file_mode()), |it| it.permissions()),
    )
}

/// Replaces or creates a text file that belongs to an admin, and keeps its owner and mode.
pub fn replace(file: &Path, text: &str) -> io::Result<()> {
    AtomicWriter::KEEP_PERMISSIONS.write(file, &super::text_file::encode(text))
}

/// Replaces a file with one that only its owner can ever read. A missing parent directory is
/// created as private too.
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

//! Creates files and directories with explicit permissions. All of baton creates them through this
//! module.
//!
//! The mode never depends on the umask or on a library's default, and applies before the first byte
//! is written. A file that will get its mode from a release or from another file starts as
//! [`FileAccess::Private`].

use std::fs::{self, DirBuilder, File, OpenOptions, Permissions};
use std::io::{self, ErrorKind, Write as _};
use std::os::unix::fs::{DirBuilderExt as _, OpenOptionsExt as _, PermissionsExt as _};
use std::path::Path;

use rustix::fs::{Mode, OFlags, mkdirat, openat};
use tempfile::{NamedTempFile, TempDir};

/// Who may access a file or directory.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FileAccess {
    /// Only the owner: state, keys, variables, sources, builds and archives.
    Private,
    /// Others can traverse the directory but not list it. Services run as other users, and must
    /// reach their releases.
    Traversable,
    /// World-readable: units, balancer configuration and packages. Also source files inside a
    /// private directory, because their modes become the release's modes.
    Public,
    /// World-writable. Only for a volume, which outside its containers only root can reach.
    Shared,
}

impl FileAccess {
    pub const fn file_mode(self) -> u32 {
        self.directory_mode() & 0o666
    }

    pub const fn directory_mode(self) -> u32 {
        match self {
            Self::Private => 0o700,
            Self::Traversable => 0o711,
            Self::Public => 0o755,
            Self::Shared => 0o777,
        }
    }

    /// Creates a directory, and fails if it exists.
    pub fn create_new_directory(self, path: impl AsRef<Path>) -> io::Result<()> {
        create_directory_with_mode(path.as_ref(), self.directory_mode())
    }

    /// Creates a directory unless it exists. Missing parents are created as public, because they
    /// may come to hold other things too.
    pub fn ensure_directory(self, path: impl AsRef<Path>) -> io::Result<()> {
        let path = path.as_ref();
        if path.as_os_str().is_empty() || path.is_dir() {
            return Ok(());
        }
        path.parent().map_or(Ok(()), |parent| Self::Public.ensure_directory(parent))?;
        match self.create_new_directory(path) {
            Err(error) if error.kind() == ErrorKind::AlreadyExists && path.is_dir() => Ok(()),
            result => result,
        }
    }

    /// Creates a file, and fails if it exists. Never follows a symlink.
    pub fn create_new_file(self, path: impl AsRef<Path>) -> io::Result<File> {
        self.open(File::options().write(true).create_new(true), path.as_ref())
    }

    /// Creates a file, or truncates an existing one.
    pub fn create_file(self, path: impl AsRef<Path>) -> io::Result<File> {
        self.open(File::options().write(true).create(true).truncate(true), path.as_ref())
    }

    /// Opens a file for reading, writing or locking, and creates it if it is missing.
    pub fn open_or_create(self, path: impl AsRef<Path>) -> io::Result<File> {
        self.open(File::options().read(true).write(true).create(true), path.as_ref())
    }

    /// Opens a file for appending, and creates it if it is missing.
    pub fn open_for_append(self, path: impl AsRef<Path>) -> io::Result<File> {
        self.open(File::options().append(true).create(true), path.as_ref())
    }

    /// Makes a file with these bytes, or replaces its content.
    pub fn write(self, path: impl AsRef<Path>, bytes: impl AsRef<[u8]>) -> io::Result<()> {
        self.create_file(path)?.write_all(bytes.as_ref())
    }

    /// Opens a file and sets its mode, because an earlier version of baton may have created it with
    /// a different one.
    pub fn open(self, options: &mut OpenOptions, path: &Path) -> io::Result<File> {
        let file = options.mode(self.file_mode()).open(path)?;
        let metadata = file.metadata()?;
        // The user may have named a device, such as /dev/stdout, whose mode must not change.
        if metadata.is_file() && metadata.permissions().mode() & 0o777 != self.file_mode() {
            ignore_unsupported_modes(
                file.set_permissions(Permissions::from_mode(self.file_mode())),
            )?;
        }
        Ok(file)
    }

    /// Gives an existing directory the mode.
    pub fn set_on_directory(self, path: &Path) -> io::Result<()> {
        ignore_unsupported_modes(fs::set_permissions(
            path,
            Permissions::from_mode(self.directory_mode()),
        ))
    }

    /// Removes from an existing directory all permissions that this mode does not grant. Writes
    /// nothing if there are none.
    pub fn restrict_directory(self, path: &Path) -> io::Result<()> {
        let (mode, allowed_bits) =
            (fs::metadata(path)?.permissions().mode() & 0o7777, self.directory_mode());
        match mode & !allowed_bits {
            0 => Ok(()),
            _ => fs::set_permissions(path, Permissions::from_mode(mode & allowed_bits)),
        }
    }
}

/// Creates a directory with the mode that a release specifies.
pub fn create_directory_with_mode(path: &Path, mode: u32) -> io::Result<()> {
    DirBuilder::new().mode(mode).create(path)?;
    let actual_mode = path.symlink_metadata()?.permissions().mode() & 0o7777;
    if actual_mode & mode == mode {
        return Ok(());
    }
    // The umask has cleared some bits. Set them through a handle, because the parent's owner could
    // have replaced the directory with a symlink.
    let directory =
        File::options().read(true).custom_flags(libc::O_DIRECTORY | libc::O_NOFOLLOW).open(path)?;
    ignore_unsupported_modes(directory.set_permissions(Permissions::from_mode(actual_mode | mode)))
}

/// Creates a private directory relative to an open one. One system call suffices, because a umask
/// could only clear the owner's bits.
pub fn create_directory_at(directory: &File, path: &Path) -> io::Result<()> {
    Ok(mkdirat(directory, path, Mode::RWXU)?)
}

/// Creates a file relative to an open directory, with the mode that a release specifies. Fails if
/// the file exists.
pub fn create_file_at(directory: &File, path: &Path, mode: u32) -> io::Result<File> {
    let flags = OFlags::WRONLY | OFlags::CREATE | OFlags::EXCL | OFlags::CLOEXEC;
    let file = File::from(openat(directory, path, flags, Mode::RUSR | Mode::WUSR)?);
    file.set_permissions(Permissions::from_mode(mode)).map(|()| file)
}

/// Ignores the error of a file system without Unix modes, such as on a USB stick or a Windows
/// drive.
fn ignore_unsupported_modes(result: io::Result<()>) -> io::Result<()> {
    match result {
        Err(error)
            if matches!(error.kind(), ErrorKind::PermissionDenied | ErrorKind::Unsupported) =>
        {
            Ok(())
        }
        result => result,
    }
}

/// Creates a private directory in `parent` that is deleted on drop.
pub fn temporary_directory(parent: impl AsRef<Path>, prefix: &str) -> io::Result<TempDir> {
    let mode = Permissions::from_mode(FileAccess::Private.directory_mode());
    tempfile::Builder::new().prefix(prefix).permissions(mode).tempdir_in(parent)
}

/// Creates a private file in `parent` that is deleted on drop.
pub fn temporary_file(parent: impl AsRef<Path>, prefix: &str) -> io::Result<NamedTempFile> {
    let mode = Permissions::from_mode(FileAccess::Private.file_mode());
    tempfile::Builder::new().prefix(prefix).permissions(mode).tempfile_in(parent)
}

/// Makes a file without a name, which nobody else can open.
pub fn unnamed_file() -> io::Result<File> {
    tempfile::tempfile()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn modes_are_the_same_under_each_umask() {
        // Changing the umask is safe, because each test runs in its own process.
        for umask in [0o000, 0o077, 0o022] {
            rustix::process::umask(umask.into());
            let root = temporary_directory(std::env::temp_dir(), "modes-").unwrap();
            let path = |name: &str| root.path().join(name);
            FileAccess::Private.ensure_directory(path("parent/state")).unwrap();
            FileAccess::Public.write(path("unit"), "text").unwrap();
            FileAccess::Public.write(path("archive"), "of an earlier version").unwrap();
            FileAccess::Private.create_file(path("archive")).unwrap();
            let modes = ["", "parent", "parent/state", "unit", "archive"]
                .map(|name| path(name).metadata().unwrap().permissions().mode() & 0o777);
            assert_eq!(modes, [0o700, 0o755, 0o700, 0o644, 0o600], "{umask:o}");
        }
    }
}

//! Files and directories whose content is only for the daemon's own user.

use std::fs::{self, File, OpenOptions, Permissions};
use std::io;
use std::os::unix::fs::{OpenOptionsExt as _, PermissionsExt as _};
use std::path::Path;

/// Mode bits of the data directory. Services may run as other users: they can reach their releases below
/// it, but cannot list it.
const DATA_DIR_BITS: u32 = 0o711;

/// Opens a file that only its owner can read, write or lock. Creates it if it is not there.
pub(crate) fn open(path: &Path) -> io::Result<File> {
    let mut options = OpenOptions::new();
    let file =
        options.read(true).write(true).create(true).truncate(false).mode(0o600).open(path)?;
    // An earlier version may have made it readable for all.
    restrict(path, 0o600)?;
    Ok(file)
}

/// Creates a directory that only its owner can enter, unless it is there.
pub(crate) fn create_directory(path: &Path) -> io::Result<()> {
    fs::create_dir_all(path)?;
    restrict(path, 0o700)
}

/// Keeps other users from listing or changing the data directory.
pub(crate) fn restrict_data_dir(path: &Path) -> io::Result<()> {
    restrict(path, DATA_DIR_BITS)
}

/// Removes all permissions of `path` except `bits`. Writes nothing if there is nothing to remove.
fn restrict(path: &Path, bits: u32) -> io::Result<()> {
    let mode = fs::metadata(path)?.permissions().mode() & 0o7777;
    if mode & !bits == 0 {
        Ok(())
    } else {
        fs::set_permissions(path, Permissions::from_mode(mode & bits))
    }
}

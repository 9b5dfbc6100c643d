//! Crash-safe reading and writing of small private files.
//!
//! Each file is written under a temporary name, synced, and moved into place by one system call.
//! Then the directory is synced. After a kill or a power cut, the file is therefore either complete
//! or absent. Temporary files (`.new-…`) are never read.

use std::fs::{self, File};
use std::io::{self, Read as _, Write as _};
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;

use data_encoding::HEXLOWER;

use super::{KeyError, random_seed};
use baton_files::access::FileAccess;
use baton_files::file::AtomicWriter;

/// Maximum number of bytes read from a file. Every such file is far smaller.
const FILE_BYTES_MAX: u64 = 64 * 1024;

/// What to do if the file already exists.
#[derive(Clone, Copy)]
pub(super) enum WriteMode {
    /// Keeps the existing file, and fails.
    CreateNew,
    Replace,
}

/// Returns the text and the permission bits of a file; `None` if there is no such file.
pub(super) fn read(path: &Path) -> Result<Option<(String, u32)>, KeyError> {
    let read_error = |error| KeyError::Io { path: path.to_owned(), verb: "read", error };
    let file = match File::open(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
        opened => opened.map_err(read_error)?,
    };
    let mode = file.metadata().map_err(read_error)?.permissions().mode() & 0o777;
    let mut text = String::new();
    file.take(FILE_BYTES_MAX).read_to_string(&mut text).map_err(read_error)?;
    Ok(Some((text, mode)))
}

/// Atomically writes a file that only its owner can access.
pub(super) fn write_private(
    data_dir: &Path,
    path: &Path,
    text: &str,
    mode: WriteMode,
) -> Result<(), KeyError> {
    let write_error = |error| KeyError::Io { path: path.to_owned(), verb: "written", error };
    make_dir(data_dir, FileAccess::Traversable).map_err(write_error)?;
    if matches!(mode, WriteMode::Replace) {
        return AtomicWriter::durable(FileAccess::Private)
            .write(path, text.as_bytes())
            .map_err(write_error);
    }
    // Random, so that two processes that create a key at once do not share it.
    let suffix = HEXLOWER.encode(random_seed()?.get(..8).unwrap_or_default());
    let temporary = data_dir.join(format!(".new-{suffix}"));
    // Unlike a rename, a hard link fails if the target exists.
    let result = write_synced(&temporary, text).and_then(|()| fs::hard_link(&temporary, path));
    // If this file cannot be removed, it does no harm.
    let _ = fs::remove_file(&temporary);
    match result {
        Err(error) if error.kind() == io::ErrorKind::AlreadyExists => {
            Err(KeyError::Exists(path.to_owned()))
        }
        link_result => link_result.and_then(|()| sync_dir(data_dir)).map_err(write_error),
    }
}

fn write_synced(path: &Path, text: &str) -> io::Result<()> {
    let mut file = FileAccess::Private.create_new_file(path)?;
    file.write_all(text.as_bytes())?;
    file.sync_all()
}

/// Creates the data directory if there is none, and syncs it so that it survives a power cut.
fn make_dir(dir: &Path, access: FileAccess) -> io::Result<()> {
    if dir.is_dir() {
        return Ok(());
    }
    let parent = dir.parent().filter(|parent| !parent.as_os_str().is_empty());
    if let Some(parent) = parent {
        make_dir(parent, FileAccess::Public)?;
    }
    match access.create_new_directory(dir) {
        Err(error) if error.kind() == io::ErrorKind::AlreadyExists && dir.is_dir() => {}
        result => result?,
    }
    sync_dir(parent.unwrap_or(Path::new(".")))
}

fn sync_dir(dir: &Path) -> io::Result<()> {
    File::open(dir)?.sync_all()
}

//! File system operations that include the path in their errors. A test records the changes made
//! through them while a release is staged, and replays them up to a simulated power cut.

use std::fs::{self, File, OpenOptions, Permissions};
use std::io;
use std::os::unix::fs::{FileExt, OpenOptionsExt, PermissionsExt, symlink};
use std::path::Path;

use baton_base::path::SafePath;
use rustix::fs::{AtFlags, unlinkat};

#[cfg(test)]
use super::power_cut::{DiskChange, record_change};
use crate::dir_handle::DirHandle;
use crate::hash_cache::HashCache;
use crate::kernel;
pub(super) use crate::kernel::await_writeback;
use baton_files::access::{FileAccess, create_directory_at, create_file_at};
use baton_files::error::{IoContext, StoreError};
use baton_files::file::{AtomicWriter, ReplaceStep};
use baton_files::walk::sorted_entries;

/// Modes of incomplete files and directories. No other user needs access to them.
const PRIVATE_FILE: u32 = FileAccess::Private.file_mode();
const PRIVATE_DIR: u32 = FileAccess::Private.directory_mode();

/// Block size. Smaller runs of zeros do not become holes.
const BLOCK_BYTES: usize = 4096;

/// Writes of at least this size start their writeback immediately. Smaller ones wait for the final
/// sync.
pub(super) const WRITEBACK_BYTES_MIN: usize = 16 * 1024;

/// Makes the entries of a directory durable.
pub(super) fn sync_dir(path: &Path) -> Result<(), StoreError> {
    File::open(path).and_then(|dir| dir.sync_all()).at("sync the directory", path)?;
    #[cfg(test)]
    record_change(DiskChange::Sync(path.to_owned()));
    Ok(())
}

/// Makes the bytes, the length and the mode of an open file or directory durable.
pub(super) fn sync(file: &File, path: &Path) -> Result<(), StoreError> {
    file.sync_all().at("sync", path)?;
    #[cfg(test)]
    record_change(DiskChange::Sync(path.to_owned()));
    Ok(())
}

/// Syncs the whole file system that holds `path`.
pub(super) fn sync_file_system(path: &Path) -> Result<(), StoreError> {
    let file = File::open(path).at("open", path)?;
    kernel::sync_file_system(&file).at("sync the file system of", path)?;
    #[cfg(test)]
    record_change(DiskChange::SyncAll(path.to_owned()));
    Ok(())
}

pub(super) fn rename(from: &Path, to: &Path) -> Result<(), StoreError> {
    fs::rename(from, to).at("move into place", to)?;
    #[cfg(test)]
    record_change(DiskChange::Rename(from.to_owned(), to.to_owned()));
    Ok(())
}

pub(super) fn remove_file(path: &Path) -> Result<(), StoreError> {
    fs::remove_file(path).at("remove", path)?;
    #[cfg(test)]
    record_change(DiskChange::Remove(path.to_owned()));
    Ok(())
}

/// Removes the files below a directory through the hash cache, so that their other hard links keep
/// their cached hashes.
pub(super) fn remove_files(path: &Path, hashes: &HashCache) -> io::Result<()> {
    fn remove_in(dir: &DirHandle, hashes: &HashCache) -> io::Result<()> {
        for entry in dir.entries()? {
            let (name, kind) = (entry.file_name(), entry.file_type()?);
            if kind.is_dir() {
                let subdir = DirHandle::open(&dir.join(&name))?;
                if subdir.is_on_same_mount(dir)? {
                    remove_in(&subdir, hashes)?;
                }
            } else if kind.is_file() {
                let unlink = || Ok(unlinkat(dir.file(), &name, AtFlags::empty())?);
                hashes.unlink(dir, name.as_ref(), unlink)?;
            }
        }
        Ok(())
    }
    remove_in(&DirHandle::open(path)?, hashes)
}

/// Removes a directory and its content, even if the modes inside it forbid that.
pub(super) fn remove_tree(path: &Path) -> Result<(), StoreError> {
    match baton_files::remove::tree(path) {
        Err(error) if error.kind() == io::ErrorKind::PermissionDenied => {
            make_dirs_writable(path)?;
            baton_files::remove::tree(path).at("remove", path)?;
        }
        result => result.at("remove", path)?,
    }
    #[cfg(test)]
    record_change(DiskChange::Remove(path.to_owned()));
    Ok(())
}

fn make_dirs_writable(path: &Path) -> Result<(), StoreError> {
    let mut dirs = vec![path.to_owned()];
    while let Some(dir) = dirs.pop() {
        set_mode(&dir, PRIVATE_DIR)?;
        let is_dir = |path: &std::path::PathBuf| path.symlink_metadata().is_ok_and(|m| m.is_dir());
        dirs.extend(sorted_entries(&dir)?.into_iter().filter(is_dir));
    }
    Ok(())
}

/// Creates a symlink, unless an interrupted attempt has already created it.
pub(super) fn ensure_symlink(path: &Path, target: &Path) -> Result<(), StoreError> {
    match symlink(target, path) {
        Err(error) if error.kind() == io::ErrorKind::AlreadyExists => {
            let existing_target = fs::read_link(path).at("read the link", path)?;
            if existing_target != target {
                return Err(error).at("make the link", path);
            }
        }
        result => result.at("make the link", path)?,
    }
    #[cfg(test)]
    record_change(DiskChange::MakeLink(path.to_owned(), target.to_owned()));
    Ok(())
}

/// Creates the directory `path` if it does not exist. Its parent must exist.
pub(super) fn ensure_dir(path: &Path) -> Result<(), StoreError> {
    ensure_dir_with(path, FileAccess::Traversable)
}

fn ensure_dir_with(path: &Path, access: FileAccess) -> Result<(), StoreError> {
    match access.create_new_directory(path) {
        Err(error) if error.kind() == io::ErrorKind::AlreadyExists && path.is_dir() => Ok(()),
        result => {
            result.at("make the directory", path)?;
            #[cfg(test)]
            record_change(DiskChange::MakeDir(path.to_owned(), access.directory_mode()));
            Ok(())
        }
    }
}

/// Like [`ensure_dir`], but gives the owner full access, which the mode in a release may not.
pub(super) fn ensure_private_dir(path: &Path) -> Result<(), StoreError> {
    ensure_dir_with(path, FileAccess::Private)?;
    set_mode(path, PRIVATE_DIR)
}

/// Like [`ensure_private_dir`], for an entry of the open tree at `path`.
pub(super) fn ensure_dir_in(
    (tree, path): (&DirHandle, &Path),
    entry: &SafePath,
) -> Result<(), StoreError> {
    if create_directory_at(tree.file(), entry.as_ref()).is_err() {
        return ensure_private_dir(&path.join(entry));
    }
    #[cfg(test)]
    record_change(DiskChange::MakeDir(path.join(entry), PRIVATE_DIR));
    Ok(())
}

pub(super) fn set_mode(path: &Path, mode: u32) -> Result<(), StoreError> {
    fs::set_permissions(path, Permissions::from_mode(mode)).at("set the mode", path)?;
    #[cfg(test)]
    record_change(DiskChange::SetMode(path.to_owned(), mode));
    Ok(())
}

pub(super) fn set_len(file: &File, path: &Path, len: u64) -> Result<(), StoreError> {
    file.set_len(len).at("set the length of", path)?;
    #[cfg(test)]
    record_change(DiskChange::SetLen(path.to_owned(), len));
    Ok(())
}

/// Opens a file for writing chunks, creating it if necessary.
pub(super) fn open_to_fill(path: &Path) -> Result<File, StoreError> {
    let mut options = OpenOptions::new();
    options.read(true).write(true).create(true).truncate(false);
    options.custom_flags(libc::O_NOFOLLOW);
    let file = match FileAccess::Private.open(&mut options, path) {
        // An interrupted attempt to finish the release has already applied the file's final mode.
        Err(error) if error.kind() == io::ErrorKind::PermissionDenied && path.exists() => {
            set_mode(path, PRIVATE_FILE)?;
            FileAccess::Private.open(&mut options, path).at("open", path)?
        }
        opened => opened.at("open", path)?,
    };
    #[cfg(test)]
    record_change(DiskChange::MakeFile(path.to_owned(), PRIVATE_FILE));
    Ok(file)
}

/// Creates a new file with its full content and final mode, in a tree that other users cannot
/// access yet.
pub(super) fn write_whole(
    tree: &DirHandle,
    entry: &SafePath,
    mode: u32,
    bytes: &[u8],
) -> io::Result<()> {
    create_file_at(tree.file(), entry.as_ref(), mode)?.write_all_at(bytes, 0)?;
    #[cfg(test)]
    {
        let path = tree.real_path().unwrap().join(entry);
        record_change(DiskChange::MakeFile(path.clone(), PRIVATE_FILE));
        record_change(DiskChange::SetMode(path.clone(), mode));
        record_change(DiskChange::Write(path, 0, bytes.to_vec()));
    }
    Ok(())
}

/// Returns whether a file qualifies for [`write_whole`]. It does not if it is all zeros (it becomes
/// a hole), if it is large (its writeback starts early), or if the daemon could not read it
/// afterwards.
pub(super) fn can_write_whole(mode: u32, bytes: &[u8]) -> bool {
    bytes.len() < WRITEBACK_BYTES_MIN && mode & 0o400 != 0 && !is_zero(bytes)
}

/// Writes a small private file atomically. After a crash it has either all new bytes or its old
/// content.
pub fn write_atomically(path: &Path, bytes: &[u8]) -> Result<(), StoreError> {
    write_atomically_with(FileAccess::Private, path, bytes)
}

/// Like [`write_atomically`], for a file that other users may need.
pub fn write_atomically_with(
    access: FileAccess,
    path: &Path,
    bytes: &[u8],
) -> Result<(), StoreError> {
    let on_step = |_step: ReplaceStep<'_>| {
        #[cfg(test)]
        match _step {
            ReplaceStep::Removed(path) => record_change(DiskChange::Remove(path.to_owned())),
            ReplaceStep::Written(path) => {
                record_change(DiskChange::MakeFile(path.to_owned(), access.file_mode()));
                record_change(DiskChange::Write(path.to_owned(), 0, bytes.to_vec()));
            }
            ReplaceStep::Synced(path) => record_change(DiskChange::Sync(path.to_owned())),
            ReplaceStep::Renamed(from, to) => {
                record_change(DiskChange::Rename(from.to_owned(), to.to_owned()))
            }
        }
    };
    AtomicWriter::durable(access).write_checked(path, bytes, |_| Ok(()), on_step).at("write", path)
}

/// Reads exactly `len` bytes at `offset`. Returns `None` if the file is too short.
pub(super) fn read_at(
    file: &File,
    path: &Path,
    offset: u64,
    len: usize,
) -> Result<Option<Vec<u8>>, StoreError> {
    // Read into spare capacity, to avoid zeroing the buffer first.
    let mut bytes = Vec::with_capacity(len);
    while bytes.len() < len {
        let position = offset + bytes.len() as u64;
        match rustix::io::pread(file, rustix::buffer::spare_capacity(&mut bytes), position) {
            Ok(0) => return Ok(None),
            Ok(_) | Err(rustix::io::Errno::INTR) => {}
            Err(error) => return Err(error).at("read", path),
        }
    }
    bytes.truncate(len);
    Ok(Some(bytes))
}

/// Writes `bytes` at `offset` and starts their writeback to the disk, so that the sync at the end
/// has little left to do. Zeros become a hole.
pub(super) fn write_at(
    file: &File,
    path: &Path,
    offset: u64,
    bytes: &[u8],
) -> Result<(), StoreError> {
    #[cfg(test)]
    record_change(DiskChange::Write(path.to_owned(), offset, bytes.to_vec()));
    if is_zero(bytes) && punch_hole(file, offset, bytes.len()) {
        return Ok(());
    }
    file.write_all_at(bytes, offset).at("write", path)?;
    if bytes.len() >= WRITEBACK_BYTES_MIN {
        // If the kernel refuses, only the sync at the end takes longer.
        let _ = kernel::start_writeback(file, offset..offset + bytes.len() as u64);
    }
    Ok(())
}

pub(super) fn is_zero(bytes: &[u8]) -> bool {
    bytes.iter().all(|&byte| byte == 0)
}

/// Returns `false` if the file system does not support holes, or if the range is too short to be
/// worth one.
pub(super) fn punch_hole(file: &File, offset: u64, len: usize) -> bool {
    len >= BLOCK_BYTES && kernel::punch_hole(file, offset..offset + len as u64).is_ok()
}

/// Returns `false` if the file system refuses the link.
pub(super) fn hard_link(from: &Path, to: &Path) -> bool {
    if let Err(error) = fs::hard_link(from, to) {
        tracing::trace!(path = %to.display(), %error, "no hard link");
        return false;
    }
    #[cfg(test)]
    record_change(DiskChange::HardLink(from.to_owned(), to.to_owned()));
    true
}

/// Like [`hard_link`], for the same entry of two trees.
pub(super) fn link_entry(from: &DirHandle, to: &DirHandle, entry: &SafePath) -> io::Result<()> {
    let path = entry.as_str();
    to.hard_link(from, path)?;
    #[cfg(test)]
    record_change(DiskChange::HardLink(
        from.real_path().unwrap().join(path),
        to.real_path().unwrap().join(path),
    ));
    Ok(())
}

/// Makes `to` a reflink copy of `from`. Returns `false` if the file system cannot do that.
pub(super) fn reflink(from: &File, to: &File, path: &Path) -> bool {
    if let Err(error) = kernel::share_blocks(from, to) {
        tracing::trace!(path = %path.display(), %error, "no shared blocks");
        return false;
    }
    #[cfg(test)]
    record_change(DiskChange::Write(path.to_owned(), 0, fs::read(path).unwrap_or_default()));
    true
}

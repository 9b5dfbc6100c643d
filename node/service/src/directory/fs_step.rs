//! Single file system changes. Each one first calls [`fault_point`], where tests can inject a
//! failure.

use baton_files::access::{self, FileAccess};
use std::fs::{self};
use std::io::{self, Read as _};
use std::path::Path;

use rustix::fs::{CWD, RenameFlags, SeekFrom, renameat_with, seek};
use rustix::io::Errno;

#[cfg(test)]
pub(super) use super::tests::faults::fault_point;

/// Does nothing outside tests.
#[cfg(not(test))]
pub(super) fn fault_point() -> io::Result<()> {
    Ok(())
}

pub(super) fn create_dir(path: &Path, mode: u32) -> io::Result<()> {
    fault_point().and_then(|()| access::create_directory_with_mode(path, mode))
}

pub(super) fn symlink(target: impl AsRef<Path>, link: &Path) -> io::Result<()> {
    fault_point().and_then(|()| std::os::unix::fs::symlink(target, link))
}

pub(super) fn hard_link(from: &Path, to: &Path) -> io::Result<()> {
    fault_point().and_then(|()| fs::hard_link(from, to))
}

/// Copies a file with its mode. Its holes stay holes, which `fs::copy` would fill.
pub(super) fn copy(from: &Path, to: &Path) -> io::Result<()> {
    fault_point()?;
    let (mut from, mut to) = (fs::File::open(from)?, FileAccess::Private.create_new_file(to)?);
    let (metadata, mut end) = (from.metadata()?, 0);
    while end < metadata.len() {
        let start = match seek(&from, SeekFrom::Data(end)) {
            Err(Errno::NXIO) => break, // only a hole is left
            start => start?,
        };
        end = seek(&from, SeekFrom::Hole(start))?;
        [&from, &to]
            .into_iter()
            .try_for_each(|file| seek(file, SeekFrom::Start(start)).map(drop))?;
        io::copy(&mut (&mut from).take(end - start), &mut to)?;
    }
    if end < metadata.len() {
        to.set_len(metadata.len())?;
    }
    to.set_permissions(metadata.permissions())
}

pub(super) fn write(path: &Path, bytes: &[u8]) -> io::Result<()> {
    fault_point().and_then(|()| FileAccess::Private.write(path, bytes))
}

/// Renames an entry, and replaces the one at `to`.
pub(super) fn replace(from: &Path, to: &Path) -> io::Result<()> {
    fault_point().and_then(|()| fs::rename(from, to))
}

/// Renames an entry. Fails if `to` exists.
pub(super) fn rename(from: &Path, to: &Path) -> io::Result<()> {
    fault_point()?;
    match renameat_with(CWD, from, CWD, to, RenameFlags::NOREPLACE) {
        // NFS does not support rename flags.
        Err(Errno::INVAL) if to.symlink_metadata().is_err() => fs::rename(from, to),
        result => Ok(result?),
    }
}

/// Swaps two entries atomically, so that readers never see either path missing.
pub(super) fn exchange(a: &Path, b: &Path) -> io::Result<()> {
    fault_point().and_then(|()| Ok(renameat_with(CWD, a, CWD, b, RenameFlags::EXCHANGE)?))
}

pub(super) fn remove_file(path: &Path) -> io::Result<()> {
    fault_point().and_then(|()| fs::remove_file(path))
}

pub(super) fn remove_dir(path: &Path) -> io::Result<()> {
    fault_point().and_then(|()| fs::remove_dir(path))
}

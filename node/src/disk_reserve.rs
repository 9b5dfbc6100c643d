//! Space reserved on the disk of the data directory, so that a rollback can proceed when that disk
//! is full.
//!
//! The reserve consists of many small files (*pieces*) and is released one piece at a time, because
//! whatever filled the disk may take every byte that is freed.

use std::fs::{self, File};
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};

use baton_files::access::FileAccess;
use rustix::fs::{FallocateFlags, fallocate, statvfs};

const PIECE_COUNT: u32 = 32;
const PIECE_BYTES: u64 = 256 * 1024;

/// Space for one step of a rollout: a few entries in the state database, systemd unit files,
/// symlinks and a balancer's files.
const STEP_BYTES: u64 = 2 * PIECE_BYTES;
const STEP_INODES: u64 = 8;

/// The reserve is filled only if at least this much space and this many inodes are free.
const AMPLE_BYTES: u64 = 4 * PIECE_COUNT as u64 * PIECE_BYTES;
const AMPLE_INODES: u64 = 4 * PIECE_COUNT as u64;

/// The directory that holds the pieces.
#[derive(Clone)]
pub(crate) struct DiskReserve(PathBuf);

impl DiskReserve {
    pub(crate) fn new(data_dir: &Path) -> Self {
        Self(data_dir.join("reserve"))
    }

    /// Fills the reserve if the disk has ample space. Piece 0 is created last and released first,
    /// so it marks a full reserve. Does blocking I/O.
    pub(crate) fn fill(&self) -> io::Result<()> {
        if self.piece_path(0).exists() {
            return Ok(());
        }
        FileAccess::Private.ensure_directory(&self.0)?;
        if self.may_have_free(AMPLE_BYTES, AMPLE_INODES) {
            (0..PIECE_COUNT)
                .rev()
                .try_for_each(|number| allocate(&self.piece_path(number), PIECE_BYTES))?;
        }
        Ok(())
    }

    /// Releases pieces until there is space for one rollout step. Does blocking I/O.
    pub(crate) fn make_room(&self) {
        while self.needs_space() && self.release_piece() {}
    }

    /// Deletes one piece. Returns `false` if no piece was left.
    pub(crate) fn release_piece(&self) -> bool {
        (0..PIECE_COUNT).any(|number| fs::remove_file(self.piece_path(number)).is_ok())
    }

    /// Returns whether the disk lacks the space or the inodes for one rollout step.
    fn needs_space(&self) -> bool {
        if self.may_have_free(STEP_BYTES, STEP_INODES) {
            return false;
        }
        // A file system may keep extra blocks for root, so try a real allocation.
        let trial_file = self.0.join("trial");
        let allocation = allocate(&trial_file, STEP_BYTES);
        let _ = fs::remove_file(trial_file);
        allocation.is_err_and(|error| error.kind() == ErrorKind::StorageFull)
            || !self.may_have_free(0, STEP_INODES)
    }

    /// Returns whether the disk has at least this many bytes and inodes free. Also returns `true`
    /// if `statvfs` fails. A file system that reports no inodes at all has no limit on them.
    fn may_have_free(&self, bytes: u64, inodes: u64) -> bool {
        statvfs(&self.0).ok().is_none_or(|disk| {
            disk.f_bavail.saturating_mul(disk.f_frsize) >= bytes
                && (disk.f_files == 0 || disk.f_favail >= inodes)
        })
    }

    fn piece_path(&self, number: u32) -> PathBuf {
        self.0.join(number.to_string())
    }
}

fn allocate(path: &Path, bytes: u64) -> io::Result<()> {
    let file: File = FileAccess::Private.open_or_create(path)?;
    Ok(fallocate(file, FallocateFlags::empty(), 0, bytes)?)
}

//! Hashes of the files that the daemon has read. A hash counts for as long as its file keeps its
//! inode, size, mtime and ctime, so an update reads only what has changed.
//!
//! Releases share files by hard links, and each link that comes or goes changes the ctime. So baton
//! makes and removes links through this cache. A fault of the disk changes none of the four facts:
//! only [`HashCache::scrub`] finds it.

use std::collections::HashMap;
use std::fs::{File, Metadata};
use std::hash::{BuildHasher as _, RandomState};
use std::io;
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::SystemTime;

use baton_files::stamp::SETTLE_DURATION;
use blake3::Hash;
use rustix::fs::{Stat, StatFs, StatVfsMountFlags, statfs, statvfs};

use crate::dir_handle::DirHandle;

/// Files whose hashes are kept: more than the largest release has. Each takes about 80 bytes.
const FILES_MAX: usize = 1024 * 1024;

/// Number of locks. A lock is held during a system call, so threads must seldom need the same one.
const SHARDS: usize = 31;

/// ext4, XFS, Btrfs, ZFS, F2FS, tmpfs and overlayfs (statfs(2)). Others may have no ctime, or that
/// of another machine's clock.
const LOCAL_FILE_SYSTEMS: [u32; 7] =
    [0xef53, 0x5846_5342, 0x9123_683e, 0x2fc1_2fc1, 0xf2f5_2010, 0x0102_1994, 0x794c_7630];

/// Returns whether this kernel sets the ctime of a file by its own clock. An image that is mounted
/// read-only has the times of its maker.
pub fn has_reliable_ctime(file: &Path) -> bool {
    // The type of the number differs between processors.
    let is_known = |system: StatFs| {
        LOCAL_FILE_SYSTEMS.iter().any(|kind| i128::from(*kind) == i128::from(system.f_type))
    };
    statfs(file).is_ok_and(is_known)
        && statvfs(file).is_ok_and(|mount| !mount.f_flag.contains(StatVfsMountFlags::RDONLY))
}

/// Facts of a file, of which at least one changes with its content. Times are in nanoseconds.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct FileState {
    device: i128,
    inode: u64,
    size: i128,
    modified: i128,
    changed: i128,
}

fn nanoseconds(seconds: impl Into<i128>, rest: impl Into<i128>) -> i128 {
    seconds.into() * 1_000_000_000 + rest.into()
}

impl From<&Stat> for FileState {
    fn from(file: &Stat) -> Self {
        Self {
            device: file.st_dev.into(),
            inode: file.st_ino,
            size: file.st_size.into(),
            modified: nanoseconds(file.st_mtime, file.st_mtime_nsec),
            changed: nanoseconds(file.st_ctime, file.st_ctime_nsec),
        }
    }
}

impl From<&Metadata> for FileState {
    fn from(file: &Metadata) -> Self {
        Self {
            device: file.dev().into(),
            inode: file.ino(),
            size: file.len().into(),
            modified: nanoseconds(file.mtime(), file.mtime_nsec()),
            changed: nanoseconds(file.ctime(), file.ctime_nsec()),
        }
    }
}

impl FileState {
    /// Returns whether a further write would show. One within the same tick of the clock would not.
    pub(crate) fn is_settled(self) -> bool {
        let now = SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default();
        self.modified < now.saturating_sub(SETTLE_DURATION).as_nanos().cast_signed()
    }
}

/// For each inode, a digest of the state in which it was read, and the hash of its content.
type Shard = HashMap<u64, (u64, Hash)>;

/// Cache for the files of one file system. The default value keeps nothing.
#[derive(Debug, Default)]
pub struct HashCache {
    shards: Vec<Mutex<Shard>>,
    digests: RandomState,
}

/// Result of reading a file regardless of the cache.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FileIntegrity {
    /// The file has the cached hash, or the cache had none for its present state.
    AsExpected,
    /// The content differs or cannot be read, although the file system shows no change.
    Corrupt,
}

impl HashCache {
    /// Returns a cache for the files below a directory. It keeps nothing if their times prove nothing.
    pub fn for_directory(directory: &Path) -> Self {
        let count = if has_reliable_ctime(directory) { SHARDS } else { 0 };
        Self { shards: (0..count).map(|_| Mutex::default()).collect(), ..Self::default() }
    }

    fn shard(&self, inode: u64) -> Option<MutexGuard<'_, Shard>> {
        let shard = self.shards.get(inode as usize % SHARDS)?;
        Some(shard.lock().unwrap_or_else(PoisonError::into_inner))
    }

    /// Returns the hash of a file, if it was read in this state.
    pub fn get(&self, state: FileState) -> Option<Hash> {
        let (digest, hash) = *self.shard(state.inode)?.get(&state.inode)?;
        (digest == self.digests.hash_one(state)).then_some(hash)
    }

    /// Calls `read` for a file that has just been seen in this state, and keeps the result.
    pub fn read(
        &self,
        state: FileState,
        read: impl FnOnce() -> io::Result<Hash>,
    ) -> io::Result<Hash> {
        let (is_settled, hash) = (state.is_settled(), read());
        if let Some(mut shard) = self.shard(state.inode) {
            if shard.len() >= FILES_MAX / SHARDS {
                shard.clear();
            }
            match hash.as_ref().ok().filter(|_| is_settled) {
                Some(hash) => shard.insert(state.inode, (self.digests.hash_one(state), *hash)),
                None => shard.remove(&state.inode),
            };
        }
        hash
    }

    /// Reads an open file again, and corrects its cached hash.
    pub fn scrub(&self, file: &File, read: impl FnOnce() -> io::Result<Hash>) -> FileIntegrity {
        let stat = || file.metadata().ok().map(|metadata| FileState::from(&metadata));
        let Some(state) = stat() else { return FileIntegrity::AsExpected };
        let (cached, actual) = (self.get(state), self.read(state, read).ok());
        match cached.is_some() && actual != cached && stat() == Some(state) {
            true => FileIntegrity::Corrupt,
            false => FileIntegrity::AsExpected,
        }
    }

    /// Runs `link`, which gives an entry of `directory` a further name. Returns the entry's facts.
    pub fn link(
        &self,
        directory: &DirHandle,
        entry: &Path,
        link: impl FnOnce() -> io::Result<()>,
    ) -> io::Result<Stat> {
        self.preserve_hash(|| directory.stat(entry), link)
    }

    /// Runs `unlink`, which removes a regular file of `directory`.
    pub fn unlink(
        &self,
        directory: &DirHandle,
        entry: &Path,
        unlink: impl FnOnce() -> io::Result<()>,
    ) -> io::Result<()> {
        // Nobody knows the other names, so only an open file can tell its new ctime.
        match (!self.shards.is_empty()).then(|| directory.open_file(entry)) {
            Some(Ok(file)) => {
                self.preserve_hash(|| Ok(rustix::fs::fstat(&file)?), unlink).map(drop)
            }
            None | Some(Err(_)) => unlink(),
        }
    }

    /// Keeps the hash of a file through a `change` of its names.
    fn preserve_hash(
        &self,
        stat: impl Fn() -> io::Result<Stat>,
        change: impl FnOnce() -> io::Result<()>,
    ) -> io::Result<Stat> {
        let mut before = FileState::from(&stat()?);
        let inode = before.inode;
        let Some(mut shard) = self.shard(inode) else { return change().and_then(|()| stat()) };
        let is_cached = |state, digest: &u64| *digest == self.digests.hash_one(state);
        let mut cached = shard.get(&inode).copied();
        // Another thread may have linked the file between the look and the lock.
        if cached.is_some_and(|(digest, _)| !is_cached(before, &digest)) {
            before = FileState::from(&stat()?);
            cached.take_if(|(digest, _)| !is_cached(before, digest));
        }
        let new_stat = change().and_then(|()| stat())?;
        let after = FileState::from(&new_stat);
        let is_same = FileState { changed: before.changed, ..after } == before;
        match cached.filter(|_| is_same && new_stat.st_nlink > 0) {
            Some((_, hash)) => shard.insert(inode, (self.digests.hash_one(after), hash)),
            None => shard.remove(&inode),
        };
        Ok(new_stat)
    }
}

//! Cache of the hashes of files that the daemon has read. A hash stays valid while the file keeps
//! its inode, size, mtime and ctime, so an update reads only what has changed.
//!
//! Releases share files through hard links, and adding or removing a link changes the ctime. baton
//! therefore links and unlinks files through this cache. Disk corruption changes none of the four
//! values: only [`HashCache::scrub`] detects it.

use std::collections::HashMap;
use std::fs::{File, Metadata};
use std::hash::{BuildHasher as _, RandomState};
use std::io;
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::{Duration, SystemTime};

use baton_files::stamp::SETTLE_DURATION;
use blake3::Hash;
use rustix::fs::{Stat, StatFs, StatVfsMountFlags, statfs, statvfs};

use crate::dir_handle::DirHandle;

/// Capacity of the cache, which exceeds the file count of the largest release. An entry takes about
/// 80 bytes.
const FILES_MAX: usize = 1024 * 1024;

/// Number of locks. A lock is held during a system call, so threads must seldom need the same one.
const SHARDS: usize = 31;

/// Twice the longest tick of the kernel's clock for files.
const CLOCK_TICK: Duration = Duration::from_millis(20);

/// Size of a file whose hash takes about that long.
const WORTH_A_TICK_BYTES: i128 = 16 * 1024 * 1024;

/// The `statfs` magic numbers of ext4, XFS, Btrfs, ZFS, F2FS, tmpfs and overlayfs. Other file
/// systems may have no ctime, or take it from another machine's clock.
const LOCAL_FILE_SYSTEMS: [u32; 7] =
    [0xef53, 0x5846_5342, 0x9123_683e, 0x2fc1_2fc1, 0xf2f5_2010, 0x0102_1994, 0x794c_7630];

/// Returns whether the local kernel sets the file's ctime from its own clock. A read-only image
/// instead has the timestamps of the machine that built it.
pub fn has_reliable_ctime(file: &Path) -> bool {
    // The type of `f_type` differs between architectures.
    let is_local = |system: StatFs| {
        LOCAL_FILE_SYSTEMS.iter().any(|kind| i128::from(*kind) == i128::from(system.f_type))
    };
    statfs(file).is_ok_and(is_local)
        && statvfs(file).is_ok_and(|mount| !mount.f_flag.contains(StatVfsMountFlags::RDONLY))
}

/// Metadata of a file, of which at least one field changes whenever the content does. Times are in
/// nanoseconds.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct FileState {
    device: i128,
    inode: u64,
    size: i128,
    mtime: i128,
    ctime: i128,
}

fn nanoseconds(seconds: impl Into<i128>, subsec_nanos: impl Into<i128>) -> i128 {
    seconds.into() * 1_000_000_000 + subsec_nanos.into()
}

impl From<&Stat> for FileState {
    fn from(file: &Stat) -> Self {
        Self {
            device: file.st_dev.into(),
            inode: file.st_ino,
            size: file.st_size.into(),
            mtime: nanoseconds(file.st_mtime, file.st_mtime_nsec),
            ctime: nanoseconds(file.st_ctime, file.st_ctime_nsec),
        }
    }
}

impl From<&Metadata> for FileState {
    fn from(file: &Metadata) -> Self {
        Self {
            device: file.dev().into(),
            inode: file.ino(),
            size: file.len().into(),
            mtime: nanoseconds(file.mtime(), file.mtime_nsec()),
            ctime: nanoseconds(file.ctime(), file.ctime_nsec()),
        }
    }
}

impl FileState {
    /// Returns whether the mtime is old enough that another write would change it. A write within
    /// the same clock tick would not.
    pub(crate) fn is_settled(self) -> bool {
        self.is_older_than(SETTLE_DURATION)
    }

    fn is_older_than(self, age: Duration) -> bool {
        let now = SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default();
        self.mtime < now.saturating_sub(age).as_nanos().cast_signed()
    }
}

/// For each inode, a digest of the state in which it was read, and the hash of its content.
type Shard = HashMap<u64, (u64, Hash)>;

/// Cache for the files of one file system. The default value caches nothing.
#[derive(Debug, Default)]
pub struct HashCache {
    shards: Vec<Mutex<Shard>>,
    state_hasher: RandomState,
}

/// Result of reading a file regardless of the cache.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FileIntegrity {
    /// The file matches the cached hash, or the cache has no hash for its current state.
    AsExpected,
    /// The content differs or cannot be read, although the file system shows no change.
    Corrupt,
}

impl HashCache {
    /// Returns a cache for the files below a directory. It caches nothing if their timestamps are
    /// unreliable.
    pub fn for_directory(directory: &Path) -> Self {
        let shard_count = if has_reliable_ctime(directory) { SHARDS } else { 0 };
        Self { shards: (0..shard_count).map(|_| Mutex::default()).collect(), ..Self::default() }
    }

    fn shard(&self, inode: u64) -> Option<MutexGuard<'_, Shard>> {
        let shard = self.shards.get(inode as usize % SHARDS)?;
        Some(shard.lock().unwrap_or_else(PoisonError::into_inner))
    }

    /// Returns the hash of a file, if it was read in this state.
    pub fn get(&self, state: FileState) -> Option<Hash> {
        let (digest, hash) = *self.shard(state.inode)?.get(&state.inode)?;
        (digest == self.state_hasher.hash_one(state)).then_some(hash)
    }

    /// Calls `read` to hash a file that was just observed in `state`, and caches the result.
    pub fn read(
        &self,
        state: FileState,
        read: impl FnOnce() -> io::Result<Hash>,
    ) -> io::Result<Hash> {
        let (is_settled, hash) = (state.is_settled(), read());
        self.set(state, hash.as_ref().ok().filter(|_| is_settled).copied());
        hash
    }

    /// Caches the hash of a file that the daemon has written, and that nobody else can reach yet. A later
    /// write must get another mtime, so this waits for the clock if that costs less than reading the file.
    pub fn insert_written(&self, state: FileState, hash: Hash) {
        let has_fine_clock = state.mtime % nanoseconds(1, 0) != 0;
        if has_fine_clock && state.size >= WORTH_A_TICK_BYTES && !state.is_older_than(CLOCK_TICK) {
            std::thread::sleep(CLOCK_TICK);
        }
        let is_settled =
            state.is_older_than(if has_fine_clock { CLOCK_TICK } else { SETTLE_DURATION });
        self.set(state, is_settled.then_some(hash));
    }

    fn set(&self, state: FileState, hash: Option<Hash>) {
        let Some(mut shard) = self.shard(state.inode) else { return };
        if shard.len() >= FILES_MAX / SHARDS {
            shard.clear();
        }
        match hash {
            Some(hash) => shard.insert(state.inode, (self.state_hasher.hash_one(state), hash)),
            None => shard.remove(&state.inode),
        };
    }

    /// Reads an open file again, and corrects its cached hash.
    pub fn scrub(&self, file: &File, read: impl FnOnce() -> io::Result<Hash>) -> FileIntegrity {
        let stat = || file.metadata().ok().map(|metadata| FileState::from(&metadata));
        let Some(state) = stat() else { return FileIntegrity::AsExpected };
        let (cached_hash, actual_hash) = (self.get(state), self.read(state, read).ok());
        // A mismatch means corruption only if nobody changed the file while it was being read.
        match cached_hash.is_some() && actual_hash != cached_hash && stat() == Some(state) {
            true => FileIntegrity::Corrupt,
            false => FileIntegrity::AsExpected,
        }
    }

    /// Runs `link`, which creates another hard link to an entry of `directory`. Returns the entry's
    /// metadata.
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
        // The file's other links are unknown, so only an open descriptor can provide its new ctime.
        match (!self.shards.is_empty()).then(|| directory.open_file(entry)) {
            Some(Ok(file)) => {
                self.preserve_hash(|| Ok(rustix::fs::fstat(&file)?), unlink).map(drop)
            }
            None | Some(Err(_)) => unlink(),
        }
    }

    /// Keeps the cached hash of a file valid while `change` adds or removes a link.
    fn preserve_hash(
        &self,
        stat: impl Fn() -> io::Result<Stat>,
        change: impl FnOnce() -> io::Result<()>,
    ) -> io::Result<Stat> {
        let mut state_before = FileState::from(&stat()?);
        let inode = state_before.inode;
        let Some(mut shard) = self.shard(inode) else { return change().and_then(|()| stat()) };
        let is_cached = |state, digest: &u64| *digest == self.state_hasher.hash_one(state);
        let mut cached_entry = shard.get(&inode).copied();
        // Another thread may have linked the file between the `stat` call and taking the lock.
        if cached_entry.is_some_and(|(digest, _)| !is_cached(state_before, &digest)) {
            state_before = FileState::from(&stat()?);
            cached_entry.take_if(|(digest, _)| !is_cached(state_before, digest));
        }
        let new_stat = change().and_then(|()| stat())?;
        let state_after = FileState::from(&new_stat);
        let only_ctime_changed =
            FileState { ctime: state_before.ctime, ..state_after } == state_before;
        match cached_entry.filter(|_| only_ctime_changed && new_stat.st_nlink > 0) {
            Some((_, hash)) => shard.insert(inode, (self.state_hasher.hash_one(state_after), hash)),
            None => shard.remove(&inode),
        };
        Ok(new_stat)
    }
}

//! The store of releases on this host's disk. It creates releases from directories, receives them
//! chunk by chunk, serves them, and removes them.
//!
//! All functions are synchronous and take `&self`, so call them from blocking tasks. Data that
//! fails its hash check is never written.
//!
//! A release is *staged* when its directory is under `releases/`. It moves there with a single
//! rename, after all of its content is synced, so no other record is needed. After a restart, an
//! incomplete release is hashed again and resumes from there.
//!
//! - [`Store::pack`]: turn a directory into a staged release
//! - [`Store::begin`], [`Store::write_manifest_piece`], [`Store::prepare`], [`Store::write_chunk`],
//!   [`Store::seal`]: receive a release from the mesh
//! - [`Store::reserve_portion`]: receive a portion, which is a run of chunks that another node
//!   sends while it is still packing the release
//! - [`write_release`], [`Store::import`]: transfer a release as one file, from a machine outside
//!   the mesh
//! - [`Store::read_chunk`], [`Store::read_manifest_piece`]: serve a release to the mesh
//! - [`Store::check`], [`Store::scrub`]: find damage in a staged release
//! - [`copy_release`]: copy a release's files out of the store
//! - [`Store::set_current`], [`Store::retire`]: choose what runs, and remove releases

mod archives;
mod assets;
mod check;
mod chunk_finder;
mod chunking;
mod copy;
mod current;
mod describe;
mod disk;
mod file_cache;
mod layout;
mod mountable;
mod mtimes;
mod owner;
mod pack;
mod partial;
mod portion_sender;
mod portions;
mod release_file;
mod remove;
mod reuse;
mod scrub;
mod seal;
mod serve;
mod source_chunks;
mod spare;
mod stamps;
mod tree;
mod verify;
mod writeback;

use baton_files::access::FileAccess;
use baton_release::header::ReadHeader as _;
use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, RwLock};

use baton_base::codec;
use baton_base::id::{ReleaseId, Sequence, ServiceName, Version};
use baton_mesh::signed_header::SignedHeader;
use baton_release::header::Header;
use baton_release::manifest::Manifest;
use rustix::fs::{FlockOperation, flock};

pub use chunk_finder::{ChunkFinder, newest_manifests};
pub use copy::{copy_release, link_release};
pub use current::release_of_tree;
pub use current::sibling_tree;
pub use describe::ReleaseDescription;
pub use disk::{write_atomically, write_atomically_with};
pub use mountable::Placeholder;
pub use pack::{PackProgress, PackRequest, PackedRelease};
pub use partial::{BeginOutcome, PreparedRelease};
pub use portion_sender::PortionSink;
pub use release_file::{
    MAGIC as RELEASE_FILE_MAGIC, ReleaseFile, release_file_head, write_release,
};
pub use scrub::ScrubResult;
pub use seal::SYNCFS_ENTRIES_MIN;
pub use source_chunks::{chunk_directory, with_chunks};
pub use verify::{digest, read_digest};

use crate::hash_cache::HashCache;
use baton_files::error::{IoContext, StoreError};
use baton_files::walk::sorted_entries;
use file_cache::FileCache;
use layout::{HEADER, Layout, MANIFEST, TREE};
use partial::PartialRelease;
use tree::Tree;

/// Number of staged releases whose manifests are cached in memory for serving. A release of 16 GiB
/// takes about 30 MiB.
const CACHED_TREES_MAX: usize = 4;

/// Releases on this host's disk.
#[derive(Debug)]
pub struct Store {
    layout: Layout,
    /// The daemon's user.
    user: u32,
    files: FileCache,
    hashes: Arc<HashCache>,
    portions: portions::Portions,
    state: Mutex<State>,
    /// Blocks readers while a release's directory is moved to `releases/`.
    move_lock: RwLock<()>,
    /// Held while retired releases are deleted.
    purge_lock: Mutex<()>,
    /// Held while a mountable tree is created or updated.
    mirror_lock: Mutex<()>,
    /// Lock file, held as long as the store is open.
    _lock: File,
}

#[derive(Debug, Default)]
struct State {
    staged: BTreeMap<ReleaseId, StagedRelease>,
    /// Releases that were packed or imported here, and have not yet appeared in a `keep` argument
    /// of [`Store::retire`]. Its caller may not know about them yet, so they must not be removed.
    unacknowledged: BTreeSet<ReleaseId>,
    /// Staged releases in which a check has found damage.
    damaged: BTreeSet<ReleaseId>,
    /// Releases that this process is receiving.
    partial: BTreeMap<ReleaseId, Arc<PartialRelease>>,
    /// Releases that were packed here, and are served while they are synced.
    offered: BTreeMap<ReleaseId, Arc<Tree>>,
    /// LRU cache of the trees of staged releases. The most recently used one is last.
    cached_trees: Vec<(ReleaseId, Arc<Tree>)>,
    /// Directories in the trash that nobody is deleting yet.
    retired_dirs: Vec<(ServiceName, PathBuf)>,
    /// Trees in the trash from which the next release of a service can start.
    spare_trees: BTreeMap<ServiceName, PathBuf>,
    /// Release that was staged last, and the time until which it needs no check before a start.
    just_staged: Option<(ReleaseId, std::time::Instant)>,
    /// Counter for unique names of temporary files and directories.
    counter: u64,
}

/// Release that is complete, verified and synced on this disk.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StagedRelease {
    pub id: ReleaseId,
    pub service: ServiceName,
    pub version: Version,
    /// Sequence number within the service.
    pub sequence: Sequence,
    /// Size of all its files in bytes.
    pub size_bytes: u64,
}

impl StagedRelease {
    fn from_header(id: ReleaseId, header: Header) -> Self {
        let Header { service, version, sequence, size_bytes, .. } = header;
        Self { id, service, version, sequence, size_bytes }
    }
}

impl Store {
    /// Opens the store in `data_dir`, creating it if necessary, and empties its trash. A release
    /// with an unreadable header is logged and skipped, because it can be fetched again.
    ///
    /// # Errors
    /// Another process has the store open, or the directory cannot be used.
    pub fn open(data_dir: &Path) -> Result<Self, StoreError> {
        FileAccess::Traversable.ensure_directory(data_dir).at("make the directory", data_dir)?;
        if let Err(error) = FileAccess::Traversable.restrict_directory(data_dir) {
            // The directory belongs to another user, who gave this one access.
            tracing::warn!(dir = %data_dir.display(), %error, "other users may list the data directory");
        }
        let root = data_dir.canonicalize().at("find the directory", data_dir)?;
        let layout = Layout { root };
        let lock = lock(&layout.lock())?;
        for dir in [layout.releases(), layout.staging(), layout.current_links(), layout.trash()] {
            disk::ensure_dir(&dir)?;
        }
        disk::sync_dir(&layout.root)?;
        let staged = scan_staged(&layout)?;
        let state = Mutex::new(State { staged, ..State::default() });
        let (files, portions, move_lock, purge_lock, mirror_lock) = Default::default();
        let hashes = HashCache::for_directory(&layout.releases()).into();
        let store = Self {
            layout,
            user: rustix::process::geteuid().as_raw(),
            files,
            hashes,
            portions,
            state,
            move_lock,
            purge_lock,
            mirror_lock,
            _lock: lock,
        };
        store.empty_trash()?;
        Ok(store)
    }

    /// Returns the data directory.
    pub fn root(&self) -> &Path {
        &self.layout.root
    }

    /// Returns the hashes of the stored files. Whoever links or unlinks such a file does so through
    /// this cache, or the store reads the file again.
    pub fn hashes(&self) -> &Arc<HashCache> {
        &self.hashes
    }

    /// Returns all staged releases, sorted by service and sequence.
    pub fn list(&self) -> Vec<StagedRelease> {
        let mut list: Vec<_> = self.state().staged.values().cloned().collect();
        list.sort_by(|a, b| (&a.service, a.sequence, a.id).cmp(&(&b.service, b.sequence, b.id)));
        list
    }

    /// Returns whether the release is complete, verified and synced here.
    pub fn is_staged(&self, release: ReleaseId) -> bool {
        self.state().staged.contains_key(&release)
    }

    /// Returns the directory with a staged release's files, from which its processes run. Fails if
    /// the release is not staged.
    pub fn tree(&self, release: ReleaseId) -> Result<PathBuf, StoreError> {
        Ok(self.release_dir(release)?.join(TREE))
    }

    /// Returns the signed header of a release that is staged or being received.
    pub fn header(&self, release: ReleaseId) -> Result<SignedHeader, StoreError> {
        let dir = self.release_dir(release).unwrap_or_else(|_| self.layout.partial(release));
        if !dir.exists() {
            return Err(StoreError::Unknown(release));
        }
        read_header(&dir, release)
    }

    /// Returns the manifest of a release that is staged or has been prepared.
    ///
    /// # Errors
    /// The release or its manifest is not here, or has changed on the disk.
    pub fn manifest(&self, release: ReleaseId) -> Result<Arc<Manifest>, StoreError> {
        match self.partial(release).and_then(|partial| partial.tree()) {
            Ok(partial_tree) => Ok(Arc::clone(&partial_tree.tree.manifest)),
            Err(_) => Ok(Arc::clone(&self.staged_tree(release)?.manifest)),
        }
    }

    fn state(&self) -> MutexGuard<'_, State> {
        // Every change under the lock is a single insertion or removal, so a panic of another
        // thread leaves nothing half done.
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn release_dir(&self, release: ReleaseId) -> Result<PathBuf, StoreError> {
        let state = self.state();
        let staged = state.staged.get(&release).ok_or(StoreError::Unknown(release))?;
        Ok(self.layout.release(&staged.service, release))
    }

    /// Returns the manifest and the chunk locations of a staged release, from the cache or from
    /// disk.
    fn staged_tree(&self, release: ReleaseId) -> Result<Arc<Tree>, StoreError> {
        if let Some(tree) = self.state().cached_tree(release) {
            return Ok(tree);
        }
        let dir = self.release_dir(release)?;
        let manifest = Arc::new(read_manifest(&dir, release)?);
        let tree = Arc::new(Tree::new(release, dir.join(TREE), manifest));
        self.state().cache_tree(release, Arc::clone(&tree));
        Ok(tree)
    }

    /// Returns the newest staged release of a service that can be read.
    fn newest_tree(&self, service: &ServiceName) -> Option<Arc<Tree>> {
        let service_releases =
            self.list().into_iter().rev().filter(|staged| staged.service == *service);
        service_releases.map(|staged| self.staged_tree(staged.id)).find_map(Result::ok)
    }

    /// Returns whether the release is staged, and not known to be damaged.
    pub fn is_usable(&self, release: ReleaseId) -> bool {
        self.state().is_usable(release)
    }

    fn next_number(&self) -> u64 {
        let mut state = self.state();
        state.counter += 1;
        state.counter
    }
}

impl State {
    /// Returns whether the release is staged, and not known to be damaged.
    fn is_usable(&self, release: ReleaseId) -> bool {
        self.staged.contains_key(&release) && !self.damaged.contains(&release)
    }

    fn cached_tree(&mut self, release: ReleaseId) -> Option<Arc<Tree>> {
        let position = self.cached_trees.iter().position(|(id, _)| *id == release)?;
        self.staged.get(&release)?; // it may have been removed while its manifest was read
        let cache_entry = self.cached_trees.remove(position);
        let tree = Arc::clone(&cache_entry.1);
        self.cached_trees.push(cache_entry);
        Some(tree)
    }

    fn cache_tree(&mut self, release: ReleaseId, tree: Arc<Tree>) {
        self.cached_trees.retain(|(id, _)| *id != release);
        if self.cached_trees.len() >= CACHED_TREES_MAX {
            self.cached_trees.remove(0);
        }
        self.cached_trees.push((release, tree));
    }
}

fn lock(path: &Path) -> Result<File, StoreError> {
    let file = FileAccess::Private.open_or_create(path).at("make the lock file", path)?;
    match flock(&file, FlockOperation::NonBlockingLockExclusive) {
        Ok(()) => Ok(file),
        Err(rustix::io::Errno::WOULDBLOCK) => Err(StoreError::InUse(path.to_owned())),
        Err(error) => Err(error).at("lock", path),
    }
}

fn scan_staged(layout: &Layout) -> Result<BTreeMap<ReleaseId, StagedRelease>, StoreError> {
    let mut staged = BTreeMap::new();
    for service in sorted_entries(&layout.releases())? {
        for dir in sorted_entries(&service)? {
            let name = dir.file_name().and_then(|name| name.to_str());
            let Some(id) = name.and_then(|name| name.parse::<ReleaseId>().ok()) else { continue };
            let header = read_header(&dir, id).map(|signed| signed.header());
            match header {
                Ok(Ok(header)) => drop(staged.insert(id, StagedRelease::from_header(id, header))),
                Ok(Err(error)) => tracing::warn!(dir = %dir.display(), %error, "release left out"),
                Err(error) => tracing::warn!(%error, "release left out"),
            }
        }
    }
    Ok(staged)
}

/// Returns the path of the header of each release in a data directory, readable or not.
pub fn header_files(data_dir: &Path) -> Result<Vec<PathBuf>, StoreError> {
    let services = sorted_entries(&Layout { root: data_dir.to_owned() }.releases())?;
    let releases: Vec<_> =
        services.iter().map(|service| sorted_entries(service)).collect::<Result<_, _>>()?;
    Ok(releases.into_iter().flatten().map(|dir| dir.join(HEADER)).collect())
}

fn read_header(dir: &Path, release: ReleaseId) -> Result<SignedHeader, StoreError> {
    let path = dir.join(HEADER);
    let bytes = fs::read(&path).at("read", &path)?;
    let signed = codec::decode::<SignedHeader>(&bytes).ok().filter(|header| header.id() == release);
    signed.ok_or(StoreError::Corrupted { path, offset: 0 })
}

pub(crate) fn read_manifest(dir: &Path, release: ReleaseId) -> Result<Manifest, StoreError> {
    let header = decode_header(release, &read_header(dir, release)?)?;
    let path = dir.join(MANIFEST);
    let frame = fs::read(&path).at("read", &path)?;
    Manifest::decode_for_header(&header, &frame)
        .map_err(|cause| StoreError::Manifest { release, cause })
}

/// Decodes and validates a header.
fn decode_header(release: ReleaseId, signed: &SignedHeader) -> Result<Header, StoreError> {
    let header = signed.header().map_err(Into::into);
    let checked = header.and_then(|header| header.check().map(|()| header));
    checked.map_err(|cause| StoreError::Header { release, cause })
}

#[cfg(test)]
mod power_cut;
#[cfg(test)]
mod tests;

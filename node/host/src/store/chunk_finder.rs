//! Finds chunks in the staged releases of a data directory, so that an upload need not bring them.
//! This needs no open store, so another process than the daemon can do it.

use std::cmp::Reverse;
use std::collections::{BTreeSet, HashMap};
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;

use super::reuse::is_worth_reading;
use crate::dir_handle::DirHandle;
use baton_base::id::{ChunkHash, ReleaseId, ServiceName};
use baton_mesh::chunk::ChunkRef;
use baton_mesh::trust::credential::Scope;
use baton_release::dedup::{self, ChunkLocation};
use baton_release::manifest::Manifest;

use super::file_cache::FileCache;
use super::layout::{Layout, TREE};
use super::tree::Tree;
use super::{StagedRelease, read_manifest, scan_staged};

/// Number of releases that are searched, because reading a large manifest takes a while.
const RELEASES_MAX: usize = 16;

/// Locations of some chunks in the store.
#[derive(Debug, Default)]
pub struct ChunkFinder {
    releases: Vec<SearchedRelease>,
    /// For each chunk that was found, the index of its release, and its location there.
    locations: HashMap<ChunkHash, (usize, ChunkLocation)>,
    files: FileCache,
}

#[derive(Debug)]
struct SearchedRelease {
    tree: Tree,
    dir: DirHandle,
    /// The ctime of the tree, which gets its mode after all files have been written.
    sealed_at: (i64, i64),
}

impl ChunkFinder {
    /// Looks for the `wanted` chunks in the releases of `services`, beginning with the newest one of
    /// each service. A release that cannot be read only makes the upload larger, so it is skipped.
    pub fn new(data_dir: &Path, services: &Scope<ServiceName>, wanted: &[ChunkRef]) -> Self {
        let layout = Layout { root: data_dir.to_owned() };
        let (newest, older) = newest_and_older(&layout, services);
        let mut missing = HashMap::<_, _>::from_iter(wanted.iter().map(|it| (it.hash, it.len)));
        let (newest_count, mut finder) = (newest.len(), Self::default());
        for (number, release) in newest.into_iter().chain(older).take(RELEASES_MAX).enumerate() {
            let dir = layout.release(&release.service, release.id);
            let missing_bytes = missing.values().copied().map(u64::from).sum();
            if missing.is_empty()
                || (number >= newest_count && !is_worth_reading(&dir, missing_bytes))
            {
                continue;
            }
            let Some(release) = SearchedRelease::open(&dir, release.id) else { continue };
            for (location, chunk) in dedup::locations(&release.tree.manifest) {
                if missing.get(&chunk.hash) == Some(&chunk.len) {
                    missing.remove(&chunk.hash);
                    finder.locations.insert(chunk.hash, (finder.releases.len(), location));
                }
            }
            finder.releases.push(release);
        }
        finder
    }

    fn locate(&self, chunk: ChunkRef) -> Option<(&SearchedRelease, ChunkLocation)> {
        let (release, location) = self.locations.get(&chunk.hash)?;
        Some((self.releases.get(*release)?, *location))
    }

    /// Returns whether the chunk is in a file that nobody has written since its release was staged. It is
    /// then intact, unless the disk has damaged it.
    pub fn has_unmodified(&self, chunk: ChunkRef) -> bool {
        self.locate(chunk).is_some_and(|(release, location)| {
            let entry = release.tree.manifest.entries().get(location.entry_index);
            let stat = entry.and_then(|entry| release.dir.stat(&entry.path).ok());
            // The types of these numbers differ between systems.
            stat.is_some_and(|it| (it.st_mtime, it.st_mtime_nsec as i64) < release.sealed_at)
        })
    }

    /// Returns the bytes of a chunk, if it was found and is still intact.
    pub fn read(&self, chunk: ChunkRef) -> Option<Vec<u8>> {
        let (release, location) = self.locate(chunk)?;
        release.tree.read(&self.files, location, chunk).ok().flatten()
    }
}

impl SearchedRelease {
    fn open(release_dir: &Path, id: ReleaseId) -> Option<Self> {
        let tree =
            Tree::new(id, release_dir.join(TREE), read_manifest(release_dir, id).ok()?.into());
        let (dir, metadata) = (DirHandle::open(&tree.dir).ok()?, tree.dir.metadata().ok()?);
        Some(Self { tree, dir, sealed_at: (metadata.ctime(), metadata.ctime_nsec()) })
    }
}

/// Returns the newest release of each of the `services`, and their other releases. Each list begins with its newest.
fn newest_and_older(
    layout: &Layout,
    services: &Scope<ServiceName>,
) -> (Vec<StagedRelease>, Vec<StagedRelease>) {
    let mut releases = Vec::from_iter(scan_staged(layout).unwrap_or_default().into_values());
    releases.retain(|release| services.contains(&release.service));
    releases.sort_by_key(|release| Reverse(release.sequence));
    let mut seen_services = BTreeSet::new();
    releases.into_iter().partition(|release| seen_services.insert(release.service.clone()))
}

/// Reads the manifest of each service's newest release.
pub fn newest_manifests(
    data_dir: &Path,
    services: &Scope<ServiceName>,
) -> impl Iterator<Item = Manifest> + use<> {
    let layout = Layout { root: data_dir.to_owned() };
    let releases = newest_and_older(&layout, services).0.into_iter().take(RELEASES_MAX);
    releases.filter_map(move |it| read_manifest(&layout.release(&it.service, it.id), it.id).ok())
}

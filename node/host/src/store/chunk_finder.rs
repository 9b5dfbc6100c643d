//! Finds chunks in the staged releases of a data directory, so that an upload need not bring them.
//! This needs no open store, so another process than the daemon can do it.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::sync::Arc;

use baton_base::collect::CollectTree as _;
use baton_base::id::{ChunkHash, ServiceName};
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
    locations: BTreeMap<ChunkHash, (Arc<Tree>, ChunkLocation)>,
    files: FileCache,
}

impl ChunkFinder {
    /// Looks for the `wanted` chunks in the releases of `services`, beginning with the newest one of
    /// each service. A release that cannot be read only makes the upload larger, so it is skipped.
    pub fn new(data_dir: &Path, services: &Scope<ServiceName>, wanted: &[ChunkRef]) -> Self {
        let layout = Layout { root: data_dir.to_owned() };
        let (newest, older) = newest_and_older(&layout, services);
        let mut missing = wanted.iter().map(|chunk| chunk.hash).zip(0..).collect_map();
        let mut finder = Self::default();
        for release in newest.into_iter().chain(older).take(RELEASES_MAX) {
            if missing.is_empty() {
                break;
            }
            let dir = layout.release(&release.service, release.id);
            let Ok(manifest) = read_manifest(&dir, release.id) else { continue };
            let tree = Arc::new(Tree::new(release.id, dir.join(TREE), Arc::new(manifest)));
            for (index, location) in dedup::shared_chunks(&missing, &tree.manifest) {
                let Some(chunk) = wanted.get(index as usize) else { continue };
                missing.remove(&chunk.hash);
                finder.locations.insert(chunk.hash, (Arc::clone(&tree), location));
            }
        }
        finder
    }

    /// Returns the bytes of a chunk, if it was found and is still intact.
    pub fn read(&self, chunk: ChunkRef) -> Option<Vec<u8>> {
        let (tree, location) = self.locations.get(&chunk.hash)?;
        tree.read(&self.files, *location, chunk).ok().flatten()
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

//! Copies a staged release (one that is complete on this disk) out of the store. This needs no open
//! store, so another process can do it.

use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use baton_base::id::ReleaseId;

use super::file_cache::FileCache;
use super::layout::TREE;
use super::read_manifest;
use super::reuse::make_dirs;
use super::seal::finalize_tree;
use super::serve::read_intact_chunk;
use super::tree::Tree;
use baton_files::error::StoreError;
use baton_files::parallel;

/// Copies the files of the release staged at `tree` into the empty directory `to`, and syncs them.
/// Each chunk is verified.
///
/// # Errors
/// The release is damaged, a disk fails, or `stop` was set. `to` may then hold some of the files.
pub fn copy_release(
    release: ReleaseId,
    tree: &Path,
    to: &Path,
    stop: &AtomicBool,
) -> Result<(), StoreError> {
    let dir = tree.parent().ok_or(StoreError::Unknown(release))?;
    let manifest = Arc::new(read_manifest(dir, release)?);
    let [from, to] =
        [dir.join(TREE), to.to_owned()].map(|root| Tree::new(release, root, Arc::clone(&manifest)));
    make_dirs(&to.dir, manifest.entries())?;
    let files = FileCache::default();
    parallel::map_indices(from.chunk_count() as usize, |index| {
        if stop.load(Ordering::Relaxed) {
            return Err(StoreError::Interrupted);
        }
        let bytes = read_intact_chunk(&from, &files, index as u32)?;
        to.chunk(index as u32)?
            .1
            .iter()
            .try_for_each(|location| to.write(&files, *location, &bytes))
    })?;
    finalize_tree(&to.dir, &manifest, &[])
}

//! Comparison of a staged release with its manifest, and the replacement of what differs.
//!
//! A damaged release stays where it is, as a service may run from it. It is fetched again like a new one, mostly from itself. Then
//! each damaged file is replaced by one rename. Files that the manifest does not name are left alone.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::os::unix::fs::{MetadataExt as _, lchown};
use std::path::{Path, PathBuf};

use baton_protocol::artifact::dedup;
use baton_protocol::artifact::header::ChunkRef;
use baton_protocol::artifact::manifest::{EntryKind, Manifest, ManifestEntry};
use baton_protocol::id::ReleaseId;

use super::disk::RELEASE_MODE_BITS;
use super::error::{At, in_tree};
use super::layout::{DAMAGED, HEADER, MANIFEST, TREE};
use super::{Store, StoreError, disk, parallel, read_manifest, readers};

/// Mode of a directory while its entries are replaced.
const OPEN_MODE: u32 = 0o755;

impl Store {
    /// Hashes all files of a staged release. Returns the paths that differ from its manifest. If there are any, the release can be
    /// [begun](Self::begin) again.
    ///
    /// # Errors
    /// The release is not staged.
    pub fn check(&self, release: ReleaseId) -> Result<Vec<PathBuf>, StoreError> {
        let dir = self.release_dir(release)?;
        let tree = dir.join(TREE);
        let damaged = match read_manifest(&dir, release) {
            Ok(manifest) => {
                damaged(&tree, &manifest).iter().map(|it| in_tree(&tree, &it.path)).collect()
            }
            Err(_) => vec![dir.join(MANIFEST)],
        };
        if !damaged.is_empty() {
            self.state().damaged.insert(release);
        }
        Ok(damaged)
    }

    /// Replaces what is damaged in the release at `to` with its counterpart in the complete and synced copy at `from`.
    pub(super) fn mend(
        &self,
        from: &Path,
        to: &Path,
        manifest: &Manifest,
    ) -> Result<(), StoreError> {
        for name in [HEADER, MANIFEST] {
            disk::rename(&from.join(name), &to.join(name))?;
        }
        disk::ensure_dir(&to.join(TREE))?;
        disk::sync_dir(to)?;
        let numbered = (1..=u32::MAX).map(|number| to.join(DAMAGED).join(number.to_string()));
        let unused = numbered.filter(|dir| !dir.exists());
        // A directory comes before its content.
        for (entry, aside) in damaged(&to.join(TREE), manifest).into_iter().zip(unused) {
            replace(from, to, entry, &aside)?;
        }
        super::mountable::refresh(to)?;
        self.discard(from)
    }
}

fn damaged<'a>(tree: &Path, manifest: &'a Manifest) -> Vec<&'a ManifestEntry> {
    let check = |entry: &ManifestEntry| Ok::<_, ()>(is_intact(&in_tree(tree, &entry.path), entry));
    let intact = parallel::map_items(manifest.entries(), check).unwrap_or_default();
    let mut damaged = BTreeMap::new();
    for (entry, is_intact) in manifest.entries().iter().zip(intact) {
        // Content that is found through a link in the place of its directory would vanish with that link.
        if !is_intact || entry.path.parent().is_some_and(|parent| damaged.contains_key(parent)) {
            damaged.insert(entry.path.as_str(), entry);
        }
    }
    damaged.into_values().collect()
}

/// Returns whether the object at `path` can be read, and is what its entry describes.
pub(super) fn is_intact(path: &Path, entry: &ManifestEntry) -> bool {
    let Ok(found) = path.symlink_metadata() else { return false };
    match &entry.kind {
        EntryKind::Dir { .. } => found.is_dir(),
        EntryKind::Symlink { target } => {
            fs::read_link(path).is_ok_and(|it| it == Path::new(target))
        }
        EntryKind::File { mode, size, chunks } => {
            let has_all =
                |file| good_offsets(&file, path, chunks).is_ok_and(|it| it.len() == chunks.len());
            let (mode, shown) = (mode & RELEASE_MODE_BITS, found.mode() & 0o7777);
            let is_shared = || shown == readers::shown_mode(mode) && !readers::of(path).is_empty();
            found.is_file()
                && found.len() == *size
                && (shown == mode || is_shared())
                && File::open(path).is_ok_and(has_all)
        }
    }
}

/// Returns the offsets at which a file has the right chunk.
pub(super) fn good_offsets(
    file: &File,
    path: &Path,
    chunks: &[ChunkRef],
) -> Result<Vec<u64>, StoreError> {
    let mut good = Vec::new();
    for (offset, chunk) in dedup::offsets(chunks) {
        let bytes = disk::read_at(file, path, offset, chunk.len as usize)?;
        good.extend(bytes.filter(|bytes| chunk.matches(bytes)).map(|_| offset));
    }
    Ok(good)
}

/// Puts one entry of the release at `from` in the place of the damaged one in `to`, which moves to `aside`.
fn replace(from: &Path, to: &Path, entry: &ManifestEntry, aside: &Path) -> Result<(), StoreError> {
    let [good, bad] = [from, to].map(|dir| in_tree(&dir.join(TREE), &entry.path));
    let (Some(good_parent), Some(parent)) = (good.parent(), bad.parent()) else { return Ok(()) };
    let mode = good_parent.metadata().at("look at", good_parent)?.mode();
    [good_parent, parent].iter().try_for_each(|dir| disk::set_mode(dir, OPEN_MODE))?;
    if let Ok(old) = bad.symlink_metadata() {
        lchown(&good, Some(old.uid()), Some(old.gid())).at("change the owner of", &good)?;
        set_aside(&bad, aside, entry)?;
    }
    match entry.kind {
        EntryKind::Dir { mode } => {
            disk::ensure_dir(&bad)?;
            disk::set_mode(&bad, mode & RELEASE_MODE_BITS)?;
        }
        EntryKind::File { .. } | EntryKind::Symlink { .. } => disk::rename(&good, &bad)?,
    }
    [good_parent, parent]
        .iter()
        .try_for_each(|dir| disk::set_mode(dir, mode & RELEASE_MODE_BITS))?;
    disk::sync_dir(parent)
}

/// Keeps what was found at `path` in the new directory `dir`, because a person or a service may have changed it on purpose.
fn set_aside(path: &Path, dir: &Path, entry: &ManifestEntry) -> Result<(), StoreError> {
    let damaged = dir.parent().unwrap_or(dir);
    disk::ensure_private_dir(damaged)?;
    disk::ensure_dir(dir)?;
    let aside = dir.join(path.file_name().unwrap_or_default());
    // With a link, the path never lacks its file. A directory can neither be linked nor be replaced by a rename.
    if matches!(entry.kind, EntryKind::Dir { .. }) || !disk::hard_link(path, &aside) {
        disk::rename(path, &aside)?;
    }
    tracing::warn!(path = %path.display(), kept_at = %aside.display(), "replacing a damaged file");
    [dir, damaged].into_iter().try_for_each(disk::sync_dir)
}

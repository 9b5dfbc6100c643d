//! Checks a staged release (one that is complete on this disk) against its manifest, and repairs
//! what differs.
//!
//! A damaged release stays in place, because a service may be running from it. It is fetched again
//! like a new release, mostly from its own intact chunks. Each damaged file is then replaced with
//! one rename. Files that are not in the manifest are left alone.

use std::collections::BTreeMap;
use std::fs;
use std::os::unix::fs::{MetadataExt as _, lchown};
use std::path::{Path, PathBuf};
use std::time::Instant;

use baton_agent::releases::CheckScope;
use baton_base::id::ReleaseId;
use baton_release::manifest::{EntryKind, Manifest, ManifestEntry, matches_pieces};

use super::layout::{DAMAGED, HEADER, MANIFEST, TREE};
use super::{Store, decode_header, disk, read_header, read_manifest};
use crate::dir_handle::DirHandle;
use crate::modified_files::is_unused_bytecode;
use baton_files::error::{IoContext, StoreError, path_in_tree};
use baton_files::parallel;
use baton_files::walk::RELEASE_MODE_BITS;

/// Mode of a directory while its entries are replaced.
const WRITABLE_DIR_MODE: u32 = 0o755;

impl Store {
    /// Hashes all files of a staged release, and returns the paths that differ from its manifest.
    /// If there are any, [`Self::begin`] can start a repair. Fails if the release is not staged.
    pub fn check(&self, release: ReleaseId) -> Result<Vec<PathBuf>, StoreError> {
        let dir = self.release_dir(release)?;
        let tree = dir.join(TREE);
        let damaged = match read_manifest(&dir, release) {
            Ok(manifest) => {
                entry_paths(&tree, &self.damaged_entries(&tree, &manifest, CheckScope::All))
            }
            Err(_) => vec![dir.join(MANIFEST)],
        };
        Ok(self.record_damage(release, damaged))
    }

    /// Like [`Self::check`], but skips files that are unchanged since they were last hashed, and
    /// bytecode that Python does not use. A large release that was staged a moment ago needs no check.
    pub fn check_changed(&self, release: ReleaseId) -> Result<Vec<PathBuf>, StoreError> {
        let dir = self.release_dir(release)?;
        let just_staged = self.state().just_staged;
        if just_staged.is_some_and(|(id, until)| id == release && Instant::now() < until) {
            return Ok(Vec::new());
        }
        let tree = self.staged_tree(release).ok();
        let Some(tree) = tree.filter(|_| has_intact_manifest(&dir, release)) else {
            return self.check(release);
        };
        let mut damaged = self.damaged_entries(&tree.dir, &tree.manifest, CheckScope::Unverified);
        damaged.retain(|entry| !is_unused_bytecode(&tree.dir, Path::new(entry.path.as_str())));
        Ok(self.record_damage(release, entry_paths(&tree.dir, &damaged)))
    }

    /// Returns the entries that differ from the manifest, and all entries below them.
    fn damaged_entries<'a>(
        &self,
        tree: &Path,
        manifest: &'a Manifest,
        scope: CheckScope,
    ) -> Vec<&'a ManifestEntry> {
        let tree = DirHandle::open(&tree.join("."));
        let results = parallel::map_items(manifest.entries(), |entry| {
            Ok::<_, ()>(tree.as_ref().is_ok_and(|tree| self.is_intact(tree, entry, scope)))
        });
        let mut damaged = BTreeMap::new();
        for (entry, is_intact) in manifest.entries().iter().zip(results.unwrap_or_default()) {
            // If a symlink has replaced a directory, content that is reached through it would
            // vanish with the symlink.
            if !is_intact || entry.path.parent().is_some_and(|parent| damaged.contains_key(parent))
            {
                damaged.insert(entry.path.as_str(), entry);
            }
        }
        damaged.into_values().collect()
    }

    fn record_damage(&self, release: ReleaseId, damaged: Vec<PathBuf>) -> Vec<PathBuf> {
        if !damaged.is_empty() {
            self.state().damaged.insert(release);
        }
        damaged
    }

    /// Replaces the damaged entries of the release at `to` with those of the complete, synced copy
    /// at `from`.
    pub(super) fn repair(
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
        let backup_dirs = (1..=u32::MAX).map(|number| to.join(DAMAGED).join(number.to_string()));
        let unused_backup_dirs = backup_dirs.filter(|dir| !dir.exists());
        let damaged = self.damaged_entries(&to.join(TREE), manifest, CheckScope::Unverified);
        // A directory comes before its content.
        for (entry, backup_dir) in damaged.into_iter().zip(unused_backup_dirs) {
            replace(from, to, entry, &backup_dir)?;
        }
        self.refresh_trees(to, &[Path::new("")])?;
        self.discard(from)
    }
}

fn entry_paths(tree: &Path, entries: &[&ManifestEntry]) -> Vec<PathBuf> {
    entries.iter().map(|it| path_in_tree(tree, &it.path)).collect()
}

/// Returns whether the header and the manifest in `dir` are those of the release, without decoding
/// the manifest.
fn has_intact_manifest(dir: &Path, release: ReleaseId) -> bool {
    let header = read_header(dir, release).and_then(|signed| decode_header(release, &signed));
    header.is_ok_and(|decoded| {
        fs::read(dir.join(MANIFEST))
            .is_ok_and(|frame| matches_pieces(&frame, &decoded.manifest_pieces))
    })
}

/// Replaces a damaged entry in `to` with the entry from `from`. The damaged entry moves to
/// `backup_dir`.
fn replace(
    from: &Path,
    to: &Path,
    entry: &ManifestEntry,
    backup_dir: &Path,
) -> Result<(), StoreError> {
    let [intact_path, damaged_path] =
        [from, to].map(|dir| path_in_tree(&dir.join(TREE), &entry.path));
    let (Some(intact_parent), Some(damaged_parent)) = (intact_path.parent(), damaged_path.parent())
    else {
        return Ok(());
    };
    let mode = intact_parent.metadata().at("look at", intact_parent)?.mode();
    [intact_parent, damaged_parent]
        .iter()
        .try_for_each(|dir| disk::set_mode(dir, WRITABLE_DIR_MODE))?;
    if let Ok(old_metadata) = damaged_path.symlink_metadata() {
        lchown(&intact_path, Some(old_metadata.uid()), Some(old_metadata.gid()))
            .at("change the owner of", &intact_path)?;
        set_aside(&damaged_path, backup_dir, entry)?;
    }
    match entry.kind {
        EntryKind::Dir { mode } => {
            disk::ensure_dir(&damaged_path)?;
            disk::set_mode(&damaged_path, mode & RELEASE_MODE_BITS)?;
        }
        EntryKind::File { .. } | EntryKind::Symlink { .. } => {
            disk::rename(&intact_path, &damaged_path)?
        }
    }
    [intact_parent, damaged_parent]
        .iter()
        .try_for_each(|dir| disk::set_mode(dir, mode & RELEASE_MODE_BITS))?;
    disk::sync_dir(damaged_parent)
}

/// Preserves the entry at `path` in the new directory `dir`, because an admin or a service may have
/// changed it on purpose.
fn set_aside(path: &Path, dir: &Path, entry: &ManifestEntry) -> Result<(), StoreError> {
    let backups_root = dir.parent().unwrap_or(dir);
    disk::ensure_private_dir(backups_root)?;
    disk::ensure_dir(dir)?;
    let backup_path = dir.join(path.file_name().unwrap_or_default());
    // A hard link keeps the file available at `path` throughout. A directory can be neither linked
    // nor replaced by a rename.
    if matches!(entry.kind, EntryKind::Dir { .. }) || !disk::hard_link(path, &backup_path) {
        disk::rename(path, &backup_path)?;
    }
    tracing::warn!(path = %path.display(), kept_at = %backup_path.display(), "replacing a damaged file");
    [dir, backups_root].into_iter().try_for_each(disk::sync_dir)
}

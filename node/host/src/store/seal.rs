//! Sealing turns a fully received release into a staged one: it creates the symlinks, sets the
//! modes, syncs everything, and then renames the directory.

use std::collections::BTreeSet;
use std::fs::File;
use std::path::Path;
use std::sync::{Arc, PoisonError};
use std::time::{Duration, Instant};

use baton_base::failpoint::{self, Failpoint};
use baton_base::id::ReleaseId;
use baton_release::header::Header;
use baton_release::manifest::{EntryKind, Manifest};

use super::layout::TREE;
use super::tree::Tree;
use super::{StagedRelease, Store, digest, disk};
use crate::dir_handle::DirHandle;
use baton_files::error::StoreError;
use baton_files::error::{IoContext, path_in_tree};
use baton_files::parallel;
use baton_files::walk::RELEASE_MODE_BITS;

/// With at least this many new or changed entries, the whole file system is synced at once. That also
/// waits for the writes of other programs, but syncing each entry would wait for the journal once for each.
pub const SYNCFS_ENTRIES_MIN: usize = 512;

/// About what a check of one unchanged file takes on a busy server. A release counts as checked for as long
/// after its staging as a check would take, whose first results would be as old at its end.
const CHECK_TIME_PER_FILE: Duration = Duration::from_micros(20);

/// Mode of a release's top directory, which everyone may list. The entries below it have the modes
/// from the release.
pub(super) const ROOT_DIR_MODE: u32 = 0o755;

/// How a file or directory has come into a new tree.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum FileOrigin {
    /// Part of the spare tree, and on the disk already.
    Kept,
    /// Hard link to a file of an earlier release. Setting its mode again would change the ctime there.
    Linked,
    /// Written in one piece from verified bytes, with its final mode.
    WrittenWhole,
    /// Filled with verified chunks, with a private mode.
    Filled,
}

impl Store {
    /// Durably stages a release that has all of its chunks. A damaged release is repaired, and an
    /// intact one is left alone.
    ///
    /// # Errors
    /// Chunks are missing, or the disk fails. The release is then not staged, and sealing can be
    /// retried.
    pub fn seal(&self, release: ReleaseId) -> Result<(), StoreError> {
        if self.is_usable(release) {
            return Ok(());
        }
        let partial = self.partial(release)?;
        let partial_tree = partial.tree()?;
        let missing = partial_tree.missing_count();
        if missing > 0 {
            return Err(StoreError::NotStaged { release, missing });
        }
        partial_tree.tree.writeback.close();
        let entries = partial_tree.shared_origins.iter().enumerate();
        let origins = Vec::from_iter(entries.map(|(index, origin)| match origin {
            Some(origin) => *origin,
            None if partial_tree.tree.has_final_mode(index) => FileOrigin::WrittenWhole,
            None => FileOrigin::Filled,
        }));
        self.stage(&partial.dir, release, &partial.header, &partial_tree.tree.manifest, &origins)
    }

    /// Spares the files that were just written another reading. Nobody else can reach `tree` yet.
    fn cache_written(
        &self,
        tree: &Path,
        manifest: &Manifest,
        origins: &[FileOrigin],
    ) -> Result<(), StoreError> {
        let files = DirHandle::open(tree).at("open", tree)?;
        let written = manifest.entries().iter().zip(origins).filter(|(entry, origin)| {
            matches!(origin, FileOrigin::WrittenWhole | FileOrigin::Filled)
                && matches!(entry.kind, EntryKind::File { .. })
        });
        parallel::map_items(&Vec::from_iter(written), |(entry, _)| {
            let stat = files.stat(&entry.path).at("look at", tree)?;
            self.hashes.insert_written((&stat).into(), digest(entry.kind.chunks()));
            Ok(())
        })
        .map(drop)
    }

    /// Finishes the tree in `dir` and moves it to the staged releases.
    pub(super) fn stage(
        &self,
        dir: &Path,
        release: ReleaseId,
        header: &Header,
        manifest: &Arc<Manifest>,
        origins: &[FileOrigin],
    ) -> Result<(), StoreError> {
        finalize_tree(&dir.join(TREE), manifest, origins)?;
        self.cache_written(&dir.join(TREE), manifest, origins)?;
        // Programs read a plain release in the group's directory, which decides who may.
        disk::set_mode(dir, if header.source_kind.is_plain() { 0o700 } else { ROOT_DIR_MODE })?;
        disk::sync_dir(dir)?;
        let release_dir = self.layout.release(&header.service, release);
        if let Some(service) = release_dir.parent() {
            disk::ensure_dir(service)?;
            disk::sync_dir(&self.layout.releases())?;
        }
        self.files.close(release);
        failpoint::reach(Failpoint::Synced);
        let is_repair = release_dir.exists();
        let _moving =
            (!is_repair).then(|| self.move_lock.write().unwrap_or_else(PoisonError::into_inner));
        match is_repair {
            // A repair moves files out of the copy, so the next attempt must scan the copy again.
            true => self
                .repair(dir, &release_dir, manifest)
                .inspect_err(|_| _ = self.state().partial.remove(&release))?,
            false => disk::rename(dir, &release_dir)?,
        }
        failpoint::reach(Failpoint::Renamed);
        for parent in [release_dir.parent(), dir.parent()].into_iter().flatten() {
            disk::sync_dir(parent)?;
        }
        let mut state = self.state();
        state.partial.remove(&release);
        state.offered.remove(&release);
        state.damaged.remove(&release);
        let check_time = CHECK_TIME_PER_FILE.mul_f64(manifest.file_count() as f64);
        state.just_staged = (!is_repair).then(|| (release, Instant::now() + check_time));
        state.staged.insert(release, StagedRelease::from_header(release, header.clone()));
        // The node's loop requests the manifest next, and rereading a large one would delay its
        // reports.
        state.cache_tree(
            release,
            Arc::new(Tree::new(release, release_dir.join(TREE), Arc::clone(manifest))),
        );
        drop(state);
        // Other threads may have opened a file again while the directory moved.
        self.files.close(release);
        Ok(())
    }
}

/// Creates the symlinks of a fully written tree, sets its modes, and syncs it.
pub(super) fn finalize_tree(
    tree: &Path,
    manifest: &Manifest,
    origins: &[FileOrigin],
) -> Result<(), StoreError> {
    let is_kept = |index: usize| origins.get(index) == Some(&FileOrigin::Kept);
    let changed = || manifest.entries().iter().enumerate().filter(|(index, _)| !is_kept(*index));
    // The tree is on one file system, so one sync covers it all.
    let uses_syncfs = changed().count() >= SYNCFS_ENTRIES_MIN;
    let mut kept_parents = BTreeSet::from_iter(
        changed().filter(|_| !uses_syncfs).filter_map(|(_, entry)| entry.path.parent()),
    );
    let mut files = Vec::new();
    let mut dirs = vec![(tree.to_owned(), ROOT_DIR_MODE)];
    for (index, entry) in changed() {
        let has_final_mode = origins.get(index).is_some_and(|it| *it != FileOrigin::Filled);
        if uses_syncfs && has_final_mode {
            continue;
        }
        let path = path_in_tree(tree, &entry.path);
        match &entry.kind {
            EntryKind::Symlink { target } => disk::ensure_symlink(&path, Path::new(target))?,
            EntryKind::Dir { mode } => dirs.push((path, mode & RELEASE_MODE_BITS)),
            EntryKind::File { mode, size, .. } => {
                if *size == 0 {
                    disk::open_to_fill(&path)?; // no chunk has created it
                }
                files.push((path, (!has_final_mode).then_some(mode & RELEASE_MODE_BITS)));
            }
        }
    }
    kept_parents.retain(|parent| dirs.iter().all(|(path, _)| *path != tree.join(parent)));
    files.extend(kept_parents.into_iter().map(|parent| (tree.join(parent), None)));
    parallel::map_items(&files, |(path, mode)| finalize_entry(path, *mode, !uses_syncfs))?;
    // Handle the content before its directory, whose final mode may forbid access.
    for (path, mode) in dirs.iter().rev() {
        finalize_entry(path, Some(*mode), !uses_syncfs)?;
    }
    if uses_syncfs {
        disk::sync_file_system(tree)?;
    }
    Ok(())
}

fn finalize_entry(path: &Path, mode: Option<u32>, sync: bool) -> Result<(), StoreError> {
    // Open before setting the mode, which may forbid opening. Open read-only, because a hard-linked
    // executable may be running.
    let file = sync.then(|| File::open(path).at("open", path)).transpose()?;
    mode.map_or(Ok(()), |mode| disk::set_mode(path, mode))?;
    file.map_or(Ok(()), |file| disk::sync(&file, path))
}

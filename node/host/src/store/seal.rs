//! Sealing: sets links and modes, syncs everything, and then renames the directory once.

use std::fs::File;
use std::path::Path;
use std::sync::{Arc, PoisonError};

use baton_base::failpoint::{self, Failpoint};
use baton_base::id::ReleaseId;
use baton_release::header::Header;
use baton_release::manifest::{EntryKind, Manifest};

use super::layout::TREE;
use super::tree::Tree;
use super::{StagedRelease, Store, disk};
use baton_files::error::StoreError;
use baton_files::error::{IoContext, path_in_tree};
use baton_files::parallel;
use baton_files::walk::RELEASE_MODE_BITS;

/// Number of files from which on the whole file system is synced at once. A sync of each file would wait for
/// the journal as many times.
const SYNCFS_FILES_MIN: u64 = 512;

/// Mode of a release's top directory, which everybody may list. What is below has the release's own modes.
const TOP_MODE: u32 = 0o755;

impl Store {
    /// Turns a release that has every chunk into a staged one, durably. Repairs a damaged one, and leaves a sound one alone.
    ///
    /// # Errors
    /// Chunks are missing, or the disk fails. The release is then not staged, and sealing can be tried again.
    pub fn seal(&self, release: ReleaseId) -> Result<(), StoreError> {
        if self.is_usable(release) {
            return Ok(());
        }
        let partial = self.partial(release)?;
        let filled = partial.tree()?;
        let missing = filled.missing();
        if missing > 0 {
            return Err(StoreError::NotStaged { release, missing });
        }
        filled.tree.writeback.close();
        let entries = filled.linked.iter().enumerate();
        let has_mode =
            Vec::from_iter(entries.map(|(at, is_linked)| *is_linked || filled.tree.has_mode(at)));
        self.stage(&partial.dir, release, &partial.header, &filled.tree.manifest, &has_mode)
    }

    /// Finishes the tree in `dir` and moves it to the staged releases.
    pub(super) fn stage(
        &self,
        dir: &Path,
        release: ReleaseId,
        header: &Header,
        manifest: &Arc<Manifest>,
        has_mode: &[bool],
    ) -> Result<(), StoreError> {
        finalize_tree(&dir.join(TREE), manifest, has_mode)?;
        disk::set_mode(dir, TOP_MODE)?;
        disk::sync_dir(dir)?;
        let to = self.layout.release(&header.service, release);
        if let Some(service) = to.parent() {
            disk::ensure_dir(service)?;
            disk::sync_dir(&self.layout.releases())?;
        }
        self.files.close(release);
        failpoint::reach(Failpoint::Synced);
        let is_repair = to.exists();
        let _moving =
            (!is_repair).then(|| self.moving.write().unwrap_or_else(PoisonError::into_inner));
        match is_repair {
            // A repair takes files out of the copy, so the next attempt must find out anew what it has.
            true => self
                .repair(dir, &to, manifest)
                .inspect_err(|_| _ = self.state().partial.remove(&release))?,
            false => disk::rename(dir, &to)?,
        }
        failpoint::reach(Failpoint::Renamed);
        for parent in [to.parent(), dir.parent()].into_iter().flatten() {
            disk::sync_dir(parent)?;
        }
        let mut state = self.state();
        state.partial.remove(&release);
        state.offered.remove(&release);
        state.damaged.remove(&release);
        state.staged.insert(release, StagedRelease::from_header(release, header.clone()));
        // The node's loop asks for the manifest next, and reading a large one again would hold up its reports.
        state
            .cache_tree(release, Arc::new(Tree::new(release, to.join(TREE), Arc::clone(manifest))));
        drop(state);
        // Other threads may have opened a file again while the directory moved.
        self.files.close(release);
        Ok(())
    }
}

/// Gives a tree that has all its bytes its links and modes, and syncs it. `has_mode` marks the files that have their modes
/// already. Setting one again would change the ctime of a file that an earlier release shares.
pub(super) fn finalize_tree(
    tree: &Path,
    manifest: &Manifest,
    has_mode: &[bool],
) -> Result<(), StoreError> {
    // The tree is on one file system, so one sync covers it all.
    let sync_all = manifest.file_count() >= SYNCFS_FILES_MIN;
    let mut files = Vec::new();
    let mut dirs = vec![(tree.to_owned(), TOP_MODE)];
    for (at, entry) in manifest.entries().iter().enumerate() {
        let has_mode = has_mode.get(at) == Some(&true);
        if sync_all && has_mode {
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
                files.push((path, (!has_mode).then_some(mode & RELEASE_MODE_BITS)));
            }
        }
    }
    parallel::map_items(&files, |(path, mode)| finalize_entry(path, *mode, !sync_all))?;
    // Content comes before its directory, whose mode may then forbid access.
    for (path, mode) in dirs.iter().rev() {
        finalize_entry(path, Some(*mode), !sync_all)?;
    }
    if sync_all {
        disk::sync_file_system(tree)?;
    }
    Ok(())
}

fn finalize_entry(path: &Path, mode: Option<u32>, sync: bool) -> Result<(), StoreError> {
    // Opened first, because the new mode may forbid it. Not for writing: a linked program may be running.
    let file = sync.then(|| File::open(path).at("open", path)).transpose()?;
    mode.map_or(Ok(()), |mode| disk::set_mode(path, mode))?;
    file.map_or(Ok(()), |file| disk::sync(&file, path))
}

//! Removes releases. A directory is first renamed into the trash and then emptied, so that a
//! half-deleted release is never mistaken for a complete one.

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};

use baton_base::collect::CollectTree as _;
use baton_base::id::{ReleaseId, ServiceName};

use super::layout::Layout;
use super::partial::lock_ignoring_poison;
use super::{Store, disk};
use baton_files::error::StoreError;
use baton_files::walk::sorted_entries;

impl Store {
    /// Removes all releases that are not in `keep`, and returns them. This includes incomplete
    /// releases, also from an earlier run.
    ///
    /// A release that a group's symlink points to is always kept. A release that was packed here is
    /// kept until it has appeared in `keep` once, because the caller may not know about it yet.
    ///
    /// The files of complete releases stay in the trash until [`Self::purge`].
    ///
    /// # Errors
    /// A directory cannot be moved or removed. The releases before it have been removed.
    pub fn retire(&self, keep: &BTreeSet<ReleaseId>) -> Result<Vec<ReleaseId>, StoreError> {
        let pinned = self.pinned_releases()?;
        let mut removed = self.removable_releases(keep, &pinned);
        for &release in &removed {
            self.retire_one(release)?;
        }
        for release in self.partial_releases()?.into_iter().filter(|id| !keep.contains(id)) {
            if self.state().unacknowledged.contains(&release) {
                continue; // it is being read from a file
            }
            self.remove_partial(release)?;
            removed.push(release);
        }
        Ok(removed)
    }

    fn retire_one(&self, release: ReleaseId) -> Result<(), StoreError> {
        let dir = self.release_dir(release)?;
        let mut state = self.state();
        let staged = state.staged.remove(&release);
        state.damaged.remove(&release);
        state.cached_trees.retain(|(id, _)| *id != release);
        drop(state);
        self.files.close(release);
        let trash = self.move_to_trash(&dir)?;
        self.state().retired_dirs.extend(staged.map(|it| (it.service, trash)));
        Ok(())
    }

    /// Removes a release that was packed here but never signed, which frees its version. Does
    /// nothing if the release is signed.
    pub fn remove_unsigned(&self, release: ReleaseId) -> Result<(), StoreError> {
        if !self.header(release)?.signatures.is_empty() {
            return Ok(());
        }
        self.retire_one(release)?;
        self.forget_packed(release);
        self.purge()
    }

    /// Deletes the files of retired releases. Waits if another thread is already doing so.
    ///
    /// # Errors
    /// A directory cannot be removed. The next start tries again.
    pub fn purge(&self) -> Result<(), StoreError> {
        let _purging = lock_ignoring_poison(&self.purge_lock);
        let spare_trees = std::mem::take(&mut self.state().spare_trees);
        let retired = std::iter::from_fn(|| self.pop_retired());
        spare_trees.into_iter().chain(retired).try_for_each(|(_, dir)| self.delete(&dir))
    }

    pub(super) fn pop_retired(&self) -> Option<(ServiceName, PathBuf)> {
        self.state().retired_dirs.pop()
    }

    pub(super) fn delete(&self, dir: &Path) -> Result<(), StoreError> {
        // Errors are harmless: any remaining file is removed with its directory, and only loses its
        // cached hash.
        let _ = disk::remove_files(dir, &self.hashes);
        disk::remove_tree(dir)
    }

    /// Runs `work`. If the disk is full, purges the retired releases and runs it once more.
    pub fn retry_after_purge<T>(
        &self,
        work: impl Fn() -> Result<T, StoreError>,
    ) -> Result<T, StoreError> {
        work().or_else(|error| match error.missing_bytes() {
            Some(_) => self.purge().and_then(|()| work()),
            None => Err(error),
        })
    }

    /// Lets the next [`Self::retire`] remove a release that was packed here and then rejected.
    pub fn forget_packed(&self, release: ReleaseId) {
        self.state().unacknowledged.remove(&release);
    }

    /// Returns the staged releases that can be removed.
    fn removable_releases(
        &self,
        keep: &BTreeSet<ReleaseId>,
        pinned: &BTreeSet<ReleaseId>,
    ) -> Vec<ReleaseId> {
        let mut state = self.state();
        state.unacknowledged.retain(|id| !keep.contains(id));
        let protected_sets = [keep, pinned, &state.unacknowledged];
        let staged = state.staged.keys().copied();
        staged.filter(|id| !protected_sets.iter().any(|set| set.contains(id))).collect()
    }

    /// Forgets a release that is not complete, and removes its files.
    fn remove_partial(&self, release: ReleaseId) -> Result<(), StoreError> {
        self.state().partial.remove(&release);
        self.files.close(release);
        self.discard(&self.layout.partial(release))
    }

    /// Returns the releases that are not complete, including those of earlier runs.
    pub(super) fn partial_releases(&self) -> Result<Vec<ReleaseId>, StoreError> {
        let paths = sorted_entries(&self.layout.staging())?;
        let parse_id = |path: &Path| path.file_name()?.to_str()?.parse().ok();
        Ok(paths.iter().filter_map(|path| parse_id(path)).collect())
    }

    /// Moves a directory to the trash, durably, and then removes it.
    pub(super) fn discard(&self, dir: &Path) -> Result<(), StoreError> {
        self.delete(&self.move_to_trash(dir)?)
    }

    fn move_to_trash(&self, dir: &Path) -> Result<PathBuf, StoreError> {
        let trash = self.layout.trash().join(self.next_number().to_string());
        disk::rename(dir, &trash)?;
        dir.parent().map_or(Ok(()), disk::sync_dir)?;
        Ok(trash)
    }

    /// Removes what an earlier run has left in the trash, and the unfinished copies of the releases
    /// that it was packing or repairing.
    pub(super) fn empty_trash(&self) -> Result<(), StoreError> {
        for path in sorted_entries(&self.layout.trash())? {
            disk::remove_tree(&path)?;
        }
        for path in sorted_entries(&self.layout.staging())? {
            let name = path.file_name().map(|name| name.to_string_lossy().into_owned());
            let is_staged = |name: &str| name.parse().is_ok_and(|release| self.is_staged(release));
            if name.is_some_and(|name| name.starts_with("pack-") || is_staged(&name)) {
                disk::remove_tree(&path)?;
            }
        }
        Ok(())
    }

    /// Returns the releases that a `current` symlink points to.
    fn pinned_releases(&self) -> Result<BTreeSet<ReleaseId>, StoreError> {
        let links = sorted_entries(&self.layout.current_links())?;
        let linked_release = |link: &Path| Layout::release_of_link(&fs::read_link(link).ok()?);
        Ok(links.iter().filter_map(|link| linked_release(link)).collect_set())
    }
}

#[cfg(test)]
mod tests {
    use baton_spec::service::MINIMAL_FILE;

    use super::super::tests::{pack, temp, write};
    use super::*;

    #[test]
    fn full_disk_purges_retired_releases_and_retries() {
        let (source, data) = (temp(), temp());
        write(source.path(), "baton.toml", MINIMAL_FILE.as_bytes(), 0o644);
        let store = Store::open(data.path()).unwrap();
        store.forget_packed(pack(&store, source.path(), "v1", 1).id);
        store.retire(&BTreeSet::new()).unwrap();
        let work = || match sorted_entries(&store.layout.trash())?.is_empty() {
            true => Ok(()),
            false => Err(StoreError::NoSpace { path: data.path().into(), needed: 1, available: 0 }),
        };
        assert!(work().is_err());
        store.retry_after_purge(work).unwrap();
    }
}

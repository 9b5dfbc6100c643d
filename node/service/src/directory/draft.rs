//! Builds the next view (the copy of a release that other programs read) ahead of time, while other
//! servers are being deployed, so that the switch to it has little left to do.
//!
//! A *draft* is the unfinished view `new`. The switch compares each of its entries with the release
//! again, and reads only the files whose ctime changed. So a stale, incomplete or missing draft
//! costs only time.

use std::io;
use std::path::Path;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError};

use baton_base::id::ReleaseId;
use baton_host::hash_cache::{FileState, HashCache, has_reliable_ctime};

use super::cleanup::CleanupPhase;
use super::dir_ops::DirOps as _;
use super::locked::{LockedDirectory, View};
use super::record::ViewRecord;
use super::unsynced::UnsyncedEntries;
use super::{DirHandle, DirPermissions, GroupDirectory, LinkMode, NEW, SPARE, fs_step};

/// Draft of one group, if this daemon has made one. Clones share it.
#[derive(Clone, Debug, Default)]
pub(crate) struct ViewDraft(Arc<DraftState>);

/// Record of the view that was made last, with the state of its file.
type CachedRecord = (FileState, Arc<ViewRecord>);

#[derive(Debug, Default)]
struct DraftState {
    release: Mutex<Option<(ReleaseId, UnsyncedEntries)>>,
    /// Directories that have lost entries when a view became the spare one.
    spare_changes: Mutex<UnsyncedEntries>,
    /// Hashes of the files in all views. The daemon uses those of its store, which may have the same files.
    hash_cache: OnceLock<Arc<HashCache>>,
    last_record: Mutex<Option<CachedRecord>>,
    /// Number of threads that wait for the directory's lock.
    waiter_count: AtomicUsize,
}

impl ViewDraft {
    pub(crate) fn new(hashes: &Arc<HashCache>) -> Self {
        Self(Arc::new(DraftState {
            hash_cache: Arc::clone(hashes).into(),
            ..DraftState::default()
        }))
    }

    fn replace(
        &self,
        new: Option<(ReleaseId, UnsyncedEntries)>,
    ) -> Option<(ReleaseId, UnsyncedEntries)> {
        std::mem::replace(&mut self.0.release.lock().unwrap_or_else(PoisonError::into_inner), new)
    }

    pub(super) fn spare_changes(&self) -> MutexGuard<'_, UnsyncedEntries> {
        self.0.spare_changes.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(super) fn hash_cache(&self, views: &DirHandle) -> Arc<HashCache> {
        let cache =
            self.0.hash_cache.get_or_init(|| HashCache::for_directory(&views.path()).into());
        if has_reliable_ctime(&views.path()) { Arc::clone(cache) } else { Arc::default() }
    }

    pub(super) fn last_record(&self) -> MutexGuard<'_, Option<CachedRecord>> {
        self.0.last_record.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(super) fn has_waiters(&self) -> bool {
        self.0.waiter_count.load(Ordering::Relaxed) > 0
    }

    /// Runs `wait` while asking background work (drafting, deleting old views) to release the
    /// directory's lock. A crashed service may need the directory to restart.
    pub(super) fn with_priority<T>(&self, wait: impl FnOnce() -> T) -> T {
        self.0.waiter_count.fetch_add(1, Ordering::Relaxed);
        let result = wait();
        self.0.waiter_count.fetch_sub(1, Ordering::Relaxed);
        result
    }
}

impl GroupDirectory {
    /// Builds a draft of `release`, if another release is current and the disk has space to spare.
    pub(crate) fn prepare_draft(
        &self,
        release: ReleaseId,
        tree: &Path,
        link_mode: LinkMode,
    ) -> io::Result<()> {
        if self.is_stable() != (link_mode == LinkMode::Stable) {
            return Ok(());
        }
        let locked = self.lock()?;
        if locked.current().is_none_or(|it| it.release == release) || !locked.has_disk_space() {
            return Ok(());
        }
        if self.is_stable() {
            let view = View { number: locked.next_number()?, release };
            locked.clean_up(view, tree, CleanupPhase::BeforeSwitch);
        }
        let mut unsynced = locked.resume_draft(release)?;
        let has_waiters = || self.draft.has_waiters();
        match locked.copy_release(release, tree, link_mode, &has_waiters) {
            Ok(copied) => unsynced.add(copied.changed),
            Err(error) => return locked.views.remove_all(NEW).and(Err(error)),
        }
        // Syncing here shortens the sync during the switch. Without the lock, a switch could open the draft to
        // other users, so only a sync that opens no entry runs then.
        self.draft.replace(Some((release, unsynced.clone())));
        let draft = locked.views.open_subdir(NEW.as_ref())?;
        let _lock = matches!(unsynced, UnsyncedEntries::Only(_)).then_some(locked);
        unsynced.sync(&draft)
    }
}

impl LockedDirectory<'_> {
    /// Keeps the draft if it belongs to `release`. Otherwise replaces whatever is at `new` with the spare view.
    pub(super) fn resume_draft(&self, release: ReleaseId) -> io::Result<UnsyncedEntries> {
        let draft_exists = self.views.join(NEW).symlink_metadata().is_ok_and(|it| it.is_dir());
        let draft = self.directory.draft.replace(None);
        if let Some((_, unsynced)) = draft.filter(|(it, _)| *it == release && draft_exists) {
            return Ok(unsynced);
        }
        self.views.remove_all(NEW)?;
        let Ok(spare) = self.views.open_subdir(SPARE.as_ref()) else {
            return Ok(UnsyncedEntries::NONE);
        };
        spare.set_permissions(DirPermissions { mode: 0o700, ..self.views.permissions()? })?;
        fs_step::rename(&self.views.join(SPARE), &self.views.join(NEW))?;
        Ok(std::mem::take(&mut self.directory.draft.spare_changes()))
    }
}

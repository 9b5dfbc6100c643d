//! Copy that is made while other servers take their turn, so that a switch has little left to do.
//!
//! A *draft* is the unfinished view `new`. The switch compares each of its entries with the release again, and reads only the
//! files whose ctime has changed. So a draft that is stale, incomplete or gone costs time, and nothing else.

use std::io;
use std::path::Path;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, OnceLock, PoisonError};

use baton_base::id::ReleaseId;
use baton_host::hash_cache::HashCache;

use super::anchor::Changes as _;
use super::record::WholeHashes;
use super::site::Site;
use super::{Anchor, Directory, Linking, NEW};

/// Draft of one group, if this daemon has made one. Clones share it.
#[derive(Clone, Debug, Default)]
pub(crate) struct Draft(Arc<Shared>);

#[derive(Debug, Default)]
struct Shared {
    /// Release of the draft.
    made: Mutex<Option<ReleaseId>>,
    /// Hashes of the files of all views, which outlast a switch.
    hash_cache: OnceLock<Arc<HashCache>>,
    whole_hashes: WholeHashes,
    /// Number of threads that wait for the directory.
    waiting: AtomicUsize,
}

impl Draft {
    fn replace(&self, new: Option<ReleaseId>) -> Option<ReleaseId> {
        std::mem::replace(&mut self.0.made.lock().unwrap_or_else(PoisonError::into_inner), new)
    }

    pub(super) fn hash_cache(&self, views: &Anchor) -> Arc<HashCache> {
        Arc::clone(self.0.hash_cache.get_or_init(|| HashCache::for_directory(&views.path()).into()))
    }

    pub(super) fn whole_hashes(&self) -> &WholeHashes {
        &self.0.whole_hashes
    }

    /// Returns whether another thread waits for the directory.
    pub(super) fn is_awaited(&self) -> bool {
        self.0.waiting.load(Ordering::Relaxed) > 0
    }

    /// Waits for the directory. The work on a draft or an old view ends for that, because a service that has crashed may need the directory to start.
    pub(super) fn interrupt<T>(&self, wait: impl FnOnce() -> T) -> T {
        self.0.waiting.fetch_add(1, Ordering::Relaxed);
        let result = wait();
        self.0.waiting.fetch_sub(1, Ordering::Relaxed);
        result
    }
}

impl Directory {
    /// Drafts the view of a release, if the directory shows another one and the disk has room to spare.
    pub(crate) fn copy_ahead(
        &self,
        release: ReleaseId,
        tree: &Path,
        linking: Linking,
    ) -> io::Result<()> {
        let site = self.site()?;
        if site.current().is_none_or(|it| it.release == release) || !site.has_room() {
            return Ok(());
        }
        site.take_up_draft(release)?;
        let is_awaited = || self.draft.is_awaited();
        if let Err(error) = site.copy_release(release, tree, linking, &is_awaited) {
            return site.views.clear(NEW).and(Err(error));
        }
        self.draft.replace(Some(release));
        // This leaves less to the sync of the switch, and needs no lock.
        let views = site.views.below(Path::new(""))?;
        drop(site);
        views.sync()
    }
}

impl Site<'_> {
    /// Goes on from the draft of a release, or removes whatever else has that place.
    pub(super) fn take_up_draft(&self, release: ReleaseId) -> io::Result<()> {
        let is_there = self.views.join(NEW).symlink_metadata().is_ok_and(|it| it.is_dir());
        let is_drafted = self.directory.draft.replace(None) == Some(release) && is_there;
        if is_drafted { Ok(()) } else { self.views.clear(NEW) }
    }
}

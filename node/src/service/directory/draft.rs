//! Copy that is made while other servers take their turn, so that a switch has little left to do.
//!
//! A *draft* is the unfinished view `new`. The switch compares each of its entries with the release again, and reads only the
//! files whose ctime has changed. So a draft that is stale, incomplete or gone costs time, and nothing else.

use std::io;
use std::path::Path;
use std::sync::{Arc, Mutex, PoisonError};

use baton_protocol::id::ReleaseId;

use super::record::Hashes;
use super::site::Site;
use super::{Directory, Linking, NEW};

/// Draft of one group, if this daemon has made one. Clones share it.
#[derive(Clone, Debug, Default)]
pub(crate) struct Draft(Arc<Mutex<Option<(ReleaseId, Hashes)>>>);

impl Draft {
    fn replace(&self, new: Option<(ReleaseId, Hashes)>) -> Option<(ReleaseId, Hashes)> {
        std::mem::replace(&mut self.0.lock().unwrap_or_else(PoisonError::into_inner), new)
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
        let mut site = self.site()?;
        if site.current().is_none_or(|it| it.release == release) || !site.has_room() {
            return Ok(());
        }
        site.take_up_draft(release)?;
        let copied = site.copy_release(release, tree, linking).and_then(|_| site.views.sync());
        match copied {
            Ok(()) => _ = self.draft.replace(Some((release, std::mem::take(&mut site.hashes)))),
            Err(_) => site.views.clear(NEW)?,
        }
        copied
    }
}

impl Site<'_> {
    /// Goes on from the draft of a release, or removes whatever else has that place.
    pub(super) fn take_up_draft(&self, release: ReleaseId) -> io::Result<()> {
        let is_there = self.views.join(NEW).symlink_metadata().is_ok_and(|it| it.is_dir());
        let draft = self.directory.draft.replace(None).filter(|(of, _)| *of == release && is_there);
        let Some((_, hashes)) = draft else { return self.views.clear(NEW) };
        self.hashes.add_earlier(&hashes);
        Ok(())
    }
}

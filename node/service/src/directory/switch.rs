//! Switch from one view to the next.

use std::fs;
use std::io::{self, ErrorKind};
use std::path::Path;

use baton_base::id::ReleaseId;

use super::anchor::Changes as _;
use super::site::{Site, View};
use super::sweep::Moment;
use super::{CURRENT, Directory, Linking, NEW, step};

/// Views that stay on the disk. A long request or a cron job may still read an earlier one.
pub(super) const VIEWS_KEPT: usize = 4;

/// File among the views that exists from before a switch until the directory has all its links.
pub(super) const LINKING: &str = "linking";

impl Directory {
    /// Shows the files in `tree`, durably and in one step. [`Self::delete_old_later`] should follow.
    pub(crate) fn show(&self, release: ReleaseId, tree: &Path, linking: Linking) -> io::Result<()> {
        let site = self.site()?;
        site.restore()?;
        if let Err(obstacle) = site.check_switch(tree, linking) {
            // The way back from a refused switch must not be refused.
            let stays = site.current().is_some_and(|it| it.release == release);
            return if stays { site.link(linking) } else { Err(obstacle) };
        }
        let view = View { number: site.next_number()?, release };
        site.warn("the owner or mode does not hold for its data", site.follow_limits());
        site.take_in_replaced_links(view.number);
        if !site.has_room() {
            site.tidy(view, tree, Moment::Before);
        }
        let shown = match site.make_view(view, tree, linking) {
            Ok(()) => view,
            Err(error) => site.earlier_view(release, error)?,
        };
        step::write(&site.views.join(LINKING), b"")?;
        site.point_at(shown)?;
        site.link(linking)?;
        site.views.sync()?;
        site.warn("users' files stay in the hidden directory", site.settle_home(view.number));
        site.tidy(view, tree, Moment::After);
        Ok(())
    }

    /// Completes a switch that a crash may have interrupted.
    pub(crate) fn link(&self, linking: Linking) -> io::Result<()> {
        let site = self.site()?;
        site.restore()?;
        site.link(linking)
    }

    /// Returns whether the view in service is one of `release`, and still exists.
    pub(crate) fn shows(&self, release: ReleaseId) -> bool {
        self.shown() == Some(release) && self.views.join(CURRENT).is_dir()
    }
}

impl Site<'_> {
    /// Makes the directory lead to the view in service, as far as it does not yet.
    pub(super) fn link(&self, linking: Linking) -> io::Result<()> {
        match linking {
            Linking::Whole => self.become_link()?,
            Linking::Entries => self.link_entries(self.views.join(LINKING).exists())?,
        }
        self.views.clear(LINKING)
    }

    /// Returns the last view of a release for which no new one has room. Any other `error` is passed on.
    fn earlier_view(&self, release: ReleaseId, error: io::Error) -> io::Result<View> {
        let is_full = matches!(error.kind(), ErrorKind::StorageFull | ErrorKind::QuotaExceeded);
        let is_whole = |view: &View| view.release == release && self.is_complete(*view);
        let view = self.list()?.into_iter().rfind(|it| is_full && is_whole(it)).ok_or(error)?;
        self.redate(view)?;
        let path = self.directory.path.display();
        self.note(format!(
            "{path} has no room for a new copy, and shows the release's earlier one"
        ));
        Ok(view)
    }

    fn point_at(&self, view: View) -> io::Result<()> {
        let (new, spare) = (self.views.join(NEW), self.views.join(view.link_name()));
        self.views.clear(NEW)?;
        // A new link of this length needs a block of the disk, and a second name of the spare one needs none.
        let is_spare = fs::read_link(&spare).is_ok_and(|it| it == Path::new(&view.name()));
        if !is_spare || step::hard_link(&spare, &new).is_err() {
            step::symlink(view.name(), &new)?;
        }
        step::replace(&new, &self.views.join(CURRENT))?;
        // A rename does nothing if both names have one inode.
        self.views.clear(NEW)
    }
}

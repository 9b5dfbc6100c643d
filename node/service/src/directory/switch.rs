//! Atomically switches the group's directory from one view (a copy of a release) to the next.

use std::fs;
use std::io::{self, ErrorKind};
use std::path::Path;

use baton_base::id::ReleaseId;

use super::cleanup::CleanupPhase;
use super::dir_ops::DirOps as _;
use super::locked::{LockedDirectory, View};
use super::{CURRENT, GroupDirectory, LinkMode, NEW, fs_step};

/// Number of views kept beside a directory. A long request or a cron job may still be reading an earlier one.
pub(super) const VIEWS_KEPT: usize = 4;

/// Marker file in the views directory. It exists from just before a switch until all links are in
/// place.
pub(super) const LINKING_MARKER: &str = "linking";

impl GroupDirectory {
    /// Makes the release in `tree` the current view, atomically and durably. Call
    /// [`Self::delete_old_views_later`] afterwards.
    pub(crate) fn publish(
        &self,
        release: ReleaseId,
        tree: &Path,
        link_mode: LinkMode,
    ) -> io::Result<()> {
        self.with_layout_for(link_mode)?.lock()?.publish(release, tree, link_mode)
    }

    /// Builds the current view anew, unless `release` has left it meanwhile.
    pub(crate) fn publish_again(
        &self,
        release: ReleaseId,
        tree: &Path,
        link_mode: LinkMode,
    ) -> io::Result<()> {
        let locked = self.lock()?;
        match locked.current().is_some_and(|view| view.release == release) {
            true => locked.publish(release, tree, link_mode),
            false => Ok(()),
        }
    }

    /// Completes a switch that a crash may have interrupted.
    pub(crate) fn ensure_links(&self, link_mode: LinkMode) -> io::Result<()> {
        let locked = self.lock()?;
        locked.repair()?;
        // A directory changes its layout only in a switch.
        locked.ensure_links(match link_mode {
            _ if self.is_stable() => LinkMode::Stable,
            LinkMode::Stable => LinkMode::Whole,
            link_mode => link_mode,
        })
    }

    /// Returns whether the current view belongs to `release`, and still exists.
    pub(crate) fn is_serving(&self, release: ReleaseId) -> bool {
        self.current_release() == Some(release) && self.views.join(CURRENT).is_dir()
    }
}

impl LockedDirectory<'_> {
    fn publish(&self, release: ReleaseId, tree: &Path, link_mode: LinkMode) -> io::Result<()> {
        self.repair()?;
        let (previous, is_stable) = (self.current(), self.directory.is_stable());
        if let Err(blocker) = self.check_switch(tree, link_mode) {
            // Rolling back after a blocked switch must succeed.
            let is_current = previous.is_some_and(|it| it.release == release);
            return if is_current { self.ensure_links(link_mode) } else { Err(blocker) };
        }
        let view = View { number: self.next_number()?, release };
        self.warn_on_error(
            "the owner or mode does not hold for its data",
            self.propagate_permissions(),
        );
        self.absorb_replaced_links(view.number);
        if is_stable || !self.has_disk_space() {
            self.clean_up(view, tree, CleanupPhase::BeforeSwitch);
        }
        let target = match self.make_view(view, tree, link_mode) {
            Ok(()) => view,
            Err(error) => self.fall_back_to_earlier_view(release, error)?,
        };
        if is_stable {
            if previous.is_none() {
                self.link_earlier_files()?;
            }
            self.link_entries_ahead(target)?;
        }
        fs_step::write(&self.views.join(LINKING_MARKER), b"")?;
        self.set_current(target)?;
        self.ensure_links(link_mode)?;
        if is_stable {
            self.warn_on_error(
                "watchers may miss the release",
                self.notify_watchers(previous, target),
            );
        }
        // A first switch moves the local files, and nested `persist` paths have links at any depth.
        let has_nested_links = link_mode == LinkMode::Entries
            && self.directory.persist.iter().any(|path| path.iter().count() > 1);
        if previous.is_none() || has_nested_links {
            self.views.sync()?;
        } else {
            let local_dir = self.open_local_files().ok();
            local_dir
                .iter()
                .chain([&self.views, &self.parent])
                .try_for_each(|it| it.sync_names())?;
        }
        self.warn_on_error(
            "users' files stay in the hidden directory",
            self.move_to_user_data(view.number),
        );
        // The search for edits may read a whole model or tree, so it runs in the background there.
        if !is_stable && !self.directory.is_large() {
            self.clean_up(view, tree, CleanupPhase::AfterSwitch);
        }
        Ok(())
    }

    /// Creates any missing links from the directory to the current view.
    pub(super) fn ensure_links(&self, link_mode: LinkMode) -> io::Result<()> {
        match link_mode {
            LinkMode::Whole => self.replace_with_link()?,
            LinkMode::Entries | LinkMode::Stable => {
                self.link_entries(self.views.join(LINKING_MARKER).exists())?
            }
        }
        self.views.remove_all(LINKING_MARKER)
    }

    /// Returns the release's latest complete view if `error` says that the disk is full. Otherwise
    /// returns `error`.
    fn fall_back_to_earlier_view(&self, release: ReleaseId, error: io::Error) -> io::Result<View> {
        let is_full = matches!(error.kind(), ErrorKind::StorageFull | ErrorKind::QuotaExceeded);
        let is_usable = |view: &View| view.release == release && self.is_complete(*view);
        let view =
            self.list_views()?.into_iter().rfind(|it| is_full && is_usable(it)).ok_or(error)?;
        self.refresh_mtimes(view)?;
        let path = self.directory.path.display();
        self.note(format!(
            "{path} has no room for a new copy, and shows the release's earlier one"
        ));
        Ok(view)
    }

    fn set_current(&self, view: View) -> io::Result<()> {
        let (new_link, spare_link) = (self.views.join(NEW), self.views.join(view.link_name()));
        self.views.remove_all(NEW)?;
        // A new symlink this long needs a disk block. A hard link to the spare symlink needs none,
        // so it works on a full disk.
        let has_spare_link =
            fs::read_link(&spare_link).is_ok_and(|it| it == Path::new(&view.name()));
        if !has_spare_link || fs_step::hard_link(&spare_link, &new_link).is_err() {
            fs_step::symlink(view.name(), &new_link)?;
        }
        fs_step::replace(&new_link, &self.views.join(CURRENT))?;
        // A rename does nothing if both names refer to the same inode.
        self.views.remove_all(NEW)
    }
}

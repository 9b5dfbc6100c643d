//! Keeps a link to the previous view (the copy of the release that was in service) for a short time
//! after a switch. baton's nginx site uses it to serve the files of pages that are still loading.

use std::io;

use baton_host::nginx::site_rules::PREVIOUS_VIEW_LINK;
use baton_traffic::balancer::upstream_selection::FILES_LINGER_DURATION;

use super::dir_ops::DirOps as _;
use super::{GroupDirectory, fs_step};

impl GroupDirectory {
    /// Points the link at the current view. Follow this with a switch and
    /// [`Self::unlink_previous_view_later`].
    pub(crate) fn link_previous_view(&self) -> io::Result<()> {
        let locked = self.lock()?;
        locked.views.remove_all(PREVIOUS_VIEW_LINK)?;
        locked.current().map_or(Ok(()), |view| {
            fs_step::symlink(view.name(), &locked.views.join(PREVIOUS_VIEW_LINK))
        })
    }

    /// Removes the link, including one left by a crash.
    pub(crate) fn unlink_previous_view(&self) -> io::Result<()> {
        match self.views.join(PREVIOUS_VIEW_LINK).is_symlink() {
            true => self.lock()?.views.remove_all(PREVIOUS_VIEW_LINK),
            false => Ok(()),
        }
    }

    /// Removes the link after [`FILES_LINGER_DURATION`], on a thread of its own.
    pub(crate) fn unlink_previous_view_later(&self) {
        let directory = self.clone();
        std::thread::spawn(move || {
            std::thread::sleep(FILES_LINGER_DURATION);
            if let Err(error) = directory.unlink_previous_view() {
                tracing::warn!(directory = %directory.path.display(), %error, "the site still serves the files of the former release's pages");
            }
        });
    }
}

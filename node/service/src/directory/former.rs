//! Link to the view that a switch replaces. Through it, baton's site serves the files of pages that are still loading.

use std::io;

use baton_host::nginx::site_rules::FORMER_VIEW;
use baton_rollout::agent::upstream_selection::FILES_LINGER_DURATION;

use super::anchor::Changes as _;
use super::{Directory, step};

impl Directory {
    /// Makes the link to the view in service. A switch and [`Self::forget_former_later`] should follow.
    pub(crate) fn keep_former(&self) -> io::Result<()> {
        let site = self.site()?;
        site.views.clear(FORMER_VIEW)?;
        site.current()
            .map_or(Ok(()), |view| step::symlink(view.name(), &site.views.join(FORMER_VIEW)))
    }

    /// Removes the link, also one that a crash has left.
    pub(crate) fn forget_former(&self) -> io::Result<()> {
        match self.views.join(FORMER_VIEW).is_symlink() {
            true => self.site()?.views.clear(FORMER_VIEW),
            false => Ok(()),
        }
    }

    /// Removes the link after [`FILES_LINGER_DURATION`], on a thread of its own.
    pub(crate) fn forget_former_later(&self) {
        let directory = self.clone();
        std::thread::spawn(move || {
            std::thread::sleep(FILES_LINGER_DURATION);
            if let Err(error) = directory.forget_former() {
                tracing::warn!(directory = %directory.path.display(), %error, "the site still serves the files of the former release's pages");
            }
        });
    }
}

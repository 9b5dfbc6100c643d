//! Directory of an adopted service. It holds the service's own files until the first deployment, and again after `baton unadopt`.

use std::fs::Metadata;
use std::io;
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;

use super::anchor::Anchor;
use super::anchor::Changes as _;
use super::home::{Kept, Reason, numbers_before};
use super::site::Site;
use super::{Directory, step};
use baton_files::runnable::SERVICE_FILE;

/// File among the views that exists from the first deployment until `baton unadopt` begins. Without it, the daemon makes no link.
const ADOPTED: &str = "adopted";

impl Directory {
    /// Returns whether the daemon shows the releases of an adopted service here.
    pub fn is_taken_over(&self) -> bool {
        self.views.join(ADOPTED).exists()
    }

    /// Returns whether files can move between the directory and its views. A rename cannot leave a file system.
    pub fn can_have_views(&self) -> bool {
        let device = |path: &Path| path.metadata().ok().map(|it| it.dev());
        self.path.parent().and_then(device) == device(&self.path)
    }

    /// Lets the daemon show releases here. `change` has the files of the release that the directory holds, and those of the first
    /// one to show. What only the former has moves aside, or a web server would go on serving a page that the release has deleted.
    pub(crate) fn take_over(&self, change: Option<(&Path, &Path)>) -> io::Result<()> {
        let site = self.site()?;
        if let Some(trees) = change {
            let mut moved = Kept::new();
            let done = site.move_dropped(&site.own()?, Path::new(""), trees, &mut moved);
            site.tell_kept(Reason::Before, &moved);
            done?;
        }
        step::write(&site.views.join(ADOPTED), b"")?;
        site.views.sync()
    }

    /// Puts plain files in the place of each link, and removes the views. No reader finds a file missing meanwhile.
    ///
    /// `renew` gets the files from before the first view, and the owner for new ones. It must make them equal to the release in `tree`.
    /// So a file that no release has changed comes back with its owner, mode and time. After an error, the same call goes on.
    pub fn dissolve(
        &self,
        tree: &Path,
        renew: impl FnOnce(&Path, &Metadata) -> io::Result<()>,
    ) -> io::Result<()> {
        let site = self.site()?;
        site.views.clear(ADOPTED)?;
        let first = numbers_before(&self.home).first().copied().unwrap_or(1);
        let (plain, own) = (site.shelf(Reason::Before, first)?, site.own()?);
        renew(&plain.path(), &own.path().metadata()?)?;
        site.views.sync()?;
        self.exchange_links(&own, &plain)?;
        let _ = step::remove_dir(&site.home()?.join(Reason::Before.name(first))); // only if it is empty
        site.views.sync()?;
        site.delete_all(Some(tree))
    }

    /// Exchanges each link in `here` with the entry of its name in `plain`.
    fn exchange_links(&self, here: &Anchor, plain: &Anchor) -> io::Result<()> {
        for name in here.names()? {
            let (place, file) = (here.join(&name), plain.join(&name));
            if !self.leads_to_view(&place) {
                // Such a directory is the parent of a path of `persist`.
                if let (Ok(here), Ok(plain)) = (Anchor::open(&place), Anchor::open(&file)) {
                    self.exchange_links(&here, &plain)?;
                    let _ = step::remove_dir(&file);
                }
            } else if file.symlink_metadata().is_ok() {
                step::exchange(&file, &place)?;
                step::remove_file(&file)?;
            } else {
                step::remove_file(&place)?;
            }
        }
        Ok(())
    }
}

impl Site<'_> {
    fn move_dropped(
        &self,
        here: &Anchor,
        parent: &Path,
        trees @ (old, new): (&Path, &Path),
        moved: &mut Kept,
    ) -> io::Result<()> {
        let has = |tree: &Path, path: &Path| tree.join(path).symlink_metadata().is_ok();
        for name in here.names()? {
            let path = parent.join(&name);
            if path == Path::new(SERVICE_FILE) || self.directory.persist.contains(&path) {
                continue;
            }
            if self.directory.is_parent_of_kept(&path) {
                if let Ok(inner) = Anchor::open(&here.join(&name)) {
                    self.move_dropped(&inner, &path, trees, moved)?;
                }
            } else if has(old, &path) && !has(new, &path) {
                self.move_aside(here, &path, self.next_number()?, moved)?;
            }
        }
        Ok(())
    }
}

//! Ways back to a plain directory: with the files that it had without baton, or with the release in service.

use std::io::{self, ErrorKind};
use std::path::Path;

use baton_base::id::ReleaseId;

use super::anchor::Anchor;
use super::anchor::Changes as _;
use super::home::{Kept, Reason, is_same_file, numbers_before};
use super::record::Content;
use super::site::Site;
use super::{Directory, OWN, step};

impl Directory {
    /// Removes all links and views, and moves back the files that made way for them. Of several files for one place, the oldest
    /// gets it, and the others stay in the home. `tree` is that of any release of the service. After an error, the same call goes on.
    pub(crate) fn vacate(&self, tree: Option<&Path>) -> io::Result<()> {
        if !self.has_views() {
            return Ok(());
        }
        let site = self.site()?;
        if self.path.symlink_metadata().is_err()
            || self.is_link()
            || self.leads_to_view(&site.views.join(OWN))
        {
            site.restore()?;
        }
        site.give_back()?;
        site.unlink_entries()?;
        site.settle_home(site.next_number()?)?;
        for number in numbers_before(&self.home) {
            move_back(&site.shelf(Reason::Before, number)?, &site.own()?)?;
            let _ = step::remove_dir(&site.home()?.join(Reason::Before.name(number))); // only if it is empty
        }
        site.views.sync()?;
        site.delete_all(tree)
    }

    /// Puts a plain directory in the place of the link, with the files in service and the paths of `persist`. No reader finds a file
    /// missing meanwhile. After an error, the same call goes on.
    pub fn make_plain(&self) -> io::Result<()> {
        let site = self.site()?;
        site.restore()?;
        let Some(view) = site.current().filter(|_| self.is_link()) else { return Ok(()) };
        let (number, mut moved) = (site.next_number()?, Kept::new());
        site.take_in_replaced_links(number);
        let filled = site.fill_own(
            (&site.open(view)?, Some(view.release)),
            &site.own()?,
            (Path::new(""), number),
            &mut moved,
        );
        site.tell_kept(Reason::Before, &moved);
        filled?;
        site.views.sync()?;
        site.give_back()
    }

    /// Deletes the views of a directory that no longer leads to them.
    pub fn delete_views(&self, tree: &Path) -> io::Result<()> {
        self.site()?.delete_all(Some(tree))
    }
}

impl Site<'_> {
    /// Gives each entry of a view a second name among the server's own files. Inside a path of `writable`, `release` is `None`.
    fn fill_own(
        &self,
        (view, release): (&Anchor, Option<ReleaseId>),
        own: &Anchor,
        (parent, number): (&Path, u64),
        moved: &mut Kept,
    ) -> io::Result<()> {
        for name in view.names()? {
            let (from, to, path) = (view.join(&name), own.join(&name), parent.join(&name));
            let is_directory = |path: &Path| path.symlink_metadata().is_ok_and(|it| it.is_dir());
            let leads_to_own = matches!(self.hashes.of(&from)?, Content::Link(target) if Path::new(&target).starts_with(&self.directory.views));
            let inner = match is_directory(&from) {
                true => Some((view.below(Path::new(&name))?, release)),
                false => release
                    .and_then(|it| self.writable_behind(&from, it, &path))
                    .map(|it| (it, None)),
            };
            if (leads_to_own && inner.is_none())
                || self.directory.persist.contains(&path)
                || is_same_file(&from, &to)
            {
                continue;
            }
            if to.symlink_metadata().is_ok() && !(inner.is_some() && is_directory(&to)) {
                if self.directory.is_parent_of_kept(&path) {
                    return Err(io::Error::other(format!(
                        "{} is a link on the way to a path of `persist`, and the release has files there. Make it a directory",
                        path.display()
                    )));
                }
                self.move_aside(own, &path, number, moved)?;
            }
            if let Some((view, release)) = inner {
                let is_new = !is_directory(&to);
                let own = own.make_below(Path::new(&name))?;
                if is_new {
                    own.set_limits(view.limits()?)?;
                }
                self.fill_own((&view, release), &own, (&path, number), moved)?;
            } else {
                step::hard_link(&from, &to)?;
            }
        }
        Ok(())
    }
}

/// Moves each entry of `aside` to `here`, and replaces nothing there.
fn move_back(aside: &Anchor, here: &Anchor) -> io::Result<()> {
    for name in aside.names()? {
        let (file, place) = (aside.join(&name), here.join(&name));
        match step::rename(&file, &place) {
            // The parent of a path of `persist` is on both sides. An entry that is on another file system stays there.
            Err(error)
                if matches!(error.kind(), ErrorKind::AlreadyExists | ErrorKind::CrossesDevices) =>
            {
                if let (Ok(aside), Ok(here)) = (Anchor::open(&file), Anchor::open(&place)) {
                    move_back(&aside, &here)?;
                    let _ = step::remove_dir(&file);
                }
            }
            moved => moved?,
        }
    }
    Ok(())
}

//! The directory as a link to the view in service, for releases of files only.

use std::fs;
use std::io;
use std::path::{Component, Path, PathBuf};

use super::anchor::Changes as _;
use super::anchor::{Anchor, Limits, make_directory};
use super::home::FILES;
use super::record::Record;
use super::site::Site;
use super::{CURRENT, Directory, NEW, OWN, step};

impl Directory {
    /// Puts the server's own files back in the place of the link, if the directory is one.
    pub(crate) fn give_back(&self) -> io::Result<()> {
        if !self.is_link() {
            return Ok(());
        }
        let site = self.site()?;
        site.restore()?;
        site.give_back()
    }

    /// Returns the owner and mode that the directory shows.
    pub(crate) fn limits(&self) -> Option<Limits> {
        self.path.metadata().ok().as_ref().map(Limits::of)
    }

    /// Lets an owner or mode that a person has given the directory hold for its data, too.
    pub(crate) fn follow_limits(&self) -> io::Result<()> {
        self.site()?.follow_limits()
    }
}

impl Site<'_> {
    /// Mends what a crash or a person has left: makes a directory that is missing, and finds the server's own files again.
    pub(super) fn restore(&self) -> io::Result<()> {
        let (directory, own, place) = (self.directory, self.views.join(OWN), self.place());
        // A crash may have left the link on its way to or from the directory's place.
        if directory.leads_to_view(&own) {
            step::remove_file(&own)?;
        }
        let exists = |path: &Path| path.symlink_metadata().is_ok();
        let files = directory.home.join(FILES);
        let has_files = files.symlink_metadata().is_ok_and(|it| it.is_dir());
        if directory.leads_home(&own) && !has_files {
            step::remove_file(&own)?;
        }
        // Somebody has deleted the views, or has restored the home on a new server.
        if !exists(&own) && (directory.is_link() || has_files) {
            let _ = step::remove_dir(&place); // only if it is empty
            if has_files { step::symlink(&files, &own)? } else { make_directory(&own, 0o755)? }
        }
        match (exists(&place), exists(&own)) {
            (false, false) => make_directory(&place, 0o755),
            (false, true) => step::symlink(directory.views.join(CURRENT), &place),
            (true, true) if !directory.is_link() => {
                let own = directory.views.join(OWN);
                Err(io::Error::other(format!(
                    "somebody has replaced baton's link. The server's own files are in {}: move one of the two away",
                    own.canonicalize().unwrap_or(own).display()
                )))
            }
            (true, _) => Ok(()),
        }
    }

    /// Puts a link in the place of the directory. No reader finds the path missing meanwhile.
    pub(super) fn become_link(&self) -> io::Result<()> {
        if self.directory.is_link() {
            return Ok(());
        }
        let own = self.own()?;
        // The link of another tool, such as Capistrano's `current`, must lead to the same files from its new place.
        if self.place().is_symlink() {
            self.relink(&self.place(), &own.real_path()?)?;
        } else {
            self.directory.outermost().try_for_each(|kept| self.pin_links(&own, kept))?;
        }
        self.unlink_entries()?;
        step::symlink(self.directory.views.join(CURRENT), &self.views.join(OWN))?;
        step::exchange(&self.views.join(OWN), &self.place()).map_err(|error| match error.kind() {
            io::ErrorKind::CrossesDevices => io::Error::other(format!(
                "cannot become a link, because it lies in the image below an overlay file system. Make it anew: mv {0} {0}.new && mv {0}.new {0}",
                self.directory.path.display()
            )),
            _ => error,
        })
    }

    /// Replaces a link by one with another target. It keeps its owner, who would otherwise gain a link of root.
    fn relink(&self, link: &Path, target: &Path) -> io::Result<()> {
        let Limits { user, group, .. } = Limits::of(&link.symlink_metadata()?);
        let new = self.views.join(NEW);
        self.views.clear(NEW)?;
        step::symlink(target, &new)?;
        std::os::unix::fs::lchown(&new, Some(user), Some(group))?;
        step::replace(&new, link)
    }

    /// Gives a full path to a link on the way to `kept` that leaves the directory by `..`, which would lead elsewhere from the home.
    fn pin_links(&self, own: &Anchor, kept: &Path) -> io::Result<()> {
        let top = own.real_path()?;
        for way in kept.ancestors() {
            let (Some(parent), Some(name)) = (way.parent(), way.file_name()) else { continue };
            let Ok(here) = own.below(parent) else { continue };
            let Ok(target) = fs::read_link(here.join(name)) else { continue };
            let mut full = PathBuf::new();
            for part in top.join(parent).join(&target).components() {
                if part == Component::ParentDir { _ = full.pop() } else { full.push(part) }
            }
            if target.is_relative() && !full.starts_with(&top) {
                self.relink(&here.join(name), &full)?;
            }
        }
        Ok(())
    }

    pub(super) fn give_back(&self) -> io::Result<()> {
        if !self.directory.is_link() {
            return Ok(());
        }
        self.follow_limits()?;
        self.take_in_replaced_links(self.next_number()?);
        self.leave_home()?;
        step::exchange(&self.views.join(OWN), &self.place())?;
        // The links of the view lead to the place that the own files have just left.
        [OWN, CURRENT].iter().try_for_each(|link| self.views.clear(link))?;
        self.views.sync()
    }

    /// Passes a change of the view's owner or mode on to the server's own files. `chmod` of the directory reaches only the view.
    pub(super) fn follow_limits(&self) -> io::Result<()> {
        let Some(view) = self.current().filter(|_| self.directory.is_link()) else { return Ok(()) };
        let (own, now, record) = (self.own()?, self.open(view)?.limits()?, self.record(view));
        let before = record.as_ref().map_or(own.limits()?.read_only(), |it| it.limits);
        if now == before {
            return Ok(());
        }
        // The view was made without the owner's right to write, and `chown` or `chmod o=` does not mean to take that from the data.
        own.set_limits(Limits { mode: now.mode | (own.limits()?.mode & 0o200), ..now })?;
        record.map_or(Ok(()), |it| self.write_record(view, &Record { limits: now, ..it }))
    }
}

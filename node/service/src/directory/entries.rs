//! Links in the directory of a process. Each leads through the link `current`, so that all of them switch at once.

use std::ffi::OsStr;
use std::fs;
use std::io;
use std::path::Path;

use super::anchor::Anchor;
use super::home::{Kept, Reason};
use super::site::Site;
use super::{CURRENT, step};

/// Links that the directory is to have.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Wanted {
    None,
    /// A link for each entry of the view whose place is free. Outside of a switch, a file that a person has put there stays.
    Missing,
    /// A link for each entry of the view. Files in their places move into the home, with this number.
    All(u64),
}

impl Site<'_> {
    /// Gives the directory a link for each entry of the view in service.
    pub(super) fn link_entries(&self, is_switch: bool) -> io::Result<()> {
        let Some(view) = self.current() else { return Ok(()) };
        let wanted = if is_switch { Wanted::All(view.number) } else { Wanted::Missing };
        let mut moved = Kept::new();
        let linked = self.link_below(&self.own()?, Path::new(""), wanted, &mut moved);
        self.tell_kept(Reason::Before, &moved);
        linked
    }

    /// Removes all these links.
    pub(super) fn unlink_entries(&self) -> io::Result<()> {
        self.link_below(&self.own()?, Path::new(""), Wanted::None, &mut Kept::new())
    }

    /// Removes a link on the way to `kept`. Through it, the server's own file would be made in a view, and vanish with that.
    pub(super) fn make_way(&self, kept: &Path) -> io::Result<()> {
        let mut here = self.own()?;
        for name in kept {
            if self.directory.leads_to_view(&here.join(name)) {
                return step::remove_file(&here.join(name));
            }
            let Ok(inner) = Anchor::open(&here.join(name)) else { break };
            here = inner;
        }
        Ok(())
    }

    /// Renews the links in `here`, which is `parent` below the directory.
    fn link_below(
        &self,
        here: &Anchor,
        parent: &Path,
        wanted: Wanted,
        moved: &mut Kept,
    ) -> io::Result<()> {
        let directory = self.directory;
        let view = directory.views.join(CURRENT).join(parent);
        // The view may be older than a change of `persist`. No link of a release is absolute, so each such link was made for that.
        let is_kept = |name: &OsStr| {
            directory.persist.contains(&parent.join(name))
                || fs::read_link(view.join(name)).is_ok_and(|target| target.is_absolute())
        };
        for name in here.names()? {
            let (place, path) = (here.join(&name), parent.join(&name));
            let is_wanted = wanted != Wanted::None && view.join(&name).symlink_metadata().is_ok();
            if directory.leads_to_view(&place) {
                if !is_wanted {
                    step::remove_file(&place)?;
                }
            } else if is_kept(&name) {
                continue;
            } else if directory.is_parent_of_kept(&path) || directory.holds_link_to_view(&place) {
                // Behind a link of the administrator, such as one to shared uploads, nothing belongs to this release.
                if place.symlink_metadata()?.is_dir() {
                    self.link_below(&Anchor::open(&place)?, &path, wanted, moved)?;
                }
            } else if let (Wanted::All(number), true) = (wanted, is_wanted) {
                self.move_aside(here, &path, number, moved)?;
            }
        }
        // The release may lack a directory that holds kept files.
        for entry in fs::read_dir(&view).into_iter().flatten().filter(|_| wanted != Wanted::None) {
            let name = entry?.file_name();
            if !is_kept(&name) && here.join(&name).symlink_metadata().is_err() {
                step::symlink(view.join(&name), &here.join(&name))?;
            }
        }
        Ok(())
    }
}

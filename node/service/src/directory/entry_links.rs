//! Links in the directory of a process. Each leads through the link `current`, so that all of them switch at once.

use std::ffi::OsStr;
use std::fs;
use std::io;
use std::path::Path;

use super::dir_ops::DirHandle;
use super::locked::LockedDirectory;
use super::user_data::{ArchiveKind, ArchivedFiles};
use super::{CURRENT, fs_step};

/// Links that the directory is to have.
#[derive(Clone, Copy, PartialEq, Eq)]
enum DesiredLinks {
    None,
    /// A link for each entry of the view whose place is free. Outside of a switch, a file that a person has put there stays.
    Missing,
    /// A link for each entry of the view. Files in their places move into the home, with this number.
    All(u64),
}

impl LockedDirectory<'_> {
    /// Gives the directory a link for each entry of the view in service.
    pub(super) fn link_entries(&self, is_switch: bool) -> io::Result<()> {
        let Some(view) = self.current() else { return Ok(()) };
        let desired =
            if is_switch { DesiredLinks::All(view.number) } else { DesiredLinks::Missing };
        let mut moved = ArchivedFiles::new();
        let linked =
            self.update_links(&self.open_local_files()?, Path::new(""), desired, &mut moved);
        self.report_archived(ArchiveKind::Displaced, &moved);
        linked
    }

    /// Removes all these links.
    pub(super) fn unlink_entries(&self) -> io::Result<()> {
        self.update_links(
            &self.open_local_files()?,
            Path::new(""),
            DesiredLinks::None,
            &mut ArchivedFiles::new(),
        )
    }

    /// Removes a link on the way to `persisted`. Through it, the server's own file would be made in a view, and vanish with that.
    pub(super) fn unlink_ancestor(&self, persisted: &Path) -> io::Result<()> {
        let mut here = self.open_local_files()?;
        for name in persisted {
            if self.directory.is_view_link(&here.join(name)) {
                return fs_step::remove_file(&here.join(name));
            }
            let Ok(inner) = DirHandle::open(&here.join(name)) else { break };
            here = inner;
        }
        Ok(())
    }

    /// Renews the links in `here`, which is `parent` below the directory.
    fn update_links(
        &self,
        here: &DirHandle,
        parent: &Path,
        desired: DesiredLinks,
        moved: &mut ArchivedFiles,
    ) -> io::Result<()> {
        let directory = self.directory;
        let view = directory.views.join(CURRENT).join(parent);
        // The view may be older than a change of `persist`. No link of a release is absolute, so each such link was made for that.
        let is_persisted = |name: &OsStr| {
            directory.persist.contains(&parent.join(name))
                || fs::read_link(view.join(name)).is_ok_and(|target| target.is_absolute())
        };
        for name in here.names()? {
            let (entry_path, path) = (here.join(&name), parent.join(&name));
            let is_desired =
                desired != DesiredLinks::None && view.join(&name).symlink_metadata().is_ok();
            if directory.is_view_link(&entry_path) {
                if !is_desired {
                    fs_step::remove_file(&entry_path)?;
                }
            } else if is_persisted(&name) {
                continue;
            } else if directory.is_parent_of_persisted(&path)
                || directory.contains_view_link(&entry_path)
            {
                // Behind a link of the administrator, such as one to shared uploads, nothing belongs to this release.
                if entry_path.symlink_metadata()?.is_dir() {
                    self.update_links(&DirHandle::open(&entry_path)?, &path, desired, moved)?;
                }
            } else if let (DesiredLinks::All(number), true) = (desired, is_desired) {
                self.move_aside(here, &path, number, moved)?;
            }
        }
        // The release may lack a directory that holds kept files.
        for entry in
            fs::read_dir(&view).into_iter().flatten().filter(|_| desired != DesiredLinks::None)
        {
            let name = entry?.file_name();
            if !is_persisted(&name) && here.join(&name).symlink_metadata().is_err() {
                fs_step::symlink(view.join(&name), &here.join(&name))?;
            }
        }
        Ok(())
    }
}

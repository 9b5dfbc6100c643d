//! Implements `LinkMode::Entries`, for releases that run a process: each entry of the directory is
//! a symlink into the view (the copy of the release in service). All of them go through the link
//! `current`, so they switch at once. A stable directory has such links, too, and nothing else.

use std::ffi::OsStr;
use std::fs;
use std::io;
use std::path::Path;

use super::dir_ops::DirHandle;
use super::locked::{LockedDirectory, View};
use super::user_data::ArchivedFiles;
use super::{CURRENT, fs_step, stable};

#[derive(Clone, Copy, PartialEq, Eq)]
enum DesiredLinks {
    None,
    /// A link for each entry of the view whose name is free. Outside a switch, a file that an admin
    /// put there is left alone.
    Missing,
    /// A link for each entry of the view. Files in the way move to the user data directory, under
    /// this switch number.
    All(u64),
    /// Like `Missing`, for a view that is about to become current. The other links stay.
    Ahead(View),
}

impl LockedDirectory<'_> {
    /// Gives the directory a link for each entry of the view in service.
    pub(super) fn link_entries(&self, is_switch: bool) -> io::Result<()> {
        let Some(view) = self.current() else { return Ok(()) };
        let desired_links =
            if is_switch { DesiredLinks::All(view.number) } else { DesiredLinks::Missing };
        let mut archived_files = ArchivedFiles::new();
        let result = self.update_links(
            &self.open_local_files()?,
            Path::new(""),
            desired_links,
            &mut archived_files,
        );
        self.report_archived(self.displaced_kind(), &archived_files);
        result
    }

    /// Adds the links that only the next view needs. They lead nowhere until the switch, which then shows
    /// all of that view at once.
    pub(super) fn link_entries_ahead(&self, view: View) -> io::Result<()> {
        let local_dir = self.open_local_files()?;
        self.update_links(
            &local_dir,
            Path::new(""),
            DesiredLinks::Ahead(view),
            &mut ArchivedFiles::new(),
        )?;
        local_dir.file().sync_all()
    }

    /// Removes all links into the view.
    pub(super) fn unlink_entries(&self) -> io::Result<()> {
        self.update_links(
            &self.open_local_files()?,
            Path::new(""),
            DesiredLinks::None,
            &mut ArchivedFiles::new(),
        )
    }

    /// Removes a view link at `persisted_path` or at one of its ancestors. Otherwise the persistent
    /// file would be created inside a view, and deleted with it.
    pub(super) fn unlink_ancestor(&self, persisted_path: &Path) -> io::Result<()> {
        let mut dir = self.open_local_files()?;
        for name in persisted_path {
            if self.directory.is_view_link(&dir.join(name)) {
                return fs_step::remove_file(&dir.join(name));
            }
            let Ok(subdir) = DirHandle::open(&dir.join(name)) else { break };
            dir = subdir;
        }
        Ok(())
    }

    /// Updates the links in `dir`, whose path relative to the directory is `parent`.
    fn update_links(
        &self,
        dir: &DirHandle,
        parent: &Path,
        desired_links: DesiredLinks,
        archived_files: &mut ArchivedFiles,
    ) -> io::Result<()> {
        let directory = self.directory;
        let is_ahead = matches!(desired_links, DesiredLinks::Ahead(_));
        let view = match desired_links {
            DesiredLinks::Ahead(view) => directory.views.join(view.name()).join(parent),
            _ => directory.views.join(CURRENT).join(parent),
        };
        // `persist` may have changed since the view was built. Releases contain no absolute
        // symlinks, so an absolute one marks a `persist` path.
        let is_persisted = |name: &OsStr| {
            directory.persist.contains(&parent.join(name))
                || fs::read_link(view.join(name)).is_ok_and(|target| target.is_absolute())
        };
        for name in dir.names()? {
            let (entry_path, path) = (dir.join(&name), parent.join(&name));
            let is_desired =
                desired_links != DesiredLinks::None && view.join(&name).symlink_metadata().is_ok();
            if directory.is_view_link(&entry_path) {
                if !is_desired && !is_ahead {
                    fs_step::remove_file(&entry_path)?;
                }
            } else if is_persisted(&name)
                || (directory.is_stable() && directory.is_local_entry(&path))
            {
                continue;
            } else if directory.is_parent_of_persisted(&path)
                || directory.contains_view_link(&entry_path)
            {
                // Do not follow an admin's symlink, such as one to shared uploads: nothing behind
                // it belongs to this release.
                if entry_path.symlink_metadata()?.is_dir() {
                    self.update_links(
                        &DirHandle::open(&entry_path)?,
                        &path,
                        desired_links,
                        archived_files,
                    )?;
                }
            } else if let DesiredLinks::All(number) = desired_links
                && (is_desired || directory.is_stable())
            {
                self.move_aside(dir, &path, number, archived_files)?;
            }
        }
        // The release may lack a directory that holds persistent files.
        for entry in fs::read_dir(&view)
            .into_iter()
            .flatten()
            .filter(|_| desired_links != DesiredLinks::None)
        {
            let name = entry?.file_name();
            if !is_persisted(&name) && dir.join(&name).symlink_metadata().is_err() {
                let target = match directory.is_stable() {
                    true => stable::link_target(&parent.join(&name)),
                    false => view.join(&name),
                };
                fs_step::symlink(target, &dir.join(&name))?;
            }
        }
        Ok(())
    }
}

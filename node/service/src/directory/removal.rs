//! Turns a managed directory back into a plain one, with either the files from before baton or the
//! current release. A managed directory links to a view (a copy of a release), and its local files
//! are those that belong to the server.

use std::io::{self, ErrorKind};
use std::path::Path;

use baton_base::id::ReleaseId;

use super::dir_ops::DirOps as _;
use super::dir_ops::{DirHandle, DirPermissions};
use super::locked::LockedDirectory;
use super::user_data::{ArchiveKind, ArchivedFiles, displaced_archive_numbers, is_same_file};
use super::{GroupDirectory, LOCAL_FILES, NEW, fs_step};

impl GroupDirectory {
    /// Removes all links and views, and moves the displaced files back. If several files have the
    /// same path, the oldest is restored and the others stay in the user data directory. `tree` is
    /// the tree of any release of the service. After an error, calling this again resumes the work.
    pub(crate) fn restore_original(&self, tree: Option<&Path>) -> io::Result<()> {
        if !self.has_views() {
            return Ok(());
        }
        let locked = self.lock()?;
        if self.path.symlink_metadata().is_err()
            || self.is_link()
            || self.is_view_link(&locked.views.join(LOCAL_FILES))
        {
            locked.repair()?;
        }
        locked.undo_link()?;
        locked.unlink_entries()?;
        locked.move_to_user_data(locked.next_number()?)?;
        for number in displaced_archive_numbers(&self.user_data) {
            move_back(
                &locked.open_archive(ArchiveKind::Displaced, number)?,
                &locked.open_local_files()?,
            )?;
            let _ = fs_step::remove_dir(
                &locked.open_user_data()?.join(ArchiveKind::Displaced.name(number)),
            ); // only if it is empty
        }
        locked.views.sync()?;
        locked.delete_all(tree)?;
        let outer = self.with_outer_views();
        if self.is_stable() && outer.views.exists() {
            outer.lock()?.delete_all(tree)
        } else {
            Ok(())
        }
    }

    /// Replaces the symlink with a plain directory that holds the current files and the `persist`
    /// paths. Readers never see a file missing. After an error, calling this again resumes the
    /// work.
    pub fn make_plain(&self) -> io::Result<()> {
        let locked = self.lock()?;
        locked.repair()?;
        let Some(view) = locked.current().filter(|_| self.shows_files()) else { return Ok(()) };
        let (number, mut archived_files) = (locked.next_number()?, ArchivedFiles::new());
        locked.absorb_replaced_links(number);
        let (view_dir, local_dir) = (locked.open(view)?, locked.open_local_files()?);
        // The entries of a stable directory are in use, so each is made aside and then exchanged.
        locked.views.remove_all(NEW)?;
        let staging = self
            .is_stable()
            .then(|| locked.views.protected_subdir(NEW.as_ref(), 0o700))
            .transpose()?;
        let result = locked.link_into_local_files(
            (&view_dir, Some(view.release)),
            staging.as_ref().unwrap_or(&local_dir),
            (Path::new(""), number),
            &mut archived_files,
        );
        locked.report_archived(ArchiveKind::Displaced, &archived_files);
        result?;
        locked.views.sync()?;
        let Some(staging) = staging else { return locked.undo_link() };
        let permissions = view_dir.permissions()?;
        if permissions.mode & 0o007 == 0 {
            local_dir.set_permissions(DirPermissions { mode: 0o700, ..permissions })?;
        }
        self.exchange_links(&local_dir, &staging)?;
        locked.views.sync()
    }

    /// Deletes the views, once the directory does not link to them.
    pub fn delete_views(&self, tree: &Path) -> io::Result<()> {
        self.lock()?.delete_all(Some(tree))
    }
}

impl LockedDirectory<'_> {
    /// Hard-links each entry of a view into the local files. Inside a `writable` path, `release` is
    /// `None`.
    fn link_into_local_files(
        &self,
        (view, release): (&DirHandle, Option<ReleaseId>),
        local_dir: &DirHandle,
        (parent, number): (&Path, u64),
        archived_files: &mut ArchivedFiles,
    ) -> io::Result<()> {
        for name in view.names()? {
            let (from, to, path) = (view.join(&name), local_dir.join(&name), parent.join(&name));
            let is_directory = |path: &Path| path.symlink_metadata().is_ok_and(|it| it.is_dir());
            let is_local_link = std::fs::read_link(&from)
                .is_ok_and(|target| target.starts_with(&self.directory.views));
            let source_dir = match is_directory(&from) {
                true => Some((view.open_subdir(Path::new(&name))?, release)),
                false => release
                    .and_then(|it| self.open_backing_dir(&from, it, &path))
                    .map(|it| (it, None)),
            };
            if (is_local_link && source_dir.is_none())
                || self.directory.persist.contains(&path)
                || is_same_file(&from, &to)
            {
                continue;
            }
            if to.symlink_metadata().is_ok() && !(source_dir.is_some() && is_directory(&to)) {
                if self.directory.is_parent_of_persisted(&path) {
                    return Err(io::Error::other(format!(
                        "{} is a link on the way to a path of `persist`, and the release has files there. Make it a directory",
                        path.display()
                    )));
                }
                self.move_aside(local_dir, &path, number, archived_files)?;
            }
            if let Some((view, release)) = source_dir {
                let is_new = !is_directory(&to);
                let local_dir = local_dir.create_subdir(Path::new(&name))?;
                if is_new {
                    local_dir.set_permissions(view.permissions()?)?;
                }
                self.link_into_local_files(
                    (&view, release),
                    &local_dir,
                    (&path, number),
                    archived_files,
                )?;
            } else {
                fs_step::hard_link(&from, &to)?;
            }
        }
        Ok(())
    }
}

/// Moves each entry of `archive` to `dir`, without overwriting anything.
fn move_back(archive: &DirHandle, dir: &DirHandle) -> io::Result<()> {
    for name in archive.names()? {
        let (file, destination) = (archive.join(&name), dir.join(&name));
        match fs_step::rename(&file, &destination) {
            // The parent of a `persist` path exists on both sides. An entry on another file system
            // stays where it is.
            Err(error)
                if matches!(error.kind(), ErrorKind::AlreadyExists | ErrorKind::CrossesDevices) =>
            {
                if let (Ok(archive), Ok(dir)) =
                    (DirHandle::open(&file), DirHandle::open(&destination))
                {
                    move_back(&archive, &dir)?;
                    let _ = fs_step::remove_dir(&file);
                }
            }
            result => result?,
        }
    }
    Ok(())
}

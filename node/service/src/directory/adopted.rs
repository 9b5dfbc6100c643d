//! Takes over and hands back the directory of an adopted service. The directory holds the service's
//! original files until the first deployment, then links to views (copies of releases), and holds
//! plain files again after `baton unadopt`.

use std::fs::Metadata;
use std::io;
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;

use super::dir_ops::DirHandle;
use super::dir_ops::DirOps as _;
use super::locked::LockedDirectory;
use super::user_data::{ArchiveKind, ArchivedFiles, displaced_archive_numbers};
use super::{GroupDirectory, fs_step};
use baton_files::runnable::SERVICE_FILE;

/// Marker file in the views directory, from the first deployment until `baton unadopt` starts.
/// Without it, the daemon creates no links.
const ADOPTED_MARKER: &str = "adopted";

impl GroupDirectory {
    /// Returns whether the daemon publishes an adopted service's releases here.
    pub fn is_taken_over(&self) -> bool {
        self.views.join(ADOPTED_MARKER).exists()
    }

    /// Returns whether the directory is on the same file system as its views, so that files can be
    /// renamed between them.
    pub fn can_have_views(&self) -> bool {
        let device = |path: &Path| path.metadata().ok().map(|it| it.dev());
        self.path.parent().and_then(device) == device(&self.path)
    }

    /// Allows the daemon to publish releases here. `change` holds two trees: the release that the
    /// directory contains, and the first release to publish. Files that only the old tree has are
    /// moved aside, or a web server would keep serving pages that the new release deleted.
    pub(crate) fn take_over(&self, change: Option<(&Path, &Path)>) -> io::Result<()> {
        let locked = self.lock()?;
        if let Some(trees) = change {
            let mut archived_files = ArchivedFiles::new();
            let result = locked.move_deleted_aside(
                &locked.open_local_files()?,
                Path::new(""),
                trees,
                &mut archived_files,
            );
            locked.report_archived(ArchiveKind::Displaced, &archived_files);
            result?;
        }
        fs_step::write(&locked.views.join(ADOPTED_MARKER), b"")?;
        locked.views.sync()
    }

    /// Replaces each link with plain files, and removes the views. Readers never see a file
    /// missing.
    ///
    /// `update_files` receives the files from before the first view, and the owner for new files.
    /// It must make them match the release in `tree`. That way, a file that no release changed gets
    /// back its owner, mode and time. After an error, calling this again resumes the work.
    pub fn unadopt(
        &self,
        tree: &Path,
        update_files: impl FnOnce(&Path, &Metadata) -> io::Result<()>,
    ) -> io::Result<()> {
        let locked = self.lock()?;
        locked.views.remove_all(ADOPTED_MARKER)?;
        let first_archive =
            displaced_archive_numbers(&self.user_data).first().copied().unwrap_or(1);
        let (plain_dir, local_dir) = (
            locked.open_archive(ArchiveKind::Displaced, first_archive)?,
            locked.open_local_files()?,
        );
        update_files(&plain_dir.path(), &local_dir.path().metadata()?)?;
        locked.views.sync()?;
        self.exchange_links(&local_dir, &plain_dir)?;
        let _ = fs_step::remove_dir(
            &locked.open_user_data()?.join(ArchiveKind::Displaced.name(first_archive)),
        ); // only if it is empty
        locked.views.sync()?;
        locked.delete_all(Some(tree))
    }

    /// Exchanges each link in `dir` with the entry of its name in `plain_dir`.
    pub(super) fn exchange_links(&self, dir: &DirHandle, plain_dir: &DirHandle) -> io::Result<()> {
        for name in dir.names()? {
            let (entry_path, file) = (dir.join(&name), plain_dir.join(&name));
            if !self.is_view_link(&entry_path) {
                // Such a directory is the parent of a path of `persist`.
                if let (Ok(dir), Ok(plain_dir)) =
                    (DirHandle::open(&entry_path), DirHandle::open(&file))
                {
                    self.exchange_links(&dir, &plain_dir)?;
                    let _ = fs_step::remove_dir(&file);
                }
            } else if file.symlink_metadata().is_ok() {
                fs_step::exchange(&file, &entry_path)?;
                fs_step::remove_file(&file)?;
            } else {
                fs_step::remove_file(&entry_path)?;
            }
        }
        Ok(())
    }
}

impl LockedDirectory<'_> {
    fn move_deleted_aside(
        &self,
        dir: &DirHandle,
        parent: &Path,
        trees @ (old_tree, new_tree): (&Path, &Path),
        archived_files: &mut ArchivedFiles,
    ) -> io::Result<()> {
        let tree_has = |tree: &Path, path: &Path| tree.join(path).symlink_metadata().is_ok();
        for name in dir.names()? {
            let path = parent.join(&name);
            if path == Path::new(SERVICE_FILE) || self.directory.persist.contains(&path) {
                continue;
            }
            if self.directory.is_parent_of_persisted(&path) {
                if let Ok(subdir) = DirHandle::open(&dir.join(&name)) {
                    self.move_deleted_aside(&subdir, &path, trees, archived_files)?;
                }
            } else if tree_has(old_tree, &path) && !tree_has(new_tree, &path) {
                self.move_aside(dir, &path, self.next_number()?, archived_files)?;
            }
        }
        Ok(())
    }
}

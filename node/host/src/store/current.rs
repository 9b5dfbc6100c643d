//! The symlinks under `current/`, which point to the release that a group, or one of its two slots,
//! runs. Each is replaced atomically.

use std::fs;
use std::io;
use std::path::{Path, PathBuf};

use baton_base::id::ReleaseId;

use super::layout::{Layout, TREE};
use super::{Store, disk};
use baton_files::error::IoContext;
use baton_files::error::StoreError;

/// Returns the release whose files are in `tree`, which may be a path on another mount of the file
/// system.
pub fn release_of_tree(tree: &Path) -> Option<ReleaseId> {
    Layout::release_of_link(tree)
}

/// Given the `tree` of one release, returns the tree of another release of the same service.
pub fn sibling_tree(tree: &Path, release: ReleaseId) -> Option<PathBuf> {
    Some(tree.parent()?.with_file_name(release.to_string()).join(TREE))
}

impl Store {
    /// Points the symlink `name` at a staged release, atomically and durably. On an error, the
    /// symlink is unchanged.
    pub fn set_current(&self, name: &str, release: ReleaseId) -> Result<(), StoreError> {
        self.set_current_in(name, release, Path::new(TREE))
    }

    /// Like [`Self::set_current`], for a [mountable](Self::mountable_tree) `tree` of the release.
    pub fn set_current_in(
        &self,
        name: &str,
        release: ReleaseId,
        tree: &Path,
    ) -> Result<(), StoreError> {
        let staged = self.state().staged.get(&release).cloned();
        let staged = staged.ok_or(StoreError::Unknown(release))?;
        let (link, links_dir) = (self.layout.current(name), self.layout.current_links());
        // No group's name starts with a dot.
        let temporary_link = links_dir.join(format!(".new-{}", self.next_number()));
        if temporary_link.symlink_metadata().is_ok() {
            disk::remove_file(&temporary_link)?;
        }
        let target = Layout::link_target(&staged.service, release);
        disk::ensure_symlink(
            &temporary_link,
            &target.with_file_name(tree.file_name().unwrap_or_default()),
        )?;
        disk::rename(&temporary_link, &link)?;
        disk::sync_dir(&links_dir)
    }

    /// Removes the symlink `name`, if it exists.
    pub fn remove_current(&self, name: &str) -> Result<(), StoreError> {
        if self.current(name)?.is_some() {
            disk::remove_file(&self.layout.current(name))?;
        }
        disk::sync_dir(&self.layout.current_links())
    }

    pub fn current_link(&self, name: &str) -> PathBuf {
        self.layout.current(name)
    }

    /// Returns the release that the symlink `name` points to, if there is one.
    pub fn current(&self, name: &str) -> Result<Option<ReleaseId>, StoreError> {
        let link = self.layout.current(name);
        match fs::read_link(&link) {
            Ok(target) => Ok(Layout::release_of_link(&target)),
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
            Err(error) => Err(error).at("read the link", &link),
        }
    }
}

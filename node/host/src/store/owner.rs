//! Sets the owner of those files of a release that are not world-readable.

use std::io;
use std::os::unix::fs::{MetadataExt as _, lchown};

use baton_base::id::{GroupName, ReleaseId};
use baton_release::header::ReadHeader as _;
use baton_release::manifest::{EntryKind, ManifestEntry};

use super::{Store, disk};
use crate::{acl, user};
use baton_files::error::StoreError;
use baton_files::error::{IoContext, path_in_tree};
use baton_files::walk::RELEASE_MODE_BITS;

/// Mode bits that let every user read a file, or list and enter a directory.
const WORLD_READABLE_FILE: u32 = 0o004;
const WORLD_READABLE_DIR: u32 = 0o005;

pub(super) const OWNER_WRITE: u32 = 0o200;

impl Store {
    /// Makes `user` the owner of the release's files that are not world-readable. A release records
    /// no owners, because users differ between servers. The previous owner keeps read access,
    /// because it may run the release for a group other than `group`.
    ///
    /// # Errors
    /// There is no such user or release, an owner cannot be changed, or the user of another group
    /// would lose access.
    pub fn set_owner(
        &self,
        release: ReleaseId,
        group: &GroupName,
        user: &str,
    ) -> Result<(), StoreError> {
        let (tree, manifest) = (self.tree(release)?, self.manifest(release)?);
        let restricted_entries = manifest.entries().iter().filter(|entry| is_restricted(entry));
        let mut restricted_entries = restricted_entries.peekable();
        if restricted_entries.peek().is_none() {
            return Ok(());
        }
        let user = user::id_or_number(user).at("find the owner for", &tree)?;
        let is_plain = self.header(release)?.header().is_ok_and(|it| it.source_kind.is_plain());
        let mut has_directory = false;
        for entry in restricted_entries {
            let path = path_in_tree(&tree, &entry.path);
            let (EntryKind::File { mode, .. } | EntryKind::Dir { mode }) = entry.kind else {
                continue;
            };
            has_directory |= matches!(entry.kind, EntryKind::Dir { .. });
            let previous_owner = path.symlink_metadata().at("look at", &path)?.uid();
            if previous_owner == user {
                continue;
            }
            let mut mode = mode & RELEASE_MODE_BITS;
            // The group's directory shows this very file, and its owner is only to read it.
            if is_plain && previous_owner == 0 && matches!(entry.kind, EntryKind::File { .. }) {
                mode &= !OWNER_WRITE;
                disk::set_mode(&path, mode)?;
            }
            // Root can read the file anyway. Failing to add the ACL matters only if another group
            // still runs the release.
            if previous_owner != 0
                && let Err(error) = acl::add_reader(&path, mode, previous_owner)
                && let Some(other_group) = self.other_group_running(release, group)
            {
                let cause = io::Error::other(format!(
                    "the group {other_group} runs this release as another user, and the file takes no ACL: {error}. Give both groups one \
                     `user` in node.toml, or let everybody read the file"
                ));
                return Err(StoreError::Io { action: "share", path, cause });
            }
            lchown(&path, Some(user), None).at("change the owner of", &path)?;
        }
        // A mountable tree that was created in advance shares the files, but has its own
        // directories.
        if has_directory { self.refresh_mountable(release) } else { Ok(()) }
    }

    /// Returns a group other than `group` whose `current` link points to `release`.
    fn other_group_running(&self, release: ReleaseId, group: &GroupName) -> Option<String> {
        std::fs::read_dir(self.layout.current_links()).ok()?.flatten().find_map(|link| {
            let name = link.file_name().into_string().ok()?;
            // The links of slots and workers have the group's name before a `+`.
            let other_group = name.split('+').next()?;
            let is_other = other_group != group.as_str() && !other_group.starts_with('.');
            (is_other && self.current(&name).ok()? == Some(release)).then(|| other_group.to_owned())
        })
    }
}

/// Returns whether a file or directory is not world-readable.
pub(super) fn is_restricted(entry: &ManifestEntry) -> bool {
    match entry.kind {
        EntryKind::File { mode, .. } => mode & WORLD_READABLE_FILE != WORLD_READABLE_FILE,
        EntryKind::Dir { mode } => mode & WORLD_READABLE_DIR != WORLD_READABLE_DIR,
        EntryKind::Symlink { .. } => false,
    }
}

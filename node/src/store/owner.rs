//! Owner of files that only some users may read.

use std::os::unix::fs::lchown;

use baton_protocol::artifact::manifest::{EntryKind, ManifestEntry};
use baton_protocol::id::ReleaseId;

use super::error::{At, in_tree};
use super::{Store, StoreError};
use crate::host::user;

/// Mode bits with which every user can read a file, or use a directory.
const READABLE: u32 = 0o004;
const USABLE: u32 = 0o005;

impl Store {
    /// Gives the files of a release that not everybody may read to `user`. A release does not name the owners of its
    /// files, because users differ between servers.
    ///
    /// # Errors
    /// There is no such user or release, or an owner cannot be changed.
    pub fn give_to(&self, release: ReleaseId, user: &str) -> Result<(), StoreError> {
        let (tree, manifest) = (self.tree(release)?, self.manifest(release)?);
        let restricted = manifest.entries().iter().filter(|entry| is_restricted(entry));
        let mut restricted = restricted.peekable();
        if restricted.peek().is_none() {
            return Ok(());
        }
        let user = user::id(user).at("find the owner for", &tree)?;
        for entry in restricted {
            let path = in_tree(&tree, &entry.path);
            lchown(&path, Some(user), None).at("change the owner of", &path)?;
        }
        Ok(())
    }
}

/// Returns whether not everybody may read a file, or use a directory.
pub(super) fn is_restricted(entry: &ManifestEntry) -> bool {
    match entry.kind {
        EntryKind::File { mode, .. } => mode & READABLE != READABLE,
        EntryKind::Dir { mode } => mode & USABLE != USABLE,
        EntryKind::Symlink { .. } => false,
    }
}

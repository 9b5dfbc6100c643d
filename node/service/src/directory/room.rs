//! Checks that the next view (the copy of a release that the group's directory shows) fits on the
//! disk, before any server switches to it.

use std::io;
use std::path::Path;

use baton_api::view::format_bytes;
use baton_base::id::ReleaseId;
use baton_release::manifest::{Manifest, ManifestEntry};
use rustix::fs::statvfs;

use super::GroupDirectory;
use super::cleanup::CleanupPhase;
use super::locked::View;

impl GroupDirectory {
    /// Fails if the files that differ from those of `current_manifest` need more than the free space.
    /// All other files become hard links.
    pub(crate) fn check_room(
        &self,
        release: ReleaseId,
        tree: &Path,
        current_manifest: Option<&Manifest>,
    ) -> io::Result<()> {
        let is_new = |entry: &&ManifestEntry| {
            current_manifest.and_then(|current| current.get(entry.path.as_str())) != Some(*entry)
        };
        let new_entries =
            self.manifest.iter().flat_map(|manifest| manifest.entries()).filter(is_new);
        let needed: u64 =
            new_entries.flat_map(|entry| entry.kind.chunks()).map(|it| u64::from(it.len)).sum();
        if self.free_bytes()? < needed && current_manifest.is_some() {
            let locked = self.lock()?;
            let view = View { number: locked.next_number()?, release };
            locked.clean_up(view, tree, CleanupPhase::BeforeSwitch);
        }
        match self.free_bytes()? {
            free if free >= needed => Ok(()),
            free => Err(io::Error::other(format!(
                "its disk is too small: the release needs {} more, and {} are free",
                format_bytes(needed),
                format_bytes(free)
            ))),
        }
    }

    fn free_bytes(&self) -> io::Result<u64> {
        let existing_path = self.views.ancestors().find(|path| path.exists());
        let disk = statvfs(existing_path.unwrap_or(&self.views))?;
        Ok(disk.f_bavail.saturating_mul(disk.f_frsize))
    }
}

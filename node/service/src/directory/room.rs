//! Checks that the next view (the copy of a release that the group's directory shows) fits on the
//! disk, before any server switches to it.

use std::os::unix::fs::MetadataExt as _;
use std::path::Path;

use baton_agent::service::RoomFailure;
use baton_api::view::format_bytes;
use baton_base::id::ReleaseId;
use baton_files::disk::free_bytes;
use baton_release::manifest::{Manifest, ManifestEntry};

use super::cleanup::CleanupPhase;
use super::locked::View;
use super::{GroupDirectory, LinkMode};

impl GroupDirectory {
    /// Fails if the files that become no hard links need more than the free space, even without the
    /// views that are out of service. `current_manifest` is that of the current view.
    pub(crate) fn check_room(
        &self,
        (release, tree): (ReleaseId, &Path),
        current_manifest: Option<&Manifest>,
        link_mode: LinkMode,
    ) -> Result<(), RoomFailure> {
        let is_stable = link_mode == LinkMode::Stable;
        if is_stable && self.can_link_to(tree) {
            return Ok(());
        }
        let donor = current_manifest.filter(|_| self.is_stable() == is_stable);
        let is_new = |entry: &&ManifestEntry| {
            donor.and_then(|it| it.get(entry.path.as_str())) != Some(*entry)
        };
        let new_entries =
            self.manifest.iter().flat_map(|manifest| manifest.entries()).filter(is_new);
        let files =
            new_entries.filter_map(|entry| tree.join(entry.path.as_str()).symlink_metadata().ok());
        // `blocks` counts units of 512 bytes, without the holes.
        let needed: u64 = files.map(|file| file.blocks() * 512).sum();
        let disk = self.views.ancestors().find(|path| path.exists()).unwrap_or(&self.views);
        let make_room = || {
            if free_bytes(disk)? < needed && current_manifest.is_some() {
                let locked = self.lock()?;
                locked.clean_up(
                    View { number: locked.next_number()?, release },
                    tree,
                    CleanupPhase::NoRoom,
                );
            }
            Ok((free_bytes(disk)?, disk.metadata()?.dev() == tree.metadata()?.dev()))
        };
        match make_room().map_err(self.error_context())? {
            (free, _) if free >= needed => Ok(()),
            (free, holds_store) => Err(RoomFailure {
                reason: format!(
                    "{}: its disk is too small: the release needs {} more, and {} are free",
                    self.path.display(),
                    format_bytes(needed),
                    format_bytes(free)
                ),
                missing_store_bytes: if holds_store { needed - free } else { 0 },
            }),
        }
    }
}

//! Layout of the data directory.
//!
//! ```text
//! store.lock                              held by the one process that has the store open
//! releases/<service>/<release>/header     the signed header
//! releases/<service>/<release>/manifest   the manifest's frame
//! releases/<service>/<release>/stamps     stamps of the source's files, if the release was packed here
//! releases/<service>/<release>/tree/      the files; what is here is whole and synced
//! releases/<service>/<release>/damaged/   files that a repair has replaced
//! releases/<service>/<release>/for-<group>-<n>/   links to the files, with the places of a group's `persist`
//! staging/<release>/                      the same, not whole yet
//! staging/<release>/manifest.part         a manifest that is not whole yet
//! staging/pack-<n>/                       a release that is being made of a directory, or a file of portions
//! current/<group>                         a link to the tree that the group runs
//! current/<group>+1, +2                   the same for each slot, where the group has two
//! current/<group>+workers                 the same for adopted workers
//! trash/                                  what is being removed, and spare trees
//! ```

use baton_files::paths::CURRENT_LINKS_DIR;
use std::path::{Path, PathBuf};

use baton_base::id::{ReleaseId, ServiceName};

pub(super) const DAMAGED: &str = "damaged";
pub(super) const HEADER: &str = "header";
pub(super) const MANIFEST: &str = "manifest";
pub(super) const MANIFEST_PART: &str = "manifest.part";
pub(super) const STAMPS: &str = "stamps";
pub(super) const TREE: &str = "tree";

/// Paths within the data directory.
#[derive(Debug)]
pub(super) struct Layout {
    pub root: PathBuf,
}

impl Layout {
    pub fn lock(&self) -> PathBuf {
        self.root.join("store.lock")
    }

    pub fn releases(&self) -> PathBuf {
        self.root.join("releases")
    }

    pub fn staging(&self) -> PathBuf {
        self.root.join("staging")
    }

    pub fn current_links(&self) -> PathBuf {
        self.root.join(CURRENT_LINKS_DIR)
    }

    pub fn trash(&self) -> PathBuf {
        self.root.join("trash")
    }

    /// Returns the directory of a staged release.
    pub fn release(&self, service: &ServiceName, release: ReleaseId) -> PathBuf {
        self.releases().join(service.as_str()).join(release.to_string())
    }

    /// Returns the directory of a release that is not complete yet.
    pub fn partial(&self, release: ReleaseId) -> PathBuf {
        self.staging().join(release.to_string())
    }

    pub fn current(&self, name: &str) -> PathBuf {
        self.current_links().join(name)
    }

    /// Returns the target of a group's link. It is relative, so that the data directory can be
    /// moved.
    pub fn link_target(service: &ServiceName, release: ReleaseId) -> PathBuf {
        Path::new("../releases").join(service.as_str()).join(release.to_string()).join(TREE)
    }

    /// Returns the release that a group's link points at.
    pub fn release_of_link(link: &Path) -> Option<ReleaseId> {
        link.parent()?.file_name()?.to_str()?.parse().ok()
    }
}

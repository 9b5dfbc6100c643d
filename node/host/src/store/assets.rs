//! Static files that two releases share while both are in service.
//!
//! Each tree gets hard links to the files that only the other release has. So a running process finds them at once, and so does
//! a web server that reads the same directory. The links end with their tree.

use std::io;
use std::os::fd::OwnedFd;
use std::path::Path;

use baton_base::id::ReleaseId;
use baton_base::path::SafePath;
use baton_release::manifest::{EntryKind, ManifestEntry};
use rustix::fs::{AtFlags, Mode, OFlags, fchmod, linkat, mkdirat, open, openat};
use rustix::io::Errno;

use super::Store;
use baton_files::error::StoreError;
use baton_files::error::{IoContext, path_in_tree};

/// Flags with which a directory of a release is opened. A link in its place could lead a static file among the programs.
const DIRECTORY_FLAGS: OFlags = OFlags::DIRECTORY.union(OFlags::NOFOLLOW).union(OFlags::CLOEXEC);

impl Store {
    /// Gives each of two releases the static files of the other, in the directories that `new` names. A release keeps its own
    /// file if both have the same name. Returns those of the two that lack any such file by themselves.
    ///
    /// # Errors
    /// A release is not staged, or a link cannot be made.
    pub fn share_assets(
        &self,
        old: ReleaseId,
        new: ReleaseId,
    ) -> Result<Vec<ReleaseId>, StoreError> {
        let manifest = self.manifest(new)?;
        let directories = manifest.service().map(|spec| spec.assets.as_slice()).unwrap_or_default();
        let tops = Vec::from_iter(
            directories.iter().filter_map(|path| path.components().next()).map(Path::new),
        );
        let mut grown = Vec::new();
        for (from, to) in [(old, new), (new, old)] {
            if self.link_assets(directories, from, to)? {
                self.refresh_trees(&self.release_dir(to)?, &tops)?;
                grown.push(to);
            }
        }
        Ok(grown)
    }

    /// Links only files of the manifest. Otherwise each release would pass on those of all earlier ones. Returns whether `to` lacks any.
    fn link_assets(
        &self,
        directories: &[SafePath],
        from: ReleaseId,
        to: ReleaseId,
    ) -> Result<bool, StoreError> {
        let (source, target, manifest) = (self.tree(from)?, self.tree(to)?, self.manifest(from)?);
        let (target_manifest, assets) =
            (self.manifest(to)?, manifest.entries().iter().filter(|it| is_asset(directories, it)));
        let missing =
            Vec::from_iter(assets.filter(|it| target_manifest.get(it.path.as_str()).is_none()));
        for entry in &missing {
            link(&source, &target, &entry.path)
                .at("add the static file", &path_in_tree(&target, &entry.path))?;
        }
        Ok(!missing.is_empty())
    }
}

/// Hidden files are left out: a framework such as Sprockets takes any file of a certain name for its own list of assets.
fn is_asset(directories: &[SafePath], entry: &ManifestEntry) -> bool {
    let mut below = directories
        .iter()
        .filter_map(|directory| entry.path.as_str().strip_prefix(directory.as_str()));
    matches!(entry.kind, EntryKind::File { .. })
        && below.any(|rest| rest.starts_with('/') && !rest.contains("/."))
}

fn link(source: &Path, target: &Path, path: &SafePath) -> io::Result<()> {
    let mut directories = path.components();
    let name = directories.next_back().unwrap_or_default();
    let (mut from, mut to) = (
        open(source, DIRECTORY_FLAGS, Mode::empty())?,
        open(target, DIRECTORY_FLAGS, Mode::empty())?,
    );
    for directory in directories {
        from = openat(&from, directory, DIRECTORY_FLAGS, Mode::empty())?;
        to = match open_or_create_dir(&to, directory) {
            Err(Errno::NOTDIR | Errno::LOOP) => return Ok(()), // the release has something else of this name
            entered => entered?,
        };
    }
    match linkat(&from, name, &to, name, AtFlags::empty()) {
        Ok(()) | Err(Errno::EXIST) => Ok(()),
        Err(error) => Err(error.into()),
    }
}

/// Opens a directory, and makes it first if necessary.
fn open_or_create_dir(parent: &OwnedFd, name: &str) -> Result<OwnedFd, Errno> {
    let mode = Mode::from(0o755);
    let made = mkdirat(parent, name, mode);
    made.or_else(|error| if error == Errno::EXIST { Ok(()) } else { Err(error) })?;
    let directory = openat(parent, name, DIRECTORY_FLAGS, Mode::empty())?;
    if made.is_ok() {
        fchmod(&directory, mode)?; // whatever the daemon's umask is
    }
    Ok(directory)
}

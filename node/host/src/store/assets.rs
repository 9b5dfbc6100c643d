//! Shares static files between two releases while both are in service.
//!
//! Each tree gets hard links to the files that only the other release has. A running process finds
//! them immediately, and so does a web server that reads the same directory. The links disappear
//! with their tree.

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

/// Flags for opening a directory of a release. Following a symlink could place a static file among
/// the executables.
const DIRECTORY_FLAGS: OFlags = OFlags::DIRECTORY.union(OFlags::NOFOLLOW).union(OFlags::CLOEXEC);

impl Store {
    /// Gives each of two releases the static files of the other, in the asset directories that
    /// `new` declares. If both have a file of the same name, each keeps its own. Returns the
    /// releases that need files from the other one.
    ///
    /// # Errors
    /// A release is not staged, or a link cannot be created.
    pub fn share_assets(
        &self,
        old: ReleaseId,
        new: ReleaseId,
    ) -> Result<Vec<ReleaseId>, StoreError> {
        let manifest = self.manifest(new)?;
        let directories = manifest.service().map(|spec| spec.assets.as_slice()).unwrap_or_default();
        let top_level_dirs = Vec::from_iter(
            directories.iter().filter_map(|path| path.components().next()).map(Path::new),
        );
        let mut extended_releases = Vec::new();
        for (from, to) in [(old, new), (new, old)] {
            if self.link_assets(directories, from, to)? {
                self.refresh_trees(&self.release_dir(to)?, &top_level_dirs)?;
                extended_releases.push(to);
            }
        }
        Ok(extended_releases)
    }

    /// Links the assets of `from` into `to`, and returns whether `to` was missing any. Only files
    /// in the manifest are linked. Otherwise each release would pass on the assets of all earlier
    /// ones.
    fn link_assets(
        &self,
        directories: &[SafePath],
        from: ReleaseId,
        to: ReleaseId,
    ) -> Result<bool, StoreError> {
        let (source, target, manifest) = (self.tree(from)?, self.tree(to)?, self.manifest(from)?);
        let (target_manifest, assets) =
            (self.manifest(to)?, manifest.entries().iter().filter(|it| is_asset(directories, it)));
        let missing_assets = Vec::from_iter(
            assets.filter(|entry| target_manifest.get(entry.path.as_str()).is_none()),
        );
        for entry in &missing_assets {
            link(&source, &target, &entry.path)
                .at("add the static file", &path_in_tree(&target, &entry.path))?;
        }
        Ok(!missing_assets.is_empty())
    }
}

/// Hidden files are excluded, because a framework such as Sprockets treats any file with a certain
/// name as its own asset manifest.
fn is_asset(directories: &[SafePath], entry: &ManifestEntry) -> bool {
    let mut path_suffixes = directories
        .iter()
        .filter_map(|directory| entry.path.as_str().strip_prefix(directory.as_str()));
    matches!(entry.kind, EntryKind::File { .. })
        && path_suffixes.any(|suffix| suffix.starts_with('/') && !suffix.contains("/."))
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
            result => result?,
        };
    }
    match linkat(&from, name, &to, name, AtFlags::empty()) {
        Ok(()) | Err(Errno::EXIST) => Ok(()),
        Err(error) => Err(error.into()),
    }
}

/// Opens a directory, creating it first if necessary.
fn open_or_create_dir(parent: &OwnedFd, name: &str) -> Result<OwnedFd, Errno> {
    let mode = Mode::from(0o755);
    let mkdir_result = mkdirat(parent, name, mode);
    mkdir_result.or_else(|error| if error == Errno::EXIST { Ok(()) } else { Err(error) })?;
    let directory = openat(parent, name, DIRECTORY_FLAGS, Mode::empty())?;
    if mkdir_result.is_ok() {
        fchmod(&directory, mode)?; // whatever the daemon's umask is
    }
    Ok(directory)
}

//! Home directory of a clean build. It begins empty, as on a new server. The former home has the
//! runtimes and downloads that ordinary builds need, so it stays until the new installation is whole.

use std::fs;
use std::io;
use std::os::unix::fs::{MetadataExt as _, lchown};
use std::path::{Path, PathBuf};

use baton_files::access::Access;
use ignore::WalkBuilder;

use super::installed::{copy, discard, is_directory, remove};

/// Home of a group's builds, and the place to which it moves.
pub(super) struct CleanHome {
    home: PathBuf,
    former: PathBuf,
    kept: PathBuf,
}

impl CleanHome {
    /// `kept` is the directory of the group's installation.
    pub(super) fn new(home: PathBuf, kept: &Path) -> Self {
        Self { home, former: kept.join("former-home"), kept: kept.to_owned() }
    }

    /// Replaces the home by one that has only what an administrator has put there, such as `.netrc`.
    pub(super) fn begin(&self) -> io::Result<()> {
        let Ok(owner) = self.home.metadata() else { return Ok(()) };
        // A mount point cannot move, and a link must stay.
        if self.home.is_symlink() || fs::rename(&self.home, &self.former).is_err() {
            return fs::read_dir(&self.home)?
                .try_for_each(|entry| remove_own(&entry?.path(), owner.uid()));
        }
        Access::Private.new_directory(&self.home)?;
        copy(&self.former, &self.home, &foreign(&self.former, owner.uid()))?;
        lchown(&self.home, Some(owner.uid()), Some(owner.gid()))
    }

    /// Deletes the former home, if there is one.
    pub(super) fn commit(&self) -> io::Result<()> {
        discard(&self.kept, &self.former)
    }

    /// Brings the former home back, if a clean installation has failed or was killed.
    pub(super) fn roll_back(&self) -> io::Result<()> {
        if self.former.exists() {
            remove(&self.home)?;
            fs::rename(&self.former, &self.home)?;
        }
        Ok(())
    }
}

/// Returns the highest paths at or below `top` that do not belong to the user of the builds.
pub(super) fn foreign(top: &Path, user: u32) -> Vec<PathBuf> {
    let is_foreign = |path: &Path| path.symlink_metadata().is_ok_and(|found| found.uid() != user);
    if !is_directory(top) {
        return Vec::from_iter(is_foreign(top).then(PathBuf::new));
    }
    let entries = WalkBuilder::new(top).standard_filters(false).build().flatten();
    let entries = entries.filter(|entry| is_foreign(entry.path()));
    let mut paths = Vec::from_iter(
        entries.filter_map(|entry| Some(entry.path().strip_prefix(top).ok()?.to_owned())),
    );
    paths.dedup_by(|inner, outer| inner.starts_with(outer));
    paths
}

/// Removes what belongs to the user of the builds, at a path and below it.
pub(super) fn remove_own(path: &Path, user: u32) -> io::Result<()> {
    match foreign(path, user).first() {
        None => remove(path),
        Some(first) if first.as_os_str().is_empty() => Ok(()),
        Some(_) => fs::read_dir(path)?.try_for_each(|entry| remove_own(&entry?.path(), user)),
    }
}

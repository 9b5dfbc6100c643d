//! Gives a clean build a home directory without anything from earlier builds, as on a new server.
//!
//! Ordinary builds still need the old runtimes and downloads, so these are set aside until the new
//! installation is complete. Files that an admin has put there never move.

use std::fs;
use std::io;
use std::path::{Path, PathBuf};

use baton_files::access::FileAccess;
use baton_files::remove;

use super::install_cache::{discard, is_directory};

/// The home of a group's builds, and the directories to which its caches are moved.
pub(super) struct CleanHome {
    home: PathBuf,
    user_id: u32,
    /// Holds all old caches. While it exists, everything that the user owns in the home is from the
    /// clean build.
    old_caches_dir: PathBuf,
    /// Holds part of the caches while they move in either direction. The rest is then in the home.
    transit_dir: PathBuf,
    install_dir: PathBuf,
}

impl CleanHome {
    pub(super) fn new(home: PathBuf, user_id: u32, install_dir: &Path) -> Self {
        let (old_caches_dir, transit_dir) =
            (install_dir.join("former-home"), install_dir.join("moving-home"));
        Self { home, user_id, old_caches_dir, transit_dir, install_dir: install_dir.to_owned() }
    }

    /// Moves everything that earlier builds have written out of the home.
    pub(super) fn begin(&self) -> io::Result<()> {
        FileAccess::Private.ensure_directory(&self.transit_dir)?;
        for path in remove::list_by_owner(&self.home, self.user_id)?.owned {
            let destination = self.transit_dir.join(&path);
            destination
                .parent()
                .map_or(Ok(()), |parent| FileAccess::Private.ensure_directory(parent))?;
            match fs::rename(self.home.join(&path), destination) {
                // The home is on another file system, so these files cannot be set aside and
                // restored.
                Err(error) if error.kind() == io::ErrorKind::CrossesDevices => {
                    remove::tree(self.home.join(&path))?
                }
                result => result?,
            }
        }
        fs::rename(&self.transit_dir, &self.old_caches_dir)
    }

    /// Deletes what was set aside, if anything.
    pub(super) fn commit(&self) -> io::Result<()> {
        discard(&self.install_dir, &self.old_caches_dir)
    }

    /// Brings the former caches back, if a clean installation has failed or was killed.
    pub(super) fn roll_back(&self) -> io::Result<()> {
        if self.old_caches_dir.exists() {
            remove::owned_by(&self.home, self.user_id)?;
            fs::rename(&self.old_caches_dir, &self.transit_dir)?;
        }
        if self.transit_dir.exists() && self.home.exists() {
            merge(&self.transit_dir, &self.home)?;
        }
        remove::tree(&self.transit_dir)
    }
}

/// Moves the entries of `from` into `to`, recursively. Entries that exist in `to` are kept.
fn merge(from: &Path, to: &Path) -> io::Result<()> {
    for entry in fs::read_dir(from)? {
        let name = entry?.file_name();
        let (from, to) = (from.join(&name), to.join(&name));
        if is_directory(&from) && is_directory(&to) {
            merge(&from, &to)?;
        } else if to.symlink_metadata().is_err() {
            fs::rename(from, to)?;
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::MetadataExt as _;

    use super::super::install_cache::tests::run;
    use super::*;

    #[test]
    fn failed_clean_build_gets_the_former_caches_back() {
        let top = tempfile::tempdir().unwrap();
        let [home, kept] = ["home", "kept"].map(|name| top.path().join(name));
        run(top.path(), "mkdir -p kept home/.npm; echo old >home/.npm/index");
        let clean = CleanHome::new(home.clone(), home.metadata().unwrap().uid(), &kept);
        clean.begin().unwrap();
        assert_eq!(run(&home, "ls -A; mkdir .npm .cache; echo new >.npm/index"), "");
        clean.roll_back().unwrap();
        assert_eq!(run(&home, "ls -A . ../kept; cat .npm/index"), ".:\n.npm\n\n../kept:\nold\n");
    }
}

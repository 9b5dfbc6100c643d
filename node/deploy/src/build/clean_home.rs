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
    user: u32,
    /// Holds all old caches. While it exists, everything that the user owns in the home is from the
    /// clean build.
    former: PathBuf,
    /// Holds part of the caches while they move in either direction. The rest is then in the home.
    moving: PathBuf,
    install_dir: PathBuf,
}

impl CleanHome {
    pub(super) fn new(home: PathBuf, user: u32, install_dir: &Path) -> Self {
        let (former, moving) = (install_dir.join("former-home"), install_dir.join("moving-home"));
        Self { home, user, former, moving, install_dir: install_dir.to_owned() }
    }

    /// Sets aside what the builds have made.
    pub(super) fn begin(&self) -> io::Result<()> {
        FileAccess::Private.ensure_directory(&self.moving)?;
        for path in remove::list_by_owner(&self.home, self.user)?.owned {
            let aside = self.moving.join(&path);
            aside.parent().map_or(Ok(()), |parent| FileAccess::Private.ensure_directory(parent))?;
            match fs::rename(self.home.join(&path), aside) {
                // The home is on another file system, so these files cannot be set aside and
                // restored.
                Err(error) if error.kind() == io::ErrorKind::CrossesDevices => {
                    remove::tree(self.home.join(&path))?
                }
                moved => moved?,
            }
        }
        fs::rename(&self.moving, &self.former)
    }

    /// Deletes what was set aside, if anything.
    pub(super) fn commit(&self) -> io::Result<()> {
        discard(&self.install_dir, &self.former)
    }

    /// Brings the former caches back, if a clean installation has failed or was killed.
    pub(super) fn roll_back(&self) -> io::Result<()> {
        if self.former.exists() {
            remove::owned_by(&self.home, self.user)?;
            fs::rename(&self.former, &self.moving)?;
        }
        if self.moving.exists() && self.home.exists() {
            merge(&self.moving, &self.home)?;
        }
        remove::tree(&self.moving)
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

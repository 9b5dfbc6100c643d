//! Home directory of a group's builds, which an admin shares with them: it may have root's `.npmrc` or `.ssh`.

use std::io;
use std::os::unix::fs::{MetadataExt as _, chown};
use std::path::{Path, PathBuf};
use std::process::Command;

use baton_base::id::GroupName;
use baton_files::paths::INSTALLED_TOOLS_DIR;
use baton_files::remove::{self, EntriesByOwner};

use crate::user::{self, Owner};

/// Returns the home directory.
pub fn home(group: &GroupName) -> PathBuf {
    Path::new("/var/cache/baton").join(group.as_str())
}

/// Removes what the builds of a group have made, in their home and beside it. Returns what stays in the home.
///
/// # Errors
/// An entry cannot be removed.
pub fn remove(group: &GroupName) -> io::Result<EntriesByOwner> {
    remove::tree(Path::new(INSTALLED_TOOLS_DIR).join(group.as_str()))?;
    if !home(group).exists() {
        return Ok(EntriesByOwner::default());
    }
    // Without the user, no build has made anything. No file has the highest id.
    remove::owned_by(&home(group), user::id(&user::build_user(group.as_str())).unwrap_or(u32::MAX))
}

/// Gives the builds a home that root has made, and lets them use the files in it. systemd would give them those files too, which
/// would then count as caches.
///
/// # Errors
/// The owner or the modes cannot be changed.
pub fn take_over_home(group: &GroupName) -> io::Result<()> {
    let home = home(group).join("");
    if !home.metadata().is_ok_and(|metadata| metadata.uid() == 0) {
        return Ok(());
    }
    let owner = Owner::from_name(&user::build_user(group.as_str()))?;
    let mut find = Command::new("find");
    find.arg(&home).args(["-xdev", "-mindepth", "1", "-user", "root", "!", "-type", "l"]);
    find.args(["(", "-type", "d", "-exec", "mountpoint", "-q", "{}", ";", "-prune", "-o"]);
    find.args([
        "-exec",
        "chgrp",
        &owner.group.to_string(),
        "{}",
        ";",
        "-exec",
        "chmod",
        "g+rX",
        "{}",
        ";",
    ]);
    let output = find.args(["-type", "d", "-exec", "chmod", "g+w,+t", "{}", ";", ")"]).output()?;
    if !output.status.success() {
        return Err(io::Error::other(String::from_utf8_lossy(&output.stderr).trim().to_owned()));
    }
    chown(&home, Some(owner.user), Some(owner.group))
}

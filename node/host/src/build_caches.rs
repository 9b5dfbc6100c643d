//! The home directory of a group's builds, which holds their caches. An admin may also put files
//! there, such as root's `.npmrc` or `.ssh`.

use std::io;
use std::os::unix::fs::{MetadataExt as _, chown};
use std::path::{Path, PathBuf};
use std::process::Command;

use baton_base::id::GroupName;
use baton_files::paths::INSTALLED_TOOLS_DIR;
use baton_files::remove::{self, EntriesByOwner};

use crate::user::{self, Owner};

pub fn home(group: &GroupName) -> PathBuf {
    Path::new("/var/cache/baton").join(group.as_str())
}

/// Removes the files that a group's builds have created, in their home directory and under
/// `INSTALLED_TOOLS_DIR`. Returns what remains in the home directory.
pub fn remove(group: &GroupName) -> io::Result<EntriesByOwner> {
    remove::tree(Path::new(INSTALLED_TOOLS_DIR).join(group.as_str()))?;
    if !home(group).exists() {
        return Ok(EntriesByOwner::default());
    }
    // If the build user does not exist, no build has created anything. `u32::MAX` matches the owner
    // of no file.
    remove::owned_by(&home(group), user::id(&user::build_user(group.as_str())).unwrap_or(u32::MAX))
}

/// Transfers a home directory that root has created to the build user, and grants group access to
/// the files in it. systemd would change the owner of those files too, and they would then count as
/// build caches.
pub fn take_over_home(group: &GroupName) -> io::Result<()> {
    // The trailing slash makes `find` follow the home directory if it is a symlink.
    let home = home(group).join("");
    if !home.metadata().is_ok_and(|metadata| metadata.uid() == 0) {
        return Ok(());
    }
    let owner = Owner::from_name(&user::build_user(group.as_str()))?;
    let mut find = Command::new("find");
    // Select root's entries except symlinks, skip mount points, and give the build user's group
    // read access. Directories also become group-writable and sticky.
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

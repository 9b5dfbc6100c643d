//! Gives a site's user the files that belong to the web server's user.
//!
//! The PHP that runs as the web server's user still serves meanwhile, here and on servers that share the
//! storage. So a file first keeps the web server's group, and that group gets the owner's rights. It
//! loses them once no such PHP is left. A directory changes after all below it, so a handover that was
//! killed is found and repeated.

use std::fs::{File, Permissions};
use std::io::{self, ErrorKind};
use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _, fchown, lchown};
use std::path::Path;

use baton_host::acl::{self, OtherUsers};
use baton_host::user::Owner;

use crate::directory::{DirHandle, DirPermissions};

/// Deeper directories keep their owner.
const DEPTH_MAX: usize = 128;

const GROUP_WRITE: u32 = 0o020;
const SET_GROUP_ID: u32 = 0o2000;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum HandoverPhase {
    /// PHP runs as the web server's user, and is about to restart as the group's.
    BeforeRestart,
    /// It has just done so.
    AfterRestart,
    /// A later switch, by which the other servers have followed.
    LaterSwitch,
    /// Any other time.
    Upkeep,
}

impl HandoverPhase {
    /// Whether any file may belong to the web server's user, and not only those below such a directory.
    pub(super) fn is_under_way(self) -> bool {
        matches!(self, Self::BeforeRestart | Self::AfterRestart)
    }
}

pub(super) struct Handover {
    pub(super) from: Owner,
    pub(super) to: Owner,
    pub(super) phase: HandoverPhase,
}

/// What the web server's user may do with a path afterwards.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum WebAccess {
    Nothing,
    Read,
    Write,
}

impl Handover {
    /// Hands over a path, with all below it. `is_shared` says that other servers may use it, too.
    pub(super) fn apply(&self, path: &Path, is_served: bool, is_shared: bool) -> io::Result<()> {
        let access = match self.phase {
            HandoverPhase::BeforeRestart => WebAccess::Write,
            HandoverPhase::AfterRestart | HandoverPhase::Upkeep if is_shared => WebAccess::Write,
            _ if is_served => WebAccess::Read,
            _ => WebAccess::Nothing,
        };
        // The check refuses a link by which the service would lead root to another user's files.
        let (Ok(metadata), Ok(path)) = (DirHandle::metadata_checked(path), path.canonicalize())
        else {
            return Ok(());
        };
        let current = DirPermissions::from_metadata(&metadata);
        let is_done = self.target(current, metadata.is_dir(), access) == current;
        // An admin's directory of settings is small, and may have new files for the web server's group.
        let has_settings =
            current.user == 0 && !is_served && self.phase == HandoverPhase::LaterSwitch;
        if is_done && metadata.is_dir() && !has_settings && !self.phase.is_under_way() {
            return Ok(());
        }
        let (Some(parent), Some(name)) = (path.parent(), path.file_name()) else { return Ok(()) };
        self.apply_to_entry(&DirHandle::open_checked(parent)?, name.as_ref(), access, 0)
    }

    fn apply_to_entry(
        &self,
        parent: &DirHandle,
        name: &Path,
        access: WebAccess,
        depth: usize,
    ) -> io::Result<()> {
        let path = parent.join(name);
        let result = path.symlink_metadata().and_then(|metadata| {
            if metadata.is_dir() && depth < DEPTH_MAX {
                let directory = DirHandle::open(&path)?;
                for name in directory.names()? {
                    self.apply_to_entry(&directory, name.as_ref(), access, depth + 1)?;
                }
                self.apply_to_file(directory.file(), access)
            } else if metadata.is_file()
                && (metadata.uid() == self.from.user || metadata.gid() == self.from.group)
            {
                self.apply_to_file(&parent.open_file(name)?, access)
            } else if metadata.is_symlink() && metadata.uid() == self.from.user {
                lchown(&path, Some(self.to.user), None)
            } else {
                Ok(())
            }
        });
        // The application may delete files meanwhile. What root cannot change is immutable, or has
        // stopped the deployment before.
        match result.as_ref().map_err(io::Error::kind) {
            Err(
                ErrorKind::NotFound | ErrorKind::PermissionDenied | ErrorKind::ReadOnlyFilesystem,
            ) => Ok(()),
            _ => result,
        }
    }

    fn apply_to_file(&self, file: &File, access: WebAccess) -> io::Result<()> {
        let metadata = file.metadata()?;
        let current = DirPermissions::from_metadata(&metadata);
        let target = self.target(current, metadata.is_dir(), access);
        // Root has let only the web server's group read this, and now both users need it.
        if target.user == 0 && target.group == self.from.group {
            acl::grant(file, &[(self.to.user, (current.mode >> 3) & 0o7)], OtherUsers::Keep)?;
        }
        // The group gets its rights before the owner loses them.
        if target.mode != current.mode {
            file.set_permissions(Permissions::from_mode(target.mode))?;
        }
        if (target.user, target.group) != (current.user, current.group) {
            fchown(file, Some(target.user), Some(target.group))?;
        }
        Ok(())
    }

    fn target(
        &self,
        current: DirPermissions,
        is_directory: bool,
        access: WebAccess,
    ) -> DirPermissions {
        let DirPermissions { user, group, mode } = current;
        // `chown -R www-data` leaves root's group, by which the old PHP would get no rights.
        let group = if (user, group) == (self.from.user, 0) { self.from.group } else { group };
        let has_web_group = group == self.from.group;
        let is_taken =
            user == self.from.user || (user == 0 && has_web_group && mode & GROUP_WRITE != 0);
        let user = if is_taken { self.to.user } else { user };
        // New files inherit the group, so that nginx can read them whatever their mode is.
        let inheritance = if is_directory { SET_GROUP_ID } else { 0 };
        let (group, mode) = match access {
            _ if !has_web_group => (group, mode),
            WebAccess::Nothing => (self.to.group, mode),
            WebAccess::Read if user == self.to.user => {
                (group, (mode | (mode & 0o500) >> 3 | inheritance) & !GROUP_WRITE)
            }
            WebAccess::Write if is_taken => (group, mode | (mode & 0o700) >> 3 | inheritance),
            WebAccess::Read | WebAccess::Write => (group, mode),
        };
        DirPermissions { user, group, mode }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn web_server_keeps_writing_until_the_end_and_then_reads_only_what_it_serves() {
        let (from, to) = (Owner { user: 33, group: 33 }, Owner { user: 7, group: 8 });
        let handover = Handover { from, to, phase: HandoverPhase::Upkeep };
        let after = |(user, group, mode), steps: &[WebAccess]| {
            let step =
                |current, access: &WebAccess| handover.target(current, mode & 0o100 != 0, *access);
            let end = steps.iter().fold(DirPermissions { user, group, mode }, step);
            assert_eq!(step(end, steps.last().unwrap()), end, "a repetition changes something");
            (end.user, end.group, end.mode)
        };
        let (write, read, nothing) = (WebAccess::Write, WebAccess::Read, WebAccess::Nothing);
        assert_eq!(after((33, 0, 0o700), &[write]), (7, 33, 0o2770));
        assert_eq!(after((33, 33, 0o700), &[write, read, write]), (7, 33, 0o2750));
        assert_eq!(after((33, 33, 0o600), &[write, nothing]), (7, 8, 0o660));
        assert_eq!(after((0, 33, 0o775), &[write, read]), (7, 33, 0o2755));
        assert_eq!(after((0, 33, 0o640), &[write, nothing]), (0, 8, 0o640));
        assert_eq!(after((1000, 1000, 0o644), &[write, nothing]), (1000, 1000, 0o644));
    }
}

//! Storage that an admin has mounted at a path of `persist`. It usually belongs to root, because the
//! group's user does not exist before the first deployment. The service could then store no upload.

use std::ffi::OsString;
use std::io;
use std::os::unix::fs::{MetadataExt as _, fchown};
use std::os::unix::process::CommandExt as _;
use std::path::Path;
use std::process::Command;

use baton_host::user::{Owner, ProcessUser};
use rustix::fs::{StatVfsMountFlags, fstatvfs};

use crate::directory::{DirHandle, GroupDirectory};
use crate::shared_storage::MARKER_PREFIX;

pub(super) struct MountedStorage(DirHandle);

impl MountedStorage {
    /// Returns `None` for a path on the group's own disk. A mount point without its mount stays as it
    /// is, so that no upload lands there. A read-only mount is not meant to be written.
    pub(super) fn open(directory: &GroupDirectory, path: &Path) -> Option<Self> {
        let local_files = directory.local_files();
        let storage = DirHandle::open_checked(&local_files.join(path)).ok()?;
        let is_local =
            storage.is_on_same_mount(&DirHandle::open_checked(&local_files).ok()?).ok()?;
        let flags = fstatvfs(storage.file()).ok()?.f_flag;
        (!is_local && !flags.contains(StatVfsMountFlags::RDONLY)).then_some(Self(storage))
    }

    /// Returns whether the storage is empty and belongs to root, who may give it away. NFS usually
    /// forbids that.
    fn is_unclaimed(&self) -> bool {
        let is_no_data = |name: &OsString| {
            name == "lost+found" || name.as_encoded_bytes().starts_with(MARKER_PREFIX.as_bytes())
        };
        self.0.permissions().is_ok_and(|it| it.user == 0 && it.mode & 0o022 == 0)
            && self.0.names().is_ok_and(|names| names.iter().all(is_no_data))
            && fchown(self.0.file(), Some(0), None).is_ok()
    }

    /// Gives unclaimed storage to `owner`, who would also own a directory that baton has created.
    pub(super) fn claim(&self, owner: Owner) -> io::Result<()> {
        match self.is_unclaimed() {
            true => fchown(self.0.file(), Some(owner.user), Some(owner.group)),
            false => Ok(()),
        }
    }

    /// Returns whether none of `users` can write here, even after [`Self::claim`]. Their unit gives
    /// them `unit_groups`.
    pub(super) fn is_closed_to(&self, users: &[u32], unit_groups: &[u32]) -> io::Result<bool> {
        if self.is_unclaimed() {
            return Ok(false);
        }
        let storage_group = self.0.file().metadata()?.gid();
        for user in users {
            let is_member = unit_groups.contains(&storage_group)
                || ProcessUser::from_name(&user.to_string())
                    .is_ok_and(|it| it.is_in(storage_group));
            // A file server may map the ids, so the mode alone does not tell.
            let mut test = Command::new("test");
            test.args(["-w", "/proc/self/fd/0/."]).stdin(self.0.file().try_clone()?);
            if test
                .uid(*user)
                .gid(if is_member { storage_group } else { *user })
                .status()?
                .success()
            {
                return Ok(false);
            }
        }
        Ok(true)
    }
}

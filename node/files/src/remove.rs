//! Removes directory trees. baton must delete only what it has created, so all removals go through
//! this module.
//!
//! A removal never follows a symlink below the given path, and never enters a mount: both lead to
//! files that somebody else has put there.

use std::ffi::{OsStr, OsString};
use std::fs::File;
use std::io::{self, ErrorKind};
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use rustix::fs::{AtFlags, Dir, FileType, Mode, OFlags, open, openat, statat, unlinkat};
use rustix::io::Errno;

use crate::mount;

/// Entries of a directory, split by whether a given user created them. Paths are relative to the
/// directory.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct EntriesByOwner {
    /// Topmost entries that the user created, including everything in them.
    pub owned: Vec<PathBuf>,
    /// Entries of other users. Directories that merely contain such entries are not listed.
    pub foreign: Vec<PathBuf>,
    pub mounts: Vec<PathBuf>,
}

/// Removes a file or a symlink, and never a directory. A missing path is not an error.
pub fn remove_file_if_exists(path: impl AsRef<Path>) -> io::Result<()> {
    match std::fs::remove_file(path) {
        Err(error) if error.kind() != ErrorKind::NotFound => Err(error),
        _ => Ok(()),
    }
}

/// Removes a file or a whole tree. A missing path is not an error.
///
/// # Errors
/// An entry cannot be removed. A mount point is left with its contents, and is reported after
/// everything else is removed.
pub fn tree(path: impl AsRef<Path>) -> io::Result<()> {
    let path = path.as_ref();
    let (Some(parent), Some(name)) = (path.parent(), path.file_name()) else {
        return Err(ErrorKind::InvalidInput.into());
    };
    let Some(parent) = open_directory(&Path::new(".").join(parent))? else { return Ok(()) };
    let mut sweep = Sweep::new(&parent, None, SweepMode::Remove)?;
    sweep.visit(&parent, Path::new(name), None)?;
    match sweep.entries_by_owner.mounts.first() {
        Some(mount) => Err(io::Error::other(format!(
            "{} is a mount point",
            path.with_file_name(mount).display()
        ))),
        None => Ok(()),
    }
}

/// Removes the entries that `user` created in `directory`, and returns what is left. `directory`
/// itself may be a symlink or a mount.
pub fn owned_by(directory: &Path, user: u32) -> io::Result<EntriesByOwner> {
    Ok(EntriesByOwner { owned: Vec::new(), ..sweep(directory, user, SweepMode::Remove)? })
}

/// Lists what [`owned_by`] would remove and leave, without removing anything.
pub fn list_by_owner(directory: &Path, user: u32) -> io::Result<EntriesByOwner> {
    sweep(directory, user, SweepMode::List)
}

fn sweep(directory: &Path, user: u32, mode: SweepMode) -> io::Result<EntriesByOwner> {
    let Some(root) = open_directory(directory)? else { return Ok(EntriesByOwner::default()) };
    let mut sweep = Sweep::new(&root, Some(user), mode)?;
    sweep.visit_entries(&root, Path::new(""))?;
    Ok(sweep.entries_by_owner)
}

fn open_directory(path: &Path) -> io::Result<Option<File>> {
    match open(path, OFlags::DIRECTORY | OFlags::CLOEXEC, Mode::empty()) {
        Err(Errno::NOENT) => Ok(None),
        result => Ok(Some(result?.into())),
    }
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum SweepMode {
    List,
    Remove,
}

/// Walks one tree through open directory handles, so that nobody can swap a path during the walk.
struct Sweep {
    mount_id: u64,
    /// Only this user's entries are removed. `None` removes all entries.
    user: Option<u32>,
    mode: SweepMode,
    entries_by_owner: EntriesByOwner,
}

impl Sweep {
    fn new(root: &File, user: Option<u32>, mode: SweepMode) -> io::Result<Self> {
        Ok(Self {
            mount_id: mount::id(root)?,
            user,
            mode,
            entries_by_owner: EntriesByOwner::default(),
        })
    }

    /// Returns whether all entries of the directory are removed, or would be.
    fn visit_entries(&mut self, directory: &File, path: &Path) -> io::Result<bool> {
        let mut entries = Vec::<(OsString, FileType)>::new();
        for entry in Dir::read_from(directory)? {
            let entry = entry?;
            let name = OsStr::from_bytes(entry.file_name().to_bytes());
            entries.extend(
                (name != "." && name != "..").then(|| (name.to_owned(), entry.file_type())),
            );
        }
        entries.sort_by(|(left, _), (right, _)| left.cmp(right));
        let mut all_removed = true;
        for (name, kind) in entries {
            all_removed &= self.visit(
                directory,
                &path.join(name),
                Some(kind).filter(|kind| *kind != FileType::Unknown),
            )?;
        }
        Ok(all_removed)
    }

    /// Returns whether the whole entry is removed, or would be. A missing entry counts as removed,
    /// because another process may be removing the same tree.
    fn visit(&mut self, parent: &File, path: &Path, kind: Option<FileType>) -> io::Result<bool> {
        match self.visit_existing(parent, path, kind) {
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(true),
            // A single file can be mounted, too.
            Err(error) if error.kind() == ErrorKind::ResourceBusy => {
                self.entries_by_owner.mounts.push(path.to_owned());
                Ok(false)
            }
            result => result,
        }
    }

    fn visit_existing(
        &mut self,
        parent: &File,
        path: &Path,
        kind: Option<FileType>,
    ) -> io::Result<bool> {
        let name = path.file_name().unwrap_or_default();
        let (kind, is_owned) = match (kind, self.user) {
            (Some(kind), None) => (kind, true),
            (_, user) => {
                let (stat, parent_metadata) =
                    (statat(parent, name, AtFlags::SYMLINK_NOFOLLOW)?, parent.metadata()?);
                // If the user cannot write to the parent, the user did not create the entry: an
                // admin has handed it over, such as an SSH key.
                let is_owned = |user| {
                    stat.st_uid == user
                        && (parent_metadata.uid() == user || parent_metadata.mode() & 0o022 != 0)
                };
                (FileType::from_raw_mode(stat.st_mode), user.is_none_or(is_owned))
            }
        };
        let owned_count_before = self.entries_by_owner.owned.len();
        if kind == FileType::Directory {
            let flags = OFlags::DIRECTORY | OFlags::NOFOLLOW | OFlags::CLOEXEC;
            let directory = File::from(openat(parent, name, flags, Mode::empty())?);
            if mount::id(&directory)? != self.mount_id {
                self.entries_by_owner.mounts.push(path.to_owned());
                return Ok(false);
            }
            if !self.visit_entries(&directory, path)? {
                return Ok(false);
            }
        }
        // Report a mounted file with the error that its removal would cause.
        if self.mode == SweepMode::List
            && kind == FileType::RegularFile
            && mount::is_mount_point(parent, name)
        {
            return Err(ErrorKind::ResourceBusy.into());
        }
        if !is_owned {
            self.entries_by_owner.foreign.push(path.to_owned());
            return Ok(false);
        }
        // Only the topmost entry is listed, so drop those inside it.
        self.entries_by_owner.owned.truncate(owned_count_before);
        match self.mode {
            SweepMode::List => self.entries_by_owner.owned.push(path.to_owned()),
            SweepMode::Remove if kind == FileType::Directory => {
                unlinkat(parent, name, AtFlags::REMOVEDIR)?
            }
            SweepMode::Remove => unlinkat(parent, name, AtFlags::empty())?,
        }
        Ok(true)
    }
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::os::unix::fs::symlink;

    use super::*;

    #[test]
    fn symlinks_are_removed_but_not_their_targets() {
        let top = tempfile::tempdir().unwrap();
        let [own, outside, link] = ["own", "outside", "link"].map(|name| top.path().join(name));
        fs::create_dir_all(own.join("deep")).unwrap();
        fs::create_dir(&outside).unwrap();
        fs::write(outside.join("file"), "").unwrap();
        symlink(&outside, own.join("deep/link")).unwrap();
        symlink(&outside, &link).unwrap();
        for path in [&own, &link, &own, &own.join("deep/missing")] {
            tree(path).unwrap();
        }
        assert_eq!(top.path().read_dir().unwrap().count(), 1);
        assert!(outside.join("file").exists());
    }

    #[test]
    fn only_entries_of_the_given_user_are_removed() {
        let top = tempfile::tempdir().unwrap();
        fs::create_dir_all(top.path().join(".m2/repository")).unwrap();
        fs::write(top.path().join(".m2/settings.xml"), "").unwrap();
        let user = top.path().metadata().unwrap().uid();
        let staying = owned_by(top.path(), user + 1).unwrap().foreign;
        assert_eq!(staying, [".m2/repository", ".m2/settings.xml"].map(PathBuf::from));
        assert_eq!(list_by_owner(top.path(), user).unwrap().owned, [PathBuf::from(".m2")]);
        assert_eq!(owned_by(top.path(), user).unwrap(), EntriesByOwner::default());
        assert_eq!(top.path().read_dir().unwrap().count(), 0);
    }
}

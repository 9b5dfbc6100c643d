//! Removal of trees. baton deletes only what it has created, so all removals go through this file.
//!
//! None of them follows a link below the given path, or enters a mount: both lead to files that somebody else has put there.

use std::ffi::{OsStr, OsString};
use std::fs::File;
use std::io::{self, ErrorKind};
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use rustix::fs::{AtFlags, Dir, FileType, Mode, OFlags, open, openat, statat, unlinkat};
use rustix::io::Errno;

use crate::mount;

/// Entries of a directory, split by who has made them. The paths begin at that directory.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Partition {
    /// Highest entries that the user has made, with all that is in them.
    pub made: Vec<PathBuf>,
    /// Entries of others, apart from directories that only lead to further ones.
    pub foreign: Vec<PathBuf>,
    /// Mount points.
    pub mounts: Vec<PathBuf>,
}

/// Removes whatever is at a path. A missing one is no error.
///
/// # Errors
/// An entry cannot be removed. A mount point stays with its contents, and is reported after all else is gone.
pub fn tree(path: impl AsRef<Path>) -> io::Result<()> {
    let path = path.as_ref();
    let (Some(parent), Some(name)) = (path.parent(), path.file_name()) else {
        return Err(ErrorKind::InvalidInput.into());
    };
    let Some(parent) = open_directory(&Path::new(".").join(parent))? else { return Ok(()) };
    let mut sweep = Sweep::new(&parent, None, Effect::Remove)?;
    sweep.visit(&parent, Path::new(name), None)?;
    match sweep.found.mounts.first() {
        Some(mount) => Err(io::Error::other(format!(
            "{} is a mount point",
            path.with_file_name(mount).display()
        ))),
        None => Ok(()),
    }
}

/// Removes what `user` has made in a directory, which may be a link or a mount itself. Returns what stays.
///
/// # Errors
/// An entry cannot be removed.
pub fn made_by(directory: &Path, user: u32) -> io::Result<Partition> {
    Ok(Partition { made: Vec::new(), ..sweep(directory, user, Effect::Remove)? })
}

/// Finds out what [`made_by`] would remove.
///
/// # Errors
/// An entry cannot be read.
pub fn partition(directory: &Path, user: u32) -> io::Result<Partition> {
    sweep(directory, user, Effect::List)
}

fn sweep(directory: &Path, user: u32, effect: Effect) -> io::Result<Partition> {
    let Some(top) = open_directory(directory)? else { return Ok(Partition::default()) };
    let mut sweep = Sweep::new(&top, Some(user), effect)?;
    sweep.visit_entries(&top, Path::new(""))?;
    Ok(sweep.found)
}

fn open_directory(path: &Path) -> io::Result<Option<File>> {
    match open(path, OFlags::DIRECTORY | OFlags::CLOEXEC, Mode::empty()) {
        Err(Errno::NOENT) => Ok(None),
        opened => Ok(Some(opened?.into())),
    }
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Effect {
    List,
    Remove,
}

/// Walk through one tree by open directories, so that no path can change under it.
struct Sweep {
    mount: u64,
    /// User whose entries go; `None` for those of everybody.
    user: Option<u32>,
    effect: Effect,
    found: Partition,
}

impl Sweep {
    fn new(top: &File, user: Option<u32>, effect: Effect) -> io::Result<Self> {
        Ok(Self { mount: mount::id(top)?, user, effect, found: Partition::default() })
    }

    /// Returns whether all entries of a directory go.
    fn visit_entries(&mut self, directory: &File, path: &Path) -> io::Result<bool> {
        let mut entries = Vec::<(OsString, FileType)>::new();
        for entry in Dir::read_from(directory)? {
            let entry = entry?;
            let name = OsStr::from_bytes(entry.file_name().to_bytes());
            entries.extend(
                (name != "." && name != "..").then(|| (name.to_owned(), entry.file_type())),
            );
        }
        entries.sort_by(|(one, _), (other, _)| one.cmp(other));
        let mut all_go = true;
        for (name, kind) in entries {
            all_go &= self.visit(
                directory,
                &path.join(name),
                Some(kind).filter(|kind| *kind != FileType::Unknown),
            )?;
        }
        Ok(all_go)
    }

    /// Returns whether an entry goes as a whole. Another process may be removing the same tree.
    fn visit(&mut self, parent: &File, path: &Path, kind: Option<FileType>) -> io::Result<bool> {
        match self.visit_existing(parent, path, kind) {
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(true),
            // A single file can be mounted, too.
            Err(error) if error.kind() == ErrorKind::ResourceBusy => {
                self.found.mounts.push(path.to_owned());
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
        let (kind, is_own) = match (kind, self.user) {
            (Some(kind), None) => (kind, true),
            (_, user) => {
                let (found, above) =
                    (statat(parent, name, AtFlags::SYMLINK_NOFOLLOW)?, parent.metadata()?);
                // In a directory that the user cannot write, an admin has given the entry to that user, such as a key for ssh.
                let is_own = |user| {
                    found.st_uid == user && (above.uid() == user || above.mode() & 0o022 != 0)
                };
                (FileType::from_raw_mode(found.st_mode), user.is_none_or(is_own))
            }
        };
        let made_before = self.found.made.len();
        if kind == FileType::Directory {
            let flags = OFlags::DIRECTORY | OFlags::NOFOLLOW | OFlags::CLOEXEC;
            let directory = File::from(openat(parent, name, flags, Mode::empty())?);
            if mount::id(&directory)? != self.mount {
                self.found.mounts.push(path.to_owned());
                return Ok(false);
            }
            if !self.visit_entries(&directory, path)? {
                return Ok(false);
            }
        }
        if self.effect == Effect::List
            && kind == FileType::RegularFile
            && mount::is_point(parent, name)
        {
            return Err(ErrorKind::ResourceBusy.into());
        }
        if !is_own {
            self.found.foreign.push(path.to_owned());
            return Ok(false);
        }
        self.found.made.truncate(made_before);
        match self.effect {
            Effect::List => self.found.made.push(path.to_owned()),
            Effect::Remove if kind == FileType::Directory => {
                unlinkat(parent, name, AtFlags::REMOVEDIR)?
            }
            Effect::Remove => unlinkat(parent, name, AtFlags::empty())?,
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
    fn links_go_and_their_targets_stay() {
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
    fn only_the_entries_of_the_given_user_go() {
        let top = tempfile::tempdir().unwrap();
        fs::create_dir_all(top.path().join(".m2/repository")).unwrap();
        fs::write(top.path().join(".m2/settings.xml"), "").unwrap();
        let user = top.path().metadata().unwrap().uid();
        let staying = made_by(top.path(), user + 1).unwrap().foreign;
        assert_eq!(staying, [".m2/repository", ".m2/settings.xml"].map(PathBuf::from));
        assert_eq!(partition(top.path(), user).unwrap().made, [PathBuf::from(".m2")]);
        assert_eq!(made_by(top.path(), user).unwrap(), Partition::default());
        assert_eq!(top.path().read_dir().unwrap().count(), 0);
    }
}

//! Gives each SQLite database in `persist` its own directory: `db.sqlite3` becomes a symlink to
//! `db.sqlite3.d/db.sqlite3`.
//!
//! SQLite creates its journal next to the real file. With this layout, the service needs no write
//! access to the parent directory, where it could replace another path that systemd mounts with a
//! symlink.

use std::ffi::{OsStr, OsString};
use std::fs::{self, File};
use std::io;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use baton_host::kernel::lease;
use rustix::fs::{Mode, OFlags, open};

use super::dir_ops::DirOps as _;
use super::dir_ops::{DirHandle, DirPermissions, make_directory};
use super::{GroupDirectory, fs_step};
pub(super) use baton_files::paths::is_database;
use baton_host::user::Owner;

/// Suffixes of the files that SQLite creates next to a database.
const JOURNAL_SUFFIXES: [&str; 3] = ["-journal", "-wal", "-shm"];

const DIRECTORY_SUFFIX: &str = ".d";

/// Mode bits that older versions of baton set on a database's parent directory.
const LEGACY_SHARED_BITS: u32 = 0o1070;

fn with_suffix(name: impl AsRef<OsStr>, suffix: &str) -> OsString {
    OsString::from_iter([name.as_ref(), suffix.as_ref()])
}

/// Returns whether `name` is the file `persisted_path` itself, one of its journals, or its
/// directory.
pub(super) fn belongs_to(name: &OsStr, persisted_path: &OsStr) -> bool {
    ["", DIRECTORY_SUFFIX]
        .iter()
        .chain(&JOURNAL_SUFFIXES)
        .any(|suffix| with_suffix(persisted_path, suffix) == name)
}

pub(crate) fn directory_of(persisted_path: &Path) -> PathBuf {
    with_suffix(persisted_path, DIRECTORY_SUFFIX).into()
}

/// Returns the target of the symlink that replaces a database.
pub(super) fn link_target(persisted_path: &Path) -> PathBuf {
    let name = Path::new(persisted_path.file_name().unwrap_or_default());
    directory_of(name).join(name)
}

impl GroupDirectory {
    /// Returns the databases in `persist` whose journals would be outside every `persist` path.
    pub(super) fn databases(&self) -> impl Iterator<Item = &PathBuf> {
        self.outermost_persist_paths().filter(|persisted_path| {
            is_database(persisted_path) && !self.local_files().join(persisted_path).is_dir()
        })
    }

    pub(super) fn has_own_directory(&self, persisted_path: &Path) -> bool {
        fs::read_link(self.local_files().join(persisted_path))
            .is_ok_and(|target| target == link_target(persisted_path))
    }

    /// Gives each database its own directory. Returns the databases that cannot move, because a
    /// process has them open. `owner` is the service's user.
    pub(crate) fn separate_databases(&self, owner: Option<Owner>) -> Result<Vec<PathBuf>, String> {
        let mut in_use = Vec::new();
        for persisted_path in self.databases() {
            // A symlink created by the admin points somewhere that baton must leave alone.
            if !self
                .local_files()
                .join(persisted_path)
                .symlink_metadata()
                .is_ok_and(|it| it.is_file())
            {
                continue;
            }
            let link = self.path.join(persisted_path);
            let move_result = DirHandle::open_checked(
                &self.local_files().join(persisted_path.parent().unwrap_or(persisted_path)),
            )
            .and_then(|parent| {
                move_to_own_directory(&parent, persisted_path, false)?
                    .then(|| parent.real_path())
                    .transpose()
            });
            let dir_path = match move_result {
                Ok(Some(dir_path)) => dir_path,
                Ok(None) => {
                    in_use.push(persisted_path.clone());
                    continue;
                }
                // Only warn: the database also works where it is, and a full disk must not block a
                // rollback.
                Err(error) => {
                    self.notes
                        .add(format!("{} gets no directory of its own: {error}", link.display()));
                    continue;
                }
            };
            self.notes.add(format!(
                "{} is now a link to {}, where SQLite can write its journal. A backup needs that directory",
                link.display(),
                dir_path.join(link_target(persisted_path)).display()
            ));
        }
        if let Some(owner) = owner.filter(|_| self.databases().all(|it| self.has_own_directory(it)))
        {
            self.databases()
                .try_for_each(|persisted_path| self.revoke_parent_write(persisted_path, owner))
                .map_err(self.error_context())?;
        }
        Ok(in_use)
    }

    /// Warns that these databases could not be moved.
    pub(crate) fn report_in_use(&self, databases: &[PathBuf]) {
        for persisted_path in databases {
            self.notes.add(format!(
                "{} cannot get a directory of its own while a process has it open, or on NFS. So writes need the right to write beside it. The next deployment tries again",
                self.path.join(persisted_path).display()
            ));
        }
    }

    /// Revokes the write access to a database's parent directory that older versions of baton gave
    /// to the service's group. Clears the sticky bit and the group's write bit (`0o1020`).
    fn revoke_parent_write(&self, persisted_path: &Path, owner: Owner) -> io::Result<()> {
        let parent = DirHandle::open_checked(
            &self.local_files().join(persisted_path.parent().unwrap_or(persisted_path)),
        )?;
        match parent.permissions()? {
            DirPermissions { user: 0, group, mode }
                if group == owner.group && mode & LEGACY_SHARED_BITS == LEGACY_SHARED_BITS =>
            {
                parent.set_permissions(DirPermissions { user: 0, group: 0, mode: mode & !0o1020 })
            }
            _ => Ok(()),
        }
    }
}

/// Moves a database in `parent` into its own directory. Returns `false` if a process has it open,
/// because that process would keep using the old journal. `is_new` skips this check for a database
/// that was just created.
pub(super) fn move_to_own_directory(
    parent: &DirHandle,
    persisted_path: &Path,
    is_new: bool,
) -> io::Result<bool> {
    let name = persisted_path.file_name().unwrap_or_default();
    let (old_path, dir_path) =
        (parent.join(name), parent.join(with_suffix(name, DIRECTORY_SUFFIX)));
    let file = File::from(open(
        &old_path,
        OFlags::NOFOLLOW | OFlags::NONBLOCK | OFlags::CLOEXEC,
        Mode::empty(),
    )?);
    // The kernel grants a write lease only if no other process has the file open.
    let is_closed = || is_new || lease(&file);
    if !is_closed() {
        return Ok(false);
    }
    let (metadata, target) = (file.metadata()?, link_target(persisted_path));
    let is_unused = |database_dir: &DirHandle| {
        let is_left_over = |entry: &OsString| {
            belongs_to(entry, name) && (entry != name || database_dir.join(entry).is_symlink())
        };
        database_dir.names().is_ok_and(|names| names.iter().all(is_left_over))
    };
    // A backup may have been restored over the symlink. Keep the earlier database under another
    // name.
    if dir_path.symlink_metadata().is_ok()
        && !DirHandle::open(&dir_path).is_ok_and(|it| is_unused(&it))
    {
        let mut names =
            (1..u16::MAX).map(|number| with_suffix(&dir_path, &format!(".before-{number}")));
        let backup_path = names.find(|candidate| Path::new(candidate).symlink_metadata().is_err());
        fs_step::rename(&dir_path, backup_path.ok_or(io::ErrorKind::AlreadyExists)?.as_ref())?;
    }
    make_directory(&dir_path, 0o700)?;
    let database_dir = DirHandle::open(&dir_path)?;
    let new_path = database_dir.join(name);
    // The parent's owner may have swapped in another directory meanwhile, and root must not change
    // that one's owner.
    if !is_unused(&database_dir) {
        return Err(io::ErrorKind::DirectoryNotEmpty.into());
    }
    // Give the directory the same read and write access as the file.
    let mode = metadata.mode() & 0o664 | (metadata.mode() & 0o444) >> 2;
    database_dir
        .set_permissions(DirPermissions { mode, ..DirPermissions::from_metadata(&metadata) })?;
    let journals = JOURNAL_SUFFIXES.map(|suffix| with_suffix(name, suffix));
    for journal in &journals {
        database_dir.remove_all(journal)?; // of an interrupted move
        if parent.join(journal).symlink_metadata().is_ok() {
            fs_step::hard_link(&parent.join(journal), &database_dir.join(journal))?;
        }
    }
    database_dir.remove_all(name)?;
    fs_step::symlink(&target, &new_path)?;
    database_dir.sync()?;
    if !is_closed() {
        return Ok(false);
    }
    fs_step::exchange(&old_path, &new_path)?;
    journals.iter().try_for_each(|journal| parent.remove_all(journal))?;
    database_dir.sync().map(|()| true)
}

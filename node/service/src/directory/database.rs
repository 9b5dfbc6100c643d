//! SQLite databases in `persist`. SQLite makes its journal beside the real file, so each gets a directory of its own:
//! `db.sqlite3` becomes a link to `db.sqlite3.d/db.sqlite3`. The service can then write neither the directory around it, nor a
//! link in the place of another path that systemd mounts.

use std::ffi::{OsStr, OsString};
use std::fs::{self, File};
use std::io;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use baton_host::kernel::lease;
use rustix::fs::{Mode, OFlags, open};

use super::anchor::Changes as _;
use super::anchor::{Anchor, Limits, make_directory};
use super::{Directory, step};
pub(super) use baton_files::paths::is_database;
use baton_host::user::Owner;

/// Endings that SQLite adds for the files beside a database.
const JOURNALS: [&str; 3] = ["-journal", "-wal", "-shm"];

/// Ending of the directory of a database.
const DIRECTORY: &str = ".d";

/// Bits that commit f9360787 added to the mode of the directory around a database.
const SHARED: u32 = 0o1070;

fn with(name: impl AsRef<OsStr>, ending: &str) -> OsString {
    OsString::from_iter([name.as_ref(), ending.as_ref()])
}

/// Returns whether `name` is that of a kept file, of its journal, or of its directory.
pub(super) fn belongs_to(name: &OsStr, kept: &OsStr) -> bool {
    ["", DIRECTORY].iter().chain(&JOURNALS).any(|ending| with(kept, ending) == name)
}

/// Returns the directory of a database.
pub(super) fn directory_of(kept: &Path) -> PathBuf {
    with(kept, DIRECTORY).into()
}

/// Returns the target of the link that stands in the place of a database.
pub(super) fn link_target(kept: &Path) -> PathBuf {
    let name = Path::new(kept.file_name().unwrap_or_default());
    directory_of(name).join(name)
}

impl Directory {
    /// Returns the databases in `persist` whose journals would lie outside of it.
    pub(super) fn databases(&self) -> impl Iterator<Item = &PathBuf> {
        self.outermost().filter(|kept| is_database(kept) && !self.own().join(kept).is_dir())
    }

    pub(super) fn has_own_directory(&self, kept: &Path) -> bool {
        fs::read_link(self.own().join(kept)).is_ok_and(|target| target == link_target(kept))
    }

    /// Gives each database a directory of its own. Returns those that a process has open, which cannot move. `owner` is the service's user.
    pub(crate) fn separate_databases(&self, owner: Option<Owner>) -> Result<Vec<PathBuf>, String> {
        let mut in_use = Vec::new();
        for kept in self.databases() {
            // A link of the administrator leads to a place that is not baton's business.
            if !self.own().join(kept).symlink_metadata().is_ok_and(|it| it.is_file()) {
                continue;
            }
            let link = self.path.join(kept);
            let moved =
                Anchor::reach(&self.own().join(kept.parent().unwrap_or(kept))).and_then(|parent| {
                    separate(&parent, kept, false)?.then(|| parent.real_path()).transpose()
                });
            let place = match moved {
                Ok(Some(place)) => place,
                Ok(None) => {
                    in_use.push(kept.clone());
                    continue;
                }
                // It works in its old place, too, and a full disk must not hold up a rollback.
                Err(error) => {
                    self.notes
                        .add(format!("{} gets no directory of its own: {error}", link.display()));
                    continue;
                }
            };
            self.notes.add(format!(
                "{} is now a link to {}, where SQLite can write its journal. A backup needs that directory",
                link.display(),
                place.join(link_target(kept)).display()
            ));
        }
        if let Some(owner) = owner.filter(|_| self.databases().all(|it| self.has_own_directory(it)))
        {
            self.databases()
                .try_for_each(|kept| self.close_parent(kept, owner))
                .map_err(self.failed())?;
        }
        Ok(in_use)
    }

    /// Says that these databases keep their old place.
    pub(crate) fn tell_in_use(&self, databases: &[PathBuf]) {
        for kept in databases {
            self.notes.add(format!(
                "{} cannot get a directory of its own while a process has it open, or on NFS. So writes need the right to write beside it. The next deployment tries again",
                self.path.join(kept).display()
            ));
        }
    }

    /// Takes back the right to write beside a database, which commit f9360787 gave to the service's group.
    fn close_parent(&self, kept: &Path, owner: Owner) -> io::Result<()> {
        let parent = Anchor::reach(&self.own().join(kept.parent().unwrap_or(kept)))?;
        match parent.limits()? {
            Limits { user: 0, group, mode } if group == owner.group && mode & SHARED == SHARED => {
                parent.set_limits(Limits { user: 0, group: 0, mode: mode & !0o1020 })
            }
            _ => Ok(()),
        }
    }
}

/// Moves a database of `parent` into a directory of its own, unless a process has it open: that would go on with its old journal.
/// No process knows of a database that `is_new`.
pub(super) fn separate(parent: &Anchor, kept: &Path, is_new: bool) -> io::Result<bool> {
    let name = kept.file_name().unwrap_or_default();
    let (old, place) = (parent.join(name), parent.join(with(name, DIRECTORY)));
    let file = File::from(open(
        &old,
        OFlags::NOFOLLOW | OFlags::NONBLOCK | OFlags::CLOEXEC,
        Mode::empty(),
    )?);
    let is_closed = || is_new || lease(&file);
    if !is_closed() {
        return Ok(false);
    }
    let (found, target) = (file.metadata()?, link_target(kept));
    let is_unused = |home: &Anchor| {
        let is_left_over =
            |it: &OsString| belongs_to(it, name) && (it != name || home.join(it).is_symlink());
        home.names().is_ok_and(|names| names.iter().all(is_left_over))
    };
    // A backup may have been restored over the link. The earlier database then stays beside it.
    if place.symlink_metadata().is_ok() && !Anchor::open(&place).is_ok_and(|it| is_unused(&it)) {
        let mut names = (1..u16::MAX).map(|number| with(&place, &format!(".before-{number}")));
        let free = names.find(|it| Path::new(it).symlink_metadata().is_err());
        step::rename(&place, free.ok_or(io::ErrorKind::AlreadyExists)?.as_ref())?;
    }
    make_directory(&place, 0o700)?;
    let home = Anchor::open(&place)?;
    let new = home.join(name);
    // Its owner may have put another directory there meanwhile, which root must not give away.
    if !is_unused(&home) {
        return Err(io::ErrorKind::DirectoryNotEmpty.into());
    }
    // Whoever can read or write the file can do so in its directory.
    let mode = found.mode() & 0o664 | (found.mode() & 0o444) >> 2;
    home.set_limits(Limits { mode, ..Limits::of(&found) })?;
    let journals = JOURNALS.map(|ending| with(name, ending));
    for journal in &journals {
        home.clear(journal)?; // of an interrupted move
        if parent.join(journal).symlink_metadata().is_ok() {
            step::hard_link(&parent.join(journal), &home.join(journal))?;
        }
    }
    home.clear(name)?;
    step::symlink(&target, &new)?;
    home.sync()?;
    if !is_closed() {
        return Ok(false);
    }
    step::exchange(&old, &new)?;
    journals.iter().try_for_each(|journal| parent.clear(journal))?;
    home.sync().map(|()| true)
}

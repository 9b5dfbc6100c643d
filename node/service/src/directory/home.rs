//! Home of users' files: the visible directory beside the group's, which holds nothing that baton could make again.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::io::{self, ErrorKind};
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::process::Command;

use super::anchor::Anchor;
use super::anchor::Changes as _;
use super::record::{content_of, walk};
use super::site::Site;
use super::{Directory, OWN, database, step};
use baton_api::text::named;
use baton_base::collect::CollectTree as _;

/// Name of the directory with the paths of `persist`, while the group's directory is a link.
pub(super) const FILES: &str = "files";

/// Numbers that are tried for a file whose place is taken.
const TRIES_MAX: u64 = 1_000;

/// Reason for which a file is in the home.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Reason {
    /// The file has made way for a release.
    Before,
    /// Somebody has written it into a view.
    Edited,
}

impl Reason {
    pub(super) fn name(self, number: u64) -> String {
        match self {
            Self::Before => format!("before-{number}"),
            Self::Edited => format!("edited-{number}"),
        }
    }
}

/// Paths below the group's directory, each after the directory that keeps it.
pub(super) type Kept = BTreeSet<(PathBuf, PathBuf)>;

pub(super) fn is_same_file(a: &Path, b: &Path) -> bool {
    let inode = |path: &Path| path.symlink_metadata().ok().map(|it| (it.dev(), it.ino()));
    inode(a).is_some() && inode(a) == inode(b)
}

/// Returns the numbers of the directories in `place` with files that have made way, the oldest first.
pub(super) fn numbers_before(place: &Path) -> Vec<u64> {
    let names = fs::read_dir(place).into_iter().flatten().flatten().map(|it| it.file_name());
    let numbers = names.filter_map(|it| it.to_str()?.strip_prefix("before-")?.parse().ok());
    numbers.collect_set().into_iter().collect()
}

impl Directory {
    /// Returns whether `link` leads to the paths of `persist` in the home.
    pub(super) fn leads_home(&self, link: &Path) -> bool {
        fs::read_link(link).is_ok_and(|target| target == self.home.join(FILES))
    }
}

impl Site<'_> {
    /// Opens the home, and makes it first if necessary.
    pub(super) fn home(&self) -> io::Result<Anchor> {
        self.parent.own(&self.directory.home, 0o755)
    }

    /// Opens a directory of the home. Only root may look into it, because the limits of the group's directory do not protect it.
    pub(super) fn shelf(&self, reason: Reason, number: u64) -> io::Result<Anchor> {
        self.home()?.own(&self.directory.home.join(reason.name(number)), 0o700)
    }

    /// Lets `put` give a file its `path` in the first directory from `number` on in which that is free, and returns the directory.
    /// Nothing is put if the file at `same` has that place already.
    pub(super) fn keep(
        &self,
        reason: Reason,
        number: u64,
        path: &Path,
        put: impl Fn(&Path) -> io::Result<()>,
        same: Option<&Path>,
    ) -> io::Result<PathBuf> {
        for number in number..number + TRIES_MAX {
            let parent = match self.shelf(reason, number)?.make_below(path.parent().unwrap_or(path))
            {
                Err(error) if error.kind() == ErrorKind::NotADirectory => continue,
                parent => parent?,
            };
            let to = parent.join(path.file_name().unwrap_or_default());
            match to.symlink_metadata() {
                Err(_) => put(&to)?,
                Ok(_) if same.is_some_and(|it| is_same_file(it, &to)) => {}
                Ok(_) => continue,
            }
            return Ok(self.directory.home.join(reason.name(number)));
        }
        Err(io::Error::other(format!("{} has no free place", self.directory.home.display())))
    }

    /// Moves the entry of `here` that has this `path` below the group's directory into the home.
    pub(super) fn move_aside(
        &self,
        here: &Anchor,
        path: &Path,
        number: u64,
        moved: &mut Kept,
    ) -> io::Result<()> {
        let name = Path::new(path.file_name().unwrap_or_default());
        if here.mount_points()?.iter().any(|it| it.starts_with(name)) {
            return Err(io::Error::other(format!("{} holds a mount point", path.display())));
        }
        let put = |to: &Path| match step::rename(&here.join(name), to) {
            // overlayfs cannot rename a directory of its lower layer, such as one from the image of the server.
            Err(error) if error.kind() == ErrorKind::CrossesDevices => {
                self.move_by_copy(here, name, to)
            }
            renamed => renamed,
        };
        moved.insert((self.keep(Reason::Before, number, path, put, None)?, path.to_owned()));
        Ok(())
    }

    fn move_by_copy(&self, here: &Anchor, name: &Path, to: &Path) -> io::Result<()> {
        let home = self.home()?;
        let staging = Path::new(".baton-new");
        home.clear(staging)?;
        let private = home.own(&self.directory.home.join(staging), 0o700)?;
        // `cp` has none of the daemon's open directories.
        let daemon = Path::new("/proc").join(std::process::id().to_string());
        let outside = |path: PathBuf| daemon.join(path.strip_prefix("/proc/self").unwrap_or(&path));
        let paths = [here.join(name), private.join(name)].map(outside);
        let ended = Command::new("cp").arg("-aT").args(paths).output()?;
        if !ended.status.success() {
            return Err(io::Error::other(String::from_utf8_lossy(&ended.stderr).trim().to_owned()));
        }
        let is_copied = |place: &Path, path: PathBuf| match content_of(place)?
            == content_of(&private.join(&path))?
        {
            true => Ok(()),
            false => Err(io::Error::other(format!(
                "{} was written while baton copied it",
                path.display()
            ))),
        };
        match here.below(name) {
            Ok(inner) => walk(&inner, name, &mut |place, path, _| is_copied(place, path))?,
            Err(_) => is_copied(&here.join(name), name.to_owned())?,
        }
        step::rename(&private.join(name), to)?;
        home.sync()?;
        home.clear(staging)?;
        here.clear(name)
    }

    /// Names the files that have come into the home.
    pub(super) fn tell_kept(&self, reason: Reason, kept: &Kept) {
        let mut shelves = BTreeMap::<_, Vec<_>>::new();
        kept.iter().for_each(|(shelf, path)| shelves.entry(shelf).or_default().push(path.clone()));
        for (shelf, paths) in shelves {
            let (place, shelf, paths) =
                (self.directory.path.display(), shelf.display(), named(&paths));
            self.note(match reason {
                Reason::Before => format!("these files of {place} have made way for the release, and are kept in {shelf}: {paths}"),
                Reason::Edited => format!(
                    "these files were written in {place}, outside of `persist`. They are no longer served, and are kept in {shelf}: {paths}"
                ),
            });
        }
    }

    /// Moves a path that is new in `persist` back into `parent`, if it has made way for a release before. Returns whether it has.
    pub(super) fn bring_back(&self, kept: &Path, parent: &Anchor) -> io::Result<bool> {
        let name = kept.file_name().unwrap_or_default();
        for number in numbers_before(&self.directory.home).into_iter().rev() {
            let shelf = self.shelf(Reason::Before, number)?;
            let Ok(from) = shelf.below(kept.parent().unwrap_or(kept)) else { continue };
            if from.join(name).symlink_metadata().is_ok() {
                // The journal of a database may hold its last writes. It comes first, so that no crash leaves it behind.
                let names = from.names()?.into_iter().rev();
                for name in names.filter(|it| {
                    it == name || (database::is_database(kept) && database::belongs_to(it, name))
                }) {
                    step::rename(&from.join(&name), &parent.join(&name))?;
                }
                let shelf = self.directory.home.join(Reason::Before.name(number));
                self.note(format!(
                    "{} is back in service, from {}",
                    kept.display(),
                    shelf.display()
                ));
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Moves all users' files out of the directory of the views. The paths of `persist` stay reachable at their old place, which older
    /// versions of baton and the units of tasks use.
    pub(super) fn settle_home(&self, number: u64) -> io::Result<()> {
        for earlier in numbers_before(&self.views.path()) {
            let home = self.home()?;
            let mut free = (earlier..earlier + TRIES_MAX).map(|it| Reason::Before.name(it));
            let to = free.find(|it| !home.join(it).exists()).ok_or(ErrorKind::AlreadyExists)?;
            step::rename(&self.views.join(Reason::Before.name(earlier)), &home.join(to))?;
        }
        let own = self.views.join(OWN);
        // A link there is baton's own, or that of a tool which keeps its files itself.
        if !self.directory.is_link() || own.is_symlink() {
            return Ok(());
        }
        let (mut moved, needed) = (Kept::new(), self.needed()?);
        let stripped =
            self.strip(&Anchor::open(&own)?, Path::new(""), (&needed, number), &mut moved);
        self.tell_kept(Reason::Before, &moved);
        stripped?;
        let (home, files) = (self.home()?, self.directory.home.join(FILES));
        if !self.directory.leads_home(&home.join(FILES)) {
            step::symlink(&files, &home.join(FILES))?;
        }
        step::exchange(&own, &home.join(FILES))?;
        home.sync()?;
        self.tell_moved(&files);
        Ok(())
    }

    fn tell_moved(&self, files: &Path) {
        let Directory { path, home, persist, .. } = self.directory;
        if !persist.is_empty() {
            self.note(format!(
                "the paths of `persist` are now in {}, and {} has only links to them. Let your backups follow: they need {}",
                files.display(),
                path.display(),
                home.display()
            ));
        }
        let looks_around = |kept: &&PathBuf| {
            let is_script = kept.extension().is_some_and(|it| it == "php");
            let is_small = || {
                Anchor::examine(&files.join(kept))
                    .is_ok_and(|it| it.is_file() && it.len() < 1 << 20)
            };
            let text = (is_script && is_small()).then(|| fs::read_to_string(files.join(kept)).ok());
            // WordPress has set ABSPATH before it reads its settings, which then skip that line.
            let looks = |it: &str| {
                (it.contains("__DIR__") || it.contains("__FILE__")) && !it.contains("ABSPATH")
            };
            text.flatten().is_some_and(|it| it.lines().any(looks))
        };
        let scripts = Vec::from_iter(persist.iter().filter(looks_around).cloned());
        if !scripts.is_empty() {
            self.note(format!(
                "in {}, __DIR__ and __FILE__ lead below {}, where the release's files are not",
                named(&scripts),
                files.display()
            ));
        }
    }

    /// Returns the paths of `persist`, and the places among the server's own files to which they are links.
    fn needed(&self) -> io::Result<Vec<PathBuf>> {
        let (own, persist) = (self.own()?.real_path()?, &self.directory.persist);
        let ways = persist.iter().flat_map(|kept| kept.ancestors().map(move |it| (it, kept)));
        let target = |(way, kept): (&Path, &PathBuf)| {
            let real = own.join(way).canonicalize().ok()?;
            Some(real.strip_prefix(&own).ok()?.join(kept.strip_prefix(way).ok()?))
        };
        Ok(ways.filter_map(target).chain(persist.iter().cloned()).collect())
    }

    /// Moves all that is not `needed` out of the former directory, so that no kept script finds the code of the old site beside it.
    fn strip(
        &self,
        here: &Anchor,
        parent: &Path,
        (needed, number): (&[PathBuf], u64),
        moved: &mut Kept,
    ) -> io::Result<()> {
        for name in here.names()? {
            let path = parent.join(&name);
            let is_needed = |it: &PathBuf| {
                it.parent() == Some(parent)
                    && database::belongs_to(&name, it.file_name().unwrap_or_default())
            };
            if needed.iter().any(is_needed) {
                continue;
            }
            if !needed.iter().any(|it| it.starts_with(&path)) {
                self.move_aside(here, &path, number, moved)?;
            } else if let Ok(inner) = here.below(Path::new(&name)) {
                self.strip(&inner, &path, (needed, number), moved)?;
            }
        }
        Ok(())
    }

    /// Moves the paths of `persist` from the home back among the views, from where they can take the place of the directory's link.
    pub(super) fn leave_home(&self) -> io::Result<()> {
        let (own, files) = (self.views.join(OWN), self.directory.home.join(FILES));
        if self.directory.leads_home(&own) {
            step::exchange(&own, &self.home()?.join(FILES))?;
        }
        if self.directory.leads_home(&files) {
            step::remove_file(&self.home()?.join(FILES))
        } else {
            Ok(())
        }
    }
}

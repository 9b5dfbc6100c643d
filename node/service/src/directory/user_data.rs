//! The user data directory, such as `/srv/shop.baton-data`: a visible sibling of the group's
//! directory, for the files that baton cannot recreate.
//!
//! It holds the `persist` paths in `files`, and numbered *archives*: `before-N` for files that a
//! release displaced, and `edited-N` for files that somebody wrote into a view (the copy of a
//! release that the directory shows).

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::io::{self, ErrorKind};
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::process::Command;

use super::dir_ops::{DirHandle, DirOps as _};
use super::locked::LockedDirectory;
use super::record::{read_content, walk};
use super::{GroupDirectory, LOCAL_FILES, database, fs_step};
use baton_api::text::list_paths;
use baton_base::collect::CollectTree as _;

/// Subdirectory that holds the `persist` paths while the group's directory is a symlink.
pub(super) const FILES: &str = "files";

/// How many archive numbers to try when a file's path is already taken.
const TRIES_MAX: u64 = 1_000;

/// Why a file was archived in the user data directory.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum ArchiveKind {
    /// The file was in the way of a release.
    Displaced,
    /// Somebody wrote the file into a view.
    Edited,
}

impl ArchiveKind {
    pub(super) fn name(self, number: u64) -> String {
        match self {
            Self::Displaced => format!("before-{number}"),
            Self::Edited => format!("edited-{number}"),
        }
    }
}

/// Pairs of an archive directory and a file's path relative to the group's directory.
pub(super) type ArchivedFiles = BTreeSet<(PathBuf, PathBuf)>;

pub(super) fn is_same_file(a: &Path, b: &Path) -> bool {
    let inode = |path: &Path| path.symlink_metadata().ok().map(|it| (it.dev(), it.ino()));
    inode(a).is_some() && inode(a) == inode(b)
}

/// Returns the numbers of the `before-N` archives in `location`, oldest first.
pub(super) fn displaced_archive_numbers(location: &Path) -> Vec<u64> {
    let names = fs::read_dir(location).into_iter().flatten().flatten().map(|it| it.file_name());
    let numbers = names.filter_map(|name| name.to_str()?.strip_prefix("before-")?.parse().ok());
    numbers.collect_set().into_iter().collect()
}

impl GroupDirectory {
    /// Returns whether `link` points to the `persist` paths in the user data directory.
    pub(super) fn is_user_data_link(&self, link: &Path) -> bool {
        fs::read_link(link).is_ok_and(|target| target == self.user_data.join(FILES))
    }
}

impl LockedDirectory<'_> {
    /// Opens the user data directory, creating it if needed.
    pub(super) fn open_user_data(&self) -> io::Result<DirHandle> {
        self.parent.protected_subdir(&self.directory.user_data, 0o755)
    }

    /// Opens or creates an archive. Only root may read it, because the permissions of the group's
    /// directory do not protect it.
    pub(super) fn open_archive(&self, kind: ArchiveKind, number: u64) -> io::Result<DirHandle> {
        self.open_user_data()?
            .protected_subdir(&self.directory.user_data.join(kind.name(number)), 0o700)
    }

    /// Finds the first archive from `number` on in which `path` is free, calls `put` with the
    /// destination, and returns the archive. Skips `put` if the file `source_file` is already
    /// there.
    pub(super) fn archive(
        &self,
        kind: ArchiveKind,
        number: u64,
        path: &Path,
        put: impl Fn(&Path) -> io::Result<()>,
        source_file: Option<&Path>,
    ) -> io::Result<PathBuf> {
        for number in number..number + TRIES_MAX {
            let parent =
                match self.open_archive(kind, number)?.create_subdir(path.parent().unwrap_or(path))
                {
                    Err(error) if error.kind() == ErrorKind::NotADirectory => continue,
                    parent => parent?,
                };
            let to = parent.join(path.file_name().unwrap_or_default());
            match to.symlink_metadata() {
                Err(_) => put(&to)?,
                Ok(_) if source_file.is_some_and(|it| is_same_file(it, &to)) => {}
                Ok(_) => continue,
            }
            return Ok(self.directory.user_data.join(kind.name(number)));
        }
        Err(io::Error::other(format!("{} has no free place", self.directory.user_data.display())))
    }

    /// Returns the kind of archive for entries that are in a release's way. A stable directory has had
    /// none since its first switch, so somebody has written them since.
    pub(super) fn displaced_kind(&self) -> ArchiveKind {
        let is_edit = self.directory.is_stable() && self.current().is_some_and(|it| it.number > 1);
        if is_edit { ArchiveKind::Edited } else { ArchiveKind::Displaced }
    }

    /// Moves an entry of `dir` into an archive. `path` is the entry's path relative to the group's
    /// directory.
    pub(super) fn move_aside(
        &self,
        dir: &DirHandle,
        path: &Path,
        number: u64,
        archived_files: &mut ArchivedFiles,
    ) -> io::Result<()> {
        let name = Path::new(path.file_name().unwrap_or_default());
        if dir.mount_points()?.iter().any(|it| it.starts_with(name)) {
            return Err(io::Error::other(format!("{} holds a mount point", path.display())));
        }
        let put = |to: &Path| match fs_step::rename(&dir.join(name), to) {
            // overlayfs cannot rename a directory of its lower layer, such as one from the image of
            // the server.
            Err(error) if error.kind() == ErrorKind::CrossesDevices => {
                self.move_by_copy(dir, name, to)
            }
            result => result,
        };
        archived_files.insert((
            self.archive(self.displaced_kind(), number, path, put, None)?,
            path.to_owned(),
        ));
        Ok(())
    }

    fn move_by_copy(&self, dir: &DirHandle, name: &Path, to: &Path) -> io::Result<()> {
        let user_data = self.open_user_data()?;
        let staging = Path::new(".baton-new");
        user_data.remove_all(staging)?;
        let staging_dir =
            user_data.protected_subdir(&self.directory.user_data.join(staging), 0o700)?;
        // `cp` does not inherit the daemon's directory handles, so it reaches them through
        // `/proc/<pid>`.
        let daemon_proc_dir = Path::new("/proc").join(std::process::id().to_string());
        let path_for_child =
            |path: PathBuf| daemon_proc_dir.join(path.strip_prefix("/proc/self").unwrap_or(&path));
        let paths = [dir.join(name), staging_dir.join(name)].map(path_for_child);
        let output = Command::new("cp").arg("-aT").args(paths).output()?;
        if !output.status.success() {
            return Err(io::Error::other(
                String::from_utf8_lossy(&output.stderr).trim().to_owned(),
            ));
        }
        let verify_copy = |location: &Path, path: PathBuf| match read_content(location)?
            == read_content(&staging_dir.join(&path))?
        {
            true => Ok(()),
            false => Err(io::Error::other(format!(
                "{} was written while baton copied it",
                path.display()
            ))),
        };
        match dir.open_subdir(name) {
            Ok(subdir) => {
                walk(&subdir, name, &mut |location, path, _| verify_copy(location, path))?
            }
            Err(_) => verify_copy(&dir.join(name), name.to_owned())?,
        }
        fs_step::rename(&staging_dir.join(name), to)?;
        user_data.sync()?;
        user_data.remove_all(staging)?;
        dir.remove_all(name)
    }

    /// Tells the admin which files were archived, and where.
    pub(super) fn report_archived(&self, kind: ArchiveKind, archived: &ArchivedFiles) {
        let mut archives = BTreeMap::<_, Vec<_>>::new();
        archived.iter().for_each(|(archive_dir, path)| {
            archives.entry(archive_dir).or_default().push(path.clone())
        });
        for (archive_dir, paths) in archives {
            let (location, archive_dir, paths) =
                (self.directory.path.display(), archive_dir.display(), list_paths(&paths));
            self.note(match kind {
                ArchiveKind::Displaced => format!("these files of {location} have made way for the release, and are kept in {archive_dir}: {paths}"),
                ArchiveKind::Edited => format!(
                    "these files were written in {location}, outside of `persist`. They are no longer served, and are kept in {archive_dir}: {paths}"
                ),
            });
        }
    }

    /// Moves a path that was just added to `persist` back into `parent`, if a release displaced it
    /// earlier. Returns whether it did.
    pub(super) fn restore_displaced(
        &self,
        persisted_path: &Path,
        parent: &DirHandle,
    ) -> io::Result<bool> {
        let name = persisted_path.file_name().unwrap_or_default();
        for number in displaced_archive_numbers(&self.directory.user_data).into_iter().rev() {
            let archive_dir = self.open_archive(ArchiveKind::Displaced, number)?;
            let Ok(from) =
                archive_dir.open_subdir(persisted_path.parent().unwrap_or(persisted_path))
            else {
                continue;
            };
            if from.join(name).symlink_metadata().is_ok() {
                // A database's journal may hold its latest writes. Move it first, so that a crash
                // cannot leave it behind.
                let names = from.names()?.into_iter().rev();
                for name in names.filter(|entry| {
                    entry == name
                        || (database::is_database(persisted_path)
                            && database::belongs_to(entry, name))
                }) {
                    fs_step::rename(&from.join(&name), &parent.join(&name))?;
                }
                let archive_dir =
                    self.directory.user_data.join(ArchiveKind::Displaced.name(number));
                self.note(format!(
                    "{} is back in service, from {}",
                    persisted_path.display(),
                    archive_dir.display()
                ));
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Moves all user files from the views directory to the user data directory. The `persist`
    /// paths stay reachable at their old location, which older versions of baton and task units
    /// use.
    pub(super) fn move_to_user_data(&self, number: u64) -> io::Result<()> {
        if self.directory.is_stable() {
            self.prune_earlier_files()?;
        }
        for archive_number in displaced_archive_numbers(&self.views.path()) {
            let user_data = self.open_user_data()?;
            let mut candidate_names = (archive_number..archive_number + TRIES_MAX)
                .map(|it| ArchiveKind::Displaced.name(it));
            let to = candidate_names
                .find(|it| !user_data.join(it).exists())
                .ok_or(ErrorKind::AlreadyExists)?;
            let archive = self.views.join(ArchiveKind::Displaced.name(archive_number));
            let names = DirHandle::open(&archive)?.names()?;
            match fs_step::rename(&archive, &user_data.join(&to)) {
                // A stable directory may be a mount point.
                Err(error) if error.kind() == ErrorKind::CrossesDevices => {
                    let name = ArchiveKind::Displaced.name(archive_number);
                    self.move_by_copy(&self.views, name.as_ref(), &user_data.join(&to))?
                }
                result => result?,
            }
            let archive = self.directory.user_data.join(to);
            let files = names.into_iter().map(|name| (archive.clone(), name.into()));
            self.report_archived(ArchiveKind::Displaced, &files.collect_set());
        }
        let local_dir = self.views.join(LOCAL_FILES);
        // A symlink there is either baton's, or belongs to a tool that manages its files itself.
        if !self.directory.is_link() || local_dir.is_symlink() {
            return Ok(());
        }
        let (mut archived_files, needed_paths) =
            (ArchivedFiles::new(), self.persisted_paths_and_targets()?);
        let result = self.archive_unneeded(
            &DirHandle::open(&local_dir)?,
            Path::new(""),
            (&needed_paths, number),
            &mut archived_files,
        );
        self.report_archived(ArchiveKind::Displaced, &archived_files);
        result?;
        let (user_data, files) = (self.open_user_data()?, self.directory.user_data.join(FILES));
        if !self.directory.is_user_data_link(&user_data.join(FILES)) {
            fs_step::symlink(&files, &user_data.join(FILES))?;
        }
        fs_step::exchange(&local_dir, &user_data.join(FILES))?;
        user_data.sync()?;
        self.report_moved(&files);
        Ok(())
    }

    fn report_moved(&self, files: &Path) {
        let GroupDirectory { path, user_data, persist, .. } = self.directory;
        if !persist.is_empty() {
            self.note(format!(
                "the paths of `persist` are now in {}, and {} has only links to them. Let your backups follow: they need {}",
                files.display(),
                path.display(),
                user_data.display()
            ));
        }
        let uses_script_dir = |persisted_path: &&PathBuf| {
            let is_script = persisted_path.extension().is_some_and(|it| it == "php");
            let is_small = || {
                DirHandle::metadata_checked(&files.join(persisted_path))
                    .is_ok_and(|it| it.is_file() && it.len() < 1 << 20)
            };
            let text = (is_script && is_small())
                .then(|| fs::read_to_string(files.join(persisted_path)).ok());
            // WordPress has set ABSPATH before it reads its settings, which then skip that line.
            let mentions_script_dir = |line: &str| {
                (line.contains("__DIR__") || line.contains("__FILE__")) && !line.contains("ABSPATH")
            };
            text.flatten().is_some_and(|it| it.lines().any(mentions_script_dir))
        };
        let scripts = Vec::from_iter(persist.iter().filter(uses_script_dir).cloned());
        if !scripts.is_empty() {
            self.note(format!(
                "in {}, __DIR__ and __FILE__ lead below {}, where the release's files are not",
                list_paths(&scripts),
                files.display()
            ));
        }
    }

    /// Returns the `persist` paths, plus their symlink targets within the local files.
    fn persisted_paths_and_targets(&self) -> io::Result<Vec<PathBuf>> {
        let (local_dir, persist) = (self.open_local_files()?.real_path()?, &self.directory.persist);
        let ancestors = persist.iter().flat_map(|persisted_path| {
            persisted_path.ancestors().map(move |it| (it, persisted_path))
        });
        let target = |(ancestor, persisted_path): (&Path, &PathBuf)| {
            let real_path = local_dir.join(ancestor).canonicalize().ok()?;
            Some(
                real_path
                    .strip_prefix(&local_dir)
                    .ok()?
                    .join(persisted_path.strip_prefix(ancestor).ok()?),
            )
        };
        Ok(ancestors.filter_map(target).chain(persist.iter().cloned()).collect())
    }

    /// Archives everything in the original directory that is not in `needed_paths`, so that a
    /// persistent script cannot find the old site's code next to it.
    fn archive_unneeded(
        &self,
        dir: &DirHandle,
        parent: &Path,
        (needed_paths, number): (&[PathBuf], u64),
        archived_files: &mut ArchivedFiles,
    ) -> io::Result<()> {
        for name in dir.names()? {
            let path = parent.join(&name);
            let is_needed = |needed_path: &PathBuf| {
                needed_path.parent() == Some(parent)
                    && database::belongs_to(&name, needed_path.file_name().unwrap_or_default())
            };
            if needed_paths.iter().any(is_needed) {
                continue;
            }
            if !needed_paths.iter().any(|it| it.starts_with(&path)) {
                self.move_aside(dir, &path, number, archived_files)?;
            } else if let Ok(subdir) = dir.open_subdir(Path::new(&name)) {
                self.archive_unneeded(&subdir, &path, (needed_paths, number), archived_files)?;
            }
        }
        Ok(())
    }

    /// Moves the `persist` paths from the user data directory back to the views directory. From
    /// there they can replace the group directory's symlink.
    pub(super) fn move_from_user_data(&self) -> io::Result<()> {
        let (local_dir, files) =
            (self.views.join(LOCAL_FILES), self.directory.user_data.join(FILES));
        if self.directory.is_user_data_link(&local_dir) {
            fs_step::exchange(&local_dir, &self.open_user_data()?.join(FILES))?;
        }
        if self.directory.is_user_data_link(&files) {
            fs_step::remove_file(&self.open_user_data()?.join(FILES))
        } else {
            Ok(())
        }
    }
}

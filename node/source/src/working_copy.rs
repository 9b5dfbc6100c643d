//! Lists the files of a working directory that a commit would contain, and copies them for a build.
//! The build runs in the copy, so the user's directory is never changed.

use std::collections::{BTreeMap, BTreeSet};
use std::ffi::{OsStr, OsString};
use std::fs;
use std::io;
use std::os::unix::fs::{MetadataExt as _, symlink};
use std::path::{Path, PathBuf};

use ignore::WalkBuilder;

use super::git;
use baton_base::collect::CollectTree as _;
use baton_files::access::FileAccess;
use baton_files::exclusions::{FINDER_FILE, GIT_DIR};
use baton_files::runnable::{SERVICE_FILE, load_service_file};

/// Files of a directory that git tracks, or would add.
pub(crate) struct WorkingCopy<'a> {
    directory: &'a Path,
    /// For each directory, the names of the included files and subdirectories.
    names: BTreeMap<PathBuf, BTreeSet<OsString>>,
    /// If false, the list is derived from the `.gitignore` patterns alone.
    pub(crate) is_listed_by_git: bool,
}

impl<'a> WorkingCopy<'a> {
    pub(crate) fn new(directory: &'a Path) -> io::Result<Self> {
        // The list is empty if the repository ignores the whole directory. Treat it as outside the
        // repository then.
        let git_files = git::files(directory).filter(|it| !it.is_empty());
        let is_listed_by_git = git_files.is_some();
        let files = git_files.map_or_else(|| list_by_gitignore(directory), Ok)?;
        let mut working_copy = Self { directory, names: BTreeMap::new(), is_listed_by_git };
        files.iter().for_each(|file| working_copy.add(file));
        Ok(working_copy)
    }

    fn add(&mut self, path: &Path) {
        for (parent, name) in path.ancestors().filter_map(|it| it.parent().zip(it.file_name())) {
            self.names.entry(parent.to_owned()).or_default().insert(name.to_owned());
        }
    }

    /// Adds the paths that the `baton.toml` in the subdirectory `member` names in `include`. Returns
    /// whether there are any.
    pub(crate) fn add_included(&mut self, member: &Path) -> io::Result<bool> {
        let included =
            load_service_file(&self.directory.join(member)).map_err(io::Error::other)?.include;
        for path in &included {
            for entry in WalkBuilder::new(self.directory.join(path)).standard_filters(false).build()
            {
                let entry = entry.map_err(|error| io::Error::other(format!("include: {error}")))?;
                self.add(entry.path().strip_prefix(self.directory).map_err(io::Error::other)?);
            }
        }
        Ok(!included.is_empty())
    }

    /// Calls `visit` for each entry, with whether the working copy includes it. Enters only
    /// included directories, and follows no symlinks.
    fn walk(
        &self,
        mut visit: impl FnMut(&Path, fs::FileType, bool) -> io::Result<()>,
    ) -> io::Result<()> {
        let mut pending = vec![PathBuf::new()];
        while let Some(parent) = pending.pop() {
            let (directory, no_names) = (self.directory.join(&parent), BTreeSet::new());
            let included_names = self.names.get(&parent).unwrap_or(&no_names);
            let mut entries = fs::read_dir(&directory)?
                .map(|entry| entry.and_then(|it| Ok((it.file_name(), it.file_type()?))))
                .collect::<io::Result<_>>()?;
            let inode = |name: &OsStr| Some(directory.join(name).symlink_metadata().ok()?.ino());
            use_git_spelling(&mut entries, included_names, inode).map_err(|[one, other]| {
                io::Error::other(format!(
                    "git has both {} and {}, which are one name on this file system. Rename one of them: git mv",
                    parent.join(one).display(),
                    parent.join(other).display()
                ))
            })?;
            for (name, kind) in entries {
                if name == GIT_DIR || name == FINDER_FILE {
                    continue;
                }
                let (path, is_included) = (parent.join(&name), included_names.contains(&name));
                visit(&path, kind, is_included)?;
                pending.extend((is_included && kind.is_dir()).then_some(path));
            }
        }
        Ok(())
    }

    /// Returns the outermost paths that git ignores, sorted, each with whether it is a directory.
    pub(crate) fn ignored_paths(&self) -> io::Result<Vec<(PathBuf, bool)>> {
        let mut paths = BTreeSet::new();
        self.walk(|path, kind, is_included| {
            // git lists no empty directory, although it does not ignore one.
            let is_empty =
                || fs::read_dir(self.directory.join(path)).is_ok_and(|mut it| it.next().is_none());
            paths.extend((!is_included && !is_empty()).then(|| (path.to_owned(), kind.is_dir())));
            Ok(())
        })?;
        Ok(paths.into_iter().collect())
    }

    /// Returns the paths inside the directory to which its included links lead.
    pub(crate) fn link_targets(&self) -> io::Result<Vec<PathBuf>> {
        let mut targets = Vec::new();
        self.walk(|path, kind, is_included| {
            let target = (is_included && kind.is_symlink())
                .then(|| self.directory.join(path).canonicalize());
            targets.extend(
                target.and_then(|it| Some(it.ok()?.strip_prefix(self.directory).ok()?.to_owned())),
            );
            Ok(())
        })?;
        Ok(targets)
    }

    /// Copies the files into the new directory `to`, where the file `definition` becomes
    /// `baton.toml`.
    ///
    /// Ignored files are left out, because a virtual environment or `node_modules` from another
    /// machine would mislead the build.
    pub(super) fn copy(&self, to: &Path, definition: &Path) -> io::Result<()> {
        FileAccess::Public.create_new_directory(to)?;
        self.walk(|path, kind, is_included| match (self.directory.join(path), to.join(path)) {
            _ if !is_included || path == definition || path == Path::new(SERVICE_FILE) => Ok(()),
            (_, to) if kind.is_dir() => FileAccess::Public.create_new_directory(to),
            (from, to) if kind.is_symlink() => symlink(fs::read_link(from)?, to),
            (from, to) if kind.is_file() => {
                baton_files::walk::check_file(&from, &from.metadata()?)
                    .map_err(io::Error::other)?;
                fs::copy(from, to).map(drop)
            }
            _ => Ok(()), // git has no sockets or pipes either
        })?;
        fs::copy(self.directory.join(definition), to.join(SERVICE_FILE)).map(drop)
    }
}

/// Renames `entries` to the spelling that git has for them.
///
/// On macOS, `Logo.png` also opens `logo.png`, and a composed `é` also opens a decomposed one. A
/// checkout on Linux has git's spelling, so the build must get it too.
///
/// # Errors
/// Returns two names that git lists for the same entry.
fn use_git_spelling<T>(
    entries: &mut BTreeMap<OsString, T>,
    git_names: &BTreeSet<OsString>,
    inode: impl Fn(&OsStr) -> Option<u64>,
) -> Result<(), [OsString; 2]> {
    let unmatched_names = git_names.iter().filter(|it| !entries.contains_key(*it));
    let unmatched_names = Vec::from_iter(unmatched_names.filter_map(|it| Some((inode(it)?, it))));
    if unmatched_names.is_empty() {
        return Ok(());
    }
    let mut names_by_inode =
        entries.keys().filter_map(|it| Some((inode(it)?, it.clone()))).collect_map();
    for (inode, name) in unmatched_names {
        let Some(disk_name) = names_by_inode.insert(inode, name.clone()) else { continue };
        if git_names.contains(&disk_name) {
            return Err([disk_name, name.clone()]);
        }
        let entry = entries.remove(&disk_name);
        entries.extend(entry.map(|it| (name.clone(), it)));
    }
    Ok(())
}

/// Returns the paths that no `.gitignore` matches. Inside a repository, the ignore files of parent
/// directories also apply.
fn list_by_gitignore(directory: &Path) -> io::Result<Vec<PathBuf>> {
    let is_in_repository = git::is_unreadable_repository(directory);
    let mut walk = WalkBuilder::new(directory);
    walk.standard_filters(false)
        .git_ignore(true)
        .require_git(is_in_repository)
        .parents(is_in_repository)
        .git_exclude(is_in_repository);
    let entries = walk.filter_entry(|entry| entry.file_name() != GIT_DIR).build();
    let relative_path = |entry: ignore::DirEntry| {
        entry.path().strip_prefix(directory).map(Path::to_owned).map_err(io::Error::other)
    };
    entries.map(|entry| relative_path(entry.map_err(io::Error::other)?)).collect()
}

#[cfg(test)]
mod tests {
    use std::process::Command;

    use super::*;

    #[test]
    fn build_gets_git_spelling_on_case_insensitive_file_system() {
        let stored = ["cafe\u{301}", "ignored", "logo.png"];
        let inode = |name: &OsStr| {
            let folded = name.to_str()?.to_lowercase().replace('é', "e\u{301}");
            stored.iter().position(|it| *it == folded).map(|it| it as u64)
        };
        let respelled = |listed: &[&str]| {
            let mut entries = stored.map(|it| (it.into(), ())).into();
            use_git_spelling(&mut entries, &listed.iter().map(OsString::from).collect(), inode)
                .map(|()| Vec::from_iter(entries.into_keys()))
        };
        assert_eq!(
            respelled(&["Logo.png", "café", "deleted"]).unwrap(),
            ["Logo.png", "café", "ignored"]
        );
        assert_eq!(respelled(&["Logo.png", "logo.png"]).unwrap_err(), ["logo.png", "Logo.png"]);
    }

    #[test]
    fn build_gets_tracked_and_untracked_files_but_not_ignored_ones() {
        let root = tempfile::tempdir().unwrap();
        let shell = |script: &str| {
            let output =
                Command::new("sh").args(["-ec", script]).current_dir(&root).output().unwrap();
            assert!(output.status.success(), "{output:?}");
            String::from_utf8(output.stdout).unwrap()
        };
        shell(
            "git init -q repo; cd repo; printf '*.key\nlib/\n' >.gitignore; echo notes >>.git/info/exclude; mkdir -p site/lib site/old; cd site
            touch .DS_Store baton.toml secret.key notes lib/app.js lib/other.js old/passwd; git add -f baton.toml lib/app.js old ../.gitignore
            git -c user.name=ann -c user.email=ann@shop.example commit -qm first",
        );
        let site = root.path().join("repo/site");
        assert!(!git::has_untracked(&site));
        shell("cd repo/site; touch new.html; rm -r old; ln -s /etc old");
        assert!(git::has_untracked(&site));
        WorkingCopy::new(&site)
            .unwrap()
            .copy(&root.path().join("copy"), SERVICE_FILE.as_ref())
            .unwrap();
        assert_eq!(
            shell("cd copy; find . ! -type d | sort | xargs"),
            "./baton.toml ./lib/app.js ./new.html ./old\n"
        );
    }
}

//! Caches the installed runtimes and dependencies of a group from one build to the next.
//!
//! The *original* is the directory in which they were installed. No build sees it again. Instead,
//! each build borrows a *spare* copy, which takes only a few renames. Whatever a build adds,
//! changes or deletes there is restored from the original, so the next build starts as after a
//! fresh installation. All other files keep their stamps, so packing does not read them again.
//!
//! A *top* is a file or directory that is moved as a whole, such as `node_modules`.
//!
//! All of this runs as root, while no process of the build is left, and follows no link.

use std::collections::{BTreeMap, HashMap, HashSet};
use std::ffi::{OsStr, OsString};
use std::fs::{self, Metadata};
use std::io::{self, ErrorKind};
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::process::Command;

use baton_base::codec;
use baton_base::id::{BootId, GroupName};
use serde::{Deserialize, Serialize};

use baton_files::access::FileAccess;
use baton_files::parallel;
use baton_files::paths::INSTALLED_TOOLS_DIR;
use baton_files::remove::tree as remove;
use baton_files::stamp::FileStamp;
use baton_host::{clock, kernel};

/// Names of the entries in a group's cache directory.
const ORIGINAL: &str = "original";
const KEY: &str = "key";
const SPARE: &str = "spare";
const MARKS: &str = "marks";
const TRASH: &str = "trash";

/// Number of paths in one call of `cp`.
const COPY_BATCH_SIZE: usize = 256;

/// State of an entry right after it was copied from the original. A different state means that a
/// build has changed it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
enum EntryState {
    Directory { mode: u32 },
    Other(FileStamp),
}

impl EntryState {
    fn from_metadata(metadata: &Metadata) -> Self {
        if metadata.is_dir() {
            Self::Directory { mode: metadata.mode() }
        } else {
            Self::Other(FileStamp::from_metadata(metadata))
        }
    }
}

/// States of a top and of all entries below it, by their paths in the project.
type EntryStates = HashMap<OsString, EntryState>;

/// The cache directory of one group. Only root can enter it.
pub(super) struct InstallCache(pub PathBuf);

/// The spare copy, while a build has borrowed it.
pub(super) struct InstallLoan {
    spare: PathBuf,
    checkout: PathBuf,
    tops: BTreeMap<OsString, EntryStates>,
}

/// Returns the cache directory of a group, and creates it if necessary.
pub(super) fn ensure_directory(group: &GroupName) -> io::Result<PathBuf> {
    let directory = Path::new(INSTALLED_TOOLS_DIR).join(group.as_str());
    FileAccess::Private.ensure_directory(INSTALLED_TOOLS_DIR)?;
    FileAccess::Private.ensure_directory(&directory).map(|()| directory)
}

impl InstallCache {
    /// Returns whether the original is complete, and was made from the inputs that `key`
    /// identifies.
    pub(super) fn has(&self, key: &str) -> bool {
        fs::read_to_string(self.0.join(KEY)).is_ok_and(|it| it == self.with_count(key))
    }

    /// Appends the number of the original's entries to a key, because an admin or an age-based
    /// cleanup may have deleted some.
    fn with_count(&self, key: &str) -> String {
        let counts = parallel::walk_breadth_first(self.0.join(ORIGINAL), |directory| {
            let mut entries = fs::read_dir(directory)?.collect::<io::Result<Vec<_>>>()?;
            let count = entries.len();
            entries.retain(|entry| entry.file_type().is_ok_and(|kind| kind.is_dir()));
            io::Result::Ok((entries.iter().map(fs::DirEntry::path).collect(), count))
        });
        format!("{key} {}", counts.map_or(0, |counts| 1 + counts.iter().sum::<usize>()))
    }

    /// Deletes the spare copy. The original stays, in case the next installation fails.
    pub(super) fn drop_spare(&self) -> io::Result<()> {
        [MARKS, SPARE].iter().try_for_each(|name| remove(self.0.join(name)))
    }

    /// Forces the next build to install again.
    pub(super) fn invalidate(&self) -> io::Result<()> {
        remove(self.0.join(KEY))
    }

    /// Deletes both copies.
    pub(super) fn clear(&self) -> io::Result<()> {
        [KEY, MARKS, SPARE, ORIGINAL].iter().try_for_each(|name| remove(self.0.join(name)))
    }

    /// Stores the finished installation in `installation` as the original. Call
    /// [`Self::drop_spare`] first.
    pub(super) fn put(&self, installation: &Path, key: &str) -> io::Result<()> {
        remove(self.0.join(KEY))?;
        fs::File::open(&self.0)?.sync_all()?;
        remove(self.0.join(ORIGINAL))?;
        fs::rename(installation, self.0.join(ORIGINAL))?;
        kernel::sync_file_system(&fs::File::open(&self.0)?)?;
        FileAccess::Private.write(self.0.join(KEY), self.with_count(key))
    }

    /// Adds the installed files to the sources in `checkout`. They replace any of the same names.
    pub(super) fn lend(&self, checkout: &Path) -> io::Result<InstallLoan> {
        let (original, boot) = (self.0.join(ORIGINAL), clock::boot_id()?);
        let stored = fs::read(self.0.join(MARKS)).ok();
        let stored = stored.and_then(|bytes| {
            codec::decode_large::<(BootId, BTreeMap<OsString, EntryStates>)>(&bytes).ok()
        });
        // The spare copy is never synced to disk, so it cannot be trusted after a reboot.
        let mut earlier = stored
            .filter(|(stored_boot, _)| *stored_boot == boot)
            .map(|(_, it)| it)
            .unwrap_or_default();
        let mut loan = InstallLoan {
            spare: self.0.join(SPARE),
            checkout: checkout.canonicalize()?,
            tops: BTreeMap::new(),
        };
        for top in tops(&original, checkout)? {
            let mut marks = earlier.remove(&top).unwrap_or_default();
            remove(checkout.join(&top))?;
            // Without a spare copy on this file system, everything is missing.
            let _ = fs::rename(loan.spare_path(&top), checkout.join(&top));
            let intact = prune(checkout, &top, &marks)?;
            let missing = missing(&top, &marks, intact);
            copy(&original, checkout, &missing)?;
            for path in missing {
                marks.extend(walk(checkout, &path, |path, metadata| {
                    Ok((Some((path.to_owned(), EntryState::from_metadata(metadata))), true))
                })?);
            }
            loan.tops.insert(top, marks);
        }
        remove(&loan.spare)?;
        Ok(loan)
    }
}

impl InstallLoan {
    fn spare_path(&self, top: &OsStr) -> PathBuf {
        self.spare.join(blake3::hash(top.as_encoded_bytes()).to_hex().as_str())
    }

    /// Moves a top from `directory` back into the spare copy, without anything that this build has
    /// written. `directory` is the checkout, or the tree to which the top has moved.
    pub(super) fn take_back(&self, top: &OsStr, directory: &Path) -> io::Result<()> {
        let Some(marks) = self.tops.get(top).filter(|_| is_inside(directory, top)) else {
            return Ok(());
        };
        if prune(directory, top, marks)?.is_empty() {
            return Ok(());
        }
        FileAccess::Private.ensure_directory(&self.spare)?;
        fs::rename(directory.join(top), self.spare_path(top))
    }

    /// Takes back all tops that are still in the checkout, and stores their states. If this is
    /// skipped, the next build only copies more.
    pub(super) fn end(&self) -> io::Result<()> {
        let marks = codec::encode(&(clock::boot_id()?, &self.tops));
        FileAccess::Private.write(self.spare.with_file_name(MARKS), marks)?;
        self.tops.keys().try_for_each(|top| self.take_back(top, &self.checkout))
    }
}

/// Returns whether all parents of `path` below `directory` are real directories, and not links.
pub(super) fn is_inside(directory: &Path, path: impl AsRef<Path>) -> bool {
    path.as_ref().ancestors().skip(1).all(|it| is_directory(&directory.join(it)))
}

pub(super) fn is_directory(path: &Path) -> bool {
    path.symlink_metadata().is_ok_and(|it| it.is_dir())
}

/// Returns the outermost entries of the original that are not directories in both the original and
/// the checkout.
fn tops(original: &Path, checkout: &Path) -> io::Result<Vec<OsString>> {
    walk(original, OsStr::new(""), |path, metadata| {
        // Stale packages from a laptop would hide those of the lock file.
        let is_shared = metadata.is_dir()
            && !Path::new(path).ends_with("node_modules")
            && is_directory(&checkout.join(path));
        Ok(((!is_shared).then(|| path.to_owned()), is_shared))
    })
}

/// Deletes the entries of a top that differ from their recorded state, and returns the intact ones.
fn prune(directory: &Path, top: &OsStr, marks: &EntryStates) -> io::Result<Vec<OsString>> {
    walk(directory, top, |path, metadata| {
        match marks.get(path) == Some(&EntryState::from_metadata(metadata)) {
            true => Ok((Some(path.to_owned()), true)),
            false => remove(directory.join(path)).map(|()| (None, false)),
        }
    })
}

/// Returns the outermost entries of a top that are not `intact`.
fn missing(top: &OsStr, marks: &EntryStates, intact: Vec<OsString>) -> Vec<OsString> {
    if intact.is_empty() {
        return vec![top.to_owned()];
    } else if intact.len() == marks.len() {
        return Vec::new();
    }
    let intact: HashSet<_> = intact.into_iter().collect();
    let has_parent = |path: &OsString| {
        Path::new(path).parent().is_some_and(|it| intact.contains(it.as_os_str()))
    };
    marks.keys().filter(|it| !intact.contains(*it) && has_parent(it)).cloned().collect()
}

/// Walks `top`, if it exists, on several threads. `visit` returns its result for an entry, and
/// whether to descend into it.
fn walk<T: Send>(
    directory: &Path,
    top: &OsStr,
    visit: impl Fn(&OsStr, &Metadata) -> io::Result<(Option<T>, bool)> + Sync,
) -> io::Result<Vec<T>> {
    let metadata = match directory.join(top).symlink_metadata() {
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(Vec::new()),
        metadata => metadata?,
    };
    let results =
        parallel::walk_breadth_first((PathBuf::from(top), metadata), |(path, metadata)| {
            let ((result, descends), mut children) =
                (visit(path.as_os_str(), metadata)?, Vec::new());
            if descends && metadata.is_dir() {
                for entry in fs::read_dir(directory.join(path))? {
                    let entry = entry?;
                    children.push((path.join(entry.file_name()), entry.metadata()?));
                }
            }
            io::Result::Ok((children, result))
        })?;
    Ok(results.into_iter().flatten().collect())
}

/// Copies `paths` from one directory to the same relative paths in another, with their owners,
/// modes and times.
pub(super) fn copy(from: &Path, to: &Path, paths: &[impl AsRef<OsStr>]) -> io::Result<()> {
    for batch in paths.chunks(COPY_BATCH_SIZE) {
        let mut cp = Command::new("cp");
        // With hard links, the deletion of one name would change the stamp of the other.
        cp.args([
            "-RP",
            "--preserve=mode,ownership,timestamps",
            "--reflink=auto",
            "--parents",
            "--",
        ]);
        let output = cp.args(batch).arg(to).current_dir(from).output()?;
        if !output.status.success() {
            let stderr = String::from_utf8_lossy(&output.stderr);
            return Err(io::Error::other(stderr.lines().next().unwrap_or("cp was killed")));
        }
    }
    Ok(())
}

/// Removes `path` atomically, by first moving it to the trash in the group's `directory`. A tool
/// would trust what an interrupted deletion leaves behind.
pub(super) fn discard(directory: &Path, path: &Path) -> io::Result<()> {
    let trash = directory.join(TRASH);
    remove(&trash)?;
    remove(if fs::rename(path, &trash).is_ok() { &trash } else { path })
}

#[cfg(test)]
pub(super) mod tests {
    use proptest::prelude::*;
    use proptest::sample::select;

    use super::*;

    const SOURCES: &str = "mkdir vendor; echo own >vendor/own; echo lock >lock";
    const INSTALL: &str = "mkdir -p modules/a/deep modules/b modules/still vendor/gems; ln -s a/file modules/link; echo newer >lock
        for name in modules/a/file modules/a/deep/file modules/b/file modules/still/file vendor/gems/file; do echo $name >$name; done";
    const LISTING: &str = "find . -mindepth 1 -printf '%p %y %m %l\\n' | sort; grep -r '' . | sort";

    const BUILDS: [&str; 12] = [
        "true",
        "echo secret >>modules/a/file",
        "sleep 0.02; cp -p modules/b/file modules/a/file",
        "mkdir modules/.cache; echo secret >modules/.cache/x",
        "rm -r modules/a",
        "rm modules/a/deep/file",
        "mv modules/a x; mv modules/b modules/a; mv x modules/b",
        "chmod 700 modules/b",
        "ln -sfn b/file modules/link",
        "rm -r modules/b; ln -s ../../outside modules/b",
        "rm -r vendor; ln -s ../outside vendor",
        "echo secret >lock",
    ];

    pub fn run(directory: &Path, script: &str) -> String {
        fs::create_dir_all(directory).unwrap();
        let output =
            Command::new("sh").args(["-ec", script]).current_dir(directory).output().unwrap();
        assert!(output.status.success(), "{script}: {output:?}");
        String::from_utf8(output.stdout).unwrap()
    }

    #[test]
    fn installation_with_a_missing_file_is_invalid() {
        let root = tempfile::tempdir().unwrap();
        let (installed, made) = (InstallCache(root.path().to_owned()), root.path().join("new"));
        run(&made, INSTALL);
        installed.put(&made, "key").unwrap();
        assert!(installed.has("key") && !installed.has("other"));
        run(&root.path().join(ORIGINAL), "rm modules/a/deep/file");
        assert!(!installed.has("key"));
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(16))]

        #[test]
        fn each_build_starts_clean_whatever_earlier_builds_did(
            builds in prop::collection::vec((select(&BUILDS[..]), prop::bool::weighted(0.8)), 5),
        ) {
            let root = tempfile::tempdir().unwrap();
            let [kept, checkout, clean, outside] = ["kept", "checkout", "clean", "outside"].map(|it| root.path().join(it));
            let wanted = run(&clean, &format!("{SOURCES}; {INSTALL}; {LISTING}"));
            run(&outside, "mkdir gems; touch file gems/file");
            run(&kept.join(ORIGINAL), INSTALL);
            let (installed, mut last) = (InstallCache(kept.clone()), None);
            for (build, ends_well) in builds {
                run(&checkout, SOURCES);
                let loan = installed.lend(&checkout).unwrap();
                prop_assert_eq!(&run(&checkout, LISTING), &wanted);
                let stamp = FileStamp::from_metadata(&checkout.join("modules/still/file").metadata().unwrap());
                prop_assert!(last.is_none_or(|it| it == stamp), "an untouched file was copied again");
                run(&checkout, build);
                last = ends_well.then(|| loan.end().unwrap()).map(|()| stamp);
                remove(&checkout).unwrap();
                run(&kept, "test -e ../outside/file; test -e ../outside/gems/file; ! grep -r secret .");
            }
        }
    }
}

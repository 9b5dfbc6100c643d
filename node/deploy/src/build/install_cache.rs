//! Caches the installed runtimes and dependencies of a group from one build to the next.
//!
//! The cache has two copies. The *original* is the directory in which they were installed, and no
//! build sees it again. Each build borrows the *spare* copy, which takes only a few renames.
//! Whatever a build adds, changes or deletes there is restored from the original, so the next build
//! starts as after a fresh installation. All other files keep their stamps (the metadata by which
//! packing recognizes an unchanged file), so packing does not read them again.
//!
//! A *movable root* is a file or directory that is moved as a whole, such as `node_modules`.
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
const ORIGINAL_DIR: &str = "original";
const KEY_FILE: &str = "key";
const SPARE_DIR: &str = "spare";
const STATES_FILE: &str = "marks";
const TRASH_DIR: &str = "trash";

/// Number of paths in one call of `cp`.
const COPY_BATCH_SIZE: usize = 256;

/// State of an entry right after it was copied from the original. A different state means that a
/// build has changed it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
enum EntryState {
    Directory {
        mode: u32,
    },
    /// A file or a link.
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

/// States of a movable root and of all entries below it, by their paths in the project.
type EntryStates = HashMap<OsString, EntryState>;

/// The cache directory of one group. Only root can enter it.
pub(super) struct InstallCache(pub PathBuf);

/// The spare copy, while a build has borrowed it.
pub(super) struct InstallLoan {
    spare_dir: PathBuf,
    checkout: PathBuf,
    states_by_root: BTreeMap<OsString, EntryStates>,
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
    pub(super) fn is_valid_for(&self, key: &str) -> bool {
        fs::read_to_string(self.0.join(KEY_FILE))
            .is_ok_and(|it| it == self.key_with_entry_count(key))
    }

    /// Appends the number of the original's entries to a key. The key then no longer matches if an
    /// admin or an age-based cleanup has deleted some of them.
    fn key_with_entry_count(&self, key: &str) -> String {
        let counts = parallel::walk_breadth_first(self.0.join(ORIGINAL_DIR), |directory| {
            let mut entries = fs::read_dir(directory)?.collect::<io::Result<Vec<_>>>()?;
            let count = entries.len();
            entries.retain(|entry| entry.file_type().is_ok_and(|kind| kind.is_dir()));
            io::Result::Ok((entries.iter().map(fs::DirEntry::path).collect(), count))
        });
        format!("{key} {}", counts.map_or(0, |counts| 1 + counts.iter().sum::<usize>()))
    }

    /// Deletes the spare copy. The original stays, in case the next installation fails.
    pub(super) fn drop_spare(&self) -> io::Result<()> {
        [STATES_FILE, SPARE_DIR].iter().try_for_each(|name| remove(self.0.join(name)))
    }

    /// Forces the next build to install again.
    pub(super) fn invalidate(&self) -> io::Result<()> {
        remove(self.0.join(KEY_FILE))
    }

    /// Deletes both copies.
    pub(super) fn clear(&self) -> io::Result<()> {
        [KEY_FILE, STATES_FILE, SPARE_DIR, ORIGINAL_DIR]
            .iter()
            .try_for_each(|name| remove(self.0.join(name)))
    }

    /// Stores the finished installation in `installation` as the original. Call
    /// [`Self::drop_spare`] first.
    pub(super) fn store_original(&self, installation: &Path, key: &str) -> io::Result<()> {
        // Remove the key first and write it last, so that a crash never leaves a valid key beside
        // an incomplete original.
        remove(self.0.join(KEY_FILE))?;
        fs::File::open(&self.0)?.sync_all()?;
        remove(self.0.join(ORIGINAL_DIR))?;
        fs::rename(installation, self.0.join(ORIGINAL_DIR))?;
        kernel::sync_file_system(&fs::File::open(&self.0)?)?;
        FileAccess::Private.write(self.0.join(KEY_FILE), self.key_with_entry_count(key))
    }

    /// Adds the installed files to the sources in `checkout`. They replace any of the same names.
    pub(super) fn lend(&self, checkout: &Path) -> io::Result<InstallLoan> {
        let (original, current_boot) = (self.0.join(ORIGINAL_DIR), clock::boot_id()?);
        let stored_bytes = fs::read(self.0.join(STATES_FILE)).ok();
        let stored_states = stored_bytes.and_then(|bytes| {
            codec::decode_large::<(BootId, BTreeMap<OsString, EntryStates>)>(&bytes).ok()
        });
        // The spare copy is never synced to disk, so it cannot be trusted after a reboot.
        let mut previous_states = stored_states
            .filter(|(stored_boot, _)| *stored_boot == current_boot)
            .map(|(_, states_by_root)| states_by_root)
            .unwrap_or_default();
        let mut loan = InstallLoan {
            spare_dir: self.0.join(SPARE_DIR),
            checkout: checkout.canonicalize()?,
            states_by_root: BTreeMap::new(),
        };
        for movable_root in movable_roots(&original, checkout)? {
            let mut states = previous_states.remove(&movable_root).unwrap_or_default();
            remove(checkout.join(&movable_root))?;
            // This fails if there is no spare copy on this file system. Everything is then copied
            // from the original below.
            let _ = fs::rename(loan.spare_path(&movable_root), checkout.join(&movable_root));
            let intact_paths = remove_changed_entries(checkout, &movable_root, &states)?;
            let paths_to_copy = missing_entries(&movable_root, &states, intact_paths);
            copy(&original, checkout, &paths_to_copy)?;
            for path in paths_to_copy {
                states.extend(walk(checkout, &path, |path, metadata| {
                    Ok((Some((path.to_owned(), EntryState::from_metadata(metadata))), true))
                })?);
            }
            loan.states_by_root.insert(movable_root, states);
        }
        remove(&loan.spare_dir)?;
        Ok(loan)
    }
}

impl InstallLoan {
    fn spare_path(&self, movable_root: &OsStr) -> PathBuf {
        self.spare_dir.join(blake3::hash(movable_root.as_encoded_bytes()).to_hex().as_str())
    }

    /// Moves a movable root from `directory` back into the spare copy, without anything that this
    /// build has written. `directory` is the checkout, or the tree to which the root has been
    /// moved.
    pub(super) fn take_back(&self, movable_root: &OsStr, directory: &Path) -> io::Result<()> {
        let Some(states) =
            self.states_by_root.get(movable_root).filter(|_| is_inside(directory, movable_root))
        else {
            return Ok(());
        };
        if remove_changed_entries(directory, movable_root, states)?.is_empty() {
            return Ok(());
        }
        FileAccess::Private.ensure_directory(&self.spare_dir)?;
        fs::rename(directory.join(movable_root), self.spare_path(movable_root))
    }

    /// Takes back all movable roots that are still in the checkout, and stores their states. If
    /// this is skipped, the next build only copies more.
    pub(super) fn end(&self) -> io::Result<()> {
        let states = codec::encode(&(clock::boot_id()?, &self.states_by_root));
        FileAccess::Private.write(self.spare_dir.with_file_name(STATES_FILE), states)?;
        self.states_by_root
            .keys()
            .try_for_each(|movable_root| self.take_back(movable_root, &self.checkout))
    }
}

/// Returns whether all parents of `path` below `directory` are real directories, and not links.
pub(super) fn is_inside(directory: &Path, path: impl AsRef<Path>) -> bool {
    path.as_ref().ancestors().skip(1).all(|it| is_directory(&directory.join(it)))
}

pub(super) fn is_directory(path: &Path) -> bool {
    path.symlink_metadata().is_ok_and(|it| it.is_dir())
}

/// Returns the movable roots: the outermost entries of the original that can replace their
/// counterpart in the checkout. A directory that exists in both is merged instead, so its entries
/// are examined in turn.
fn movable_roots(original: &Path, checkout: &Path) -> io::Result<Vec<OsString>> {
    walk(original, OsStr::new(""), |path, metadata| {
        // `node_modules` is always replaced as a whole. Otherwise stale packages that were uploaded
        // from a laptop would hide those of the lock file.
        let is_merged_directory = metadata.is_dir()
            && !Path::new(path).ends_with("node_modules")
            && is_directory(&checkout.join(path));
        Ok(((!is_merged_directory).then(|| path.to_owned()), is_merged_directory))
    })
}

/// Deletes the entries below a movable root that differ from their recorded state, and returns the
/// intact ones.
fn remove_changed_entries(
    directory: &Path,
    movable_root: &OsStr,
    states: &EntryStates,
) -> io::Result<Vec<OsString>> {
    walk(directory, movable_root, |path, metadata| {
        match states.get(path) == Some(&EntryState::from_metadata(metadata)) {
            true => Ok((Some(path.to_owned()), true)),
            false => remove(directory.join(path)).map(|()| (None, false)),
        }
    })
}

/// Returns the outermost entries of a movable root that are not in `intact_paths`.
fn missing_entries(
    movable_root: &OsStr,
    states: &EntryStates,
    intact_paths: Vec<OsString>,
) -> Vec<OsString> {
    if intact_paths.is_empty() {
        return vec![movable_root.to_owned()];
    } else if intact_paths.len() == states.len() {
        return Vec::new();
    }
    let intact_set: HashSet<_> = intact_paths.into_iter().collect();
    let has_intact_parent = |path: &OsString| {
        Path::new(path).parent().is_some_and(|it| intact_set.contains(it.as_os_str()))
    };
    states
        .keys()
        .filter(|path| !intact_set.contains(*path) && has_intact_parent(path))
        .cloned()
        .collect()
}

/// Walks `movable_root` below `directory`, if it exists, on several threads. `visit` returns its
/// result for an entry, and whether to descend into it.
fn walk<T: Send>(
    directory: &Path,
    movable_root: &OsStr,
    visit: impl Fn(&OsStr, &Metadata) -> io::Result<(Option<T>, bool)> + Sync,
) -> io::Result<Vec<T>> {
    let metadata = match directory.join(movable_root).symlink_metadata() {
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(Vec::new()),
        metadata => metadata?,
    };
    let results = parallel::walk_breadth_first(
        (PathBuf::from(movable_root), metadata),
        |(path, metadata)| {
            let ((result, descends), mut children) =
                (visit(path.as_os_str(), metadata)?, Vec::new());
            if descends && metadata.is_dir() {
                for entry in fs::read_dir(directory.join(path))? {
                    let entry = entry?;
                    children.push((path.join(entry.file_name()), entry.metadata()?));
                }
            }
            io::Result::Ok((children, result))
        },
    )?;
    Ok(results.into_iter().flatten().collect())
}

/// Copies `paths` from one directory to the same relative paths in another, with their owners,
/// modes and times.
pub(super) fn copy(from: &Path, to: &Path, paths: &[impl AsRef<OsStr>]) -> io::Result<()> {
    for batch in paths.chunks(COPY_BATCH_SIZE) {
        let mut cp = Command::new("cp");
        // Hard links are not preserved, because deleting one name would change the stamp of the
        // other.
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

/// Removes `path` atomically, by first moving it to the trash in the group's cache `directory`.
/// Otherwise a tool could mistake a half-deleted directory for a complete one.
pub(super) fn discard(directory: &Path, path: &Path) -> io::Result<()> {
    let trash = directory.join(TRASH_DIR);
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
        let (cache, installation) = (InstallCache(root.path().to_owned()), root.path().join("new"));
        run(&installation, INSTALL);
        cache.store_original(&installation, "key").unwrap();
        assert!(cache.is_valid_for("key") && !cache.is_valid_for("other"));
        run(&root.path().join(ORIGINAL_DIR), "rm modules/a/deep/file");
        assert!(!cache.is_valid_for("key"));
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
            run(&kept.join(ORIGINAL_DIR), INSTALL);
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

//! Scans a directory for files that do not belong in a release: Git LFS pointers, and `.env` files
//! with secrets. Also lists the paths that `exclude` leaves out.
//!
//! A pointer is the small text file that git checks out in place of a large file when Git LFS has
//! not fetched it.

use std::collections::BTreeSet;
use std::fs;
use std::io::Read as _;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, PoisonError};

use super::git;
use baton_api::fix::Fix;
use baton_api::problem::{Problem, ProblemKind};
use baton_api::shell::suggest;
use baton_api::text::{self, list_first_paths};
use baton_files::error::{SourceError, StoreError};
use baton_files::exclusions::Exclusions;
use baton_files::exclusions::{FINDER_FILE, GIT_DIR};
use baton_files::parallel;
use baton_files::runnable::SERVICE_FILE;
use baton_files::walk::ENTRIES_MAX;

/// Prefix and size range of a pointer (git-lfs, `docs/spec.md`). Only files in that range are
/// opened.
const LFS_POINTER_PREFIX: &[u8] = b"version https://git-lfs.github.com/spec/v1";
const LFS_POINTER_BYTES: std::ops::Range<u64> = 120..200;

/// Number of paths that a message lists.
const LISTED_PATHS_MAX: usize = 3;

/// Suffixes of `.env` templates, which list the variables but hold no real values.
const TEMPLATE_SUFFIXES: [&str; 5] = ["example", "sample", "template", "dist", "defaults"];

/// Directories with third-party packages. Their `.env` files hold no secrets of this project, and
/// this project's checkout cannot fetch the files behind their pointers.
const VENDOR_DIRECTORIES: [&str; 3] = ["node_modules", "vendor", "site-packages"];

/// Paths below a directory, grouped by what they mean for its release.
#[derive(Debug, Default)]
pub struct DirectoryScan {
    env_files: Vec<PathBuf>,
    nested_git_dirs: Vec<PathBuf>,
    pub(super) excluded: Vec<PathBuf>,
    /// Whether the scan has ended at the limit for the entries of a release.
    is_too_large: bool,
    /// Files of the release.
    pub files: Vec<PathBuf>,
    /// Those of the `files` that are Git LFS pointers.
    pub(crate) lfs_pointers: Vec<PathBuf>,
    pub(crate) executables: Vec<PathBuf>,
    pub(crate) links: Vec<PathBuf>,
}

/// Spares the checks of a source a scan each. A scan holds while the directory has the same path and
/// the same `baton.toml`.
#[derive(Debug, Default)]
pub(crate) struct CachedScan(Mutex<Option<(ScanKey, Arc<DirectoryScan>)>>);

type ScanKey = (PathBuf, Option<Vec<u8>>);

impl CachedScan {
    pub(crate) fn get_or_scan(
        &self,
        directory: &Path,
        scan: impl FnOnce(&Path) -> DirectoryScan,
    ) -> Arc<DirectoryScan> {
        let key = (directory.to_owned(), fs::read(directory.join(SERVICE_FILE)).ok());
        let mut cached = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        cached.take_if(|(cached_key, _)| *cached_key != key);
        Arc::clone(&cached.get_or_insert_with(|| (key, Arc::new(scan(directory)))).1)
    }
}

impl DirectoryScan {
    /// Scans a directory. Ignores unreadable paths and invalid `exclude` patterns, because packing
    /// reports them.
    pub fn new(directory: &Path) -> Self {
        Self::with_exclusions(directory, &Exclusions::load(directory).unwrap_or_default())
    }

    /// Like [`Self::new`], but ignores `exclude` in `baton.toml`.
    pub fn ignoring_exclusions(directory: &Path) -> Self {
        Self::with_exclusions(directory, &Exclusions::default())
    }

    fn with_exclusions(directory: &Path, exclusions: &Exclusions) -> Self {
        let entry_count = AtomicUsize::new(0);
        let partial_scans = parallel::walk_breadth_first(PathBuf::new(), |parent| {
            let (mut scan, mut subdirectories) = (Self::default(), Vec::new());
            let entries = fs::read_dir(directory.join(parent)).into_iter().flatten().flatten();
            for entry in entries.take_while(|_| entry_count.load(Ordering::Relaxed) <= ENTRIES_MAX)
            {
                let name = entry.file_name();
                let (path, Ok(kind)) = (parent.join(&name), entry.file_type()) else { continue };
                if name == GIT_DIR {
                    scan.nested_git_dirs.extend((path != Path::new(GIT_DIR)).then_some(path));
                } else if exclusions.excludes(&path, kind.is_dir()) {
                    scan.excluded.push(if kind.is_dir() { path.join("") } else { path });
                } else if entry_count.fetch_add(1, Ordering::Relaxed) >= ENTRIES_MAX {
                    break;
                } else if kind.is_dir() {
                    subdirectories.push(path);
                } else if kind.is_symlink() {
                    scan.links.push(path);
                } else if kind.is_file() && name != FINDER_FILE {
                    scan.add_file(path, &entry);
                }
            }
            Ok::<_, ()>((subdirectories, scan))
        });
        let is_too_large = entry_count.into_inner() > ENTRIES_MAX;
        let mut merged_scan = Self { is_too_large, ..Self::default() };
        for scan in partial_scans.unwrap_or_default() {
            merged_scan.env_files.extend(scan.env_files);
            merged_scan.nested_git_dirs.extend(scan.nested_git_dirs);
            merged_scan.excluded.extend(scan.excluded);
            merged_scan.files.extend(scan.files);
            merged_scan.lfs_pointers.extend(scan.lfs_pointers);
            merged_scan.executables.extend(scan.executables);
            merged_scan.links.extend(scan.links);
        }
        merged_scan
    }

    pub(crate) fn of_files(files: Vec<PathBuf>) -> Self {
        Self { files, ..Self::default() }
    }

    fn add_file(&mut self, path: PathBuf, entry: &fs::DirEntry) {
        if is_env_file(&path) || (path.ends_with(".npmrc") && has_registry_token(&entry.path())) {
            self.env_files.push(path.clone());
        }
        if let Ok(metadata) = entry.metadata() {
            if LFS_POINTER_BYTES.contains(&metadata.len()) && is_lfs_pointer(&entry.path()) {
                self.lfs_pointers.push(path.clone());
            }
            self.executables.extend((metadata.mode() & 0o100 != 0).then(|| path.clone()));
        }
        self.files.push(path);
    }

    /// Returns a line that lists the excluded paths, top-level ones first; `None` if nothing is
    /// excluded.
    pub fn exclusion_summary(&self) -> Option<String> {
        (!self.excluded.is_empty())
            .then(|| format!("left out: {}", text::list_paths(&self.excluded)))
    }
}

/// Returns the `.env` files in `copy` that the release excludes and that git does not track in
/// `project`.
pub(super) fn excluded_secrets(project: &Path, copy: &Path) -> Vec<PathBuf> {
    let (exclusions, mut env_files) = (
        Exclusions::load(copy).unwrap_or_default(),
        DirectoryScan::ignoring_exclusions(copy).env_files,
    );
    env_files.retain(|path| exclusions.excludes_file(path) && !git::is_tracked(project, path));
    env_files
}

pub(crate) fn is_lfs_pointer(file: &Path) -> bool {
    let mut first_bytes = [0; LFS_POINTER_PREFIX.len()];
    file.symlink_metadata().is_ok_and(|file| LFS_POINTER_BYTES.contains(&file.len()))
        && fs::File::open(file).and_then(|mut file| file.read_exact(&mut first_bytes)).is_ok()
        && first_bytes == LFS_POINTER_PREFIX
}

/// Recognizes `.env`, `.env.production` and `production.env`.
pub(crate) fn is_env_file(path: &Path) -> bool {
    let name = path.file_name().unwrap_or_default().to_string_lossy();
    (name.ends_with(".env") || name.starts_with(".env."))
        && !name.split('.').any(|part| TEMPLATE_SUFFIXES.contains(&part))
        && !is_vendored(path)
}

const NPMRC_BYTES_MAX: u64 = 64 * 1024;

/// Recognizes an `.npmrc` that has a token itself, and not the name of a variable.
fn has_registry_token(file: &Path) -> bool {
    let has_token = |line: &str| {
        line.split_once('=')
            .is_some_and(|(key, value)| key.contains("_auth") && !value.contains("${"))
    };
    baton_files::text_file::read(file, NPMRC_BYTES_MAX)
        .is_ok_and(|text| text.lines().any(has_token))
}

fn is_vendored(path: &Path) -> bool {
    path.iter().any(|part| VENDOR_DIRECTORIES.iter().any(|it| part == *it))
}

/// Returns the problems of a directory that is released without a build, and without the `ignored`
/// paths.
pub fn check(directory: &Path, scan: &DirectoryScan, ignored: &BTreeSet<PathBuf>) -> Vec<Problem> {
    if scan.is_too_large {
        let error = StoreError::source(directory, SourceError::TooManyEntries(ENTRIES_MAX));
        return vec![ProblemKind::Source.blocker(error)];
    }
    let is_released = |path: &&PathBuf| !path.ancestors().any(|it| ignored.contains(it));
    let [pointers, mut env_files, nested_git_dirs] =
        [&scan.lfs_pointers, &scan.env_files, &scan.nested_git_dirs]
            .map(|paths| Vec::from_iter(paths.iter().filter(is_released).cloned()));
    let (vendored_pointers, project_pointers): (Vec<_>, _) =
        pointers.into_iter().partition(|path| is_vendored(path));
    let (unfetched_pointers, plain_text_pointers) = git::split_by_lfs(directory, project_pointers);
    if !unfetched_pointers.is_empty() {
        return vec![ProblemKind::Source.blocker(format!(
            "the directory has pointers of Git LFS in place of the real files: {}. Run git lfs pull in the checkout, and build again. In GitHub Actions, give \
             actions/checkout the input lfs: true",
            summarize_paths(&unfetched_pointers)
        ))];
    }
    env_files.retain(|path| !git::is_tracked(directory, path));
    let mut warnings =
        Vec::from_iter(pointer_warning(&[plain_text_pointers, vendored_pointers].concat()));
    if !env_files.is_empty() {
        warnings.push(format!(
            "the release contains {}, which git does not track. Every server of the mesh gets these files, and the service may \
             serve them. If they hold secrets, add them to `exclude` in baton.toml, and give them to the group: {}",
            summarize_paths(&env_files),
            suggest(Fix::import_variables())
        ));
    }
    if !nested_git_dirs.is_empty() {
        warnings.push(format!(
            "the release leaves out the data of git: {}",
            summarize_paths(&nested_git_dirs)
        ));
    }
    warnings.iter().map(|warning| ProblemKind::Source.with_message(warning)).collect()
}

/// Returns a warning about pointers that may be there on purpose.
pub fn pointer_warning(pointers: &[PathBuf]) -> Option<String> {
    (!pointers.is_empty()).then(|| {
        format!(
            "the release contains pointers of Git LFS, and not their files: {}",
            summarize_paths(pointers)
        )
    })
}

/// Lists the first few paths, and counts the rest.
pub fn summarize_paths(paths: &[PathBuf]) -> String {
    let mut paths = paths.to_vec();
    paths.sort();
    list_first_paths(&paths, LISTED_PATHS_MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn scan_is_repeated_only_after_a_change_of_the_definition() {
        let (directory, cache) = (tempfile::tempdir().unwrap(), CachedScan::default());
        let scan = || cache.get_or_scan(directory.path(), DirectoryScan::new);
        fs::write(directory.path().join("notes"), "").unwrap();
        assert!(Arc::ptr_eq(&scan(), &scan()));
        fs::write(directory.path().join(SERVICE_FILE), "exclude = ['notes']").unwrap();
        assert_eq!(scan().excluded, [Path::new("notes")]);
    }

    #[test]
    fn npmrc_gets_a_warning_only_with_a_token_in_it() {
        let directory = tempfile::tempdir().unwrap();
        let warnings = |value: &str| {
            let line = format!("//npm.example/:_authToken={value}");
            fs::write(directory.path().join(".npmrc"), line).unwrap();
            let scan = DirectoryScan::new(directory.path());
            String::from_iter(
                check(directory.path(), &scan, &BTreeSet::new()).into_iter().map(|it| it.problem),
            )
        };
        assert_eq!(warnings("${NPM_TOKEN}"), "");
        assert!(warnings("npm_secret").starts_with("the release contains .npmrc"));
    }
}

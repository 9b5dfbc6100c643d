//! Queries git about a directory on this machine: its commit, and which files are tracked, ignored
//! or missing.

use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt as _;
use std::path::{Path, PathBuf};
use std::process::Stdio;

use baton_release::origin::{Origin, subject_of};

use super::command::git;
use super::without_credentials;

/// Limit on the Git LFS pointers that git is asked about, because each costs one run of git.
/// Further pointers count as missing files.
const POINTER_QUERIES_MAX: usize = 100;

/// Returns the commit that is checked out where `directory` is; `None` if it is in no repository.
pub fn origin_of(directory: &Path) -> Option<Origin> {
    let log_output = git(directory)
        .args(["log", "-1", "--no-show-signature", "--encoding=UTF-8", "--format=%H%n%an%n%s"])
        .stderr(Stdio::null())
        .output();
    let log_output = log_output.ok().filter(|it| it.status.success())?.stdout;
    let log_text = String::from_utf8_lossy(&log_output);
    let (commit, rest) = log_text.split_once('\n')?;
    let (author, subject) = rest.split_once('\n')?;
    let address =
        git(directory).args(["remote", "get-url", "origin"]).stderr(Stdio::null()).output();
    let address = address.ok().filter(|it| it.status.success());
    let address = address.and_then(|it| String::from_utf8(it.stdout).ok());
    let repository = address.map(|it| without_credentials(it.trim()));
    let status_output = git(directory)
        .args(["status", "--porcelain", "--untracked-files=no"])
        .stderr(Stdio::null())
        .output();
    let is_modified = status_output.is_ok_and(|it| !it.stdout.is_empty());
    let (commit, author, subject) = (commit.to_owned(), author.to_owned(), subject_of(subject));
    Some(Origin { repository, commit, author, is_modified, subject })
}

/// Returns the id of the commit that is checked out where `directory` is.
pub fn head(directory: &Path) -> Option<String> {
    Some(query(directory, &["rev-parse", "--verify", "HEAD"], None)?.trim().to_owned())
}

/// Returns the commits that `to` has and `from` lacks, the latest first, without merges. `None` if
/// the repository of `directory` does not have both, or lacks a part of their history.
pub fn commits_between(directory: &Path, from: &str, to: &str) -> Option<Vec<Origin>> {
    // The ids come from the mesh, and must not be taken for options.
    [from, to].concat().chars().all(|it| it.is_ascii_hexdigit()).then_some(())?;
    query(directory, &["merge-base", from, to], None)?;
    let options = ["log", "--no-merges", "--no-show-signature", "--encoding=UTF-8"];
    let range = ["--format=%H%x00%an%x00%s", &format!("{from}..{to}"), "--"];
    let log = query(directory, &[options.as_slice(), &range].concat(), None)?;
    let parse = |line: &str| {
        let mut fields = line.split('\0');
        let (commit, author) = (fields.next()?.to_owned(), fields.next()?.to_owned());
        Some(Origin { commit, author, subject: subject_of(fields.next()?), ..Origin::default() })
    };
    log.lines().map(parse).collect()
}

pub(super) fn has_lfs() -> bool {
    query(Path::new("/"), &["lfs", "version"], None).is_some()
}

/// Splits Git LFS pointers into those that stand for a missing file, and those that the repository
/// stores as plain text, such as test data. Outside a repository, all count as missing.
pub fn split_by_lfs(directory: &Path, pointers: Vec<PathBuf>) -> (Vec<PathBuf>, Vec<PathBuf>) {
    let mut queries = 0;
    pointers.into_iter().partition(|path| {
        queries += 1;
        let filter = || query(directory, &["check-attr", "filter"], Some(path));
        queries > POINTER_QUERIES_MAX || filter().is_none_or(|it| it.trim_end().ends_with(": lfs"))
    })
}

/// Returns whether git tracks a file below `directory`.
pub fn is_tracked(directory: &Path, path: &Path) -> bool {
    query(directory, &["ls-files", "--error-unmatch"], Some(path)).is_some()
}

/// Returns whether git ignores a path below `directory`, and does not track it.
pub fn is_ignored(directory: &Path, path: &str) -> bool {
    let mut git = git(directory);
    git.args(["check-ignore", "--quiet", "--", path]).stderr(Stdio::null());
    git.status().is_ok_and(|it| it.success())
}

/// Returns the files below `directory` that git tracks or would add, also those in submodules;
/// `None` outside of a repository.
pub fn files(directory: &Path) -> Option<Vec<PathBuf>> {
    let mut git = git(directory);
    git.args(["ls-files", "-z", "--cached", "--others", "--exclude-standard"])
        .stderr(Stdio::null());
    let stdout = git.output().ok().filter(|it| it.status.success())?.stdout;
    let paths = stdout
        .split(|byte| *byte == 0)
        .filter(|it| !it.is_empty())
        .map(|it| Path::new(OsStr::from_bytes(it)));
    let with_nested_files = |path: &Path| {
        let full_path = directory.join(path);
        let is_repository = full_path.symlink_metadata().is_ok_and(|it| it.is_dir())
            && full_path.join(".git").exists();
        let nested_files = is_repository.then(|| files(&full_path)).flatten().unwrap_or_default();
        Vec::from_iter(nested_files.iter().map(|it| path.join(it)).chain([path.to_owned()]))
    };
    Some(paths.flat_map(with_nested_files).collect())
}

/// Returns the tracked paths below `directory` that are missing on disk, although `git status` does
/// not show that: files outside a sparse checkout, and submodules that were never fetched.
pub fn missing_paths(directory: &Path) -> Vec<PathBuf> {
    const SUBMODULE_MODE: &str = "160000 ";
    let index_entries =
        query(directory, &["ls-files", "-z", "-t", "--stage"], None).unwrap_or_default();
    let missing_for_entry = |line: &str| {
        let Some((mode_and_id, path)) = line.split_once('\t') else { return Vec::new() };
        let (status, mode_and_id) = mode_and_id.split_once(' ').unwrap_or_default();
        let (path, full_path) = (PathBuf::from(path), directory.join(path));
        match (mode_and_id.starts_with(SUBMODULE_MODE), full_path.symlink_metadata()) {
            (true, Ok(metadata)) if metadata.is_dir() && full_path.join(".git").exists() => {
                missing_paths(&full_path).iter().map(|it| path.join(it)).collect()
            }
            (true, Ok(_)) if full_path.read_dir().is_ok_and(|mut it| it.next().is_none()) => {
                vec![path.join("")]
            }
            (_, Err(_)) if status == "S" => vec![path],
            _ => Vec::new(),
        }
    };
    index_entries.split('\0').flat_map(missing_for_entry).collect()
}

/// Returns whether `directory` has a file that git neither tracks nor ignores.
pub fn has_untracked(directory: &Path) -> bool {
    query(
        directory,
        &[
            "ls-files",
            "--others",
            "--exclude-standard",
            "--exclude",
            baton_files::exclusions::FINDER_FILE,
        ],
        None,
    )
    .is_some_and(|it| !it.is_empty())
}

/// Returns whether `directory` is in a repository that git cannot or will not read, such as one
/// that belongs to another user.
pub fn is_unreadable_repository(directory: &Path) -> bool {
    directory.ancestors().any(|it| it.join(".git").exists())
        && query(directory, &["rev-parse"], None).is_none()
}

/// Returns the commit whose id begins with `text`, in the repository where `directory` is.
pub fn commit_with_prefix(directory: &Path, text: &str) -> Option<String> {
    text.chars().all(|character| character.is_ascii_hexdigit()).then_some(())?;
    let args = ["rev-parse", "--verify", &format!("{text}^{{commit}}")];
    Some(query(directory, &args, None)?.trim().to_owned()).filter(|id| id.starts_with(text))
}

/// Returns whether `commit` is known not to be an ancestor of `HEAD`. Returns false outside a
/// repository, and in a shallow clone.
pub fn is_outside_history(directory: &Path, commit: &str) -> bool {
    commit.chars().all(|character| character.is_ascii_hexdigit())
        && query(directory, &["rev-parse", "--is-shallow-repository", "HEAD"], None)
            .is_some_and(|it| it.starts_with("false"))
        && query(directory, &["merge-base", "--is-ancestor", commit, "HEAD"], None).is_none()
}

/// Returns git's output; `None` if git fails. A query about a `file` runs in that file's directory,
/// because the file may be in a submodule.
fn query(directory: &Path, args: &[&str], file: Option<&Path>) -> Option<String> {
    let mut git = git(&directory.join(file.and_then(Path::parent).unwrap_or(Path::new(""))));
    git.args(args).stderr(Stdio::null());
    if let Some(name) = file.and_then(Path::file_name) {
        git.arg("--").arg(name);
    }
    let output = git.output().ok().filter(|output| output.status.success())?;
    Some(String::from_utf8_lossy(&output.stdout).into_owned())
}

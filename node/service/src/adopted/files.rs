//! Compares an adopted service's own directory with a release, and updates the directory to match a
//! release.

use std::collections::BTreeSet;
use std::fs::{self, File, Metadata};
use std::io;
use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _};
use std::path::{Path, PathBuf};
use std::time::SystemTime;

use crate::directory::DirOps as _;
use crate::directory::{DirHandle, DirPermissions};
use baton_files::access::FileAccess;
use baton_files::exclusions::GIT_DIR;
use baton_files::file::has_same_bytes;
use baton_files::runnable::SERVICE_FILE;

/// Ignored in comparisons: Python writes source timestamps into this directory, so it differs on
/// every machine.
const PYTHON_CACHE: &str = "__pycache__";

/// Difference between a service's own directory and a release. Paths are relative to both.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum FileDifference {
    /// Both have the path, with different contents.
    Changed(PathBuf),
    /// Only the service's own directory has the path.
    Added(PathBuf),
    /// Only the release has the path.
    Missing(PathBuf),
}

/// Lists the differences between a service's own `directory` and the release in `tree`. The paths
/// in `excluded_paths` belong to the server and are skipped.
pub fn compare(
    directory: &Path,
    tree: &Path,
    excluded_paths: &[PathBuf],
) -> io::Result<BTreeSet<FileDifference>> {
    let mut differences = BTreeSet::new();
    let (local_paths, release_paths) =
        (list_paths_below(directory, excluded_paths)?, list_paths_below(tree, excluded_paths)?);
    for path in local_paths.difference(&release_paths) {
        differences.insert(FileDifference::Added(path.clone()));
    }
    for path in
        release_paths.difference(&local_paths).filter(|path| **path != Path::new(SERVICE_FILE))
    {
        differences.insert(FileDifference::Missing(path.clone()));
    }
    for path in local_paths.intersection(&release_paths) {
        if !is_same(&directory.join(path), &tree.join(path))? {
            differences.insert(FileDifference::Changed(path.clone()));
        }
    }
    Ok(differences)
}

/// Makes a service's own `directory` match the release in `tree`, apart from the paths in
/// `excluded_paths`. Files that differ or that the release lacks move to `backup_dir`, so none is
/// lost. Returns how many moved.
///
/// # Errors
/// On an I/O error, calling this again resumes the work.
pub fn sync_to_release(
    directory: &Path,
    tree: &Path,
    excluded_paths: &[PathBuf],
    backup_dir: &Path,
) -> io::Result<usize> {
    sync_to_release_as(directory, tree, excluded_paths, backup_dir, &directory.metadata()?)
}

/// Like [`sync_to_release`], for files that were moved out of the service's own directory. `owner`
/// is the metadata of that original directory.
pub fn sync_to_release_as(
    directory: &Path,
    tree: &Path,
    excluded_paths: &[PathBuf],
    backup_dir: &Path,
    owner: &Metadata,
) -> io::Result<usize> {
    let differences = compare(directory, tree, excluded_paths)?;
    // The service keeps running, and its user could replace any directory with a symlink.
    let (root, mut moved_count) = (DirHandle::open_checked(directory)?, 0);
    for difference in &differences {
        let (FileDifference::Changed(path) | FileDifference::Added(path)) = difference else {
            continue;
        };
        // Skip entries that already moved with their parent, and directories that contain
        // persistent files.
        let holds_persistent =
            excluded_paths.iter().any(|excluded_path| excluded_path.starts_with(path));
        if directory.join(path).symlink_metadata().is_err() || holds_persistent {
            continue;
        }
        let (parent, name) = split(path);
        let (from, to) = (
            root.open_subdir(parent)?,
            open_or_create_like(backup_dir, owner)?.create_subdir(parent)?,
        );
        fs::rename(from.join(name), to.join(name))?;
        moved_count += 1;
    }
    for path in list_paths_below(tree, excluded_paths)? {
        if directory.join(&path).symlink_metadata().is_err() {
            let (parent, name) = split(&path);
            copy(&tree.join(&path), &root.open_subdir(parent)?, name, owner)?;
        }
    }
    Ok(moved_count)
}

fn split(path: &Path) -> (&Path, &Path) {
    (path.parent().unwrap_or(path), Path::new(path.file_name().unwrap_or_default()))
}

/// Opens a directory, creating it if needed with the owner and read permissions of `template`.
fn open_or_create_like(path: &Path, template: &Metadata) -> io::Result<DirHandle> {
    let (parent, name) = split(path);
    let parent = DirHandle::open_checked(parent)?;
    match parent.join(name).symlink_metadata() {
        Ok(_) => parent.open_subdir(name),
        Err(_) => make_directory(&parent, name, template, template.mode() & 0o755),
    }
}

fn make_directory(
    parent: &DirHandle,
    name: &Path,
    owner: &Metadata,
    mode: u32,
) -> io::Result<DirHandle> {
    FileAccess::Private.create_new_directory(parent.join(name))?;
    let (directory, mut permissions) =
        (parent.open_subdir(name)?, DirPermissions::from_metadata(owner));
    permissions.mode = mode;
    directory.set_permissions(permissions).map(|()| directory)
}

/// Returns the files in a service's own `directory` that were written after `since`, except for the
/// paths in `excluded_paths`.
pub(super) fn written_after(
    directory: &Path,
    excluded_paths: &[PathBuf],
    since: SystemTime,
) -> io::Result<Vec<PathBuf>> {
    let excluded_paths = [excluded_paths, &[SERVICE_FILE.into()]].concat();
    let is_newer =
        |file: Metadata| !file.is_dir() && file.modified().is_ok_and(|time| time > since);
    let paths = list_paths_below(directory, &excluded_paths)?.into_iter();
    Ok(paths.filter(|path| directory.join(path).symlink_metadata().is_ok_and(is_newer)).collect())
}

/// Returns the paths below `directory`, parents first.
fn list_paths_below(directory: &Path, excluded_paths: &[PathBuf]) -> io::Result<BTreeSet<PathBuf>> {
    let mut paths = BTreeSet::new();
    let mut pending = vec![PathBuf::new()];
    while let Some(parent) = pending.pop() {
        for entry in fs::read_dir(directory.join(&parent))? {
            let entry = entry?;
            let path = parent.join(entry.file_name());
            // Releases never contain git data, so it is not a difference, and `baton unadopt`
            // leaves it in place.
            if entry.file_name() == PYTHON_CACHE
                || entry.file_name() == GIT_DIR
                || excluded_paths.contains(&path)
            {
                continue;
            }
            if entry.file_type()?.is_dir() {
                pending.push(path.clone());
            }
            paths.insert(path);
        }
    }
    Ok(paths)
}

fn is_same(a: &Path, b: &Path) -> io::Result<bool> {
    let (metadata_a, metadata_b) = (a.symlink_metadata()?, b.symlink_metadata()?);
    if metadata_a.file_type() != metadata_b.file_type() {
        return Ok(false);
    }
    if metadata_a.is_symlink() {
        return Ok(fs::read_link(a)? == fs::read_link(b)?);
    }
    if metadata_a.is_dir() {
        return Ok(true);
    }
    // The executable bit is the only permission that a release preserves.
    let executable_bit = |file: &Metadata| file.mode() & 0o100;
    Ok(executable_bit(&metadata_a) == executable_bit(&metadata_b)
        && metadata_a.len() == metadata_b.len()
        && has_same_bytes(a, b)?)
}

/// Copies one entry of a release, and gives it the owner of the service's own directory.
fn copy(from: &Path, parent: &DirHandle, name: &Path, owner: &Metadata) -> io::Result<()> {
    let (metadata, to) = (from.symlink_metadata()?, parent.join(name));
    if metadata.is_symlink() {
        std::os::unix::fs::symlink(fs::read_link(from)?, &to)?;
        return std::os::unix::fs::lchown(to, Some(owner.uid()), Some(owner.gid()));
    }
    if metadata.is_dir() {
        return make_directory(parent, name, owner, metadata.mode() & 0o777).map(drop);
    }
    let mut file = FileAccess::Private.create_new_file(to)?;
    io::copy(&mut File::open(from)?, &mut file)?;
    std::os::unix::fs::fchown(&file, Some(owner.uid()), Some(owner.gid()))?;
    file.set_permissions(fs::Permissions::from_mode(metadata.mode() & 0o777))?;
    file.sync_all()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn put(dir: &Path, path: &str, text: &str) {
        let path = dir.join(path);
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        fs::write(path, text).unwrap();
    }

    fn read(dir: &Path, path: &str) -> Option<String> {
        fs::read_to_string(dir.join(path)).ok()
    }

    #[test]
    fn compare_lists_differences_and_sync_loses_no_file() {
        let root = tempfile::tempdir().unwrap();
        let at = |name: &str| root.path().join(name);
        let (local, tree, backup_dir) = (at("own"), at("tree"), at("replaced"));
        put(&local, "app.py", "old");
        put(&local, "same.py", "same");
        put(&local, "gone/a.py", "only here");
        put(&local, "uploads/1", "of a customer");
        put(&local, "__pycache__/app.pyc", "x");
        put(&tree, "app.py", "new");
        put(&tree, "same.py", "same");
        put(&tree, "lib/new.py", "new");
        put(&tree, "baton.toml", "");
        let excluded_paths = [PathBuf::from("uploads")];
        let found = compare(&local, &tree, &excluded_paths).unwrap();
        let path = |path: &str| PathBuf::from(path);
        let expected = [
            FileDifference::Changed(path("app.py")),
            FileDifference::Added(path("gone")),
            FileDifference::Added(path("gone/a.py")),
            FileDifference::Missing(path("lib")),
            FileDifference::Missing(path("lib/new.py")),
        ];
        assert_eq!(found, expected.into());

        assert_eq!(sync_to_release(&local, &tree, &excluded_paths, &backup_dir).unwrap(), 2);
        assert!(compare(&local, &tree, &excluded_paths).unwrap().is_empty());
        assert_eq!(read(&local, "uploads/1").unwrap(), "of a customer");
        assert_eq!(read(&backup_dir, "app.py").unwrap(), "old");
        assert_eq!(read(&backup_dir, "gone/a.py").unwrap(), "only here");
    }
}

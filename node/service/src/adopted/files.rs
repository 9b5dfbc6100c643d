//! Comparison of a service's own directory with a release, and its renewal from one.

use std::collections::BTreeSet;
use std::fs::{self, File, Metadata};
use std::io;
use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _};
use std::path::{Path, PathBuf};
use std::time::SystemTime;

use crate::directory::Changes as _;
use crate::directory::{Anchor, Limits};
use baton_files::access::Access;
use baton_files::file::has_same_bytes;
use baton_files::runnable::SERVICE_FILE;
use baton_files::walk::HISTORY;

/// Directories that are the same for nobody: Python writes the time of its sources into them.
const UNEQUAL: &str = "__pycache__";

/// Difference between a service's own directory and a release, at a path below both.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Difference {
    /// Both have the path, with other contents.
    Changed(PathBuf),
    /// Only the service's own directory has the path.
    Added(PathBuf),
    /// Only the release has the path.
    Missing(PathBuf),
}

/// Lists the differences between a service's own `directory` and the files of a release in `tree`. The paths in `except`
/// belong to the server and are left out.
///
/// # Errors
/// A file cannot be read.
pub fn compare(
    directory: &Path,
    tree: &Path,
    except: &[PathBuf],
) -> io::Result<BTreeSet<Difference>> {
    let mut differences = BTreeSet::new();
    let (own, released) = (paths(directory, except)?, paths(tree, except)?);
    for path in own.difference(&released) {
        differences.insert(Difference::Added(path.clone()));
    }
    for path in released.difference(&own).filter(|path| **path != Path::new(SERVICE_FILE)) {
        differences.insert(Difference::Missing(path.clone()));
    }
    for path in own.intersection(&released) {
        if !is_same(&directory.join(path), &tree.join(path))? {
            differences.insert(Difference::Changed(path.clone()));
        }
    }
    Ok(differences)
}

/// Makes a service's own `directory` equal to the files of a release in `tree`, except for the paths in `except`. Files
/// that are replaced, or that the release lacks, move to `replaced`, so that none is lost. Returns their number.
///
/// # Errors
/// The disk fails. The same call goes on where this one stopped.
pub fn renew(
    directory: &Path,
    tree: &Path,
    except: &[PathBuf],
    replaced: &Path,
) -> io::Result<usize> {
    renew_as(directory, tree, except, replaced, &directory.metadata()?)
}

/// Like [`renew`], for files that have moved out of the service's own directory. `owner` describes that directory.
pub fn renew_as(
    directory: &Path,
    tree: &Path,
    except: &[PathBuf],
    replaced: &Path,
    owner: &Metadata,
) -> io::Result<usize> {
    let differences = compare(directory, tree, except)?;
    // The service runs meanwhile, and its user could put a link in the place of any directory.
    let (top, mut moved) = (Anchor::reach(directory)?, 0);
    for difference in &differences {
        let (Difference::Changed(path) | Difference::Added(path)) = difference else { continue };
        // A directory that moved has taken its content with it. One that holds persistent files must stay.
        let holds_kept = except.iter().any(|kept| kept.starts_with(path));
        if directory.join(path).symlink_metadata().is_err() || holds_kept {
            continue;
        }
        let (parent, name) = split(path);
        let (from, to) = (top.below(parent)?, make_like(replaced, owner)?.make_below(parent)?);
        fs::rename(from.join(name), to.join(name))?;
        moved += 1;
    }
    for path in paths(tree, except)? {
        if directory.join(&path).symlink_metadata().is_err() {
            let (parent, name) = split(&path);
            copy(&tree.join(&path), &top.below(parent)?, name, owner)?;
        }
    }
    Ok(moved)
}

fn split(path: &Path) -> (&Path, &Path) {
    (path.parent().unwrap_or(path), Path::new(path.file_name().unwrap_or_default()))
}

/// Opens a directory, and makes it first if necessary. It can be read by those who can read the directory that `limits` describes.
fn make_like(path: &Path, limits: &Metadata) -> io::Result<Anchor> {
    let (parent, name) = split(path);
    let parent = Anchor::reach(parent)?;
    match parent.join(name).symlink_metadata() {
        Ok(_) => parent.below(name),
        Err(_) => make_directory(&parent, name, limits, limits.mode() & 0o755),
    }
}

fn make_directory(parent: &Anchor, name: &Path, owner: &Metadata, mode: u32) -> io::Result<Anchor> {
    Access::Private.new_directory(parent.join(name))?;
    let (made, mut limits) = (parent.below(name)?, Limits::of(owner));
    limits.mode = mode;
    made.set_limits(limits).map(|()| made)
}

/// Returns the files in a service's own `directory` that were written after `since`, except for the paths in `except`.
pub(super) fn written_after(
    directory: &Path,
    except: &[PathBuf],
    since: SystemTime,
) -> io::Result<Vec<PathBuf>> {
    let except = [except, &[SERVICE_FILE.into()]].concat();
    let is_newer =
        |file: Metadata| !file.is_dir() && file.modified().is_ok_and(|time| time > since);
    let paths = paths(directory, &except)?.into_iter();
    Ok(paths.filter(|path| directory.join(path).symlink_metadata().is_ok_and(is_newer)).collect())
}

/// Returns the paths below `directory`, parents first.
fn paths(directory: &Path, except: &[PathBuf]) -> io::Result<BTreeSet<PathBuf>> {
    let mut found = BTreeSet::new();
    let mut open = vec![PathBuf::new()];
    while let Some(parent) = open.pop() {
        for entry in fs::read_dir(directory.join(&parent))? {
            let entry = entry?;
            let path = parent.join(entry.file_name());
            // No release has the data of git, so it is no difference, and `baton unadopt` leaves it in its place.
            if entry.file_name() == UNEQUAL
                || entry.file_name() == HISTORY
                || except.contains(&path)
            {
                continue;
            }
            if entry.file_type()?.is_dir() {
                open.push(path.clone());
            }
            found.insert(path);
        }
    }
    Ok(found)
}

fn is_same(a: &Path, b: &Path) -> io::Result<bool> {
    let (of_a, of_b) = (a.symlink_metadata()?, b.symlink_metadata()?);
    if of_a.file_type() != of_b.file_type() {
        return Ok(false);
    }
    if of_a.is_symlink() {
        return Ok(fs::read_link(a)? == fs::read_link(b)?);
    }
    if of_a.is_dir() {
        return Ok(true);
    }
    // Releases keep no other bits than who may run a file.
    let runs = |file: &Metadata| file.mode() & 0o100;
    Ok(runs(&of_a) == runs(&of_b) && of_a.len() == of_b.len() && has_same_bytes(a, b)?)
}

/// Copies one entry of a release. It gets the owner of the service's own directory.
fn copy(from: &Path, parent: &Anchor, name: &Path, owner: &Metadata) -> io::Result<()> {
    let (metadata, to) = (from.symlink_metadata()?, parent.join(name));
    if metadata.is_symlink() {
        std::os::unix::fs::symlink(fs::read_link(from)?, &to)?;
        return std::os::unix::fs::lchown(to, Some(owner.uid()), Some(owner.gid()));
    }
    if metadata.is_dir() {
        return make_directory(parent, name, owner, metadata.mode() & 0o777).map(drop);
    }
    let mut file = Access::Private.new_file(to)?;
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
    fn differences_are_named_and_a_renewal_loses_no_file() {
        let root = tempfile::tempdir().unwrap();
        let at = |name: &str| root.path().join(name);
        let (own, tree, replaced) = (at("own"), at("tree"), at("replaced"));
        put(&own, "app.py", "old");
        put(&own, "same.py", "same");
        put(&own, "gone/a.py", "only here");
        put(&own, "uploads/1", "of a customer");
        put(&own, "__pycache__/app.pyc", "x");
        put(&tree, "app.py", "new");
        put(&tree, "same.py", "same");
        put(&tree, "lib/new.py", "new");
        put(&tree, "baton.toml", "");
        let except = [PathBuf::from("uploads")];
        let found = compare(&own, &tree, &except).unwrap();
        let path = |path: &str| PathBuf::from(path);
        let expected = [
            Difference::Changed(path("app.py")),
            Difference::Added(path("gone")),
            Difference::Added(path("gone/a.py")),
            Difference::Missing(path("lib")),
            Difference::Missing(path("lib/new.py")),
        ];
        assert_eq!(found, expected.into());

        assert_eq!(renew(&own, &tree, &except, &replaced).unwrap(), 2);
        assert!(compare(&own, &tree, &except).unwrap().is_empty());
        assert_eq!(read(&own, "uploads/1").unwrap(), "of a customer");
        assert_eq!(read(&replaced, "app.py").unwrap(), "old");
        assert_eq!(read(&replaced, "gone/a.py").unwrap(), "only here");
    }
}

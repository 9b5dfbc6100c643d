//! Copy of a release for the programs of the server.
//!
//! Browsers and PHP's opcache judge a file by its time. So a file that differs from the one in the previous view is newer than that
//! one, also in a rollback. Every other file is a hard link to its predecessor, keeps its time, and takes no room.

use std::fs::{self, DirBuilder, File, Metadata, Permissions};
use std::io;
use std::os::unix::fs::{
    DirBuilderExt as _, MetadataExt as _, PermissionsExt as _, lchown, symlink,
};
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

use rustix::process::geteuid;

use super::anchor::{Anchor, make_public};
use crate::host::file::has_same_bytes;
use crate::store::SERVICE_FILE;

/// Directories from which a view is made.
pub(super) struct Sources<'a> {
    /// Files of the release.
    pub(super) tree: &'a Path,
    /// Files that users have got so far. They may be missing.
    pub(super) previous: &'a Path,
    /// Directory that will hold the paths of `persist`.
    pub(super) own: &'a Path,
    pub(super) persist: &'a [PathBuf],
}

/// Makes a view at `view`, and syncs it. It can be read by those who can read a directory with the owner and mode of `limits`.
pub(super) fn make(view: &Path, sources: &Sources<'_>, limits: &Metadata) -> io::Result<()> {
    DirBuilder::new().mode(0o700).create(view)?;
    let mut directories = vec![(PathBuf::new(), limits.clone())];
    let mut next = 0;
    while let Some((parent, _)) = directories.get(next).cloned() {
        next += 1;
        for entry in fs::read_dir(sources.tree.join(&parent))? {
            let entry = entry?;
            let (path, found) = (parent.join(entry.file_name()), entry.metadata()?);
            if path == Path::new(SERVICE_FILE) || sources.persist.contains(&path) {
                continue;
            }
            if found.is_dir() {
                fs::create_dir(view.join(&path))?;
                directories.push((path, found));
            } else if found.is_symlink() {
                symlink(fs::read_link(entry.path())?, view.join(&path))?;
            } else {
                add_file(&entry.path(), &found, &sources.previous.join(&path), &view.join(&path))?;
            }
        }
    }
    let is_outermost = |kept: &&PathBuf| {
        !kept.ancestors().skip(1).any(|it| sources.persist.iter().any(|other| other == it))
    };
    for kept in sources.persist.iter().filter(is_outermost) {
        let place = view.join(kept);
        make_public(place.parent().unwrap_or(view))?;
        symlink(sources.own.join(kept), place)?;
    }
    // The top comes last, because other users can reach the rest only through it.
    for (path, found) in directories.iter().rev() {
        // What a program wrote here would vanish with the view.
        let is_ours = found.uid() == geteuid().as_raw();
        let mode = found.mode() & 0o555 | if is_ours { 0o700 } else { 0 };
        fs::set_permissions(view.join(path), Permissions::from_mode(mode))?;
        lchown(view.join(path), Some(found.uid()), Some(found.gid()))?;
    }
    Anchor::open(view)?.sync()
}

fn add_file(from: &Path, found: &Metadata, previous: &Path, to: &Path) -> io::Result<()> {
    let facts = |it: &Metadata| (it.uid(), it.mode(), it.len());
    // The link is examined and not its source, which the owner of the previous view could replace in between.
    if fs::hard_link(previous, to).is_ok() {
        let linked = to.symlink_metadata()?;
        if facts(&linked) == facts(found) && has_same_bytes(from, to)? {
            return Ok(());
        }
        fs::remove_file(to)?;
    }
    fs::copy(from, to)?;
    lchown(to, Some(found.uid()), Some(found.gid()))?;
    // HTTP counts whole seconds.
    let earliest = previous.metadata().and_then(|it| it.modified()).ok();
    match earliest.and_then(|time| time.checked_add(Duration::from_secs(1))) {
        Some(earliest) if earliest > SystemTime::now() => File::open(to)?.set_modified(earliest),
        _ => Ok(()),
    }
}

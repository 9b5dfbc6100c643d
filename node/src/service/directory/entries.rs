//! Links in the directory of a process. Each leads through the link `current`, so that all of them switch at once.

use std::ffi::OsStr;
use std::fs;
use std::io;
use std::os::unix::fs::{DirBuilderExt as _, symlink};
use std::path::Path;
use std::process::Command;

use rustix::fs::{CWD, RenameFlags, renameat_with};
use rustix::io::Errno;

use super::anchor::Anchor;
use super::{CURRENT, Directory, clear};

/// Gives the directory a link for each entry of the view in service. Files in their places move to `aside`.
pub(super) fn link(directory: &Directory, aside: &Path) -> io::Result<()> {
    link_below(directory, &top(directory)?, Path::new(""), Some(aside))
}

/// Removes all these links.
pub(super) fn unlink(directory: &Directory) -> io::Result<()> {
    link_below(directory, &top(directory)?, Path::new(""), None)
}

/// Removes a link on the way to `kept`. Through it, the server's own file would be made in a view, and vanish with that.
pub(super) fn make_way(directory: &Directory, kept: &Path) -> io::Result<()> {
    let mut path = directory.own();
    for part in kept {
        path.push(part);
        if directory.leads_to_view(&path) {
            return fs::remove_file(path);
        }
    }
    Ok(())
}

/// Moves an entry to a place that only root can reach, and replaces nothing there. Both paths lead through an [`Anchor`].
pub(super) fn move_aside(from: &Path, to: &Path) -> io::Result<()> {
    match renameat_with(CWD, from, CWD, to, RenameFlags::NOREPLACE) {
        // overlayfs cannot rename a directory of its lower layer, such as one from the image of the server.
        Err(Errno::XDEV) => {}
        moved => return Ok(moved?),
    }
    let copy = to.with_file_name(".baton-new");
    clear(&copy)?;
    // `cp` has none of the daemon's open directories.
    let daemon = Path::new("/proc").join(std::process::id().to_string());
    let outside = |path: &Path| daemon.join(path.strip_prefix("/proc/self").unwrap_or(path));
    let ended = Command::new("cp").arg("-aT").args([outside(from), outside(&copy)]).output()?;
    if !ended.status.success() {
        return Err(io::Error::other(String::from_utf8_lossy(&ended.stderr).trim().to_owned()));
    }
    renameat_with(CWD, &copy, CWD, to, RenameFlags::NOREPLACE)?;
    Anchor::open(to.parent().unwrap_or(to))?.sync()?;
    clear(from)
}

pub(super) fn top(directory: &Directory) -> io::Result<Anchor> {
    Anchor::open(&directory.path.canonicalize()?)
}

/// Renews the links in `here`, which is `parent` below the directory. Without `aside`, none is wanted.
fn link_below(
    directory: &Directory,
    here: &Anchor,
    parent: &Path,
    aside: Option<&Path>,
) -> io::Result<()> {
    let view = directory.views.join(CURRENT).join(parent);
    // The view may be older than a change of `persist`. No link of a release is absolute, so each such link was made for that.
    let is_kept = |name: &OsStr| {
        directory.persist.contains(&parent.join(name))
            || fs::read_link(view.join(name)).is_ok_and(|target| target.is_absolute())
    };
    for entry in fs::read_dir(here.path())? {
        let entry = entry?;
        let (name, path) = (entry.file_name(), parent.join(entry.file_name()));
        let is_wanted = aside.is_some() && view.join(&name).symlink_metadata().is_ok();
        if directory.leads_to_view(&entry.path()) {
            if !is_wanted {
                fs::remove_file(entry.path())?;
            }
        } else if is_kept(&name) {
            continue;
        } else if directory.persist.iter().any(|kept| kept.starts_with(&path))
            || holds_link_to_view(directory, &entry.path())
        {
            // Behind a link of the administrator, such as one to shared uploads, nothing belongs to this release.
            if entry.file_type()?.is_dir() {
                link_below(directory, &Anchor::open(&entry.path())?, &path, aside)?;
            }
        } else if let Some(aside) = aside.filter(|_| is_wanted) {
            // Only root may look at these files, because the directory's own limits no longer protect them.
            fs::DirBuilder::new().recursive(true).mode(0o700).create(aside.join(parent))?;
            move_aside(&entry.path(), &aside.join(&path))?;
            let (path, beside) = (directory.path.join(path), directory.views.display());
            tracing::warn!(path = %path.display(), kept_in = %beside, "the release takes the place of a file");
        }
    }
    if aside.is_none() {
        return Ok(());
    }
    for entry in fs::read_dir(&view)? {
        let name = entry?.file_name();
        if !is_kept(&name) && here.join(&name).symlink_metadata().is_err() {
            symlink(view.join(&name), here.join(&name))?;
        }
    }
    Ok(())
}

/// Returns whether `path` is a directory with one of these links. It was the parent of a path of `persist`, and may still hold that.
fn holds_link_to_view(directory: &Directory, path: &Path) -> bool {
    let mut entries = fs::read_dir(path).into_iter().flatten().flatten();
    entries.any(|entry| directory.leads_to_view(&entry.path()))
}

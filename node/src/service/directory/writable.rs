//! Paths of `writable`: directories in which one release may write, and which vanish with it.
//!
//! Each begins with the files that the release has there. Those of a process lie beside its tree in the store, and are mounted.
//! Those of a release of files lie among its views, where the web server can follow a link to them.

use std::io;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use baton_protocol::artifact::manifest::{EntryKind, Manifest};
use baton_protocol::id::ReleaseId;

use super::Directory;
use super::anchor::{Anchor, Limits};
use super::persist::{self, STAGING};
use super::site::Site;
use crate::host::user::Owner;

/// Beginning of the name of each directory with the places of one release.
pub(crate) const PREFIX: &str = "writable-";

/// Character that stands for `/` in the name of a place. No path of `writable` has it.
const SLASH: &str = "=";

/// Returns the place of `path` in the `home` of a release's places.
pub(crate) fn place(home: &Path, path: &Path) -> PathBuf {
    home.join(path.to_string_lossy().replace('/', SLASH))
}

/// Makes each place that is missing, or belongs to another user than `owner`.
pub(crate) fn provide(
    home: &Path,
    paths: &[PathBuf],
    (tree, manifest): (&Path, &Manifest),
    owner: Option<Owner>,
) -> io::Result<()> {
    let home = Anchor::reach(home.parent().unwrap_or(home))?.own(home, 0o755)?;
    for path in paths {
        let is_file = |it: &&Path| {
            it.to_str()
                .and_then(|it| manifest.get(it))
                .is_some_and(|it| !matches!(it.kind, EntryKind::Dir { .. }))
        };
        if let Some(file) = path.ancestors().find(is_file) {
            return Err(io::Error::other(format!(
                "`writable` names {}, and {} is no directory in the release",
                path.display(),
                file.display()
            )));
        }
        let name = place(Path::new(""), path);
        let is_theirs = home
            .join(&name)
            .symlink_metadata()
            .is_ok_and(|it| owner.is_none_or(|owner| owner.user == it.uid()));
        if !is_theirs {
            home.clear(&name)?;
            persist::create((&home, name.as_os_str()), path, tree, manifest.entries(), owner)?;
        }
        // A cache may hold the application's secrets, and the limits of the group's directory do not reach here.
        let made = home.below(&name)?;
        let limits = made.limits()?;
        made.set_limits(Limits { mode: limits.mode & 0o770, ..limits })?;
    }
    Ok(())
}

impl Directory {
    /// Returns the home of the places of a release of files.
    pub(crate) fn writable_home(&self, release: ReleaseId) -> PathBuf {
        self.views.join(format!("{PREFIX}{release}"))
    }
}

impl Site<'_> {
    /// Returns the paths at which a view of `release` has links to its places.
    pub(super) fn writable_paths(&self, release: ReleaseId) -> Vec<PathBuf> {
        let home = self.views.below(Path::new(&format!("{PREFIX}{release}")));
        let names = home.and_then(|it| it.names()).unwrap_or_default();
        let names = names.iter().filter_map(|it| it.to_str()).filter(|it| *it != STAGING);
        names.map(|name| name.replace(SLASH, "/").into()).collect()
    }

    /// Opens the place to which a link of a view leads, if it leads to one.
    pub(super) fn writable_behind(&self, link: &Path) -> Option<Anchor> {
        let target = std::fs::read_link(link).ok()?;
        let below = target.strip_prefix(&self.directory.views).ok()?;
        below.to_str()?.starts_with(PREFIX).then(|| self.views.below(below).ok())?
    }

    /// Deletes the places of each release that has no view any more, unless it is the `next` one.
    pub(super) fn delete_writable(&self, next: Option<ReleaseId>) -> io::Result<()> {
        let needed: Vec<_> = self.list()?.iter().map(|it| it.release).chain(next).collect();
        for name in self.views.names()? {
            let release = name.to_str().and_then(|it| it.strip_prefix(PREFIX)?.parse().ok());
            if release.is_some_and(|it| !needed.contains(&it)) {
                self.views.clear(name)?;
            }
        }
        Ok(())
    }
}

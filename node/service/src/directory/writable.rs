//! Paths of `writable`: directories in which one release may write, and which vanish with it.
//!
//! Each begins with the files that the release has there. Those of a process lie beside its tree in the store, and are mounted.
//! Those of a release of files lie among its views, where the web server can follow a link to them.

use std::io;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use baton_base::id::ReleaseId;
use baton_release::manifest::{EntryKind, Manifest};

use super::Directory;
use super::anchor::Changes as _;
use super::anchor::{Anchor, Limits};
use super::persist::{self, STAGING};
use super::site::Site;
use baton_host::user::Owner;

/// Beginning of the name of each directory with the places of one release.
pub(crate) const PREFIX: &str = "writable-";

/// Character that stands for `/` in the name of a place. No path of `writable` has it.
const SLASH: &str = "=";

/// Returns the place of `path` in the `home` of a release's places.
pub(crate) fn place(home: &Path, path: &Path) -> PathBuf {
    home.join(path.to_string_lossy().replace('/', SLASH))
}

/// Makes each place that is missing, or belongs to another user than `owner`. A cache may hold the application's secrets, so other
/// users get no more rights than `directory` gives them, or none without it.
pub(crate) fn provide(
    home: &Path,
    paths: &[PathBuf],
    (tree, manifest): (&Path, &Manifest),
    owner: Option<Owner>,
    directory: Option<Limits>,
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
        let made = home.below(&name)?;
        let own = made.limits()?;
        let (group, others) =
            directory.map_or((own.group, 0o070), |it| (it.group, it.mode & 0o055));
        made.set_limits(Limits { group, mode: own.mode & (0o700 | others), ..own })?;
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
        let paths = names.map(|name| PathBuf::from(name.replace(SLASH, "/")));
        // `persist` may have got a path since the place was made.
        let is_kept = |path: &Path| {
            self.directory.persist.iter().any(|it| path.starts_with(it) || it.starts_with(path))
        };
        paths.filter(|path| !is_kept(path)).collect()
    }

    /// Opens the place of `path`, if `link` is the one that a view of `release` has there. Any other link may be a user's.
    pub(super) fn writable_behind(
        &self,
        link: &Path,
        release: ReleaseId,
        path: &Path,
    ) -> Option<Anchor> {
        let place = place(&self.directory.writable_home(release), path);
        let below = place.strip_prefix(&self.directory.views).ok()?;
        (std::fs::read_link(link).ok()? == place).then(|| self.views.below(below).ok())?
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

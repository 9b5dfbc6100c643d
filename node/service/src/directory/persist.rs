//! Paths of `persist`: files of the server, which appear in each release.

use std::ffi::OsStr;
use std::fs::{self, Permissions};
use std::io;
use std::os::unix::fs::{PermissionsExt as _, lchown};
use std::path::{Path, PathBuf};

use baton_base::id::GroupName;
use baton_release::manifest::{EntryKind, Manifest, ManifestEntry};

use super::anchor::Changes as _;
use super::anchor::{Anchor, make_directory};
use super::database::{self, is_database};
use super::{Directory, Linking, step};
use crate::adopted::changes::config_here;
use baton_files::access::Access;
use baton_host::config::{GroupConfig, UnitConfig};
use baton_host::store::Place;
use baton_host::user::Owner;

/// Place at which a unit sees the server's own directory, if that holds a database without a directory of its own.
const DATABASES: &str = "/run/baton-data";

/// Number of paths that a server reports, and the longest of them.
const REPORTED_MAX: usize = 4;
const REPORTED_BYTES_MAX: usize = 200;

/// Name under which a path is made, before it gets its place.
pub(super) const STAGING: &str = ".baton-new";

/// Returns the paths below a service's directory that belong to the server, with the directories of its databases.
pub fn paths(unit: &UnitConfig) -> Vec<PathBuf> {
    let databases = unit.persist.iter().filter(|it| is_database(it));
    unit.persist.iter().cloned().chain(databases.map(|it| database::directory_of(it))).collect()
}

/// Returns the paths that the server reports to the leader, databases first.
pub fn reported(unit: &UnitConfig) -> Vec<String> {
    let (databases, others): (Vec<_>, Vec<_>) = unit.persist.iter().partition(|it| is_database(it));
    let paths = databases.into_iter().chain(others).map(|it| it.display().to_string());
    paths.filter(|it| it.len() <= REPORTED_BYTES_MAX).take(REPORTED_MAX).collect()
}

/// Returns the lines of a unit file that mount the paths of `persist` into the release. A path inside another one has no mount,
/// because the service could put a link in its place.
pub fn mounts(unit: &UnitConfig) -> String {
    let directory = Directory::new(&unit.directory, &unit.persist);
    let own = directory.own();
    let line = |from: &Path, at: &Path| match from == at {
        true => format!("BindPaths={}\n", from.display()),
        false => format!("BindPaths={}:{}\n", from.display(), at.display()),
    };
    let mount = |kept: &Path| line(&own.join(kept), &unit.directory.join(kept));
    let lines = |kept: &PathBuf| match directory.databases().any(|it| it == kept) {
        false => mount(kept),
        true if directory.has_own_directory(kept) => mount(&database::directory_of(kept)),
        // The package's removal takes the paths that it must spare from these lines, so the database has its own, too.
        true => mount(kept) + &line(&own, Path::new(DATABASES)),
    };
    directory.outermost().map(lines).collect()
}

/// Returns what a release needs at the paths of `persist`, so that a unit can [mount](mounts) them.
pub fn places(directory: &Directory) -> Result<Vec<(PathBuf, Place)>, String> {
    let mut places = Vec::new();
    for kept in directory.outermost() {
        // systemd would mount whatever a link leads to, also what the link's owner cannot reach.
        let is_directory = check(directory, kept)?;
        Anchor::examine(&directory.own().join(kept)).map_err(directory.failed())?;
        // SQLite follows a link, and makes its journal beside the real file.
        let place = match is_directory {
            true => Place::Directory,
            false if !is_database(kept) => Place::File,
            false if directory.has_own_directory(kept) => {
                places.push((database::directory_of(kept), Place::Directory));
                Place::Link(database::link_target(kept))
            }
            false => Place::Link(Path::new(DATABASES).join(kept)),
        };
        places.push((kept.clone(), place));
    }
    Ok(places)
}

/// Makes each path that the server lacks, for `owner`. It gets the files that were there before baton, or else those of the release.
/// Without any, a name with a dot is that of a file, which only the administrator can write.
pub(crate) fn provide(
    directory: &Directory,
    tree: &Path,
    manifest: &Manifest,
    owner: Option<Owner>,
) -> Result<(), String> {
    if directory.has_views() {
        directory.site().and_then(|site| site.restore()).map_err(directory.failed())?;
    }
    let provided = directory.persist.iter().try_for_each(|kept| {
        let provided = provide_one(directory, kept, tree, manifest, owner);
        provided.map_err(|error| format!("{}: {error}", directory.own().join(kept).display()))
    });
    // A new path may have taken the place of a link, while the previous release still serves.
    if directory.shown().is_some() && directory.own() == directory.path {
        directory.link(Linking::Entries).map_err(directory.failed())?;
    }
    provided
}

fn provide_one(
    directory: &Directory,
    kept: &Path,
    tree: &Path,
    manifest: &Manifest,
    owner: Option<Owner>,
) -> io::Result<()> {
    let (own, name) = (directory.own(), kept.file_name().unwrap_or_default());
    let site = directory.has_views().then(|| directory.site()).transpose()?;
    site.iter().try_for_each(|site| site.make_way(kept))?;
    // The service can put a link into each directory that it may write.
    let parent = Anchor::make(&own)?.descend(kept.parent().unwrap_or(kept))?;
    let is_there = || parent.join(name).symlink_metadata().is_ok();
    let is_outermost = directory.outermost().any(|it| it == kept);
    if is_there() || site.map_or(Ok(false), |site| site.bring_back(kept, &parent))? {
        return Ok(());
    }
    if is_database(kept) && parent.join(database::link_target(kept)).is_file() {
        return step::symlink(database::link_target(kept), &parent.join(name));
    }
    // A link of the release would stay on the server for ever, and choose what is mounted.
    let entry = kept.to_str().and_then(|kept| manifest.get(kept));
    let is_released = entry.is_some_and(|it| !matches!(it.kind, EntryKind::Symlink { .. }));
    if is_released || !name.to_string_lossy().contains('.') || is_database(kept) {
        create(
            (&parent, name),
            kept,
            tree,
            if is_released { manifest.entries() } else { &[] },
            owner,
        )?;
    }
    if is_outermost && is_database(kept) && parent.join(name).is_file() {
        database::separate(&parent, kept, true)?;
    }
    Ok(())
}

/// Makes `name` in `parent`, from the entries of a release at `kept`. It appears whole or not at all.
pub(super) fn create(
    (parent, name): (&Anchor, &OsStr),
    kept: &Path,
    tree: &Path,
    entries: &[ManifestEntry],
    owner: Option<Owner>,
) -> io::Result<()> {
    parent.clear(STAGING)?;
    let staging = parent.own(Path::new(STAGING), 0o700)?;
    let top = staging.join("files");
    let mut made = Vec::new();
    for entry in entries {
        let Ok(below) = Path::new(entry.path.as_str()).strip_prefix(kept) else { continue };
        let to: PathBuf = top.iter().chain(below).collect();
        match &entry.kind {
            EntryKind::Dir { mode } => make_directory(&to, mode & 0o755 | 0o700)?,
            EntryKind::Symlink { target } => step::symlink(target, &to)?,
            EntryKind::File { mode, .. } => {
                step::copy(&tree.join(entry.path.as_str()), &to)?;
                fs::set_permissions(&to, Permissions::from_mode(mode & 0o755 | 0o200))?;
            }
        }
        made.push(to);
    }
    if made.is_empty() {
        match is_database(kept) {
            // An empty file is an empty database.
            true => drop(Access::Private.new_file(&top)?),
            false => make_directory(&top, 0o755)?,
        }
        made.push(top.clone());
    }
    if let Some(Owner { user, group }) = owner {
        made.iter().rev().try_for_each(|path| lchown(path, Some(user), Some(group)))?;
    }
    staging.sync()?;
    step::rename(&top, &parent.join(name))?;
    step::remove_dir(&parent.join(STAGING))
}

/// Refuses a path of `persist` that the server lacks. Returns whether it is a directory.
pub fn check(directory: &Directory, kept: &Path) -> Result<bool, String> {
    let own = directory.own();
    let path = own.canonicalize().unwrap_or(own).join(kept);
    let missing =
        |error| format!("{}, which `persist` in node.toml names: {error}", path.display());
    path.metadata().map(|found| found.is_dir()).map_err(missing)
}

/// Returns those of a release's `files` that its service will not see on this server, because `persist` covers them.
pub fn hidden(unit: &UnitConfig, files: impl Iterator<Item = PathBuf>) -> Vec<PathBuf> {
    let own = Directory::new(&unit.directory, &unit.persist).own();
    let covers = |file: &PathBuf| {
        unit.persist.iter().any(|kept| file.starts_with(kept) && own.join(kept).exists())
    };
    files.filter(|file| covers(file) && own.join(file).symlink_metadata().is_err()).collect()
}

/// Returns the files below `persist` that the release in `tree` adds or changes, and that differ from the server's own. Blocks.
pub(crate) fn hidden_changes(
    unit: &UnitConfig,
    [old, new]: [&Manifest; 2],
    tree: &Path,
) -> Vec<PathBuf> {
    let own = Directory::new(&unit.directory, &unit.persist).own();
    let is_hidden = |entry: &&ManifestEntry| {
        let path = Path::new(entry.path.as_str());
        matches!(entry.kind, EntryKind::File { .. })
            && unit.persist.iter().any(|kept| path.starts_with(kept) && own.join(kept).exists())
            && old.get(entry.path.as_str()) != Some(entry)
            && !have_same_bytes(&own.join(path), &tree.join(path))
    };
    new.entries().iter().filter(is_hidden).map(|entry| PathBuf::from(entry.path.as_str())).collect()
}

/// The service may have put a link or a pipe at `own`, so only a regular file of the same size is read.
fn have_same_bytes(own: &Path, released: &Path) -> bool {
    let size = |path: &Path| {
        path.symlink_metadata().ok().filter(fs::Metadata::is_file).map(|found| found.len())
    };
    let hash = |path: &Path| {
        let flags = rustix::fs::OFlags::NOFOLLOW
            | rustix::fs::OFlags::NONBLOCK
            | rustix::fs::OFlags::CLOEXEC;
        let file = fs::File::from(rustix::fs::open(path, flags, rustix::fs::Mode::empty()).ok()?);
        Some(
            blake3::Hasher::new()
                .update_reader(io::Read::take(file, size(released)?))
                .ok()?
                .finalize(),
        )
    };
    size(own) == size(released) && hash(own).is_some_and(|found| Some(found) == hash(released))
}

/// Says how the release's `files` below `persist` can take effect.
pub fn how_to_unhide(group: &GroupName, config: &GroupConfig, files: &[PathBuf]) -> String {
    let hiding =
        config.unit.persist.iter().filter(|kept| files.iter().any(|file| file.starts_with(kept)));
    let (of_group, of_server): (Vec<_>, Vec<_>) =
        hiding.partition(|kept| config.group_persist.contains(kept));
    let list = |paths: &[&PathBuf]| {
        Vec::from_iter(paths.iter().map(|path| path.display().to_string())).join(",")
    };
    let steps = [
        (!of_group.is_empty())
            .then(|| format!("baton group set {group} --unset-persist {}", list(&of_group))),
        (!of_server.is_empty()).then(|| {
            format!("take {} out of `persist` in node.toml on each server", list(&of_server))
        }),
    ];
    format!(
        "If releases are to bring these files, persist only the directories with data, and then: {}. That takes effect with the next deployment, or with: baton restart -g {group}",
        Vec::from_iter(steps.into_iter().flatten()).join(", and ")
    )
}

/// Returns the directories of this machine that hold the data of a group's users; none if the machine is not the node with this data directory.
pub fn to_back_up(data_dir: &Path, group: &GroupName) -> Vec<PathBuf> {
    let unit = config_here(data_dir).and_then(|mut it| it.groups.remove(group)).map(|it| it.unit);
    unit.map(|it| Directory::new(&it.directory, &it.persist).data_paths()).unwrap_or_default()
}

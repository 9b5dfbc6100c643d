//! Paths of `persist`: files of the server, which appear in each release.

use std::fs::{self, File, Permissions};
use std::io;
use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _, chown, lchown, symlink};
use std::path::{Path, PathBuf};

use baton_protocol::artifact::manifest::{EntryKind, Manifest, ManifestEntry};

use super::anchor::{Anchor, make_public};
use super::{Directory, Linking, clear, entries};
use crate::config::UnitConfig;
use crate::host::user::Owner;

/// Place at which a unit sees the server's own directory, if that holds a SQLite database.
const DATABASES: &str = "/run/baton-data";

/// Endings of the names of SQLite databases.
const SQLITE: [&str; 3] = ["sqlite", "sqlite3", "db"];

/// Returns whether a path names a SQLite database, which needs its journal beside it.
pub(crate) fn is_database(path: &Path) -> bool {
    path.extension().is_some_and(|ending| SQLITE.iter().any(|it| ending == *it))
}

/// Returns the lines of a unit file that mount the paths of `persist` into the release.
pub(crate) fn mounts(unit: &UnitConfig) -> String {
    let own = Directory::new(&unit.directory, &unit.persist).own();
    let mount = |from: &Path, at: &Path| match from == at {
        true => format!("BindPaths={}\n", from.display()),
        false => format!("BindPaths={}:{}\n", from.display(), at.display()),
    };
    let kept = unit.persist.iter().map(|kept| mount(&own.join(kept), &unit.directory.join(kept)));
    let has_database = unit.persist.iter().any(|kept| is_database(kept));
    kept.chain(has_database.then(|| mount(&own, Path::new(DATABASES)))).collect()
}

/// Makes each path that the server lacks, for `owner`. It gets the files that the release has there. Without any, a name with a
/// dot is that of a file, which only the administrator can write.
pub(crate) fn provide(
    directory: &Directory,
    tree: &Path,
    manifest: &Manifest,
    owner: Option<Owner>,
) -> Result<(), String> {
    for kept in &directory.persist {
        let provided = provide_one(directory, kept, tree, manifest, owner);
        provided.map_err(|error| format!("{}: {error}", directory.own().join(kept).display()))?;
    }
    // A new path may have taken the place of a link, while the previous release still serves.
    if directory.shown().is_some() && directory.own() == directory.path {
        directory.link(Linking::Entries).map_err(directory.failed())?;
    }
    Ok(())
}

fn provide_one(
    directory: &Directory,
    kept: &Path,
    tree: &Path,
    manifest: &Manifest,
    owner: Option<Owner>,
) -> io::Result<()> {
    let (own, name) = (directory.own(), kept.file_name().unwrap_or_default());
    entries::make_way(directory, kept)?;
    // The service can put a link into each directory that it may write.
    let parent = || {
        make_public(&own)?;
        Anchor::open(&own.canonicalize()?)?.descend(kept.parent().unwrap_or(Path::new("")))
    };
    // A link of the release would stay on the server for ever, and choose what is mounted.
    let entry = kept.to_str().and_then(|kept| manifest.get(kept));
    let is_released = entry.is_some_and(|it| !matches!(it.kind, EntryKind::Symlink { .. }));
    let is_file = name.to_string_lossy().contains('.');
    if own.join(kept).symlink_metadata().is_err() && (is_released || !is_file || is_database(kept))
    {
        create(&parent()?, kept, tree, if is_released { manifest.entries() } else { &[] }, owner)?;
    }
    // Behind a link of the service, the directory is not baton's business.
    match (owner, (is_database(kept) && own.join(kept).is_file()).then(parent)) {
        (Some(owner), Some(Ok(parent))) => allow_journal(&parent, owner),
        _ => Ok(()),
    }
}

/// Makes `kept` in its `parent`, from the entries of a release at that path. It appears whole or not at all.
fn create(
    parent: &Anchor,
    kept: &Path,
    tree: &Path,
    entries: &[ManifestEntry],
    owner: Option<Owner>,
) -> io::Result<()> {
    let new = parent.join(".baton-new");
    clear(&new)?;
    let staging = Anchor::own(&new)?;
    fs::set_permissions(staging.path(), Permissions::from_mode(0o700))?;
    let top = staging.join("files");
    let mut made = Vec::new();
    for entry in entries {
        let Ok(below) = Path::new(entry.path.as_str()).strip_prefix(kept) else { continue };
        let to: PathBuf = top.iter().chain(below).collect();
        match &entry.kind {
            EntryKind::Dir { mode } => {
                fs::create_dir(&to)?;
                fs::set_permissions(&to, Permissions::from_mode(mode & 0o755 | 0o700))?;
            }
            EntryKind::Symlink { target } => symlink(target, &to)?,
            EntryKind::File { mode, .. } => {
                fs::copy(tree.join(entry.path.as_str()), &to)?;
                fs::set_permissions(&to, Permissions::from_mode(mode & 0o755 | 0o200))?;
            }
        }
        made.push(to);
    }
    if made.is_empty() {
        match is_database(kept) {
            // An empty file is an empty database.
            true => File::create_new(&top)?.set_permissions(Permissions::from_mode(0o600))?,
            false => make_public(&top)?,
        }
        made.push(top.clone());
    }
    if let Some(Owner { user, group }) = owner {
        made.iter().rev().try_for_each(|path| lchown(path, Some(user), Some(group)))?;
    }
    staging.sync()?;
    fs::rename(top, parent.join(kept.file_name().unwrap_or_default()))?;
    fs::remove_dir(new)
}

/// Lets `owner` make files in a directory of root. With the sticky bit, it cannot replace those of others.
fn allow_journal(directory: &Anchor, owner: Owner) -> io::Result<()> {
    let found = directory.path().metadata()?;
    if (found.uid(), found.gid()) != (0, 0) || owner.user == 0 {
        return Ok(()); // the administrator has chosen who may write here
    }
    chown(directory.path(), None, Some(owner.group))?;
    fs::set_permissions(directory.path(), Permissions::from_mode(found.mode() & 0o7777 | 0o1070))
}

/// Refuses a path of `persist` that the server lacks. Returns whether it is a directory.
pub(crate) fn check(directory: &Directory, kept: &Path) -> Result<bool, String> {
    let path = directory.own().join(kept);
    let missing =
        |error| format!("{}, which `persist` in node.toml names: {error}", path.display());
    path.metadata().map(|found| found.is_dir()).map_err(missing)
}

/// Makes the places in a release at which a unit mounts the paths of `persist`.
pub(crate) fn make_places(directory: &Directory, tree: &Path) -> Result<(), String> {
    for kept in &directory.persist {
        let (is_directory, place) = (check(directory, kept)?, tree.join(kept));
        let database = Path::new(DATABASES).join(kept);
        let made = match place.symlink_metadata() {
            Ok(found) if found.is_dir() == is_directory && !found.is_symlink() => continue,
            Ok(_) if fs::read_link(&place).is_ok_and(|target| target == database) => continue,
            Ok(_) => {
                return Err(format!(
                    "the release has another kind of file at {}, which `persist` in node.toml names",
                    place.display()
                ));
            }
            Err(_) if is_directory => make_public(&place),
            Err(_) => make_public(place.parent().unwrap_or(tree)).and_then(|()| {
                // SQLite follows the link, and makes its journal beside the real file.
                if is_database(kept) {
                    symlink(database, &place)
                } else {
                    File::create(&place).map(drop)
                }
            }),
        };
        made.map_err(|error| format!("{}: {error}", place.display()))?;
    }
    Ok(())
}

/// Returns those of a release's `files` that its service will not see on this server, because `persist` covers them.
pub fn hidden(unit: &UnitConfig, files: impl Iterator<Item = PathBuf>) -> Vec<PathBuf> {
    let own = Directory::new(&unit.directory, &unit.persist).own();
    let covers = |file: &PathBuf| {
        unit.persist.iter().any(|kept| file.starts_with(kept) && own.join(kept).exists())
    };
    files.filter(|file| covers(file) && own.join(file).symlink_metadata().is_err()).collect()
}

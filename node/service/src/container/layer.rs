//! Reads a container's writable layer: the files that it wrote outside its volumes, which are
//! deleted with it.
//!
//! Root reads these files, but the container chooses their names. So no path lookup follows a
//! symlink or crosses a mount.

use std::collections::BTreeSet;
use std::fs::File;
use std::io::{self, Read};
use std::path::{Component, Path, PathBuf};

use rustix::fs::FileType;
use serde::{Deserialize, Serialize};

use super::inspection::ContainerInfo;
use super::written_data::DataFilter;
use baton_base::collect::CollectTree as _;
use baton_files::engine::ContainerEngine;
use baton_host::dir_handle::DirHandle;

/// First bytes of every SQLite database file.
pub(super) const SQLITE_HEADER: &[u8; 16] = b"SQLite format 3\0";

/// Limit on the entries scanned in one directory tree. Scanning this many takes a few seconds.
const ENTRIES_MAX: usize = 500_000;

/// Kind of a file that holds data.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum DataKind {
    /// A SQLite database, which counts wherever it is and whenever it was written.
    #[default]
    Database,
    File,
}

/// Returns whether a file belongs to a SQLite database beside it.
pub(super) fn is_journal(path: &Path) -> bool {
    ["-wal", "-shm", "-journal"].iter().any(|suffix| path.to_string_lossy().ends_with(suffix))
}

/// Open handle to a writable layer. It stays readable after the container stops.
pub(super) struct WritableLayer {
    root: DirHandle,
    /// Paths that the container wrote. `None` if `root` contains only such paths.
    written_paths: Option<BTreeSet<PathBuf>>,
}

impl WritableLayer {
    /// Opens the layer of a container. Returns `None` if the container has stopped, and only its
    /// engine can read the layer.
    pub(super) async fn for_container(
        engine: ContainerEngine,
        container: &ContainerInfo,
    ) -> Result<Option<Self>, String> {
        if let Some(root) =
            container.upper_directory().and_then(|upper| DirHandle::open(upper).ok())
        {
            return Ok(Some(Self { root, written_paths: None }));
        }
        let Some(root) = open_root(container) else { return Ok(None) };
        Ok(Some(Self { root, written_paths: Some(written_paths(engine, container).await?) }))
    }

    /// Returns the SQLite databases and the other data, as the container sees them. Does blocking I/O.
    pub(super) fn data(&self, filter: DataFilter) -> io::Result<Vec<(PathBuf, DataKind)>> {
        let paths = match &self.written_paths {
            Some(written_paths) => written_paths.iter().cloned().collect(),
            None => files_below(&self.root, Path::new("/"))?,
        };
        let kind_of = |path: &Path| {
            let mut file = self.open(path).ok()?;
            let modified_at = file.metadata().ok()?.modified().ok()?.try_into().ok()?;
            match has_sqlite_header(&mut file) {
                true => Some(DataKind::Database),
                false => (filter.is_data(path, modified_at) && !is_journal(path))
                    .then_some(DataKind::File),
            }
        };
        Ok(paths.into_iter().filter_map(|path| kind_of(&path).map(|kind| (path, kind))).collect())
    }

    /// Opens a regular file. Any other file type gives `NotFound`.
    pub(super) fn open(&self, path: &Path) -> io::Result<File> {
        let (parent, name) = path.parent().zip(path.file_name()).ok_or(io::ErrorKind::NotFound)?;
        let parent = self.root.open_subdir(&relative(parent))?;
        // Check the type first, because opening a device can have side effects.
        if FileType::from_raw_mode(parent.stat(name)?.st_mode) != FileType::RegularFile {
            return Err(io::ErrorKind::NotFound.into());
        }
        let file = parent.open_file(name)?;
        if file.metadata()?.is_file() { Ok(file) } else { Err(io::ErrorKind::NotFound.into()) }
    }
}

/// Opens the root directory of a running container.
pub(super) fn open_root(container: &ContainerInfo) -> Option<DirHandle> {
    DirHandle::open(Path::new(&format!("/proc/{}/root/.", container.state.pid))).ok()
}

/// Returns the paths that a container wrote. Filters out mount points, which the engine also lists
/// as changes.
pub(super) async fn written_paths(
    engine: ContainerEngine,
    container: &ContainerInfo,
) -> Result<BTreeSet<PathBuf>, String> {
    let changed_paths = container.changes(engine).await?.into_keys();
    Ok(changed_paths.filter(|path| container.mount_containing(path).is_none()).collect_set())
}

fn has_sqlite_header(file: &mut impl Read) -> bool {
    let mut header = [0; SQLITE_HEADER.len()];
    file.read_exact(&mut header).is_ok() && header == *SQLITE_HEADER
}

/// Keeps only the normal components of a container path, so that it cannot escape a directory that
/// it is joined to.
pub(super) fn relative(path: &Path) -> PathBuf {
    path.components().filter(|part| matches!(part, Component::Normal(_))).collect()
}

/// Returns every entry below `start_dir` that is not a directory. Does blocking I/O.
pub(super) fn files_below(root: &DirHandle, start_dir: &Path) -> io::Result<Vec<PathBuf>> {
    let (mut files, mut directories, mut count) = (Vec::new(), vec![start_dir.to_owned()], 0);
    while let Some(directory) = directories.pop() {
        let handle = match root.open_subdir(&relative(&directory)) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => continue, // the container has just deleted it
            opened => opened?,
        };
        for entry in handle.entries()? {
            count += 1;
            if count > ENTRIES_MAX {
                return Err(io::Error::other(format!(
                    "the container has written over {ENTRIES_MAX} files"
                )));
            }
            let is_directory = entry.file_type().is_ok_and(|kind| kind.is_dir());
            if is_directory { &mut directories } else { &mut files }
                .push(directory.join(entry.file_name()));
        }
    }
    Ok(files)
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::symlink;

    use super::*;

    #[test]
    fn a_database_is_found_by_its_header_and_never_through_a_link() {
        let (upper, outside) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
        std::fs::create_dir(upper.path().join("app")).unwrap();
        std::fs::write(upper.path().join("app/orders"), SQLITE_HEADER).unwrap();
        std::fs::write(upper.path().join("app/thumbs.db"), "another format of the same ending")
            .unwrap();
        std::fs::write(outside.path().join("server.db"), SQLITE_HEADER).unwrap();
        symlink(outside.path(), upper.path().join("out")).unwrap();
        symlink(outside.path().join("server.db"), upper.path().join("link.db")).unwrap();
        let listed = ["/app", "/app/orders", "/app/thumbs.db", "/out/server.db", "/link.db"]
            .map(PathBuf::from);
        for written in [None, Some(listed.into())] {
            let layer = WritableLayer {
                root: DirHandle::open(upper.path()).unwrap(),
                written_paths: written,
            };
            let filter = DataFilter { started_until: jiff::Timestamp::MAX };
            assert_eq!(layer.data(filter).unwrap(), [("/app/orders".into(), DataKind::Database)]);
        }
    }
}

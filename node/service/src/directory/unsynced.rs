//! Tracks what has changed in a new view, so that a switch syncs only that. Syncing the whole file system
//! would wait for the writes of every other program.

use std::collections::BTreeSet;
use std::io;
use std::path::PathBuf;

use baton_files::parallel;
use baton_host::store::SYNCFS_ENTRIES_MIN;

use super::dir_ops::{DirHandle, DirOps as _, must_sync};

/// Files and directories of a view that may not be on the disk yet.
#[derive(Clone, Debug, Default)]
pub(super) enum UnsyncedEntries {
    /// They are too many to sync one by one, or an earlier daemon has changed them.
    #[default]
    Any,
    /// Paths within the view.
    Only(BTreeSet<PathBuf>),
}

impl UnsyncedEntries {
    pub(super) const NONE: Self = Self::Only(BTreeSet::new());

    pub(super) fn add(&mut self, added_paths: impl IntoIterator<Item = PathBuf>) {
        let Self::Only(paths) = self else { return };
        paths.extend(added_paths);
        if paths.len() >= SYNCFS_ENTRIES_MIN {
            *self = Self::Any;
        }
    }

    /// Makes the entries durable. No other user may be able to enter the `view`.
    pub(super) fn sync(&self, view: &DirHandle) -> io::Result<()> {
        let Self::Only(paths) = self else { return view.sync() };
        if !must_sync()? {
            return Ok(());
        }
        let sync = |path: &&PathBuf| match view.open_file(path) {
            Ok(file) => file.sync_all().map(|()| true),
            // An entry has gone since, or its mode keeps the daemon out.
            Err(error) => Ok(error.kind() == io::ErrorKind::NotFound),
        };
        let entries = paths.iter().filter(|path| !path.as_os_str().is_empty());
        let are_synced = parallel::map_items(&Vec::from_iter(entries), sync)?;
        if are_synced.contains(&false) { view.sync() } else { Ok(()) }
    }
}

//! Adjusts the modification times of a release's files. Browsers revalidate with
//! `If-Modified-Since`, so a file's time must never go back from one release to the next, not even
//! in a rollback.

use std::fs::File;
use std::io;
use std::path::Path;
use std::time::{Duration, SystemTime};

use baton_base::id::ReleaseId;
use baton_release::manifest::EntryKind;

use super::Store;
use baton_files::error::StoreError;
use baton_files::error::{IoContext, path_in_tree};
use baton_files::parallel;

impl Store {
    /// Makes each file that differs between the releases newer in `next` than in `served`, and each
    /// unchanged file at least as new.
    ///
    /// # Errors
    /// A release is not staged, or a time cannot be set.
    pub fn advance_mtimes(&self, served: ReleaseId, next: ReleaseId) -> Result<(), StoreError> {
        let (old, new) = (self.manifest(served)?, self.manifest(next)?);
        let (old_tree, new_tree, now) = (self.tree(served)?, self.tree(next)?, SystemTime::now());
        let files =
            new.entries().iter().filter(|entry| matches!(entry.kind, EntryKind::File { .. }));
        let result = parallel::map_items(&Vec::from_iter(files), |entry| {
            let served_entry = old.get(entry.path.as_str());
            let is_same = served_entry.is_some_and(|it| it.kind.chunks() == entry.kind.chunks());
            let served_mtime = served_entry
                .and_then(|old_entry| modified(&path_in_tree(&old_tree, &old_entry.path)).ok());
            let minimum = match served_mtime {
                Some(served_mtime) if is_same => served_mtime,
                // HTTP dates have a resolution of one second.
                Some(served_mtime) => {
                    served_mtime.checked_add(Duration::from_secs(1)).map_or(now, |it| it.max(now))
                }
                None => now,
            };
            let path = path_in_tree(&new_tree, &entry.path);
            raise_mtime(&path, minimum).at("set the time of", &path)
        });
        result.map(drop)
    }
}

fn modified(path: &Path) -> io::Result<SystemTime> {
    path.symlink_metadata()?.modified()
}

fn raise_mtime(path: &Path, minimum: SystemTime) -> io::Result<()> {
    if modified(path)? < minimum { File::open(path)?.set_modified(minimum) } else { Ok(()) }
}

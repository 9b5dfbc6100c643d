//! Tracks the progress of directories that are being packed into releases.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use baton_host::store::PackProgress;

/// Directories that are being packed. Clones share the same data.
#[derive(Clone, Default)]
pub(super) struct PackTracker(Arc<Mutex<BTreeMap<PathBuf, PackProgress>>>);

impl PackTracker {
    pub(super) fn update(&self, directory: &Path, progress: PackProgress) {
        let mut progress_by_directory = self.lock();
        match progress_by_directory.get_mut(directory) {
            // Several threads report progress, so an older count may arrive last.
            Some(recorded)
                if (recorded.files_done, recorded.bytes_done)
                    > (progress.files_done, progress.bytes_done) => {}
            Some(recorded) => *recorded = progress,
            None => drop(progress_by_directory.insert(directory.to_owned(), progress)),
        }
    }

    pub(super) fn remove(&self, directory: &Path) {
        self.lock().remove(directory);
    }

    pub(super) fn list(&self) -> Vec<(PathBuf, PackProgress)> {
        self.lock().iter().map(|(directory, progress)| (directory.clone(), *progress)).collect()
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<PathBuf, PackProgress>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn progress_never_decreases_and_is_removed_at_the_end() {
        let (packing, path) = (PackTracker::default(), Path::new("/srv/shop"));
        for files_done in [1, 3, 2] {
            packing.update(path, PackProgress { files_done, files: 3, ..PackProgress::default() });
        }
        let recorded = packing.list();
        assert_eq!(recorded.iter().map(|(_, it)| it.files_done).collect::<Vec<_>>(), [3]);
        packing.remove(path);
        assert!(packing.list().is_empty());
    }
}

//! Recycles the tree of a retired release. Most of its files are hard links to those of the newest
//! release, so the next release can start from it, and link only what has changed.
//!
//! A *spare* tree stays in the trash, which a restart empties. It has only links that the newest release
//! has too, and so takes no blocks of its own.

use std::fs::{self, DirEntry};
use std::io;
use std::os::unix::fs::{DirEntryExt as _, MetadataExt as _};
use std::path::{Path, PathBuf};

use baton_base::id::ServiceName;
use baton_files::error::{IoContext as _, StoreError};
use baton_files::parallel;
use baton_files::walk::RELEASE_MODE_BITS;
use baton_release::manifest::{EntryKind, ManifestEntry};

use super::layout::TREE;
use super::partial::lock_ignoring_poison;
use super::{Store, disk};
use crate::dir_handle::DirHandle;

/// A smaller tree is linked anew in a few milliseconds.
const FILES_MIN: u64 = if cfg!(test) { 1 } else { 512 };

/// Mode bits of a directory that anybody may read and that its owner may change. Any other one may have
/// another owner or an ACL.
const ORDINARY_DIRECTORY: u32 = 0o705;

impl Store {
    /// Like [`Self::purge`], but keeps one spare tree for each service.
    ///
    /// # Errors
    /// A directory cannot be removed. The next start tries again.
    pub fn recycle(&self) -> Result<(), StoreError> {
        let _purging = lock_ignoring_poison(&self.purge_lock);
        while let Some((service, dir)) = self.pop_retired() {
            // It may have the last links to files of the release that has just been retired.
            let earlier_spare = self.state().spare_trees.remove(&service);
            earlier_spare.map_or(Ok(()), |spare| self.delete(&spare))?;
            let spare = self.make_spare(&service, &dir);
            self.delete(&dir)?;
            match spare {
                Ok(spare) => self.state().spare_trees.extend(spare.map(|it| (service, it))),
                Err(error) => tracing::warn!(%error, "the next release starts from an empty tree"),
            }
        }
        Ok(())
    }

    fn make_spare(&self, service: &ServiceName, dir: &Path) -> Result<Option<PathBuf>, StoreError> {
        let newest = self.newest_tree(service).filter(|it| it.manifest.file_count() >= FILES_MIN);
        let Some(newest) = newest else { return Ok(None) };
        let newest = DirHandle::open(&newest.dir).at("open", &newest.dir)?;
        disk::ensure_private_dir(&dir.join(TREE))?;
        self.prune(&dir.join(TREE), ORDINARY_DIRECTORY, |path, entry| {
            let is_directory = entry.file_type()?.is_dir();
            Ok(newest
                .stat(path)
                .is_ok_and(|twin| is_directory || twin.st_ino == entry.ino())
                .then_some(()))
        })?;
        // The next release syncs only what it changes itself.
        disk::sync_file_system(dir)?;
        let spare = self.layout.trash().join(self.next_number().to_string());
        disk::rename(&dir.join(TREE), &spare).map(|()| Some(spare))
    }

    /// Starts the new `tree` with the spare one of its service, if there is one. Of its files, only those stay
    /// that are intact, and for whose index in `entries` there is an `unchanged` entry. Returns which do,
    /// and which directories have lost no entry.
    pub(super) fn start_from_spare<'a>(
        &self,
        (service, tree): (&ServiceName, &Path),
        entries: &[ManifestEntry],
        unchanged: impl Fn(usize) -> Option<&'a ManifestEntry> + Sync,
    ) -> Result<Vec<bool>, StoreError> {
        let mut is_kept = vec![false; entries.len()];
        let spare = self.state().spare_trees.remove(service);
        let Some(spare) = spare else { return Ok(is_kept) };
        let files = DirHandle::open(&spare).at("open", &spare)?;
        let is_intact = |entry: &ManifestEntry| {
            files.stat(&entry.path).is_ok_and(|stat| self.is_shareable(&files, entry, &stat))
        };
        let kept = self.prune(&spare, ORDINARY_DIRECTORY, |path, found| {
            let Some((index, entry)) = find(entries, path, found)? else { return Ok(None) };
            let is_wanted = match entry.kind {
                EntryKind::Dir { mode } => {
                    found.metadata()?.mode() & 0o7777 == mode & RELEASE_MODE_BITS
                }
                _ => unchanged(index).is_some_and(is_intact),
            };
            Ok(is_wanted.then_some(index))
        });
        let kept = kept.and_then(|kept| disk::rename(&spare, tree).map(|()| kept));
        for index in kept.inspect_err(|_| _ = self.delete(&spare))? {
            is_kept.get_mut(index).into_iter().for_each(|flag| *flag = true);
        }
        Ok(is_kept)
    }

    /// Removes what does not belong into the tree of an interrupted attempt. A power cut may have brought back
    /// entries of a spare tree.
    pub(super) fn remove_surplus(
        &self,
        tree: &Path,
        entries: &[ManifestEntry],
    ) -> Result<(), StoreError> {
        disk::ensure_private_dir(tree)?;
        let keep = |path: &Path, found: &DirEntry| {
            let is_wanted = find(entries, path, found)?.is_some();
            // An interrupted seal may have given it a mode that keeps the daemon out.
            if is_wanted && found.file_type()?.is_dir() {
                disk::ensure_private_dir(&found.path()).map_err(io::Error::other)?;
            }
            Ok(is_wanted.then_some(()))
        };
        self.prune(tree, 0, keep).map(drop)
    }

    /// Removes all but the files and directories that `keep` accepts, and returns its results for the files, and for
    /// the directories that have lost no entry. A directory must also be the daemon's, and have the bits of `directory_mode`.
    fn prune<T: Copy + Send + Sync>(
        &self,
        tree: &Path,
        directory_mode: u32,
        keep: impl Fn(&Path, &DirEntry) -> io::Result<Option<T>> + Sync,
    ) -> Result<Vec<T>, StoreError> {
        let kept = parallel::walk_breadth_first((PathBuf::new(), None), |(parent, own_result)| {
            let mut own_result = *own_result;
            let (location, mut subdirectories, mut kept) =
                (tree.join(parent), Vec::new(), Vec::new());
            let dir = DirHandle::open(&location).at("open", &location)?;
            for entry in fs::read_dir(&location).at("list", &location)? {
                let entry = entry.at("list", &location)?;
                let (path, kind) =
                    (parent.join(entry.file_name()), entry.file_type().at("list", &location)?);
                let is_usable = kind.is_file()
                    || (kind.is_dir()
                        && entry.metadata().is_ok_and(|it| {
                            it.uid() == self.user && it.mode() & directory_mode == directory_mode
                        }));
                let result = keep(&path, &entry).at("list", &location)?.filter(|_| is_usable);
                own_result = own_result.filter(|_| result.is_some());
                match result {
                    Some(_) if kind.is_dir() => subdirectories.push((path, result)),
                    Some(result) => kept.push(result),
                    None if kind.is_dir() => self.delete(&entry.path())?,
                    None => {
                        let remove = || disk::remove_file(&entry.path()).map_err(io::Error::other);
                        match kind.is_file() {
                            true => self.hashes.unlink(&dir, entry.file_name().as_ref(), remove),
                            false => remove(),
                        }
                        .at("clear", &location)?;
                    }
                }
            }
            kept.extend(own_result);
            Ok::<_, StoreError>((subdirectories, kept))
        })?;
        Ok(kept.into_iter().flatten().collect())
    }
}

/// Returns the entry at `path`, with its index, if both it and `found` are directories or neither
/// is.
fn find<'a>(
    entries: &'a [ManifestEntry],
    path: &Path,
    found: &DirEntry,
) -> io::Result<Option<(usize, &'a ManifestEntry)>> {
    let is_directory = found.file_type()?.is_dir();
    let index = path
        .to_str()
        .and_then(|path| entries.binary_search_by(|it| it.path.as_str().cmp(path)).ok());
    Ok(index.and_then(|index| Some((index, entries.get(index)?))).filter(|(_, entry)| match entry
        .kind
    {
        EntryKind::Dir { .. } => is_directory,
        EntryKind::File { .. } => !is_directory,
        EntryKind::Symlink { .. } => false,
    }))
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::super::power_cut::{DiskChange, recorded, start_recording};
    use super::super::tests::{fetch_manifest, listing, pack, temp, transfer, write};
    use super::*;

    #[test]
    fn next_release_starts_from_a_retired_tree_and_gets_nothing_else_of_it() {
        let (source, data) = (temp(), [temp(), temp()]);
        let (source, stores) =
            (source.path(), data.each_ref().map(|it| Store::open(it.path()).unwrap()));
        let [seed, receiver] = &stores;
        let release = |version: &str, sequence| {
            write(source, "lib/changed", version.as_bytes(), 0o644);
            let packed = pack(seed, source, version, sequence);
            seed.forget_packed(packed.id);
            transfer(seed, receiver, &packed.signed);
            (packed.id, listing(source))
        };
        for name in ["lib/same", "lib/damaged", "gone/file", "becomes-directory", "becomes-file/a"]
        {
            write(source, name, name.as_bytes(), 0o644);
        }
        write(source, "secret", b"secret", 0o600);
        let ((first, _), (second, second_files)) = (release("1", 1), release("2", 2));
        let directories = stores.each_ref().map(|store| {
            let tree = store.tree(first).unwrap();
            write(&tree, "lib/foreign", b"foreign", 0o644);
            let directory = fs::File::open(tree.join("lib")).unwrap();
            store.retire(&BTreeSet::from([second])).unwrap();
            store.recycle().unwrap();
            let spare = store.state().spare_trees.values().next().cloned().unwrap();
            assert!(spare.join("lib/same").exists() && !spare.join("lib/changed").exists());
            directory
        });
        for path in ["gone", "becomes-file"] {
            fs::remove_dir_all(source.join(path)).unwrap();
        }
        fs::remove_file(source.join("becomes-directory")).unwrap();
        write(source, "becomes-directory/a", b"a", 0o644);
        write(source, "becomes-file", b"a", 0o644);
        fs::write(receiver.tree(second).unwrap().join("lib/damaged"), "lib/DAMAGED").unwrap();
        let (third, third_files) = release("3", 3);
        for (store, directory) in stores.iter().zip(directories) {
            let tree = store.tree(third).unwrap();
            assert_eq!(listing(&tree), third_files);
            assert_eq!(
                tree.join("lib").metadata().unwrap().ino(),
                directory.metadata().unwrap().ino()
            );
        }
        assert_eq!(listing(&seed.tree(second).unwrap()), second_files);

        seed.retire(&BTreeSet::from([third])).and_then(|_| seed.recycle()).unwrap();
        seed.retire(&BTreeSet::new()).and_then(|_| seed.recycle()).unwrap();
        assert_eq!(fs::read_dir(seed.layout.trash()).unwrap().count(), 0, "no release, no spare");
    }

    #[test]
    fn update_of_a_large_tree_syncs_only_what_it_has_changed() {
        let (source, data) = (temp(), [temp(), temp()]);
        let (source, stores) =
            (source.path(), data.each_ref().map(|it| Store::open(it.path()).unwrap()));
        let [seed, receiver] = &stores;
        let release = |sequence: u64| {
            let packed = pack(seed, source, &sequence.to_string(), sequence);
            seed.forget_packed(packed.id);
            transfer(seed, receiver, &packed.signed);
            packed.id
        };
        for number in 0..600 {
            write(source, &format!("{}/{number}", number % 4), b"old", 0o644);
        }
        let (_, second) = (release(1), release(2));
        for store in &stores {
            store.retire(&BTreeSet::from([second])).and_then(|_| store.recycle()).unwrap();
            start_recording(&store.layout.root);
        }
        write(source, "0/0", b"new", 0o644);
        write(source, "1/added", b"new", 0o644);
        fs::remove_file(source.join("2/2")).unwrap();
        let third = release(3);
        for store in &stores {
            assert_eq!(listing(&store.tree(third).unwrap()), listing(source));
            let synced =
                recorded(&store.layout.root).into_iter().filter_map(|change| match change {
                    DiskChange::SyncAll(_) => Some("everything".to_owned()),
                    DiskChange::Sync(path) => {
                        Some(path.to_str()?.split_once("/tree/")?.1.to_owned())
                    }
                    _ => None,
                });
            assert_eq!(
                Vec::from_iter(BTreeSet::from_iter(synced)),
                ["0", "0/0", "1", "1/added", "2"]
            );
        }
    }

    #[test]
    fn resumed_tree_loses_what_is_not_of_its_release() {
        let (source, from, to) = (temp(), temp(), temp());
        write(source.path(), "lib/file", b"file", 0o644);
        let seed = Store::open(from.path()).unwrap();
        let packed = pack(&seed, source.path(), "1", 1);
        let receiver = Store::open(to.path()).unwrap();
        fetch_manifest(&seed, &receiver, &packed.signed);
        write(&receiver.layout.partial(packed.id).join(TREE), "lib/surplus", b"old", 0o644);
        drop(receiver);
        let receiver = Store::open(to.path()).unwrap();
        transfer(&seed, &receiver, &packed.signed);
        assert_eq!(listing(&receiver.tree(packed.id).unwrap()), listing(source.path()));
    }
}

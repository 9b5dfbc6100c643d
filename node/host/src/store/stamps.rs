//! Records the stamps (identifying metadata, including the ctime) of the source files from which a
//! release was packed. When the next release of the service is packed, a file with an unchanged
//! stamp need not be read.
//!
//! The kernel updates a file's ctime on every change, and no process can set it back. A stamp
//! therefore also reveals an edit by `cp -p`.

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::fs;
use std::path::Path;
use std::sync::Arc;
use std::time::SystemTime;

use baton_base::codec;
use baton_base::id::ServiceName;
use baton_files::parallel;
use baton_mesh::chunker::ChunkParams;
use baton_release::dedup;
use baton_release::manifest::{EntryKind, ManifestEntry};

use super::layout::STAMPS;
use super::tree::Tree;
use super::verify::read_digest;
use super::{Store, disk};
use crate::dir_handle::DirHandle;
use crate::hash_cache::has_reliable_ctime;
use baton_files::error::StoreError;
use baton_files::error::path_in_tree;
use baton_files::stamp::{FileStamp, SETTLE_DURATION};
use baton_files::walk::SourceListing;

/// Stores the [`trusted`] stamps of the files in `source` in the release's directory.
pub(super) fn write(
    dir: &Path,
    source: (&Path, &SourceListing),
    scan_started_at: SystemTime,
) -> Result<(), StoreError> {
    disk::write_atomically(&dir.join(STAMPS), &codec::encode(&trusted(source, scan_started_at)))
}

/// Returns the stamp of each file, unless it is too recent, or its file system has no reliable ctime.
pub(super) fn trusted(
    (source, listing): (&Path, &SourceListing),
    scan_started_at: SystemTime,
) -> Vec<Option<FileStamp>> {
    let scan_started_at =
        scan_started_at.duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default();
    let ctime_limit = scan_started_at.saturating_sub(SETTLE_DURATION);
    let ctime_limit = (ctime_limit.as_secs().cast_signed(), i64::from(ctime_limit.subsec_nanos()));
    let mut is_device_reliable = BTreeMap::new();
    let stamps = listing.entries.iter().zip(&listing.stamps).map(|(entry, stamp)| {
        let is_reliable = || has_reliable_ctime(&path_in_tree(source, &entry.path));
        let is_trusted = matches!(entry.kind, EntryKind::File { .. })
            && stamp.changed < ctime_limit
            && *is_device_reliable.entry(stamp.device).or_insert_with(is_reliable);
        is_trusted.then_some(*stamp)
    });
    stamps.collect()
}

/// The newest release of a service, whose unchanged files the next release shares.
pub(super) struct Predecessor {
    tree: Arc<Tree>,
    pub files: DirHandle,
    /// Stamp of each entry of its manifest; empty unless it was packed here.
    stamps: Vec<Option<FileStamp>>,
}

impl Store {
    /// Returns the newest release of a service, if it has these chunk sizes.
    pub(super) fn predecessor(
        &self,
        service: &ServiceName,
        params: ChunkParams,
    ) -> Option<Predecessor> {
        let tree = self.newest_tree(service).filter(|tree| tree.manifest.params() == params)?;
        let stamps = fs::read(tree.dir.with_file_name(STAMPS))
            .ok()
            .and_then(|bytes| codec::decode_large::<Vec<Option<FileStamp>>>(&bytes).ok())
            .filter(|stamps| stamps.len() == tree.manifest.entries().len())
            .unwrap_or_default();
        Some(Predecessor { files: DirHandle::open(&tree.dir).ok()?, tree, stamps })
    }
}

impl Predecessor {
    /// Returns, for each file in `source` that is identical to one of the predecessor, that entry with its chunks.
    pub fn matching_entries(
        &self,
        source: &DirHandle,
        listing: &SourceListing,
    ) -> Vec<Option<&ManifestEntry>> {
        let indexes = dedup::counterparts(&listing.entries, self.tree.manifest.entries());
        let Ok(entries) = parallel::map_indices(indexes.len(), |index| {
            let file = listing.entries.get(index).zip(listing.stamps.get(index));
            let pair = file.zip(indexes.get(index).copied().flatten());
            Ok::<_, Infallible>(pair.and_then(|(file, old)| self.entry_if_equal(old, source, file)))
        });
        entries
    }

    fn entry_if_equal(
        &self,
        index: usize,
        source: &DirHandle,
        (source_entry, &stamp): (&ManifestEntry, &FileStamp),
    ) -> Option<&ManifestEntry> {
        let entry = self.tree.manifest.entries().get(index)?;
        let EntryKind::File { mode, size: size @ 1.., ref chunks } = entry.kind else {
            return None;
        };
        // Reinstalled dependencies have new stamps but the same content, and must not take extra
        // space.
        let has_same_content = || {
            source.open_file(&source_entry.path).is_ok_and(|file| {
                read_digest(&file, chunks, |_| {}).is_ok()
                    && file
                        .metadata()
                        .is_ok_and(|metadata| FileStamp::from_metadata(&metadata) == stamp)
            })
        };
        let is_equal = source_entry.kind == EntryKind::File { mode, size, chunks: Vec::new() }
            && (self.stamps.get(index) == Some(&Some(stamp)) || has_same_content());
        is_equal.then_some(entry)
    }
}

#[cfg(test)]
mod tests {
    use std::fs::File;
    use std::os::unix::fs::MetadataExt as _;
    use std::time::Duration;

    use super::super::tests::{listing, pack, temp, write};
    use super::*;

    #[test]
    fn only_identical_files_are_linked_from_the_previous_release() {
        let (data, source) = (temp(), temp());
        let (store, source) = (Store::open(data.path()).unwrap(), source.path());
        for name in ["same", "reinstalled", "disguised", "edited-in-store"] {
            write(source, name, b"one", 0o644);
        }
        write(source, "secret", b"one", 0o600);
        std::thread::sleep(SETTLE_DURATION + Duration::from_millis(100));
        let first = store.tree(pack(&store, source, "1", 1).id).unwrap();

        write(source, "reinstalled", b"one", 0o644);
        let time = source.join("disguised").metadata().unwrap().modified().unwrap();
        write(source, "disguised", b"two", 0o644);
        File::open(source.join("disguised")).unwrap().set_modified(time).unwrap();
        std::thread::sleep(Duration::from_millis(50));
        fs::write(first.join("edited-in-store"), b"rot").unwrap();
        let packed = pack(&store, source, "2", 2);

        let second = store.tree(packed.id).unwrap();
        assert_eq!(listing(&second), listing(source));
        assert!(store.check(packed.id).unwrap().is_empty());
        let links = |name| second.join(name).metadata().unwrap().nlink();
        assert_eq!(
            ["same", "reinstalled", "disguised", "edited-in-store", "secret"].map(links),
            [2, 2, 1, 1, 1]
        );
    }
}

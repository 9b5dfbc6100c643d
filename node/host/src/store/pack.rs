//! Packs a directory into a staged release (one that is complete and synced in the store). The
//! release is a copy, so later changes to the directory cannot reach the mesh.

use std::cmp::Reverse;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::SystemTime;

use baton_base::codec;
use baton_base::failpoint::{self, Failpoint};
use baton_base::id::{ReleaseId, Sequence, ServiceName, Version};
use baton_base::time::UnixTime;
use baton_mesh::chunker::ChunkParams;
use baton_mesh::signed_header::{ReleaseSignature, SignedHeader};
use baton_release::build::BuildRecord;
use baton_release::header::Header;
use baton_release::header::ReadHeader as _;
use baton_release::header::SourceKind;
use baton_release::manifest::{EntryKind, Manifest, ManifestEntry};
use baton_release::origin::Origin;

use super::chunking::{OfferFn, copy_and_chunk, copy_small};
use super::describe::{ReleaseDescription, describe, find_service, unsigned_header};
use super::layout::{HEADER, MANIFEST, TREE};
use super::portion_sender::{
    LARGE_FILE_BYTES, PORTIONS_TOTAL_BYTES_MIN, PortionSender, PortionSink,
};
use super::reuse::make_dirs;
use super::seal::FileOrigin;
use super::tree::Tree;
use super::{Store, disk, stamps};
use crate::dir_handle::DirHandle;
use baton_files::error::{IoContext, path_in_tree};
use baton_files::error::{SourceError, StoreError};
use baton_files::parallel;
use baton_files::walk::{SourceListing, walk};

#[derive(Clone, Debug)]
pub struct PackRequest {
    /// Directory to release.
    pub source: PathBuf,
    /// Service of the release; `None` for the one in its `baton.toml`.
    pub service: Option<ServiceName>,
    pub version: Version,
    /// Sequence number within the service.
    pub sequence: Sequence,
    /// Time after which no rollout forward to the release may be created.
    pub expires: Option<UnixTime>,
    /// Commit from which the directory comes, if known.
    pub origin: Option<Origin>,
    /// Inputs of the build that has made the directory, if any.
    pub build: Option<BuildRecord>,
    pub source_kind: SourceKind,
    /// Paths below the directory that are left out.
    pub excluded_paths: Vec<PathBuf>,
    /// Releases that the mesh knows, whether or not they are on this host. Their versions are
    /// already in use.
    pub known_releases: Vec<SignedHeader>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct PackProgress {
    pub files_done: u64,
    pub files: u64,
    pub bytes_done: u64,
    pub bytes: u64,
}

/// Result of packing a directory.
#[derive(Clone, Debug)]
pub struct PackedRelease {
    pub id: ReleaseId,
    /// Signed header, without signatures if the release is new: see [`Store::set_signatures`].
    pub signed: SignedHeader,
    pub header: Header,
    pub manifest: Arc<Manifest>,
    /// Whether the same version with the same content was already staged, so that no new release
    /// was created.
    pub was_staged: bool,
}

/// Adds up the progress of several threads.
struct ProgressCounter<'a> {
    files: AtomicU64,
    bytes: AtomicU64,
    totals: &'a SourceListing,
    report: &'a (dyn Fn(PackProgress) + Sync),
}

impl Store {
    /// Packs a directory into a release and stages it. The release is not signed yet.
    ///
    /// # Errors
    /// The directory is rejected (the error names the offending path), or the disk fails. Nothing
    /// is left behind.
    pub fn pack(
        &self,
        request: &PackRequest,
        progress: &(dyn Fn(PackProgress) + Sync),
    ) -> Result<PackedRelease, StoreError> {
        self.pack_and_offer(request, progress, None, &|_| {})
    }

    /// Like [`Self::pack`], but calls `offer` as soon as a new release can be served, which is
    /// before its files are synced. Portions (runs of chunks) of large files are sent to `sink`
    /// even earlier.
    ///
    /// # Errors
    /// As for [`Self::pack`]. An error can also occur after `offer` was called.
    pub fn pack_and_offer(
        &self,
        request: &PackRequest,
        progress: &(dyn Fn(PackProgress) + Sync),
        sink: Option<PortionSink<'_>>,
        offer: &dyn Fn(&PackedRelease),
    ) -> Result<PackedRelease, StoreError> {
        let source = request.source.canonicalize().at("find", &request.source)?;
        if self.layout.root.starts_with(&source) {
            return Err(StoreError::source(source, SourceError::ContainsStore));
        }
        let started = SystemTime::now();
        let listing = walk(&source, &request.excluded_paths)?;
        // If the copy would take more than half of the free space, empty the trash first.
        if self.free_bytes()? / 2 < listing.size_bytes {
            self.purge()?;
        }
        let dir = self.layout.staging().join(format!("pack-{}", self.next_number()));
        disk::ensure_private_dir(&dir)?;
        let free_bytes = self.free_bytes()?;
        let packed =
            self.pack_into(&dir, request, (&source, &listing, started), progress, sink, offer);
        let packed = packed.map_err(|error| match error.missing_bytes() {
            // Only this function knows how much space was needed.
            Some(_) => StoreError::NoSpace {
                path: self.layout.root.clone(),
                needed: listing.size_bytes,
                available: free_bytes,
            },
            None => error,
        });
        // If the directory is still there, packing failed or produced nothing new.
        if dir.exists() {
            let discarded = self.discard(&dir);
            return packed.and_then(|packed| discarded.map(|()| packed));
        }
        packed
    }

    /// Durably adds the publishers' signatures to a staged release.
    pub fn set_signatures(
        &self,
        release: ReleaseId,
        signatures: Vec<ReleaseSignature>,
    ) -> Result<SignedHeader, StoreError> {
        let dir = self.release_dir(release)?;
        let signed = SignedHeader { signatures, ..super::read_header(&dir, release)? };
        disk::write_atomically(&dir.join(HEADER), &codec::encode(&signed))?;
        Ok(signed)
    }

    fn pack_into(
        &self,
        dir: &Path,
        request: &PackRequest,
        (source, listing, started): (&Path, &SourceListing, SystemTime),
        progress: &(dyn Fn(PackProgress) + Sync),
        sink: Option<PortionSink<'_>>,
        offer: &dyn Fn(&PackedRelease),
    ) -> Result<PackedRelease, StoreError> {
        let tree = dir.join(TREE);
        let (service, service_file) = find_service(request, source)?;
        let params = self.chunk_params(&service, listing.size_bytes);
        let counter =
            ProgressCounter { files: 0.into(), bytes: 0.into(), totals: listing, report: progress };
        // Repacking an existing version may have to repair its release, so all files are read in
        // that case.
        let is_new = !self
            .list()
            .iter()
            .any(|staged| staged.service == service && staged.version == request.version);
        let predecessor = is_new.then(|| self.predecessor(&service, params)).flatten();
        // Hard-link the files that are unchanged since the previous release. A stamp is the
        // metadata that reveals a change to a file.
        let source_dir = DirHandle::open(source).at("open", source)?;
        let unchanged = predecessor.as_ref().map(|it| it.matching_entries(&source_dir, listing));
        let unchanged = unchanged.unwrap_or_default();
        let unchanged = |index: usize| unchanged.get(index).copied().flatten();
        let is_kept = self.start_from_spare((&service, &tree), &listing.entries, unchanged)?;
        make_dirs(&tree, &listing.entries, &is_kept)?;
        let tree_dir = DirHandle::open(&tree).at("open", &tree)?;
        let mut entries = parallel::map_indices(listing.entries.len(), |index| {
            if let Some((previous_release, entry)) = predecessor.as_ref().zip(unchanged(index))
                && (is_kept.get(index) == Some(&true)
                    || self.link_if_intact(&previous_release.files, (&tree_dir, &tree), entry)?)
            {
                counter.add(1, size_of_entry(entry));
                return Ok(Some(entry.clone()));
            }
            Ok::<_, StoreError>(None)
        })?;
        let mut origins = vec![FileOrigin::Linked; entries.len()];
        // Start with the largest files, so that their portions keep the network busy while the
        // small files are read.
        let files_to_copy = listing
            .entries
            .iter()
            .enumerate()
            .filter(|(index, _)| entries.get(*index).is_some_and(Option::is_none));
        let (mut large, small): (Vec<_>, Vec<_>) =
            files_to_copy.partition(|(_, it)| size_of_entry(it) >= LARGE_FILE_BYTES);
        large.sort_by_key(|(_, it)| Reverse(size_of_entry(it)));
        let uses_portions = is_new
            && large.iter().map(|(_, it)| size_of_entry(it)).sum::<u64>()
                >= PORTIONS_TOTAL_BYTES_MIN;
        let portion_sender =
            sink.filter(|_| uses_portions).map(|it| PortionSender::new(self, it, &service));
        for (files_to_copy, portion_sender) in [(large, portion_sender), (small, None)] {
            let copied = parallel::map_items(&files_to_copy, |&(index, entry)| {
                if let Some(stamp) = listing.stamps.get(index)
                    && let Some(copy) = copy_small(
                        (&source_dir, source),
                        (&tree_dir, &tree),
                        entry,
                        *stamp,
                        params,
                    )?
                {
                    counter.add(1, size_of_entry(entry));
                    return Ok((index, copy, FileOrigin::WrittenWhole));
                }
                let offer = |chunks: &[_]| {
                    portion_sender.iter().for_each(|sender| {
                        sender.offer(index, &path_in_tree(&tree, &entry.path), chunks)
                    })
                };
                copy_entry(source, &tree, entry, params, &counter, &offer)
                    .map(|copy| (index, copy, FileOrigin::Filled))
            })?;
            for (index, entry, origin) in copied {
                origins.get_mut(index).into_iter().for_each(|it| *it = origin);
                entries.get_mut(index).map(|it| it.replace(entry));
            }
        }
        for (origin, _) in origins.iter_mut().zip(is_kept).filter(|(_, is_kept)| *is_kept) {
            *origin = FileOrigin::Kept;
        }
        failpoint::reach(Failpoint::AllRead);
        let entries = entries.into_iter().flatten().collect();
        let ReleaseDescription { header, manifest, frame } =
            describe(request, source, (service, service_file), params, entries)?;
        let signed = match find_known_version(&header, &request.known_releases, source)? {
            Some(known) => known.clone(),
            None => unsigned_header(&header, &frame),
        };
        let packed = self.packed_release(signed, manifest)?;
        let packed = match self.find_staged_version(source, &packed.header)? {
            Some(staged) => {
                PackedRelease { was_staged: true, ..self.with_staged_header(staged, packed)? }
            }
            None => packed,
        };
        // If no server has an intact copy of a release, packing its source directory again repairs
        // it.
        if packed.was_staged && self.check(packed.id)?.is_empty() && self.is_usable(packed.id) {
            return Ok(packed);
        }
        self.state().unacknowledged.insert(packed.id);
        disk::write_atomically(&dir.join(MANIFEST), &frame)?;
        disk::write_atomically(&dir.join(HEADER), &codec::encode(&packed.signed))?;
        // Do not offer earlier: until the copy is complete, a change to the source would leave a
        // release that nobody can fetch.
        if !packed.was_staged {
            let tree = Tree::new(packed.id, tree, Arc::clone(&packed.manifest));
            self.state().offered.insert(packed.id, Arc::new(tree));
            offer(&packed);
        }
        let stage_result = stamps::write(dir, (source, listing), started)
            .and_then(|()| self.stage(dir, packed.id, &packed.header, &packed.manifest, &origins));
        if stage_result.is_err() {
            self.state().offered.remove(&packed.id);
            self.files.close(packed.id);
        }
        stage_result.map(|()| packed)
    }

    fn packed_release(
        &self,
        signed: SignedHeader,
        manifest: Manifest,
    ) -> Result<PackedRelease, StoreError> {
        let (id, manifest) = (signed.id(), Arc::new(manifest));
        let header = super::decode_header(id, &signed)?;
        Ok(PackedRelease { id, signed, header, manifest, was_staged: false })
    }

    fn with_staged_header(
        &self,
        id: ReleaseId,
        packed: PackedRelease,
    ) -> Result<PackedRelease, StoreError> {
        let signed = self.header(id)?;
        let header = super::decode_header(id, &signed)?;
        Ok(PackedRelease { id, signed, header, ..packed })
    }

    /// Returns the staged release of the same version, which must have the same contents.
    fn find_staged_version(
        &self,
        source: &Path,
        new_header: &Header,
    ) -> Result<Option<ReleaseId>, StoreError> {
        let list = self.list();
        let has_same_version = |staged: &&super::StagedRelease| {
            staged.service == new_header.service && staged.version == new_header.version
        };
        let Some(staged) = list.iter().find(has_same_version) else { return Ok(None) };
        let staged_header = super::decode_header(staged.id, &self.header(staged.id)?)?;
        if staged_header.manifest_pieces == new_header.manifest_pieces {
            return Ok(Some(staged.id));
        }
        Err(version_taken(source, new_header))
    }

    /// Returns the chunk sizes, based on the service's last release on this host.
    fn chunk_params(&self, service: &ServiceName, bytes: u64) -> ChunkParams {
        let previous_params = self.newest_tree(service).map(|old| old.manifest.params());
        previous_params.map_or_else(
            || ChunkParams::for_size(bytes),
            |previous_params| ChunkParams::for_next_release(previous_params, bytes),
        )
    }
}

/// Returns the release of the same version that the mesh knows, and fails if its content differs. A
/// release that is merely missing from this disk thus keeps its ID.
pub(super) fn find_known_version<'a>(
    new_header: &Header,
    known_releases: &'a [SignedHeader],
    source: &Path,
) -> Result<Option<&'a SignedHeader>, StoreError> {
    for signed in known_releases {
        let Ok(known_header) = signed.header() else { continue };
        if known_header.service == new_header.service && known_header.version == new_header.version
        {
            let has_same_content = known_header.manifest_pieces == new_header.manifest_pieces;
            return if has_same_content {
                Ok(Some(signed))
            } else {
                Err(version_taken(source, new_header))
            };
        }
    }
    Ok(None)
}

fn version_taken(source: &Path, new_header: &Header) -> StoreError {
    let (service, version) = (new_header.service.clone(), new_header.version.clone());
    StoreError::source(source, SourceError::VersionTaken { service, version })
}

impl ProgressCounter<'_> {
    fn add(&self, files: u64, bytes: u64) {
        let files_done = self.files.fetch_add(files, Ordering::Relaxed) + files;
        let bytes_done = self.bytes.fetch_add(bytes, Ordering::Relaxed) + bytes;
        let (files, bytes) = (self.totals.files, self.totals.size_bytes);
        (self.report)(PackProgress { files_done, files, bytes_done, bytes });
    }
}

fn size_of_entry(entry: &ManifestEntry) -> u64 {
    if let EntryKind::File { size, .. } = entry.kind { size } else { 0 }
}

/// Copies a file into the new tree and computes its chunks. Any other entry is returned unchanged.
fn copy_entry(
    source: &Path,
    tree: &Path,
    entry: &ManifestEntry,
    params: ChunkParams,
    counter: &ProgressCounter<'_>,
    offer: OfferFn<'_>,
) -> Result<ManifestEntry, StoreError> {
    let EntryKind::File { mode, size, .. } = entry.kind else { return Ok(entry.clone()) };
    let (from, to) = (path_in_tree(source, &entry.path), path_in_tree(tree, &entry.path));
    let chunks = copy_and_chunk(&from, &to, size, params, &|bytes| counter.add(0, bytes), offer)?;
    counter.add(1, 0);
    Ok(ManifestEntry { path: entry.path.clone(), kind: EntryKind::File { mode, size, chunks } })
}

#[cfg(test)]
mod tests {
    use std::process::Command;
    use std::sync::mpsc;

    use super::super::tests::{pack, request, temp, write};
    use super::*;

    #[test]
    fn offered_release_is_served_even_if_its_source_changes() {
        let (data, source) = (temp(), temp());
        let (store, source) = (&Store::open(data.path()).unwrap(), source.path());
        for number in 1..=20 {
            let text = format!("page {number}").into_bytes();
            write(source, "page", &text, 0o644);
            let (offers, offered) = mpsc::channel();
            let offer = |packed: &PackedRelease| {
                write(source, "page", b"changed", 0o644);
                assert!(!store.is_staged(packed.id));
                offers.send(packed.clone()).unwrap();
            };
            std::thread::scope(|scope| {
                // A peer reads all the time, also while the directory moves.
                scope.spawn(move || {
                    let PackedRelease { id, header, .. } =
                        offered.recv_timeout(std::time::Duration::from_secs(60)).unwrap();
                    while {
                        assert_eq!(store.read_chunk(id, 0).unwrap(), text);
                        assert!(
                            header.manifest_pieces[0]
                                .matches(&store.read_manifest_piece(id, 0).unwrap())
                        );
                        !store.is_staged(id)
                    } {}
                });
                let request = request(source, &format!("v{number}"), number);
                store.pack_and_offer(&request, &|_| {}, None, &offer).unwrap();
            });
        }
    }

    #[test]
    fn failure_or_kill_after_the_offer_leaves_nothing_and_allows_a_retry() {
        let (data, killed, source) = (temp(), temp(), temp());
        let (store, source) = (Store::open(data.path()).unwrap(), source.path());
        write(source, "page", b"one", 0o644);
        let (offered, blocker) = (std::cell::Cell::new(None), store.layout.releases().join("web"));
        let offer = |packed: &PackedRelease| {
            let mut copy = Command::new("cp");
            assert!(copy.arg("-aT").args([data.path(), killed.path()]).status().unwrap().success());
            std::fs::write(&blocker, "").unwrap();
            offered.set(Some(packed.id));
        };
        store.pack_and_offer(&request(source, "v1", 1), &|_| {}, None, &offer).unwrap_err();
        std::fs::remove_file(&blocker).unwrap();
        let release = offered.get().unwrap();
        for store in [store, Store::open(killed.path()).unwrap()] {
            assert!(store.list().is_empty());
            assert!(matches!(store.read_chunk(release, 0), Err(StoreError::Unknown(_))));
            assert_eq!(pack(&store, source, "v1", 1).id, release);
            assert_eq!(store.read_chunk(release, 0).unwrap(), b"one");
        }
    }
}

//! Storage for [portions](baton_release::portion), on the seed (the node that packs the release)
//! and on the receivers. A portion is a run of chunks that is sent before its release's manifest
//! exists.
//!
//! A receiver writes each chunk at its offset in a temporary file. When the manifest arrives, that
//! file moves into the release with one rename. Which chunks the file has is tracked only in
//! memory, so the next start deletes it.

use std::collections::BTreeMap;
use std::fs::File;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};

use baton_base::id::{NodeId, ReleaseId, ServiceName};
use baton_mesh::chunk::ChunkRef;
use baton_release::dedup;
use baton_release::portion::Portion;

use super::partial::lock_ignoring_poison;
use super::writeback::Writeback;
use super::{Store, disk};
use baton_files::error::{IoContext, StoreError};

/// Limit on portion files, all of which stay open.
const FILES_MAX: usize = 128;

#[derive(Debug, Default)]
pub(super) struct Portions {
    index: Mutex<PortionIndex>,
    writeback: Writeback,
}

#[derive(Debug, Default)]
struct PortionIndex {
    files: BTreeMap<FileId, PortionFile>,
    /// File of each portion, and its chunks with their offsets.
    portions: BTreeMap<ReleaseId, (FileId, Vec<(u64, ChunkRef)>)>,
}

/// The service, the seed, and the number that the seed gave the file.
type FileId = (ServiceName, NodeId, u64);

#[derive(Debug)]
struct PortionFile {
    file: Arc<File>,
    path: PathBuf,
    /// The directory that was created for the file. `None` on the seed, where the file is part of
    /// the release.
    dir: Option<PathBuf>,
    /// Start and end of each portion. They never overlap, so no write changes a chunk that is
    /// already present.
    ranges: BTreeMap<u64, u64>,
    /// Verified chunks that were written, by their offsets.
    written: BTreeMap<u64, ChunkRef>,
}

/// A chunk of a portion, and where it is stored.
pub(super) struct PortionChunk {
    id: FileId,
    file: Arc<File>,
    path: PathBuf,
    offset: u64,
    pub chunk: ChunkRef,
    is_present: bool,
}

impl PortionIndex {
    /// Adds a portion, and calls `open` if its file is new. Returns `false` if too many files are
    /// open, or if the portion overlaps another.
    fn add(
        &mut self,
        id: ReleaseId,
        portion: &Portion,
        open: impl FnOnce() -> Result<PortionFile, StoreError>,
    ) -> Result<bool, StoreError> {
        let key = (portion.service.clone(), portion.seed, portion.file);
        if !self.files.contains_key(&key) && self.files.len() < FILES_MAX {
            self.files.insert(key.clone(), open()?);
        }
        let Some(portion_file) = self.files.get_mut(&key) else { return Ok(false) };
        let start = portion.offset;
        let end = start + portion.chunks.iter().map(|it| u64::from(it.len)).sum::<u64>();
        if portion_file
            .ranges
            .range(..end)
            .next_back()
            .is_some_and(|(_, range_end)| *range_end > start)
        {
            return Ok(false);
        }
        portion_file.ranges.insert(start, end);
        let chunks = dedup::offsets(&portion.chunks)
            .map(|(chunk_offset, chunk)| (start + chunk_offset, chunk));
        self.portions.insert(id, (key, chunks.collect()));
        Ok(true)
    }
}

impl PortionFile {
    fn new(file: File, path: PathBuf, dir: Option<PathBuf>) -> Self {
        Self { file: Arc::new(file), path, dir, ranges: BTreeMap::new(), written: BTreeMap::new() }
    }
}

impl PortionChunk {
    /// Reads the chunk without verifying it. This process hashed the same bytes a moment ago, and
    /// the receiver hashes them again.
    pub fn read(&self) -> Result<Vec<u8>, StoreError> {
        let bytes = disk::read_at(&self.file, &self.path, self.offset, self.chunk.len as usize)?;
        bytes
            .filter(|_| self.is_present)
            .ok_or_else(|| StoreError::Corrupted { path: self.path.clone(), offset: self.offset })
    }
}

impl Store {
    /// Reserves space for a portion, whose chunks [`Self::write_chunk`] then accepts under `id`.
    /// Returns `false` if the store has no room for it.
    pub fn reserve_portion(&self, id: ReleaseId, portion: &Portion) -> Result<bool, StoreError> {
        let (free_bytes, mut portion_index) =
            (self.free_bytes()?, lock_ignoring_poison(&self.portions.index));
        let reserved_bytes: u64 = portion_index
            .files
            .values()
            .flat_map(|it| &it.ranges)
            .map(|(start, end)| end - start)
            .sum();
        if !portion.fits(reserved_bytes, free_bytes) {
            return Ok(false);
        }
        portion_index.add(id, portion, || {
            // Every version of baton deletes a directory of this name when it starts.
            let dir = self.layout.staging().join(format!("pack-{}", self.next_number()));
            let path = dir.join("portions");
            disk::ensure_private_dir(&dir)?;
            Ok(PortionFile::new(disk::open_to_fill(&path)?, path, Some(dir)))
        })
    }

    /// Serves a portion from a file that is being packed.
    pub(super) fn serve_portion(
        &self,
        id: ReleaseId,
        portion: &Portion,
        path: &Path,
    ) -> Result<bool, StoreError> {
        let open =
            || Ok(PortionFile::new(File::open(path).at("open", path)?, path.to_owned(), None));
        lock_ignoring_poison(&self.portions.index).add(id, portion, open)
    }

    /// Deletes the portions of one service, or of all services.
    pub fn discard_portions(&self, service: Option<&ServiceName>) {
        let is_discarded = |id: &FileId| service.is_none_or(|it| *it == id.0);
        let mut portion_index = lock_ignoring_poison(&self.portions.index);
        portion_index.portions.retain(|_, (id, _)| !is_discarded(id));
        let (discarded_files, kept_files) = std::mem::take(&mut portion_index.files)
            .into_iter()
            .partition(|(id, _)| is_discarded(id));
        portion_index.files = kept_files;
        drop(portion_index);
        self.portions.writeback.close();
        for dir in discarded_files.into_values().filter_map(|it| it.dir) {
            if let Err(error) = disk::remove_tree(&dir) {
                tracing::warn!(%error, "deleting chunks that came before their release");
            }
        }
    }

    /// Returns the location of a chunk, if `id` identifies a portion.
    pub(super) fn find_portion_chunk(&self, id: ReleaseId, index: u32) -> Option<PortionChunk> {
        let portion_index = lock_ignoring_poison(&self.portions.index);
        let (id, chunks) = portion_index.portions.get(&id)?;
        let (portion_file, &(offset, chunk)) =
            portion_index.files.get(id).zip(chunks.get(index as usize))?;
        let is_present = portion_file.dir.is_none() || portion_file.written.contains_key(&offset);
        Some(PortionChunk {
            id: id.clone(),
            file: Arc::clone(&portion_file.file),
            path: portion_file.path.clone(),
            offset,
            chunk,
            is_present,
        })
    }

    /// Writes verified bytes. After a failure it is unknown which earlier writes were lost, so all
    /// portions are discarded.
    pub(super) fn write_portion_chunk(
        &self,
        location: PortionChunk,
        bytes: &[u8],
    ) -> Result<(), StoreError> {
        let PortionChunk { id, file, path, offset, chunk, is_present: false } = location else {
            return Ok(());
        };
        let range = offset..offset + bytes.len() as u64;
        disk::write_at(&file, &path, offset, bytes)
            .and_then(|()| self.portions.writeback.throttle(file, range).at("write", &path))
            .inspect_err(|_| self.discard_portions(None))?;
        if let Some(portion_file) = lock_ignoring_poison(&self.portions.index).files.get_mut(&id) {
            portion_file.written.insert(offset, chunk);
        }
        Ok(())
    }

    /// Picks the received file that contains the most of these chunks, and moves it to `path` if it
    /// has more than `present_count`. Returns the offsets of the chunks that it contains.
    pub(super) fn take_portions(
        &self,
        service: &ServiceName,
        chunks: &[ChunkRef],
        present_count: usize,
        path: &Path,
    ) -> Result<Option<Vec<u64>>, StoreError> {
        let mut portion_index = lock_ignoring_poison(&self.portions.index);
        let matching_offsets = |portion_file: &PortionFile| {
            let written = dedup::offsets(chunks).filter(|(chunk_offset, chunk)| {
                portion_file.written.get(chunk_offset) == Some(chunk)
            });
            Vec::from_iter(written.map(|(chunk_offset, _)| chunk_offset))
        };
        let candidates =
            portion_index.files.iter().filter(|(id, it)| id.0 == *service && it.dir.is_some());
        let best = candidates
            .map(|(id, it)| (id.clone(), matching_offsets(it)))
            .max_by_key(|(_, offsets)| offsets.len());
        let Some((id, good)) = best.filter(|(_, offsets)| offsets.len() > present_count) else {
            return Ok(None);
        };
        portion_index.portions.retain(|_, (file_id, _)| *file_id != id);
        let Some(portion_file) = portion_index.files.remove(&id) else { return Ok(None) };
        self.portions.writeback.close();
        disk::rename(&portion_file.path, path)?;
        disk::set_len(&portion_file.file, path, chunks.iter().map(|it| u64::from(it.len)).sum())?;
        portion_file.dir.iter().try_for_each(|dir| disk::remove_tree(dir))?;
        Ok(Some(good))
    }
}

#[cfg(test)]
mod tests {
    use baton_mesh::trust::credential::{Rights, Signer};
    use baton_mesh::trust::key::SecretKey;
    use baton_release::portion::SignedPortion;

    use super::super::tests::{
        fetch, fetch_manifest, listing, missing, noise, request, temp, write,
    };
    use super::super::{PackedRelease, PortionSink};
    use super::*;
    use baton_files::walk::sorted_entries;

    /// Packs `source`, and gives each portion to `to` at once. Also returns the portions.
    fn pack(
        from: &Store,
        to: &Store,
        source: &Path,
        number: u64,
    ) -> (PackedRelease, Vec<(ReleaseId, Portion)>) {
        let key = SecretKey::from_seed([1; 32]);
        let signer = &Signer::issue(&key, key.clone(), "ci".parse().unwrap(), Rights::all(), None);
        let sent = Mutex::new(Vec::new());
        let send = &|signed: SignedPortion, portion: Portion| {
            assert!(to.reserve_portion(signed.id(), &portion).unwrap());
            fetch(from, to, signed.id(), &Vec::from_iter(0..portion.chunks.len() as u32));
            lock_ignoring_poison(&sent).push((signed.id(), portion));
        };
        let (request, outlet) = (
            request(source, &format!("v{number}"), number),
            PortionSink { seed: NodeId([1; 32]), signer, send },
        );
        let packed = from.pack_and_offer(&request, &|_| {}, Some(outlet), &|_| {}).unwrap();
        (packed, sent.into_inner().unwrap())
    }

    #[test]
    fn portions_are_reused_by_their_release_and_omit_known_chunks() {
        let (first, second, source) = (temp(), temp(), temp());
        let ([from, to], source) =
            ([&first, &second].map(|it| Store::open(it.path()).unwrap()), source.path());
        for (number, name) in [(1, "one"), (2, "two")] {
            write(source, name, &noise(6 << 20, number), 0o755);
            let (packed, sent) = pack(&from, &to, source, number);
            let bytes: u64 = sent.iter().map(|(_, it)| it.cost()).sum();
            assert!(bytes <= 6 << 20 && !to.is_staged(packed.id), "{bytes}");
            let prepared = fetch_manifest(&from, &to, &packed.signed);
            assert!(prepared.resumed_bytes > 2 << 20, "{}", prepared.resumed_bytes);
            fetch(&from, &to, packed.id, &missing(&prepared));
            to.seal(packed.id).unwrap();
            assert_eq!(listing(&to.tree(packed.id).unwrap()), listing(source));
            assert!(sorted_entries(&to.layout.staging()).unwrap().is_empty());
        }
    }

    #[test]
    fn unrelated_portions_are_ignored_and_deleted_on_restart() {
        let (first, second, source) = (temp(), temp(), temp());
        let ([from, to], source) =
            ([&first, &second].map(|it| Store::open(it.path()).unwrap()), source.path());
        write(source, "file", &noise(6 << 20, 1), 0o644);
        let (id, portion) = pack(&from, &to, source, 1).1.remove(0);
        assert!(matches!(
            to.write_chunk(id, 0, b"wrong"),
            Err(StoreError::ChunkHashMismatch { .. })
        ));
        let over = Portion { offset: portion.offset + 1, ..portion };
        assert!(!to.reserve_portion(ReleaseId([9; 32]), &over).unwrap());

        write(source, "file", &noise(6 << 20, 2), 0o644);
        let other = from.pack(&request(source, "v2", 2), &|_| {}).unwrap();
        assert_eq!(fetch_manifest(&from, &to, &other.signed).present.count(), 0);
        drop(to);
        let to = Store::open(second.path()).unwrap();
        assert_eq!(sorted_entries(&to.layout.staging()).unwrap(), [to.layout.partial(other.id)]);
    }
}

//! The server's part of patches: it chooses the *base* of an upload, and reads it for the requests that follow.
//! All functions do blocking I/O.
//!
//! A base comes from the client's own earlier uploads, or from the newest release of a service that it may
//! release. So a key learns nothing about another service.

use std::collections::{BTreeSet, HashSet};
use std::io;
use std::sync::{Arc, PoisonError};

use baton_api::upload::{Base64Bytes, UploadBase};
use baton_base::codec;
use baton_base::id::{ChunkHash, ServiceName};
use baton_files::access::FileAccess;
use baton_host::store::newest_manifests;
use baton_mesh::chunk::ChunkRef;
use baton_mesh::trust::credential::Scope;
use baton_release::manifest::ManifestEntry;

use crate::cache::CacheKind;
use crate::receiver::{UploadReceiver, UploadedChunks};

/// A smaller chunk is no part of a base, because naming it would cost about what it saves.
pub(crate) const CHUNK_BYTES_MIN: u32 = 256;

/// So many chunks fit into one message between servers.
const CHUNKS_MAX: usize = 32 * 1024;

/// Bounds the waste of a base that is much larger than its upload.
const CHUNKS_PER_MISSING_MAX: usize = 4;
const CHUNKS_MIN: usize = 256;

/// File with the chunks of the last lists in a cache, the newest first.
const RECENT_LISTS_FILE: &str = "lists";
const RECENT_LISTS_MAX: usize = 8;

/// The first bytes of a chunk's hash. A client that takes another chunk for it only fails a patch.
pub(crate) type ShortHash = [u8; 6];

pub(crate) fn short_hash(ChunkHash([a, b, c, d, e, f, ..]): ChunkHash) -> ShortHash {
    [a, b, c, d, e, f]
}

impl UploadReceiver {
    fn recent_lists(&self) -> Vec<Vec<ChunkRef>> {
        let bytes = std::fs::read(self.cache.directory.join(RECENT_LISTS_FILE)).unwrap_or_default();
        codec::decode_large(&bytes).unwrap_or_default()
    }

    pub(crate) fn remember_list(&self, pieces: &[ChunkRef]) -> io::Result<()> {
        let earlier_lists = self.recent_lists().into_iter().filter(|list| list != pieces);
        let lists = Vec::from_iter(
            [pieces.to_vec()].into_iter().chain(earlier_lists).take(RECENT_LISTS_MAX),
        );
        FileAccess::Private
            .write(self.cache.directory.join(RECENT_LISTS_FILE), codec::encode(&lists))
    }

    /// Returns the base for the list itself: the recent list that shares most chunks with it, or else whose size is
    /// the closest.
    pub(crate) fn base_for_list(
        &self,
        pieces: &[ChunkRef],
        missing_count: u32,
    ) -> io::Result<Option<UploadBase>> {
        let (known, len) = (BTreeSet::from_iter(pieces), crate::upload::total_len(pieces));
        let closest = self.recent_lists().into_iter().min_by_key(|list| {
            let shared_count = list.iter().filter(|piece| known.contains(piece)).count();
            (std::cmp::Reverse(shared_count), crate::upload::total_len(list).abs_diff(len))
        });
        let replaced = closest
            .into_iter()
            .flatten()
            .filter(|it| !known.contains(it) && self.cache.touch(it.hash));
        self.store_base(replaced, missing_count)
    }

    /// Returns the base for files. `service` is that of a signed release.
    pub(crate) fn base_for_files(
        &self,
        pieces: &[ChunkRef],
        (entries, service): (&[ManifestEntry], Option<&ServiceName>),
        missing_count: u32,
    ) -> io::Result<Option<UploadBase>> {
        if missing_count == 0 {
            return Ok(None);
        }
        let services = match (self.cache.kind, service) {
            (CacheKind::Admins, _) => Scope::All,
            (_, Some(service)) if self.services.contains(service) => {
                Scope::Only([service.clone()].into())
            }
            // A build may have put secrets into a release, and a key for sources never sees those.
            _ => Scope::Only(BTreeSet::new()),
        };
        let releases =
            newest_manifests(&self.data_dir, &services).map(|it| (it.entries().to_vec(), true));
        let lists =
            self.recent_lists().into_iter().filter(|list| service.is_none() && list != pieces);
        let uploads = lists.filter_map(|list| {
            let bytes = self.read_list(list.iter().map(|piece| piece.hash)).ok()??;
            Some((self.decode_files(&bytes).ok()?.entries, false))
        });
        let (names, chunks) = (
            HashSet::<_>::from_iter(entries.iter().map(name)),
            HashSet::<_>::from_iter(chunks_of(entries)),
        );
        let scored = releases.chain(uploads).map(|(old_entries, is_release)| {
            let is_successor = service.is_some() || (old_entries.len(), entries.len()) == (1, 1);
            let shared_count =
                old_entries.iter().filter(|entry| names.contains(&name(entry))).count()
                    + chunks_of(&old_entries).filter(|chunk| chunks.contains(chunk)).count();
            (shared_count + usize::from(is_successor), old_entries, is_release)
        });
        // Of equal candidates, the first is the newest.
        let best = scored
            .filter(|(score, ..)| *score > 0)
            .min_by_key(|(score, ..)| std::cmp::Reverse(*score));
        let Some((_, old_entries, is_release)) = best else { return Ok(None) };
        let replaced = chunks_of(&old_entries)
            .filter(|it| !chunks.contains(it) && (is_release || self.cache.touch(it.hash)));
        self.store_base(replaced, missing_count)
    }

    /// Puts the list of a base into the cache, so that the requests of its upload can name it by one hash.
    fn store_base(
        &self,
        replaced: impl Iterator<Item = ChunkRef>,
        missing_count: u32,
    ) -> io::Result<Option<UploadBase>> {
        let count_max =
            (missing_count as usize * CHUNKS_PER_MISSING_MAX).clamp(CHUNKS_MIN, CHUNKS_MAX);
        let mut seen = BTreeSet::new();
        let useful =
            replaced.filter(|chunk| chunk.len >= CHUNK_BYTES_MIN && seen.insert(chunk.hash));
        let chunks = Vec::from_iter(useful.take(count_max));
        if missing_count == 0 || chunks.is_empty() {
            return Ok(None);
        }
        let record = codec::encode(&chunks);
        self.cache.put(&[&record])?;
        let short_chunks =
            Vec::from_iter(chunks.iter().map(|chunk| (short_hash(chunk.hash), chunk.len)));
        let (id, chunks) =
            (ChunkRef::from_bytes(&record).hash, Base64Bytes::new(&codec::encode(&short_chunks)));
        Ok(Some(UploadBase { id, chunks }))
    }

    /// Returns the chunks of a base, or `None` if its list is gone.
    pub(crate) fn open_base(&self, id: ChunkHash) -> Option<Arc<UploadedChunks>> {
        let mut last_base = self.last_base.lock().unwrap_or_else(PoisonError::into_inner);
        if last_base.as_ref().is_none_or(|(last_id, _)| *last_id != id) {
            let chunks: Vec<ChunkRef> = codec::decode_large(&self.cache.get(id)?).ok()?;
            (chunks.len() <= CHUNKS_MAX).then_some(())?;
            // A client could have uploaded that list itself.
            let may_read_store = self.cache.kind != CacheKind::SourcesOfKey;
            let base = if may_read_store { self.find(chunks) } else { self.find_in_cache(chunks) };
            *last_base = Some((id, Arc::new(base)));
        }
        last_base.as_ref().map(|(_, base)| Arc::clone(base))
    }
}

/// Returns a path without its digits, which are often a version.
fn name(entry: &ManifestEntry) -> String {
    entry.path.as_str().replace(|character: char| character.is_ascii_digit(), "")
}

fn chunks_of(entries: &[ManifestEntry]) -> impl Iterator<Item = ChunkRef> {
    entries.iter().flat_map(|entry| entry.kind.chunks()).copied()
}

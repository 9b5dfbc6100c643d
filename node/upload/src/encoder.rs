//! Turns the chunks that a server is missing into requests: patches where its base has similar bytes, and
//! compressed chunks otherwise. All functions do blocking I/O.

use std::collections::BTreeMap;

use baton_api::exit::CommandError;
use baton_api::upload::{UploadBase, UploadRequest};
use baton_base::codec;
use baton_base::id::ChunkHash;
use baton_files::parallel;
use baton_mesh::chunk::ChunkRef;
use baton_mesh::compression::{self, Effort, Encoding};
use baton_mesh::patch::{
    RangePatch, SignatureIndex, SimilarityIndex, SimilarityIndexBuilder, SourceRange,
};

use crate::base::{ShortHash, short_hash};
use crate::cache::UploadCache;
use crate::receiver::PUT_CHUNKS_MAX;
use crate::upload::Upload;

/// Plain size of a patch against cached chunks. With a small dictionary, zstd also finds short matches.
const PATCH_BYTES_MAX: usize = 128 * 1024;

/// Plain size of other patches, and of a request that does not compress. A lost connection costs about one request.
pub(crate) const BATCH_BYTES_MAX: usize = 512 * 1024;

/// With a smaller dictionary than this fraction of the chunks, they compress better together with their neighbors.
const DICTIONARY_MIN_DIVISOR: usize = 16;

/// The same holds if a patch has more than this share of the size that the chunks have when compressed alone.
const PATCH_PERCENT_MAX: usize = 80;

/// What a client knows about the base of an upload.
pub(crate) struct KnownBase {
    pub id: ChunkHash,
    /// Length of each chunk.
    pub lens: Vec<u32>,
    cache: Option<UploadCache>,
    /// Chunks that are in the cache, by their indexes.
    cached: BTreeMap<u32, ChunkHash>,
    similarity: SimilarityIndex,
    pub signatures: Option<SignatureIndex>,
}

impl KnownBase {
    /// Indexes the chunks of `base` that the cache has intact.
    pub fn new(base: &UploadBase, cache: Option<UploadCache>) -> Result<Self, CommandError> {
        let chunks: Vec<(ShortHash, u32)> =
            codec::decode_large(&base.chunks.decode()?).map_err(CommandError::error)?;
        let hashes = BTreeMap::from_iter(
            cache.iter().flat_map(UploadCache::hashes).map(|it| (short_hash(it), it)),
        );
        let present = Vec::from_iter(
            (0..)
                .zip(&chunks)
                .filter_map(|(index, (short, len))| Some((index, *hashes.get(short)?, *len))),
        );
        let mut builder =
            SimilarityIndexBuilder::new(present.iter().map(|(.., len)| u64::from(*len)).sum());
        let mut cached = BTreeMap::new();
        for (index, hash, _) in present {
            let Some(bytes) = cache.as_ref().and_then(|cache| cache.get(hash)) else { continue };
            builder.add(index, &bytes);
            cached.insert(index, hash);
        }
        let lens = chunks.into_iter().map(|(_, len)| len).collect();
        Ok(Self {
            id: base.id,
            lens,
            cache,
            cached,
            similarity: builder.finish(),
            signatures: None,
        })
    }

    /// Returns the indexes of the chunks that only the server has.
    pub fn unknown_chunks(&self) -> Vec<u32> {
        (0..).take(self.lens.len()).filter(|index| !self.cached.contains_key(index)).collect()
    }

    pub fn bytes_of(&self, indexes: &[u32]) -> u64 {
        indexes
            .iter()
            .filter_map(|index| self.lens.get(*index as usize))
            .map(|len| u64::from(*len))
            .sum()
    }

    pub fn is_useful(&self) -> bool {
        !self.cached.is_empty() || self.signatures.is_some()
    }

    fn patch(&self, chunks: &[Vec<u8>], effort: Effort) -> Option<(RangePatch, usize)> {
        let (plain, mut sources, mut dictionary) = (chunks.concat(), Vec::new(), Vec::new());
        let slices = chunks.iter().filter(|_| !self.cached.is_empty()).map(Vec::as_slice);
        for chunk in self.similarity.sources_for(&Vec::from_iter(slices)) {
            let Some(bytes) = self.cache.as_ref()?.get(*self.cached.get(&chunk)?) else { continue };
            sources.push(SourceRange { chunk, offset: 0, len: u32::try_from(bytes.len()).ok()? });
            dictionary.extend(bytes);
        }
        if let Some(signatures) = &self.signatures {
            signatures.add_sources(&plain, &mut sources, &mut dictionary);
        }
        (dictionary.len() > plain.len() / DICTIONARY_MIN_DIVISOR).then_some(())?;
        let (patch, size) = RangePatch::make(sources, &dictionary, &plain, effort)?;
        let compressed_len =
            || compression::compress(&plain, Effort::Quick).map_or(plain.len(), |it| it.len());
        (size * DICTIONARY_MIN_DIVISOR < plain.len()
            || size * 100 < compressed_len() * PATCH_PERCENT_MAX)
            .then_some((patch, size))
    }
}

/// A request with chunks, and their size before and after the encoding.
pub(crate) struct EncodedBatch {
    pub request: UploadRequest,
    pub plain_bytes: u64,
    pub wire_bytes: u64,
}

impl EncodedBatch {
    fn new(
        chunks: &[Vec<u8>],
        wire_bytes: usize,
        request: impl FnOnce(Vec<u32>) -> UploadRequest,
    ) -> Self {
        let lens = Vec::from_iter(
            chunks.iter().map(|chunk| u32::try_from(chunk.len()).unwrap_or(u32::MAX)),
        );
        let plain_bytes = lens.iter().copied().map(u64::from).sum();
        Self { request: request(lens), plain_bytes, wire_bytes: wire_bytes as u64 }
    }

    fn compress(chunks: &[Vec<u8>], effort: Effort) -> Self {
        let plain = chunks.concat();
        let (encoding, payload) = match compression::compress(&plain, effort) {
            Some(compressed) => (Encoding::Zstd, compressed),
            None => (Encoding::Plain, plain),
        };
        Self::new(chunks, payload.len(), |lens| UploadRequest::Put { lens, encoding, payload })
    }
}

impl Upload {
    /// Passes the chunks to `send` in batches, until that returns `false`. Chunks that compress share requests
    /// of up to `request_bytes_max`, because each request is compressed by itself.
    pub(crate) fn encode(
        &self,
        (chunks, base): (&[ChunkRef], Option<&KnownBase>),
        request_bytes_max: usize,
        effort: impl Fn() -> Effort,
        mut send: impl FnMut(EncodedBatch) -> bool,
    ) -> Result<(), CommandError> {
        let has_only_cache = base.is_some_and(|base| base.signatures.is_none());
        let (mut unpatched, mut unpatched_bytes) = (Vec::new(), 0);
        for batch in batches(chunks, if has_only_cache { PATCH_BYTES_MAX } else { BATCH_BYTES_MAX })
        {
            let batch = self.read_all(batch)?;
            let batch_bytes: usize = batch.iter().map(Vec::len).sum();
            let mut ready = None;
            if let Some((base, (patch, size))) =
                base.and_then(|base| Some((base.id, base.patch(&batch, effort())?)))
            {
                ready = Some(EncodedBatch::new(&batch, size, |lens| UploadRequest::Patch {
                    lens,
                    base,
                    patch,
                }));
            } else {
                let is_random = batch.iter().all(|chunk| compression::looks_random(chunk));
                let is_full = unpatched.len() + batch.len() > PUT_CHUNKS_MAX
                    || unpatched_bytes + batch_bytes
                        > if is_random { BATCH_BYTES_MAX } else { request_bytes_max };
                if is_full && !unpatched.is_empty() {
                    ready = Some(EncodedBatch::compress(&std::mem::take(&mut unpatched), effort()));
                    unpatched_bytes = 0;
                }
                unpatched.extend(batch);
                unpatched_bytes += batch_bytes;
            }
            if ready.is_some_and(|batch| !send(batch)) {
                return Ok(());
            }
        }
        if !unpatched.is_empty() {
            send(EncodedBatch::compress(&unpatched, effort()));
        }
        Ok(())
    }

    /// Returns how many bytes of these chunks are blocks of `signatures`.
    pub(crate) fn matching_bytes(
        &self,
        chunks: &[ChunkRef],
        signatures: &SignatureIndex,
    ) -> Result<u64, CommandError> {
        let matches =
            parallel::map_items(&Vec::from_iter(batches(chunks, BATCH_BYTES_MAX)), |batch| {
                let plain = self.read_all(batch)?.concat();
                let blocks = signatures.matches(&plain).into_iter();
                Ok::<_, CommandError>(Vec::from_iter(
                    blocks.map(|(location, bytes)| (location, bytes.len() as u64)),
                ))
            })?;
        Ok(BTreeMap::from_iter(matches.into_iter().flatten()).into_values().sum())
    }

    fn read_all(&self, chunks: &[ChunkRef]) -> Result<Vec<Vec<u8>>, CommandError> {
        chunks.iter().map(|chunk| self.read(chunk)).collect()
    }
}

/// Divides chunks into runs of at most `bytes_max`, or of one larger chunk.
pub(crate) fn batches(
    mut chunks: &[ChunkRef],
    bytes_max: usize,
) -> impl Iterator<Item = &[ChunkRef]> {
    std::iter::from_fn(move || {
        let sizes = chunks.iter().take(PUT_CHUNKS_MAX).scan(0, |size, chunk| {
            *size += chunk.len as usize;
            Some(*size)
        });
        chunks.split_off(..sizes.take_while(|size| *size <= bytes_max).count().max(1))
    })
}

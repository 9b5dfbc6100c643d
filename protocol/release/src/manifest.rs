//! Manifest of a release: every directory, file and link, the chunks of each file, and how the
//! service is run. The manifest itself is transferred as chunks ("pieces"), which the [`Header`]
//! lists. A *frame* is the encoded manifest.
//!
//! A [`Manifest`] has been validated, so its tree is safe to write to a disk. Decoded data is an
//! [`UnverifiedManifest`] until then.

use core::ops::Range;
use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use crate::dedup::{self, ChunkLocation};
use crate::format_v1::ManifestV1;
use crate::header::Header;
use crate::links;
use baton_base::codec::{self, DecodeError, Field, or_format_v1};
use baton_base::collect::CollectTree as _;
use baton_base::id::ChunkHash;
use baton_base::limits::{CHUNK_BYTES_MAX, MANIFEST_BYTES_MAX, MANIFEST_PIECES_MAX};
use baton_base::path::{PathError, SafePath};
use baton_mesh::chunk::ChunkRef;
use baton_mesh::chunker::ChunkParams;
use baton_mesh::swarm::CHUNKS_MAX;
use baton_spec::service::{ServiceSpec, SpecError};
use baton_spec::site::{SiteRuleError, SiteRuleFault, SiteRules};

/// Permission bits that a release may set. Set-user-id, set-group-id and sticky are excluded,
/// because a release must not grant rights that its service does not have.
pub const MODE_BITS: u32 = 0o777;

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ManifestEntry<P = SafePath> {
    pub path: P,
    pub kind: EntryKind,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum EntryKind {
    /// Directory. Every directory has its own entry, even if it is not empty.
    Dir {
        /// Permission bits.
        mode: u32,
    },
    File {
        /// Permission bits.
        mode: u32,
        /// Length in bytes, equal to the sum of the chunks.
        size: u64,
        /// Chunks of the file, in order.
        chunks: Vec<ChunkRef>,
    },
    Symlink {
        /// Target, relative to the directory of the link.
        target: String,
    },
}

impl EntryKind {
    /// Returns the chunks of a file; empty for other kinds.
    pub fn chunks(&self) -> &[ChunkRef] {
        match self {
            Self::File { chunks, .. } => chunks,
            Self::Dir { .. } | Self::Symlink { .. } => &[],
        }
    }
}

/// Why a manifest is rejected, with the offending path.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ManifestError {
    #[error("the manifest cannot be read: {0}")]
    Decode(#[from] DecodeError),
    #[error("a manifest of {0} bytes: at most {MANIFEST_BYTES_MAX} are allowed")]
    TooLarge(u64),
    /// The bytes do not match the hashes in the header.
    #[error("the manifest is not the one that the header names")]
    HashMismatch,
    /// The header and the manifest disagree about the files.
    #[error(
        "the header announces {header_files} files with {header_bytes} bytes, but the manifest \
         has {files} with {bytes}"
    )]
    SizeMismatch { header_files: u64, header_bytes: u64, files: u64, bytes: u64 },
    /// A path could leave the tree.
    #[error(transparent)]
    Path(#[from] PathError),
    /// A path occurs twice or is out of order.
    #[error("\"{0}\" occurs twice, or is out of order")]
    Order(SafePath),
    /// Two paths are the same on a case-insensitive file system, and the manifest does not set
    /// `has_case_clash`.
    #[error("\"{0}\" and \"{1}\" differ only in upper and lower case")]
    CaseClash(SafePath, SafePath),
    /// The parent of an entry is not a directory of the release.
    #[error("\"{0}\" is in \"{1}\", which is not a directory of the release")]
    Parent(SafePath, String),
    /// An entry has mode bits outside [`MODE_BITS`].
    #[error("\"{path}\" has mode {mode:o}: only the bits {MODE_BITS:o} are allowed")]
    Mode { path: SafePath, mode: u32 },
    /// A chunk is empty or too large.
    #[error("\"{path}\" has a chunk of {len} bytes: 1 to {CHUNK_BYTES_MAX} are allowed")]
    ChunkLen { path: SafePath, len: u32 },
    /// The same hash occurs with two lengths, so at least one is wrong.
    #[error("\"{0}\" has a chunk that has another length elsewhere")]
    ChunkLenDiffers(SafePath),
    /// The size of a file differs from the sum of its chunks.
    #[error("\"{path}\" has {size} bytes, but its chunks have {chunks}")]
    Size {
        path: SafePath,
        /// Size that the manifest states.
        size: u64,
        /// Sum of the chunks.
        chunks: u64,
    },
    /// No node could run the service definition.
    #[error("the service definition: {0}")]
    Service(#[from] SpecError),
    /// The release has more distinct chunks than allowed.
    #[error("the files have {0} distinct chunks: at most {CHUNKS_MAX} are allowed in one release")]
    TooManyChunks(usize),
    /// The total size of all files overflows.
    #[error("the files have more bytes than can be counted")]
    SizeOverflow,
    /// The target of a link is not a usable path.
    #[error(
        "\"{path}\" is a link to {target:?}, which is empty, absolute or too long. A link must \
         be relative and stay inside the release; for users' files elsewhere, see `persist`"
    )]
    LinkTarget { path: SafePath, target: String },
    /// A link leads out of the release, directly or through other links.
    #[error(
        "\"{path}\" is a link to \"{target}\", which leads out of the release. To copy a \
         directory with the targets of its links: cp -rL"
    )]
    LinkOutside { path: SafePath, target: String },
    /// A link leads back to itself, or through more links than the kernel follows.
    #[error("\"{path}\" is a link to \"{target}\", which leads back to itself")]
    LinkLoop { path: SafePath, target: String },
}

/// Validated file tree of a release, which is safe to write to a disk.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Manifest {
    params: ChunkParams,
    service: Option<ServiceSpec>,
    entries: Vec<ManifestEntry>,
    /// Whether two paths differ only in case. Daemons below level 4 reject such paths, so this
    /// field raises the level that the release needs.
    #[serde(rename = "needs_case", with = "Field::<4>")]
    has_case_clash: bool,
    #[serde(skip)]
    unique_chunks: Vec<ChunkRef>,
}

/// Decoded manifest. Nothing in it may be used before [`verify`](Self::verify).
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct UnverifiedManifest {
    pub(crate) params: ChunkParams,
    pub(crate) service: Option<ServiceSpec>,
    pub(crate) entries: Vec<ManifestEntry<String>>,
    #[serde(rename = "needs_case", with = "Field::<4>")]
    pub(crate) has_case_clash: bool,
}

impl UnverifiedManifest {
    pub fn decode(frame: &[u8]) -> Result<Self, ManifestError> {
        Ok(or_format_v1::<ManifestV1, _>(
            codec::decode_with_limit::<Self, MANIFEST_BYTES_MAX>(frame),
            frame,
        )?)
    }

    /// Checks that the manifest is consistent and that nothing in it can leave its tree.
    pub fn verify(self) -> Result<Manifest, ManifestError> {
        let parsed = self.entries.into_iter().map(|entry| {
            Ok(ManifestEntry { path: SafePath::try_from(entry.path)?, kind: entry.kind })
        });
        let entries = parsed.collect::<Result<_, PathError>>()?;
        let manifest = Manifest::validate(self.params, self.service, entries)?;
        // Paths that differ only in case are valid only if the encoded manifest declares them.
        if !self.has_case_clash && manifest.has_case_clash {
            check_case(&manifest.entries)?;
        }
        Ok(manifest)
    }
}

impl Manifest {
    /// Creates a manifest from entries in any order.
    pub fn new(
        params: ChunkParams,
        service: Option<ServiceSpec>,
        mut entries: Vec<ManifestEntry>,
    ) -> Result<Self, ManifestError> {
        entries.sort_by(|a, b| a.path.cmp(&b.path));
        Self::validate(params, service, entries)
    }

    /// Decodes and validates the manifest in `frame`, which must match the hashes and sizes in
    /// `header`.
    pub fn decode_for_header(header: &Header, frame: &[u8]) -> Result<Self, ManifestError> {
        if !matches_pieces(frame, &header.manifest_pieces) {
            return Err(ManifestError::HashMismatch);
        }
        let manifest = UnverifiedManifest::decode(frame)?.verify()?;
        let (files, bytes) = (manifest.file_count(), manifest.size_bytes());
        if (files, bytes) != (header.file_count, header.size_bytes) {
            let (header_files, header_bytes) = (header.file_count, header.size_bytes);
            return Err(ManifestError::SizeMismatch { header_files, header_bytes, files, bytes });
        }
        Ok(manifest)
    }

    fn validate(
        params: ChunkParams,
        service: Option<ServiceSpec>,
        entries: Vec<ManifestEntry>,
    ) -> Result<Self, ManifestError> {
        check_order(&entries)?;
        let has_case_clash = check_case(&entries).is_err();
        check_parents(&entries)?;
        check_modes(&entries)?;
        check_sizes(&entries)?;
        links::check(&entries)?;
        service.as_ref().map_or(Ok(()), ServiceSpec::check)?;
        service.iter().try_for_each(|spec| check_site(&spec.site, &entries))?;
        let unique_chunks = distinct_chunks(&entries)?;
        if unique_chunks.len() > CHUNKS_MAX as usize {
            return Err(ManifestError::TooManyChunks(unique_chunks.len()));
        }
        Ok(Self { params, service, entries, has_case_clash, unique_chunks })
    }

    pub fn params(&self) -> ChunkParams {
        self.params
    }

    pub fn service(&self) -> Option<&ServiceSpec> {
        self.service.as_ref()
    }

    /// Returns all entries, ordered by the bytes of their paths, so that a directory comes before
    /// its content.
    pub fn entries(&self) -> &[ManifestEntry] {
        &self.entries
    }

    pub fn get(&self, path: &str) -> Option<&ManifestEntry> {
        find(&self.entries, path)
    }

    /// Returns the distinct chunks in the order of their first occurrence. Nodes refer to a chunk
    /// by its index in this list.
    pub fn unique_chunks(&self) -> &[ChunkRef] {
        &self.unique_chunks
    }

    /// Returns the index of each chunk in [`unique_chunks`](Self::unique_chunks).
    pub fn chunk_indexes(&self) -> BTreeMap<ChunkHash, u32> {
        (0..).zip(&self.unique_chunks).map(|(index, chunk)| (chunk.hash, index)).collect_map()
    }

    /// Returns the total size of all files.
    pub fn size_bytes(&self) -> u64 {
        // The sum cannot overflow, because `check_sizes` has already computed it.
        self.entries.iter().map(|entry| file_size(&entry.kind)).sum()
    }

    pub fn file_count(&self) -> u64 {
        self.entries.iter().filter(|entry| matches!(entry.kind, EntryKind::File { .. })).count()
            as u64
    }

    /// Encodes the manifest without a size limit: see [`to_frame`](Self::to_frame).
    pub fn encode(&self) -> Vec<u8> {
        codec::encode(self)
    }

    pub fn decode(frame: &[u8]) -> Result<Self, ManifestError> {
        UnverifiedManifest::decode(frame)?.verify()
    }

    /// Cuts the encoded manifest into the pieces in which it is transferred, and returns the range
    /// of each. Boundaries depend on the content, so that a small change affects few pieces.
    pub fn pieces(frame: &[u8]) -> Vec<(ChunkRef, Range<usize>)> {
        let pieces_with_ranges = ChunkParams::SMALL.cut(frame).scan(0, |end, piece| {
            let start = *end;
            *end += piece.len();
            Some((ChunkRef::from_bytes(piece), start..*end))
        });
        pieces_with_ranges.collect()
    }

    /// Returns all positions of each chunk in [`unique_chunks`](Self::unique_chunks), in the same
    /// order.
    pub fn chunk_locations(&self) -> Vec<Vec<ChunkLocation>> {
        let mut locations_by_chunk = vec![Vec::new(); self.unique_chunks.len()];
        for ((location, _), index) in
            dedup::locations(self).zip(dedup::distinct_indexes(&self.entries))
        {
            if let Some(locations) = locations_by_chunk.get_mut(index) {
                // Nearly all chunks have one location, and a `Vec` would reserve room for four.
                locations.reserve_exact(usize::from(locations.is_empty()));
                locations.push(location);
            }
        }
        locations_by_chunk
    }

    /// Encodes the manifest for transfer. Returns its frame, and the pieces that the header lists.
    ///
    /// # Errors
    /// The manifest is too large.
    pub fn to_frame(&self) -> Result<(Vec<u8>, Vec<ChunkRef>), ManifestError> {
        let frame = self.encode();
        let pieces: Vec<_> = Self::pieces(&frame).into_iter().map(|(piece, _)| piece).collect();
        if frame.len() > MANIFEST_BYTES_MAX || pieces.len() > MANIFEST_PIECES_MAX {
            return Err(ManifestError::TooLarge(frame.len() as u64));
        }
        Ok((frame, pieces))
    }
}

fn file_size(kind: &EntryKind) -> u64 {
    match kind {
        EntryKind::File { size, .. } => *size,
        EntryKind::Dir { .. } | EntryKind::Symlink { .. } => 0,
    }
}

pub(super) fn find<'a>(entries: &'a [ManifestEntry], path: &str) -> Option<&'a ManifestEntry> {
    let index = entries.binary_search_by(|entry| entry.path.as_str().cmp(path)).ok()?;
    entries.get(index)
}

/// Returns whether `frame` consists of these pieces.
pub fn matches_pieces(frame: &[u8], pieces: &[ChunkRef]) -> bool {
    let mut rest = frame;
    let all_match = pieces.iter().all(|piece| {
        let Some((bytes, after)) = rest.split_at_checked(piece.len as usize) else { return false };
        rest = after;
        piece.matches(bytes)
    });
    all_match && rest.is_empty()
}

/// Checks that the site's root is a directory and its fallback is a file. The parents of every
/// entry are directories, so neither path passes through a link.
fn check_site(rules: &SiteRules, entries: &[ManifestEntry]) -> Result<(), SpecError> {
    let fallback = rules.fallback_path();
    for (key, path) in rules.root_and_fallback() {
        let is_fallback = fallback.as_ref() == Some(&path);
        match entries.iter().find(|entry| entry.path.as_str() == path).map(|entry| &entry.kind) {
            Some(EntryKind::File { .. }) if is_fallback => {}
            Some(EntryKind::Dir { .. }) if !is_fallback => {}
            _ => return Err(SiteRuleError { key, path, fault: SiteRuleFault::Missing }.into()),
        }
    }
    Ok(())
}

fn check_order(entries: &[ManifestEntry]) -> Result<(), ManifestError> {
    let mut pairs = entries.iter().zip(entries.iter().skip(1));
    match pairs.find(|(previous, next)| previous.path >= next.path) {
        Some((_, next)) => Err(ManifestError::Order(next.path.clone())),
        None => Ok(()),
    }
}

fn check_case(entries: &[ManifestEntry]) -> Result<(), ManifestError> {
    let mut paths_by_lowercase = BTreeMap::new();
    for ManifestEntry { path, .. } in entries {
        // Of two paths that clash, at least one has a capital. Most paths have none.
        let lowercase = path.as_str().to_lowercase();
        if lowercase == path.as_str() {
            continue;
        }
        let lowercase_entry_path = find(entries, &lowercase).map(|entry| &entry.path);
        if let Some(other) = paths_by_lowercase.insert(lowercase, path).or(lowercase_entry_path) {
            return Err(ManifestError::CaseClash(other.min(path).clone(), other.max(path).clone()));
        }
    }
    Ok(())
}

fn check_parents(entries: &[ManifestEntry]) -> Result<(), ManifestError> {
    let mut dirs = BTreeSet::new();
    for entry in entries {
        if let Some(parent) = entry.path.parent().filter(|parent| !dirs.contains(parent)) {
            return Err(ManifestError::Parent(entry.path.clone(), parent.to_owned()));
        }
        if matches!(entry.kind, EntryKind::Dir { .. }) {
            dirs.insert(entry.path.as_str());
        }
    }
    Ok(())
}

fn check_modes(entries: &[ManifestEntry]) -> Result<(), ManifestError> {
    for ManifestEntry { path, kind } in entries {
        match *kind {
            EntryKind::Dir { mode } | EntryKind::File { mode, .. } if mode & !MODE_BITS != 0 => {
                return Err(ManifestError::Mode { path: path.clone(), mode });
            }
            EntryKind::Dir { .. } | EntryKind::File { .. } | EntryKind::Symlink { .. } => {}
        }
    }
    Ok(())
}

fn check_sizes(entries: &[ManifestEntry]) -> Result<(), ManifestError> {
    let mut total = 0u64;
    for ManifestEntry { path, kind } in entries {
        let allowed_sizes = 1..=CHUNK_BYTES_MAX;
        if let Some(invalid_chunk) =
            kind.chunks().iter().find(|c| !allowed_sizes.contains(&(c.len as usize)))
        {
            return Err(ManifestError::ChunkLen { path: path.clone(), len: invalid_chunk.len });
        }
        let size = file_size(kind);
        let chunks = kind.chunks().iter().map(|chunk| u64::from(chunk.len)).sum();
        if size != chunks {
            return Err(ManifestError::Size { path: path.clone(), size, chunks });
        }
        total = total.checked_add(size).ok_or(ManifestError::SizeOverflow)?;
    }
    Ok(())
}

fn distinct_chunks(entries: &[ManifestEntry]) -> Result<Vec<ChunkRef>, ManifestError> {
    let mut indexes = dedup::distinct_indexes(entries).into_iter();
    let mut distinct: Vec<ChunkRef> = Vec::new();
    for ManifestEntry { path, kind } in entries {
        for (chunk, index) in kind.chunks().iter().zip(&mut indexes) {
            match distinct.get(index).map(|first| first.len) {
                None => distinct.push(*chunk),
                Some(len) if len == chunk.len => {}
                Some(_) => return Err(ManifestError::ChunkLenDiffers(path.clone())),
            }
        }
    }
    Ok(distinct)
}

#[cfg(test)]
mod tests;

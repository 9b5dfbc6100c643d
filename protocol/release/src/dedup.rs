//! Deduplication: finds where a chunk occurs in its own release, and in other releases on the same
//! disk.

use std::collections::BTreeMap;

use crate::manifest::{Manifest, ManifestEntry};
use baton_base::id::ChunkHash;
use baton_mesh::chunk::ChunkRef;

/// Position of a chunk in a release's tree.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct ChunkLocation {
    /// Index of the file in [`Manifest::entries`].
    pub entry_index: usize,
    /// Offset of the chunk in the file, in bytes.
    pub offset: u64,
}

/// Returns the chunks of a new release that `other` has too, each with its first location in
/// `other`. `indexes` are the [`chunk_indexes`](Manifest::chunk_indexes) of the new release.
pub fn shared_chunks(
    indexes: &BTreeMap<ChunkHash, u32>,
    other: &Manifest,
) -> Vec<(u32, ChunkLocation)> {
    let mut shared = BTreeMap::new();
    for (location, chunk) in locations(other) {
        if let Some(index) = indexes.get(&chunk.hash) {
            shared.entry(*index).or_insert(location);
        }
    }
    shared.into_iter().collect()
}

/// Returns, for each of the `entries`, the index of the entry with the same path in `others`. Both
/// are in the order of their paths.
pub fn counterparts(entries: &[ManifestEntry], others: &[ManifestEntry]) -> Vec<Option<usize>> {
    let mut others = others.iter().enumerate().peekable();
    let counterpart = |entry: &ManifestEntry| {
        while others.next_if(|(_, other)| other.path < entry.path).is_some() {}
        others.next_if(|(_, other)| other.path == entry.path).map(|(index, _)| index)
    };
    entries.iter().map(counterpart).collect()
}

/// Returns, for each chunk of these entries, its index among the distinct hashes in the order of
/// their first occurrence.
pub(super) fn distinct_indexes(entries: &[ManifestEntry]) -> Vec<usize> {
    // Sorting by a numeric prefix is several times faster than a map keyed by whole hashes.
    let prefix = |hash: &ChunkHash| hash.0.first_chunk().map(|bytes| u64::from_ne_bytes(*bytes));
    let chunks = entries.iter().flat_map(|entry| entry.kind.chunks()).enumerate();
    let mut sorted = Vec::from_iter(
        chunks.map(|(position, chunk)| (prefix(&chunk.hash).unwrap_or(0), &chunk.hash, position)),
    );
    sorted.sort_unstable();
    let mut first_position_of_repeat = BTreeMap::new();
    for same_hash_run in sorted.chunk_by(|a, b| (a.0, a.1) == (b.0, b.1)) {
        if let [(.., first_position), repeats @ ..] = same_hash_run {
            first_position_of_repeat
                .extend(repeats.iter().map(|(.., position)| (*position, *first_position)));
        }
    }
    let (mut indexes, mut distinct_count) = (Vec::with_capacity(sorted.len()), 0);
    for position in 0..sorted.len() {
        let earlier_index = first_position_of_repeat
            .get(&position)
            .and_then(|first_position| indexes.get(*first_position))
            .copied();
        indexes.push(earlier_index.unwrap_or(distinct_count));
        distinct_count += usize::from(earlier_index.is_none());
    }
    indexes
}

/// Iterates over all chunks of a release and their positions.
pub fn locations(manifest: &Manifest) -> impl Iterator<Item = (ChunkLocation, ChunkRef)> {
    manifest.entries().iter().enumerate().flat_map(|(entry_index, item)| {
        offsets(item.kind.chunks())
            .map(move |(offset, chunk)| (ChunkLocation { entry_index, offset }, chunk))
    })
}

/// Iterates over the chunks of one file and their offsets.
pub fn offsets(chunks: &[ChunkRef]) -> impl Iterator<Item = (u64, ChunkRef)> {
    chunks.iter().scan(0, |end, chunk| {
        let offset = *end;
        *end += u64::from(chunk.len);
        Some((offset, *chunk))
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::manifest::EntryKind;
    use baton_mesh::chunker::ChunkParams;
    use proptest::prelude::*;

    /// Returns the chunk that stands for a letter. Later letters have longer chunks.
    fn bytes_of(letter: u8) -> Vec<u8> {
        vec![letter; usize::from(letter - b'a') + 1]
    }

    fn manifest(files: &[String]) -> Manifest {
        let entry = |(i, text): (usize, &String)| {
            let chunks: Vec<_> = text.bytes().map(|b| ChunkRef::from_bytes(&bytes_of(b))).collect();
            let size = chunks.iter().map(|chunk| u64::from(chunk.len)).sum();
            let path = format!("f{i}").parse().unwrap();
            ManifestEntry { path, kind: EntryKind::File { mode: 0o644, size, chunks } }
        };
        Manifest::new(ChunkParams::SMALL, None, files.iter().enumerate().map(entry).collect())
            .unwrap()
    }

    fn contents(files: &[String]) -> Vec<Vec<u8>> {
        files.iter().map(|text| text.bytes().flat_map(bytes_of).collect()).collect()
    }

    proptest! {
        #[test]
        fn tree_assembled_from_local_and_fetched_chunks_is_complete(
            new in prop::collection::vec("[a-h]{0,6}", 0..5),
            old in prop::collection::vec("[a-h]{0,6}", 0..5),
        ) {
            let (expected, on_disk, new_manifest) = (contents(&new), contents(&old), manifest(&new));
            let shared: BTreeMap<_, _> = shared_chunks(&new_manifest.chunk_indexes(), &manifest(&old)).into_iter().collect();
            let mut tree: Vec<_> = expected.iter().map(|file| vec![0; file.len()]).collect();
            for ((index, chunk), places) in (0..).zip(new_manifest.unique_chunks()).zip(new_manifest.chunk_locations()) {
                let len = chunk.len as usize;
                let bytes = match shared.get(&index) {
                    Some(location) => on_disk[location.entry_index][location.offset as usize..][..len].to_vec(),
                    None => bytes_of(b'a' + len as u8 - 1),
                };
                prop_assert!(chunk.matches(&bytes));
                let is_known = old.iter().any(|text| text.contains(char::from(bytes[0])));
                prop_assert_eq!(shared.contains_key(&index), is_known);
                for location in places {
                    tree[location.entry_index][location.offset as usize..][..len].copy_from_slice(&bytes);
                }
            }
            prop_assert_eq!(tree, expected);
        }
    }
}

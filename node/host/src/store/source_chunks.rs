//! Cuts the files of a directory into chunks on a machine without a store, such as a laptop.
//!
//! An *index* in the user's cache has the chunks of each file by its stamp, so that an update reads only
//! the files that have changed. Losing an index costs only time.

use std::collections::HashMap;
use std::fs::{self, File};
use std::io::{self, Read as _, Write as _};
use std::os::unix::ffi::OsStrExt as _;
use std::path::{Path, PathBuf};
use std::time::SystemTime;

use baton_base::codec;
use baton_files::access::{self, FileAccess};
use baton_files::error::{IoContext as _, StoreError, path_in_tree};
use baton_files::stamp::FileStamp;
use baton_files::walk::SourceListing;
use baton_files::{parallel, paths};
use baton_mesh::chunk::ChunkRef;
use baton_mesh::chunker::ChunkParams;
use baton_release::manifest::{EntryKind, ManifestEntry};

use super::stamps;

/// Bounds the cache. Two directories that share an index replace each other's entries.
const INDEXES_MAX: u8 = 16;

/// Size of one read, in multiples of the maximum chunk size.
const WINDOW_CHUNKS: usize = 4;

/// Returns the entries of the listing that `list` makes of `source`, with their chunks.
pub fn chunk_directory(
    source: &Path,
    list: impl FnOnce() -> Result<SourceListing, StoreError>,
) -> Result<Vec<ManifestEntry>, StoreError> {
    let [slot, ..] = *blake3::hash(source.as_os_str().as_bytes()).as_bytes();
    let index = paths::upload_cache_dir_for(source)
        .map(|cache| cache.join("indexes").join((slot % INDEXES_MAX).to_string()));
    let started_at = SystemTime::now();
    chunk_listing((source, &list()?), started_at, index)
}

fn chunk_listing(
    (source, listing): (&Path, &SourceListing),
    listed_at: SystemTime,
    index: Option<PathBuf>,
) -> Result<Vec<ManifestEntry>, StoreError> {
    let params = ChunkParams::for_size(listing.size_bytes);
    let known = index.as_ref().and_then(|path| read_index(path, params)).unwrap_or_default();
    let files = Vec::from_iter(listing.entries.iter().zip(&listing.stamps));
    let entries =
        parallel::map_items(&files, |(entry, stamp)| match (&entry.kind, known.get(stamp)) {
            (&EntryKind::File { mode, size, .. }, Some(chunks)) => {
                let kind = EntryKind::File { mode, size, chunks: chunks.clone() };
                Ok(ManifestEntry { path: entry.path.clone(), kind })
            }
            _ => with_chunks(entry, &path_in_tree(source, &entry.path), params),
        })?;
    let trusted = stamps::trusted((source, listing), listed_at).into_iter().zip(&entries);
    let trusted =
        Vec::from_iter(trusted.filter_map(|(stamp, entry)| Some((stamp?, entry.kind.chunks()))));
    if let Some(path) = index.filter(|_| trusted.iter().any(|(it, _)| !known.contains_key(it)))
        && let Err(error) = write_index(&path, &codec::encode(&(params, trusted)))
    {
        tracing::debug!(%error, "the next upload reads all files again");
    }
    Ok(entries)
}

fn read_index(path: &Path, params: ChunkParams) -> Option<HashMap<FileStamp, Vec<ChunkRef>>> {
    let bytes = fs::read(path).ok()?;
    // A wrong hash could name another chunk that the server has.
    let (_, frame) =
        bytes.split_first_chunk().filter(|(sum, frame)| blake3::hash(frame) == **sum)?;
    let (used_params, files): (ChunkParams, Vec<_>) = codec::decode_large(frame).ok()?;
    (used_params == params).then(|| HashMap::from_iter(files))
}

fn write_index(path: &Path, frame: &[u8]) -> io::Result<()> {
    let directory = path.parent().unwrap_or(path);
    FileAccess::Private.ensure_directory(directory.parent().unwrap_or(directory))?;
    FileAccess::Private.ensure_directory(directory)?;
    let mut file = access::temporary_file(directory, ".baton-")?;
    file.write_all(blake3::hash(frame).as_bytes()).and_then(|()| file.write_all(frame))?;
    file.persist(path).map(drop).map_err(Into::into)
}

/// Returns the entry with the size and the chunks of the file at `path`. Any other kind of entry is
/// returned unchanged.
pub fn with_chunks(
    entry: &ManifestEntry,
    path: &Path,
    params: ChunkParams,
) -> Result<ManifestEntry, StoreError> {
    let EntryKind::File { mode, size: listed_size, .. } = entry.kind else {
        return Ok(entry.clone());
    };
    let file = File::open(path).at("read", path)?;
    let (mut size, mut chunks, window_bytes) = (0, Vec::new(), params.max() * WINDOW_CHUNKS);
    let mut window = Vec::with_capacity(window_bytes.min(listed_size as usize + 1));
    loop {
        let wanted = window_bytes - window.len();
        let is_last =
            (&file).take(wanted as u64).read_to_end(&mut window).at("read", path)? < wanted;
        let mut rest = window.as_slice();
        while rest.len() >= params.max() || (is_last && !rest.is_empty()) {
            let (chunk, remainder) = rest.split_at(params.next_len(rest));
            chunks.push(ChunkRef::from_bytes(chunk));
            (size, rest) = (size + chunk.len() as u64, remainder);
        }
        if is_last {
            let kind = EntryKind::File { mode, size, chunks };
            return Ok(ManifestEntry { path: entry.path.clone(), kind });
        }
        window.drain(..window.len() - rest.len());
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use baton_files::walk::walk;

    use super::super::tests::{temp, write};
    use super::*;

    #[test]
    fn only_changed_files_are_read_and_a_damaged_index_is_ignored() {
        let (source, cache) = (temp(), temp());
        let (source, index) = (source.path(), cache.path().join("indexes/0"));
        let chunk = |listing: &SourceListing| {
            let later = SystemTime::now() + Duration::from_secs(3600);
            let entries = chunk_listing((source, listing), later, Some(index.clone()))?;
            Ok::<_, StoreError>(Vec::from_iter(entries.iter().map(|it| it.kind.chunks()[0])))
        };
        ["changed", "same"].iter().for_each(|name| write(source, name, b"one", 0o644));
        chunk(&walk(source, &[]).unwrap()).unwrap();
        write(source, "changed", b"other", 0o644);
        let listing = walk(source, &[]).unwrap();
        fs::remove_file(source.join("same")).unwrap();
        let expected = [&b"other"[..], b"one"].map(ChunkRef::from_bytes);
        assert_eq!(chunk(&listing).unwrap(), expected);

        let mut bytes = fs::read(&index).unwrap();
        *bytes.last_mut().unwrap() ^= 1;
        fs::write(&index, bytes).unwrap();
        assert!(chunk(&listing).unwrap_err().to_string().contains("same"));
    }
}

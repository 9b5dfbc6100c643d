//! What a client has to upload: a list, and where on its disk each chunk is. Nothing is copied, so
//! each chunk is verified when it is read. All functions do blocking I/O.

use std::collections::{BTreeMap, HashMap};
use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use baton_api::exit::CommandError;
use baton_base::codec;
use baton_base::id::ChunkHash;
use baton_files::error::path_in_tree;
use baton_host::store::{ReleaseDescription, ReleaseFile, release_file_head};
use baton_mesh::chunk::ChunkRef;
use baton_mesh::chunker::ChunkParams;
use baton_mesh::signed_header::SignedHeader;
use baton_mesh::swarm::Bitmap;
use baton_release::dedup;
use baton_release::manifest::{EntryKind, ManifestEntry};
use baton_source::ReleaseSource;

use crate::file_list::FileList;

/// Where the content is on the client's disk.
#[derive(Default)]
struct Locations {
    /// File and offset of each chunk.
    chunks: HashMap<ChunkRef, (Arc<Path>, u64)>,
    /// Each file, and its size when it was split.
    files: Vec<(Arc<Path>, u64)>,
}

/// Files that have been split into chunks, ready to send.
pub struct Upload {
    /// An encoded [`FileList`], or the head of a release file.
    pub(crate) list: Vec<u8>,
    /// The chunks of `list`.
    pub(crate) pieces: Vec<ChunkRef>,
    piece_offsets: BTreeMap<ChunkRef, u64>,
    /// Each chunk of the files once, in the order in which the server counts them.
    pub(crate) chunks: Vec<ChunkRef>,
    locations: Locations,
    /// Size of all files.
    pub(crate) total_bytes: u64,
    pub(crate) cache_directory: Option<PathBuf>,
}

impl Upload {
    /// Reads the files of a source, for an admin.
    pub fn from_source(source: &ReleaseSource) -> Result<Self, CommandError> {
        FileList::from_source(source).map(|files| Self::from_list(&source.path, files))
    }

    /// Reads sources that a deploy key wants built.
    ///
    /// # Errors
    /// They exceed the limits for keys, or are not a source for a build.
    pub fn from_source_for_key(source: &ReleaseSource) -> Result<Self, CommandError> {
        let files = FileList::from_source(source)?;
        files.0.check_deploy_key_limits().map(|()| Self::from_list(&source.path, files))
    }

    fn from_list(source: &Path, (list, paths): (FileList, Vec<PathBuf>)) -> Self {
        let locations = locate(list.entries.iter().zip(paths));
        Self::new(source, codec::encode(&list), list.chunks(), locations, list.total_bytes())
    }

    /// Returns the upload of a signed release whose files are in `directory`.
    pub fn from_release(
        signed: &SignedHeader,
        release: &ReleaseDescription,
        directory: &Path,
    ) -> Self {
        let (head, manifest) = (release_file_head(signed, &release.frame, None), &release.manifest);
        let files =
            manifest.entries().iter().map(|entry| (entry, path_in_tree(directory, &entry.path)));
        Self::new(
            directory,
            head,
            manifest.unique_chunks().to_vec(),
            locate(files),
            manifest.size_bytes(),
        )
    }

    /// Returns the upload of the release in a release file.
    pub fn from_release_file(path: &Path) -> Result<Self, CommandError> {
        let mut file = ReleaseFile::open(path).map_err(CommandError::refused)?;
        let (manifest, frame) = file.read_manifest().map_err(CommandError::refused)?;
        let included = file.read_chunk_list().map_err(CommandError::refused)?;
        let start = release_file_head(&file.signed, &frame, Some(&included)).len() as u64;
        let (chunks, path) = (manifest.unique_chunks().to_vec(), Arc::<Path>::from(path));
        let included =
            Vec::from_iter(included.iter().filter_map(|index| chunks.get(index as usize).copied()));
        let mut locations = Locations::default();
        locations.chunks.extend(
            dedup::offsets(&included)
                .map(|(offset, chunk)| (chunk, (Arc::clone(&path), start + offset))),
        );
        Ok(Self::new(
            &path,
            release_file_head(&file.signed, &frame, None),
            chunks,
            locations,
            manifest.size_bytes(),
        ))
    }

    fn new(
        source: &Path,
        list: Vec<u8>,
        chunks: Vec<ChunkRef>,
        locations: Locations,
        total_bytes: u64,
    ) -> Self {
        let pieces = Vec::from_iter(ChunkParams::SMALL.cut(&list).map(ChunkRef::from_bytes));
        let mut piece_offsets = BTreeMap::new();
        piece_offsets.extend(dedup::offsets(&pieces).map(|(offset, piece)| (piece, offset)));
        let cache_directory = baton_files::paths::upload_cache_dir_for(source);
        Self { list, pieces, piece_offsets, chunks, locations, total_bytes, cache_directory }
    }

    /// Returns the hash by which a command that runs over ssh names the upload.
    pub fn id(&self) -> ChunkHash {
        ChunkRef::from_bytes(&self.list).hash
    }

    /// Returns the hashes by which a build names the upload.
    pub fn piece_hashes(&self) -> Vec<ChunkHash> {
        self.pieces.iter().map(|piece| piece.hash).collect()
    }

    /// Reads a chunk of the list or of a file.
    pub(crate) fn read(&self, chunk: &ChunkRef) -> Result<Vec<u8>, CommandError> {
        let piece = |offset: &u64| self.list.get(*offset as usize..)?.get(..chunk.len as usize);
        if let Some(bytes) = self.piece_offsets.get(chunk).and_then(piece) {
            return Ok(bytes.to_vec());
        }
        let incomplete_error =
            || CommandError::refused("the release file lacks some of its chunks");
        let (path, offset) = self.locations.chunks.get(chunk).ok_or_else(incomplete_error)?;
        let mut bytes = vec![0; chunk.len as usize];
        match File::open(path).and_then(|file| file.read_exact_at(&mut bytes, *offset)) {
            Ok(()) if chunk.matches(&bytes) => Ok(bytes),
            _ => Err(CommandError::error(format!(
                "{} has changed while baton read it, or is damaged; repeat this command",
                path.display()
            ))),
        }
    }

    /// Returns a file that has become longer since it was split, unless it is a log. Its chunks would not
    /// show that.
    pub(crate) fn find_grown_file(&self) -> Option<Arc<Path>> {
        let has_grown = |(path, size): &&(Arc<Path>, u64)| {
            // The source itself may lie below `/tmp`.
            let name = PathBuf::from_iter(path.iter().skip(path.iter().count().saturating_sub(2)));
            (self.locations.files.len() == 1 || !baton_files::paths::is_transient(&name))
                && path.metadata().is_ok_and(|metadata| metadata.len() > *size)
        };
        self.locations.files.iter().find(has_grown).map(|(path, _)| Arc::clone(path))
    }

    /// Returns the indexes of all chunks.
    pub fn all_chunks(&self) -> Bitmap {
        Bitmap::full(u32::try_from(self.chunks.len()).unwrap_or(u32::MAX))
    }

    /// Passes the release file of a signed release to `write`.
    pub fn write_release_file(
        &self,
        mut write: impl FnMut(Vec<u8>) -> io::Result<()>,
    ) -> Result<(), CommandError> {
        let mut file = ReleaseFile::from_head(self.list.clone()).map_err(CommandError::error)?;
        let (_, frame) = file.read_manifest().map_err(CommandError::error)?;
        write(release_file_head(&file.signed, &frame, Some(&self.all_chunks())))
            .map_err(CommandError::error)?;
        self.chunks
            .iter()
            .try_for_each(|chunk| write(self.read(chunk)?).map_err(CommandError::error))
    }
}

/// Returns the chunks with these indexes.
pub(crate) fn select(chunks: &[ChunkRef], indexes: &Bitmap) -> Vec<ChunkRef> {
    indexes.iter().filter_map(|index| chunks.get(index as usize).copied()).collect()
}

pub(crate) fn total_len(chunks: &[ChunkRef]) -> u64 {
    chunks.iter().map(|chunk| u64::from(chunk.len)).sum()
}

fn locate<'a>(files: impl Iterator<Item = (&'a ManifestEntry, PathBuf)>) -> Locations {
    let mut locations = Locations::default();
    for (entry, path) in files {
        let path = Arc::<Path>::from(path);
        for (offset, chunk) in dedup::offsets(entry.kind.chunks()) {
            locations.chunks.entry(chunk).or_insert_with(|| (Arc::clone(&path), offset));
        }
        if let EntryKind::File { size, .. } = entry.kind {
            locations.files.push((path, size));
        }
    }
    locations
}

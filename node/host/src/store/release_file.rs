//! Release in one file, with which it reaches the mesh from a machine outside, such as a CI runner.
//!
//! ```text
//! "baton release 1\n" | length of the signed header: u32, little-endian | signed header | manifest
//!   | length of the list: u32 | list of the distinct chunks that follow | these chunks
//! ```
//! The header names the pieces of the manifest with their lengths, and the manifest those of the
//! chunks. All hashes are checked when the file is read. The part before the list is the
//! file's *head*. An upload sends the head, and the chunks separately.

use std::fs::File;
use std::io::{self, BufReader, Read as _};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use super::file_cache::FileCache;
use super::layout::MANIFEST;
use super::read_header;
use super::serve::read_intact_chunk;
use super::tree::Tree;
use baton_base::codec;
use baton_base::id::ReleaseId;
use baton_base::limits::{COMMAND_BYTES_MAX, DECODE_BYTES_MAX};
use baton_files::parallel;
use baton_mesh::chunk::ChunkRef;
use baton_mesh::signed_header::SignedHeader;
use baton_mesh::swarm::Bitmap;
use baton_release::header::Header;
use baton_release::manifest::Manifest;

use super::pack::find_known_version;
use super::partial::BeginOutcome;
use super::{Store, decode_header};
use baton_files::error::{IoContext, SourceError, StoreError};
use baton_files::runnable::check_service;

/// First bytes of a release file.
pub const MAGIC: &[u8; 16] = b"baton release 1\n";

/// Release file that is being read.
pub struct ReleaseFile {
    path: PathBuf,
    reader: Box<dyn io::Read + Send + Sync>,
    header: Header,
    /// The header and its signature. The caller must check whether the mesh trusts it.
    pub signed: SignedHeader,
}

impl ReleaseFile {
    /// Opens a release file, and reads its header.
    pub fn open(path: &Path) -> Result<Self, StoreError> {
        Self::from_reader(path, Box::new(BufReader::new(File::open(path).at("open", path)?)))
    }

    /// Returns whether a file begins like a release file.
    pub fn has_magic(path: &Path) -> bool {
        let mut magic = [0; MAGIC.len()];
        File::open(path).and_then(|mut file| file.read_exact(&mut magic)).is_ok() && magic == *MAGIC
    }

    /// Opens the head of a release file, as if no chunks followed. Errors call it "the release".
    pub fn from_head(mut head: Vec<u8>) -> Result<Self, StoreError> {
        let name = Path::new("the release");
        head.extend(length_prefixed(&codec::encode(&Bitmap::empty(0))));
        Self::from_reader(name, Box::new(io::Cursor::new(head)))
    }

    fn from_reader(
        path: &Path,
        mut reader: Box<dyn io::Read + Send + Sync>,
    ) -> Result<Self, StoreError> {
        let invalid_file_error = || StoreError::source(path, SourceError::NoReleaseFile);
        let mut magic = [0; MAGIC.len()];
        reader.read_exact(&mut magic).map_err(|_| invalid_file_error())?;
        if magic != *MAGIC {
            return Err(invalid_file_error());
        }
        let signed = read_length_prefixed(&mut reader, path, COMMAND_BYTES_MAX)?;
        let signed: SignedHeader = codec::decode(&signed).map_err(|_| invalid_file_error())?;
        let header = decode_header(signed.id(), &signed)?;
        Ok(Self { path: path.to_owned(), reader, header, signed })
    }

    /// Reads and verifies the manifest, which follows the header. Also returns its encoded form.
    pub fn read_manifest(&mut self) -> Result<(Manifest, Vec<u8>), StoreError> {
        let (release, mut frame) = (self.signed.id(), Vec::new());
        for piece in self.header.manifest_pieces.clone() {
            frame.extend(self.read(piece.len)?);
        }
        let manifest = Manifest::decode_for_header(&self.header, &frame);
        Ok((manifest.map_err(|cause| StoreError::Manifest { release, cause })?, frame))
    }

    /// Reads the list of the chunks that follow.
    pub fn read_chunk_list(&mut self) -> Result<Bitmap, StoreError> {
        let list = read_length_prefixed(&mut self.reader, &self.path, DECODE_BYTES_MAX)?;
        codec::decode(&list).map_err(|_| StoreError::source(&self.path, SourceError::NoReleaseFile))
    }

    fn read(&mut self, length: u32) -> Result<Vec<u8>, StoreError> {
        read_part(&mut self.reader, &self.path, length as usize)
    }
}

/// Reads a length-prefixed part.
fn read_length_prefixed(
    reader: &mut impl io::Read,
    path: &Path,
    bytes_max: usize,
) -> Result<Vec<u8>, StoreError> {
    let length = read_part(reader, path, size_of::<u32>())?;
    let length = length.iter().rev().fold(0, |sum, byte| sum << 8 | usize::from(*byte));
    if length > bytes_max {
        return Err(StoreError::source(path, SourceError::NoReleaseFile));
    }
    read_part(reader, path, length)
}

fn length_prefixed(part: &[u8]) -> Vec<u8> {
    [&u32::try_from(part.len()).unwrap_or(u32::MAX).to_le_bytes(), part].concat()
}

/// Returns the bytes of a release file up to its chunks. Without `chunks`, the result ends before
/// their list.
pub fn release_file_head(
    signed: &SignedHeader,
    manifest_frame: &[u8],
    chunks: Option<&Bitmap>,
) -> Vec<u8> {
    let list = chunks.map(|chunks| length_prefixed(&codec::encode(chunks))).unwrap_or_default();
    [&MAGIC[..], &length_prefixed(&codec::encode(signed)), manifest_frame, &list].concat()
}

fn read_part(
    reader: &mut impl io::Read,
    path: &Path,
    length: usize,
) -> Result<Vec<u8>, StoreError> {
    let mut bytes = vec![0; length];
    match reader.read_exact(&mut bytes) {
        Ok(()) => Ok(bytes),
        Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => {
            Err(StoreError::source(path, SourceError::Truncated))
        }
        Err(error) => Err(error).at("read", path),
    }
}

/// Writes the release staged at `tree` as a release file. Each chunk is verified. This needs no open
/// store, so another process can do it. `path` is only used in errors.
pub fn write_release(
    release: ReleaseId,
    tree: &Path,
    to: &mut impl io::Write,
    path: &Path,
) -> Result<(), StoreError> {
    let dir = tree.parent().ok_or(StoreError::Unknown(release))?;
    let (signed, manifest) = (read_header(dir, release)?, dir.join(MANIFEST));
    let frame = std::fs::read(&manifest).at("read", &manifest)?;
    let manifest = Manifest::decode_for_header(&decode_header(release, &signed)?, &frame);
    let manifest = manifest.map_err(|cause| StoreError::Manifest { release, cause })?;
    let (tree, files) =
        (Tree::new(release, tree.to_owned(), Arc::new(manifest)), FileCache::default());
    let chunks = Bitmap::full(tree.chunk_count());
    let mut write = |bytes: &[u8]| to.write_all(bytes).at("write", path);
    write(&release_file_head(&signed, &frame, Some(&chunks)))?;
    chunks.iter().try_for_each(|index| write(&read_intact_chunk(&tree, &files, index)?))
}

impl Store {
    /// Stages the release in a file, whose signature the caller has checked. If one of
    /// `known_releases` has the same version and content, that release is staged instead. Returns
    /// the staged header, and whether the release was already staged.
    ///
    /// `has_unit` means that a systemd unit may start the service, so the release needs no command.
    /// `find_chunk` supplies the chunks that neither the file nor another release has.
    ///
    /// # Errors
    /// The file is damaged, another release has the same version, nothing could run the service, or
    /// the disk fails.
    pub fn import(
        &self,
        mut file: ReleaseFile,
        known_releases: &[SignedHeader],
        has_unit: bool,
        find_chunk: &(dyn Fn(ChunkRef) -> Option<Vec<u8>> + Sync),
    ) -> Result<(SignedHeader, bool), StoreError> {
        let known_header = find_known_version(&file.header, known_releases, &file.path)?;
        let signed = known_header.unwrap_or(&file.signed).clone();
        let release = signed.id();
        // Otherwise a concurrent `retire` could remove the release halfway through.
        self.state().unacknowledged.insert(release);
        let was_staged = self.fill_from(&mut file, &signed, has_unit, find_chunk);
        if was_staged.is_err() {
            self.state().unacknowledged.remove(&release);
        }
        Ok((signed, was_staged?))
    }

    /// Receives the release from the file. Returns whether it was already staged.
    fn fill_from(
        &self,
        file: &mut ReleaseFile,
        signed: &SignedHeader,
        has_unit: bool,
        find_chunk: &(dyn Fn(ChunkRef) -> Option<Vec<u8>> + Sync),
    ) -> Result<bool, StoreError> {
        let release = signed.id();
        // If no server has an intact copy of a release, importing it again repairs it.
        if self.is_staged(release) {
            self.check(release)?;
        }
        let BeginOutcome::Partial { pieces } = self.retry_after_purge(|| self.begin(signed))?
        else {
            return Ok(true);
        };
        for (index, piece) in (0..).zip(file.header.manifest_pieces.clone()) {
            let bytes = file.read(piece.len)?;
            if !pieces.contains(index) {
                self.write_manifest_piece(release, index, &bytes)?;
            }
        }
        let prepared = self.retry_after_purge(|| self.prepare(release))?;
        check_service(&file.path, prepared.manifest.service(), has_unit)?;
        let included_chunks = file.read_chunk_list()?;
        let mut missing = Vec::new();
        for (index, chunk) in (0..).zip(prepared.manifest.unique_chunks()) {
            match included_chunks.contains(index).then(|| file.read(chunk.len)).transpose()? {
                _ if prepared.present.contains(index) => {}
                Some(bytes) => _ = self.write_chunk(release, index, &bytes)?,
                None => missing.push((index, *chunk)),
            }
        }
        let incomplete_error = || StoreError::source(&file.path, SourceError::Incomplete);
        parallel::map_items(&missing, |(index, chunk)| {
            self.write_chunk(release, *index, &find_chunk(*chunk).ok_or_else(incomplete_error)?)
        })?;
        self.seal(release)?;
        Ok(false)
    }
}

#[cfg(test)]
mod tests {
    use std::fs;

    use baton_spec::service::MINIMAL_FILE;

    use super::super::tests::{listing, noise, pack, temp, write};
    use super::*;

    fn fill(source: &Path) {
        write(source, "baton.toml", MINIMAL_FILE.as_bytes(), 0o644);
        write(source, "bin/web", &noise(3_000_000, 1), 0o755);
        write(source, "copy", &noise(3_000_000, 1), 0o444);
    }

    /// Returns a release of version `v1` in a file.
    fn exported(dir: &Path, sequence: u64) -> (PathBuf, ReleaseId) {
        let (source, data) = (temp(), temp());
        fill(source.path());
        let store = Store::open(data.path()).unwrap();
        let packed = pack(&store, source.path(), "v1", sequence);
        let path = dir.join(format!("{sequence}.release"));
        let tree = store.tree(packed.id).unwrap();
        write_release(packed.id, &tree, &mut File::create(&path).unwrap(), &path).unwrap();
        assert!(path.metadata().unwrap().len() < 3_100_000, "equal chunks are written once");
        (path, packed.id)
    }

    #[test]
    fn release_round_trips_through_a_file() {
        let (dir, data, source) = (temp(), temp(), temp());
        fill(source.path());
        let (path, id) = exported(dir.path(), 5);
        let store = Store::open(data.path()).unwrap();
        let import =
            || store.import(ReleaseFile::open(&path).unwrap(), &[], true, &|_| None).unwrap();
        let (signed, was_staged) = import();
        assert_eq!((signed.id(), was_staged, import().1), (id, false, true));
        assert_eq!(listing(&store.tree(id).unwrap()), listing(source.path()));
        fs::write(store.tree(id).unwrap().join("baton.toml"), "damage").unwrap();
        assert!(!import().1);
        assert_eq!(listing(&store.tree(id).unwrap()), listing(source.path()));
    }

    /// A CI system that repeats a job signs the same files again.
    #[test]
    fn importing_an_identical_version_stages_the_known_release() {
        let (dir, data) = (temp(), temp());
        let [(first, id), (second, other)] = [5, 6].map(|number| exported(dir.path(), number));
        assert!(id != other);
        let known = ReleaseFile::open(&first).unwrap().signed;
        let store = Store::open(data.path()).unwrap();
        let (signed, _) =
            store.import(ReleaseFile::open(&second).unwrap(), &[known], true, &|_| None).unwrap();
        assert_eq!(signed.id(), id);
        assert!(store.is_staged(id) && !store.is_staged(other));
    }

    #[test]
    fn damaged_file_is_reported_and_stages_nothing() {
        let (dir, data) = (temp(), temp());
        let (path, id) = exported(dir.path(), 5);
        let store = Store::open(data.path()).unwrap();
        let whole = fs::read(&path).unwrap();
        let error = |bytes: &[u8]| {
            fs::write(&path, bytes).unwrap();
            let opened = ReleaseFile::open(&path);
            opened
                .and_then(|file| store.import(file, &[], true, &|_| None))
                .unwrap_err()
                .to_string()
        };
        assert!(error(b"PK\x03\x04").contains("nor a release file"));
        assert!(error(&whole[..whole.len() - 1]).contains("ends too early"));
        let mut flipped = whole.clone();
        *flipped.last_mut().unwrap() ^= 1;
        assert!(error(&flipped).contains("do not match its hash"));
        assert!(!store.is_staged(id));
        fs::write(&path, &whole).unwrap();
        assert!(!store.import(ReleaseFile::open(&path).unwrap(), &[], true, &|_| None).unwrap().1);
    }
}

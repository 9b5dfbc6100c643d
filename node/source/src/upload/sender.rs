//! Laptop side of an upload: splits the files into chunks, and sends those that the server is
//! missing.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::{self, BufRead, Read as _, Write};
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};

use baton_base::codec;
use baton_base::id::ChunkHash;
use baton_mesh::chunk::ChunkRef;
use baton_mesh::chunker::ChunkParams;
use baton_release::manifest::{EntryKind, ManifestEntry};

use super::{FileList, GREETING, MISSING_PREFIX, RECEIVED_LINE, UploadKind};
use crate::{ReleaseSource, definition};
use baton_api::exit::CommandError;
use baton_files::exclusions::Exclusions;
use baton_files::runnable::SERVICE_FILE;

/// Limit on the output that the login shell's startup files may print before the server's response.
const NOISE_BYTES_MAX: u64 = 1024 * 1024;

/// Source that has been split into chunks, ready to send.
pub struct Upload {
    list: FileList,
    encoded: Vec<u8>,
    /// File and offset of each chunk.
    locations: BTreeMap<ChunkRef, (PathBuf, u64)>,
}

#[derive(Clone, Copy, Debug)]
pub struct UploadStats {
    /// Size of the chunks that the server was missing.
    pub sent_bytes: u64,
    /// Size of all files.
    pub total_bytes: u64,
}

impl Upload {
    /// Reads and chunks the files of a source. Blocks.
    pub fn from_source(source: &ReleaseSource) -> Result<Self, CommandError> {
        let (root, file) =
            (&source.path, || EntryKind::File { mode: 0o644, size: 0, chunks: Vec::new() });
        let single = |name: &str, path: PathBuf| {
            Ok::<_, CommandError>((
                ManifestEntry { path: name.parse().map_err(CommandError::error)?, kind: file() },
                path,
            ))
        };
        let listed = |exclusions: &Exclusions| {
            let entries = baton_files::walk::list(root, &[], exclusions)
                .map_err(CommandError::refused)?
                .entries;
            Ok::<_, CommandError>(Vec::from_iter(
                entries.into_iter().map(|entry| (entry.clone(), root.join(entry.path.as_str()))),
            ))
        };
        let (kind, mut files) = match (root.is_dir(), source.is_commit) {
            (false, _) => (UploadKind::File, vec![single("upload", root.clone())?]),
            // No exclusions yet: `exclude` applies to the build's output.
            (true, true) => (UploadKind::Sources, listed(&Exclusions::default())?),
            (true, false) => (
                UploadKind::Directory,
                listed(&Exclusions::load(root).map_err(CommandError::refused)?)?,
            ),
        };
        if let Some(path) =
            definition::inherited_definition_path(root).filter(|_| kind == UploadKind::Directory)
        {
            files.push(single(SERVICE_FILE, path)?);
        }
        let (mut entries, mut locations) = (Vec::new(), BTreeMap::new());
        for (mut entry, path) in files {
            if let EntryKind::File { size, chunks, .. } = &mut entry.kind {
                *chunks = chunk_file(&path).map_err(|error| {
                    CommandError::refused(format!("{}: {error}", path.display()))
                })?;
                *size = chunks.iter().fold(0, |offset, chunk| {
                    locations.entry(*chunk).or_insert_with(|| (path.clone(), offset));
                    offset + u64::from(chunk.len)
                });
            }
            entries.push(entry);
        }
        let list = FileList {
            entries,
            kind,
            origin: source.origin.clone(),
            version: source.version.clone(),
        };
        Ok(Self { encoded: codec::encode(&list), list, locations })
    }

    /// Returns the hash that identifies the upload on the server.
    pub fn id(&self) -> ChunkHash {
        ChunkRef::from_bytes(&self.encoded).hash
    }

    /// Returns the encoded file list in chunks, for a build that a deploy key requests.
    ///
    /// # Errors
    /// The upload exceeds the limits for keys, or is not a source for a build.
    pub fn list_for_key(&self) -> Result<Vec<&[u8]>, CommandError> {
        self.list.check_for_key().map(|()| self.encoded.chunks(ChunkParams::SMALL.max()).collect())
    }

    /// Returns each chunk of the files once.
    pub fn chunks(&self) -> Vec<ChunkRef> {
        self.list.chunks()
    }

    /// Sends the chunks that the server is missing, and calls `progress` with the bytes sent and
    /// the bytes to send in total. Blocks.
    ///
    /// # Errors
    /// The server has closed the connection, or a file has changed during the upload
    /// (`InvalidData`).
    pub fn send(
        &self,
        mut server: impl Write,
        responses: impl BufRead,
        progress: impl Fn(u64, u64),
    ) -> io::Result<UploadStats> {
        server.write_all(
            &[&GREETING[..], &(self.encoded.len() as u64).to_be_bytes(), &self.encoded].concat(),
        )?;
        server.flush()?;
        let chunks = self.list.chunks();
        let mut responses = responses
            .take(NOISE_BYTES_MAX + chunks.len() as u64)
            .split(b'\n')
            .map_while(Result::ok);
        let mut next = |start: &str| {
            let rest =
                responses.find_map(|line| line.strip_prefix(start.as_bytes()).map(<[u8]>::to_vec));
            rest.ok_or(io::ErrorKind::UnexpectedEof)
        };
        let missing = Vec::from_iter(
            chunks
                .iter()
                .zip(next(MISSING_PREFIX)?)
                .filter(|(_, it)| *it == b'1')
                .map(|(it, _)| it),
        );
        let (new, mut done) = (missing.iter().map(|it| u64::from(it.len)).sum(), 0);
        for chunk in missing {
            server.write_all(&self.read(chunk)?)?;
            done += u64::from(chunk.len);
            progress(done, new);
        }
        server.flush()?;
        next(RECEIVED_LINE)?;
        Ok(UploadStats { sent_bytes: new, total_bytes: self.list.bytes() })
    }

    /// Reads a chunk from its file. Blocks.
    pub fn read(&self, chunk: &ChunkRef) -> io::Result<Vec<u8>> {
        let (path, offset) = self.locations.get(chunk).ok_or(io::ErrorKind::NotFound)?;
        let mut bytes = vec![0; chunk.len as usize];
        match File::open(path).and_then(|file| file.read_exact_at(&mut bytes, *offset)) {
            Ok(()) if chunk.matches(&bytes) => Ok(bytes),
            _ => Err(io::Error::new(
                io::ErrorKind::InvalidData,
                format!("{} has changed during the upload", path.display()),
            )),
        }
    }
}

fn chunk_file(path: &Path) -> io::Result<Vec<ChunkRef>> {
    let (file, params) = (File::open(path)?, ChunkParams::SMALL);
    let (mut chunks, mut window) = (Vec::new(), Vec::new());
    loop {
        (&file).take((params.max() - window.len()) as u64).read_to_end(&mut window)?;
        if window.is_empty() {
            return Ok(chunks);
        }
        let len = params.next_len(&window);
        chunks.push(ChunkRef::from_bytes(window.drain(..len).as_slice()));
    }
}

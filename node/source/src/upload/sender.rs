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
    encoded_list: Vec<u8>,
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
    /// Reads and chunks the files of a source. Does blocking I/O.
    pub fn from_source(source: &ReleaseSource) -> Result<Self, CommandError> {
        let (root, empty_file) =
            (&source.path, || EntryKind::File { mode: 0o644, size: 0, chunks: Vec::new() });
        let single_file_entry = |name: &str, path: PathBuf| {
            Ok::<_, CommandError>((
                ManifestEntry {
                    path: name.parse().map_err(CommandError::error)?,
                    kind: empty_file(),
                },
                path,
            ))
        };
        let list_entries = |exclusions: &Exclusions| {
            let entries = baton_files::walk::list(root, &[], exclusions)
                .map_err(CommandError::refused)?
                .entries;
            Ok::<_, CommandError>(Vec::from_iter(
                entries.into_iter().map(|entry| (entry.clone(), root.join(entry.path.as_str()))),
            ))
        };
        let (kind, mut files) = match (root.is_dir(), source.is_commit) {
            (false, _) => (UploadKind::File, vec![single_file_entry("upload", root.clone())?]),
            // No exclusions yet: `exclude` applies to the build's output.
            (true, true) => (UploadKind::Sources, list_entries(&Exclusions::default())?),
            (true, false) => (
                UploadKind::Directory,
                list_entries(&Exclusions::load(root).map_err(CommandError::refused)?)?,
            ),
        };
        if let Some(path) =
            definition::inherited_definition_path(root).filter(|_| kind == UploadKind::Directory)
        {
            files.push(single_file_entry(SERVICE_FILE, path)?);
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
        Ok(Self { encoded_list: codec::encode(&list), list, locations })
    }

    /// Returns the hash that identifies the upload on the server.
    pub fn id(&self) -> ChunkHash {
        ChunkRef::from_bytes(&self.encoded_list).hash
    }

    /// Returns the encoded file list in chunks, for a build that a deploy key requests.
    ///
    /// # Errors
    /// The upload exceeds the limits for keys, or is not a source for a build.
    pub fn list_for_key(&self) -> Result<Vec<&[u8]>, CommandError> {
        self.list
            .check_deploy_key_limits()
            .map(|()| self.encoded_list.chunks(ChunkParams::SMALL.max()).collect())
    }

    /// Returns each chunk of the files once.
    pub fn chunks(&self) -> Vec<ChunkRef> {
        self.list.chunks()
    }

    /// Sends the chunks that the server is missing, and calls `progress` with the bytes sent and
    /// the bytes to send in total. Does blocking I/O.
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
            &[&GREETING[..], &(self.encoded_list.len() as u64).to_be_bytes(), &self.encoded_list]
                .concat(),
        )?;
        server.flush()?;
        let chunks = self.list.chunks();
        let mut responses = responses
            .take(NOISE_BYTES_MAX + chunks.len() as u64)
            .split(b'\n')
            .map_while(Result::ok);
        let mut read_response = |prefix: &str| {
            let rest =
                responses.find_map(|line| line.strip_prefix(prefix.as_bytes()).map(<[u8]>::to_vec));
            rest.ok_or(io::ErrorKind::UnexpectedEof)
        };
        let missing_chunks = Vec::from_iter(
            chunks
                .iter()
                .zip(read_response(MISSING_PREFIX)?)
                .filter(|(_, it)| *it == b'1')
                .map(|(it, _)| it),
        );
        let (missing_bytes, mut sent_bytes) =
            (missing_chunks.iter().map(|it| u64::from(it.len)).sum(), 0);
        for chunk in missing_chunks {
            server.write_all(&self.read(chunk)?)?;
            sent_bytes += u64::from(chunk.len);
            progress(sent_bytes, missing_bytes);
        }
        server.flush()?;
        read_response(RECEIVED_LINE)?;
        Ok(UploadStats { sent_bytes: missing_bytes, total_bytes: self.list.total_bytes() })
    }

    /// Reads a chunk from its file. Does blocking I/O.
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

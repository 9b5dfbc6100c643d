//! The list of an upload that is not a signed release: how it is made from a source, and how the
//! source is made from it again.

use std::collections::HashSet;
use std::fs::{self, Permissions};
use std::io::{self, Write as _};
use std::os::unix::fs::{PermissionsExt as _, symlink};
use std::path::{Path, PathBuf};

use baton_api::exit::CommandError;
use baton_api::view::format_bytes;
use baton_base::id::{ChunkHash, Version};
use baton_base::path::PathError;
use baton_files::access::FileAccess;
use baton_files::error::{IoContext as _, StoreError};
use baton_files::exclusions::Exclusions;
use baton_files::runnable::SERVICE_FILE;
use baton_files::{parallel, walk};
use baton_host::store::{RELEASE_FILE_MAGIC, chunk_directory, with_chunks};
use baton_mesh::chunk::ChunkRef;
use baton_mesh::chunker::ChunkParams;
use baton_release::header::SourceKind;
use baton_release::manifest::{EntryKind, ManifestEntry};
use baton_release::origin::Origin;
use baton_source::{ReleaseSource, definition, temporary_directory};
use serde::{Deserialize, Serialize};

use crate::receiver::UploadedChunks;

/// Limits on the sources that a deploy key may upload for a build.
const SOURCE_BYTES_MAX: u64 = 1024 * 1024 * 1024;
const SOURCE_ENTRIES_MAX: usize = 200_000;

#[derive(Serialize, Deserialize)]
pub(crate) struct FileList {
    pub entries: Vec<ManifestEntry>,
    kind: UploadKind,
    origin: Option<Origin>,
    version: Option<Version>,
}

#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
enum UploadKind {
    /// Directory that is released as it is.
    Directory,
    /// Files of a commit, or an equivalent copy. Their `[build]` runs first.
    Sources,
    /// A single file, which is the only entry of the list.
    File,
    /// Directory that can only become a plain release.
    Plain,
}

impl FileList {
    /// Reads and chunks the files of a source. Also returns the path of each entry.
    pub fn from_source(source: &ReleaseSource) -> Result<(Self, Vec<PathBuf>), CommandError> {
        let root = &source.path;
        let single_file = |name: &str, path: &Path| {
            let metadata = path.metadata().at("look at", path)?;
            // A private file stays private on the servers.
            let mode = metadata.permissions().mode() & walk::RELEASE_MODE_BITS;
            let kind = EntryKind::File { mode, size: metadata.len(), chunks: Vec::new() };
            let name = name.parse().map_err(|error: PathError| StoreError::source(path, error))?;
            let params = ChunkParams::for_size(metadata.len());
            with_chunks(&ManifestEntry { path: name, kind }, path, params)
        };
        let kind = match source.source_kind {
            _ if !root.is_dir() => UploadKind::File,
            _ if source.is_commit => UploadKind::Sources,
            SourceKind::Plain => UploadKind::Plain,
            SourceKind::Project => UploadKind::Directory,
        };
        let entries = match kind {
            UploadKind::File => {
                let name = root.file_name().unwrap_or_default().to_string_lossy();
                single_file(&name, root).map(|entry| vec![entry])
            }
            // No exclusions yet: `exclude` applies to the build's output.
            UploadKind::Sources => {
                chunk_directory(root, || walk::list(root, &[], &Exclusions::default()))
            }
            UploadKind::Directory | UploadKind::Plain => {
                chunk_directory(root, || walk::list(root, &[], &Exclusions::load(root)?))
            }
        };
        let mut entries = entries.map_err(CommandError::refused)?;
        let mut paths = match kind {
            UploadKind::File => vec![root.clone()],
            _ => Vec::from_iter(entries.iter().map(|entry| root.join(entry.path.as_str()))),
        };
        if let Some(path) =
            definition::inherited_definition_path(root).filter(|_| kind == UploadKind::Directory)
        {
            entries.push(single_file(SERVICE_FILE, &path).map_err(CommandError::refused)?);
            paths.push(path);
        }
        let (origin, version) = (source.origin.clone(), source.version.clone());
        Ok((Self { entries, kind, origin, version }, paths))
    }

    /// Returns whether the files make a plain release as they are. Any doubt is left to the checks of the
    /// unpacked files. `read` returns a chunk.
    pub fn is_plain(&self, read: impl Fn(ChunkRef) -> Option<Vec<u8>>) -> bool {
        let is_ordinary_file = |entry: &ManifestEntry| {
            let start = entry.kind.chunks().first().and_then(|chunk| read(*chunk));
            matches!(entry.kind, EntryKind::File { mode, .. } if mode & 0o004 != 0)
                && start.is_some_and(|bytes| !bytes.starts_with(RELEASE_FILE_MAGIC))
        };
        let is_reserved =
            |entry: &ManifestEntry| [SERVICE_FILE, ".baton"].contains(&entry.path.as_str());
        !self.entries.iter().any(is_reserved)
            && match self.kind {
                UploadKind::Directory | UploadKind::Plain => true,
                UploadKind::File => self.entries.iter().all(is_ordinary_file),
                UploadKind::Sources => false,
            }
    }

    /// Returns a source without files, which stands for the upload `id`.
    pub fn into_packed_source(self, id: ChunkHash) -> Result<ReleaseSource, CommandError> {
        let checkout = temporary_directory()?;
        let path = checkout.path().join("files");
        FileAccess::Public.create_new_directory(&path).map_err(unpack_error)?;
        let files = self.entries.iter().filter(|it| matches!(it.kind, EntryKind::File { .. }));
        let mut source = ReleaseSource::in_checkout(checkout, path)
            .with_packed_upload(id, files.map(|entry| entry.path.as_str().into()).collect());
        (source.origin, source.version) = (self.origin, self.version);
        Ok(source)
    }

    /// Writes the files to a temporary directory.
    pub fn into_source(self, chunks: &UploadedChunks) -> Result<ReleaseSource, CommandError> {
        let checkout = temporary_directory()?;
        // The build must be able to read these files. The parent directory stays accessible only to
        // root.
        let root = checkout.path().join("files");
        self.write_files(&root, chunks).map_err(unpack_error)?;
        let single_file = self.entries.first().filter(|_| self.kind == UploadKind::File);
        let path = single_file.map_or(root.clone(), |entry| root.join(entry.path.as_str()));
        let mut source = ReleaseSource::in_checkout(checkout, path);
        (source.origin, source.version) = (self.origin, self.version);
        source.is_commit = self.kind == UploadKind::Sources;
        source.source_kind = (self.kind == UploadKind::Plain).into();
        Ok(source)
    }

    fn write_files(&self, root: &Path, uploaded: &UploadedChunks) -> io::Result<()> {
        let get = |chunk: &ChunkRef| uploaded.read(*chunk).ok_or_else(missing_chunk_error);
        FileAccess::Public.create_new_directory(root)?;
        let (mut files, mut links) = (Vec::new(), Vec::new());
        for entry in &self.entries {
            let path = root.join(entry.path.as_str());
            match &entry.kind {
                EntryKind::Dir { mode } => {
                    FileAccess::Private.create_new_directory(&path)?;
                    fs::set_permissions(&path, Permissions::from_mode(mode & 0o777))?;
                }
                EntryKind::Symlink { target } => links.push((path, target)),
                EntryKind::File { mode, chunks, .. } => files.push((path, mode, chunks)),
            }
        }
        parallel::map_items(&files, |(path, mode, chunks)| {
            let mut file = FileAccess::Private.create_new_file(path)?;
            chunks.iter().try_for_each(|chunk| file.write_all(&get(chunk)?))?;
            file.set_permissions(Permissions::from_mode(*mode & 0o777))
        })?;
        // Create symlinks last, deepest first, so that nothing is written through one.
        links.sort_by_key(|(path, _)| std::cmp::Reverse(path.components().count()));
        links.iter().try_for_each(|(path, target)| symlink(target, path))
    }

    /// Returns each chunk once, in the order in which they are sent.
    pub fn chunks(&self) -> Vec<ChunkRef> {
        let mut seen_chunks = HashSet::new();
        self.entries
            .iter()
            .flat_map(|it| it.kind.chunks())
            .copied()
            .filter(|it| seen_chunks.insert(*it))
            .collect()
    }

    pub fn check_deploy_key_limits(&self) -> Result<(), CommandError> {
        if self.total_bytes() > SOURCE_BYTES_MAX || self.entries.len() > SOURCE_ENTRIES_MAX {
            return Err(CommandError::refused(format!(
                "the sources have {} in {} files and directories, and a build on another machine takes at most {} in {SOURCE_ENTRIES_MAX}. Let git ignore what the build does not need",
                format_bytes(self.total_bytes()),
                self.entries.len(),
                format_bytes(SOURCE_BYTES_MAX)
            )));
        }
        (self.kind == UploadKind::Sources)
            .then_some(())
            .ok_or_else(|| CommandError::refused("the upload has no sources"))
    }

    pub fn total_bytes(&self) -> u64 {
        self.entries.iter().flat_map(|it| it.kind.chunks()).map(|it| u64::from(it.len)).sum()
    }
}

pub(crate) fn missing_chunk_error() -> io::Error {
    io::Error::other("a part of it is gone; repeat this command")
}

pub(crate) fn unpack_error(error: io::Error) -> CommandError {
    CommandError::error(format!("the upload cannot be unpacked: {error}"))
}

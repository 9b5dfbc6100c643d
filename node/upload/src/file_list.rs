//! The list of an upload that is not a signed release: how it is made from a source, and how the
//! source is made from it again.

use std::collections::BTreeSet;
use std::fs::{self, Permissions};
use std::io::{self, Write as _};
use std::os::unix::fs::{PermissionsExt as _, symlink};
use std::path::{Path, PathBuf};

use baton_api::exit::CommandError;
use baton_api::view::format_bytes;
use baton_base::id::Version;
use baton_files::access::FileAccess;
use baton_files::exclusions::Exclusions;
use baton_files::runnable::SERVICE_FILE;
use baton_files::{parallel, walk};
use baton_host::store::with_chunks;
use baton_mesh::chunk::ChunkRef;
use baton_mesh::chunker::ChunkParams;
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
        let single_file = |name: &str, path: PathBuf| {
            // A private file stays private on the servers.
            let mode = path
                .metadata()
                .map_or(0o644, |it| it.permissions().mode() & walk::RELEASE_MODE_BITS);
            let kind = EntryKind::File { mode, size: 0, chunks: Vec::new() };
            let entry = ManifestEntry { path: name.parse().map_err(CommandError::error)?, kind };
            Ok::<_, CommandError>((entry, path))
        };
        let list_files = |exclusions: &Exclusions| {
            let entries = walk::list(root, &[], exclusions).map_err(CommandError::refused)?.entries;
            let with_path = |entry: ManifestEntry| (entry.clone(), root.join(entry.path.as_str()));
            Ok::<_, CommandError>(Vec::from_iter(entries.into_iter().map(with_path)))
        };
        let (kind, mut files) = match (root.is_dir(), source.is_commit) {
            (false, _) => {
                let name = root.file_name().unwrap_or_default().to_string_lossy();
                (UploadKind::File, vec![single_file(&name, root.clone())?])
            }
            // No exclusions yet: `exclude` applies to the build's output.
            (true, true) => (UploadKind::Sources, list_files(&Exclusions::default())?),
            (true, false) => {
                let exclusions = Exclusions::load(root).map_err(CommandError::refused)?;
                let kind = if source.source_kind.is_plain() {
                    UploadKind::Plain
                } else {
                    UploadKind::Directory
                };
                (kind, list_files(&exclusions)?)
            }
        };
        if let Some(path) =
            definition::inherited_definition_path(root).filter(|_| kind == UploadKind::Directory)
        {
            files.push(single_file(SERVICE_FILE, path)?);
        }
        let entries = parallel::map_items(&files, |(entry, path)| {
            with_chunks(entry, path, ChunkParams::SMALL)
        });
        let (origin, version) = (source.origin.clone(), source.version.clone());
        let list = Self { entries: entries.map_err(CommandError::refused)?, kind, origin, version };
        Ok((list, files.into_iter().map(|(_, path)| path).collect()))
    }

    /// Writes the files to a temporary directory.
    pub fn into_source(mut self, chunks: &UploadedChunks) -> Result<ReleaseSource, CommandError> {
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

    fn write_files(&mut self, root: &Path, uploaded: &UploadedChunks) -> io::Result<()> {
        let get = |chunk: &ChunkRef| uploaded.read(*chunk).ok_or_else(missing_chunk_error);
        // Create symlinks last, deepest first, so that nothing is written through one.
        let is_link = |kind: &EntryKind| matches!(kind, EntryKind::Symlink { .. });
        self.entries.sort_by_key(|entry| {
            is_link(&entry.kind).then(|| std::cmp::Reverse(entry.path.components().count()))
        });
        FileAccess::Public.create_new_directory(root)?;
        for entry in &self.entries {
            let path = root.join(entry.path.as_str());
            match &entry.kind {
                EntryKind::Dir { mode } => {
                    FileAccess::Private.create_new_directory(&path).and_then(|()| {
                        fs::set_permissions(&path, Permissions::from_mode(mode & 0o777))
                    })?
                }
                EntryKind::Symlink { target } => symlink(target, path)?,
                EntryKind::File { mode, chunks, .. } => {
                    let mut file = FileAccess::Private.create_new_file(path)?;
                    chunks.iter().try_for_each(|chunk| file.write_all(&get(chunk)?))?;
                    file.set_permissions(Permissions::from_mode(mode & 0o777))?;
                }
            }
        }
        Ok(())
    }

    /// Returns each chunk once, in the order in which they are sent.
    pub fn chunks(&self) -> Vec<ChunkRef> {
        let mut seen_chunks = BTreeSet::new();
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

//! Uploads a source from a laptop to a server, which then deploys it like a local one.
//!
//! The laptop sends the list of files. The server responds with the chunks that are missing from
//! its [`cache`], and the laptop sends those. The hash of the list identifies the upload. Nothing
//! outside the cache changes on the server, so an upload can be interrupted at any point.
//!
//! Over ssh, the whole exchange is one stream. A CI job that authenticates with a deploy key (from
//! `baton key new`) sends each part as a signed call.

pub mod cache;
mod sender;

use std::collections::BTreeSet;

use baton_api::exit::CommandError;
use baton_api::view::format_bytes;
use baton_base::id::Version;
use baton_mesh::chunk::ChunkRef;
use baton_release::manifest::ManifestEntry;
use baton_release::origin::Origin;
use serde::{Deserialize, Serialize};

pub use sender::{Upload, UploadStats};

/// First bytes that the laptop sends. The length of the file list follows.
const GREETING: &[u8; 15] = b"baton upload 1\n";

/// Starts the server's response, which continues with one digit per chunk: `1` if it is missing,
/// else `0`.
const MISSING_PREFIX: &str = "baton lacks ";

/// The server sends this once it has all chunks.
const RECEIVED_LINE: &str = "baton has all";

/// Limits on the sources that a deploy key may upload for a build.
const SOURCE_BYTES_MAX: u64 = 1024 * 1024 * 1024;
const SOURCE_ENTRIES_MAX: usize = 200_000;

#[derive(Serialize, Deserialize)]
struct FileList {
    entries: Vec<ManifestEntry>,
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
}

impl FileList {
    /// Returns each chunk once, in the order in which they are sent.
    fn chunks(&self) -> Vec<ChunkRef> {
        let mut seen_chunks = BTreeSet::new();
        self.entries
            .iter()
            .flat_map(|it| it.kind.chunks())
            .copied()
            .filter(|it| seen_chunks.insert(*it))
            .collect()
    }

    fn check_deploy_key_limits(&self) -> Result<(), CommandError> {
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

    fn total_bytes(&self) -> u64 {
        self.entries.iter().flat_map(|it| it.kind.chunks()).map(|it| u64::from(it.len)).sum()
    }
}

#[cfg(test)]
mod tests;

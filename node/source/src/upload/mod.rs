//! Sources that a laptop sends to a server, which then deploys them as its own.
//!
//! The laptop sends the list of the files. The server answers with the chunks that its [`cache`] lacks, and gets those. The
//! hash of the list names the upload. Nothing else changes on the server, so an upload can be cut off at any point.
//! Over ssh, all of this is one stream. For the job of a key, each part is a signed call.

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

/// First bytes from the laptop. The length of the list follows.
const GREETING: &[u8; 15] = b"baton upload 1\n";

/// Beginning of the server's line that has `1` for each missing chunk, and `0` for the others.
const MISSING_PREFIX: &str = "baton lacks ";

/// Line of the server once it has all chunks.
const RECEIVED_LINE: &str = "baton has all";

/// Bounds of the sources that a key on another machine has built.
const SOURCE_BYTES_MAX: u64 = 1024 * 1024 * 1024;
const SOURCE_ENTRIES_MAX: usize = 200_000;

/// Files of an upload.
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
    /// Files of a commit, or a copy like them, whose `[build]` runs first.
    Sources,
    /// The only entry is meant.
    File,
}

impl FileList {
    /// Returns each chunk once, in the order in which they are sent.
    fn chunks(&self) -> Vec<ChunkRef> {
        let mut seen = BTreeSet::new();
        self.entries
            .iter()
            .flat_map(|it| it.kind.chunks())
            .copied()
            .filter(|it| seen.insert(*it))
            .collect()
    }

    fn check_for_key(&self) -> Result<(), CommandError> {
        if self.bytes() > SOURCE_BYTES_MAX || self.entries.len() > SOURCE_ENTRIES_MAX {
            return Err(CommandError::refused(format!(
                "the sources have {} in {} files and directories, and a build on another machine takes at most {} in {SOURCE_ENTRIES_MAX}. Let git ignore what the build does not need",
                format_bytes(self.bytes()),
                self.entries.len(),
                format_bytes(SOURCE_BYTES_MAX)
            )));
        }
        (self.kind == UploadKind::Sources)
            .then_some(())
            .ok_or_else(|| CommandError::refused("the upload has no sources"))
    }

    fn bytes(&self) -> u64 {
        self.entries.iter().flat_map(|it| it.kind.chunks()).map(|it| u64::from(it.len)).sum()
    }
}

#[cfg(test)]
mod tests;

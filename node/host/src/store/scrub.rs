//! Search for corruption that changes no time of a file, and that the check before a start misses.

use std::collections::HashMap;
use std::os::unix::fs::MetadataExt as _;

use baton_protocol::artifact::manifest::ManifestEntry;
use baton_protocol::id::ReleaseId;

use super::layout::TREE;
use super::verify::read_digest;
use super::{Store, read_manifest};
use crate::anchor::Anchor;
use crate::hash_cache::Scrubbed;

/// Comparison of a file with its manifest. A release has the last value that any of its files has.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Finding {
    Intact,
    Corrupt,
    /// The file differs, and a person or the service may have written it. A repair would take it
    /// from a process that runs, so the release is left to the check before its next start.
    Edited,
}

impl Store {
    /// Reads each file of the staged releases once, and returns the releases to repair now. Tells
    /// `pace` the size of each read. No later check trusts a file that differs.
    pub fn scrub(&self, pace: &mut dyn FnMut(u64)) -> Vec<ReleaseId> {
        let mut by_inode = HashMap::new();
        let mut examine = |release: ReleaseId| {
            let dir = self.release_dir(release).ok()?;
            let (manifest, tree) =
                (read_manifest(&dir, release).ok()?, Anchor::open(&dir.join(TREE)).ok()?);
            let files = manifest.entries().iter().filter(|entry| !entry.kind.chunks().is_empty());
            let findings = files
                .take_while(|_| self.is_staged(release))
                .map(|entry| (self.scrub_file(&tree, entry, &mut by_inode, pace), &entry.path));
            let (finding, path) = findings.max()?;
            if finding == Finding::Edited && self.is_staged(release) {
                let path = dir.join(TREE).join(path);
                tracing::warn!(path = %path.display(), "a file differs from its release; to restore it: baton release scrub");
            }
            Some(finding)
        };
        let staged = self.list().into_iter().map(|staged| staged.id);
        staged.filter(|release| examine(*release) == Some(Finding::Corrupt)).collect()
    }

    fn scrub_file(
        &self,
        tree: &Anchor,
        entry: &ManifestEntry,
        by_inode: &mut HashMap<u64, Finding>,
        pace: &mut dyn FnMut(u64),
    ) -> Finding {
        let opened = tree.open_file(&entry.path).and_then(|file| Ok((file.metadata()?, file)));
        let size: u64 = entry.kind.chunks().iter().map(|chunk| u64::from(chunk.len)).sum();
        let Some((found, file)) = opened.ok().filter(|(found, _)| found.len() == size) else {
            return Finding::Edited;
        };
        *by_inode.entry(found.ino()).or_insert_with(|| {
            let mut is_intact = false;
            let pace = |bytes: &[u8]| pace(bytes.len() as u64);
            let read =
                || read_digest(&file, entry.kind.chunks(), pace).inspect(|_| is_intact = true);
            match self.hashes.scrub(&file, read) {
                _ if is_intact => Finding::Intact,
                Scrubbed::Corrupt => Finding::Corrupt,
                Scrubbed::AsExpected => Finding::Edited,
            }
        })
    }
}

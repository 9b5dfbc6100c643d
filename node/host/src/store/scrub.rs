//! Search for corruption that changes no time of a file, and that the check before a start misses.

use std::collections::HashMap;
use std::os::unix::fs::MetadataExt as _;

use baton_base::id::ReleaseId;
use baton_release::manifest::ManifestEntry;

use super::layout::{MANIFEST, TREE};
use super::verify::read_digest;
use super::{Store, read_manifest};
use crate::anchor::Anchor;
use crate::differences::{Differences, Expected};
use crate::hash_cache::Scrubbed;

/// Comparison of a file with its manifest. A release has the last value that any of its files has.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Finding {
    Intact,
    Corrupt,
    /// The file differs, and a person or the service may have written it. A repair would take it
    /// from a process that runs, so the release is left to a person, or to its next start.
    Edited,
}

/// Result of one pass over the store.
#[derive(Debug, Default)]
pub struct ScrubResult {
    /// Releases whose only differences are faults of the disk.
    pub corrupt: Vec<ReleaseId>,
    /// Files of the other releases that differ.
    pub differences: Vec<Differences>,
}

impl Store {
    /// Reads each file of the staged releases once. Tells `pace` the size of each read. No later
    /// check trusts a file that differs.
    pub fn scrub(&self, pace: &mut dyn FnMut(u64)) -> ScrubResult {
        let (mut by_inode, mut result) = (HashMap::new(), ScrubResult::default());
        for release in self.list().into_iter().map(|staged| staged.id) {
            let Ok(dir) = self.release_dir(release) else { continue };
            let (Ok(manifest), Ok(tree)) =
                (read_manifest(&dir, release), Anchor::open(&dir.join(TREE)))
            else {
                let mut differences = Differences::in_tree(dir);
                differences.add(MANIFEST.as_ref(), Expected::Manifest(release));
                differences.add(TREE.as_ref(), Expected::Directory);
                result.differences.push(differences);
                continue;
            };
            let (mut worst, mut differences) =
                (Finding::Intact, Differences::in_tree(dir.join(TREE)));
            let files = manifest.entries().iter().filter(|entry| !entry.kind.chunks().is_empty());
            for entry in files.take_while(|_| self.is_staged(release)) {
                let finding = self.scrub_file(&tree, entry, &mut by_inode, pace);
                if finding != Finding::Intact {
                    let chunks = entry.kind.chunks().to_vec();
                    differences.add(entry.path.as_ref(), Expected::Chunks(chunks));
                }
                worst = worst.max(finding);
            }
            match worst {
                Finding::Intact => {}
                Finding::Corrupt => result.corrupt.push(release),
                Finding::Edited => result.differences.push(differences),
            }
        }
        result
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

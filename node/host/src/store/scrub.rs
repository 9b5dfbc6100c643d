//! The scrub reads all staged files to find silent corruption. Such corruption changes no
//! timestamp, so the check before a start misses it.

use std::collections::HashMap;
use std::os::unix::fs::MetadataExt as _;

use baton_base::id::ReleaseId;
use baton_release::manifest::ManifestEntry;

use super::layout::{MANIFEST, TREE};
use super::verify::read_digest;
use super::{Store, read_manifest};
use crate::dir_handle::DirHandle;
use crate::hash_cache::FileIntegrity;
use crate::modified_files::{ExpectedContent, ModifiedFiles};

/// Result of comparing a file with its manifest entry, ordered by severity. A release gets the
/// highest result of its files.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum FileCondition {
    Intact,
    Corrupt,
    /// The file differs, and an admin or the service may have written it. A repair would replace it
    /// under a running process, so the release is left to an admin, or to its next start.
    Edited,
}

/// Result of one pass over the store.
#[derive(Debug, Default)]
pub struct ScrubResult {
    /// Releases whose only differences are disk corruption.
    pub corrupt: Vec<ReleaseId>,
    /// The modified files of the other releases.
    pub modified: Vec<ModifiedFiles>,
}

impl Store {
    /// Reads each file of the staged releases once, and calls `pace` with the size of each read. A
    /// file that differs also fails all later checks.
    pub fn scrub(&self, pace: &mut dyn FnMut(u64)) -> ScrubResult {
        let (mut conditions_by_inode, mut result) = (HashMap::new(), ScrubResult::default());
        for release in self.list().into_iter().map(|staged| staged.id) {
            let Ok(dir) = self.release_dir(release) else { continue };
            let (Ok(manifest), Ok(tree)) =
                (read_manifest(&dir, release), DirHandle::open(&dir.join(TREE)))
            else {
                let mut modified = ModifiedFiles::in_tree(dir);
                modified.add(MANIFEST.as_ref(), ExpectedContent::Manifest(release));
                modified.add(TREE.as_ref(), ExpectedContent::Directory);
                result.modified.push(modified);
                continue;
            };
            let (mut worst_condition, mut modified) =
                (FileCondition::Intact, ModifiedFiles::in_tree(dir.join(TREE)));
            let files = manifest.entries().iter().filter(|entry| !entry.kind.chunks().is_empty());
            for entry in files.take_while(|_| self.is_staged(release)) {
                let condition = self.scrub_file(&tree, entry, &mut conditions_by_inode, pace);
                if condition != FileCondition::Intact {
                    let chunks = entry.kind.chunks().to_vec();
                    modified.add(entry.path.as_ref(), ExpectedContent::Chunks(chunks));
                }
                worst_condition = worst_condition.max(condition);
            }
            match worst_condition {
                FileCondition::Intact => {}
                FileCondition::Corrupt => result.corrupt.push(release),
                FileCondition::Edited => result.modified.push(modified),
            }
        }
        result
    }

    fn scrub_file(
        &self,
        tree: &DirHandle,
        entry: &ManifestEntry,
        conditions_by_inode: &mut HashMap<u64, FileCondition>,
        pace: &mut dyn FnMut(u64),
    ) -> FileCondition {
        let opened = tree.open_file(&entry.path).and_then(|file| Ok((file.metadata()?, file)));
        let size: u64 = entry.kind.chunks().iter().map(|chunk| u64::from(chunk.len)).sum();
        let Some((metadata, file)) = opened.ok().filter(|(metadata, _)| metadata.len() == size)
        else {
            return FileCondition::Edited;
        };
        *conditions_by_inode.entry(metadata.ino()).or_insert_with(|| {
            let mut is_intact = false;
            let pace = |bytes: &[u8]| pace(bytes.len() as u64);
            let read =
                || read_digest(&file, entry.kind.chunks(), pace).inspect(|_| is_intact = true);
            match self.hashes.scrub(&file, read) {
                _ if is_intact => FileCondition::Intact,
                FileIntegrity::Corrupt => FileCondition::Corrupt,
                FileIntegrity::AsExpected => FileCondition::Edited,
            }
        })
    }
}

//! Tracks files that differ from their release, but that the scrub (the periodic integrity check of
//! the store) has not repaired because they may be deliberate edits. A file is reported until its
//! content matches the release again, or its tree (the directory with the unpacked release) is
//! removed.

use std::fs::{self, File};
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};
use std::sync::{Mutex, PoisonError};

use baton_base::id::{ChunkHash, ReleaseId};
use baton_mesh::chunk::ChunkRef;
use serde::{Deserialize, Serialize};

use crate::dir_handle::DirHandle;
use crate::hash_cache::FileState;
use crate::store::{read_digest, read_manifest};

/// Number of files tracked for one tree. A single repair restores all files, including the
/// untracked ones.
const FILES_MAX: usize = 16;

#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum ExpectedContent {
    /// File with these chunks.
    Chunks(Vec<ChunkRef>),
    /// File with this BLAKE3 hash.
    Hash(ChunkHash),
    /// Link to this path.
    Link(PathBuf),
    /// Manifest of this release.
    Manifest(ReleaseId),
    /// Any directory.
    Directory,
}

/// The modified files of one tree.
#[derive(Debug, Serialize, Deserialize)]
pub struct ModifiedFiles {
    /// Path at which users see the tree.
    #[serde(rename = "top")]
    visible_path: PathBuf,
    /// Directory with the files.
    tree: PathBuf,
    /// Symlink that points to `tree` for as long as the tree is in service.
    link: Option<PathBuf>,
    files: Vec<ModifiedFile>,
}

#[derive(Debug, Serialize, Deserialize)]
struct ModifiedFile {
    path: PathBuf,
    expected: ExpectedContent,
    /// Cached result of the last comparison. Every self-check repeats the query, and the file may
    /// be large.
    #[serde(skip)]
    last_comparison: Mutex<Option<(FileState, bool)>>,
}

impl ModifiedFiles {
    /// Returns an empty list for a directory.
    pub fn in_tree(tree: PathBuf) -> Self {
        Self { visible_path: tree.clone(), tree, link: None, files: Vec::new() }
    }

    /// Returns an empty list for the directory `name` next to `link`. Users see that directory at
    /// `visible_path`.
    pub fn behind_link(visible_path: PathBuf, link: PathBuf, name: &Path) -> Self {
        Self { visible_path, tree: link.with_file_name(name), link: Some(link), files: Vec::new() }
    }

    /// Adds a path within the tree.
    pub fn add(&mut self, path: &Path, expected: ExpectedContent) {
        if self.files.len() < FILES_MAX && !is_unused_bytecode(&self.tree, path) {
            let last_comparison = Mutex::default();
            self.files.push(ModifiedFile { path: path.to_owned(), expected, last_comparison });
        }
    }

    /// Returns the first file that still differs. Does blocking I/O.
    pub fn first_still_modified(&self) -> Option<PathBuf> {
        let file = self.files.iter().find(|file| !file.is_restored(&self.tree))?;
        let is_current = |link: &PathBuf| {
            fs::read_link(link).is_ok_and(|name| link.with_file_name(name) == self.tree)
        };
        (self.tree.exists() && self.link.as_ref().is_none_or(is_current))
            .then(|| self.visible_path.join(&file.path))
    }
}

impl ModifiedFile {
    fn is_restored(&self, tree: &Path) -> bool {
        let Ok(metadata) = tree.join(&self.path).symlink_metadata() else { return false };
        let state = FileState::from(&metadata);
        let mut last_comparison =
            self.last_comparison.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some((_, is_restored)) =
            last_comparison.filter(|(compared_state, _)| *compared_state == state)
        {
            return is_restored;
        }
        let is_settled = state.is_settled();
        let file = || open(tree, &self.path).filter(|_| metadata.is_file());
        let is_restored = match &self.expected {
            ExpectedContent::Chunks(chunks) => {
                metadata.len() == chunks.iter().map(|chunk| u64::from(chunk.len)).sum::<u64>()
                    && file().is_some_and(|file| read_digest(&file, chunks, |_| {}).is_ok())
            }
            ExpectedContent::Hash(hash) => file().is_some_and(|file| {
                blake3::Hasher::new()
                    .update_reader(file)
                    .is_ok_and(|hasher| hasher.finalize() == hash.0)
            }),
            ExpectedContent::Link(target) => fs::read_link(tree.join(&self.path))
                .is_ok_and(|actual_target| actual_target == *target),
            ExpectedContent::Manifest(release) => read_manifest(tree, *release).is_ok(),
            ExpectedContent::Directory => metadata.is_dir(),
        };
        *last_comparison = is_settled.then_some((state, is_restored));
        is_restored
    }
}

/// Opens a file of a tree without following any symlink that the tree's owner may have planted.
/// Returns whether a path is a cache that Python replaces by itself. Python trusts bytecode
/// that has the hash of its source (PEP 552). Other bytecode has the time of its source, which
/// differs on each server.
pub fn is_unused_bytecode(tree: &Path, path: &Path) -> bool {
    let has_hash = || {
        let (file, mut flags) = (open(tree, path)?, [0; 4]);
        // Bytes 4 to 7 of a `.pyc` file hold its flags, which are zero for timestamp-based
        // bytecode.
        file.read_exact_at(&mut flags, 4).ok().map(|()| flags != [0; 4])
    };
    path.parent().is_some_and(|parent| parent.ends_with("__pycache__"))
        && path.extension().is_some_and(|extension| extension == "pyc")
        && has_hash() != Some(true)
}

fn open(tree: &Path, path: &Path) -> Option<File> {
    let parent = DirHandle::open_checked(tree).ok()?.open_subdir(path.parent()?).ok()?;
    parent.open_file(path.file_name()?).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_bytecode_that_python_would_trust_is_reported() {
        let tree = tempfile::tempdir().unwrap();
        let path = Path::new("__pycache__/shop.cpython-313.pyc");
        fs::create_dir(tree.path().join("__pycache__")).unwrap();
        for (bytes, is_reported) in
            [(b"\xf3\r\r\n\0\0\0\0new", false), (b"\xf3\r\r\n\x03\0\0\0rot", true)]
        {
            fs::write(tree.path().join(path), bytes).unwrap();
            let mut differences = ModifiedFiles::in_tree(tree.path().to_owned());
            differences.add(path, ExpectedContent::Chunks(vec![ChunkRef::from_bytes(b"sound")]));
            assert_eq!(differences.first_still_modified().is_some(), is_reported);
        }
    }
}

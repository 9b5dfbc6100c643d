//! Files that differ from their release, and that the scrub has left alone because they may be edits.

use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

/// Files that are remembered for one tree. One repair restores all of them, and also the others.
const FILES_MAX: usize = 16;

/// Inode, size and mtime of a file, if it exists. Its ctime would also change with each new link.
type Identity = Option<(u64, u64, i64, i64)>;

/// Differing files of one tree.
#[derive(Clone, Debug)]
pub struct Differences {
    top: PathBuf,
    /// Directory whose replacement ends all differences, with its inode.
    copy: (PathBuf, Option<u64>),
    files: Vec<(PathBuf, Identity)>,
}

impl Differences {
    /// Returns an empty list for the tree at `top`, which shows the directory `copy`.
    pub fn below(top: PathBuf, copy: PathBuf) -> Self {
        let inode = inode(&copy);
        Self { top, copy: (copy, inode), files: Vec::new() }
    }

    /// Adds a path within the tree, unless it is a cache that Python rewrites by itself.
    pub fn add(&mut self, path: &Path) {
        let is_cache = path.parent().is_some_and(|parent| parent.ends_with("__pycache__"));
        if self.files.len() < FILES_MAX && !is_cache {
            let path = self.top.join(path);
            self.files.push((path.clone(), identity(&path)));
        }
    }

    /// Returns the first file that nobody has replaced since. Blocks.
    pub fn first_remaining(&self) -> Option<&Path> {
        let (path, _) = self.files.iter().find(|(path, found)| identity(path) == *found)?;
        let (copy, found) = &self.copy;
        (inode(copy)? == (*found)?).then_some(path)
    }
}

fn identity(path: &Path) -> Identity {
    let found = path.metadata().ok()?;
    Some((found.ino(), found.len(), found.mtime(), found.mtime_nsec()))
}

fn inode(path: &Path) -> Option<u64> {
    identity(path).map(|(inode, ..)| inode)
}

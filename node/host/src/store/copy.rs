//! Copies a staged release (one that is complete on this disk) out of the store. This needs no open
//! store, so another process can do it.

use std::fs::{self, File};
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use baton_base::id::ReleaseId;
use baton_release::manifest::EntryKind;

use super::file_cache::FileCache;
use super::layout::TREE;
use super::owner::is_restricted;
use super::reuse::make_dirs;
use super::seal::{ROOT_DIR_MODE, finalize_tree};
use super::serve::read_intact_chunk;
use super::tree::Tree;
use super::verify::read_digest;
use super::{disk, read_manifest};
use baton_files::error::{IoContext as _, StoreError, path_in_tree};
use baton_files::parallel;

/// Copies the files of the release staged at `tree` into the empty directory `to`, and syncs them.
/// Each chunk is verified.
///
/// # Errors
/// The release is damaged, a disk fails, or `stop` was set. `to` may then hold some of the files.
pub fn copy_release(
    release: ReleaseId,
    tree: &Path,
    to: &Path,
    stop: &AtomicBool,
) -> Result<(), StoreError> {
    let dir = tree.parent().ok_or(StoreError::Unknown(release))?;
    let manifest = Arc::new(read_manifest(dir, release)?);
    let [from, to] =
        [dir.join(TREE), to.to_owned()].map(|root| Tree::new(release, root, Arc::clone(&manifest)));
    make_dirs(&to.dir, manifest.entries(), &[])?;
    let files = FileCache::default();
    parallel::map_indices(from.chunk_count() as usize, |index| {
        if stop.load(Ordering::Relaxed) {
            return Err(StoreError::Interrupted);
        }
        let bytes = read_intact_chunk(&from, &files, index as u32)?;
        to.chunk(index as u32)?
            .1
            .iter()
            .try_for_each(|location| to.write(&files, *location, &bytes))
    })?;
    finalize_tree(&to.dir, &manifest, &[])
}

/// Like [`copy_release`], for a directory that is only read and then deleted. It shares the files with
/// the release where the file system allows, and syncs nothing.
///
/// # Errors
/// The release is damaged, or a disk fails.
pub fn link_release(release: ReleaseId, tree: &Path, to: &Path) -> Result<(), StoreError> {
    let manifest = read_manifest(tree.parent().ok_or(StoreError::Unknown(release))?, release)?;
    make_dirs(to, manifest.entries(), &[])?;
    parallel::map_items(manifest.entries(), |entry| {
        let [from, to] = [tree, to].map(|root| path_in_tree(root, &entry.path));
        match &entry.kind {
            EntryKind::Dir { .. } => Ok(()),
            EntryKind::Symlink { target } => disk::ensure_symlink(&to, Path::new(target)),
            EntryKind::File { mode, size, chunks } => {
                let has_mode = from
                    .symlink_metadata()
                    .is_ok_and(|it| it.is_file() && it.mode() & 0o7777 == *mode);
                // The service's user owns a restricted file, and could change it after this check.
                if is_restricted(entry) || !has_mode || fs::hard_link(&from, &to).is_err() {
                    fs::copy(&from, &to).at("copy", &from)?;
                    disk::set_mode(&to, *mode)?;
                }
                let file = File::open(&to).at("open", &to)?;
                if file.metadata().at("read", &to)?.len() != *size {
                    return Err(std::io::Error::from(std::io::ErrorKind::InvalidData))
                        .at("verify", &from);
                }
                read_digest(&file, chunks, |_| {}).map(drop).at("verify", &from)
            }
        }
    })?;
    manifest.entries().iter().rev().try_for_each(|entry| match entry.kind {
        EntryKind::Dir { mode } => disk::set_mode(&path_in_tree(to, &entry.path), mode),
        _ => Ok(()),
    })?;
    disk::set_mode(to, ROOT_DIR_MODE)
}

#[cfg(test)]
mod tests {
    use super::super::Store;
    use super::super::tests::{listing, pack, temp, write};
    use super::*;

    #[test]
    fn linked_release_equals_its_source_unless_it_is_damaged() {
        let (data, source, first, second) = (temp(), temp(), temp(), temp());
        let store = Store::open(data.path()).unwrap();
        write(source.path(), "lib/page", b"one", 0o644);
        write(source.path(), "secret", b"two", 0o600);
        let release = pack(&store, source.path(), "1", 1).id;
        let tree = store.tree(release).unwrap();

        link_release(release, &tree, first.path()).unwrap();
        assert_eq!(listing(first.path()), listing(source.path()));
        let links = |name| first.path().join(name).metadata().unwrap().nlink();
        assert_eq!(["lib/page", "secret"].map(links), [2, 1]);

        fs::write(tree.join("lib/page"), "one more").unwrap();
        link_release(release, &tree, second.path()).unwrap_err();
    }
}

//! Trees onto which a unit can mount the `persist` paths: the files and directories that belong to
//! the server, and outlive a release.
//!
//! Each `persist` path needs a placeholder in the release: a mount point or a symlink. The stored
//! files are never changed for this, so that every version of baton can start them. Instead, a
//! second tree next to them has the placeholders, and a hard link to each file.

use std::ffi::OsString;
use std::fs::{self, Metadata};
use std::io;
use std::os::unix::fs::{DirEntryExt as _, MetadataExt as _, lchown, symlink};
use std::path::{Path, PathBuf};

use baton_base::collect::CollectTree as _;
use baton_base::id::{GroupName, ReleaseId};

use super::layout::TREE;
use super::partial::lock_ignoring_poison;
use super::{Store, disk};
use crate::dir_handle::{DirHandle, DirPermissions};
use crate::hash_cache::HashCache;
use baton_files::access::FileAccess;
use baton_files::error::IoContext;
use baton_files::error::StoreError;
use baton_files::parallel;
use baton_files::walk::sorted_entries;

/// Prefix of the directory name of a mountable tree.
const PREFIX: &str = "for-";

/// An entry that a mountable tree has instead of whatever the release has at that path.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Placeholder {
    /// An empty directory.
    Directory,
    /// An empty file.
    File,
    /// A symlink with this target.
    Link(PathBuf),
}

impl Placeholder {
    fn exists_at(&self, path: &Path) -> bool {
        match self {
            Self::Directory => path.symlink_metadata().is_ok_and(|it| it.is_dir()),
            Self::File => path.symlink_metadata().is_ok_and(|it| it.is_file()),
            Self::Link(target) => fs::read_link(path).is_ok_and(|it| it == *target),
        }
    }

    fn create(&self, tree: &Path, relative_path: &Path) -> io::Result<()> {
        // A symlink in the release, or an earlier placeholder, could redirect root's deletion to
        // outside the tree.
        let make_missing: crate::dir_handle::CreateDirFn = |path| match path.symlink_metadata() {
            Ok(metadata) if metadata.is_dir() => Ok(()),
            Ok(_) => Err(io::Error::other(format!(
                "{} is no directory",
                path.file_name().unwrap_or_default().display()
            ))),
            Err(_) => create_public_dirs(path),
        };
        let parent = DirHandle::open(tree)?
            .open_subdir_with(relative_path.parent().unwrap_or(relative_path), make_missing)?;
        let path = &parent.join(relative_path.file_name().unwrap_or_default());
        if self.exists_at(path) {
            return Ok(());
        }
        baton_files::remove::tree(path)?;
        match self {
            Self::Directory => create_public_dirs(path),
            Self::File => FileAccess::Public.create_new_file(path).map(drop),
            Self::Link(target) => symlink(target, path),
        }
    }
}

impl Store {
    /// Returns a tree with the release's files and these placeholders, creating it if necessary.
    /// Different placeholders get a different tree, so that no tree changes under a running
    /// process.
    pub fn mountable_tree(
        &self,
        release: ReleaseId,
        group: &GroupName,
        placeholders: &[(PathBuf, Placeholder)],
    ) -> Result<PathBuf, StoreError> {
        let tree = self.tree(release)?;
        let has_real_parents = |path: &Path| {
            path.ancestors()
                .skip(1)
                .all(|parent| Placeholder::Directory.exists_at(&tree.join(parent)))
        };
        // The stored tree will do if it already has every placeholder.
        if placeholders.iter().all(|(path, placeholder)| {
            has_real_parents(path) && placeholder.exists_at(&tree.join(path))
        }) {
            return Ok(tree);
        }
        let hash = blake3::hash(format!("{placeholders:?}").as_bytes()).to_hex();
        let mountable_dir = tree.with_file_name(format!("{PREFIX}{group}-{hash:.8}"));
        if mountable_dir.exists() {
            return Ok(mountable_dir);
        }
        // Another thread may have been creating the tree in advance.
        let _mirroring = lock_ignoring_poison(&self.mirror_lock);
        if mountable_dir.exists() {
            return Ok(mountable_dir);
        }
        // If a crash leaves this directory behind, the daemon removes it at its next start.
        let temporary_dir = self.layout.staging().join(format!("pack-{}", self.next_number()));
        let result = mirror(&tree, &temporary_dir, &self.hashes)
            .and_then(|()| {
                placeholders
                    .iter()
                    .try_for_each(|(path, placeholder)| placeholder.create(&temporary_dir, path))
            })
            .at("make the places of `persist` for", &tree)
            .and_then(|()| disk::sync_file_system(&temporary_dir))
            .and_then(|()| disk::rename(&temporary_dir, &mountable_dir));
        if let Err(error) = result {
            let _ = disk::remove_tree(&temporary_dir); // the first error says more
            return Err(error);
        }
        disk::sync_dir(&tree.with_file_name("")).map(|()| mountable_dir)
    }

    /// Updates the mountable trees of a release from its stored files, after a repair, a change of
    /// owner, or the sharing of assets.
    pub fn refresh_mountable(&self, release: ReleaseId) -> Result<(), StoreError> {
        self.refresh_trees(&self.release_dir(release)?, &[Path::new("")])
    }

    /// Like [`Self::refresh_mountable`], but only for some top-level entries of the release in
    /// `dir`.
    pub(super) fn refresh_trees(&self, dir: &Path, parts: &[&Path]) -> Result<(), StoreError> {
        let _mirroring = lock_ignoring_poison(&self.mirror_lock);
        let is_mountable = |path: &PathBuf| {
            path.file_name().is_some_and(|it| it.to_string_lossy().starts_with(PREFIX))
        };
        for tree in sorted_entries(dir)?.into_iter().filter(is_mountable) {
            for part in parts.iter().filter(|part| dir.join(TREE).join(part).exists()) {
                mirror(&dir.join(TREE).join(part), &tree.join(part), &self.hashes)
                    .at("update", &tree)?;
            }
        }
        Ok(())
    }
}

/// Mirrors every entry of `from` into `to`. An existing entry of a different type stays, because it
/// is a placeholder.
fn mirror(from: &Path, to: &Path, hashes: &HashCache) -> io::Result<()> {
    let dirs_without_permissions =
        parallel::walk_breadth_first((from.to_owned(), to.to_owned()), |(from, to)| {
            let (names, source) = mirror_entry(from, to, hashes)?;
            let children = names.iter().map(|name| (from.join(name), to.join(name))).collect();
            io::Result::Ok((children, source.map(|source| (from.clone(), to.clone(), source))))
        })?;
    // Handle the content before its directory, whose mode may forbid writes, and whose owner could
    // plant symlinks.
    dirs_without_permissions.iter().flatten().rev().try_for_each(|(from, to, source)| {
        lchown(to, Some(source.uid()), Some(source.gid()))?;
        fs::set_permissions(to, source.permissions())?;
        crate::acl::copy(from, to)
    })
}

/// Mirrors one entry, and the files directly inside it. Returns the names that remain to be
/// mirrored, and the metadata of `from` if `to` still needs its owner and mode.
fn mirror_entry(
    from: &Path,
    to: &Path,
    hashes: &HashCache,
) -> io::Result<(Vec<OsString>, Option<Metadata>)> {
    // Removing a mount point would detach the mount from a running process.
    let is_placeholder =
        |metadata: &Metadata| metadata.is_file() && metadata.len() == 0 && metadata.nlink() == 1;
    let (source, existing) = (from.symlink_metadata()?, to.symlink_metadata().ok());
    match &existing {
        Some(it)
            if it.file_type() != source.file_type() || it.is_symlink() || is_placeholder(it) =>
        {
            return Ok(Default::default());
        }
        Some(it) if it.ino() == source.ino() || it.is_dir() => {}
        Some(_) => {
            // The temporary name must be unique, because other threads replace other files in this
            // directory.
            let name = blake3::hash(to.as_os_str().as_encoded_bytes()).to_hex();
            let temporary_path = to.with_file_name(format!(".baton-new-{name:.16}"));
            let _ = fs::remove_file(&temporary_path); // of a crash
            fs::hard_link(from, &temporary_path).and_then(|()| fs::rename(&temporary_path, to))?;
        }
        None if source.is_dir() => FileAccess::Public.create_new_directory(to)?,
        None => fs::hard_link(from, to)?,
    }
    if !source.is_dir() {
        return Ok(Default::default());
    }
    let (open_from, open_to) = (DirHandle::open(from)?, DirHandle::open(to)?);
    let existing_entries = if existing.is_some() { open_to.entries()? } else { Vec::new() };
    let inodes = existing_entries.iter().map(|it| (it.file_name(), it.ino())).collect_map();
    let mut remaining_names = Vec::new();
    for entry in fs::read_dir(from)? {
        let entry = entry?;
        let name = entry.file_name();
        // For nearly all files, the two directory listings are enough.
        match (entry.file_type()?.is_dir(), inodes.get(&name)) {
            (false, None) => {
                hashes.link(&open_from, name.as_ref(), || open_to.hard_link(&open_from, &name))?;
            }
            (false, Some(inode)) if *inode == entry.ino() => {}
            _ => remaining_names.push(name),
        }
    }
    // Only a directory that is not world-readable can have an ACL to copy.
    let permissions = DirPermissions::from_metadata(&source);
    let has_permissions =
        open_to.permissions()? == permissions && permissions.mode & 0o005 == 0o005;
    Ok((remaining_names, (!has_permissions).then_some(source)))
}

/// Creates a directory and its parents as world-readable, regardless of the daemon's umask.
fn create_public_dirs(path: &Path) -> io::Result<()> {
    if path.symlink_metadata().is_ok() {
        return Ok(());
    }
    path.parent().map_or(Ok(()), create_public_dirs)?;
    FileAccess::Public.create_new_directory(path)
}

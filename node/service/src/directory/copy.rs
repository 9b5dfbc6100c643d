//! Copies the entries of a release into a new view (the copy that other programs read). A file that
//! an earlier view, the *donor*, already has is hard-linked from there, and takes no extra space.
//! A stable view links the files of the store itself, if both are on one file system.
//! The new view may start from a *draft*: a partial copy that was made ahead of time, or an earlier view.

use std::cell::OnceCell;
use std::ffi::{OsStr, OsString};
use std::fs::{self, DirEntry, Metadata};
use std::io;
use std::os::unix::fs::{DirEntryExt as _, MetadataExt as _, lchown};
use std::path::{Path, PathBuf};
use std::sync::{Arc, OnceLock};

use baton_base::id::ReleaseId;

use super::dir_ops::DirOps as _;
use super::dir_ops::{DirHandle, DirPermissions, inodes};
use super::locked::{LockedDirectory, View};
use super::record::{EntryContent, ViewRecord, read_content, record_key};
use super::view::ServedFile;
use super::{LinkMode, NEW, fs_step};
use baton_files::parallel;
use baton_files::runnable::SERVICE_FILE;
use baton_files::walk::RELEASE_MODE_BITS;
use baton_release::manifest::EntryKind;

/// A release with at least this many entries is copied on several threads.
pub(super) const PARALLEL_ENTRIES_MIN: usize = 1000;

#[derive(Default)]
pub(super) struct CopiedEntries {
    /// Subdirectories, parents first, with the permissions to apply later.
    pub directories: Vec<(PathBuf, DirPermissions)>,
    /// Links, and files that the manifest lacks, keyed as in a `ViewRecord`.
    pub other_entries: Vec<(String, EntryContent)>,
    /// Files and directories that were made or changed.
    pub changed: Vec<PathBuf>,
}

/// Earlier view whose files can be hard-linked.
struct DonorView {
    view: View,
    root: DirHandle,
    /// Loaded lazily, because a large manifest takes a while to decode.
    record: OnceLock<Option<Arc<ViewRecord>>>,
}

struct ViewCopier<'a> {
    locked: &'a LockedDirectory<'a>,
    tree: &'a Path,
    /// Files that the directory currently serves.
    served_dir: DirHandle,
    /// Record of the served files, if they are a view.
    served_record: Option<Arc<ViewRecord>>,
    /// Earlier views, the best first.
    donors: Vec<DonorView>,
    excluded_paths: Vec<PathBuf>,
    /// The release in the store, if the view gets hard links to its files.
    shared_tree: Option<DirHandle>,
    /// Root of the new view. Other users cannot enter it until it gets its final permissions, so
    /// plain paths are safe here.
    root: PathBuf,
    /// The daemon's user.
    user: u32,
    should_yield: &'a (dyn Fn() -> bool + Sync),
}

/// One directory of the new view, with its counterparts in the other views. The donors' directories
/// are opened lazily.
struct TargetDir<'a> {
    handle: DirHandle,
    path: &'a Path,
    served_dir: Option<DirHandle>,
    shared_dir: Option<DirHandle>,
    donors: Vec<(&'a DonorView, OnceCell<Option<DirHandle>>)>,
}

struct ReleaseEntry {
    entry: DirEntry,
    name: OsString,
    /// Path within the release.
    path: PathBuf,
    metadata: Metadata,
    /// Whether the new view has an entry of this name already.
    is_drafted: bool,
}

impl LockedDirectory<'_> {
    /// Returns the paths of a release that its view does not get.
    pub(super) fn excluded_paths(&self, release: ReleaseId, link_mode: LinkMode) -> Vec<PathBuf> {
        let writable = self.linked_writable(release, link_mode);
        [&self.directory.persist[..], &writable, &[SERVICE_FILE.into()]].concat()
    }

    /// Makes the view `new` contain exactly the entries of a release, reusing any that it already
    /// has. Stops early once `should_yield` returns true.
    pub(super) fn copy_release(
        &self,
        release: ReleaseId,
        tree: &Path,
        link_mode: LinkMode,
        should_yield: &(dyn Fn() -> bool + Sync),
    ) -> io::Result<CopiedEntries> {
        // Prefer the current view, because its files already have the right modification time.
        let (mut earlier_views, current_view) = (self.list_views()?, self.current());
        earlier_views.sort_by_key(|it| Some(*it) == current_view);
        let donor =
            |view| Some(DonorView { view, root: self.open(view).ok()?, record: OnceLock::new() });
        let is_shared = link_mode == LinkMode::Stable && self.directory.can_link_to(tree);
        let copier = ViewCopier {
            shared_tree: is_shared.then(|| DirHandle::open(tree)).transpose()?,
            locked: self,
            tree,
            served_dir: self.open_served()?,
            served_record: current_view.and_then(|it| self.record(it)),
            donors: earlier_views.into_iter().rev().filter_map(donor).collect(),
            excluded_paths: self.excluded_paths(release, link_mode),
            root: self.views.join(NEW),
            user: rustix::process::geteuid().as_raw(),
            should_yield,
        };
        if !copier.root.exists() {
            fs_step::create_dir(&copier.root, 0o700)?;
        }
        let (mut all_entries, mut pending_dirs) = (CopiedEntries::default(), vec![PathBuf::new()]);
        while !pending_dirs.is_empty() {
            let copy = |path: &PathBuf| copier.copy_dir(path);
            let results = match self.directory.is_large() {
                true => parallel::map_items(&pending_dirs, copy)?,
                false => pending_dirs.iter().map(copy).collect::<io::Result<_>>()?,
            };
            pending_dirs.clear();
            for dir_entries in results {
                pending_dirs.extend(dir_entries.directories.iter().map(|(path, _)| path.clone()));
                all_entries.directories.extend(dir_entries.directories);
                all_entries.other_entries.extend(dir_entries.other_entries);
                all_entries.changed.extend(dir_entries.changed);
            }
        }
        Ok(all_entries)
    }
}

impl ViewCopier<'_> {
    /// Copies the entries of one directory, without recursing.
    fn copy_dir(&self, path: &Path) -> io::Result<CopiedEntries> {
        let donors = self.donors.iter().map(|it| (it, OnceCell::new())).collect();
        let handle = DirHandle::open(&self.root.join(path))?;
        let (mut drafted, mut copied) = (inodes(&handle)?, CopiedEntries::default());
        let served_dir = self.served_dir.open_subdir(path).ok();
        let served_if_needed = served_dir.as_ref().filter(|_| !drafted.is_empty());
        let served = served_if_needed.and_then(|it| inodes(it).ok()).unwrap_or_default();
        let shared_dir =
            self.shared_tree.as_ref().map(|tree| tree.open_subdir(path)).transpose()?;
        let target_dir = TargetDir { handle, path, served_dir, shared_dir, donors };
        let excluded = self.excluded_paths.iter().filter(|it| it.parent() == Some(path));
        let excluded_names = Vec::from_iter(excluded.filter_map(|it| it.file_name()));
        for entry in fs::read_dir(self.tree.join(path))? {
            if (self.should_yield)() {
                return Ok(CopiedEntries { changed: copied.changed, ..CopiedEntries::default() });
            }
            let entry = entry?;
            let name = entry.file_name();
            if excluded_names.contains(&name.as_os_str()) {
                continue;
            }
            let mut drafted_inode = drafted.remove(&name);
            if let Some(inode) = drafted_inode.take_if(|it| served.get(&name) == Some(it)) {
                if self.is_unchanged(&target_dir, &entry, inode) {
                    continue;
                }
                self.remove_drafted(&target_dir, &name)?;
            }
            let path = path.join(&name);
            let (metadata, is_drafted) = (entry.metadata()?, drafted_inode.is_some());
            let original = ReleaseEntry { entry, name, path, metadata, is_drafted };
            self.copy_entry(&target_dir, original, &mut copied)?;
        }
        drafted.keys().try_for_each(|name| self.remove_drafted(&target_dir, name))?;
        copied.changed.extend((!drafted.is_empty()).then(|| path.to_owned()));
        Ok(copied)
    }

    /// Returns whether a file whose `inode` both the draft and the served view have is still right. This is
    /// so for most files, and takes at most one system call.
    fn is_unchanged(&self, target_dir: &TargetDir<'_>, original: &DirEntry, inode: u64) -> bool {
        let Some(manifest) = &self.locked.directory.manifest else { return false };
        if self.shared_tree.is_some() {
            return original.ino() == inode;
        }
        let name = original.file_name();
        let path = target_dir.path.join(&name);
        let entry = path.to_str().and_then(|path| manifest.get(path));
        let (Some(EntryKind::File { mode, .. }), Some(content), Ok(stat)) = (
            entry.map(|it| &it.kind),
            entry.and_then(EntryContent::from_entry),
            target_dir.handle.stat(name),
        ) else {
            return false;
        };
        // A file that not everybody may read gets the owner that it has in the store.
        mode & 0o004 != 0
            && self.served_record.as_ref().is_some_and(|it| it.is_from_release(&path, &content))
            && (stat.st_uid, u64::from(stat.st_mode & 0o7777))
                == (self.user, u64::from(mode & RELEASE_MODE_BITS))
            && self.locked.hashes.cache.get((&stat).into()) == content.digest()
    }

    fn remove_drafted(
        &self,
        TargetDir { handle, .. }: &TargetDir<'_>,
        name: &OsStr,
    ) -> io::Result<()> {
        let remove = || handle.remove_all(name);
        match handle.join(name).symlink_metadata()?.is_file() {
            true => self.locked.hashes.cache.unlink(handle, name.as_ref(), remove),
            false => remove(),
        }
    }

    fn copy_entry(
        &self,
        target_dir: &TargetDir<'_>,
        original: ReleaseEntry,
        copied: &mut CopiedEntries,
    ) -> io::Result<()> {
        let entry_path = || target_dir.handle.join(&original.name);
        if original.metadata.is_dir() {
            if self.reuse_drafted(target_dir, &original, None)?.is_none() {
                fs_step::create_dir(&entry_path(), 0o700)?;
                copied.changed.extend([target_dir.path.to_owned(), original.path.clone()]);
            }
            copied.directories.push((
                original.path,
                DirPermissions::from_metadata(&original.metadata).read_only(),
            ));
            return Ok(());
        }
        // Only a file that the manifest lacks is read, such as an asset of another release.
        let known_content = self.content_in_manifest(&original);
        let is_in_manifest = known_content.is_some();
        let content = known_content.map_or_else(|| read_content(&original.entry.path()), Ok)?;
        let update_mtime = |metadata: Metadata| {
            let may_equal = self
                .served_record
                .as_ref()
                .is_none_or(|it| it.is_from_release(&original.path, &content));
            let served = target_dir.served_dir.as_ref().map(|dir| ServedFile {
                path: dir.join(&original.name),
                content_if_equal: may_equal.then_some(&content),
            });
            self.locked.set_mtime((&entry_path(), &metadata), served, self.shared_tree.is_some())
        };
        match (
            self.reuse_drafted(target_dir, &original, Some(&content))?,
            original.metadata.is_symlink(),
        ) {
            (Some(_), true) => {}
            (None, true) => fs_step::symlink(fs::read_link(original.entry.path())?, &entry_path())?,
            (Some(metadata), false) => update_mtime(metadata)?,
            (None, false) if self.link_stored(target_dir, &original)? => {
                update_mtime(original.metadata.clone())?
            }
            (None, false) if self.link_served(target_dir, &original, &content)? => {}
            (None, false) => update_mtime(self.add_file(target_dir, &original, &content)?)?,
        }
        copied
            .other_entries
            .extend((!is_in_manifest).then(|| (record_key(&original.path), content)));
        copied.changed.push(target_dir.path.to_owned());
        copied.changed.extend(original.metadata.is_file().then_some(original.path));
        Ok(())
    }

    /// Returns the metadata of the draft's entry if it still matches `original`. Removes an entry
    /// that does not match.
    fn reuse_drafted(
        &self,
        target_dir: &TargetDir<'_>,
        original: &ReleaseEntry,
        content: Option<&EntryContent>,
    ) -> io::Result<Option<Metadata>> {
        if !original.is_drafted {
            return Ok(None);
        }
        let matching_metadata = self.metadata_if_equal(
            &target_dir.handle.join(&original.name),
            &original.metadata,
            content,
        )?;
        if matching_metadata.is_none() {
            self.remove_drafted(target_dir, &original.name)?;
        }
        Ok(matching_metadata)
    }

    fn content_in_manifest(&self, original: &ReleaseEntry) -> Option<EntryContent> {
        let manifest = self.locked.directory.manifest.as_ref();
        let manifest = manifest.filter(|_| original.metadata.is_file())?;
        EntryContent::from_entry(manifest.get(original.path.to_str()?)?)
    }

    /// Hard-links the store's file, if this view shares them.
    fn link_stored(
        &self,
        target_dir: &TargetDir<'_>,
        ReleaseEntry { name, .. }: &ReleaseEntry,
    ) -> io::Result<bool> {
        let Some(stored) = &target_dir.shared_dir else { return Ok(false) };
        let link = || target_dir.handle.link_from(stored, name);
        self.locked.hashes.cache.link(stored, name.as_ref(), link).map(|_| true)
    }

    /// Returns the metadata of the entry at `entry_path` if it equals `original`. `content` is
    /// `None` for a directory.
    fn metadata_if_equal(
        &self,
        entry_path: &Path,
        original: &Metadata,
        content: Option<&EntryContent>,
    ) -> io::Result<Option<Metadata>> {
        let metadata = entry_path.symlink_metadata()?;
        let is_same = match content {
            Some(_) if self.shared_tree.is_some() && original.is_file() => {
                metadata.ino() == original.ino()
            }
            Some(content) => {
                owner_mode_size(&metadata) == owner_mode_size(original)
                    && self.locked.hashes.matches(entry_path, &metadata, content)?
            }
            // Another user could redirect the paths below a directory of a spare view.
            None => metadata.is_dir() && metadata.uid() == self.user,
        };
        Ok(is_same.then_some(metadata))
    }

    /// Hard-links the currently served file if it equals `original`, which also preserves its
    /// modification time. This fast path spares unchanged files the search in [`Self::add_file`].
    fn link_served(
        &self,
        target_dir: &TargetDir<'_>,
        original: &ReleaseEntry,
        content: &EntryContent,
    ) -> io::Result<bool> {
        let (TargetDir { handle: new, served_dir: served, .. }, ReleaseEntry { name, path, .. }) =
            (target_dir, original);
        let Some(served) = served else { return Ok(false) };
        let is_from_release =
            self.served_record.as_ref().is_some_and(|it| it.is_from_release(path, content));
        let mut is_linked = false;
        if is_from_release {
            let link = || new.link_from(served, name).map(|()| is_linked = true);
            let _ = self.locked.hashes.cache.link(served, name.as_ref(), link);
        }
        if !is_linked {
            return Ok(false);
        }
        // Check the new link, not its source, because the view's owner could replace the source in
        // between.
        let is_same = new.open_file(name).and_then(|file| {
            let metadata = file.metadata()?;
            Ok(owner_mode_size(&metadata) == owner_mode_size(&original.metadata)
                && self.locked.hashes.file_matches(|| Ok(file), &metadata, content)?)
        });
        match is_same {
            Ok(true) => Ok(true),
            _ => new.unlink(name).map(|()| false),
        }
    }

    /// Hard-links or copies a file of the release, and returns the new entry's metadata.
    fn add_file(
        &self,
        target_dir: &TargetDir<'_>,
        original: &ReleaseEntry,
        content: &EntryContent,
    ) -> io::Result<Metadata> {
        let (original_metadata, to) = (&original.metadata, &target_dir.handle.join(&original.name));
        for donor in self.donors_of(target_dir, original, content) {
            // The donor file may have been replaced since it was checked.
            if fs_step::hard_link(&donor, to).is_ok() {
                match self.metadata_if_equal(to, original_metadata, Some(content))? {
                    Some(metadata) => return Ok(metadata),
                    None => fs_step::remove_file(to)?,
                }
            }
        }
        fs_step::copy(&original.entry.path(), to)?;
        lchown(to, Some(original_metadata.uid()), Some(original_metadata.gid()))?;
        to.symlink_metadata()
    }

    /// Returns the files of earlier views that have this content.
    fn donors_of(
        &self,
        target_dir: &TargetDir<'_>,
        ReleaseEntry { name, path, metadata, .. }: &ReleaseEntry,
        content: &EntryContent,
    ) -> impl Iterator<Item = PathBuf> {
        target_dir.donors.iter().filter_map(move |(donor, dir_handle)| {
            let entry_path = dir_handle
                .get_or_init(|| donor.root.open_subdir(target_dir.path).ok())
                .as_ref()?
                .join(name);
            // This spares most changed files the reading of the donor's record.
            let known_digest =
                self.locked.hashes.cache.get((&entry_path.symlink_metadata().ok()?).into());
            known_digest.is_none_or(|it| Some(it) == content.digest()).then_some(())?;
            // A file edited by hand may happen to equal the release. It must not share its inode
            // with a view that can be written again.
            let record = donor.record.get_or_init(|| self.locked.record(donor.view));
            record.as_ref().is_none_or(|it| it.is_from_release(path, content)).then_some(())?;
            self.metadata_if_equal(&entry_path, metadata, Some(content)).ok()?.map(|_| entry_path)
        })
    }
}

/// Returns the metadata that a copy must share with its original.
fn owner_mode_size(entry: &Metadata) -> (u32, u32, u64) {
    (entry.uid(), entry.mode(), entry.len())
}

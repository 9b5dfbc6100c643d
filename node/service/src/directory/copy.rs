//! Copies the entries of a release into a new view. A file that an earlier view already has is
//! hard-linked from there, and takes no extra space.

use std::cell::OnceCell;
use std::ffi::OsString;
use std::fs::{self, DirEntry, Metadata};
use std::io;
use std::os::unix::fs::{MetadataExt as _, lchown};
use std::path::{Path, PathBuf};
use std::sync::OnceLock;

use baton_base::collect::CollectTree as _;
use baton_base::id::ReleaseId;

use super::dir_ops::DirOps as _;
use super::dir_ops::{DirHandle, DirPermissions};
use super::locked::{LockedDirectory, View};
use super::record::{EntryContent, ViewRecord, record_key};
use super::{LinkMode, NEW, fs_step};
use baton_files::parallel;
use baton_files::runnable::SERVICE_FILE;

/// A release with at least this many entries is copied on several threads.
pub(super) const PARALLEL_ENTRIES_MIN: usize = 1000;

#[derive(Default)]
pub(super) struct CopiedEntries {
    /// Subdirectories, parents first, with the permissions to apply later.
    pub directories: Vec<(PathBuf, DirPermissions)>,
    /// All entries that are not directories, keyed as in a `ViewRecord`.
    pub files: Vec<(String, EntryContent)>,
}

/// Earlier view whose files can be hard-linked.
struct DonorView {
    view: View,
    top: DirHandle,
    /// Loaded lazily, because the record of 100,000 files is 10 MB.
    record: OnceLock<Option<ViewRecord>>,
}

struct ViewCopier<'a> {
    locked: &'a LockedDirectory<'a>,
    tree: &'a Path,
    /// Files that the directory currently serves.
    served: DirHandle,
    /// Record of the served files, if they are a view.
    served_record: Option<ViewRecord>,
    /// Earlier views, the best first.
    donors: Vec<DonorView>,
    excluded: Vec<PathBuf>,
    /// Root of the new view. Other users cannot enter it until it gets its final permissions, so
    /// plain paths are safe here.
    top: PathBuf,
    should_yield: &'a (dyn Fn() -> bool + Sync),
}

/// One directory of the new view, with its counterparts in the other views. The donors' directories
/// are opened lazily.
struct TargetDir<'a> {
    new: DirHandle,
    path: &'a Path,
    served: Option<DirHandle>,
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
    /// Makes the view `new` contain exactly the entries of a release, reusing any that it already
    /// has. Stops early once `should_yield` returns true.
    pub(super) fn copy_release(
        &self,
        release: ReleaseId,
        tree: &Path,
        linking: LinkMode,
        should_yield: &(dyn Fn() -> bool + Sync),
    ) -> io::Result<CopiedEntries> {
        // Prefer the current view, because its files already have the right modification time.
        let (mut earlier, current) = (self.list_views()?, self.current());
        earlier.sort_by_key(|it| Some(*it) == current);
        let donor =
            |view| Some(DonorView { view, top: self.open(view).ok()?, record: OnceLock::new() });
        let persisted = self.directory.persist.iter().cloned();
        let copying = ViewCopier {
            locked: self,
            tree,
            served: self.open_served()?,
            served_record: current.and_then(|it| self.record(it)),
            donors: earlier.into_iter().rev().filter_map(donor).collect(),
            excluded: persisted
                .chain(self.linked_writable(release, linking))
                .chain([SERVICE_FILE.into()])
                .collect(),
            top: self.views.join(NEW),
            should_yield,
        };
        if !copying.top.exists() {
            fs_step::create_dir(&copying.top, 0o700)?;
        }
        let is_large = self
            .directory
            .manifest
            .as_ref()
            .is_some_and(|manifest| manifest.entries().len() >= PARALLEL_ENTRIES_MIN);
        let (mut all, mut level) = (CopiedEntries::default(), vec![PathBuf::new()]);
        while !level.is_empty() {
            let copy = |path: &PathBuf| copying.copy_dir(path);
            let folders = match is_large {
                true => parallel::map_items(&level, copy)?,
                false => level.iter().map(copy).collect::<io::Result<_>>()?,
            };
            level.clear();
            for folder in folders {
                level.extend(folder.directories.iter().map(|(path, _)| path.clone()));
                all.directories.extend(folder.directories);
                all.files.extend(folder.files);
            }
        }
        Ok(all)
    }
}

impl ViewCopier<'_> {
    /// Copies the entries of one directory, without recursing.
    fn copy_dir(&self, path: &Path) -> io::Result<CopiedEntries> {
        let donors = self.donors.iter().map(|it| (it, OnceCell::new())).collect();
        let new = DirHandle::open(&self.top.join(path))?;
        let (mut drafted, mut copied) = (new.names()?.collect_set(), CopiedEntries::default());
        let folder = TargetDir { new, path, served: self.served.open_subdir(path).ok(), donors };
        for entry in fs::read_dir(self.tree.join(path))? {
            if (self.should_yield)() {
                return Ok(CopiedEntries::default());
            }
            let entry = entry?;
            let (name, metadata) = (entry.file_name(), entry.metadata()?);
            let path = path.join(&name);
            if !self.excluded.contains(&path) {
                let is_drafted = drafted.remove(&name);
                let original = ReleaseEntry { entry, name, path, metadata, is_drafted };
                self.copy_entry(&folder, original, &mut copied)?;
            }
        }
        drafted.iter().try_for_each(|name| folder.new.remove_all(name))?;
        Ok(copied)
    }

    fn copy_entry(
        &self,
        folder: &TargetDir<'_>,
        original: ReleaseEntry,
        copied: &mut CopiedEntries,
    ) -> io::Result<()> {
        let entry_path = || folder.new.join(&original.name);
        if original.metadata.is_dir() {
            if self.reuse_drafted(folder, &original, None)?.is_none() {
                fs_step::create_dir(&entry_path(), 0o700)?;
            }
            copied.directories.push((
                original.path,
                DirPermissions::from_metadata(&original.metadata).read_only(),
            ));
            return Ok(());
        }
        let content = self.content(&original)?;
        let date = |added: Metadata| {
            let served = folder.served.as_ref().map(|it| it.join(&original.name));
            self.locked.set_mtime((&entry_path(), &added), &content, served)
        };
        match (
            self.reuse_drafted(folder, &original, Some(&content))?,
            original.metadata.is_symlink(),
        ) {
            (Some(_), true) => {}
            (None, true) => fs_step::symlink(fs::read_link(original.entry.path())?, &entry_path())?,
            (Some(drafted), false) => date(drafted)?,
            (None, false) if self.link_served(folder, &original, &content)? => {}
            (None, false) => date(self.add_file(folder, &original, &content)?)?,
        }
        copied.files.push((record_key(&original.path), content));
        Ok(())
    }

    /// Returns the metadata of the draft's entry if it still matches `original`. Removes an entry
    /// that does not match.
    fn reuse_drafted(
        &self,
        folder: &TargetDir<'_>,
        original: &ReleaseEntry,
        content: Option<&EntryContent>,
    ) -> io::Result<Option<Metadata>> {
        if !original.is_drafted {
            return Ok(None);
        }
        let kept =
            self.metadata_if_equal(&folder.new.join(&original.name), &original.metadata, content)?;
        if kept.is_none() {
            folder.new.remove_all(&original.name)?;
        }
        Ok(kept)
    }

    /// Returns the content of a release entry. A single-chunk file is not read, because its hash is
    /// the chunk's hash.
    fn content(
        &self,
        ReleaseEntry { entry, path, metadata: facts, .. }: &ReleaseEntry,
    ) -> io::Result<EntryContent> {
        let manifest = self.locked.directory.manifest.as_ref();
        match manifest.and_then(|it| it.get(path.to_str()?)).map(|it| it.kind.chunks()) {
            Some([chunk]) if facts.is_file() && facts.len() == u64::from(chunk.len) => {
                Ok(EntryContent::File(chunk.hash.0.into()))
            }
            Some(chunks @ [_, _, ..]) if facts.is_file() => {
                self.locked.directory.draft.whole_hashes().content(chunks, &entry.path())
            }
            _ => self.locked.hashes.content_with_metadata(&entry.path(), facts),
        }
    }

    /// Returns the metadata of the entry at `entry_path` if it equals `original`. `content` is
    /// `None` for a directory.
    fn metadata_if_equal(
        &self,
        entry_path: &Path,
        original: &Metadata,
        content: Option<&EntryContent>,
    ) -> io::Result<Option<Metadata>> {
        let found = entry_path.symlink_metadata()?;
        let is_same = match content {
            Some(content) => {
                owner_mode_size(&found) == owner_mode_size(original)
                    && self.locked.hashes.content_with_metadata(entry_path, &found)? == *content
            }
            None => found.is_dir(),
        };
        Ok(is_same.then_some(found))
    }

    /// Hard-links the currently served file if it equals `original`, which also preserves its
    /// modification time. This fast path spares unchanged files the search in [`Self::add_file`].
    fn link_served(
        &self,
        folder: &TargetDir<'_>,
        original: &ReleaseEntry,
        content: &EntryContent,
    ) -> io::Result<bool> {
        let (TargetDir { new, served, .. }, ReleaseEntry { name, path, .. }) = (folder, original);
        let Some(served) = served else { return Ok(false) };
        let is_made =
            self.served_record.as_ref().is_some_and(|it| it.is_from_release(path, content));
        let mut is_linked = false;
        if is_made {
            let link = || new.link_from(served, name).map(|()| is_linked = true);
            let _ = self.locked.hashes.cache.link(served, name.as_ref(), link);
        }
        if !is_linked {
            return Ok(false);
        }
        // Check the new link, not its source, because the view's owner could replace the source in
        // between.
        let is_same = new.open_file(name).and_then(|file| {
            let found = file.metadata()?;
            Ok(owner_mode_size(&found) == owner_mode_size(&original.metadata)
                && self.locked.hashes.content_of_open_file(file, &found)? == *content)
        });
        match is_same {
            Ok(true) => Ok(true),
            _ => new.unlink(name).map(|()| false),
        }
    }

    /// Hard-links or copies a file of the release, and returns the new entry's metadata.
    fn add_file(
        &self,
        folder: &TargetDir<'_>,
        original: &ReleaseEntry,
        content: &EntryContent,
    ) -> io::Result<Metadata> {
        let (found, to) = (&original.metadata, &folder.new.join(&original.name));
        for donor in self.donors_of(folder, original, content) {
            // The donor file may have been replaced since it was checked.
            if fs_step::hard_link(&donor, to).is_ok() {
                match self.metadata_if_equal(to, found, Some(content))? {
                    Some(linked) => return Ok(linked),
                    None => fs_step::remove_file(to)?,
                }
            }
        }
        fs_step::copy(&original.entry.path(), to)?;
        lchown(to, Some(found.uid()), Some(found.gid()))?;
        to.symlink_metadata()
    }

    /// Returns the files of earlier views that have this content.
    fn donors_of(
        &self,
        folder: &TargetDir<'_>,
        ReleaseEntry { name, path, metadata: facts, .. }: &ReleaseEntry,
        content: &EntryContent,
    ) -> impl Iterator<Item = PathBuf> {
        folder.donors.iter().filter_map(move |(donor, opened)| {
            let entry_path =
                opened.get_or_init(|| donor.top.open_subdir(folder.path).ok()).as_ref()?.join(name);
            self.metadata_if_equal(&entry_path, facts, Some(content)).ok()??;
            // A file edited by hand may happen to equal the release. It must not share its inode
            // with a view that can be written again.
            let record = donor.record.get_or_init(|| self.locked.record(donor.view));
            record.as_ref().is_none_or(|it| it.is_from_release(path, content)).then_some(entry_path)
        })
    }
}

/// Returns the metadata that a copy must share with its original.
fn owner_mode_size(entry: &Metadata) -> (u32, u32, u64) {
    (entry.uid(), entry.mode(), entry.len())
}

//! Fills a new tree with the chunks that are already on disk, from an interrupted attempt or from
//! other releases.
//!
//! The store keeps no record of which chunks it has written. Such a record could be trusted after a
//! power cut only with a sync per chunk. The files themselves are hashed instead, at gigabytes per
//! second.

use std::collections::BTreeMap;
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;
use std::sync::{Arc, Mutex};

use baton_base::collect::CollectTree as _;
use baton_base::id::ServiceName;
use baton_files::disk::free_bytes;
use baton_mesh::swarm::Bitmap;
use baton_release::dedup::{self, ChunkLocation};
use baton_release::manifest::{EntryKind, Manifest, ManifestEntry};

use super::layout::{MANIFEST, TREE};
use super::partial::PartialTree;
use super::portion_sender::LARGE_FILE_BYTES;
use super::seal::FileOrigin;
use super::tree::Tree;
use super::verify::{digest, valid_offsets};
use super::{Store, disk, read_manifest};
use crate::dir_handle::DirHandle;
use baton_files::error::StoreError;
use baton_files::error::{IoContext, path_in_tree};
use baton_files::parallel;

/// Another release's manifest is not read for reusable chunks if it is larger than this, and also
/// larger than the missing data.
const LARGE_MANIFEST_BYTES: u64 = 1024 * 1024;

/// What a file already contains, before any chunk is copied into it.
#[derive(Default)]
struct ExistingContent {
    /// Offsets of the chunks that are already correct, in ascending order.
    valid_offsets: Vec<u64>,
    /// Whether these chunks come from an interrupted attempt or from portions. Otherwise they are
    /// shared with the previous release.
    is_resumed: bool,
    /// How the entry has come into the tree, if an earlier release has it too.
    shared_origin: Option<FileOrigin>,
    /// Disk space that the file still needs.
    needed_bytes: u64,
}

impl ExistingContent {
    fn shared(entry: &ManifestEntry, origin: FileOrigin) -> Self {
        let valid_offsets = dedup::offsets(entry.kind.chunks()).map(|(offset, _)| offset).collect();
        Self { valid_offsets, shared_origin: Some(origin), ..Self::default() }
    }
}

impl Store {
    pub(super) fn fill_from_local_data(
        &self,
        tree: Tree,
        service: &ServiceName,
    ) -> Result<PartialTree, StoreError> {
        let is_resumed = tree.dir.exists();
        // The repair of a release starts from the release itself.
        let previous = self.staged_tree(tree.release).ok().or_else(|| self.newest_tree(service));
        let previous = previous.as_ref().and_then(|previous_tree| {
            Some((&*previous_tree.manifest, DirHandle::open(&previous_tree.dir).ok()?))
        });
        let entries = tree.manifest.entries();
        let old_entries = previous.as_ref().map(|(manifest, _)| manifest.entries());
        let old_indexes = dedup::counterparts(entries, old_entries.unwrap_or_default());
        let unchanged = |index: usize| {
            let old = old_entries?.get((*old_indexes.get(index)?)?)?;
            entries.get(index).filter(|entry| *entry == old && !entry.kind.chunks().is_empty())
        };
        let is_kept = match is_resumed {
            true => self.remove_surplus(&tree.dir, entries).map(|()| vec![false; entries.len()])?,
            false => self.start_from_spare((service, &tree.dir), entries, unchanged)?,
        };
        make_dirs(&tree.dir, entries, &is_kept)?;
        let tree_dir = DirHandle::open(&tree.dir).at("open", &tree.dir)?;
        let existing = parallel::map_items(
            &Vec::from_iter(entries.iter().zip(is_kept)),
            |&(entry, is_kept)| {
                if is_kept {
                    return Ok(ExistingContent::shared(entry, FileOrigin::Kept));
                }
                let leftover = if is_resumed { resume_file(&tree, entry)? } else { None };
                let existing = leftover.map_or_else(
                    || start_file(self, (&tree_dir, &tree.dir), entry, previous.as_ref()),
                    Ok,
                )?;
                self.with_portions(existing, (&tree, service), entry)
            },
        )?;
        self.check_space(existing.iter().map(|file| file.needed_bytes).sum())?;
        let mut present = Bitmap::empty(tree.chunk_count());
        let mut resumed_bytes = 0;
        for (index, location) in self.copy_within(&tree, &existing)? {
            present.insert(index);
            if existing.get(location.entry_index).is_some_and(|file| file.is_resumed) {
                resumed_bytes += u64::from(tree.chunk(index)?.0.len);
            }
        }
        self.copy_from_others(&tree, service, &mut present)?;
        let chunk_lengths =
            present.iter().filter_map(|index| tree.chunk(index).ok()).map(|it| it.0.len);
        let reused_bytes = chunk_lengths.map(u64::from).sum::<u64>() - resumed_bytes;
        Ok(PartialTree {
            tree,
            shared_origins: existing.iter().map(|file| file.shared_origin).collect(),
            present: Mutex::new(present),
            resumed_bytes,
            reused_bytes,
        })
    }

    /// Replaces the file with a received portion file, if that has more of its chunks.
    fn with_portions(
        &self,
        existing: ExistingContent,
        (tree, service): (&Tree, &ServiceName),
        entry: &ManifestEntry,
    ) -> Result<ExistingContent, StoreError> {
        let EntryKind::File { size: size @ LARGE_FILE_BYTES.., chunks, .. } = &entry.kind else {
            return Ok(existing);
        };
        let path = path_in_tree(&tree.dir, &entry.path);
        let Some(offsets) =
            self.take_portions(service, chunks, existing.valid_offsets.len(), &path)?
        else {
            return Ok(existing);
        };
        // An earlier attempt may still have the replaced file open.
        self.files.close(tree.release);
        // `blocks` counts units of 512 bytes.
        let needed_bytes =
            size.saturating_sub(path.metadata().at("look at", &path)?.blocks() * 512);
        Ok(ExistingContent {
            valid_offsets: offsets,
            is_resumed: true,
            needed_bytes,
            ..ExistingContent::default()
        })
    }

    /// Copies each chunk that a file has already to its other locations. Returns the
    /// index and the source location of each such chunk.
    fn copy_within(
        &self,
        tree: &Tree,
        existing: &[ExistingContent],
    ) -> Result<Vec<(u32, ChunkLocation)>, StoreError> {
        let is_valid = |location: &ChunkLocation| {
            let file = existing.get(location.entry_index);
            file.is_some_and(|file| file.valid_offsets.binary_search(&location.offset).is_ok())
        };
        let copied = parallel::map_indices(tree.chunk_count() as usize, |index| {
            let (chunk, locations) = tree.chunk(index as u32)?;
            let Some(&source) = locations.iter().find(|it| is_valid(it)) else {
                return Ok(None);
            };
            for &location in locations.iter().filter(|it| !is_valid(it)) {
                let corrupted_error = || StoreError::Corrupted {
                    path: tree.path(source.entry_index),
                    offset: source.offset,
                };
                let bytes = tree.read(&self.files, source, chunk)?.ok_or_else(corrupted_error)?;
                tree.write(&self.files, location, &bytes)?;
            }
            Ok::<_, StoreError>(Some((index as u32, source)))
        })?;
        Ok(copied.into_iter().flatten().collect())
    }

    /// Copies missing chunks from other staged releases. Chunks that are unreadable or damaged
    /// there are left to be fetched from the mesh.
    fn copy_from_others(
        &self,
        tree: &Tree,
        service: &ServiceName,
        present: &mut Bitmap,
    ) -> Result<(), StoreError> {
        let mut other_releases = self.list();
        if other_releases.is_empty() {
            return Ok(());
        }
        let chunks = (0..).zip(tree.manifest.unique_chunks());
        let missing = Vec::from_iter(chunks.filter(|(index, _)| !present.contains(*index)));
        let indexes = missing.iter().map(|(index, it)| (it.hash, *index)).collect_map();
        let missing_bytes: u64 = missing.iter().map(|(_, it)| u64::from(it.len)).sum();
        // A repair reads even large manifests, because it may have no other source.
        let is_repair = self.is_staged(tree.release);
        // The loop goes backwards, so it tries the newest releases of the same service first.
        other_releases.sort_by_key(|other| other.service == *service);
        for other in other_releases.iter().rev() {
            if present.is_full() {
                break;
            }
            let Ok(dir) = self.release_dir(other.id) else { continue };
            let cached_tree = self.state().cached_tree(other.id);
            // Do not cache this manifest, because it would evict one that a service needs.
            let other_tree = match cached_tree {
                Some(tree) => tree,
                None if !is_repair && !is_worth_reading(&dir, missing_bytes) => continue,
                None => {
                    let Ok(manifest) = read_manifest(&dir, other.id) else { continue };
                    Arc::new(Tree::new(other.id, dir.join(TREE), Arc::new(manifest)))
                }
            };
            let mut shared_chunks = dedup::shared_chunks(&indexes, &other_tree.manifest);
            shared_chunks.retain(|(index, _)| !present.contains(*index));
            let copied = parallel::map_items(&shared_chunks, |&(index, source)| {
                let (chunk, locations) = tree.chunk(index)?;
                let Ok(Some(bytes)) = other_tree.read(&self.files, source, chunk) else {
                    return Ok(None);
                };
                locations
                    .iter()
                    .try_for_each(|location| tree.write(&self.files, *location, &bytes))?;
                Ok::<_, StoreError>(Some(index))
            })?;
            copied.into_iter().flatten().for_each(|index| _ = present.insert(index));
        }
        Ok(())
    }

    /// Rejects a release that does not fit on the disk, before hours are spent fetching it.
    fn check_space(&self, needed: u64) -> Result<(), StoreError> {
        if needed > self.free_bytes()? {
            self.discard_portions(None);
        }
        let available = self.free_bytes()?;
        if needed <= available {
            return Ok(());
        }
        Err(StoreError::NoSpace { path: self.layout.root.clone(), needed, available })
    }

    /// Returns the disk space that is available to this user.
    pub fn free_bytes(&self) -> Result<u64, StoreError> {
        let root = &self.layout.root;
        free_bytes(root).at("ask for the free space of", root)
    }
}

/// Returns whether the manifest in a release's directory should be searched for so many missing bytes.
pub(super) fn is_worth_reading(dir: &Path, missing_bytes: u64) -> bool {
    dir.join(MANIFEST)
        .metadata()
        .is_ok_and(|it| it.len() <= missing_bytes.max(LARGE_MANIFEST_BYTES))
}

/// Creates the directories of a tree, parents first. An entry that `is_kept` stays as it is.
pub(super) fn make_dirs(
    tree: &Path,
    entries: &[ManifestEntry],
    is_kept: &[bool],
) -> Result<(), StoreError> {
    disk::ensure_private_dir(tree)?;
    let tree_dir = DirHandle::open(&tree.join(".")).at("open", tree)?;
    let mut dirs_by_depth = BTreeMap::<_, Vec<_>>::new();
    let dirs =
        entries.iter().enumerate().filter(|(_, it)| matches!(it.kind, EntryKind::Dir { .. }));
    for (_, entry) in dirs.filter(|(index, _)| is_kept.get(*index) != Some(&true)) {
        dirs_by_depth.entry(entry.path.components().count()).or_default().push(&entry.path);
    }
    dirs_by_depth.values().try_for_each(|dirs| {
        parallel::map_items(dirs, |path| disk::ensure_dir_in((&tree_dir, tree), path)).map(drop)
    })
}

/// Finds the chunks that an interrupted attempt has left in a file. Returns `None` if the file must
/// be started from scratch.
fn resume_file(tree: &Tree, entry: &ManifestEntry) -> Result<Option<ExistingContent>, StoreError> {
    let EntryKind::File { size, chunks, .. } = &entry.kind else { return Ok(None) };
    let path = path_in_tree(&tree.dir, &entry.path);
    let Ok(leftover) = path.symlink_metadata() else { return Ok(None) };
    if leftover.nlink() > 1 {
        // The file belongs to another release as well, and must never be written to.
        disk::remove_file(&path)?;
        return Ok(None);
    }
    let file = disk::open_to_fill(&path)?;
    disk::set_len(&file, &path, *size)?;
    let needed_bytes = size.saturating_sub(leftover.blocks() * 512);
    let offsets = valid_offsets(&file, &path, chunks)?;
    Ok(Some(ExistingContent {
        valid_offsets: offsets,
        is_resumed: true,
        needed_bytes,
        ..ExistingContent::default()
    }))
}

/// Starts a file by hard-linking or reflinking the file at the same path in the previous release.
/// Any other file is created when its first chunk arrives.
///
/// A file at a different path is never linked, even if it has the same content: its older mtime
/// would tell browsers that they already have it.
fn start_file(
    store: &Store,
    (tree, dir): (&DirHandle, &Path),
    entry: &ManifestEntry,
    previous: Option<&(&Manifest, DirHandle)>,
) -> Result<ExistingContent, StoreError> {
    let EntryKind::File { size, chunks, .. } = &entry.kind else {
        return Ok(ExistingContent::default());
    };
    let no_content = ExistingContent { needed_bytes: *size, ..ExistingContent::default() };
    let previous_file = previous.and_then(|(manifest, previous_dir)| {
        Some((previous_dir, manifest.get(entry.path.as_str())?))
    });
    let Some((previous, old)) = previous_file.filter(|(_, old)| !old.kind.chunks().is_empty())
    else {
        return Ok(no_content);
    };
    if old == entry && store.link_if_intact(previous, (tree, dir), entry)? {
        return Ok(ExistingContent::shared(entry, FileOrigin::Linked));
    }
    let path = path_in_tree(dir, &entry.path);
    let file = disk::open_to_fill(&path)?;
    let old_file = previous.open_file(&entry.path).ok();
    let Some(old_file) = old_file.filter(|old_file| disk::reflink(old_file, &file, &path)) else {
        return Ok(no_content);
    };
    disk::set_len(&file, &path, *size)?;
    // Like a hard link, a clone has the very blocks that were verified, so it need not be read.
    let old_digest = old_file.metadata().ok().and_then(|it| store.hashes.get((&it).into()));
    if old_digest != Some(digest(old.kind.chunks())) {
        let valid_offsets = valid_offsets(&file, &path, chunks)?;
        return Ok(ExistingContent { valid_offsets, ..no_content });
    }
    let old_chunks = dedup::offsets(old.kind.chunks()).collect_map();
    let unmoved =
        dedup::offsets(chunks).filter(|(offset, chunk)| old_chunks.get(offset) == Some(chunk));
    Ok(ExistingContent { valid_offsets: unmoved.map(|(offset, _)| offset).collect(), ..no_content })
}

//! Verifies single files against their manifest entries.

use std::fs::{self, File};
use std::io;
use std::os::unix::fs::FileExt as _;
use std::path::Path;

use super::owner::OWNER_WRITE;
use baton_agent::releases::CheckScope;
use baton_files::error::StoreError;
use baton_files::parallel;
use baton_files::walk::RELEASE_MODE_BITS;
use baton_mesh::chunk::ChunkRef;
use baton_release::dedup;
use baton_release::manifest::{EntryKind, ManifestEntry};
use rustix::fs::{FileType, Stat};

use super::owner::is_restricted;
use super::{Store, disk};
use crate::acl;
use crate::dir_handle::DirHandle;

/// Chunks of a large file that one thread verifies in a row.
const SEGMENT_CHUNKS: usize = if cfg!(test) { 4 } else { 1024 };

impl Store {
    /// Returns whether the entry in `tree` is readable and matches the manifest.
    pub(super) fn is_intact(
        &self,
        tree: &DirHandle,
        entry: &ManifestEntry,
        scope: CheckScope,
    ) -> bool {
        tree.stat(&entry.path).is_ok_and(|stat| match &entry.kind {
            EntryKind::Dir { .. } => FileType::from_raw_mode(stat.st_mode).is_dir(),
            EntryKind::Symlink { target } => fs::read_link(tree.join(&entry.path))
                .is_ok_and(|actual_target| actual_target == Path::new(target)),
            EntryKind::File { .. } => self.is_intact_file(tree, entry, &stat, scope),
        })
    }

    fn is_intact_file(
        &self,
        tree: &DirHandle,
        entry: &ManifestEntry,
        stat: &Stat,
        scope: CheckScope,
    ) -> bool {
        let EntryKind::File { mode, size, chunks } = &entry.kind else { return false };
        // `set_owner` takes the right to write only from a file that gets another owner.
        let optional_bits = if is_restricted(entry) { OWNER_WRITE } else { 0 };
        // The types of these numbers differ between systems.
        let has_mode = |mode: u32| {
            [mode, mode & !optional_bits].map(u64::from).contains(&u64::from(stat.st_mode & 0o7777))
        };
        let mode = mode & RELEASE_MODE_BITS;
        let has_acl = || {
            has_mode(acl::mode_with_acl(mode)) && !acl::readers(&tree.join(&entry.path)).is_empty()
        };
        let is_cached = || {
            scope == CheckScope::Unverified && self.hashes.get(stat.into()) == Some(digest(chunks))
        };
        let read = || read_digest_in_parallel(&tree.open_file(&entry.path)?, chunks);
        FileType::from_raw_mode(stat.st_mode).is_file()
            && i128::from(stat.st_size) == i128::from(*size)
            && (has_mode(mode) || has_acl())
            && (is_cached() || self.hashes.read(stat.into(), read).is_ok())
    }

    /// Returns whether a new release may share this file with an earlier one. Any other owner than the daemon
    /// could change it in both.
    pub(super) fn is_shareable(
        &self,
        tree: &DirHandle,
        entry: &ManifestEntry,
        stat: &Stat,
    ) -> bool {
        !is_restricted(entry)
            && stat.st_uid == self.user
            && self.is_intact_file(tree, entry, stat, CheckScope::Unverified)
    }

    /// Hard-links a file of an earlier release into the new tree at `directory`, if it matches
    /// `entry`. Returns whether it did.
    pub(super) fn link_if_intact(
        &self,
        earlier_tree: &DirHandle,
        (tree, directory): (&DirHandle, &Path),
        entry: &ManifestEntry,
    ) -> Result<bool, StoreError> {
        // A restricted file is owned by the user of its service, who could then change it in both
        // releases.
        if is_restricted(entry) {
            return Ok(false);
        }
        let mut is_linked = false;
        let stat = self.hashes.link(earlier_tree, entry.path.as_ref(), || {
            disk::link_entry(earlier_tree, tree, &entry.path).map(|()| is_linked = true)
        });
        let is_intact = stat.is_ok_and(|stat| self.is_shareable(tree, entry, &stat));
        // Remove the link, because a write to it would change the earlier release.
        if is_linked && !is_intact {
            disk::remove_file(&directory.join(&entry.path))?;
        }
        Ok(is_intact)
    }
}

/// Returns a single hash that identifies the content of a file with these chunks.
pub fn digest(chunks: &[ChunkRef]) -> blake3::Hash {
    if let [only_chunk] = chunks {
        return only_chunk.hash.0.into();
    }
    let mut hasher = blake3::Hasher::new();
    chunks.iter().for_each(|chunk| _ = hasher.update(&chunk.hash.0));
    hasher.finalize()
}

/// Verifies that a file consists of `chunks`, and returns their digest. Passes each chunk to
/// `on_chunk`.
pub fn read_digest(
    file: &File,
    chunks: &[ChunkRef],
    on_chunk: impl FnMut(&[u8]),
) -> io::Result<blake3::Hash> {
    verify_range(file, 0, chunks, on_chunk).map(|()| digest(chunks))
}

/// Like [`read_digest`]. One thread hashes more slowly than a fast disk reads.
fn read_digest_in_parallel(file: &File, chunks: &[ChunkRef]) -> io::Result<blake3::Hash> {
    if chunks.len() <= SEGMENT_CHUNKS {
        return read_digest(file, chunks, |_| {});
    }
    let offsets = dedup::offsets(chunks).map(|(offset, _)| offset).step_by(SEGMENT_CHUNKS);
    let segments = Vec::from_iter(offsets.zip(chunks.chunks(SEGMENT_CHUNKS)));
    parallel::map_items(&segments, |(start, segment)| verify_range(file, *start, segment, |_| {}))?;
    Ok(digest(chunks))
}

fn verify_range(
    file: &File,
    start: u64,
    chunks: &[ChunkRef],
    mut on_chunk: impl FnMut(&[u8]),
) -> io::Result<()> {
    let mut buffer = vec![0; chunks.iter().map(|chunk| chunk.len as usize).max().unwrap_or(0)];
    for (offset, chunk) in dedup::offsets(chunks) {
        let (bytes, _) = buffer.split_at_mut(chunk.len as usize);
        file.read_exact_at(bytes, start + offset)?;
        on_chunk(bytes);
        if !chunk.matches(bytes) {
            return Err(io::ErrorKind::InvalidData.into());
        }
    }
    Ok(())
}

/// Returns the offsets at which a file already has the correct chunk.
pub(super) fn valid_offsets(
    file: &File,
    path: &Path,
    chunks: &[ChunkRef],
) -> Result<Vec<u64>, StoreError> {
    let mut offsets = Vec::new();
    for (offset, chunk) in dedup::offsets(chunks) {
        let bytes = disk::read_at(file, path, offset, chunk.len as usize)?;
        offsets.extend(bytes.filter(|bytes| chunk.matches(bytes)).map(|_| offset));
    }
    Ok(offsets)
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::MetadataExt as _;
    use std::path::PathBuf;
    use std::time::{Duration, SystemTime};

    use baton_base::id::ReleaseId;
    use tempfile::TempDir;

    use super::super::Placeholder;
    use super::super::tests::{pack, temp, write};
    use super::*;

    /// A store whose first release has the file `page`, which has been checked once.
    struct Fixture {
        store: Store,
        first: ReleaseId,
        source: TempDir,
        _data: TempDir,
    }

    impl Fixture {
        fn new() -> Self {
            let (data, source) = (temp(), temp());
            let store = Store::open(data.path()).unwrap();
            write(source.path(), "page", b"one", 0o644);
            let first = pack(&store, source.path(), "1", 1).id;
            let fixture = Self { store, first, source, _data: data };
            fixture.edit("one");
            assert!(!fixture.is_damaged(first));
            fixture
        }

        fn page(&self, release: ReleaseId) -> PathBuf {
            self.store.tree(release).unwrap().join("page")
        }

        /// Changes only the content and the ctime, as `cp -p` does.
        fn edit(&self, text: &str) {
            next_tick();
            fs::write(self.page(self.first), text).unwrap();
            File::open(self.page(self.first))
                .unwrap()
                .set_modified(SystemTime::UNIX_EPOCH)
                .unwrap();
        }

        /// Changes the content as a faulty disk would: the file's metadata still matches its cached
        /// hash.
        fn corrupt(&self) {
            self.edit("rot");
            let stat = self.page(self.first).metadata().unwrap();
            self.store.hashes.read((&stat).into(), || Ok(blake3::hash(b"one"))).unwrap();
        }

        /// Packs the same content as a second release, and creates its mountable tree.
        fn update(&self) -> ReleaseId {
            next_tick();
            write(self.source.path(), "page", b"one", 0o644);
            let release = pack(&self.store, self.source.path(), "2", 2).id;
            self.mount(release);
            release
        }

        fn mount(&self, release: ReleaseId) {
            next_tick();
            let places = [("media".into(), Placeholder::Directory)];
            self.store.mountable_tree(release, &"web".parse().unwrap(), &places).unwrap();
        }

        fn is_damaged(&self, release: ReleaseId) -> bool {
            !self.store.check_changed(release).unwrap().is_empty()
        }
    }

    fn next_tick() {
        std::thread::sleep(Duration::from_millis(20));
    }

    #[test]
    fn update_skips_an_unchanged_file_and_the_scrub_finds_its_corruption() {
        let fixture = Fixture::new();
        fixture.corrupt();
        fixture.mount(fixture.first);
        let second = fixture.update();
        assert!(!fixture.is_damaged(fixture.first), "a rollback has read the file");
        next_tick();
        fixture.store.forget_packed(fixture.first);
        assert_eq!(fixture.store.retain(&[second].into()).unwrap(), [fixture.first]);
        assert_eq!(fs::read(fixture.page(second)).unwrap(), b"rot");
        assert!(!fixture.is_damaged(second), "the file was read");
        assert_eq!(fixture.store.scrub(&mut |_| {}).corrupt, [second]);
        assert!(fixture.is_damaged(second));
    }

    #[test]
    fn edit_is_detected_after_linking_and_stays_out_of_the_next_release() {
        let fixture = Fixture::new();
        fixture.edit("two");
        fixture.mount(fixture.first);
        assert_eq!(fs::read(fixture.page(fixture.update())).unwrap(), b"one");
        assert_eq!(fs::read(fixture.page(fixture.first)).unwrap(), b"two");
        assert!(fixture.is_damaged(fixture.first));
    }

    #[test]
    fn file_of_another_owner_stays_out_of_the_next_release() {
        let mut fixture = Fixture::new();
        fixture.store.user += 1;
        let inode = |release| fixture.page(release).metadata().unwrap().ino();
        assert_ne!(inode(fixture.update()), inode(fixture.first));
    }

    #[test]
    fn scrub_reads_a_shared_file_once_and_reports_all_of_its_releases() {
        let fixture = Fixture::new();
        let second = fixture.update();
        assert_eq!(fixture.page(fixture.first).metadata().unwrap().nlink(), 3);
        fixture.corrupt();
        let mut bytes = 0;
        assert_eq!(fixture.store.scrub(&mut |read| bytes += read).corrupt, [fixture.first, second]);
        assert_eq!(bytes, 3);
    }

    #[test]
    fn scrub_reports_an_edit_until_the_file_is_restored() {
        let fixture = Fixture::new();
        fixture.edit("two");
        let (result, page) = (fixture.store.scrub(&mut |_| {}), fixture.page(fixture.first));
        assert_eq!(result.corrupt, []);
        assert!(fixture.is_damaged(fixture.first));
        fixture.mount(fixture.first);
        assert_eq!(result.modified[0].first_still_modified(), Some(page.clone()));
        fixture.edit("six");
        assert_eq!(result.modified[0].first_still_modified(), Some(page.clone()));
        fs::write(&page, "one").unwrap();
        assert_eq!(result.modified[0].first_still_modified(), None);
    }

    #[test]
    fn full_check_ignores_cached_hashes() {
        let fixture = Fixture::new();
        fixture.corrupt();
        assert_eq!(fixture.store.check(fixture.first).unwrap(), [fixture.page(fixture.first)]);
        assert!(fixture.is_damaged(fixture.first));
    }
}

//! Comparison of a staged release with its manifest, and the replacement of what differs.
//!
//! A damaged release stays where it is, as a service may run from it. It is fetched again like a new one, mostly from itself. Then
//! each damaged file is replaced by one rename. Files that the manifest does not name are left alone.

use std::collections::BTreeMap;
use std::fs::{self, File, Metadata};
use std::os::unix::fs::{MetadataExt as _, lchown};
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use baton_protocol::artifact::dedup;
use baton_protocol::artifact::header::ChunkRef;
use baton_protocol::artifact::manifest::{EntryKind, Manifest, ManifestEntry, is_joined_from};
use baton_protocol::id::ReleaseId;

use super::layout::{DAMAGED, HEADER, MANIFEST, TREE};
use super::partial::locked;
use super::stamps::has_own_ctime;
use super::tree::Tree;
use super::{Store, disk, header_of, read_header, read_manifest, readers};
use baton_files::error::StoreError;
use baton_files::error::{At, in_tree};
use baton_files::parallel;
use baton_files::stamp::Stamp;
use baton_files::walk::RELEASE_MODE_BITS;

/// Mode of a directory while its entries are replaced.
const OPEN_MODE: u32 = 0o755;

/// Time for which a hash counts while its file keeps its stamp. A fault of the disk changes no stamp.
const VERIFIED_FOR: Duration = Duration::from_secs(600);

/// Files of a release that were found intact.
#[derive(Debug)]
pub(super) struct Verified {
    /// Time at which the first of them was read.
    pub since: Instant,
    /// For each entry of the manifest, its stamp at that time.
    pub stamps: Vec<Option<Stamp>>,
}

impl Store {
    /// Hashes all files of a staged release. Returns the paths that differ from its manifest. If there are any, the release can be
    /// [begun](Self::begin) again.
    ///
    /// # Errors
    /// The release is not staged.
    pub fn check(&self, release: ReleaseId) -> Result<Vec<PathBuf>, StoreError> {
        let dir = self.release_dir(release)?;
        let tree = dir.join(TREE);
        let damaged = match read_manifest(&dir, release) {
            Ok(manifest) => paths(&tree, &damaged(&tree, &manifest)),
            Err(_) => vec![dir.join(MANIFEST)],
        };
        Ok(self.note_damage(release, damaged))
    }

    /// Like [`Self::check`], but does not read a file again that was hashed in the last ten minutes, and still has its stamp.
    ///
    /// # Errors
    /// The release is not staged.
    pub fn check_doubtful(&self, release: ReleaseId) -> Result<Vec<PathBuf>, StoreError> {
        let dir = self.release_dir(release)?;
        let tree = self.staged_tree(release).ok();
        let Some(tree) = tree.filter(|it| has_own_ctime(&it.dir) && has_manifest(&dir, release))
        else {
            return self.check(release);
        };
        Ok(self.note_damage(release, paths(&tree.dir, &doubtful_damage(&tree))))
    }

    /// Runs `link`, which gives the files of a release further names. That changes their stamps, and is no reason to hash them again.
    pub(super) fn keeping_verified<T>(&self, release: ReleaseId, link: impl FnOnce() -> T) -> T {
        let Ok(tree) = self.staged_tree(release) else { return link() };
        restamp(&tree, |new, old| new == old);
        let linked = link();
        restamp(&tree, Stamp::is_linked_from);
        linked
    }

    fn note_damage(&self, release: ReleaseId, damaged: Vec<PathBuf>) -> Vec<PathBuf> {
        if !damaged.is_empty() {
            let mut state = self.state();
            state.damaged.insert(release);
            // The damage may be of the kind that changes no stamp.
            state.use_loaded(release).map(|tree| locked(&tree.verified).take());
        }
        damaged
    }

    /// Replaces what is damaged in the release at `to` with its counterpart in the complete and synced copy at `from`.
    pub(super) fn mend(
        &self,
        from: &Path,
        to: &Path,
        manifest: &Manifest,
    ) -> Result<(), StoreError> {
        for name in [HEADER, MANIFEST] {
            disk::rename(&from.join(name), &to.join(name))?;
        }
        disk::ensure_dir(&to.join(TREE))?;
        disk::sync_dir(to)?;
        let numbered = (1..=u32::MAX).map(|number| to.join(DAMAGED).join(number.to_string()));
        let unused = numbered.filter(|dir| !dir.exists());
        // A directory comes before its content.
        for (entry, aside) in damaged(&to.join(TREE), manifest).into_iter().zip(unused) {
            replace(from, to, entry, &aside)?;
        }
        super::mountable::refresh(to)?;
        self.discard(from)
    }
}

/// Gives each verified file its present stamp, if that `follows` from the last one. The others are no longer verified.
fn restamp(tree: &Tree, follows: fn(Stamp, Stamp) -> bool) {
    let Some(Verified { stamps, .. }) = &mut *locked(&tree.verified) else { return };
    let renewed = |at: usize| {
        let old = (*stamps.get(at)?)?;
        Some(Stamp::of(&tree.path(at).symlink_metadata().ok()?)).filter(|new| follows(*new, old))
    };
    *stamps = parallel::map(stamps.len(), |at| Ok::<_, ()>(renewed(at))).unwrap_or_default();
}

fn paths(tree: &Path, entries: &[&ManifestEntry]) -> Vec<PathBuf> {
    entries.iter().map(|it| in_tree(tree, &it.path)).collect()
}

/// Returns whether the header and the manifest in `dir` are those of the release, without decoding the manifest.
fn has_manifest(dir: &Path, release: ReleaseId) -> bool {
    let header = read_header(dir, release).and_then(|signed| header_of(release, &signed));
    header.is_ok_and(|it| {
        fs::read(dir.join(MANIFEST)).is_ok_and(|frame| is_joined_from(&frame, &it.manifest))
    })
}

fn damaged<'a>(tree: &Path, manifest: &'a Manifest) -> Vec<&'a ManifestEntry> {
    let check =
        |entry: &ManifestEntry| Ok::<_, ()>(examine(&in_tree(tree, &entry.path), entry, None));
    with_contents(manifest, &parallel::map_items(manifest.entries(), check).unwrap_or_default())
}

/// Finds damage in the entries that are not verified, and remembers those that are intact.
fn doubtful_damage(tree: &Tree) -> Vec<&ManifestEntry> {
    let earlier = locked(&tree.verified).take().filter(|it| it.since.elapsed() < VERIFIED_FOR);
    let Verified { since, stamps } =
        earlier.unwrap_or_else(|| Verified { since: Instant::now(), stamps: Vec::new() });
    let entries = Vec::from_iter(tree.manifest.entries().iter().enumerate());
    let check = |&(at, entry): &(usize, &ManifestEntry)| {
        Ok::<_, ()>(examine(
            &in_tree(&tree.dir, &entry.path),
            entry,
            stamps.get(at).copied().flatten(),
        ))
    };
    let findings = parallel::map_items(&entries, check).unwrap_or_default();
    *locked(&tree.verified) =
        Some(Verified { since, stamps: findings.iter().map(Finding::stamp).collect() });
    with_contents(&tree.manifest, &findings)
}

/// Returns the entries that were found damaged, and those below them.
fn with_contents<'a>(manifest: &'a Manifest, findings: &[Finding]) -> Vec<&'a ManifestEntry> {
    let mut damaged = BTreeMap::new();
    for (entry, finding) in manifest.entries().iter().zip(findings) {
        // Content that is found through a link in the place of its directory would vanish with that link.
        if *finding == Finding::Damaged
            || entry.path.parent().is_some_and(|parent| damaged.contains_key(parent))
        {
            damaged.insert(entry.path.as_str(), entry);
        }
    }
    damaged.into_values().collect()
}

/// Result of a look at one entry.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Finding {
    Damaged,
    /// The entry is as the manifest describes it, for as long as it has this stamp.
    Intact(Option<Stamp>),
}

impl Finding {
    pub fn stamp(&self) -> Option<Stamp> {
        if let Self::Intact(stamp) = self { *stamp } else { None }
    }
}

/// Compares the object at `path` with its entry, unless it still has the stamp with which it was `verified`.
fn examine(path: &Path, entry: &ManifestEntry, verified: Option<Stamp>) -> Finding {
    let Ok(found) = path.symlink_metadata() else { return Finding::Damaged };
    let stamp = Stamp::if_settled(&found);
    match (stamp.is_some() && stamp == verified) || is_intact(path, &found, entry) {
        true => Finding::Intact(stamp),
        false => Finding::Damaged,
    }
}

/// Returns whether the object at `path` can be read, and is what its entry describes.
fn is_intact(path: &Path, found: &Metadata, entry: &ManifestEntry) -> bool {
    match &entry.kind {
        EntryKind::Dir { .. } => found.is_dir(),
        EntryKind::Symlink { target } => {
            fs::read_link(path).is_ok_and(|it| it == Path::new(target))
        }
        EntryKind::File { .. } => {
            found.is_file()
                && File::open(path).is_ok_and(|it| is_intact_file(&it, path, found, entry))
        }
    }
}

/// Compares an open file with its entry.
pub(super) fn examine_open(file: &File, path: &Path, entry: &ManifestEntry) -> Finding {
    let Ok(found) = file.metadata() else { return Finding::Damaged };
    let stamp = Stamp::if_settled(&found);
    match found.is_file() && is_intact_file(file, path, &found, entry) {
        true => Finding::Intact(stamp),
        false => Finding::Damaged,
    }
}

fn is_intact_file(file: &File, path: &Path, found: &Metadata, entry: &ManifestEntry) -> bool {
    let EntryKind::File { mode, size, chunks } = &entry.kind else { return false };
    let (mode, shown) = (mode & RELEASE_MODE_BITS, found.mode() & 0o7777);
    let is_shared = || shown == readers::shown_mode(mode) && !readers::of(path).is_empty();
    found.len() == *size
        && (shown == mode || is_shared())
        && good_offsets(file, path, chunks).is_ok_and(|it| it.len() == chunks.len())
}

/// Returns the offsets at which a file has the right chunk.
pub(super) fn good_offsets(
    file: &File,
    path: &Path,
    chunks: &[ChunkRef],
) -> Result<Vec<u64>, StoreError> {
    let mut good = Vec::new();
    for (offset, chunk) in dedup::offsets(chunks) {
        let bytes = disk::read_at(file, path, offset, chunk.len as usize)?;
        good.extend(bytes.filter(|bytes| chunk.matches(bytes)).map(|_| offset));
    }
    Ok(good)
}

/// Puts one entry of the release at `from` in the place of the damaged one in `to`, which moves to `aside`.
fn replace(from: &Path, to: &Path, entry: &ManifestEntry, aside: &Path) -> Result<(), StoreError> {
    let [good, bad] = [from, to].map(|dir| in_tree(&dir.join(TREE), &entry.path));
    let (Some(good_parent), Some(parent)) = (good.parent(), bad.parent()) else { return Ok(()) };
    let mode = good_parent.metadata().at("look at", good_parent)?.mode();
    [good_parent, parent].iter().try_for_each(|dir| disk::set_mode(dir, OPEN_MODE))?;
    if let Ok(old) = bad.symlink_metadata() {
        lchown(&good, Some(old.uid()), Some(old.gid())).at("change the owner of", &good)?;
        set_aside(&bad, aside, entry)?;
    }
    match entry.kind {
        EntryKind::Dir { mode } => {
            disk::ensure_dir(&bad)?;
            disk::set_mode(&bad, mode & RELEASE_MODE_BITS)?;
        }
        EntryKind::File { .. } | EntryKind::Symlink { .. } => disk::rename(&good, &bad)?,
    }
    [good_parent, parent]
        .iter()
        .try_for_each(|dir| disk::set_mode(dir, mode & RELEASE_MODE_BITS))?;
    disk::sync_dir(parent)
}

/// Keeps what was found at `path` in the new directory `dir`, because a person or a service may have changed it on purpose.
fn set_aside(path: &Path, dir: &Path, entry: &ManifestEntry) -> Result<(), StoreError> {
    let damaged = dir.parent().unwrap_or(dir);
    disk::ensure_private_dir(damaged)?;
    disk::ensure_dir(dir)?;
    let aside = dir.join(path.file_name().unwrap_or_default());
    // With a link, the path never lacks its file. A directory can neither be linked nor be replaced by a rename.
    if matches!(entry.kind, EntryKind::Dir { .. }) || !disk::hard_link(path, &aside) {
        disk::rename(path, &aside)?;
    }
    tracing::warn!(path = %path.display(), kept_at = %aside.display(), "replacing a damaged file");
    [dir, damaged].into_iter().try_for_each(disk::sync_dir)
}

#[cfg(test)]
mod tests {
    use std::time::SystemTime;

    use super::super::tests::{pack, temp, write};
    use super::*;

    #[test]
    fn a_verified_file_is_read_again_after_any_change_and_after_ten_minutes() {
        let (data, source) = (temp(), temp());
        let store = Store::open(data.path()).unwrap();
        write(source.path(), "page", b"one", 0o644);
        let release = pack(&store, source.path(), "1", 1).id;
        let (tree, long_ago) =
            (store.staged_tree(release).unwrap(), SystemTime::now() - VERIFIED_FOR);
        let page = tree.dir.join("page");
        let put = |text| {
            std::thread::sleep(Duration::from_millis(20));
            fs::write(&page, text).unwrap();
            File::open(&page).unwrap().set_modified(long_ago).unwrap();
        };
        let is_damaged = || !store.check_doubtful(release).unwrap().is_empty();
        put("one");
        assert!(!is_damaged());
        put("two");
        assert!(is_damaged(), "an edit that keeps the size and the time");

        let rot = |age| {
            let stamps = vec![Stamp::if_settled(&page.metadata().unwrap())];
            *locked(&tree.verified) =
                Instant::now().checked_sub(age).map(|since| Verified { since, stamps });
        };
        rot(VERIFIED_FOR);
        assert!(is_damaged());
        rot(Duration::ZERO);
        assert!(!is_damaged(), "the file is not read");
        let link = |group: &str| {
            std::thread::sleep(Duration::from_millis(20));
            let places = [("media".into(), super::super::Place::Directory)];
            store.mountable(release, &group.parse().unwrap(), &places).unwrap();
        };
        link("web");
        assert!(!is_damaged(), "nor after baton has linked it");
        put("two");
        link("staging");
        assert!(is_damaged(), "a link hides no earlier edit");
        rot(Duration::ZERO);
        assert_eq!(store.check(release).unwrap(), [page]);
        assert!(is_damaged(), "what a scrub has found is not overlooked");
    }
}

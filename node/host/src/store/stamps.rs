//! Stamps of the files from which a release was packed. The next release of the service need not read a file that still has its stamp.
//!
//! The kernel sets the ctime of a file at each change, and no program can set it back. So the stamp also shows an edit by `cp -p`.

use std::collections::BTreeMap;
use std::fs;
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;
use std::sync::Arc;
use std::time::SystemTime;

use baton_protocol::artifact::chunker::Params;
use baton_protocol::artifact::manifest::{EntryKind, ManifestEntry};
use baton_protocol::codec;
use baton_protocol::id::ServiceName;
use rustix::fs::{FileType, StatFs, StatVfsMountFlags, statfs, statvfs};

use super::layout::STAMPS;
use super::owner::is_restricted;
use super::tree::Tree;
use super::{Store, disk};
use crate::anchor::Anchor;
use baton_files::error::StoreError;
use baton_files::error::in_tree;
use baton_files::stamp::{SETTLED_AFTER, Stamp};
use baton_files::walk::Found;

/// ext4, XFS, Btrfs, ZFS, F2FS, tmpfs and overlayfs (statfs(2)). Others may have no ctime, or that of another machine's clock.
const LOCAL_FILE_SYSTEMS: [u32; 7] =
    [0xef53, 0x5846_5342, 0x9123_683e, 0x2fc1_2fc1, 0xf2f5_2010, 0x0102_1994, 0x794c_7630];

/// Stores the stamps of what was `found` in `source` from `began` on, in the directory of its release. Those that prove nothing stay out.
pub(super) fn write(
    dir: &Path,
    (source, found): (&Path, &Found),
    began: SystemTime,
) -> Result<(), StoreError> {
    let began = began.duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default();
    let limit = began.saturating_sub(SETTLED_AFTER);
    let limit = (limit.as_secs().cast_signed(), i64::from(limit.subsec_nanos()));
    let mut devices = BTreeMap::new();
    let stamps = found.entries.iter().zip(&found.stamps).map(|(entry, stamp)| {
        let ask = || has_own_ctime(&in_tree(source, &entry.path));
        let is_proof = matches!(entry.kind, EntryKind::File { .. })
            && stamp.changed < limit
            && *devices.entry(stamp.device).or_insert_with(ask);
        is_proof.then_some(stamp)
    });
    disk::write_atomically(&dir.join(STAMPS), &codec::encode(&Vec::from_iter(stamps)))
}

/// Returns whether this kernel sets the ctime of a file by its own clock. An image that is mounted read-only has the times of its maker.
pub(super) fn has_own_ctime(file: &Path) -> bool {
    // The type of the number differs between processors.
    let is_known = |it: StatFs| {
        LOCAL_FILE_SYSTEMS.iter().any(|kind| i128::from(*kind) == i128::from(it.f_type))
    };
    statfs(file).is_ok_and(is_known)
        && statvfs(file).is_ok_and(|it| !it.f_flag.contains(StatVfsMountFlags::RDONLY))
}

/// Release that was packed here before.
pub(super) struct Predecessor {
    tree: Arc<Tree>,
    files: Anchor,
    /// Stamp of each entry of its manifest.
    stamps: Vec<Option<Stamp>>,
    /// Time of the packing, in seconds and nanoseconds.
    packed_at: (i128, i128),
}

impl Store {
    /// Returns the newest release of a service, if it was packed here, has these chunk sizes, and is not known to be damaged.
    pub(super) fn predecessor(&self, service: &ServiceName, params: Params) -> Option<Predecessor> {
        let tree = self.newest_tree(service)?;
        if !self.is_sound(tree.release) || tree.manifest.params() != params {
            return None;
        }
        let file = tree.dir.with_file_name(STAMPS);
        let packed_at =
            file.metadata().map(|it| (it.mtime().into(), it.mtime_nsec().into())).ok()?;
        let files = Anchor::open(&tree.dir).ok()?;
        let stamps: Vec<Option<Stamp>> = codec::decode_large(&fs::read(file).ok()?).ok()?;
        (stamps.len() == tree.manifest.entries().len()).then_some(Predecessor {
            tree,
            files,
            stamps,
            packed_at,
        })
    }
}

impl Predecessor {
    /// Links a file that has not changed into the new `tree`, and returns its entry with the chunks. The stored file is not read, so
    /// only the check before a start finds damage that has left its time alone.
    pub fn link(
        &self,
        found: &ManifestEntry,
        stamp: Stamp,
        tree: &Anchor,
    ) -> Option<ManifestEntry> {
        let entries = self.tree.manifest.entries();
        let at = entries.binary_search_by(|it| it.path.cmp(&found.path)).ok()?;
        let entry = entries.get(at).filter(|_| self.stamps.get(at) == Some(&Some(stamp)))?;
        let EntryKind::File { mode, size: size @ 1.., .. } = entry.kind else { return None };
        // Somebody may have edited the stored file. The types of these numbers differ between processors.
        let is_as_packed = self.files.stat(&entry.path).is_ok_and(|it| {
            FileType::from_raw_mode(it.st_mode).is_file()
                && (i128::from(it.st_size), u64::from(it.st_mode & 0o7777))
                    == (size.into(), mode.into())
                && (it.st_mtime.into(), it.st_mtime_nsec.into()) <= self.packed_at
        });
        let is_linked = is_as_packed
            && !is_restricted(entry)
            && disk::link_entry(&self.files, tree, &entry.path);
        is_linked.then(|| entry.clone())
    }
}

#[cfg(test)]
mod tests {
    use std::fs::File;
    use std::time::Duration;

    use super::super::tests::{listing, pack, temp, write};
    use super::*;

    #[test]
    fn only_files_that_nobody_has_touched_are_taken_from_the_last_release() {
        let (data, source) = (temp(), temp());
        let (store, source) = (Store::open(data.path()).unwrap(), source.path());
        for name in ["same", "disguised", "edited-in-store"] {
            write(source, name, b"one", 0o644);
        }
        write(source, "secret", b"one", 0o600);
        std::thread::sleep(SETTLED_AFTER + Duration::from_millis(100));
        let first = store.tree(pack(&store, source, "1", 1).id).unwrap();

        let time = source.join("disguised").metadata().unwrap().modified().unwrap();
        write(source, "disguised", b"two", 0o644);
        File::open(source.join("disguised")).unwrap().set_modified(time).unwrap();
        std::thread::sleep(Duration::from_millis(50));
        fs::write(first.join("edited-in-store"), b"rot").unwrap();
        let packed = pack(&store, source, "2", 2);

        let second = store.tree(packed.id).unwrap();
        assert_eq!(listing(&second), listing(source));
        assert!(store.check(packed.id).unwrap().is_empty());
        let links = |name| second.join(name).metadata().unwrap().nlink();
        assert_eq!(["same", "disguised", "edited-in-store", "secret"].map(links), [2, 1, 1, 1]);
    }
}

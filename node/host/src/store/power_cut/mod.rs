//! Simulates power cuts for the store's tests. All changes to the disk are recorded, and then
//! replayed up to every possible point. Changes that were not synced by that point are lost, kept
//! or torn.
//!
//! The model is harsher than real file systems: only what was explicitly synced is safe. A
//! directory keeps an arbitrary prefix of its unsynced entry changes. Each unsynced change to a
//! file's bytes, length or mode survives independently.

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::fs::{self, Permissions};
use std::os::unix::fs::{PermissionsExt, symlink};
use std::path::{Path, PathBuf};
use std::sync::Mutex;

use super::partial::lock_ignoring_poison;

mod tests;

#[derive(Clone, Debug)]
pub(super) enum DiskChange {
    MakeDir(PathBuf, u32),
    MakeFile(PathBuf, u32),
    MakeLink(PathBuf, PathBuf),
    HardLink(PathBuf, PathBuf),
    Write(PathBuf, u64, Vec<u8>),
    SetLen(PathBuf, u64),
    SetMode(PathBuf, u32),
    Rename(PathBuf, PathBuf),
    Remove(PathBuf),
    /// Syncs a file's bytes, length and mode, or a directory's entries and mode.
    Sync(PathBuf),
    SyncAll(PathBuf),
}

impl DiskChange {
    fn path(&self) -> &Path {
        match self {
            Self::MakeDir(path, _)
            | Self::MakeFile(path, _)
            | Self::MakeLink(path, _)
            | Self::HardLink(path, _)
            | Self::Write(path, ..)
            | Self::SetLen(path, _)
            | Self::SetMode(path, _)
            | Self::Rename(path, _)
            | Self::Remove(path)
            | Self::Sync(path)
            | Self::SyncAll(path) => path,
        }
    }
}

/// Recorded changes by data directory, because tests run at the same time.
static RECORDINGS: Mutex<BTreeMap<PathBuf, Vec<DiskChange>>> = Mutex::new(BTreeMap::new());

/// Records a change, if its data directory is being recorded.
pub(super) fn record_change(change: DiskChange) {
    let mut recordings = lock_ignoring_poison(&RECORDINGS);
    let recording = recordings.iter_mut().find(|(root, _)| change.path().starts_with(root));
    if let Some((_, recording)) = recording {
        recording.push(change);
    }
}

/// Records all changes below `root` from now on.
pub(super) fn start_recording(root: &Path) {
    lock_ignoring_poison(&RECORDINGS).insert(root.to_owned(), Vec::new());
}

/// Returns the recorded changes.
pub(super) fn recorded(root: &Path) -> Vec<DiskChange> {
    lock_ignoring_poison(&RECORDINGS).get(root).cloned().unwrap_or_default()
}

/// Which unsynced changes a power cut destroys.
#[derive(Clone, Copy, Debug)]
pub(super) enum LossModel {
    Nothing,
    Everything,
    /// Written bytes become zeros. Names, lengths and modes are kept.
    Bytes,
    /// Random for each change, drawn from this seed.
    Random(u64),
}

/// Fate of one change that was not synced.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Fate {
    Kept,
    Lost,
    Zeroed,
    Torn,
}

impl LossModel {
    fn random_below(&mut self, n: usize) -> usize {
        let Self::Random(state) = self else { return 0 };
        // A linear congruential generator, with Knuth's MMIX constants.
        *state =
            state.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
        usize::try_from(*state >> 33).unwrap_or(0) % n
    }

    /// Returns how many of a directory's `unsynced` changes survive, counted from the oldest.
    fn surviving_entries(&mut self, unsynced: usize) -> usize {
        match self {
            Self::Nothing | Self::Bytes => unsynced,
            Self::Everything => 0,
            Self::Random(_) => self.random_below(unsynced + 1),
        }
    }

    fn fate(&mut self, change: &UnsyncedChange) -> Fate {
        match self {
            Self::Nothing => Fate::Kept,
            Self::Everything => Fate::Lost,
            Self::Bytes if matches!(change, UnsyncedChange::Write(..)) => Fate::Zeroed,
            Self::Bytes => Fate::Kept,
            Self::Random(_) => {
                [Fate::Kept, Fate::Lost, Fate::Zeroed, Fate::Torn][self.random_below(4)]
            }
        }
    }
}

/// An unsynced change to one file, directory or symlink.
#[derive(Clone, Debug)]
enum UnsyncedChange {
    AddEntry(OsString, usize),
    RemoveEntry(OsString),
    Write(u64, Vec<u8>),
    SetLen(u64),
    SetMode(u32),
}

#[derive(Clone, Debug)]
enum Content {
    Dir(BTreeMap<OsString, usize>),
    File(Vec<u8>),
    Link(PathBuf),
}

/// Inode with its synced content and the changes since.
#[derive(Clone, Debug)]
struct Inode {
    content: Content,
    mode: Option<u32>,
    unsynced: Vec<UnsyncedChange>,
}

impl Inode {
    fn new(content: Content) -> Self {
        Self { content, mode: None, unsynced: Vec::new() }
    }

    fn apply(&mut self, change: UnsyncedChange) {
        match (change, &mut self.content) {
            (UnsyncedChange::AddEntry(name, inode), Content::Dir(entries)) => {
                entries.insert(name, inode);
            }
            (UnsyncedChange::RemoveEntry(name), Content::Dir(entries)) => {
                entries.remove(&name);
            }
            (UnsyncedChange::Write(offset, bytes), Content::File(file)) => {
                let start = usize::try_from(offset).unwrap();
                file.resize(file.len().max(start + bytes.len()), 0);
                file[start..start + bytes.len()].copy_from_slice(&bytes);
            }
            (UnsyncedChange::SetLen(len), Content::File(file)) => {
                file.resize(usize::try_from(len).unwrap(), 0)
            }
            (UnsyncedChange::SetMode(mode), _) => self.mode = Some(mode),
            (change, content) => panic!("{change:?} of {content:?}"),
        }
    }

    fn sync(&mut self) {
        for change in std::mem::take(&mut self.unsynced) {
            self.apply(change);
        }
    }

    fn with_all_changes(&self) -> Self {
        let mut inode = self.clone();
        inode.sync();
        inode
    }

    fn after_power_cut(&self, loss: &mut LossModel) -> Self {
        let mut surviving_inode = Self { unsynced: Vec::new(), ..self.clone() };
        if matches!(self.content, Content::Dir(_)) {
            let surviving_count = loss.surviving_entries(self.unsynced.len());
            self.unsynced
                .iter()
                .take(surviving_count)
                .for_each(|change| surviving_inode.apply(change.clone()));
            return surviving_inode;
        }
        for change in &self.unsynced {
            match (loss.fate(change), change.clone()) {
                (Fate::Lost, _) => {}
                (Fate::Zeroed, UnsyncedChange::Write(offset, bytes)) => {
                    surviving_inode.apply(UnsyncedChange::Write(offset, vec![0; bytes.len()]));
                }
                (Fate::Torn, UnsyncedChange::Write(offset, mut bytes)) => {
                    bytes.truncate(bytes.len() / 2);
                    surviving_inode.apply(UnsyncedChange::Write(offset, bytes));
                }
                (_, change) => surviving_inode.apply(change),
            }
        }
        surviving_inode
    }
}

/// Disk that loses what was not synced.
#[derive(Debug)]
pub(super) struct SimulatedDisk {
    root: PathBuf,
    /// Inodes, the first of which is the root.
    inodes: Vec<Inode>,
}

impl SimulatedDisk {
    pub(super) fn new(root: &Path) -> Self {
        let root_inode = Inode::new(Content::Dir(BTreeMap::new()));
        Self { root: root.to_owned(), inodes: vec![root_inode] }
    }

    pub(super) fn apply(&mut self, change: DiskChange) {
        match change {
            DiskChange::MakeDir(path, mode) => {
                self.make(&path, Content::Dir(BTreeMap::new()), Some(mode))
            }
            DiskChange::MakeFile(path, mode) => {
                self.make(&path, Content::File(Vec::new()), Some(mode))
            }
            DiskChange::MakeLink(path, target) => self.make(&path, Content::Link(target), None),
            DiskChange::HardLink(from, to) => {
                let inode = self.find(&from).unwrap();
                self.push_unsynced(parent(&to), UnsyncedChange::AddEntry(name(&to), inode));
            }
            DiskChange::Write(path, offset, bytes) => {
                self.push_unsynced(&path, UnsyncedChange::Write(offset, bytes))
            }
            DiskChange::SetLen(path, len) => self.push_unsynced(&path, UnsyncedChange::SetLen(len)),
            DiskChange::SetMode(path, mode) => {
                self.push_unsynced(&path, UnsyncedChange::SetMode(mode))
            }
            DiskChange::Rename(from, to) => {
                let inode = self.find(&from).unwrap();
                self.push_unsynced(parent(&to), UnsyncedChange::AddEntry(name(&to), inode));
                self.push_unsynced(parent(&from), UnsyncedChange::RemoveEntry(name(&from)));
            }
            DiskChange::Remove(path) => {
                self.push_unsynced(parent(&path), UnsyncedChange::RemoveEntry(name(&path)))
            }
            DiskChange::Sync(path) => {
                let inode = self.find(&path).unwrap();
                self.inodes[inode].sync();
            }
            DiskChange::SyncAll(_) => self.inodes.iter_mut().for_each(Inode::sync),
        }
    }

    /// Writes into the directory `to` what a power cut at this moment would leave.
    pub(super) fn cut_power(&self, to: &Path, mut loss: LossModel) {
        self.materialize(0, to, &mut loss);
    }

    fn materialize(&self, inode: usize, to: &Path, loss: &mut LossModel) {
        let surviving_inode = self.inodes[inode].after_power_cut(loss);
        match &surviving_inode.content {
            Content::Dir(entries) => {
                fs::create_dir_all(to).unwrap();
                for (name, inode) in entries {
                    self.materialize(*inode, &to.join(name), loss);
                }
            }
            Content::File(bytes) => fs::write(to, bytes).unwrap(),
            Content::Link(target) => return symlink(target, to).unwrap(),
        }
        if let Some(mode) = surviving_inode.mode {
            fs::set_permissions(to, Permissions::from_mode(mode)).unwrap();
        }
    }

    fn make(&mut self, path: &Path, content: Content, mode: Option<u32>) {
        if self.find(path).is_none() {
            self.inodes.push(Inode { mode, ..Inode::new(content) });
            let inode = self.inodes.len() - 1;
            self.push_unsynced(parent(path), UnsyncedChange::AddEntry(name(path), inode));
        }
    }

    fn push_unsynced(&mut self, path: &Path, change: UnsyncedChange) {
        let inode = self.find(path).unwrap();
        self.inodes[inode].unsynced.push(change);
    }

    /// Returns the inode at a path, synced or not.
    fn find(&self, path: &Path) -> Option<usize> {
        let relative_path = path.strip_prefix(&self.root).unwrap();
        relative_path.iter().try_fold(0, |dir, name| {
            match self.inodes[dir].with_all_changes().content {
                Content::Dir(entries) => entries.get(name).copied(),
                _ => None,
            }
        })
    }
}

fn parent(path: &Path) -> &Path {
    path.parent().unwrap()
}

fn name(path: &Path) -> OsString {
    path.file_name().unwrap().to_owned()
}

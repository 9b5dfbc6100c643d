//! Simulated power cuts for tests of the store. Its changes of the disk are recorded, and replayed up to every
//! point. Changes that were not synced by then are lost, kept or torn.
//!
//! The model is harsher than file systems are: only what was synced by its own name is safe. Of a directory's
//! unsynced entries, any number of the first ones survive. Of a file's unsynced bytes, length and mode, each
//! survives or not.

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::fs::{self, Permissions};
use std::os::unix::fs::{PermissionsExt, symlink};
use std::path::{Path, PathBuf};
use std::sync::Mutex;

use super::partial::locked;

mod tests;

/// Change of the disk, by path.
#[derive(Clone, Debug)]
pub(super) enum Change {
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

impl Change {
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
static TAPES: Mutex<BTreeMap<PathBuf, Vec<Change>>> = Mutex::new(BTreeMap::new());

/// Records a change, if its data directory is being recorded.
pub(super) fn note(change: Change) {
    let mut tapes = locked(&TAPES);
    let tape = tapes.iter_mut().find(|(root, _)| change.path().starts_with(root));
    if let Some((_, tape)) = tape {
        tape.push(change);
    }
}

/// Records all changes below `root` from now on.
pub(super) fn record(root: &Path) {
    locked(&TAPES).insert(root.to_owned(), Vec::new());
}

/// Returns the recorded changes.
pub(super) fn recorded(root: &Path) -> Vec<Change> {
    locked(&TAPES).get(root).cloned().unwrap_or_default()
}

/// Loss of changes that were not synced.
#[derive(Clone, Copy, Debug)]
pub(super) enum Loss {
    /// No change is lost.
    Nothing,
    /// All changes are lost.
    Everything,
    /// Written bytes become zeros. Names, lengths and modes are kept.
    Bytes,
    /// Random for each change, drawn from this seed.
    Chance(u64),
}

/// Fate of one change that was not synced.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Fate {
    Kept,
    Lost,
    Zeroed,
    Torn,
}

impl Loss {
    fn below(&mut self, n: usize) -> usize {
        let Self::Chance(state) = self else { return 0 };
        *state =
            state.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
        usize::try_from(*state >> 33).unwrap_or(0) % n
    }

    /// Returns how many of a directory's `unsynced` changes survive, the first ones.
    fn entries(&mut self, unsynced: usize) -> usize {
        match self {
            Self::Nothing | Self::Bytes => unsynced,
            Self::Everything => 0,
            Self::Chance(_) => self.below(unsynced + 1),
        }
    }

    fn fate(&mut self, lost: &Late) -> Fate {
        match self {
            Self::Nothing => Fate::Kept,
            Self::Everything => Fate::Lost,
            Self::Bytes if matches!(lost, Late::Write(..)) => Fate::Zeroed,
            Self::Bytes => Fate::Kept,
            Self::Chance(_) => [Fate::Kept, Fate::Lost, Fate::Zeroed, Fate::Torn][self.below(4)],
        }
    }
}

/// Change of one file, directory or link that is not synced.
#[derive(Clone, Debug)]
enum Late {
    Enter(OsString, usize),
    Leave(OsString),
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
    late: Vec<Late>,
}

impl Inode {
    fn new(content: Content) -> Self {
        Self { content, mode: None, late: Vec::new() }
    }

    fn take(&mut self, late: Late) {
        match (late, &mut self.content) {
            (Late::Enter(name, inode), Content::Dir(entries)) => drop(entries.insert(name, inode)),
            (Late::Leave(name), Content::Dir(entries)) => drop(entries.remove(&name)),
            (Late::Write(offset, bytes), Content::File(file)) => {
                let start = usize::try_from(offset).unwrap();
                file.resize(file.len().max(start + bytes.len()), 0);
                file[start..start + bytes.len()].copy_from_slice(&bytes);
            }
            (Late::SetLen(len), Content::File(file)) => {
                file.resize(usize::try_from(len).unwrap(), 0)
            }
            (Late::SetMode(mode), _) => self.mode = Some(mode),
            (late, content) => panic!("{late:?} of {content:?}"),
        }
    }

    fn sync(&mut self) {
        for late in std::mem::take(&mut self.late) {
            self.take(late);
        }
    }

    fn now(&self) -> Self {
        let mut now = self.clone();
        now.sync();
        now
    }

    fn after(&self, loss: &mut Loss) -> Self {
        let mut left = Self { late: Vec::new(), ..self.clone() };
        if matches!(self.content, Content::Dir(_)) {
            let kept = loss.entries(self.late.len());
            self.late.iter().take(kept).for_each(|late| left.take(late.clone()));
            return left;
        }
        for late in &self.late {
            match (loss.fate(late), late.clone()) {
                (Fate::Lost, _) => {}
                (Fate::Zeroed, Late::Write(offset, bytes)) => {
                    left.take(Late::Write(offset, vec![0; bytes.len()]));
                }
                (Fate::Torn, Late::Write(offset, mut bytes)) => {
                    bytes.truncate(bytes.len() / 2);
                    left.take(Late::Write(offset, bytes));
                }
                (_, late) => left.take(late),
            }
        }
        left
    }
}

/// Disk that loses what was not synced.
#[derive(Debug)]
pub(super) struct Disk {
    root: PathBuf,
    /// Inodes, the first of which is the root.
    inodes: Vec<Inode>,
}

impl Disk {
    pub(super) fn new(root: &Path) -> Self {
        let top = Inode::new(Content::Dir(BTreeMap::new()));
        Self { root: root.to_owned(), inodes: vec![top] }
    }

    pub(super) fn apply(&mut self, change: Change) {
        match change {
            Change::MakeDir(path, mode) => {
                self.make(&path, Content::Dir(BTreeMap::new()), Some(mode))
            }
            Change::MakeFile(path, mode) => self.make(&path, Content::File(Vec::new()), Some(mode)),
            Change::MakeLink(path, target) => self.make(&path, Content::Link(target), None),
            Change::HardLink(from, to) => {
                let linked = self.find(&from).unwrap();
                self.later(parent(&to), Late::Enter(name(&to), linked));
            }
            Change::Write(path, offset, bytes) => self.later(&path, Late::Write(offset, bytes)),
            Change::SetLen(path, len) => self.later(&path, Late::SetLen(len)),
            Change::SetMode(path, mode) => self.later(&path, Late::SetMode(mode)),
            Change::Rename(from, to) => {
                let moved = self.find(&from).unwrap();
                self.later(parent(&to), Late::Enter(name(&to), moved));
                self.later(parent(&from), Late::Leave(name(&from)));
            }
            Change::Remove(path) => self.later(parent(&path), Late::Leave(name(&path))),
            Change::Sync(path) => {
                let synced = self.find(&path).unwrap();
                self.inodes[synced].sync();
            }
            Change::SyncAll(_) => self.inodes.iter_mut().for_each(Inode::sync),
        }
    }

    /// Creates in the directory `to` what is left after a power cut at this moment.
    pub(super) fn cut(&self, to: &Path, mut loss: Loss) {
        self.put(0, to, &mut loss);
    }

    fn put(&self, inode: usize, to: &Path, loss: &mut Loss) {
        let left = self.inodes[inode].after(loss);
        match &left.content {
            Content::Dir(entries) => {
                fs::create_dir_all(to).unwrap();
                for (name, inode) in entries {
                    self.put(*inode, &to.join(name), loss);
                }
            }
            Content::File(bytes) => fs::write(to, bytes).unwrap(),
            Content::Link(target) => return symlink(target, to).unwrap(),
        }
        if let Some(mode) = left.mode {
            fs::set_permissions(to, Permissions::from_mode(mode)).unwrap();
        }
    }

    fn make(&mut self, path: &Path, content: Content, mode: Option<u32>) {
        if self.find(path).is_none() {
            self.inodes.push(Inode { mode, ..Inode::new(content) });
            let made = self.inodes.len() - 1;
            self.later(parent(path), Late::Enter(name(path), made));
        }
    }

    fn later(&mut self, path: &Path, late: Late) {
        let inode = self.find(path).unwrap();
        self.inodes[inode].late.push(late);
    }

    /// Returns the inode at a path, synced or not.
    fn find(&self, path: &Path) -> Option<usize> {
        let inside = path.strip_prefix(&self.root).unwrap();
        inside.iter().try_fold(0, |dir, name| match self.inodes[dir].now().content {
            Content::Dir(entries) => entries.get(name).copied(),
            _ => None,
        })
    }
}

fn parent(path: &Path) -> &Path {
    path.parent().unwrap()
}

fn name(path: &Path) -> OsString {
    path.file_name().unwrap().to_owned()
}

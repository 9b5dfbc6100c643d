//! A group's directory, locked and opened for changes. All paths are resolved through directory
//! handles, so that other users cannot redirect root's writes.
//!
//! A view is a copy of a release that the directory can show. Its record lists the entries that
//! baton put there.

use std::fs;
use std::io;
use std::io::Write as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use baton_base::id::ReleaseId;
use baton_host::hash_cache::FileState;

use super::dir_ops::DirHandle;
use super::dir_ops::DirOps as _;
use super::record::{ContentHasher, ViewRecord};
use super::{CURRENT, GroupDirectory, fs_step};
use baton_files::access::FileAccess;

/// Temporary name of a record, before it is renamed into place.
pub(super) const NEW_RECORD: &str = "new.record";

/// Lock file. Any user could lock the directory itself, and so block a rollback.
pub(super) const LOCK: &str = "lock";

/// A group's directory and its views. Holds the lock until it is dropped.
pub(super) struct LockedDirectory<'a> {
    pub(super) directory: &'a GroupDirectory,
    pub(super) parent: DirHandle,
    pub(super) views: DirHandle,
    pub(super) hashes: ContentHasher,
    priority: Priority,
    _lock: fs::File,
}

/// Background work releases the lock when foreground work waits for it.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Priority {
    Foreground,
    Background,
}

/// Identifies one copy of a release in the views directory.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct View {
    pub(super) number: u64,
    pub(super) release: ReleaseId,
}

impl View {
    pub(super) fn parse(name: &str) -> Option<Self> {
        let (number, release) = name.split_once('-')?;
        Some(Self { number: number.parse().ok()?, release: release.parse().ok()? })
    }

    pub(super) fn name(self) -> String {
        format!("{}-{}", self.number, self.release)
    }

    pub(super) fn record_name(self) -> String {
        format!("{}.record", self.number)
    }

    pub(super) fn record(self, views: &DirHandle) -> Option<ViewRecord> {
        let bytes = fs::read(views.join(self.record_name())).ok()?;
        ViewRecord::decode(&bytes).filter(|it| it.view == self.name())
    }

    pub(super) fn link_name(self) -> String {
        format!("{}.link", self.number)
    }
}

impl GroupDirectory {
    /// Locks the directory, and creates the views directory if needed. Waits while a task or a
    /// command holds the lock.
    pub(super) fn lock(&self) -> io::Result<LockedDirectory<'_>> {
        self.lock_with(Priority::Foreground)
    }

    /// Like [`Self::lock`]. Background work does not interrupt other work.
    pub(super) fn lock_with(&self, priority: Priority) -> io::Result<LockedDirectory<'_>> {
        let parent = DirHandle::open_or_create(self.path.parent().unwrap_or(&self.path))?;
        let views = DirHandle::open_or_create(self.views.parent().unwrap_or(&self.views))?
            .protected_subdir(&self.views, 0o755)?;
        let lock = FileAccess::Private.open_or_create(views.join(LOCK))?;
        match priority {
            Priority::Foreground => self.draft.with_priority(|| lock.lock())?,
            Priority::Background => lock.lock()?,
        }
        let hashes = ContentHasher::new(self.draft.hash_cache(&views));
        Ok(LockedDirectory { directory: self, parent, views, hashes, priority, _lock: lock })
    }
}

impl LockedDirectory<'_> {
    /// Fails with `Interrupted` if this is background work and foreground work is waiting.
    pub(super) fn check_interrupted(&self) -> io::Result<()> {
        match self.priority == Priority::Background && self.directory.draft.has_waiters() {
            true => Err(io::ErrorKind::Interrupted.into()),
            false => Ok(()),
        }
    }

    /// Returns the path of the group's directory itself, which may be a symlink.
    pub(super) fn path(&self) -> PathBuf {
        self.parent.join(self.directory.path.file_name().unwrap_or_default())
    }

    pub(super) fn open_local_files(&self) -> io::Result<DirHandle> {
        DirHandle::open_checked(&self.directory.local_files())
    }

    /// Returns the views, the oldest first.
    pub(super) fn list_views(&self) -> io::Result<Vec<View>> {
        let names = self.views.names()?;
        let mut views: Vec<_> = names.iter().filter_map(|it| View::parse(it.to_str()?)).collect();
        views.sort();
        Ok(views)
    }

    /// Returns the current view, unless somebody deleted it.
    pub(super) fn current(&self) -> Option<View> {
        let name = fs::read_link(self.views.join(CURRENT)).ok()?;
        View::parse(name.to_str()?).filter(|it| self.views.join(it.name()).is_dir())
    }

    /// Returns the number of the next switch.
    pub(super) fn next_number(&self) -> io::Result<u64> {
        Ok(self.list_views()?.last().map_or(1, |it| it.number + 1))
    }

    pub(super) fn open(&self, view: View) -> io::Result<DirHandle> {
        self.views.open_subdir(Path::new(&view.name()))
    }

    /// Returns `None` for a view from an older baton, which wrote no records.
    pub(super) fn record(&self, view: View) -> Option<Arc<ViewRecord>> {
        let state = FileState::from(&self.views.stat(view.record_name()).ok()?);
        let cached = self.directory.draft.last_record().clone();
        let cached =
            cached.filter(|(cached_state, it)| *cached_state == state && it.view == view.name());
        cached.map(|(_, record)| record).or_else(|| view.record(&self.views).map(Arc::new))
    }

    /// Writes the record of a new view, and spares the next switch the time to read it.
    pub(super) fn write_new_record(&self, view: View, record: ViewRecord) -> io::Result<()> {
        self.write_record(view, &record)?;
        let state = FileState::from(&self.views.stat(view.record_name())?);
        *self.directory.draft.last_record() = Some((state, Arc::new(record)));
        Ok(())
    }

    /// Replaces a view's record. It lists the release's files, so only the daemon may read it.
    pub(super) fn write_record(&self, view: View, record: &ViewRecord) -> io::Result<()> {
        let (temporary_path, bytes) = (self.views.join(NEW_RECORD), record.encode()?);
        self.directory.draft.last_record().take_if(|(_, it)| it.view == record.view);
        fs_step::fault_point()?;
        self.views.remove_all(NEW_RECORD)?;
        let mut file = FileAccess::Private.create_new_file(&temporary_path)?;
        file.write_all(&bytes).and_then(|()| file.sync_all())?;
        fs_step::replace(&temporary_path, &self.views.join(view.record_name()))
    }

    pub(super) fn note(&self, note: String) {
        self.directory.notes.add(note);
    }

    /// Adds a note if a step failed that the switch can do without.
    pub(super) fn warn_on_error(&self, consequence: &str, result: io::Result<()>) {
        if let Err(error) = result {
            self.note(format!("{}: {consequence}: {error}", self.directory.path.display()));
        }
    }
}

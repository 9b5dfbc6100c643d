//! A group's directory while baton works on it. Every path begins at an anchor.

use std::fs;
use std::io;
use std::io::Write as _;
use std::path::{Path, PathBuf};

use baton_base::id::ReleaseId;

use super::anchor::Anchor;
use super::anchor::Changes as _;
use super::record::{Hashes, Record};
use super::{CURRENT, Directory, step};
use baton_files::access::Access;

/// Name under which a record is written, before it gets its place.
pub(super) const NEW_RECORD: &str = "new.record";

/// File that is locked during the work. Any user could lock the directory itself, and so hold up a rollback.
pub(super) const LOCK: &str = "lock";

/// Open directory of a group, with its views.
pub(super) struct Site<'a> {
    pub(super) directory: &'a Directory,
    pub(super) parent: Anchor,
    pub(super) views: Anchor,
    pub(super) hashes: Hashes,
    urgency: Urgency,
    _lock: fs::File,
}

/// Whether anybody waits for some work on the directory.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Urgency {
    Awaited,
    Background,
}

/// Copy of a release among the views.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct View {
    pub(super) number: u64,
    pub(super) release: ReleaseId,
}

impl View {
    pub(super) fn named(name: &str) -> Option<Self> {
        let (number, release) = name.split_once('-')?;
        Some(Self { number: number.parse().ok()?, release: release.parse().ok()? })
    }

    pub(super) fn name(self) -> String {
        format!("{}-{}", self.number, self.release)
    }

    pub(super) fn record_name(self) -> String {
        format!("{}.record", self.number)
    }

    pub(super) fn record(self, views: &Anchor) -> Option<Record> {
        let bytes = fs::read(views.join(self.record_name())).ok()?;
        serde_json::from_slice(&bytes).ok().filter(|it: &Record| it.view == self.name())
    }

    pub(super) fn link_name(self) -> String {
        format!("{}.link", self.number)
    }
}

impl Directory {
    /// Opens the directory, and makes that of the views if necessary. Waits while a task or a command has it open.
    pub(super) fn site(&self) -> io::Result<Site<'_>> {
        self.site_for(Urgency::Awaited)
    }

    /// Like [`Self::site`]. Work in the background interrupts no other.
    pub(super) fn site_for(&self, urgency: Urgency) -> io::Result<Site<'_>> {
        let parent = Anchor::make(self.path.parent().unwrap_or(&self.path))?;
        let views = parent.own(&self.views, 0o755)?;
        let lock = Access::Private.kept_file(views.join(LOCK))?;
        match urgency {
            Urgency::Awaited => self.draft.interrupt(|| lock.lock())?,
            Urgency::Background => lock.lock()?,
        }
        let hashes = Hashes::new(self.draft.hash_cache(&views));
        Ok(Site { directory: self, parent, views, hashes, urgency, _lock: lock })
    }
}

impl Site<'_> {
    /// Fails if this is work in the background, and other work waits.
    pub(super) fn give_way(&self) -> io::Result<()> {
        match self.urgency == Urgency::Background && self.directory.draft.is_awaited() {
            true => Err(io::ErrorKind::Interrupted.into()),
            false => Ok(()),
        }
    }

    /// Returns the place of the directory itself, which may be a link.
    pub(super) fn place(&self) -> PathBuf {
        self.parent.join(self.directory.path.file_name().unwrap_or_default())
    }

    /// Opens the directory with the server's own files.
    pub(super) fn own(&self) -> io::Result<Anchor> {
        Anchor::reach(&self.directory.own())
    }

    /// Returns the views, the oldest first.
    pub(super) fn list(&self) -> io::Result<Vec<View>> {
        let names = self.views.names()?;
        let mut views: Vec<_> = names.iter().filter_map(|it| View::named(it.to_str()?)).collect();
        views.sort();
        Ok(views)
    }

    /// Returns the view in service, unless somebody has deleted it.
    pub(super) fn current(&self) -> Option<View> {
        let name = fs::read_link(self.views.join(CURRENT)).ok()?;
        View::named(name.to_str()?).filter(|it| self.views.join(it.name()).is_dir())
    }

    /// Returns the number of the next switch.
    pub(super) fn next_number(&self) -> io::Result<u64> {
        Ok(self.list()?.last().map_or(1, |it| it.number + 1))
    }

    pub(super) fn open(&self, view: View) -> io::Result<Anchor> {
        self.views.below(Path::new(&view.name()))
    }

    /// Returns the record of a view. An older baton has written none.
    pub(super) fn record(&self, view: View) -> Option<Record> {
        view.record(&self.views)
    }

    /// Replaces the record of a view. It names the files of the release, so only the daemon may read it.
    pub(super) fn write_record(&self, view: View, record: &Record) -> io::Result<()> {
        let (new, bytes) = (self.views.join(NEW_RECORD), serde_json::to_vec(record)?);
        step::take()?;
        self.views.clear(NEW_RECORD)?;
        let mut file = Access::Private.new_file(&new)?;
        file.write_all(&bytes).and_then(|()| file.sync_all())?;
        step::replace(&new, &self.views.join(view.record_name()))
    }

    pub(super) fn note(&self, note: String) {
        self.directory.notes.add(note);
    }

    /// Notes the failure of work that a switch can do without.
    pub(super) fn warn(&self, what: &str, result: io::Result<()>) {
        if let Err(error) = result {
            self.note(format!("{}: {what}: {error}", self.directory.path.display()));
        }
    }
}

//! Cleans up views (copies of releases) that are out of service: archives the files that users
//! wrote into them, and then deletes the oldest views. A view's record lists the entries that baton
//! put there.

use std::cell::LazyCell;
use std::collections::BTreeSet;
use std::fs::Metadata;
use std::io;
use std::os::unix::fs::{DirEntryExt as _, MetadataExt as _};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use super::dir_ops::{DirHandle, DirOps as _, inodes};
use super::in_use::UseKind;
use super::locked::{LOCK, LockedDirectory, NEW_RECORD, Priority, View};
use super::record::{ContentHasher, EntryContent, ViewRecord, read_content, record_key, walk};
use super::switch::{LINKING_MARKER, VIEWS_KEPT};
use super::unsynced::UnsyncedEntries;
use super::user_data::{ArchiveKind, is_same_file};
use super::view::copy_with_metadata;
use super::{CURRENT, GroupDirectory, LOCAL_FILES, NEW, SPARE, database, fs_step};
use baton_base::backoff::Backoff;
use baton_host::modified_files::is_unused_bytecode;
use baton_host::nginx::site_rules::PREVIOUS_VIEW_LINK;
use baton_host::priority::run_at_low_priority;
use baton_host::store::sibling_tree;

/// Delays before the attempts to delete old views, while other work has the lock or a process uses a view.
const RETRY_BACKOFF: Backoff = Backoff::new(Duration::from_millis(100), Duration::from_secs(30));

/// A smaller view is linked anew in a few milliseconds.
const SPARE_ENTRIES_MIN: usize = if cfg!(test) { 1 } else { 512 };

const ALL_USES: [UseKind; 3] = [UseKind::Mount, UseKind::WorkingDirectory, UseKind::File];

/// When the cleanup runs, relative to a switch.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum CleanupPhase {
    /// The new view may need an old view's disk space. Checks only views that will be deleted or
    /// may return to service.
    BeforeSwitch,
    /// Like `BeforeSwitch`, and the new view does not fit. All views that are out of service go.
    NoRoom,
    /// The new view is live, and an admin is waiting. Edits are archived and reported, but nothing
    /// is deleted.
    AfterSwitch,
    /// Nobody is waiting. Checks only views that will be deleted, or that no switch has checked.
    Background,
}

impl GroupDirectory {
    /// Deletes the oldest views on a background thread, which waits for their users until the next switch.
    /// After a crash, the next switch finishes the work.
    pub(crate) fn delete_old_views_later(&self, tree: &Path) {
        let (directory, tree) = (self.with_layout_on_disk(), tree.to_owned());
        std::thread::spawn(move || {
            let current_view = || std::fs::read_link(directory.views.join(CURRENT)).ok();
            let (view, mut backoff) = (current_view(), RETRY_BACKOFF);
            loop {
                std::thread::sleep(backoff.fail());
                if current_view() != view
                    || run_at_low_priority(|| directory.delete_old_views(&tree))
                {
                    return;
                }
            }
        });
    }

    /// Deletes the oldest views. `tree` is the tree of any release of the service. Returns `false`
    /// if other work interrupted it, or if one of those views is in use.
    pub(super) fn delete_old_views(&self, tree: &Path) -> bool {
        if self.current_release().is_some()
            && let Ok(locked) = self.lock_with(Priority::Background)
            && let Some(current) = locked.current()
        {
            let is_done = locked.clean_up(current, tree, CleanupPhase::Background);
            return locked.check_interrupted().is_ok() && self.delete_outer_views(tree) && is_done;
        }
        true
    }

    /// Deletes the views from before a directory became stable. Returns `false` while one is in use.
    fn delete_outer_views(&self, tree: &Path) -> bool {
        let outer = self.with_outer_views();
        if !self.is_stable() || !outer.views.exists() {
            return true;
        }
        let is_unused = outer.view_uses(&ALL_USES).is_empty();
        if is_unused && let Ok(locked) = outer.lock_with(Priority::Background) {
            locked.warn_on_error("its earlier copies stay", locked.delete_all(Some(tree)));
            return locked.check_interrupted().is_ok();
        }
        is_unused
    }
}

impl LockedDirectory<'_> {
    /// Archives edits in the views that are out of service, and deletes the oldest views. The
    /// latest view with the same release as `next_view` is kept, because the new view may need its
    /// files. A failure only adds a note, since it must not block a switch. Returns `false` if a
    /// view stays because it is in use.
    pub(super) fn clean_up(&self, next_view: View, tree: &Path, phase: CleanupPhase) -> bool {
        let is_stable = self.directory.is_stable();
        let views_to_keep = match phase {
            CleanupPhase::NoRoom => 1,
            // Links would keep the blocks of a release that the store has deleted, and are soon made again.
            _ if is_stable && self.directory.can_link_to(tree) => 1,
            CleanupPhase::BeforeSwitch if is_stable => 1,
            _ if is_stable => 2,
            _ => VIEWS_KEPT - usize::from(phase == CleanupPhase::BeforeSwitch),
        };
        let (uses, mut is_done) = (LazyCell::new(|| self.directory.view_uses(&ALL_USES)), true);
        let views = self.list_views().unwrap_or_default();
        let reusable_view = views.iter().rfind(|it| it.release == next_view.release);
        let (mut surplus_count, mut archived_edits) =
            (views.len().saturating_sub(views_to_keep), BTreeSet::new());
        for view in views.iter().filter(|it| Some(**it) != self.current()) {
            let should_delete = surplus_count > 0 && Some(view) != reusable_view;
            surplus_count -= usize::from(should_delete);
            if should_delete
                && phase != CleanupPhase::AfterSwitch
                && uses.iter().any(|it| it.view == *view)
            {
                is_done = false;
                continue;
            }
            let should_check = match phase {
                CleanupPhase::BeforeSwitch | CleanupPhase::NoRoom => {
                    should_delete || Some(view) == reusable_view
                }
                CleanupPhase::AfterSwitch => true,
                CleanupPhase::Background => {
                    should_delete || is_stable || Some(view) == views.iter().rev().nth(1)
                }
            };
            if !should_check {
                continue;
            }
            let archive_result =
                self.archive_edits(*view, Some(tree), next_view.number, &mut archived_edits);
            let result = archive_result.and_then(|record| {
                match record.filter(|_| should_delete && phase != CleanupPhase::AfterSwitch) {
                    Some(record) => self.delete(*view, &record, phase != CleanupPhase::NoRoom),
                    None => Ok(()),
                }
            });
            if self.check_interrupted().is_err() {
                break;
            }
            self.warn_on_error(&format!("the earlier copy {} stays", view.number), result);
        }
        self.report_archived(ArchiveKind::Edited, &archived_edits);
        // While the current release is being published again, a task of the next release may be
        // using its `writable` directories.
        if self.current().is_none_or(|it| it.release != next_view.release) {
            self.warn_on_error(
                "the caches of an earlier release stay",
                self.delete_writable(Some(next_view.release)),
            );
        }
        is_done
    }

    /// Archives the edits in all views, and deletes the views directory. `tree` is the tree of any
    /// release of the service.
    pub(super) fn delete_all(&self, tree: Option<&Path>) -> io::Result<()> {
        let (switch_number, mut archived_edits) = (self.next_number()?, BTreeSet::new());
        [CURRENT, PREVIOUS_VIEW_LINK, NEW, SPARE, NEW_RECORD, LINKING_MARKER]
            .iter()
            .try_for_each(|name| self.views.remove_all(name))?;
        for view in self.list_views()? {
            let archive_result = self.archive_edits(view, tree, switch_number, &mut archived_edits);
            let result = archive_result.and_then(|maybe_record| {
                maybe_record.map_or(Ok(()), |record| self.delete(view, &record, false))
            });
            self.warn_on_error(&format!("the earlier copy {} stays", view.number), result);
        }
        self.report_archived(ArchiveKind::Edited, &archived_edits);
        self.warn_on_error("the caches of an earlier release stay", self.delete_writable(None));
        self.views.remove_all(LOCK)?;
        // Each directory is removed only if it is empty.
        for path in [&self.directory.views, &self.directory.user_data] {
            let parent = DirHandle::open_checked(path.parent().unwrap_or(path))?;
            let _ = fs_step::remove_dir(&parent.join(path.file_name().unwrap_or_default()));
        }
        Ok(())
    }

    /// Hard-links each entry that baton did not create into an `edited-N` archive, and returns the
    /// updated record. Returns `None` if there is no way to tell which entries baton created.
    fn archive_edits(
        &self,
        view: View,
        tree: Option<&Path>,
        switch_number: u64,
        archived_edits: &mut BTreeSet<(PathBuf, PathBuf)>,
    ) -> io::Result<Option<ViewRecord>> {
        let view_root = self.open(view)?;
        let record = self.record(view).map(Arc::unwrap_or_clone);
        // A view needs a record before its deletion, by which it is then recognized as incomplete.
        let mut has_changed = record.is_none();
        let Some(mut record) = record.or_else(|| self.rebuild_record(view, tree?)) else {
            tracing::warn!(
                view = view.name(),
                "an older baton has made this copy, and its release is gone: delete it by hand"
            );
            return Ok(None);
        };
        walk(&view_root, Path::new(""), &mut |entry_path, path, metadata| {
            self.check_interrupted()?;
            if !self.is_deletable(&self.hashes, &record, &path, (entry_path, metadata))? {
                let content = read_content(entry_path)?;
                // If the group's directory was converted to a plain one, it already has the file.
                if self.current().is_some()
                    || !is_same_file(entry_path, &self.directory.path.join(&path))
                {
                    let put = |to: &Path| match fs_step::hard_link(entry_path, to) {
                        // A stable directory may be a mount point.
                        Err(error)
                            if error.kind() == io::ErrorKind::CrossesDevices
                                && metadata.is_file() =>
                        {
                            copy_with_metadata(entry_path, to)
                                .and_then(|()| self.open_user_data()?.sync())
                        }
                        result => result,
                    };
                    archived_edits.insert((
                        self.archive(
                            ArchiveKind::Edited,
                            switch_number,
                            &path,
                            put,
                            Some(entry_path),
                        )?,
                        path.clone(),
                    ));
                }
                record.archived_entries.insert(record_key(&path), content);
                has_changed = true;
            }
            Ok(())
        })?;
        if has_changed {
            self.views.sync()?;
            self.write_record(view, &record)?;
        }
        Ok(Some(record))
    }

    /// Reconstructs the record for a view from an older baton, if its release is still in the
    /// store.
    fn rebuild_record(&self, view: View, tree: &Path) -> Option<ViewRecord> {
        let tree = DirHandle::open(&sibling_tree(tree, view.release)?).ok()?;
        let mut record = ViewRecord::new(view.name(), self.open(view).ok()?.permissions().ok()?);
        let mut add = |entry_path: &Path, path: PathBuf, _: &Metadata| {
            record.other_entries.insert(record_key(&path), read_content(entry_path)?);
            Ok(())
        };
        walk(&tree, Path::new(""), &mut add).ok().map(|()| record)
    }

    fn is_deletable(
        &self,
        hashes: &ContentHasher,
        record: &ViewRecord,
        path: &Path,
        (entry_path, metadata): (&Path, &Metadata),
    ) -> io::Result<bool> {
        let local_dirs = metadata
            .is_symlink()
            .then(|| [self.directory.views.join(LOCAL_FILES), self.directory.path.clone()]);
        let local_links =
            local_dirs.iter().flatten().map(|dir| EntryContent::Link(record_key(&dir.join(path))));
        for content in record.contents(path).chain(local_links) {
            if hashes.matches(entry_path, metadata, &content)? {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Returns whether a view has all files of its release. A deletion may have been interrupted.
    pub(super) fn is_complete(&self, view: View) -> bool {
        let view_root = self.views.join(view.name());
        let has = |(path, _): (&Path, _)| {
            view_root.join(path).symlink_metadata().is_ok() || is_unused_bytecode(&view_root, path)
        };
        self.record(view).is_none_or(|record| record.release_entries().all(has))
    }

    /// Deletes a view. If it `may_be_recycled`, the links that the current view has too become the spare view.
    fn delete(&self, view: View, record: &ViewRecord, may_be_recycled: bool) -> io::Result<()> {
        let is_recycled = may_be_recycled
            && record.release_entries().nth(SPARE_ENTRIES_MIN - 1).is_some()
            && self.views.stat(SPARE).is_err();
        let twin = self.current().filter(|_| is_recycled).and_then(|it| self.open(it).ok());
        let (root, path) = (self.open(view)?, self.views.join(view.name()));
        // An interrupted attempt may have changed any directory.
        let mut unsynced = match self.views.join(view.link_name()).symlink_metadata() {
            Ok(_) => UnsyncedEntries::NONE,
            Err(_) => UnsyncedEntries::Any,
        };
        self.views.remove_all(view.link_name())?;
        self.delete_recorded_entries((&root, twin.as_ref()), Path::new(""), record, &mut unsynced)?;
        if twin.is_some() {
            *self.directory.draft.spare_changes() = unsynced;
            fs_step::rename(&path, &self.views.join(SPARE))?;
        } else {
            fs_step::remove_dir(&path)?;
        }
        self.views.remove_all(view.record_name())
    }

    /// Deletes the entries that baton has made, except for those that the `twin` directory has too.
    fn delete_recorded_entries(
        &self,
        (dir, twin): (&DirHandle, Option<&DirHandle>),
        parent: &Path,
        record: &ViewRecord,
        unsynced: &mut UnsyncedEntries,
    ) -> io::Result<()> {
        let twin_inodes = twin.map(inodes).transpose()?.unwrap_or_default();
        for entry in dir.entries()? {
            self.check_interrupted()?;
            let name = entry.file_name();
            if entry.file_type()?.is_file() && twin_inodes.get(&name) == Some(&entry.ino()) {
                continue;
            }
            let (entry_path, path, metadata) =
                (entry.path(), parent.join(&name), entry.metadata()?);
            if metadata.is_dir() {
                // Any other directory may have an ACL.
                let twin = twin.filter(|_| metadata.mode() & 0o005 == 0o005);
                let twin = twin.and_then(|it| it.open_subdir(name.as_ref()).ok());
                self.delete_recorded_entries(
                    (&dir.open_subdir(name.as_ref())?, twin.as_ref()),
                    &path,
                    record,
                    unsynced,
                )?;
                if twin.is_none() {
                    fs_step::remove_dir(&entry_path)?;
                    unsynced.add([parent.to_owned()]);
                }
                continue;
            }
            unsynced.add([parent.to_owned()]);
            // A cron job may have written the file since the edits were archived, so read it again
            // before removing its last hard link.
            let hashes =
                if metadata.nlink() == 1 { &ContentHasher::default() } else { &self.hashes };
            if self.is_deletable(hashes, record, &path, (&entry_path, &metadata))? {
                match metadata.is_file() {
                    true => self.hashes.cache.unlink(dir, name.as_ref(), || dir.unlink(&name))?,
                    false => dir.unlink(&name)?,
                }
            } else if twin.is_some() {
                return Err(io::ErrorKind::DirectoryNotEmpty.into());
            }
        }
        Ok(())
    }

    /// If a `persist` symlink in the current view was replaced with a file, makes that file the
    /// persistent one. `sed -i` and many editors replace symlinks this way.
    pub(super) fn absorb_replaced_links(&self, switch_number: u64) {
        // Skip databases: the new file would be paired with the old file's journal.
        for persisted_path in
            self.directory.outermost_persist_paths().filter(|it| !database::is_database(it))
        {
            self.warn_on_error(
                &format!("{} cannot stay as it is", persisted_path.display()),
                self.absorb_replaced_link(persisted_path, switch_number),
            );
        }
    }

    fn absorb_replaced_link(&self, persisted_path: &Path, switch_number: u64) -> io::Result<()> {
        let Some(view) = self.current().filter(|_| self.directory.is_link()) else { return Ok(()) };
        let (parent, name) = (
            persisted_path.parent().unwrap_or(persisted_path),
            persisted_path.file_name().unwrap_or_default(),
        );
        let (Ok(served_dir), Ok(local_dir)) =
            (self.open(view)?.open_subdir(parent), self.open_local_files()?.open_subdir(parent))
        else {
            return Ok(());
        };
        let (new_file, old_file) = (served_dir.join(name), local_dir.join(name));
        let is_file = |path: &Path| path.symlink_metadata().is_ok_and(|it| it.is_file());
        // The release may have the file, if the path is new in `persist`.
        let was_link =
            self.record(view).is_none_or(|record| record.release_content(persisted_path).is_none());
        if !was_link || !is_file(&new_file) || !is_file(&old_file) {
            return Ok(());
        }
        if !is_same_file(&new_file, &old_file) {
            // Both files stay reachable at every moment.
            let swap = |to: &Path| {
                fs_step::hard_link(&new_file, to).and_then(|()| fs_step::exchange(to, &old_file))
            };
            let archived_path = self
                .archive(ArchiveKind::Edited, switch_number, persisted_path, swap, None)?
                .join(persisted_path);
            self.note(format!(
                "a file had replaced baton's link at {}, and stays in service. The earlier file is now {}",
                self.directory.path.join(persisted_path).display(),
                archived_path.display()
            ));
        }
        self.views.remove_all(NEW)?;
        fs_step::symlink(
            self.directory.views.join(LOCAL_FILES).join(persisted_path),
            &self.views.join(NEW),
        )?;
        fs_step::replace(&self.views.join(NEW), &new_file)
    }
}

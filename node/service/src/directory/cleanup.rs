//! Cleans up views (copies of releases) that are out of service: archives the files that users
//! wrote into them, and then deletes the oldest views. A view's record lists the entries that baton
//! put there.

use std::collections::BTreeSet;
use std::fs::Metadata;
use std::io;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::time::Duration;

use super::dir_ops::DirHandle;
use super::dir_ops::DirOps as _;
use super::locked::{LOCK, LockedDirectory, NEW_RECORD, Priority, View};
use super::record::{EntryContent, ViewRecord, read_uncached, record_key, walk};
use super::switch::{LINKING_MARKER, VIEWS_KEPT};
use super::user_data::{ArchiveKind, is_same_file};
use super::{CURRENT, GroupDirectory, LOCAL_FILES, NEW, database, fs_step};
use baton_host::nginx::site_rules::PREVIOUS_VIEW_LINK;
use baton_host::store::sibling_tree;

/// Delay before each attempt to delete old views, so that other work can take the lock, and the
/// number of attempts.
const RETRY_DELAY: Duration = Duration::from_millis(100);
const TRIES_MAX: usize = 100;

/// When the cleanup runs, relative to a switch.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum CleanupPhase {
    /// The new view may need an old view's disk space. Checks only views that will be deleted or
    /// may return to service.
    BeforeSwitch,
    /// The new view is live, and an admin is waiting. Edits are archived and reported, but nothing
    /// is deleted.
    AfterSwitch,
    /// Nobody is waiting. Checks only views that will be deleted.
    Background,
}

impl GroupDirectory {
    /// Deletes the oldest views on a background thread. After a crash, the next switch finishes the
    /// work.
    pub(crate) fn delete_old_views_later(&self, tree: &Path) {
        let (directory, tree) = (self.clone(), tree.to_owned());
        std::thread::spawn(move || {
            let is_done = (0..TRIES_MAX).any(|_| {
                std::thread::sleep(RETRY_DELAY);
                directory.delete_old_views(&tree)
            });
            if !is_done {
                tracing::warn!(
                    directory = %directory.path.display(),
                    "the directory is busy, so its oldest copy stays until the next deployment"
                );
            }
        });
    }

    /// Deletes the oldest views. `tree` is the tree of any release of the service. Returns `false`
    /// if other work interrupted it.
    pub(super) fn delete_old_views(&self, tree: &Path) -> bool {
        if self.current_release().is_some()
            && let Ok(locked) = self.lock_with(Priority::Background)
            && let Some(current) = locked.current()
        {
            locked.clean_up(current, tree, CleanupPhase::Background);
            return locked.check_interrupted().is_ok();
        }
        true
    }
}

impl LockedDirectory<'_> {
    /// Archives edits in the views that are out of service, and deletes the oldest views. The
    /// latest view of the `next_view` release is kept, because the new view may need its files. A
    /// failure only adds a note, since it must not block a switch.
    pub(super) fn clean_up(&self, next_view: View, tree: &Path, phase: CleanupPhase) {
        let views_to_keep = VIEWS_KEPT - usize::from(phase == CleanupPhase::BeforeSwitch);
        let views = self.list_views().unwrap_or_default();
        let reusable_view = views.iter().rfind(|it| it.release == next_view.release);
        let (mut surplus_count, mut archived_edits) =
            (views.len().saturating_sub(views_to_keep), BTreeSet::new());
        for view in views.iter().filter(|it| Some(**it) != self.current()) {
            let should_delete = surplus_count > 0 && Some(view) != reusable_view;
            surplus_count -= usize::from(should_delete);
            let should_check = match phase {
                CleanupPhase::BeforeSwitch => should_delete || Some(view) == reusable_view,
                CleanupPhase::AfterSwitch => true,
                CleanupPhase::Background => should_delete,
            };
            if !should_check {
                continue;
            }
            let archive_result =
                self.archive_edits(*view, Some(tree), next_view.number, &mut archived_edits);
            let result = archive_result.and_then(|record| {
                match record.filter(|_| should_delete && phase != CleanupPhase::AfterSwitch) {
                    Some(record) => self.delete(*view, &record),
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
    }

    /// Archives the edits in all views, and deletes the views directory. `tree` is the tree of any
    /// release of the service.
    pub(super) fn delete_all(&self, tree: Option<&Path>) -> io::Result<()> {
        let (switch_number, mut archived_edits) = (self.next_number()?, BTreeSet::new());
        [CURRENT, PREVIOUS_VIEW_LINK, NEW, NEW_RECORD, LINKING_MARKER]
            .iter()
            .try_for_each(|name| self.views.remove_all(name))?;
        for view in self.list_views()? {
            let archive_result = self.archive_edits(view, tree, switch_number, &mut archived_edits);
            let result = archive_result.and_then(|maybe_record| {
                maybe_record.map_or(Ok(()), |record| self.delete(view, &record))
            });
            self.warn_on_error(&format!("the earlier copy {} stays", view.number), result);
        }
        self.report_archived(ArchiveKind::Edited, &archived_edits);
        self.warn_on_error("the caches of an earlier release stay", self.delete_writable(None));
        self.views.remove_all(LOCK)?;
        // Each directory is removed only if it is empty.
        for path in [&self.directory.views, &self.directory.user_data] {
            let _ = fs_step::remove_dir(&self.parent.join(path.file_name().unwrap_or_default()));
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
        let Some(mut record) = self.record(view).or_else(|| self.rebuild_record(view, tree?))
        else {
            tracing::warn!(
                view = view.name(),
                "an older baton has made this copy, and its release is gone: delete it by hand"
            );
            return Ok(None);
        };
        let mut has_changed = false;
        walk(&view_root, Path::new(""), &mut |entry_path, path, metadata| {
            self.check_interrupted()?;
            let content = self.hashes.content_with_metadata(entry_path, metadata)?;
            if !self.is_deletable(&record, &path, &content) {
                // If the group's directory was converted to a plain one, it already has the file.
                if self.current().is_some()
                    || !is_same_file(entry_path, &self.directory.path.join(&path))
                {
                    let put = |to: &Path| fs_step::hard_link(entry_path, to);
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
        let mut add = |entry_path: &Path, path: PathBuf, metadata: &Metadata| {
            record.release_entries.insert(
                record_key(&path),
                self.hashes.content_with_metadata(entry_path, metadata)?,
            );
            Ok(())
        };
        walk(&tree, Path::new(""), &mut add).ok().map(|()| record)
    }

    fn is_deletable(&self, record: &ViewRecord, path: &Path, content: &EntryContent) -> bool {
        let local_dirs = || [self.directory.views.join(LOCAL_FILES), self.directory.path.clone()];
        record.contains(path, content)
            || local_dirs()
                .iter()
                .any(|local_dir| *content == EntryContent::Link(record_key(&local_dir.join(path))))
    }

    /// Returns whether a view has all files of its release. A deletion may have been interrupted.
    pub(super) fn is_complete(&self, view: View) -> bool {
        let view_root = self.views.join(view.name());
        let has = |path: &String| view_root.join(path).symlink_metadata().is_ok();
        self.record(view).is_none_or(|record| record.release_entries.keys().all(has))
    }

    fn delete(&self, view: View, record: &ViewRecord) -> io::Result<()> {
        // Write the record first, so that a partly deleted view is recognized as incomplete.
        if self.record(view).is_none() {
            self.write_record(view, record)?;
        }
        self.delete_recorded_entries(&self.open(view)?, Path::new(""), record)?;
        fs_step::remove_dir(&self.views.join(view.name()))?;
        [view.link_name(), view.record_name()]
            .iter()
            .try_for_each(|name| self.views.remove_all(name))
    }

    fn delete_recorded_entries(
        &self,
        dir: &DirHandle,
        parent: &Path,
        record: &ViewRecord,
    ) -> io::Result<()> {
        for entry in dir.entries()? {
            self.check_interrupted()?;
            let (name, metadata) = (entry.file_name(), entry.metadata()?);
            let (entry_path, path) = (entry.path(), parent.join(&name));
            if metadata.is_dir() {
                self.delete_recorded_entries(&dir.open_subdir(Path::new(&name))?, &path, record)?;
                fs_step::remove_dir(&entry_path)?;
                continue;
            }
            // A cron job may have written the file since the edits were archived, so read it again
            // before removing its last hard link.
            let content = if metadata.nlink() == 1 {
                read_uncached(&entry_path)?
            } else {
                self.hashes.content_with_metadata(&entry_path, &metadata)?
            };
            if self.is_deletable(record, &path, &content) {
                match metadata.is_file() {
                    true => self.hashes.cache.unlink(dir, name.as_ref(), || dir.unlink(&name))?,
                    false => dir.unlink(&name)?,
                }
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
        let was_link = self
            .record(view)
            .is_none_or(|record| !record.release_entries.contains_key(&record_key(persisted_path)));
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

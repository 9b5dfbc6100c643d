//! Views that are out of service: keeps what people have written into them, and then deletes the old ones.

use std::collections::BTreeSet;
use std::fs::Metadata;
use std::io;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::time::Duration;

use super::anchor::Anchor;
use super::anchor::Changes as _;
use super::home::{Reason, is_same_file};
use super::record::{Content, Record, content_of, key, walk};
use super::site::{LOCK, NEW_RECORD, Site, Urgency, View};
use super::switch::{LINKING, VIEWS_KEPT};
use super::{CURRENT, Directory, NEW, OWN, database, step};
use baton_host::nginx::site_rules::FORMER_VIEW;
use baton_host::store::tree_beside;

/// Pause before each try to delete old views, in which other work gets the directory, and the number of tries.
const TRY_AFTER: Duration = Duration::from_millis(100);
const TRIES_MAX: usize = 100;

/// Moment of a switch at which the views are tidied.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Moment {
    /// The new view may need the room of an old one. Only views that go, or may return to service, are looked at.
    Before,
    /// The new view is in service, and a person waits. Edits are kept and named, and nothing is deleted.
    After,
    /// Nobody waits any more. Only views that go are looked at.
    Later,
}

impl Directory {
    /// Deletes the oldest views on a thread of its own. The next switch takes up what a crash leaves.
    pub(crate) fn delete_old_later(&self, tree: &Path) {
        let (directory, tree) = (self.clone(), tree.to_owned());
        std::thread::spawn(move || {
            let has_ended = (0..TRIES_MAX).any(|_| {
                std::thread::sleep(TRY_AFTER);
                directory.delete_old(&tree)
            });
            if !has_ended {
                tracing::warn!(
                    directory = %directory.path.display(),
                    "the directory is busy, so its oldest copy stays until the next deployment"
                );
            }
        });
    }

    /// Deletes the oldest views. `tree` is that of any release of the service. Returns false if it has given way to other work.
    pub(super) fn delete_old(&self, tree: &Path) -> bool {
        if self.shown().is_some()
            && let Ok(site) = self.site_for(Urgency::Background)
            && let Some(current) = site.current()
        {
            site.tidy(current, tree, Moment::Later);
            return site.give_way().is_ok();
        }
        true
    }
}

impl Site<'_> {
    /// Keeps the changes in the views that are out of service, and deletes the oldest ones. The last view of the `next` release
    /// stays, as that may need its files. A failure is only noted: it must not hold up a switch.
    pub(super) fn tidy(&self, next: View, tree: &Path, moment: Moment) {
        let count = VIEWS_KEPT - usize::from(moment == Moment::Before);
        let views = self.list().unwrap_or_default();
        let donor = views.iter().rfind(|it| it.release == next.release);
        let (mut surplus, mut edited) = (views.len().saturating_sub(count), BTreeSet::new());
        for view in views.iter().filter(|it| Some(**it) != self.current()) {
            let goes = surplus > 0 && Some(view) != donor;
            surplus -= usize::from(goes);
            let matters = match moment {
                Moment::Before => goes || Some(view) == donor,
                Moment::After => true,
                Moment::Later => goes,
            };
            if !matters {
                continue;
            }
            let swept = self.sweep(*view, Some(tree), next.number, &mut edited);
            let done =
                swept.and_then(|record| match record.filter(|_| goes && moment != Moment::After) {
                    Some(record) => self.delete(*view, &record),
                    None => Ok(()),
                });
            if self.give_way().is_err() {
                break;
            }
            self.warn(&format!("the earlier copy {} stays", view.number), done);
        }
        self.tell_kept(Reason::Edited, &edited);
        // While the release in service is shown again, a task of the next one may be using its places.
        if self.current().is_none_or(|it| it.release != next.release) {
            self.warn(
                "the caches of an earlier release stay",
                self.delete_writable(Some(next.release)),
            );
        }
    }

    /// Keeps the changes in all views, and deletes them with their directory. `tree` is that of any release of the service.
    pub(super) fn delete_all(&self, tree: Option<&Path>) -> io::Result<()> {
        let (number, mut edited) = (self.next_number()?, BTreeSet::new());
        [CURRENT, FORMER_VIEW, NEW, NEW_RECORD, LINKING]
            .iter()
            .try_for_each(|name| self.views.clear(name))?;
        for view in self.list()? {
            let swept = self.sweep(view, tree, number, &mut edited);
            let done = swept.and_then(|it| it.map_or(Ok(()), |it| self.delete(view, &it)));
            self.warn(&format!("the earlier copy {} stays", view.number), done);
        }
        self.tell_kept(Reason::Edited, &edited);
        self.warn("the caches of an earlier release stay", self.delete_writable(None));
        self.views.clear(LOCK)?;
        // Each of the two goes only if it is empty.
        for path in [&self.directory.views, &self.directory.home] {
            let _ = step::remove_dir(&self.parent.join(path.file_name().unwrap_or_default()));
        }
        Ok(())
    }

    /// Gives each entry of a view that baton has not made a second name in the home. Returns the record with them; `None` if nobody
    /// can tell what baton has made.
    fn sweep(
        &self,
        view: View,
        tree: Option<&Path>,
        number: u64,
        edited: &mut BTreeSet<(PathBuf, PathBuf)>,
    ) -> io::Result<Option<Record>> {
        let top = self.open(view)?;
        let Some(mut record) = self.record(view).or_else(|| self.record_by_release(view, tree?))
        else {
            tracing::warn!(
                view = view.name(),
                "an older baton has made this copy, and its release is gone: delete it by hand"
            );
            return Ok(None);
        };
        let mut has_changed = false;
        walk(&top, Path::new(""), &mut |place, path, found| {
            self.give_way()?;
            let content = self.hashes.of_found(place, found)?;
            if !self.may_go(&record, &path, &content) {
                // A directory that has become a plain one has the file already.
                if self.current().is_some()
                    || !is_same_file(place, &self.directory.path.join(&path))
                {
                    let put = |to: &Path| step::hard_link(place, to);
                    edited.insert((
                        self.keep(Reason::Edited, number, &path, put, Some(place))?,
                        path.clone(),
                    ));
                }
                record.kept.insert(key(&path), content);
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

    /// Returns the record of a view that an older baton has made, if its release is still in the store.
    fn record_by_release(&self, view: View, tree: &Path) -> Option<Record> {
        let tree = Anchor::open(&tree_beside(tree, view.release)?).ok()?;
        let mut record = Record::new(view.name(), self.open(view).ok()?.limits().ok()?);
        let mut add = |place: &Path, path: PathBuf, found: &Metadata| {
            record.made.insert(key(&path), self.hashes.of_found(place, found)?);
            Ok(())
        };
        walk(&tree, Path::new(""), &mut add).ok().map(|()| record)
    }

    fn may_go(&self, record: &Record, path: &Path, content: &Content) -> bool {
        let homes = || [self.directory.views.join(OWN), self.directory.path.clone()];
        record.has(path, content)
            || homes().iter().any(|it| *content == Content::Link(key(&it.join(path))))
    }

    /// Returns whether a view has all files of its release. A deletion may have been interrupted.
    pub(super) fn is_complete(&self, view: View) -> bool {
        let top = self.views.join(view.name());
        let has = |path: &String| top.join(path).symlink_metadata().is_ok();
        self.record(view).is_none_or(|record| record.made.keys().all(has))
    }

    fn delete(&self, view: View, record: &Record) -> io::Result<()> {
        // With a record, the rest of an interrupted deletion is known to be incomplete.
        if self.record(view).is_none() {
            self.write_record(view, record)?;
        }
        self.empty(&self.open(view)?, Path::new(""), record)?;
        step::remove_dir(&self.views.join(view.name()))?;
        [view.link_name(), view.record_name()].iter().try_for_each(|name| self.views.clear(name))
    }

    fn empty(&self, here: &Anchor, parent: &Path, record: &Record) -> io::Result<()> {
        for entry in here.entries()? {
            self.give_way()?;
            let (name, found) = (entry.file_name(), entry.metadata()?);
            let (place, path) = (entry.path(), parent.join(&name));
            if found.is_dir() {
                self.empty(&here.below(Path::new(&name))?, &path, record)?;
                step::remove_dir(&place)?;
                continue;
            }
            // A cron job may have written since the sweep, so the last name of a file goes only after another look.
            let content = if found.nlink() == 1 {
                content_of(&place)?
            } else {
                self.hashes.of_found(&place, &found)?
            };
            if self.may_go(record, &path, &content) {
                match found.is_file() {
                    true => self.hashes.cache.unlink(here, name.as_ref(), || here.unlink(&name))?,
                    false => here.unlink(&name)?,
                }
            }
        }
        Ok(())
    }

    /// Makes each file that has replaced a link of `persist` in the view in service the kept file. `sed -i` and many editors do that.
    pub(super) fn take_in_replaced_links(&self, number: u64) {
        // A database would meet the journal of its predecessor.
        for kept in self.directory.outermost().filter(|it| !database::is_database(it)) {
            self.warn(
                &format!("{} cannot stay as it is", kept.display()),
                self.take_in(kept, number),
            );
        }
    }

    fn take_in(&self, kept: &Path, number: u64) -> io::Result<()> {
        let Some(view) = self.current().filter(|_| self.directory.is_link()) else { return Ok(()) };
        let (parent, name) = (kept.parent().unwrap_or(kept), kept.file_name().unwrap_or_default());
        let (Ok(shown), Ok(own)) = (self.open(view)?.below(parent), self.own()?.below(parent))
        else {
            return Ok(());
        };
        let (new, old) = (shown.join(name), own.join(name));
        let is_file = |path: &Path| path.symlink_metadata().is_ok_and(|it| it.is_file());
        // The release may have the file, if the path is new in `persist`.
        let was_link = self.record(view).is_none_or(|it| !it.made.contains_key(&key(kept)));
        if !was_link || !is_file(&new) || !is_file(&old) {
            return Ok(());
        }
        if !is_same_file(&new, &old) {
            // Both files have a name at every moment.
            let swap =
                |to: &Path| step::hard_link(&new, to).and_then(|()| step::exchange(to, &old));
            let earlier = self.keep(Reason::Edited, number, kept, swap, None)?.join(kept);
            self.note(format!(
                "a file had replaced baton's link at {}, and stays in service. The earlier file is now {}",
                self.directory.path.join(kept).display(),
                earlier.display()
            ));
        }
        self.views.clear(NEW)?;
        step::symlink(self.directory.views.join(OWN).join(kept), &self.views.join(NEW))?;
        step::replace(&self.views.join(NEW), &new)
    }
}

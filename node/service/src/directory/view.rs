//! Copy of a release for the programs of the server.
//!
//! Browsers and PHP's opcache judge a file by its time. So a file that differs from the one in service is newer than that one, also
//! in a rollback, and every other file keeps its time.

use std::fs::{self, File, Metadata, Permissions};
use std::io::{self, Read as _};
use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _, fchown};
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

use baton_base::collect::CollectTree as _;
use baton_base::id::ReleaseId;
use rustix::fs::{Mode, OFlags, open, statvfs};

use super::anchor::Anchor;
use super::anchor::Changes as _;
use super::copy::Copied;
use super::record::{Content, Record, key, walk};
use super::site::{Site, View};
use super::{Linking, NEW, OWN, step, writable};
use baton_files::access::Access;

/// Least room that a view is expected to need. It also has a record, and may have the static files of other releases.
const ROOM_BYTES_MIN: u64 = 256 * 1024 * 1024;

impl Site<'_> {
    /// Makes a view of the files in `tree`, and syncs it. After a failure, nothing of it takes room.
    pub(super) fn make_view(&self, view: View, tree: &Path, linking: Linking) -> io::Result<()> {
        self.take_up_draft(view.release)?;
        let made = self.fill(view, tree, linking);
        if made.is_err() {
            self.warn("a part of a copy stays", self.views.clear(NEW));
        }
        made
    }

    /// Opens the files that the directory shows.
    pub(super) fn served(&self) -> io::Result<Anchor> {
        self.current().map_or_else(|| self.own(), |it| self.open(it))
    }

    /// Returns the paths of `writable` for which a view has links. A process has them mounted instead.
    pub(super) fn linked_writable(&self, release: ReleaseId, linking: Linking) -> Vec<PathBuf> {
        if linking == Linking::Whole { self.writable_paths(release) } else { Vec::new() }
    }

    fn fill(&self, view: View, tree: &Path, linking: Linking) -> io::Result<()> {
        let (directory, served, top) = (self.directory, self.served()?, self.views.join(NEW));
        let limits = match directory.is_link() && self.current().is_some() {
            true => served.limits()?,
            false => self.own()?.limits()?.read_only(),
        };
        let Copied { directories, made } =
            self.copy_release(view.release, tree, linking, &|| false)?;
        let mut record =
            Record { made: made.into_iter().collect_map(), ..Record::new(view.name(), limits) };
        let own = match linking {
            Linking::Whole => directory.views.join(OWN),
            Linking::Entries => directory.path.clone(),
        };
        let new = Anchor::open(&top)?;
        for kept in directory.outermost() {
            let parent = new.descend(kept.parent().unwrap_or(kept))?;
            step::symlink(own.join(kept), &parent.join(kept.file_name().unwrap_or_default()))?;
        }
        for path in &self.linked_writable(view.release, linking) {
            let place = writable::place(&directory.writable_home(view.release), path);
            let parent = new.descend(path.parent().unwrap_or(path))?;
            step::symlink(&place, &parent.join(path.file_name().unwrap_or_default()))?;
            record.made.insert(key(path), Content::Link(key(&place)));
        }
        if self.current().is_none() {
            let added = self.add_earlier_assets(&served, &new, &mut record);
            self.warn("open pages may lack their static files", added);
        }
        for (path, limits) in directories.iter().rev() {
            // The top is still closed, so nobody can have put a link on the way.
            Anchor::open(&top.join(path))?.set_limits(*limits)?;
        }
        new.set_limits(limits)?;
        // Without its record, a view would be one that an older baton has made.
        self.write_record(view, &record)?;
        self.views.clear(view.link_name())?;
        step::symlink(view.name(), &self.views.join(view.link_name()))?;
        new.sync()?;
        step::rename(&top, &self.views.join(view.name()))
    }

    /// Returns whether the disk surely has room for a further view, with as much left for the service.
    pub(super) fn has_room(&self) -> bool {
        let both = self.directory.manifest.as_ref().zip(statvfs(self.views.path()).ok());
        both.is_some_and(|(manifest, disk)| {
            let entries = manifest.entries().len() as u64;
            let bytes = manifest.size_bytes().saturating_add(entries * disk.f_frsize);
            disk.f_bavail.saturating_mul(disk.f_frsize) / 2 > bytes.max(ROOM_BYTES_MIN)
                && (disk.f_files == 0 || disk.f_favail / 2 > entries)
        })
    }

    /// Gives the first view the static files that the directory had before baton, and that the release lacks. A directory that
    /// its mode or an `.htaccess` closes stays out, because its copy would be open.
    fn add_earlier_assets(
        &self,
        served: &Anchor,
        new: &Anchor,
        record: &mut Record,
    ) -> io::Result<()> {
        for top in &self.directory.assets {
            let Ok(earlier) = served.below(top) else { continue };
            walk(&earlier, top, &mut |place, path, found| {
                let is_closed = |it: &Path| {
                    let is_open = |it: Anchor| {
                        it.limits().is_ok_and(|it| it.mode & 0o005 == 0o005)
                            && it.join(".htaccess").symlink_metadata().is_err()
                    };
                    !served.below(it).is_ok_and(is_open)
                };
                let is_guarded = path.ancestors().skip(1).take_while(|it| it != top).any(is_closed);
                if is_guarded || !path.strip_prefix(top).is_ok_and(is_static) || !found.is_file() {
                    return Ok(());
                }
                // The release has something else on the way, or the path is one of `persist`.
                let Ok(parent) = new.make_below(path.parent().unwrap_or(top)) else {
                    return Ok(());
                };
                let to = parent.join(path.file_name().unwrap_or_default());
                if to.symlink_metadata().is_err() {
                    copy_as_it_is(place, &to).inspect_err(|_| _ = fs::remove_file(&to))?;
                    record.made.insert(key(&path), self.hashes.of(&to)?);
                }
                Ok(())
            })?;
        }
        Ok(())
    }

    /// Gives a file the time of the `served` one if that has the same content, and otherwise a later time.
    pub(super) fn date(
        &self,
        (file, found): (&Path, &Metadata),
        content: &Content,
        served: Option<PathBuf>,
    ) -> io::Result<()> {
        let served = served.and_then(|path| {
            let entry = path.symlink_metadata().ok()?;
            let is_same = (entry.dev(), entry.ino()) == (found.dev(), found.ino())
                || self.hashes.of_found(&path, &entry).is_ok_and(|it| it == *content);
            let shown = if entry.is_symlink() { path.metadata().ok()? } else { entry };
            Some((shown.modified().ok()?, is_same))
        });
        let now = SystemTime::now();
        let time = match served {
            Some((time, true)) => time,
            // HTTP counts whole seconds.
            Some((time, false)) => {
                time.checked_add(Duration::from_secs(1)).map_or(now, |it| it.max(now))
            }
            None => now,
        };
        if found.modified()? == time {
            return Ok(());
        }
        let flags = OFlags::NOFOLLOW | OFlags::NONBLOCK | OFlags::CLOEXEC;
        File::from(open(file, flags, Mode::empty())?).set_modified(time)
    }

    /// Gives the files of an earlier view the times that a new copy would have.
    pub(super) fn redate(&self, view: View) -> io::Result<()> {
        let Some(served) = self.current().filter(|it| *it != view) else { return Ok(()) };
        let served = self.open(served)?;
        walk(&self.open(view)?, Path::new(""), &mut |place, path, found| {
            let content @ Content::File(_) = self.hashes.of_found(place, found)? else {
                return Ok(());
            };
            let parent = served.below(path.parent().unwrap_or(&path)).ok();
            let name = path.file_name().unwrap_or_default();
            self.date((place, found), &content, parent.as_ref().map(|it| it.join(name)))
        })
    }
}

/// Copies a file with its owner, mode and time. That owner could put a link in its place at any moment.
fn copy_as_it_is(from: &Path, to: &Path) -> io::Result<()> {
    step::take()?;
    let flags = OFlags::NOFOLLOW | OFlags::NONBLOCK | OFlags::CLOEXEC;
    let (mut from, mut to) =
        (File::from(open(from, flags, Mode::empty())?), Access::Private.new_file(to)?);
    let found = from.metadata()?;
    io::copy(&mut (&mut from).take(found.len()), &mut to)?;
    fchown(&to, Some(found.uid()), Some(found.gid()))?;
    to.set_permissions(Permissions::from_mode(found.mode() & 0o555))?;
    to.set_modified(found.modified()?)
}

/// Returns whether a web server sends such a file as it is: its name is neither hidden nor that of a script.
fn is_static(path: &Path) -> bool {
    const SCRIPTS: [&str; 5] = ["php", "phtml", "phar", "cgi", "shtml"];
    path.to_str().is_some_and(|path| {
        let is_script = |part: &str| SCRIPTS.contains(&part.trim_end_matches(char::is_numeric));
        let path = path.to_ascii_lowercase();
        !path.split('/').any(|name| name.starts_with('.') || name.split('.').skip(1).any(is_script))
    })
}

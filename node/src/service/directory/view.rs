//! Copy of a release for the programs of the server.
//!
//! Browsers and PHP's opcache judge a file by its time. So a file that differs from the one in service is newer than that one, also
//! in a rollback, and every other file keeps its time. A file that an earlier view has is a hard link to it, and takes no room.

use std::fs::{self, File, Metadata, Permissions};
use std::io::{self, Read as _};
use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _, fchown, lchown};
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

use rustix::fs::{Mode, OFlags, open, statvfs};

use super::anchor::{Anchor, Limits};
use super::record::{Content, Record, key, walk};
use super::site::{Site, View};
use super::{Linking, NEW, OWN, step, writable};
use crate::store::SERVICE_FILE;

/// Least room that a view is expected to need. It also has a record, and may have the static files of other releases.
const ROOM_BYTES_MIN: u64 = 256 * 1024 * 1024;

impl Site<'_> {
    /// Makes a view of the files in `tree`, and syncs it. After a failure, nothing of it takes room.
    pub(super) fn make_view(&self, view: View, tree: &Path, linking: Linking) -> io::Result<()> {
        self.views.clear(NEW)?;
        let made = self.fill(view, tree, linking);
        if made.is_err() {
            self.warn("a part of a copy stays", self.views.clear(NEW));
        }
        made
    }

    fn fill(&self, view: View, tree: &Path, linking: Linking) -> io::Result<()> {
        let directory = self.directory;
        let served = self.current().map_or_else(|| self.own(), |it| self.open(it))?;
        let limits = match directory.is_link() && self.current().is_some() {
            true => served.limits()?,
            false => self.own()?.limits()?.read_only(),
        };
        // The view in service comes first, because its files have the right time already.
        let mut earlier = self.list()?;
        earlier.sort_by_key(|it| Some(*it) == self.current());
        let earlier: Vec<_> = earlier
            .into_iter()
            .rev()
            .filter_map(|it| Some((self.open(it).ok()?, self.record(it))))
            .collect();
        let top = self.views.join(NEW);
        // Other users can reach nothing in here before the top gets its limits, so plain paths are safe.
        step::create_dir(&top, 0o700)?;
        let mut record = Record::new(view.name(), limits);
        let writable =
            if linking == Linking::Whole { self.writable_paths(view.release) } else { Vec::new() };
        let mut directories = vec![(PathBuf::new(), limits)];
        let mut next = 0;
        while let Some((parent, _)) = directories.get(next).cloned() {
            next += 1;
            let served = served.below(&parent).ok();
            let earlier =
                earlier.iter().filter_map(|(it, made)| Some((it.below(&parent).ok()?, made)));
            let earlier: Vec<_> = earlier.collect();
            for entry in fs::read_dir(tree.join(&parent))? {
                let entry = entry?;
                let (name, found) = (entry.file_name(), entry.metadata()?);
                let (path, to) = (parent.join(&name), top.join(&parent).join(&name));
                if path == Path::new(SERVICE_FILE)
                    || directory.persist.contains(&path)
                    || writable.contains(&path)
                {
                    continue;
                }
                if found.is_dir() {
                    step::create_dir(&to, 0o700)?;
                    directories.push((path, Limits::of(&found).read_only()));
                    continue;
                }
                let content = match self.listed_content(&path, &found) {
                    Some(content) => content,
                    None => self.hashes.of_found(&entry.path(), &found)?,
                };
                if found.is_symlink() {
                    step::symlink(fs::read_link(entry.path())?, &to)?;
                } else {
                    // A person's edit may equal the release. It must not share its inode with a view that can be written again.
                    let is_made = |it: &Record| it.made.get(&key(&path)) == Some(&content);
                    let donors = earlier.iter().filter(|(_, it)| it.as_ref().is_none_or(is_made));
                    let donors = donors.map(|(it, _)| it.join(&name));
                    let added = self.add_file((&entry.path(), &found), &content, donors, &to)?;
                    self.date((&to, &added), &content, served.as_ref().map(|it| it.join(&name)))?;
                }
                record.made.insert(key(&path), content);
            }
        }
        let own = match linking {
            Linking::Whole => directory.views.join(OWN),
            Linking::Entries => directory.path.clone(),
        };
        let new = Anchor::open(&top)?;
        for kept in directory.outermost() {
            let parent = new.descend(kept.parent().unwrap_or(kept))?;
            step::symlink(own.join(kept), &parent.join(kept.file_name().unwrap_or_default()))?;
        }
        for path in &writable {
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
            new.below(path)?.set_limits(*limits)?;
        }
        // Without its record, a view would be one that an older baton has made.
        self.write_record(view, &record)?;
        self.views.clear(view.link_name())?;
        step::symlink(view.name(), &self.views.join(view.link_name()))?;
        new.sync()?;
        step::rename(&top, &self.views.join(view.name()))
    }

    /// Returns the content of a small file of the release by its manifest: the hash of its only chunk is that of the file.
    fn listed_content(&self, path: &Path, found: &Metadata) -> Option<Content> {
        let entry = self.directory.manifest.as_ref()?.get(path.to_str()?)?;
        let [chunk] = entry.kind.chunks() else { return None };
        let hash = || blake3::Hash::from_bytes(chunk.hash.0).to_string();
        (found.is_file() && found.len() == u64::from(chunk.len)).then(|| Content::File(hash()))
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

    /// Links or copies a file of the release, and returns the facts of the new entry.
    fn add_file(
        &self,
        (from, found): (&Path, &Metadata),
        content: &Content,
        donors: impl Iterator<Item = PathBuf>,
        to: &Path,
    ) -> io::Result<Metadata> {
        let facts = |it: &Metadata| (it.uid(), it.mode(), it.len());
        for donor in
            donors.filter(|it| it.symlink_metadata().is_ok_and(|it| facts(&it) == facts(found)))
        {
            // The link is examined and not its source, which the owner of the view could replace in between.
            if step::hard_link(&donor, to).is_ok() {
                let linked = to.symlink_metadata()?;
                if facts(&linked) == facts(found) && self.hashes.of_found(to, &linked)? == *content
                {
                    return Ok(linked);
                }
                step::remove_file(to)?;
            }
        }
        step::copy(from, to)?;
        lchown(to, Some(found.uid()), Some(found.gid()))?;
        to.symlink_metadata()
    }

    /// Gives a file the time of the `served` one if that has the same content, and otherwise a later time.
    fn date(
        &self,
        (file, found): (&Path, &Metadata),
        content: &Content,
        served: Option<PathBuf>,
    ) -> io::Result<()> {
        let served = served.and_then(|path| {
            let entry = path.symlink_metadata().ok()?;
            let is_same = self.hashes.of_found(&path, &entry).is_ok_and(|it| it == *content);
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
    let (mut from, mut to) = (File::from(open(from, flags, Mode::empty())?), File::create_new(to)?);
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

//! Copy of a release for the programs of the server.
//!
//! Browsers and PHP's opcache judge a file by its time. So a file that differs from the one in service is newer than that one, also
//! in a rollback, and every other file keeps its time. A file that an earlier view has is a hard link to it, and takes no room.

use std::fs::{self, File, Metadata};
use std::io;
use std::os::unix::fs::{MetadataExt as _, lchown};
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

use rustix::fs::{Mode, OFlags, open};

use super::anchor::{Anchor, Limits};
use super::record::{Content, Record, key, walk};
use super::site::{Site, View};
use super::{Linking, NEW, OWN, step};
use crate::store::SERVICE_FILE;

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
        let earlier = self.current().into_iter().chain(self.list()?.into_iter().rev());
        let earlier: Vec<_> =
            earlier.filter_map(|it| Some((self.open(it).ok()?, self.record(it)))).collect();
        let top = self.views.join(NEW);
        // Other users can reach nothing in here before the top gets its limits, so plain paths are safe.
        step::create_dir(&top, 0o700)?;
        let mut record = Record::new(view.name(), limits);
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
                if path == Path::new(SERVICE_FILE) || directory.persist.contains(&path) {
                    continue;
                }
                if found.is_dir() {
                    step::create_dir(&to, 0o700)?;
                    directories.push((path, Limits::of(&found).read_only()));
                    continue;
                }
                let content = self.hashes.of(&entry.path())?;
                if found.is_symlink() {
                    step::symlink(fs::read_link(entry.path())?, &to)?;
                } else {
                    // A person's edit may equal the release. It must not share its inode with a view that can be written again.
                    let is_made = |it: &Record| it.made.get(&key(&path)) == Some(&content);
                    let donors = earlier.iter().filter(|(_, it)| it.as_ref().is_none_or(is_made));
                    let donors = donors.map(|(it, _)| it.join(&name));
                    self.add_file((&entry.path(), &found), &content, donors, &to)?;
                    self.date(&to, &content, served.as_ref().map(|it| it.join(&name)))?;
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

    fn add_file(
        &self,
        (from, found): (&Path, &Metadata),
        content: &Content,
        donors: impl Iterator<Item = PathBuf>,
        to: &Path,
    ) -> io::Result<()> {
        let facts = |it: &Metadata| (it.uid(), it.mode(), it.len());
        for donor in
            donors.filter(|it| it.symlink_metadata().is_ok_and(|it| facts(&it) == facts(found)))
        {
            // The link is examined and not its source, which the owner of the view could replace in between.
            if step::hard_link(&donor, to).is_ok() {
                let linked = to.symlink_metadata()?;
                if facts(&linked) == facts(found) && self.hashes.of(to)? == *content {
                    return Ok(());
                }
                step::remove_file(to)?;
            }
        }
        step::copy(from, to)?;
        lchown(to, Some(found.uid()), Some(found.gid()))
    }

    /// Gives a file the time of the `served` one if that has the same content, and otherwise a later time.
    fn date(&self, file: &Path, content: &Content, served: Option<PathBuf>) -> io::Result<()> {
        let served = served.and_then(|it| Some((it.metadata().ok()?.modified().ok()?, it)));
        let now = SystemTime::now();
        let time = match served {
            Some((time, path)) if self.hashes.of(&path).is_ok_and(|it| it == *content) => time,
            // HTTP counts whole seconds.
            Some((time, _)) => {
                time.checked_add(Duration::from_secs(1)).map_or(now, |it| it.max(now))
            }
            None => now,
        };
        if file.symlink_metadata()?.modified()? == time {
            return Ok(());
        }
        let flags = OFlags::NOFOLLOW | OFlags::NONBLOCK | OFlags::CLOEXEC;
        File::from(open(file, flags, Mode::empty())?).set_modified(time)
    }

    /// Gives the files of an earlier view the times that a new copy would have.
    pub(super) fn redate(&self, view: View) -> io::Result<()> {
        let Some(served) = self.current().filter(|it| *it != view) else { return Ok(()) };
        let served = self.open(served)?;
        walk(&self.open(view)?, Path::new(""), &mut |place, path| {
            let content @ Content::File(_) = self.hashes.of(place)? else { return Ok(()) };
            let parent = served.below(path.parent().unwrap_or(&path)).ok();
            let name = path.file_name().unwrap_or_default();
            self.date(place, &content, parent.as_ref().map(|it| it.join(name)))
        })
    }
}

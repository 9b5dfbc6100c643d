//! Entries of a release on their way into a new view. A file that an earlier view has is a hard link to it, and takes no room.

use std::cell::OnceCell;
use std::ffi::OsString;
use std::fs::{self, DirEntry, Metadata};
use std::io;
use std::os::unix::fs::{MetadataExt as _, lchown};
use std::path::{Path, PathBuf};
use std::sync::OnceLock;

use baton_base::collect::CollectTree as _;
use baton_base::id::ReleaseId;

use super::anchor::Changes as _;
use super::anchor::{Anchor, Limits};
use super::record::{Content, Record, key};
use super::site::{Site, View};
use super::{Linking, NEW, step};
use baton_files::parallel;
use baton_files::runnable::SERVICE_FILE;

/// Entries of a release from which on several threads copy its directories.
pub(super) const PARALLEL_FROM_ENTRIES: usize = 1000;

/// Entries that were put into the new view.
#[derive(Default)]
pub(super) struct Copied {
    /// Directories below the top, each before its content, with the limits that they are to get.
    pub directories: Vec<(PathBuf, Limits)>,
    /// All other entries, by their keys in a record.
    pub made: Vec<(String, Content)>,
}

/// Earlier view, whose files may be linked.
struct Donor {
    view: View,
    top: Anchor,
    /// Record of the view. It is read when it is first needed, because for 100,000 files it has 10 MB.
    record: OnceLock<Option<Record>>,
}

/// Work on one new view.
struct Copying<'a> {
    site: &'a Site<'a>,
    tree: &'a Path,
    /// Files that the directory shows now.
    served: Anchor,
    /// Record of these files, if they are a view.
    served_record: Option<Record>,
    /// Earlier views, the best first.
    donors: Vec<Donor>,
    /// Paths of the release that stay out.
    left_out: Vec<PathBuf>,
    /// Top of the new view. Other users can reach nothing in it before it gets its limits, so plain paths are safe.
    top: PathBuf,
    gives_way: &'a (dyn Fn() -> bool + Sync),
}

/// Directory of the new view, with the same one in the other views. Those are opened when they are first needed.
struct Folder<'a> {
    new: Anchor,
    path: &'a Path,
    served: Option<Anchor>,
    donors: Vec<(&'a Donor, OnceCell<Option<Anchor>>)>,
}

/// Entry of the release.
struct Original {
    entry: DirEntry,
    name: OsString,
    /// Path within the release.
    path: PathBuf,
    facts: Metadata,
    /// Whether the new view has an entry of this name already.
    is_drafted: bool,
}

impl Site<'_> {
    /// Gives the view `new` the entries of a release, and no others. Keeps those that it has already. Once `gives_way` is true,
    /// it leaves the rest undone.
    pub(super) fn copy_release(
        &self,
        release: ReleaseId,
        tree: &Path,
        linking: Linking,
        gives_way: &(dyn Fn() -> bool + Sync),
    ) -> io::Result<Copied> {
        // The view in service comes first, because its files have the right time already.
        let (mut earlier, current) = (self.list()?, self.current());
        earlier.sort_by_key(|it| Some(*it) == current);
        let donor =
            |view| Some(Donor { view, top: self.open(view).ok()?, record: OnceLock::new() });
        let kept = self.directory.persist.iter().cloned();
        let copying = Copying {
            site: self,
            tree,
            served: self.served()?,
            served_record: current.and_then(|it| self.record(it)),
            donors: earlier.into_iter().rev().filter_map(donor).collect(),
            left_out: kept
                .chain(self.linked_writable(release, linking))
                .chain([SERVICE_FILE.into()])
                .collect(),
            top: self.views.join(NEW),
            gives_way,
        };
        if !copying.top.exists() {
            step::create_dir(&copying.top, 0o700)?;
        }
        let is_large = self
            .directory
            .manifest
            .as_ref()
            .is_some_and(|it| it.entries().len() >= PARALLEL_FROM_ENTRIES);
        let (mut all, mut level) = (Copied::default(), vec![PathBuf::new()]);
        while !level.is_empty() {
            let copy = |path: &PathBuf| copying.copy_folder(path);
            let folders = match is_large {
                true => parallel::map_items(&level, copy)?,
                false => level.iter().map(copy).collect::<io::Result<_>>()?,
            };
            level.clear();
            for folder in folders {
                level.extend(folder.directories.iter().map(|(path, _)| path.clone()));
                all.directories.extend(folder.directories);
                all.made.extend(folder.made);
            }
        }
        Ok(all)
    }
}

impl Copying<'_> {
    /// Copies the entries of one directory, without their content.
    fn copy_folder(&self, path: &Path) -> io::Result<Copied> {
        let donors = self.donors.iter().map(|it| (it, OnceCell::new())).collect();
        let new = Anchor::open(&self.top.join(path))?;
        let (mut drafted, mut copied) = (new.names()?.collect_set(), Copied::default());
        let folder = Folder { new, path, served: self.served.below(path).ok(), donors };
        for entry in fs::read_dir(self.tree.join(path))? {
            if (self.gives_way)() {
                return Ok(Copied::default());
            }
            let entry = entry?;
            let (name, facts) = (entry.file_name(), entry.metadata()?);
            let path = path.join(&name);
            if !self.left_out.contains(&path) {
                let is_drafted = drafted.remove(&name);
                let original = Original { entry, name, path, facts, is_drafted };
                self.copy_entry(&folder, original, &mut copied)?;
            }
        }
        drafted.iter().try_for_each(|name| folder.new.clear(name))?;
        Ok(copied)
    }

    fn copy_entry(
        &self,
        folder: &Folder<'_>,
        original: Original,
        copied: &mut Copied,
    ) -> io::Result<()> {
        let place = || folder.new.join(&original.name);
        if original.facts.is_dir() {
            if self.keep_drafted(folder, &original, None)?.is_none() {
                step::create_dir(&place(), 0o700)?;
            }
            copied.directories.push((original.path, Limits::of(&original.facts).read_only()));
            return Ok(());
        }
        let content = self.content(&original)?;
        let date = |added: Metadata| {
            let served = folder.served.as_ref().map(|it| it.join(&original.name));
            self.site.date((&place(), &added), &content, served)
        };
        match (self.keep_drafted(folder, &original, Some(&content))?, original.facts.is_symlink()) {
            (Some(_), true) => {}
            (None, true) => step::symlink(fs::read_link(original.entry.path())?, &place())?,
            (Some(drafted), false) => date(drafted)?,
            (None, false) if self.link_served(folder, &original, &content)? => {}
            (None, false) => date(self.add_file(folder, &original, &content)?)?,
        }
        copied.made.push((key(&original.path), content));
        Ok(())
    }

    /// Returns the facts of the entry that the draft has for an original, if it is still right. Removes a wrong one.
    fn keep_drafted(
        &self,
        folder: &Folder<'_>,
        original: &Original,
        content: Option<&Content>,
    ) -> io::Result<Option<Metadata>> {
        if !original.is_drafted {
            return Ok(None);
        }
        let kept = self.matching(&folder.new.join(&original.name), &original.facts, content)?;
        if kept.is_none() {
            folder.new.clear(&original.name)?;
        }
        Ok(kept)
    }

    /// Returns the content of an entry of the release. For a small file, the hash of its only chunk tells it.
    fn content(&self, Original { entry, path, facts, .. }: &Original) -> io::Result<Content> {
        let manifest = self.site.directory.manifest.as_ref();
        match manifest.and_then(|it| it.get(path.to_str()?)).map(|it| it.kind.chunks()) {
            Some([chunk]) if facts.is_file() && facts.len() == u64::from(chunk.len) => {
                Ok(Content::File(chunk.hash.0.into()))
            }
            Some(chunks @ [_, _, ..]) if facts.is_file() => {
                self.site.directory.draft.whole_hashes().of(chunks, &entry.path())
            }
            _ => self.site.hashes.of_found(&entry.path(), facts),
        }
    }

    /// Returns the facts of the entry at `place`, if it equals the `original` in the release. A directory has no `content`.
    fn matching(
        &self,
        place: &Path,
        original: &Metadata,
        content: Option<&Content>,
    ) -> io::Result<Option<Metadata>> {
        let found = place.symlink_metadata()?;
        let is_same = match content {
            Some(content) => {
                facts(&found) == facts(original)
                    && self.site.hashes.of_found(place, &found)? == *content
            }
            None => found.is_dir(),
        };
        Ok(is_same.then_some(found))
    }

    /// Links the file that is in service at the path of an original, if it equals that. It then has the right time, too.
    /// Unchanged files take this way, which spares them the search of [`Self::add_file`].
    fn link_served(
        &self,
        folder: &Folder<'_>,
        original: &Original,
        content: &Content,
    ) -> io::Result<bool> {
        let (Folder { new, served, .. }, Original { name, path, .. }) = (folder, original);
        let Some(served) = served else { return Ok(false) };
        let is_made = self.served_record.as_ref().is_some_and(|it| it.has_made(path, content));
        let mut is_linked = false;
        if is_made {
            let link = || new.link_from(served, name).map(|()| is_linked = true);
            let _ = self.site.hashes.cache.link(served, name.as_ref(), link);
        }
        if !is_linked {
            return Ok(false);
        }
        // The link is examined and not its source, which the owner of the view could replace in between.
        let is_same = new.open_file(name).and_then(|file| {
            let found = file.metadata()?;
            Ok(facts(&found) == facts(&original.facts)
                && self.site.hashes.of_open(file, &found)? == *content)
        });
        match is_same {
            Ok(true) => Ok(true),
            _ => new.unlink(name).map(|()| false),
        }
    }

    /// Links or copies a file of the release, and returns the facts of the new entry.
    fn add_file(
        &self,
        folder: &Folder<'_>,
        original: &Original,
        content: &Content,
    ) -> io::Result<Metadata> {
        let (found, to) = (&original.facts, &folder.new.join(&original.name));
        for donor in self.donors_of(folder, original, content) {
            // The donor may have been replaced since the look at it.
            if step::hard_link(&donor, to).is_ok() {
                match self.matching(to, found, Some(content))? {
                    Some(linked) => return Ok(linked),
                    None => step::remove_file(to)?,
                }
            }
        }
        step::copy(&original.entry.path(), to)?;
        lchown(to, Some(found.uid()), Some(found.gid()))?;
        to.symlink_metadata()
    }

    /// Returns the files of earlier views that have this content.
    fn donors_of(
        &self,
        folder: &Folder<'_>,
        Original { name, path, facts, .. }: &Original,
        content: &Content,
    ) -> impl Iterator<Item = PathBuf> {
        folder.donors.iter().filter_map(move |(donor, opened)| {
            let place =
                opened.get_or_init(|| donor.top.below(folder.path).ok()).as_ref()?.join(name);
            self.matching(&place, facts, Some(content)).ok()??;
            // A person's edit may equal the release. It must not share its inode with a view that can be written again.
            let record = donor.record.get_or_init(|| self.site.record(donor.view));
            record.as_ref().is_none_or(|it| it.has_made(path, content)).then_some(place)
        })
    }
}

/// Returns what a copy has in common with its original, besides the content.
fn facts(entry: &Metadata) -> (u32, u32, u64) {
    (entry.uid(), entry.mode(), entry.len())
}

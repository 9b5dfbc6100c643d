//! The group's `directory`, at which every program of the server sees the release in service: nginx, cron and a shell.
//!
//! They see a *view*: a copy of the release without its `baton.toml`, with links in the places of `persist`. For `/srv/shop`:
//!
//! ```text
//! /srv/.shop.baton/7-<release>/   a view; the number grows with each switch
//! /srv/.shop.baton/current        link to the view in service, replaced in one step
//! /srv/.shop.baton/own/           what /srv/shop was, while that is a link
//! /srv/.shop.baton/before-7/      files that were in the place of a link
//! ```
//!
//! * `view`: makes the copy; `entries`: links in the directory of a process; [`persist`]: files that belong to the server
//! * `adopted`: the first view of an adopted service, and the way back to plain files; `removal`: the way back for a removed group
//! * `anchor`: directories that other users cannot swap while root writes into them

mod adopted;
mod anchor;
mod entries;
pub mod persist;
mod removal;
#[cfg(test)]
mod tests;
mod view;

use std::fs;
use std::io;
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};

use baton_protocol::id::ReleaseId;
use rustix::fs::{CWD, RenameFlags, renameat_with};

use anchor::Anchor;

const CURRENT: &str = "current";
const OWN: &str = "own";

/// Name under which a link or a view is made, before it gets its place.
const NEW: &str = "new";

/// Views that stay on the disk. A long request or a cron job may still read an earlier one.
const VIEWS_KEPT: usize = 4;

/// Way from the directory to the view in service.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Linking {
    /// The directory is a link. Its real path then differs for each release, by which PHP's caches tell them apart.
    Whole,
    /// Each entry of the directory is a link. The directory stays a place at which a process can mount its own release.
    Entries,
}

/// Directory of a group on this server. All functions block.
#[derive(Clone, Debug)]
pub(crate) struct Directory {
    path: PathBuf,
    /// Directory of the views, beside `path`, because a rename cannot leave its file system.
    views: PathBuf,
    persist: Vec<PathBuf>,
}

impl Directory {
    pub(crate) fn new(path: &Path, persist: &[PathBuf]) -> Self {
        let name = path.file_name().unwrap_or_default().to_string_lossy();
        let views = path.with_file_name(format!(".{name}.baton"));
        Self { path: path.to_owned(), views, persist: persist.to_vec() }
    }

    /// Returns whether baton shows releases here, or is about to.
    pub(crate) fn has_views(&self) -> bool {
        self.views.exists()
    }

    /// Returns whether the directory is a link to the view in service.
    pub(crate) fn is_link(&self) -> bool {
        self.leads_to_view(&self.path)
    }

    /// Returns whether `link` is one of the links that baton has made in the directory.
    pub(crate) fn leads_to_view(&self, link: &Path) -> bool {
        fs::read_link(link).is_ok_and(|target| target.starts_with(&self.views))
    }

    /// Returns the directory with the server's own files.
    pub(crate) fn own(&self) -> PathBuf {
        let aside = self.views.join(OWN);
        let is_link_deleted = self.path.symlink_metadata().is_err() && aside.exists();
        if self.is_link() || is_link_deleted { aside } else { self.path.clone() }
    }

    /// Returns the release of the view in service.
    pub(crate) fn shown(&self) -> Option<ReleaseId> {
        let view = fs::read_link(self.views.join(CURRENT)).ok()?;
        view.to_str()?.split_once('-')?.1.parse().ok()
    }

    /// Makes the directory of the views, unless it exists.
    pub(crate) fn claim(&self) -> io::Result<()> {
        Anchor::own(&self.views).map(drop)
    }

    /// Shows the files in `tree`, durably and in one step. Every call makes a new view.
    pub(crate) fn show(&self, release: ReleaseId, tree: &Path, linking: Linking) -> io::Result<()> {
        let views = Anchor::own(&self.views)?;
        self.restore(&views)?;
        let mut earlier = numbered(&views)?;
        let number = earlier.last().map_or(1, |(number, _)| number + 1);
        let own = match linking {
            Linking::Whole => self.views.join(OWN),
            Linking::Entries => self.path.clone(),
        };
        let name = format!("{number}-{release}");
        let previous = if self.shown().is_some() { views.join(CURRENT) } else { self.own() };
        let sources =
            view::Sources { tree, previous: &previous, own: &own, persist: &self.persist };
        clear(&views.join(NEW))?;
        view::make(&views.join(NEW), &sources, &self.own().metadata()?)?;
        fs::rename(views.join(NEW), views.join(&name))?;
        symlink(&name, views.join(NEW))?;
        fs::rename(views.join(NEW), views.join(CURRENT))?;
        self.link(linking)?;
        views.sync()?;
        earlier.truncate(earlier.len().saturating_sub(VIEWS_KEPT - 1));
        earlier.iter().try_for_each(|(_, view)| fs::remove_dir_all(view))
    }

    /// Makes the directory lead to the view in service, as far as it does not yet.
    pub(crate) fn link(&self, linking: Linking) -> io::Result<()> {
        let views = Anchor::own(&self.views)?;
        self.restore(&views)?;
        let number = numbered(&views)?.last().map_or(0, |(number, _)| *number);
        match linking {
            Linking::Whole => self.become_link(&views),
            Linking::Entries => entries::link(self, &views.join(format!("before-{number}"))),
        }
    }

    /// Makes a directory that is missing. If somebody has deleted the link, the server's own files come back.
    fn restore(&self, views: &Anchor) -> io::Result<()> {
        let own = views.join(OWN);
        // A crash may have left the link on its way to or from the directory's place.
        if self.leads_to_view(&own) {
            fs::remove_file(&own)?;
        }
        match (self.path.symlink_metadata().is_ok(), own.symlink_metadata().is_ok()) {
            (false, false) => anchor::make_public(&self.path),
            (false, true) => fs::rename(own, &self.path),
            (true, true) if !self.is_link() => Err(io::Error::other(format!(
                "somebody has replaced baton's link. The server's own files are in {}: move one of the two away",
                self.views.join(OWN).display()
            ))),
            (true, _) => Ok(()),
        }
    }

    /// Puts a link in the place of the directory. No reader finds the path missing meanwhile.
    fn become_link(&self, views: &Anchor) -> io::Result<()> {
        if self.is_link() {
            return Ok(());
        }
        // The link of another tool, such as Capistrano's `current`, must lead to the same files from its new place.
        if self.path.is_symlink() {
            symlink(self.path.canonicalize()?, views.join(NEW))?;
            fs::rename(views.join(NEW), &self.path)?;
        }
        entries::unlink(self)?;
        symlink(self.views.join(CURRENT), views.join(OWN))?;
        self.exchange(views)
    }

    /// Puts the server's own files back in the place of the link, if the directory is one.
    pub(crate) fn give_back(&self) -> io::Result<()> {
        if !self.is_link() {
            return Ok(());
        }
        let views = Anchor::own(&self.views)?;
        self.exchange(&views)?;
        // The links of the view lead to the place that the own files have just left.
        [OWN, CURRENT].iter().try_for_each(|link| fs::remove_file(views.join(link)))?;
        views.sync()
    }

    fn exchange(&self, views: &Anchor) -> io::Result<()> {
        renameat_with(CWD, views.join(OWN), CWD, &self.path, RenameFlags::EXCHANGE).map_err(|error| {
            io::Error::other(format!(
                "cannot be exchanged with a link: {error}. If it is a mount point, name a directory below it"
            ))
        })
    }

    /// Adds the directory to an error.
    pub(crate) fn failed(&self) -> impl Fn(io::Error) -> String {
        move |error| format!("{}: {error}", self.path.display())
    }
}

/// Returns the views, the oldest first.
fn numbered(views: &Anchor) -> io::Result<Vec<(u64, PathBuf)>> {
    let mut found = Vec::new();
    for entry in fs::read_dir(views.path())? {
        let entry = entry?;
        let name = entry.file_name();
        let number = name.to_str().and_then(|name| name.split_once('-')?.0.parse().ok());
        found.extend(number.map(|number| (number, entry.path())));
    }
    found.sort();
    Ok(found)
}

/// Removes what an interrupted step has left at `path`.
fn clear(path: &Path) -> io::Result<()> {
    match path.symlink_metadata() {
        Ok(found) if found.is_dir() => fs::remove_dir_all(path),
        Ok(_) => fs::remove_file(path),
        Err(_) => Ok(()),
    }
}

//! Publishes the current release at the group's `directory`, where nginx, cron and shells read it.
//!
//! They see a *view*: a copy of the release without its `baton.toml`, in which each `persist` path
//! is a symlink. A *switch* atomically replaces one view with the next. The *local files* are the
//! ones that belong to the server and not to a release, such as uploads. The layout for
//! `/srv/shop`:
//!
//! ```text
//! /srv/.shop.baton/7-<release>/         a view; the number grows with each switch
//! /srv/.shop.baton/7.record             what baton put into that view
//! /srv/.shop.baton/7.link               spare link to it, for a rollback on a full disk
//! /srv/.shop.baton/spare/               links from which the next view of a large release starts
//! /srv/.shop.baton/writable-<release>/  the `writable` paths of a files-only release
//! /srv/.shop.baton/current              link to the current view, replaced atomically
//! /srv/.shop.baton/former               link to the previous view, briefly after a switch
//! /srv/.shop.baton/own                  leads to the local files while /srv/shop is a link
//! /srv/shop.baton-data/                 the user data directory
//! /srv/shop.baton-data/files/           the `persist` paths
//! /srv/shop.baton-data/before-7/        files that a release displaced
//! /srv/shop.baton-data/edited-7/        files that somebody wrote into a view
//! ```
//!
//! The directory of a plain release is *stable*: it has all that the hidden sibling would hold in
//! `/srv/shop/.baton`, and its views share their files with the store. See `stable`.
//!
//! baton deletes a file only if a record lists it and it is unchanged, and never crosses a mount.
//!
//! - Switching: `switch`, `blockers`, `room`
//! - Building a view: `view`, `copy`, `draft`, `unsynced`
//! - Cleaning up and verifying views: `record`, `cleanup`, `in_use`, `scrub`
//! - Linking the directory to a view: `whole_link`, `entry_links`, `stable`, `previous_view`
//! - Files that are not part of a release: `user_data`, [`persist`], [`database`], `writable`
//! - Going back to a plain directory: `adopted`, `removal`
//! - File operations as root that other users cannot redirect: `dir_ops`, `locked`, `fs_step`
//! - Messages for the admin: `notes`
//!
//! This code runs as root among the files of other users. So every path starts at an open directory
//! (a `DirHandle`), and another user's symlink may lead only to what that user owns.

mod adopted;
mod blockers;
mod cleanup;
mod copy;
pub(crate) mod database;
mod dir_ops;
mod draft;
mod entry_links;
mod fs_step;
mod in_use;
mod locked;
mod notes;
pub mod persist;
mod previous_view;
mod record;
mod removal;
mod room;
mod scrub;
mod stable;
mod switch;
#[cfg(test)]
mod tests;
mod unsynced;
mod user_data;
mod view;
mod whole_link;
pub(crate) mod writable;

use std::fs;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use baton_base::id::ReleaseId;
use baton_base::path::SafePath;
use baton_release::manifest::Manifest;

pub(crate) use dir_ops::{DirHandle, DirOps, DirPermissions};
pub(crate) use draft::ViewDraft;
pub use notes::DeployNotes;

const CURRENT: &str = "current";
const LOCAL_FILES: &str = "own";

/// A view out of service, with only the links that the current one has too. The next view starts from it.
const SPARE: &str = "spare";

/// Temporary name of a link or view, before it is renamed into place.
const NEW: &str = "new";

/// How the directory points to the current view.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum LinkMode {
    /// The directory itself is a symlink. Its real path then differs per release, which lets PHP's
    /// caches tell releases apart.
    Whole,
    /// Each entry is a symlink. The directory stays a real directory, so a process can mount its
    /// own release over it.
    Entries,
    /// Like `Entries`, with the views inside the directory, so that a container can mount it.
    Stable,
}

/// A group's `directory` on this server. All methods block.
#[derive(Clone, Debug)]
pub struct GroupDirectory {
    path: PathBuf,
    /// Holds the views. It lies beside or in `path`, because a rename cannot cross file systems.
    views: PathBuf,
    /// Holds the user files that are not in `path` itself. It is a sibling of `path`, for the same
    /// reason.
    user_data: PathBuf,
    persist: Vec<PathBuf>,
    /// Asset directories of the release to publish. Static files that predate baton stay available
    /// in them.
    assets: Vec<PathBuf>,
    /// Manifest of the release to publish.
    manifest: Option<Arc<Manifest>>,
    /// User who alone may read the views of a stable directory.
    owner: Option<u32>,
    draft: ViewDraft,
    notes: DeployNotes,
}

impl GroupDirectory {
    /// The paths in `persist` are relative to `path`, and outlive a release.
    pub fn new(path: &Path, persist: &[PathBuf]) -> Self {
        let name = path.file_name().unwrap_or_default().to_string_lossy();
        let directory = Self {
            path: path.to_owned(),
            views: stable::outer_views(path),
            user_data: path.with_file_name(format!("{name}.baton-data")),
            persist: persist.to_vec(),
            assets: Vec::new(),
            manifest: None,
            owner: None,
            draft: ViewDraft::default(),
            notes: DeployNotes::default(),
        };
        directory.with_layout_on_disk()
    }

    pub(crate) fn with_owner(self, owner: Option<u32>) -> Self {
        Self { owner, ..self }
    }

    /// Collects messages for the admin in `notes`.
    pub fn with_notes(self, notes: &DeployNotes) -> Self {
        Self { notes: notes.clone(), ..self }
    }

    /// Shares `draft`, so that a later switch can resume a view that was built ahead of time.
    pub(crate) fn with_draft(self, draft: &ViewDraft) -> Self {
        Self { draft: draft.clone(), ..self }
    }

    pub(crate) fn with_assets(self, assets: &[SafePath]) -> Self {
        Self { assets: assets.iter().map(|it| it.as_str().into()).collect(), ..self }
    }

    /// Sets the manifest of the release to publish. With it, a switch reads and deletes less before
    /// the new view goes live.
    pub(crate) fn with_manifest(self, manifest: Option<Arc<Manifest>>) -> Self {
        Self { manifest, ..self }
    }

    /// Returns whether baton publishes releases here, or is about to. If somebody deleted the
    /// views, baton's symlinks still show this.
    pub fn has_views(&self) -> bool {
        self.views.exists() || self.is_link() || self.contains_view_link(&self.path)
    }

    /// Returns whether a pass over all files of the release to publish takes a noticeable time.
    fn is_large(&self) -> bool {
        self.manifest.as_ref().is_some_and(|it| it.entries().len() >= copy::PARALLEL_ENTRIES_MIN)
    }

    pub(crate) fn is_empty(&self) -> bool {
        fs::read_dir(&self.path).into_iter().flatten().next().is_none()
    }

    /// Returns whether the directory is a symlink to the current view.
    pub fn is_link(&self) -> bool {
        self.is_view_link(&self.path)
    }

    /// Returns whether the directory is laid out for releases without a process.
    pub fn shows_files(&self) -> bool {
        self.is_link() || self.is_stable()
    }

    /// Returns whether `link` is a symlink into the views, as baton creates them.
    pub(crate) fn is_view_link(&self, link: &Path) -> bool {
        fs::read_link(link).is_ok_and(|target| {
            target.starts_with(&self.views) || (self.is_stable() && stable::is_link_target(&target))
        })
    }

    fn contains_view_link(&self, path: &Path) -> bool {
        let mut entries = fs::read_dir(path).into_iter().flatten().flatten();
        entries.any(|entry| self.is_view_link(&entry.path()))
    }

    /// Returns the directory that holds the local files.
    pub(crate) fn local_files(&self) -> PathBuf {
        let relocated_path = self.views.join(LOCAL_FILES);
        let is_link_deleted = self.path.symlink_metadata().is_err() && relocated_path.exists();
        if self.is_link() || is_link_deleted { relocated_path } else { self.path.clone() }
    }

    /// Returns whether a `persist` path exists on this server, even if somebody deleted the views.
    pub(crate) fn has_persisted(&self, persisted_path: &Path) -> bool {
        [self.local_files(), self.user_data.join(user_data::FILES)]
            .iter()
            .any(|it| it.join(persisted_path).exists())
    }

    pub(crate) fn views(&self) -> &Path {
        &self.views
    }

    /// Returns the user data directory, such as `/srv/shop.baton-data`.
    pub fn user_data_path(&self) -> &Path {
        &self.user_data
    }

    /// Returns the directories that a backup needs: the ones with `persist` paths or other user
    /// files.
    pub fn data_paths(&self) -> Vec<PathBuf> {
        let real_path = |path: &Path| path.canonicalize().ok();
        let user_data_dir = real_path(&self.user_data);
        let local_dir = real_path(&self.local_files()).filter(|path| {
            !self.persist.is_empty()
                && user_data_dir.as_ref().is_none_or(|user_data| !path.starts_with(user_data))
        });
        local_dir.into_iter().chain(user_data_dir).collect()
    }

    pub fn current_release(&self) -> Option<ReleaseId> {
        let view = fs::read_link(self.views.join(CURRENT)).ok()?;
        view.to_str()?.split_once('-')?.1.parse().ok()
    }

    pub(crate) fn create_views_dir(&self) -> io::Result<()> {
        self.lock().map(drop)
    }

    /// Returns the `persist` paths that are not inside another one.
    pub(crate) fn outermost_persist_paths(&self) -> impl Iterator<Item = &PathBuf> {
        let is_inner = |persisted_path: &Path| {
            self.persist.iter().any(|other_path| {
                other_path != persisted_path && persisted_path.starts_with(other_path)
            })
        };
        self.persist.iter().filter(move |persisted_path| !is_inner(persisted_path))
    }

    fn is_parent_of_persisted(&self, path: &Path) -> bool {
        self.persist
            .iter()
            .any(|persisted_path| persisted_path != path && persisted_path.starts_with(path))
    }

    /// Returns a function for `map_err` that prefixes the error with the directory's path.
    pub(crate) fn error_context(&self) -> impl Fn(io::Error) -> String {
        move |error| format!("{}: {error}", self.path.display())
    }
}

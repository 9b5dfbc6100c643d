//! The group's `directory`, at which every program of the server sees the release in service: nginx, cron and a shell.
//!
//! They see a *view*: a copy of the release without its `baton.toml`, with links in the places of `persist`. For `/srv/shop`:
//!
//! ```text
//! /srv/.shop.baton/7-<release>/     a view; the number grows with each switch
//! /srv/.shop.baton/7.record         what baton has put into that view
//! /srv/.shop.baton/7.link           a spare link to it, for a way back without room
//! /srv/.shop.baton/writable-<release>/  the paths of `writable`, for a release of files
//! /srv/.shop.baton/current          link to the view in service, replaced in one step
//! /srv/.shop.baton/former           link to the view before it, for some seconds after a switch
//! /srv/.shop.baton/own              leads to the paths of `persist`, while /srv/shop is a link
//! /srv/shop.baton-data/files/       these paths
//! /srv/shop.baton-data/before-7/    files that have made way for a release
//! /srv/shop.baton-data/edited-7/    files that somebody had written into a view
//! ```
//!
//! baton deletes only what a record names, if it is unchanged, and never across a mount.
//!
//! * `switch`: from one view to the next; `obstacles`: what forbids that; `view`, `copy`: make the copy; `draft`: makes it ahead; `record`, `sweep`: what may be deleted; `scrub`: finds corruption
//! * `whole`: the directory as a link; `former`: the files of old pages; `entries`: links in the directory of a process
//! * `home`: the place of users' files; [`persist`], [`database`]: files that belong to the server; `writable`: caches of one release
//! * `adopted`, `removal`: the ways back to plain files
//! * `anchor`, `site`: directories that other users cannot swap while root writes into them; `step`: single changes; `notes`

mod adopted;
mod blockers;
mod cleanup;
mod copy;
pub(crate) mod database;
mod dir_ops;
mod draft;
mod entry_links;
mod fs_step;
mod locked;
mod notes;
pub mod persist;
mod previous_view;
mod record;
mod removal;
mod scrub;
mod switch;
#[cfg(test)]
mod tests;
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

/// Name under which a link or a view is made, before it gets its place.
const NEW: &str = "new";

/// Way from the directory to the view in service.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum LinkMode {
    /// The directory is a link. Its real path then differs for each release, by which PHP's caches tell them apart.
    Whole,
    /// Each entry of the directory is a link. The directory stays a place at which a process can mount its own release.
    Entries,
}

/// Directory of a group on this server. All functions block.
#[derive(Clone, Debug)]
pub struct GroupDirectory {
    path: PathBuf,
    /// Directory of the views, beside `path`, because a rename cannot leave its file system.
    views: PathBuf,
    /// Directory of the users' files that are not at `path` itself, beside it for the same reason.
    user_data: PathBuf,
    persist: Vec<PathBuf>,
    /// Directories of the release that is to be shown, in which the static files from before baton stay.
    assets: Vec<PathBuf>,
    /// Manifest of that release.
    manifest: Option<Arc<Manifest>>,
    draft: ViewDraft,
    notes: DeployNotes,
}

impl GroupDirectory {
    /// Returns the directory at `path`, in which the paths of `persist` outlast a release.
    pub fn new(path: &Path, persist: &[PathBuf]) -> Self {
        let name = path.file_name().unwrap_or_default().to_string_lossy();
        Self {
            path: path.to_owned(),
            views: path.with_file_name(format!(".{name}.baton")),
            user_data: path.with_file_name(format!("{name}.baton-data")),
            persist: persist.to_vec(),
            assets: Vec::new(),
            manifest: None,
            draft: ViewDraft::default(),
            notes: DeployNotes::default(),
        }
    }

    /// Lets the directory add to these notes.
    pub fn with_notes(self, notes: &DeployNotes) -> Self {
        Self { notes: notes.clone(), ..self }
    }

    /// Lets the directory leave a draft here, and take it up again.
    pub(crate) fn with_draft(self, draft: &ViewDraft) -> Self {
        Self { draft: draft.clone(), ..self }
    }

    /// Names the directories with static files of the release that is to be shown.
    pub(crate) fn with_assets(self, assets: &[SafePath]) -> Self {
        Self { assets: assets.iter().map(|it| it.as_str().into()).collect(), ..self }
    }

    /// Names the manifest of the release that is to be shown. With it, a switch reads and deletes less before the new view serves.
    pub(crate) fn with_manifest(self, manifest: Option<Arc<Manifest>>) -> Self {
        Self { manifest, ..self }
    }

    /// Returns whether baton shows releases here, or is about to. Its links also say so after somebody has deleted the views.
    pub fn has_views(&self) -> bool {
        self.views.exists() || self.is_link() || self.contains_view_link(&self.path)
    }

    /// Returns whether the directory has no files that a release could replace.
    pub(crate) fn is_empty(&self) -> bool {
        fs::read_dir(&self.path).into_iter().flatten().next().is_none()
    }

    /// Returns whether the directory is a link to the view in service.
    pub fn is_link(&self) -> bool {
        self.is_view_link(&self.path)
    }

    /// Returns whether `link` is one of the links that baton has made in the directory.
    pub(crate) fn is_view_link(&self, link: &Path) -> bool {
        fs::read_link(link).is_ok_and(|target| target.starts_with(&self.views))
    }

    /// Returns whether `path` is a directory with one of these links.
    fn contains_view_link(&self, path: &Path) -> bool {
        let mut entries = fs::read_dir(path).into_iter().flatten().flatten();
        entries.any(|entry| self.is_view_link(&entry.path()))
    }

    /// Returns the directory with the server's own files.
    pub(crate) fn local_files(&self) -> PathBuf {
        let aside = self.views.join(LOCAL_FILES);
        let is_link_deleted = self.path.symlink_metadata().is_err() && aside.exists();
        if self.is_link() || is_link_deleted { aside } else { self.path.clone() }
    }

    /// Returns whether the server has a path of `persist`, also if somebody has deleted the views.
    pub(crate) fn has_persisted(&self, persisted: &Path) -> bool {
        [self.local_files(), self.user_data.join(user_data::FILES)]
            .iter()
            .any(|it| it.join(persisted).exists())
    }

    /// Returns the place of baton's own files for this directory.
    pub fn user_data_path(&self) -> &Path {
        &self.user_data
    }

    /// Returns the directories that a backup needs: those with the paths of `persist`, and with other files of users.
    pub fn data_paths(&self) -> Vec<PathBuf> {
        let real = |path: &Path| path.canonicalize().ok();
        let home = real(&self.user_data);
        let local = real(&self.local_files()).filter(|local| {
            !self.persist.is_empty() && home.as_ref().is_none_or(|home| !local.starts_with(home))
        });
        local.into_iter().chain(home).collect()
    }

    /// Returns the release of the view in service.
    pub fn current_release(&self) -> Option<ReleaseId> {
        let view = fs::read_link(self.views.join(CURRENT)).ok()?;
        view.to_str()?.split_once('-')?.1.parse().ok()
    }

    /// Makes the directory of the views, unless it exists.
    pub(crate) fn create_views_dir(&self) -> io::Result<()> {
        self.lock().map(drop)
    }

    /// Returns the paths of `persist` that lie in no other one.
    fn outermost_persist_paths(&self) -> impl Iterator<Item = &PathBuf> {
        let is_inner = |persisted: &Path| {
            self.persist.iter().any(|it| it != persisted && persisted.starts_with(it))
        };
        self.persist.iter().filter(move |persisted| !is_inner(persisted))
    }

    /// Returns whether a path of `persist` lies below `path`.
    fn is_parent_of_persisted(&self, path: &Path) -> bool {
        self.persist.iter().any(|persisted| persisted != path && persisted.starts_with(path))
    }

    /// Adds the directory to an error.
    pub(crate) fn error_context(&self) -> impl Fn(io::Error) -> String {
        move |error| format!("{}: {error}", self.path.display())
    }
}

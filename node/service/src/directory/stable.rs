//! Implements `LinkMode::Stable`, for plain releases. The directory itself never changes, and holds its
//! views, as a volume of Kubernetes does:
//!
//! ```text
//! /srv/model/weights             link to .baton/current/weights
//! /srv/model/.baton/current      link to the current view, replaced atomically
//! /srv/model/.baton/7-<release>/ a view, whose files are hard links into the store if possible
//! ```
//!
//! All links are relative, so they also work in a container that has mounted the directory.

use std::ffi::OsStr;
use std::fs;
use std::io::{self, ErrorKind};
use std::os::unix::fs::MetadataExt as _;
use std::path::{Component, Path, PathBuf};

use super::dir_ops::{DirHandle, DirOps as _, DirPermissions};
use super::locked::{LOCK, LockedDirectory, View};
use super::user_data::{ArchiveKind, ArchivedFiles, is_same_file};
use super::{CURRENT, GroupDirectory, LinkMode, NEW, database, fs_step};

/// Entry of a stable directory that holds its views.
pub(super) const INNER_VIEWS: &str = ".baton";

/// Returns where the views of any other directory are.
pub(super) fn outer_views(path: &Path) -> PathBuf {
    path.with_file_name(format!(".{}.baton", path.file_name().unwrap_or_default().display()))
}

/// Returns the target of the link at `path`, which is relative to the directory.
pub(super) fn link_target(path: &Path) -> PathBuf {
    let parents = path.iter().skip(1).map(|_| OsStr::new(".."));
    parents.chain([INNER_VIEWS, CURRENT].map(OsStr::new)).chain(path).collect()
}

pub(super) fn is_link_target(target: &Path) -> bool {
    let rest = PathBuf::from_iter(target.components().skip_while(|it| *it == Component::ParentDir));
    rest.starts_with(Path::new(INNER_VIEWS).join(CURRENT))
}

impl GroupDirectory {
    pub(crate) fn is_stable(&self) -> bool {
        self.views.parent() == Some(&self.path)
    }

    pub(super) fn with_outer_views(&self) -> Self {
        Self { views: outer_views(&self.path), ..self.clone() }
    }

    /// Returns the directory with the layout that it has now, which a switch may have changed.
    pub(super) fn with_layout_on_disk(&self) -> Self {
        let (outer, views) = (self.with_outer_views(), self.path.join(INNER_VIEWS));
        let is_stable = !outer.is_link() && !views.is_symlink() && views.join(LOCK).is_file();
        if is_stable { Self { views, ..outer } } else { outer }
    }

    /// Gives the directory the layout of `link_mode`, and returns it. On the way to a stable one,
    /// readers never see a file missing.
    pub(crate) fn with_layout_for(&self, link_mode: LinkMode) -> io::Result<Self> {
        let directory = self.with_layout_on_disk();
        match (directory.is_stable(), link_mode == LinkMode::Stable) {
            (false, true) => {
                if directory.has_views() {
                    directory.make_plain()?;
                    let locked = directory.lock()?;
                    locked.undo_link()?;
                    locked.unlink_entries()?;
                }
                Ok(Self { views: self.path.join(INNER_VIEWS), ..directory })
            }
            (true, false) => {
                let locked = directory.lock()?;
                locked.unlink_entries()?;
                locked.move_to_user_data(locked.next_number()?)?;
                locked.delete_all(None)?;
                let directory = directory.with_outer_views();
                directory.create_views_dir().map(|()| directory)
            }
            _ => Ok(directory),
        }
    }

    /// Returns whether a stable view in this directory can have hard links to the files in `tree`.
    pub(super) fn can_link_to(&self, tree: &Path) -> bool {
        let location = |path: &Path| {
            let file = fs::File::open(path).ok()?;
            // The subvolumes of Btrfs share a mount, and bind mounts share a device.
            Some((baton_files::mount::id(&file).ok()?, file.metadata().ok()?.dev()))
        };
        self.path.ancestors().find_map(location) == location(tree)
    }

    /// Brings back the links that somebody has deleted, as `rm *` does. It takes the lock only then.
    pub(crate) fn restore_deleted_links(&self) -> io::Result<()> {
        let mut entries = fs::read_dir(self.views.join(CURRENT))?.flatten();
        match entries.any(|entry| self.path.join(entry.file_name()).symlink_metadata().is_err()) {
            true => self.ensure_links(LinkMode::Stable),
            false => Ok(()),
        }
    }

    /// Returns whether an entry of a stable directory stays, although no release has it.
    pub(super) fn is_local_entry(&self, path: &Path) -> bool {
        let is_persisted = |persisted_path: &PathBuf| {
            let names = path.file_name().zip(persisted_path.file_name());
            persisted_path.parent() == path.parent()
                && names.is_some_and(|(name, persisted)| database::belongs_to(name, persisted))
        };
        [INNER_VIEWS, "lost+found"].iter().any(|name| path == Path::new(name))
            || self.persist.iter().any(is_persisted)
    }
}

impl LockedDirectory<'_> {
    /// Returns the owner and mode of a stable view. Without an owner, the directory decides who gets in.
    pub(super) fn stable_permissions(&self) -> io::Result<DirPermissions> {
        let permissions = self.views.permissions()?;
        Ok(match self.directory.owner {
            Some(user) => DirPermissions { user, mode: 0o500, ..permissions },
            None => DirPermissions { mode: 0o755, ..permissions },
        })
    }

    /// Moves a `current` aside that is no link, as after a restore by `cp -L`.
    pub(super) fn repair_current(&self) -> io::Result<()> {
        if self.views.join(CURRENT).symlink_metadata().is_ok_and(|it| !it.is_symlink()) {
            let mut archived_files = ArchivedFiles::new();
            self.move_aside(
                &self.views,
                CURRENT.as_ref(),
                self.next_number()?,
                &mut archived_files,
            )?;
            self.report_archived(self.displaced_kind(), &archived_files);
        }
        Ok(())
    }

    /// Before the first switch, puts the directory's own files behind `current`, each in one step. The
    /// switch then replaces all of them at once, and they end in a `before-N` archive.
    pub(super) fn link_earlier_files(&self) -> io::Result<()> {
        let (name, local_dir) = (ArchiveKind::Displaced.name(1), self.open_local_files()?);
        let is_earlier = |name: &&OsStr| {
            !self.directory.is_local_entry(name.as_ref())
                && !self.directory.is_parent_of_persisted(name.as_ref())
                && !self.directory.is_view_link(&local_dir.join(name))
        };
        let names = local_dir.names()?;
        let names = Vec::from_iter(names.iter().map(AsRef::as_ref).filter(is_earlier));
        if names.is_empty() {
            return Ok(());
        }
        let holder = self.views.create_subdir(name.as_ref())?;
        self.replace_link(name.as_ref(), &self.views.join(CURRENT))?;
        for name in names {
            let link = holder.join(name);
            if !self.directory.is_view_link(&link) {
                fs_step::symlink(link_target(name.as_ref()), &link)?;
            }
            match fs_step::exchange(&link, &local_dir.join(name)) {
                // NFS and the lower layer of an overlay cannot, so the entry moves after the switch.
                Err(error)
                    if matches!(
                        error.kind(),
                        ErrorKind::InvalidInput | ErrorKind::CrossesDevices
                    ) =>
                {
                    fs_step::remove_file(&link)?
                }
                result => result?,
            }
        }
        Ok(())
    }

    /// Removes the earlier files that need no archive, because a view beside the directory has them.
    pub(super) fn prune_earlier_files(&self) -> io::Result<()> {
        let name = PathBuf::from(ArchiveKind::Displaced.name(1));
        let Ok(holder) = self.views.open_subdir(&name) else { return Ok(()) };
        holder.set_permissions(DirPermissions { mode: 0o700, ..self.views.permissions()? })?;
        let outer_views = fs::read_dir(outer_views(&self.directory.path)).into_iter().flatten();
        let views = outer_views
            .flatten()
            .filter_map(|it| Some((View::parse(it.file_name().to_str()?)?, it)));
        let last_view = views.max_by_key(|(view, _)| *view).map(|(_, entry)| entry.path());
        self.prune_linked(&holder, last_view.as_deref())?;
        let _ = fs_step::remove_dir(&self.views.join(name)); // only if it is empty
        Ok(())
    }

    fn prune_linked(&self, dir: &DirHandle, view: Option<&Path>) -> io::Result<()> {
        for name in dir.names()? {
            let (entry, original) = (dir.join(&name), view.map(|view| view.join(&name)));
            if self.directory.is_view_link(&entry)
                || original.as_ref().is_some_and(|it| is_same_file(&entry, it))
            {
                dir.unlink(&name)?;
            } else if let Some(original) = original.filter(|it| it.is_dir())
                && let Ok(subdir) = dir.open_subdir(name.as_ref())
            {
                self.prune_linked(&subdir, Some(&original))?;
                let _ = fs_step::remove_dir(&entry); // only if it is empty
            }
        }
        Ok(())
    }

    /// Gives watchers an event for each entry that the switch has changed. inotify reports nothing
    /// about `current` to one that watches the directory or a file.
    pub(super) fn notify_watchers(&self, previous: Option<View>, current: View) -> io::Result<()> {
        let (local_dir, new_view) = (self.open_local_files()?, self.open(current)?);
        let old_view = previous.map(|view| self.open(view)).transpose()?;
        for name in new_view.names()? {
            let old_entry = old_view.as_ref().map(|view| view.join(&name));
            if old_entry.is_some_and(|old| is_same_file(&old, &new_view.join(&name)))
                || !self.directory.is_view_link(&local_dir.join(&name))
            {
                continue;
            }
            self.replace_link(&link_target(name.as_ref()), &local_dir.join(&name))?;
            if let Some(old_view) = &old_view
                && let Ok(file) = old_view.open_file(&name)
            {
                let touch = || file.set_permissions(file.metadata()?.permissions());
                self.hashes.cache.link(old_view, name.as_ref(), touch)?;
            }
        }
        Ok(())
    }

    fn replace_link(&self, target: &Path, link: &Path) -> io::Result<()> {
        self.views.remove_all(NEW)?;
        fs_step::symlink(target, &self.views.join(NEW))?;
        fs_step::replace(&self.views.join(NEW), link)
    }
}

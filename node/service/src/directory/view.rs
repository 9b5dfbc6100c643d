//! Builds a view: the copy of a release that nginx, cron and other processes on the server read.
//!
//! Browsers and PHP's opcache detect changes by modification time. So a file that differs from the
//! served one gets a newer time, even in a rollback, and every other file keeps its time.

use std::collections::BTreeSet;
use std::fs::{self, File, Metadata, Permissions};
use std::io::{self, Read as _};
use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _, fchown};
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

use baton_base::id::ReleaseId;
use rustix::fs::{Mode, OFlags, open, statvfs};

use super::copy::CopiedEntries;
use super::dir_ops::{DirHandle, DirOps as _};
use super::locked::{LockedDirectory, View};
use super::record::{EntryContent, ViewRecord, read_content, record_key, walk};
use super::unsynced::UnsyncedEntries;
use super::{LOCAL_FILES, LinkMode, NEW, fs_step, writable};
use baton_files::access::FileAccess;
use baton_host::acl::{self, OtherUsers};
use baton_release::manifest::EntryKind;

/// Minimum disk space assumed for a view. Besides the release, a view has a record, and may have
/// static files of other releases.
const VIEW_BYTES_MIN: u64 = 256 * 1024 * 1024;

/// The file that is served at the path of a new one.
pub(super) struct ServedFile<'a> {
    pub path: PathBuf,
    /// Content of the new file; `None` if the served one is known to differ.
    pub content_if_equal: Option<&'a EntryContent>,
}

impl LockedDirectory<'_> {
    /// Builds and syncs a view of the files in `tree`. After a failure, the partial view is
    /// removed.
    pub(super) fn make_view(&self, view: View, tree: &Path, link_mode: LinkMode) -> io::Result<()> {
        let unsynced = self.resume_draft(view.release)?;
        let result = self.fill_view(view, tree, link_mode, unsynced);
        if result.is_err() {
            self.warn_on_error("a part of a copy stays", self.views.remove_all(NEW));
        }
        result
    }

    /// Opens the directory whose files are currently served.
    pub(super) fn open_served(&self) -> io::Result<DirHandle> {
        self.current().map_or_else(|| self.open_local_files(), |it| self.open(it))
    }

    /// Returns the `writable` paths that are symlinks in a view. For a process, they are mounted
    /// instead.
    pub(super) fn linked_writable(&self, release: ReleaseId, link_mode: LinkMode) -> Vec<PathBuf> {
        if link_mode == LinkMode::Whole { self.writable_paths(release) } else { Vec::new() }
    }

    fn fill_view(
        &self,
        view: View,
        tree: &Path,
        link_mode: LinkMode,
        mut unsynced: UnsyncedEntries,
    ) -> io::Result<()> {
        let (directory, served_dir, view_root) =
            (self.directory, self.open_served()?, self.views.join(NEW));
        let mut permissions = match directory.is_link() && self.current().is_some() {
            _ if directory.is_stable() => self.stable_permissions()?,
            true => served_dir.permissions()?,
            false => self.open_local_files()?.permissions()?.read_only(),
        };
        // If the directory above decides who gets in, the view must not keep any of them out.
        let is_fenced = self.views.permissions()?.mode & 0o007 == 0 && directory.owner.is_none();
        let readers = if is_fenced { acl::readers(&directory.views) } else { BTreeSet::new() };
        if !readers.is_empty() {
            permissions.mode |= 0o055;
        }
        let CopiedEntries { directories, other_entries, changed } =
            self.copy_release(view.release, tree, link_mode, &|| false)?;
        unsynced.add(changed);
        let mut record = ViewRecord {
            manifest: directory.manifest.clone(),
            excluded_paths: self.excluded_paths(view.release, link_mode),
            other_entries: other_entries.into_iter().collect(),
            ..ViewRecord::new(view.name(), permissions)
        };
        let local_dir = match link_mode {
            LinkMode::Whole => directory.views.join(LOCAL_FILES),
            LinkMode::Entries | LinkMode::Stable => directory.path.clone(),
        };
        let new_view = DirHandle::open(&view_root)?;
        let mut add_link = |path: &Path, target: &Path| {
            let parent = new_view.follow_or_create(path.parent().unwrap_or(path))?;
            // A link of the release on the way leads to other directories than the path names.
            match new_view.open_subdir(path.parent().unwrap_or(path)) {
                Ok(_) => unsynced.add(path.ancestors().skip(1).map(Path::to_owned)),
                Err(_) => unsynced = UnsyncedEntries::Any,
            }
            fs_step::symlink(target, &parent.join(path.file_name().unwrap_or_default()))
        };
        for persisted_path in directory.outermost_persist_paths() {
            add_link(persisted_path, &local_dir.join(persisted_path))?;
        }
        for path in &self.linked_writable(view.release, link_mode) {
            let location = writable::backing_dir(&directory.writable_root(view.release), path);
            add_link(path, &location)?;
            record
                .other_entries
                .insert(record_key(path), EntryContent::Link(record_key(&location)));
        }
        if self.current().is_none() {
            unsynced = UnsyncedEntries::Any;
            let result = self.add_earlier_assets(&served_dir, &new_view, &mut record);
            self.warn_on_error("open pages may lack their static files", result);
        }
        for (path, permissions) in directories.iter().rev() {
            // The view's root is still private, so nobody can have planted a symlink on this path.
            let subdirectory = DirHandle::open(&view_root.join(path))?;
            if subdirectory.permissions()? != *permissions {
                subdirectory.set_permissions(*permissions)?;
                unsynced.add([path.clone()]);
            }
        }
        if link_mode == LinkMode::Whole && !readers.is_empty() {
            self.share_restricted(&new_view, &readers)?;
        }
        unsynced.sync(&new_view)?;
        new_view.set_permissions(permissions)?;
        // Without a record, the view would look like one from an older baton.
        self.write_new_record(view, record)?;
        self.views.remove_all(view.link_name())?;
        fs_step::symlink(view.name(), &self.views.join(view.link_name()))?;
        new_view.sync_names()?;
        fs_step::rename(&view_root, &self.views.join(view.name()))?;
        self.views.sync_names()
    }

    /// Lets both nginx and PHP read the entries that only their owner could.
    fn share_restricted(&self, view: &DirHandle, readers: &BTreeSet<u32>) -> io::Result<()> {
        for entry in self.directory.manifest.iter().flat_map(|manifest| manifest.entries()) {
            let (EntryKind::File { mode, .. } | EntryKind::Dir { mode }) = entry.kind else {
                continue;
            };
            let (path, rights) = (
                Path::new(entry.path.as_str()),
                acl::read_rights(matches!(entry.kind, EntryKind::Dir { .. })),
            );
            if mode & rights == rights {
                continue;
            }
            // The view lacks the entries at the paths of `persist` and `writable`.
            let parent = view.open_subdir(path.parent().unwrap_or(path));
            if let Ok(file) =
                parent.and_then(|it| it.open_file(path.file_name().unwrap_or_default()))
            {
                let users = Vec::from_iter(readers.iter().map(|user| (*user, rights)));
                acl::grant(&file, &users, OtherUsers::Keep)?;
            }
        }
        Ok(())
    }

    /// Returns whether the disk certainly fits another view, and leaves as much again for the
    /// service.
    pub(super) fn has_disk_space(&self) -> bool {
        let manifest_and_disk =
            self.directory.manifest.as_ref().zip(statvfs(self.views.path()).ok());
        manifest_and_disk.is_some_and(|(manifest, disk)| {
            let entries = manifest.entries().len() as u64;
            let bytes = manifest.size_bytes().saturating_add(entries * disk.f_frsize);
            // Only half of the free bytes and inodes may be used. `f_files` is 0 on a file system
            // without an inode limit.
            disk.f_bavail.saturating_mul(disk.f_frsize) / 2 > bytes.max(VIEW_BYTES_MIN)
                && (disk.f_files == 0 || disk.f_favail / 2 > entries)
        })
    }

    /// Copies static files that predate baton, and that the release lacks, into the first view.
    /// Skips directories that are protected by their mode or an `.htaccess`, because the copy would
    /// be unprotected.
    fn add_earlier_assets(
        &self,
        served_dir: &DirHandle,
        new_view: &DirHandle,
        record: &mut ViewRecord,
    ) -> io::Result<()> {
        for asset_dir in &self.directory.assets {
            let Ok(old_assets) = served_dir.open_subdir(asset_dir) else { continue };
            walk(&old_assets, asset_dir, &mut |location, path, metadata| {
                let is_closed = |ancestor: &Path| {
                    let is_open = |dir: DirHandle| {
                        dir.permissions().is_ok_and(|it| it.mode & 0o005 == 0o005)
                            && dir.join(".htaccess").symlink_metadata().is_err()
                    };
                    !served_dir.open_subdir(ancestor).is_ok_and(is_open)
                };
                let is_guarded =
                    path.ancestors().skip(1).take_while(|it| it != asset_dir).any(is_closed);
                if is_guarded
                    || !path.strip_prefix(asset_dir).is_ok_and(is_static)
                    || !metadata.is_file()
                {
                    return Ok(());
                }
                // The release has a non-directory on this path, or the path is in `persist`.
                let Ok(parent) = new_view.create_subdir(path.parent().unwrap_or(asset_dir)) else {
                    return Ok(());
                };
                let to = parent.join(path.file_name().unwrap_or_default());
                if to.symlink_metadata().is_err() {
                    copy_with_metadata(location, &to).inspect_err(|_| _ = fs::remove_file(&to))?;
                    record.other_entries.insert(record_key(&path), read_content(&to)?);
                }
                Ok(())
            })?;
        }
        Ok(())
    }

    /// Gives a file the modification time of the served one if the content is the same, and a later
    /// time otherwise. A file that is shared with the store (`is_shared`) keeps a time that is late
    /// enough, because the store would read it again after a change.
    pub(super) fn set_mtime(
        &self,
        (file, metadata): (&Path, &Metadata),
        served: Option<ServedFile<'_>>,
        is_shared: bool,
    ) -> io::Result<()> {
        let served_time_and_match = served.and_then(|ServedFile { path, content_if_equal }| {
            let entry = path.symlink_metadata().ok()?;
            let matches = |content| self.hashes.matches(&path, &entry, content).unwrap_or(false);
            let is_same = (entry.dev(), entry.ino()) == (metadata.dev(), metadata.ino())
                || content_if_equal.is_some_and(matches);
            let target_metadata = if entry.is_symlink() { path.metadata().ok()? } else { entry };
            Some((target_metadata.modified().ok()?, is_same))
        });
        let earliest = if is_shared { metadata.modified()? } else { SystemTime::now() };
        let time = match served_time_and_match {
            Some((time, true)) => time,
            // HTTP dates have a resolution of one second.
            Some((time, false)) => {
                time.checked_add(Duration::from_secs(1)).map_or(earliest, |it| it.max(earliest))
            }
            None => earliest,
        };
        if metadata.modified()? == time {
            return Ok(());
        }
        let flags = OFlags::NOFOLLOW | OFlags::NONBLOCK | OFlags::CLOEXEC;
        File::from(open(file, flags, Mode::empty())?).set_modified(time)
    }

    /// Gives the files of an earlier view the times that a new copy would have.
    pub(super) fn refresh_mtimes(&self, view: View) -> io::Result<()> {
        let Some(current_view) = self.current().filter(|it| *it != view) else { return Ok(()) };
        let (served_dir, record) = (self.open(current_view)?, self.record(view));
        walk(&self.open(view)?, Path::new(""), &mut |location, path, metadata| {
            if !metadata.is_file() {
                return Ok(());
            }
            let parent = served_dir.open_subdir(path.parent().unwrap_or(&path)).ok();
            let content = record.as_ref().and_then(|it| it.contents(&path).next());
            let served = parent.as_ref().map(|parent| ServedFile {
                path: parent.join(path.file_name().unwrap_or_default()),
                content_if_equal: content.as_ref(),
            });
            self.set_mtime((location, metadata), served, false)
        })
    }
}

/// Copies a file with its owner, mode and time. Follows no symlink, because the owner could swap
/// one in at any moment.
pub(super) fn copy_with_metadata(from: &Path, to: &Path) -> io::Result<()> {
    fs_step::fault_point()?;
    let flags = OFlags::NOFOLLOW | OFlags::NONBLOCK | OFlags::CLOEXEC;
    let (mut from, mut to) =
        (File::from(open(from, flags, Mode::empty())?), FileAccess::Private.create_new_file(to)?);
    let metadata = from.metadata()?;
    io::copy(&mut (&mut from).take(metadata.len()), &mut to)?;
    fchown(&to, Some(metadata.uid()), Some(metadata.gid()))?;
    to.set_permissions(Permissions::from_mode(metadata.mode() & 0o555))?;
    to.set_modified(metadata.modified()?)
}

/// Returns whether a web server would send this file verbatim: it is neither hidden nor a script.
fn is_static(path: &Path) -> bool {
    const SCRIPTS: [&str; 5] = ["php", "phtml", "phar", "cgi", "shtml"];
    path.to_str().is_some_and(|path| {
        let is_script = |part: &str| SCRIPTS.contains(&part.trim_end_matches(char::is_numeric));
        let path = path.to_ascii_lowercase();
        !path.split('/').any(|name| name.starts_with('.') || name.split('.').skip(1).any(is_script))
    })
}

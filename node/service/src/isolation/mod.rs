//! Closes a group's data to other groups and local users.
//!
//! Where baton has chosen the layout, it closes the two directories above the data, its *fences*. An
//! application cannot open those again, and storage that is mounted below them keeps its modes. A path
//! of `persist` that no web server needs is closed by itself, too. ACLs let the group's user in, and
//! the web servers that serve its files.
//!
//! - `readers`: which web server serves which path
//! - `handover`: takes over data that belongs to the web server's user
//! - `mounts`: lets the group's user write to storage that an admin has mounted
//! - `scratch`: the group's own `/tmp`, and its PHP sessions

mod handover;
mod mounts;
mod readers;
pub(crate) mod scratch;

use std::fs::File;
use std::io;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use baton_base::id::GroupName;
use baton_host::acl::{self, OtherUsers};
use baton_host::config::GroupConfig;
use baton_host::user::{self, Owner};
use baton_host::{site, snippet_files};

use crate::directory::{DirHandle, GroupDirectory, database};
use crate::kind::StartMethod;
use crate::launch::{Launch, Launcher};
use handover::Handover;
pub(crate) use handover::HandoverPhase;
use mounts::MountedStorage;
use readers::Readers;

fn has_data(config: &GroupConfig) -> bool {
    config.has_own_user() && (config.site.is_some() || !config.unit.persist.is_empty())
}

/// Returns why this server cannot close a group's data. Does blocking I/O.
pub(crate) fn blocker(group: &GroupName, config: &GroupConfig) -> Option<String> {
    if !has_data(config) || !crate::systemd::runs_this_process() {
        return None;
    }
    let unit = &config.unit;
    let existing = unit.directory.ancestors().find(|path| path.exists())?;
    if !acl::is_supported(existing) {
        return Some(format!(
            "the file system of {} has no ACLs, so other users could read the group's data. Turn them on, as with zfs set acltype=posix. \
             Or name a `user` under [groups.{group}] in node.toml, and set the modes yourself",
            existing.display()
        ));
    }
    let path = locked_path(config)?;
    let name = user::service_user(group.as_str());
    let id = user::id(&name).unwrap_or_else(|_| user::preferred_id(&name));
    Some(format!(
        "{} belongs to the web server's user, and its storage does not let root give it to {name}. On the file server, in that \
         directory: chmod -R g=u . && chown -R {id} .",
        unit.directory.join(path).display()
    ))
}

/// Returns why the service could not write to storage that is mounted at a path of `persist`. Does
/// blocking I/O.
pub(crate) fn unwritable_storage(group: &GroupName, config: &GroupConfig) -> Option<String> {
    let is_static = config.site.is_some() && config.php_unit().is_none();
    if !has_data(config) || is_static || !crate::systemd::runs_this_process() {
        return None;
    }
    let name = user::service_user(group.as_str());
    let id = user::id(&name).unwrap_or_else(|_| user::preferred_id(&name));
    // What belongs to the web server's user is handed over.
    let web_user = config.site.and_then(|_| user::id(site::web_user()).ok());
    let users = Vec::from_iter([id].into_iter().chain(web_user));
    let directory = GroupDirectory::new(&config.unit.directory, &config.unit.persist);
    directory.outermost_persist_paths().find_map(|path| {
        let storage = MountedStorage::open(&directory, path)?;
        let path = directory.local_files().join(path).display().to_string();
        match storage.is_closed_to(&users, &crate::systemd::unit_file::custom_groups(&config.unit)) {
            Ok(false) => None,
            Ok(true) => Some(format!(
                "the service's user {name} cannot write to the storage at {path}. Run there, or on the file server in \
                 that directory: chown -R {id}:{id} {path}. If the service only reads it, mount it read-only"
            )),
            Err(error) => Some(format!("cannot test whether {name} can write to {path}: {error}")),
        }
    })
}

/// Returns a path of `persist` that needs a handover, and whose owner root may not change, as on NFS.
fn locked_path(config: &GroupConfig) -> Option<&PathBuf> {
    config.site?;
    let local_files =
        GroupDirectory::new(&config.unit.directory, &config.unit.persist).local_files();
    let web_user = user::id(site::web_user()).ok()?;
    config.unit.persist.iter().find(|path| {
        let path = local_files.join(path);
        DirHandle::metadata_checked(&path).is_ok_and(|it| it.is_dir() && it.uid() == web_user)
            && DirHandle::open_checked(&path)
                .and_then(|it| std::os::unix::fs::fchown(it.file(), Some(web_user), None))
                .is_err()
    })
}

impl Launcher {
    fn isolates_data(&self) -> bool {
        has_data(&self.config) && self.kind.start_method() == StartMethod::GeneratedUnit
    }

    /// Returns the paths of `writable` that a site serves; `None` unless the fences decide who can reach
    /// them. Does blocking I/O.
    pub(crate) fn served_writable_paths(
        &self,
        launch: &Launch,
    ) -> Result<Option<Vec<PathBuf>>, String> {
        if !self.isolates_data() || self.config.site.is_none() {
            return Ok(None);
        }
        let (readers, mut paths) = (Readers::find(self, launch)?, self.writable_paths(launch));
        paths.retain(|path| !readers.of(path).is_empty());
        Ok(Some(paths))
    }

    /// Returns whether a start has closed the group's data.
    pub(crate) fn is_isolated(&self) -> bool {
        self.isolates_data() && scratch::exists(&user::service_user(self.group.as_str()))
    }

    /// Returns the web server's user, if the group's PHP still runs as that user.
    pub(crate) fn shared_php_user(&self) -> Option<&'static str> {
        let has_php = self.config.php_unit().is_some() && self.config.has_own_user();
        has_php.then(|| site::shared_php_user(&self.group))?
    }

    /// Returns whether the next start of PHP gives the group its own user. Does blocking I/O.
    pub(crate) fn can_hand_over(&self) -> bool {
        self.shared_php_user().is_some() && blocker(&self.group, &self.config).is_none()
    }

    /// Returns whether PHP must change its user now, because its data has: by another server that
    /// shares the storage, or by a daemon that was killed.
    pub(crate) fn is_handover_overdue(&self) -> bool {
        let own_user = user::preferred_id(&user::service_user(self.group.as_str()));
        let is_handed_over = |path: &PathBuf| {
            self.directory()
                .local_files()
                .join(path)
                .metadata()
                .is_ok_and(|it| it.uid() == own_user)
        };
        self.shared_php_user().is_some() && self.config.unit.persist.iter().any(is_handed_over)
    }

    /// Closes the group's data, and gives it to the group's user. Can be repeated at any time. Does
    /// blocking I/O.
    pub(crate) fn isolate_data(&self, launch: &Launch, phase: HandoverPhase) -> Result<(), String> {
        if !self.isolates_data() {
            return Ok(());
        }
        let (directory, readers) = (self.directory(), Readers::find(self, launch)?);
        match self.isolate_with(&directory, &readers, phase) {
            // A deployment has stopped for this, and a rollback must not.
            Err(error) if error.kind() == io::ErrorKind::Unsupported => Ok(()),
            result => result.map_err(directory.error_context()),
        }
    }

    fn isolate_with(
        &self,
        directory: &GroupDirectory,
        readers: &Readers,
        phase: HandoverPhase,
    ) -> io::Result<()> {
        let name = user::service_user(self.group.as_str());
        let owner = Owner::from_name(&name).or_else(|_| {
            crate::home::ensure_user(&self.group).and_then(|()| Owner::from_name(&name))
        })?;
        let is_fenced = self.config.site.is_some() || !self.config.has_custom_directory;
        let fences = [directory.local_files(), directory.views().to_owned()];
        let users = readers.all().chain([owner.user]).map(|user| (user, acl::read_rights(true)));
        let users = Vec::from_iter(users);
        for fence in fences.iter().filter(|fence| is_fenced && fence.exists()) {
            acl::grant(DirHandle::open_checked(fence)?.file(), &users, OtherUsers::Close)?;
        }
        if self.shared_php_user().is_some() && phase != HandoverPhase::BeforeRestart {
            return Ok(());
        }
        let web_user = self.config.site.map(|_| Owner::from_name(site::web_user())).transpose()?;
        let handover = web_user.map(|from| Handover { from, to: owner, phase });
        if let Some(handover) = &handover {
            handover.apply(&snippet_files::php_snippet_file(&self.group), false, false)?;
            // The views have the paths of `writable`, and the files that only their owner may read.
            if phase.is_under_way() {
                handover.apply(directory.views(), true, false)?;
            }
        }
        for persisted_path in directory.outermost_persist_paths() {
            if let Some(storage) = MountedStorage::open(directory, persisted_path) {
                storage.claim(owner)?;
            }
            let readers = readers.of(persisted_path);
            for path in [persisted_path.clone(), database::directory_of(persisted_path)] {
                let local_file = open_local(directory, &path);
                if let Some(handover) = &handover {
                    let path = directory.local_files().join(&path);
                    handover.apply(&path, !readers.is_empty(), local_file.is_none())?;
                }
                if let Some(file) = local_file.filter(|_| phase != HandoverPhase::BeforeRestart) {
                    close_path(&file, owner.user, &readers, is_fenced)?;
                }
            }
        }
        Ok(())
    }
}

/// Opens a path of `persist`; `None` for a link or a mount, whose storage the admin has arranged.
fn open_local(directory: &GroupDirectory, path: &Path) -> Option<File> {
    let local_files = DirHandle::open_checked(&directory.local_files()).ok()?;
    let file = local_files.open_subdir(path.parent()?).ok()?.open_file(path.file_name()?).ok()?;
    let mount = |file| baton_files::mount::id(file).ok();
    (mount(&file) == mount(local_files.file())).then_some(file)
}

fn close_path(file: &File, own_user: u32, readers: &[u32], is_fenced: bool) -> io::Result<()> {
    let metadata = file.metadata()?;
    let (read, other_rights) = (acl::read_rights(metadata.is_dir()), metadata.mode() & 0o7);
    // WordPress gives an upload the mode of its directory, so nginx could not read one in a closed
    // directory.
    if is_fenced && !readers.is_empty() && other_rights & read == read {
        return Ok(());
    }
    let users = readers.iter().map(|user| (*user, read)).chain([(own_user, other_rights | read)]);
    acl::grant(file, &Vec::from_iter(users), OtherUsers::Close)
}

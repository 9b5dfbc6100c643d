//! Locates the backing storage for the paths of `writable`, and mounts it into a unit.
//! `directory::writable` creates it.

use std::path::PathBuf;

use super::directory::DirPermissions;
use super::directory::writable::{self, PREFIX};
use super::kind::StartMethod;
use super::launch::{Launch, Launcher};
use baton_host::config::UnitOrigin;
use baton_host::user::Owner;

impl Launcher {
    /// Returns the paths that need backing storage. A path inside `persist` is already writable.
    pub(super) fn writable_paths(&self, launch: &Launch) -> Vec<PathBuf> {
        let paths = launch.spec.writable.iter().map(|it| PathBuf::from(it.as_str()));
        paths
            .filter(|path| {
                !self
                    .config
                    .unit
                    .persist
                    .iter()
                    .any(|persisted_path| path.starts_with(persisted_path))
            })
            .collect()
    }

    fn backing_root(&self, launch: &Launch) -> PathBuf {
        match launch.kind.has_process() {
            true => launch.tree.with_file_name(format!("{PREFIX}{}", self.link_name())),
            false => self.directory().writable_root(launch.release),
        }
    }

    /// Rejects `writable` paths that this server's settings cannot support.
    pub(super) fn check_writable(&self, launch: &Launch) -> Result<(), String> {
        let (paths, unit) = (self.writable_paths(launch), &self.config.unit);
        let persisted_path = unit
            .persist
            .iter()
            .find(|persisted_path| paths.iter().any(|path| persisted_path.starts_with(path)));
        let problem = match (persisted_path, launch.kind.start_method(), &unit.origin) {
            _ if paths.is_empty() => return Ok(()),
            (Some(persisted_path), ..) => format!(
                "covers {}, which `persist` in this server's node.toml names: name a directory beside that",
                persisted_path.display()
            ),
            (_, StartMethod::Shim, _) if launch.kind.has_process() => {
                "needs a daemon that systemd has started: systemctl start baton".to_owned()
            }
            (_, StartMethod::GeneratedUnit, UnitOrigin::Generated { user: None })
                if !launch.kind.has_process() && self.config.site.is_none() =>
            {
                format!(
                    "needs the user who writes there, such as user = \"www-data\" in [groups.{}] of this server's node.toml",
                    self.group
                )
            }
            _ => return Ok(()),
        };
        Err(format!("`writable` in baton.toml {problem}"))
    }

    /// Creates the missing backing storage of a release, owned by `user`. Does blocking I/O.
    pub(crate) fn provision_writable(
        &self,
        launch: &Launch,
        user: Option<&str>,
    ) -> Result<(), String> {
        let (paths, backing_root) = (self.writable_paths(launch), self.backing_root(launch));
        if paths.is_empty() {
            return Ok(());
        }
        let manifest = self.store.manifest(launch.release).map_err(|it| it.to_string())?;
        let served_paths = self.served_writable_paths(launch)?;
        let create_dirs = || {
            if !launch.kind.has_process() {
                self.directory().create_views_dir()?;
            }
            let owner = user.filter(|it| !it.is_empty()).map(Owner::from_name).transpose()?;
            // For a release of files, the web server reads these paths too, and it may run as
            // another user than PHP.
            let directory_permissions =
                self.directory().permissions().filter(|_| !launch.kind.has_process());
            let permissions_for = |path: &PathBuf| match &served_paths {
                Some(served) => directory_permissions.map(|it| DirPermissions {
                    mode: if served.contains(path) { 0o755 } else { 0o700 },
                    ..it
                }),
                None => directory_permissions,
            };
            paths.iter().try_for_each(|path| {
                let (paths, release) =
                    (std::slice::from_ref(path), (launch.tree.as_path(), &*manifest));
                writable::create_backing_dirs(
                    &backing_root,
                    paths,
                    release,
                    owner,
                    permissions_for(path),
                )
            })
        };
        create_dirs().map_err(|error| format!("{}: {error}", self.config.unit.directory.display()))
    }

    /// Returns the unit lines that mount the backing storage into the release.
    pub(crate) fn writable_mounts(&self, launch: &Launch) -> String {
        let (backing_root, directory) = (self.backing_root(launch), &self.config.unit.directory);
        let line = |path: &PathBuf| {
            format!(
                "BindPaths={}:{}\n",
                writable::backing_dir(&backing_root, path).display(),
                directory.join(path).display()
            )
        };
        self.writable_paths(launch).iter().map(line).collect()
    }
}

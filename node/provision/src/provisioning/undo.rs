//! Removes what baton has set up on this server for a group, after the group was removed or the
//! server has lost a role in it. It can be repeated after any interruption.
//!
//! This module carries out the `undo_plan`, and removes what builds and containers have left.

use std::fs;
use std::path::{Path, PathBuf};

use baton_api::health::follower_unit;
use baton_balancer::domains::certbot;
use baton_balancer::haproxy_config::managed_upstream;
use baton_base::id::GroupName;
use baton_deploy::build::caches;
use baton_files::engine::ContainerEngine;
use baton_files::file::replace;
use baton_files::image;
use baton_files::paths::{DATA_DIR, DEFAULT_CONFIG};
use baton_host::build_caches;
use baton_host::config::{Config, group_directory};
use baton_service::container::{rescue, volumes};
use baton_service::directory::GroupDirectory;
use baton_service::{home, scratch_directories, systemd};
use serde::{Deserialize, Serialize};

use super::change::{delete, path_error, reload_nginx, run_command};
use super::local_machine::LocalMachine;
use super::machine::Machine as _;
use super::snippets::pool_with_include;
use super::undo_plan::{UndoPlan, UndoStage, UndoStep};
use super::{config_text, parse_config, reload_daemon};

/// What stays on a server after the cleanup.
#[derive(Debug, Default, Serialize, Deserialize)]
pub struct GroupLeftovers {
    /// Directories and volumes that the service has written.
    pub data: Vec<String>,
    /// Files that the admin has changed, or that the admin's own files need.
    #[serde(rename = "own")]
    pub admin_files: Vec<String>,
    /// Packages of the system.
    pub packages: Vec<String>,
    /// Whether the daemon was reloaded for a new `node.toml`.
    pub has_reloaded: bool,
    /// Whether the server still has a role in the group.
    pub has_role: bool,
}

/// Roles that a server keeps in a group.
#[derive(Clone, Copy, Debug, Default)]
pub struct RemainingRoles {
    /// Whether it runs the service.
    pub service: bool,
    /// Whether it is a balancer, or has its own nginx behind one.
    pub frontend: bool,
    /// Whether it builds the releases.
    pub builds: bool,
}

struct Cleanup<'a> {
    group: &'a GroupName,
    config: Config,
    plan: UndoPlan<'a>,
}

/// Undoes the provisioning for a group whose service has stopped. `remaining` has the roles that
/// the server keeps, or is `None` if the group is gone. Blocks, and must be called within a tokio
/// runtime.
pub fn undo(
    group: &GroupName,
    remaining: Option<RemainingRoles>,
) -> Result<GroupLeftovers, String> {
    let _lock = super::lock::acquire()?;
    let (is_group_removed, remaining) = (remaining.is_none(), remaining.unwrap_or_default());
    let (config, plan) = (parse_config(&config_text()?)?, UndoPlan::new(group, remaining));
    let mut cleanup = Cleanup { group, config, plan };
    if is_group_removed && Path::new(systemd::UNIT_DIR).join(follower_unit(group)).exists() {
        // The follower (the unit that deploys new commits of the group's repository) also removes
        // its unit by itself.
        let unit_exists = || Path::new(systemd::UNIT_DIR).join(follower_unit(group)).exists();
        baton_deploy::follow::uninstall(group)
            .or_else(|error| if unit_exists() { Err(error.message) } else { Ok(()) })?;
    }
    let (data_dir, mut balancer_lock) = (Path::new(DATA_DIR), None);
    for stage in UndoStage::ALL {
        match stage {
            UndoStage::Frontend if !remaining.frontend => {
                balancer_lock =
                    Some(managed_upstream::lock(data_dir).map_err(path_error(data_dir))?)
            }
            UndoStage::Reload => drop(balancer_lock.take()),
            UndoStage::Configuration => {
                cleanup.remove_storage(remaining)?;
                if is_group_removed {
                    delete(&baton_host::follower_state::path(data_dir, group))?;
                }
            }
            _ => {}
        }
        let steps = cleanup.plan.steps(&LocalMachine, stage)?;
        steps.into_iter().try_for_each(|step| cleanup.apply(step))?;
    }
    Ok(cleanup.plan.leftovers)
}

impl Cleanup<'_> {
    fn apply(&mut self, step: UndoStep) -> Result<(), String> {
        let write = |file: &Path, text: &str| replace(file, text).map_err(path_error(file));
        match step {
            UndoStep::Delete(file) => delete(&file),
            UndoStep::DeleteUnlessNeeded(file) => {
                let Ok(text) = fs::read_to_string(&file) else { return Ok(()) };
                delete(&file)?;
                let test = LocalMachine.nginx_config();
                test.map(drop).or_else(|reason| write(&file, &text).and(Err(reason)))
            }
            // A file that is not in UTF-8 stays byte for byte.
            UndoStep::DropInclude(file) => fs::read_to_string(&file)
                .map_or(Ok(()), |text| write(&file, &pool_with_include(self.group, &text, false))),
            UndoStep::ReloadNginx => reload_nginx(),
            UndoStep::DeleteIfEmpty(path) => {
                if fs::remove_dir(&path).is_err() && path.exists() {
                    self.plan.note_kept_file(&path);
                }
                Ok(())
            }
            UndoStep::DeleteCertificate(domain) => {
                let name = certbot::certificate_name(&domain);
                run_command(&["certbot", "delete", "--non-interactive", "--cert-name", &name])
                    .map(drop)
            }
            UndoStep::Configure(text) => {
                write(Path::new(DEFAULT_CONFIG), &text).and_then(|()| reload_daemon())
            }
        }
    }

    fn remove_storage(&mut self, remaining: RemainingRoles) -> Result<(), String> {
        if !remaining.service && !remaining.builds {
            self.remove_images()?;
            self.remove_caches()?;
        }
        // The daemon has deleted the releases. This removes only empty directories.
        service_directories().for_each(|service| _ = fs::remove_dir(service));
        if !remaining.service {
            scratch_directories(self.group).iter().for_each(|path| self.remove_tree(path));
            self.list_data();
        }
        Ok(())
    }

    /// Removes what builds have left, and lists what an admin has put there.
    fn remove_caches(&mut self) -> Result<(), String> {
        let cache_root = build_caches::home(self.group);
        let remaining_entries =
            build_caches::remove(self.group).map_err(path_error(&cache_root))?;
        remaining_entries
            .foreign
            .iter()
            .chain(&remaining_entries.mounts)
            .for_each(|path| self.plan.note_kept_file(&cache_root.join(path)));
        let _ = fs::remove_dir(&cache_root); // only if it is empty, and neither a link nor a mount
        for path in caches::paths(self.group) {
            self.remove_tree(&path);
        }
        Ok(())
    }

    /// Lists the directory instead if it is a link, or cannot be removed.
    fn remove_tree(&mut self, path: &Path) {
        if path.is_symlink() || baton_files::remove::tree(path).is_err() {
            self.plan.note_kept_file(path);
        }
    }

    fn remove_images(&mut self) -> Result<(), String> {
        let service_engine = self
            .config
            .groups
            .get(self.group)
            .and_then(|group| group.container.as_ref())
            .map(|container| container.engine);
        let Some(engine) = service_engine.or(self.config.builds.get(self.group).copied()) else {
            return Ok(());
        };
        let Ok(program) = engine.executable().map(|program| program.display().to_string()) else {
            return Ok(());
        };
        self.plan.note_package(
            &LocalMachine,
            if engine == ContainerEngine::Docker { "docker.io" } else { "podman" },
        );
        let services = Vec::from_iter(service_directories());
        let is_of_deleted_release = |name: &&str| {
            image::parse_release_id(name).is_some_and(|id| {
                services.iter().all(|service| !service.join(id.to_string()).exists())
            })
        };
        let list_images =
            || run_command(&[program.as_str(), "images", "--format={{.Repository}}:{{.Tag}}"]);
        // The engine keeps an image that has a container, and the daemon may remove one first.
        list_images()?
            .lines()
            .filter(is_of_deleted_release)
            .for_each(|name| _ = run_command(&[program.as_str(), "rmi", name]));
        self.plan.leftovers.admin_files.extend(
            list_images()?
                .lines()
                .filter(is_of_deleted_release)
                .map(|name| format!("the image {name}")),
        );
        tokio::runtime::Handle::current().block_on(caches::remove_layers(engine, self.group))?;
        let names = run_command(&[program.as_str(), "volume", "ls", "--quiet"])?;
        self.plan.leftovers.data.extend(
            names
                .lines()
                .filter(|name| name.starts_with(&volumes::name_prefix(self.group)))
                .map(|name| format!("the volume {name}")),
        );
        Ok(())
    }

    fn list_data(&mut self) {
        let (group, default_directory) =
            (self.group, group_directory(Path::new(DATA_DIR), self.group));
        let databases = GroupDirectory::new(&default_directory, &[]).user_data_path().to_owned();
        let paths = [
            default_directory.with_file_name(format!(".{group}.baton")),
            default_directory,
            databases,
            home::default_path(group),
            rescue::directory(group),
        ];
        // This removes only empty directories.
        paths.iter().for_each(|path| _ = fs::remove_dir(path));
        let configured_paths = self.config.groups.get(group).map(|settings| {
            GroupDirectory::new(&settings.unit.directory, &settings.unit.persist).data_paths()
        });
        let data_paths = std::collections::BTreeSet::from_iter(
            paths.into_iter().chain(configured_paths.unwrap_or_default()),
        );
        self.plan.leftovers.data.extend(
            data_paths.iter().filter(|path| path.exists()).map(|path| path.display().to_string()),
        );
    }
}

fn service_directories() -> impl Iterator<Item = PathBuf> {
    fs::read_dir(Path::new(DATA_DIR).join("releases"))
        .into_iter()
        .flatten()
        .flatten()
        .map(|entry| entry.path())
}

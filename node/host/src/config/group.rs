//! The table `[groups.NAME]` of the config file: how this node runs the service of one group.
//!
//! An adopted service runs under a systemd unit that the admin wrote. For any other service, baton
//! generates the unit. A slot is one of the two instances of a service that can run side by side.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use baton_base::id::GroupName;
use baton_base::slot::{SideBySide, Slot};
use baton_document::activation::Activation;
use serde::{Deserialize, Deserializer};

use super::container::ContainerConfig;
use super::hooks::HooksConfig;
use super::unit::{UnitConfig, UnitEnvironment, UnitOrigin, generated_unit_name};
use super::values;
use crate::site::{SiteKind, WEB_USERS};

/// Settings of one node for one group.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct GroupConfig {
    /// Values of the `${name}` placeholders in the group's service.
    pub vars: BTreeMap<String, String>,
    /// Systemd unit that runs the service, where systemd runs services.
    pub unit: UnitConfig,
    /// Commands that run at certain points of the service's lifecycle.
    pub hooks: HooksConfig,
    /// Second slot, for two instances side by side.
    pub second_slot: Option<SecondSlot>,
    /// Names of adopted units that run workers from the same files.
    pub workers: Vec<String>,
    /// Names of adopted units that restart together with the service, while the server is drained.
    pub together: Vec<String>,
    /// Whether other processes on the server see the release in the directory of an adopted
    /// service.
    pub show_release: bool,
    /// File that records the adopted units which baton has replaced with generated ones.
    pub converted: Option<PathBuf>,
    /// The executable or unit that listens on the group's port and forwards requests to the
    /// service.
    pub port_owner: Option<String>,
    /// Container settings, or `None` if this server runs no images for the group.
    pub container: Option<ContainerConfig>,
    /// Units that are reloaded after a release of files has been switched.
    pub reload: Vec<String>,
    /// Shell command that runs after a release of files has been switched.
    pub activate: Option<String>,
    /// URL or shell command that tells whether the program works with those files.
    pub check: Option<String>,
    /// Name or number of the only user who may read those files.
    pub owner: Option<String>,
    /// The kind of site that baton has set up to serve the group's files.
    pub site: Option<SiteKind>,
    /// Whether the admin chose the directory. In that case only `node.toml` can set the `persist`
    /// paths.
    pub has_custom_directory: bool,
    /// Whether the service gets the variables that the mesh has for the group.
    pub takes_group_env: bool,
    /// Keys of the group's definition in the mesh that this server overrides.
    pub overridden_keys: Vec<&'static str>,
    /// The `persist` paths from the group's definition in the mesh.
    pub mesh_persist_paths: Vec<PathBuf>,
    /// The service's directory from before the mesh gave it `persist` paths. Builds from that time
    /// contain this path in their files.
    pub former_directory: Option<PathBuf>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SecondSlot {
    /// Ports of the first slot and of the second.
    pub ports: [u16; 2],
    /// Whether both instances serve from one socket on the first port. The second port is then used
    /// only to try out a new release.
    pub shares_socket: bool,
}

impl GroupConfig {
    /// Returns the values that a group's document can give to this server.
    pub fn activation(&self) -> Activation {
        Activation {
            directory: self.has_custom_directory.then(|| self.unit.directory.display().to_string()),
            command: self.activate.clone(),
            check: self.check.clone(),
            owner: self.owner.clone(),
        }
    }

    /// Returns whether baton knows of a program that reads the files, so that a switch may take it down.
    pub fn has_consumer(&self) -> bool {
        self.activate.is_some() || self.check.is_some()
    }

    /// Whether the settings work only where systemd runs the services.
    pub fn needs_systemd(&self) -> bool {
        self.unit.needs_systemd()
            || self.container.is_some()
            || !self.reload.is_empty()
            || self.site.is_some()
            || self.side_by_side() == Some(SideBySide::Socket)
    }

    /// Returns the mesh's `persist` paths that do not apply on this server, because its admin chose
    /// the directory and did not list them.
    pub fn ignored_persist_paths(&self) -> Vec<PathBuf> {
        let is_persisted = |path: &&PathBuf| {
            self.container.is_some() || self.unit.persist.iter().any(|it| path.starts_with(it))
        };
        self.mesh_persist_paths.iter().filter(|it| !is_persisted(it)).cloned().collect()
    }

    /// Whether the group's processes run as a user that baton makes for the group alone.
    pub fn has_own_user(&self) -> bool {
        self.unit.origin == UnitOrigin::Generated { user: None }
            && self.container.is_none()
            && self.converted.is_none()
    }

    /// Returns the adopted units of the workers.
    pub fn worker_units(&self) -> impl Iterator<Item = UnitConfig> {
        self.workers.iter().map(|name| self.unit.with_name(name))
    }

    /// Returns the adopted units that restart together with the service.
    pub fn together_units(&self) -> impl Iterator<Item = UnitConfig> {
        self.together.iter().map(|name| self.unit.with_name(name))
    }

    /// Returns the unit names of all slots, of the adopted workers, and of the `together` units.
    pub fn unit_names(&self) -> Vec<String> {
        let slots = self.slots().map(|slot| self.slot_unit(slot).name);
        slots.chain(self.workers.clone()).chain(self.together.clone()).collect()
    }

    /// Returns patterns for the names of all units of the service.
    pub fn unit_patterns(&self) -> Vec<String> {
        let php = self.php_unit().map(|it| it.name);
        self.unit_names().into_iter().chain([self.unit.worker_prefix() + "*"]).chain(php).collect()
    }

    /// Returns the unit of the group's own PHP-FPM, if it has one.
    pub fn php_unit(&self) -> Option<UnitConfig> {
        let name = format!("{}:php.service", self.unit.stem());
        (self.site == Some(SiteKind::Php)).then(|| self.unit.with_name(&name))
    }

    pub fn slots(&self) -> impl Iterator<Item = Slot> + use<> {
        Slot::BOTH.into_iter().take(1 + usize::from(self.second_slot.is_some()))
    }

    /// Returns how requests reach the second slot, or `None` if there is only one slot.
    pub fn side_by_side(&self) -> Option<SideBySide> {
        let SecondSlot { ports: [_, port], shares_socket } = self.second_slot?;
        Some(if shares_socket { SideBySide::Socket } else { SideBySide::Port(port) })
    }

    /// Returns the unit of a slot. Both slots of an adopted service are instances of one template,
    /// named by their ports.
    pub fn slot_unit(&self, slot: Slot) -> UnitConfig {
        let first_unit = &self.unit.name;
        let name = match (slot, self.second_slot, first_unit.split_once('@')) {
            (Slot::First, ..) | (_, None, _) => first_unit.clone(),
            (_, Some(SecondSlot { ports: [_, port], .. }), Some((template, _))) => {
                format!("{template}@{port}.service")
            }
            (_, Some(_), None) => format!("{}.service", slot.with_name(&self.unit.stem())),
        };
        self.unit.with_name(&name)
    }
}

/// The keys of `[groups.NAME]` as written, before defaults are applied.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default, deny_unknown_fields, expecting = "a table such as [groups.web]")]
pub(super) struct RawGroupConfig {
    /// Short form of `units`, into which [`Self::checked`] moves it.
    #[serde(deserialize_with = "values::unit_name")]
    pub(super) unit: Option<String>,
    /// Unit of the service, and then those of its workers.
    #[serde(deserialize_with = "values::unit_names")]
    pub(super) units: Vec<String>,
    #[serde(deserialize_with = "values::unit_names")]
    pub(super) together: Vec<String>,
    pub(super) show_release: Option<bool>,
    #[serde(deserialize_with = "values::file_path")]
    pub(super) converted: Option<PathBuf>,
    pub(super) container: Option<ContainerConfig>,
    #[serde(deserialize_with = "values::directory")]
    pub(super) directory: Option<PathBuf>,
    #[serde(deserialize_with = "values::persist_paths")]
    pub(super) persist: Vec<PathBuf>,
    #[serde(deserialize_with = "values::unit_names")]
    pub(super) reload: Vec<String>,
    #[serde(deserialize_with = "values::activate")]
    pub(super) activate: Option<String>,
    #[serde(deserialize_with = "values::check")]
    pub(super) check: Option<String>,
    #[serde(deserialize_with = "values::owner")]
    pub(super) owner: Option<String>,
    #[serde(deserialize_with = "values::site")]
    pub(super) site: Option<SiteKind>,
    #[serde(deserialize_with = "values::user")]
    pub(super) user: Option<String>,
    #[serde(deserialize_with = "values::file_path")]
    pub(super) env_file: Option<PathBuf>,
    #[serde(deserialize_with = "values::command")]
    pub(super) env_command: Vec<String>,
    pub(super) group_env: Option<bool>,
    #[serde(deserialize_with = "values::credentials")]
    pub(super) credentials: BTreeMap<String, PathBuf>,
    #[serde(deserialize_with = "values::variables")]
    pub(super) vars: BTreeMap<String, String>,
    pub(super) hooks: HooksConfig,
    #[serde(deserialize_with = "values::port_owner")]
    pub(super) port_owner: Option<String>,
    #[serde(deserialize_with = "values::port")]
    pub(super) second_port: Option<u16>,
    pub(super) socket: bool,
    #[serde(skip)]
    pub(super) overridden_keys: Vec<&'static str>,
    #[serde(skip)]
    pub(super) mesh_persist_paths: Vec<PathBuf>,
    /// Whether the mesh has chosen `directory`, and not the administrator.
    #[serde(skip)]
    pub(super) is_directory_from_mesh: bool,
}

pub(super) fn parse_port_owner(text: &str) -> Result<String, String> {
    match text.trim() {
        name if name.is_empty() || name.starts_with('/') => {
            Err("must be the name of a program or of its unit, such as \"nginx\"".to_owned())
        }
        name => Ok(name.to_owned()),
    }
}

pub(super) fn parse_activate(text: &str) -> Result<String, String> {
    let example = || "write a shell command, such as \"systemctl reload infer\"".to_owned();
    (!text.trim().is_empty()).then(|| text.to_owned()).ok_or_else(example)
}

impl RawGroupConfig {
    /// Deserializes a group whose keys do not contradict each other.
    pub(super) fn checked<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let mut group = Self::deserialize(deserializer)?;
        group.units.splice(..0, group.unit.take());
        group.check().map_err(serde::de::Error::custom)?;
        Ok(group)
    }

    /// Rejects keys that contradict each other.
    pub(super) fn check(&self) -> Result<(), &'static str> {
        self.check_container()?;
        self.check_adoption()?;
        if self.site.is_some()
            && (!self.units.is_empty() || self.container.is_some() || self.second_port.is_some())
        {
            return Err(
                "a site has no process of its own: remove site, or unit, container and second_port",
            );
        }
        if [&self.activate, &self.check, &self.owner].iter().any(|value| value.is_some())
            && (self.directory.is_none() || !self.units.is_empty() || self.container.is_some())
        {
            return Err(
                "activate, check and owner are for files: each needs a directory, and no unit or container",
            );
        }
        match (self.units.first(), &self.directory, &self.user) {
            (Some(service_unit), ..) if self.units.iter().skip(1).any(|it| it == service_unit) => {
                Err("a unit is named twice: write either unit or units")
            }
            (Some(_), None, _) => Err("a service that a unit runs needs both unit and directory"),
            (Some(_), _, Some(_)) => Err("the unit names its user already: remove user"),
            (None, None, _) if !self.persist.is_empty() => {
                Err("persist needs the directory in which these files are, such as \"/srv/shop\"")
            }
            _ => self.second_slot().map(drop),
        }
    }

    fn check_adoption(&self) -> Result<(), &'static str> {
        if self.units.is_empty() && self.show_release.is_some() {
            return Err("show_release is only for a service with a unit of its own: remove it");
        }
        if self.converted.is_some() && !self.units.is_empty() {
            return Err(
                "a converted service has no unit of its own. To return to it: baton group convert --back",
            );
        }
        match self.together.as_slice() {
            [] => Ok(()),
            _ if self.units.is_empty() => Err(
                "together needs the unit of an adopted service. For a release with [files], write reload",
            ),
            _ if self.second_port.is_some() => Err(
                "with second_port the server is never drained, so no unit can restart with the service: remove together, or second_port",
            ),
            together_units if together_units.iter().any(|it| self.units.contains(it)) => {
                Err("a unit is named twice: remove it from units, or from together")
            }
            _ => Ok(()),
        }
    }

    fn check_container(&self) -> Result<(), &'static str> {
        match &self.container {
            Some(_) if !self.units.is_empty() => {
                Err("baton writes the unit of a container itself: remove unit, or container")
            }
            Some(_) if self.socket => Err("a container cannot share a socket: remove socket"),
            Some(container) if self.second_port.is_some() && !container.allows_two_slots() => Err(
                "with second_port, two containers run at once: remove ip and aliases, and use ${port} in all ports",
            ),
            _ => Ok(()),
        }
    }

    fn second_slot(&self) -> Result<Option<SecondSlot>, &'static str> {
        let first_port = self.vars.get("port").and_then(|port| port.parse::<u16>().ok());
        match (first_port, self.second_port, self.units.first()) {
            (_, None, _) if self.socket => {
                Err("socket needs a second_port, on which each new release is tried first")
            }
            (_, None, _) => Ok(None),
            (None, ..) => Err("second_port needs a first one, such as vars = { port = \"8000\" }"),
            _ if first_port == self.second_port => {
                Err("second_port must differ from the port in vars")
            }
            (.., Some(_)) if self.socket => {
                Err("socket needs a unit that baton writes: remove socket, or unit")
            }
            (Some(first_port), _, Some(unit))
                if !unit.ends_with(&format!("@{first_port}.service")) =>
            {
                Err(
                    "second_port needs a template unit whose instance is the port, such as shop@8000.service",
                )
            }
            (Some(first_port), Some(second_port), _) => Ok(Some(SecondSlot {
                ports: [first_port, second_port],
                shares_socket: self.socket,
            })),
        }
    }

    /// Applies the defaults. Without a configured `directory`, the service uses the group's
    /// `current` link, where the admin also finds the files.
    pub(super) fn resolve(self, group: &GroupName, data_dir: &Path) -> GroupConfig {
        let default_directory = || baton_files::paths::current_link(data_dir, group);
        let second_slot = self.second_slot().unwrap_or_default(); // `check` has refused errors
        let mut units = self.units.into_iter();
        // With the user of nginx, a site could read and change the data of every other site.
        let user = self.user.filter(|it| self.site.is_none() || !WEB_USERS.contains(&it.as_str()));
        let (name, origin) = match units.next() {
            Some(name) => (name, UnitOrigin::Adopted),
            None => (generated_unit_name(group), UnitOrigin::Generated { user }),
        };
        let has_custom_directory = self.directory.is_some() && !self.is_directory_from_mesh;
        let unit = UnitConfig {
            name,
            directory: self.directory.unwrap_or_else(default_directory),
            persist: self.persist,
            origin,
            environment: UnitEnvironment {
                group_file: None,
                file: self.env_file,
                command: self.env_command,
                credentials: self.credentials,
            },
        };
        GroupConfig {
            takes_group_env: self.group_env.unwrap_or(!unit.is_adopted()),
            overridden_keys: self.overridden_keys,
            mesh_persist_paths: self.mesh_persist_paths,
            former_directory: self.is_directory_from_mesh.then(default_directory),
            vars: self.vars,
            unit,
            hooks: self.hooks,
            second_slot,
            workers: units.collect(),
            together: self.together,
            show_release: self.show_release.unwrap_or_default(),
            port_owner: self.port_owner,
            converted: self.converted,
            container: self.container,
            reload: self.reload,
            activate: self.activate,
            check: self.check,
            owner: self.owner,
            site: self.site,
            has_custom_directory,
        }
    }
}

/// Validates the variable `port`. A value that is not a number is left unchanged, because a release
/// may use it for anything.
pub(super) fn parse_port_variable(text: &str) -> Result<String, String> {
    let digits = text.trim();
    if digits.is_empty() || !digits.bytes().all(|it| it.is_ascii_digit()) {
        return Ok(text.to_owned());
    }
    let invalid_port = |_| format!("{digits} is not a port: write a number up to 65535");
    digits.parse::<u16>().map(|_| digits.to_owned()).map_err(invalid_port)
}

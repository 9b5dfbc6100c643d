//! Settings of one node for one group: the table `[groups.NAME]` of the config file.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use baton_protocol::id::GroupName;

use super::hooks::HooksConfig;
use super::unit::{Environment, UnitConfig, UnitOrigin, generated_name};

/// Settings of one node for one group.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct GroupConfig {
    /// Values of the `${name}` placeholders in the group's service.
    pub vars: BTreeMap<String, String>,
    /// Systemd unit that runs the service, where systemd runs services.
    pub unit: UnitConfig,
    /// Commands that run at the steps of the service.
    pub hooks: HooksConfig,
}

/// Keys of `[groups.NAME]`, as they were written.
#[derive(Default)]
pub(super) struct GroupSettings {
    pub(super) vars: BTreeMap<String, String>,
    pub(super) unit: Option<String>,
    pub(super) directory: Option<PathBuf>,
    pub(super) persist: Vec<PathBuf>,
    pub(super) user: Option<String>,
    pub(super) environment: Environment,
    pub(super) hooks: HooksConfig,
}

/// Names of the keys, for suggestions.
pub(super) const KEYS: [&str; 9] = [
    "unit",
    "directory",
    "persist",
    "user",
    "env_file",
    "env_command",
    "credentials",
    "vars",
    "hooks",
];

impl GroupSettings {
    /// Refuses keys that contradict each other, with the reason.
    pub(super) fn check(&self) -> Result<(), &'static str> {
        match (&self.unit, &self.directory, &self.user) {
            (Some(_), None, _) => Err("a service that a unit runs needs both unit and directory"),
            (Some(_), _, Some(_)) => Err("the unit names its user already: remove user"),
            (None, None, _) if !self.persist.is_empty() => {
                Err("persist needs the directory in which these files are, such as \"/srv/shop\"")
            }
            _ => Ok(()),
        }
    }

    /// Returns the settings with their defaults. A service without a directory of its own finds its files where the
    /// administrator finds them too.
    pub(super) fn resolve(self, group: &GroupName, data_dir: &Path) -> GroupConfig {
        let own = || data_dir.join("current").join(group.as_str());
        let (name, origin) = match self.unit {
            Some(name) => (name, UnitOrigin::Adopted),
            None => (generated_name(group), UnitOrigin::Generated { user: self.user }),
        };
        let unit = UnitConfig {
            name,
            directory: self.directory.unwrap_or_else(own),
            persist: self.persist,
            origin,
            environment: self.environment,
        };
        GroupConfig { vars: self.vars, unit, hooks: self.hooks }
    }
}

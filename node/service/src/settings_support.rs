//! The facts that decide which settings of a group take effect on one server.
//!
//! There are three: the mesh's [`RequestedSettings`], the server's [`LocalGroupSettings`],
//! and the release's [`ReleaseFeatures`].

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

use baton_base::collect::CollectTree as _;
use baton_base::id::GroupName;
use baton_document::activation::Activation;
use baton_document::kind::GroupKind;
use baton_document::stored::StoredDocument;
use baton_rollout::group::state::Group;
use baton_spec::service::{self, ServiceSpec};
use baton_spec::site::SiteRules;
use serde::{Deserialize, Serialize};

use super::directory::GroupDirectory;
use super::env_files::names_in;
use super::systemd::environment::last_output_path;
use baton_api::fix::Fix;
use baton_api::shell::suggest;
use baton_files::engine::ContainerEngine;
use baton_files::paths::DEFAULT_CONFIG;
use baton_host::config::{self, GroupConfig, Hook, UnitConfig};
use baton_host::site::{self, SiteEdition, SiteKind};

/// Settings that the mesh stores for a group.
#[derive(Clone, Debug, Default)]
pub struct RequestedSettings {
    pub document: StoredDocument,
    pub vars: BTreeSet<String>,
    /// Names of the variables that are meant for the service.
    pub variables: BTreeSet<String>,
}

impl RequestedSettings {
    /// Returns the names of the group's variables that override one of a release.
    pub fn overriding_variables(&self, release: Option<&ReleaseFeatures>) -> BTreeSet<String> {
        release.map(|features| &self.variables & &features.variables).unwrap_or_default()
    }

    /// Returns the newest settings of a group.
    pub fn from_group(group: &Group) -> Self {
        let newest_revision = group.settings.revision(group.settings.newest);
        Self {
            document: group.document.clone(),
            vars: newest_revision.vars.keys().cloned().collect_set(),
            variables: newest_revision.variables.keys().cloned().collect_set(),
        }
    }
}

/// Properties of a release that determine which group settings apply.
#[derive(Clone, Debug)]
pub struct ReleaseFeatures {
    /// Whether the release has no process.
    pub is_files: bool,
    pub placeholders: BTreeSet<String>,
    /// Names of the variables that `baton.toml` sets.
    pub variables: BTreeSet<String>,
    pub site: SiteRules,
}

impl ReleaseFeatures {
    pub fn from_spec(spec: &ServiceSpec) -> Self {
        let runs = [&spec.run].into_iter().chain(spec.workers.values());
        let variables = runs.flat_map(|run| run.env.keys().cloned()).collect_set();
        Self {
            is_files: spec.is_files_only,
            placeholders: service::variables(spec),
            variables,
            site: spec.site.clone(),
        }
    }
}

/// Properties of one server that determine which group settings apply.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct LocalGroupSettings {
    /// Kind for which the server is provisioned.
    pub kind: Option<GroupKind>,
    /// Whether the nginx site that baton generates listens on the port of the service.
    #[serde(rename = "listens")]
    pub site_listens_on_port: bool,
    /// Format version of that nginx site.
    pub edition: SiteEdition,
    /// Paths of `persist`.
    pub persist: Vec<PathBuf>,
    /// Whether the release in service has no process.
    pub shows_files: bool,
    /// Whether the admin has given the group a directory, and no unit, container or site.
    pub has_plain_directory: bool,
    /// Hash of the server's activation command, whose text may hold a secret.
    pub activation_hash: Option<String>,
    /// Whether that command, a check or the hook `after_ready` tells if a release of files works.
    pub checks_files: bool,
    /// Whether the server passes the group's environment variables to the service (`group_env`).
    pub takes_variables: bool,
    /// Names of the group's settings that `node.toml` overrides.
    pub overridden: BTreeSet<String>,
    /// Names of `vars` in `node.toml`.
    pub vars: BTreeSet<String>,
    /// Names of the variables of `env_file` and `env_command`.
    pub variables: BTreeSet<String>,
    /// Keys of the group's table in `node.toml`, with their values if these cannot be secret.
    pub keys: BTreeMap<String, String>,
}

impl LocalGroupSettings {
    /// Inspects this server. Does blocking I/O.
    pub fn detect(group: &GroupName, config: &GroupConfig, keys: BTreeMap<String, String>) -> Self {
        let unit = &config.php_unit().unwrap_or_else(|| config.unit.clone());
        Self {
            kind: provisioned_kind(config),
            site_listens_on_port: config
                .vars
                .get("port")
                .is_some_and(|port| site::has_port(group, port)),
            edition: SiteEdition::detect(group),
            persist: unit.persist.clone(),
            shows_files: GroupDirectory::new(&unit.directory, &unit.persist).shows_files(),
            has_plain_directory: config.has_custom_directory
                && !config.unit.is_adopted()
                && provisioned_kind(config).is_none(),
            activation_hash: config.activate.as_deref().map(command_hash),
            checks_files: config.has_consumer()
                || config.hooks.commands.contains_key(&Hook::AfterReady),
            takes_variables: config.takes_group_env,
            overridden: config.overridden_keys.iter().map(|it| (*it).to_owned()).collect_set(),
            vars: config.vars.keys().cloned().collect_set(),
            variables: local_variables(unit),
            keys,
        }
    }

    /// Returns whether the server's activation command is `command`.
    pub fn activates_with(&self, command: Option<&str>) -> bool {
        self.activation_hash == command.map(command_hash)
    }

    /// Returns whether the server is provisioned for images.
    pub fn has_engine(&self) -> bool {
        self.kind.is_some_and(|kind| !kind.is_site())
    }

    /// Returns whether the server is provisioned to serve only files.
    pub fn is_site(&self) -> bool {
        self.kind.is_some_and(GroupKind::is_site)
    }
}

pub fn provisioned_kind(config: &GroupConfig) -> Option<GroupKind> {
    match (config.site, config.container.as_ref().map(|it| it.engine)) {
        (Some(SiteKind::Static), _) => Some(GroupKind::Static),
        (Some(SiteKind::Php), _) => Some(GroupKind::Php),
        (None, Some(ContainerEngine::Docker)) => Some(GroupKind::Docker),
        (None, Some(ContainerEngine::Podman)) => Some(GroupKind::Podman),
        (None, None) => None,
    }
}

fn command_hash(command: &str) -> String {
    blake3::hash(command.as_bytes()).to_string()
}

/// Returns whether provisioning would change this server's `directory`, `activate`, `check` or `owner`. Does blocking
/// I/O.
pub fn is_activation_outdated(
    group: &GroupName,
    config: &GroupConfig,
    activation: &Activation,
) -> bool {
    if activation.directory.is_none() || config.activation() == *activation {
        return false;
    }
    let text = config::read(Path::new(DEFAULT_CONFIG)).unwrap_or_default();
    config::activation::with_activation(&text, group, activation)
        .is_ok_and(|new_text| new_text != text)
}

/// Returns the names of the variables that `env_file` and `env_command` give to a unit. Does
/// blocking I/O.
pub(crate) fn local_variables(unit: &UnitConfig) -> BTreeSet<String> {
    let command_output_file =
        (!unit.environment.command.is_empty()).then(|| last_output_path(unit));
    unit.environment
        .file
        .iter()
        .chain(&command_output_file)
        .flat_map(|it| names_in(it))
        .collect_set()
}

/// Explains how to add a path to `persist` on a server with these settings.
pub fn persist_hint(group: &GroupName, settings: Option<&GroupConfig>) -> String {
    match settings.is_some_and(|it| it.has_custom_directory) {
        true => format!(
            "add it to `persist` under [groups.{group}] in node.toml, and run: {}",
            suggest(Fix::reload_config())
        ),
        false => format!("run: {}", suggest(Fix::set_group(group).option("--persist", "PATH"))),
    }
}

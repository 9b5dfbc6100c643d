//! Determines which settings of a group take effect on one server, and explains why the others do
//! not.
//!
//! Three inputs decide this: the mesh's [`RequestedSettings`], the server's [`LocalGroupSettings`],
//! and the release's [`ReleaseFeatures`].

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

use baton_base::collect::CollectTree as _;
use baton_base::id::GroupName;
use baton_rollout::cluster::document::activation::Activation;
use baton_rollout::cluster::group::Group;
use baton_rollout::cluster::settings::definition::{GroupKind, ServiceLayout};
use baton_spec::service::{self, ServiceSpec};
use baton_spec::site::SiteRules;
use serde::{Deserialize, Serialize};

use super::directory::GroupDirectory;
use super::env_files::names_in;
use super::site_rules::persist_conflict;
use super::systemd::environment::last_output_path;
use baton_api::fix::Fix;
use baton_api::shell::suggest;
use baton_api::text::list_paths;
use baton_files::engine::ContainerEngine;
use baton_files::paths::DEFAULT_CONFIG;
use baton_host::config::{self, GroupConfig, Hook, UnitConfig};
use baton_host::site::{self, SiteEdition, SiteKind};

/// Settings that the mesh stores for a group.
#[derive(Clone, Debug, Default)]
pub struct RequestedSettings {
    /// Ports, paths and kind.
    pub layout: ServiceLayout,
    pub activation: Activation,
    vars: BTreeSet<String>,
    /// Names of the variables that are meant for the service.
    variables: BTreeSet<String>,
}

impl RequestedSettings {
    /// Returns the names of the group's variables that override one of a release.
    pub fn overriding_variables(&self, release: Option<&ReleaseFeatures>) -> BTreeSet<String> {
        release.map(|features| &self.variables & &features.variables).unwrap_or_default()
    }

    /// Returns the newest settings of a group.
    pub fn from_group(group: &Group) -> Self {
        let newest_revision = group.settings.revision(group.settings.newest);
        let definition = group.settings.definition.clone().unwrap_or_default();
        Self {
            layout: definition.layout,
            activation: definition.activation,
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
    placeholders: BTreeSet<String>,
    /// Names of the variables that `baton.toml` sets.
    variables: BTreeSet<String>,
    site: SiteRules,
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
    kind: Option<GroupKind>,
    /// Whether the nginx site that baton generates listens on the port of the service.
    #[serde(rename = "listens")]
    site_listens_on_port: bool,
    /// Format version of that nginx site.
    edition: SiteEdition,
    /// Paths of `persist`.
    persist: Vec<PathBuf>,
    /// Whether the release in service has no process.
    shows_files: bool,
    /// Whether the admin has given the group a directory, and no unit, container or site.
    pub has_plain_directory: bool,
    /// Hash of the server's activation command, whose text may hold a secret.
    activation_hash: Option<String>,
    /// Whether that command or the hook `after_ready` tells if a release of files works.
    pub checks_files: bool,
    /// Whether the server passes the group's environment variables to the service (`group_env`).
    takes_variables: bool,
    /// Names of the group's settings that `node.toml` overrides.
    overridden: BTreeSet<String>,
    /// Names of `vars` in `node.toml`.
    vars: BTreeSet<String>,
    /// Names of the variables of `env_file` and `env_command`.
    variables: BTreeSet<String>,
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
            shows_files: GroupDirectory::new(&unit.directory, &unit.persist).is_link(),
            has_plain_directory: config.has_custom_directory
                && !config.unit.is_adopted()
                && provisioned_kind(config).is_none(),
            activation_hash: config.activate.as_deref().map(command_hash),
            checks_files: config.activate.is_some()
                || config.hooks.commands.contains_key(&Hook::AfterReady),
            takes_variables: config.takes_group_env,
            overridden: config.overridden_keys.iter().map(|it| (*it).to_owned()).collect_set(),
            vars: config.vars.keys().cloned().collect_set(),
            variables: local_variables(unit),
            keys,
        }
    }

    /// Describes each setting that has no effect on this server, and how to fix that. `release` is
    /// `None` if it is unknown. The paths of `persist` are checked by
    /// [`PreflightFacts::data_loss_warning`](super::preflight::PreflightFacts::data_loss_warning).
    pub fn ineffective_settings(
        &self,
        group: &str,
        requested: &RequestedSettings,
        release: Option<&ReleaseFeatures>,
    ) -> Vec<String> {
        // Destructured in full, so that a new setting cannot be forgotten here.
        let RequestedSettings { layout, activation, vars, variables } = requested;
        let ServiceLayout {
            kind,
            port,
            second_port,
            persist: _,
            separate_files: _,
            keeps_directory: _,
        } = layout;
        let is_files = release.map_or(self.shows_files, |it| it.is_files) || self.is_site();
        let removal_advice = |what: &str| {
            format!(
                "Remove {what} from [groups.{group}] there, and run there: {}",
                suggest(Fix::reload_config())
            )
        };
        let provision_command = suggest(
            Fix::create_group(group)
                .option("--kind", kind.or(self.kind).map_or("", GroupKind::name)),
        );
        let mut warnings = Vec::new();
        let has_other_command = self.activation_hash.is_some()
            && self.activation_hash != activation.command.as_deref().map(command_hash);
        if activation.directory.is_some() && has_other_command {
            warnings.push(format!(
                "node.toml has another activation command than the group, and the server runs that one. Change activate under [groups.{group}] \
                 there, and run there: {}",
                suggest(Fix::reload_config())
            ));
        }
        if kind.is_some_and(|it| self.kind != Some(it)) {
            warnings.push(format!(
                "--kind has no effect, because the server is not prepared for it: {provision_command}"
            ));
        }
        if port.is_some() && self.overridden.contains("port") {
            warnings.push(format!(
                "--port has no effect, because node.toml has {}",
                self.keys.get("port").map_or("another one", String::as_str)
            ));
        } else if port.is_some() && self.is_site() && !self.site_listens_on_port {
            warnings.push(format!(
                "--port has no effect, because baton's site for nginx does not have it: {provision_command}"
            ));
        }
        if release.is_some_and(|features| features.site != SiteRules::default()) && !self.is_site()
        {
            warnings.push("root, closed and fallback under [files] have no effect, because baton has not set up the web server. Write these rules into your own site".to_owned());
        }
        if self.activation_hash.is_some() && release.is_some_and(|features| !features.is_files) {
            warnings.push("a server with an activation command refuses this release, because it has a process".to_owned());
        }
        if second_port.is_some() && is_files {
            warnings
                .push("--second-port has no effect, because files switch in one step".to_owned());
        } else if second_port.is_some() && self.overridden.contains("second_port") {
            warnings.push("--second-port has no effect, because node.toml has another one, or a unit or container that cannot run twice".to_owned());
        }
        if let Some(names) = join_names(vars.intersection(&self.vars)) {
            warnings.push(format!(
                "--var has no effect for {names}, because node.toml has a value of its own. {}",
                removal_advice("it")
            ));
        }
        if let Some(names) =
            release.and_then(|features| join_names(vars.difference(&features.placeholders)))
        {
            warnings.push(format!(
                "--var has no effect for {names}, because baton.toml has no such placeholder. For the service's environment: baton env set"
            ));
        }
        match (join_names(variables.iter()), join_names(variables.intersection(&self.variables))) {
            (Some(all_names), _) if !self.takes_variables => warnings.push(format!(
                "the service does not get {all_names}, because a variable can run code with the rights of its unit. To consent, for each of these \
                 servers: baton --ssh SERVER config set groups.{group}.group_env true"
            )),
            (Some(all_names), _) if is_files && self.activation_hash.is_some() => warnings.push(format!(
                "the activation command does not get {all_names}, because it runs as root; tasks, jobs and workers do"
            )),
            (Some(all_names), _) if is_files && self.kind != Some(GroupKind::Php) => warnings.push(format!(
                "the pages do not get {all_names}, because baton does not run the program that serves these files; tasks, jobs and workers do. \
                 For PHP: {}. For the build alone: baton env set --build=only",
                suggest(Fix::create_group(group).option("--kind", "php"))
            )),
            (_, Some(overridden_names)) => warnings.push(format!(
                "the group's value has no effect for {overridden_names}, because env_file or env_command in node.toml sets another one"
            )),
            _ => {}
        }
        warnings
    }

    /// Returns why the server's nginx site cannot apply the rules of a release, if it cannot.
    pub fn site_blocker(&self, group: &str, release: &ReleaseFeatures) -> Option<String> {
        let kind =
            self.kind.filter(|kind| kind.is_site() && release.site != SiteRules::default())?;
        match self.edition {
            SiteEdition::First => Some(site::outdated_site_message(group, kind.name())),
            SiteEdition::Second => persist_conflict(&release.site, &self.persist),
        }
    }

    /// Returns why the server would switch files elsewhere than the group says, or without its
    /// activation command.
    pub fn activation_blocker(&self, group: &str, activation: &Activation) -> Option<String> {
        let directory = activation.directory.as_ref()?;
        let missing_key = match (self.has_plain_directory, &self.activation_hash) {
            (false, _) => "directory",
            (true, None) if activation.command.is_some() => "activate",
            (true, _) => return None,
        };
        Some(format!(
            "node.toml lacks {missing_key} under [groups.{group}]. Add it there and reload, or let baton write it over ssh: {}",
            suggest(Fix::set_group(group).option("--directory", directory))
        ))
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

fn join_names<'a>(names: impl Iterator<Item = &'a String>) -> Option<String> {
    let names = Vec::from_iter(names.map(Into::into));
    (!names.is_empty()).then(|| list_paths(&names))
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

/// Returns whether provisioning would change this server's `directory` or `activate`. Does blocking
/// I/O.
pub fn is_activation_outdated(
    group: &GroupName,
    config: &GroupConfig,
    activation: &Activation,
) -> bool {
    let Some(directory) = &activation.directory else { return false };
    if config.unit.directory == Path::new(directory) && config.activate == activation.command {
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

#[cfg(test)]
mod tests {
    use super::*;

    fn activation() -> Activation {
        Activation { directory: Some("/srv/model".to_owned()), command: Some("reload".to_owned()) }
    }

    fn server(has_plain_directory: bool, command: Option<&str>) -> LocalGroupSettings {
        let activation_hash = command.map(command_hash);
        LocalGroupSettings { has_plain_directory, activation_hash, ..Default::default() }
    }

    #[test]
    fn blocker_names_the_missing_key() {
        let blocker = |server: LocalGroupSettings| server.activation_blocker("ml", &activation());
        assert!(blocker(server(false, None)).unwrap().starts_with("node.toml lacks directory "));
        assert!(blocker(server(true, None)).unwrap().starts_with("node.toml lacks activate "));
        assert_eq!(blocker(server(true, Some("other"))), None);
    }

    #[test]
    fn server_with_another_activation_command_gets_a_warning() {
        let requested = RequestedSettings { activation: activation(), ..Default::default() };
        let warnings =
            |command| server(true, Some(command)).ineffective_settings("ml", &requested, None);
        assert!(warnings("reload").is_empty());
        assert!(warnings("other").concat().contains("another activation command"));
    }
}

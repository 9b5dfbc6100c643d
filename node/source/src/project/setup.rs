//! Generates the commands that `baton new` suggests: create a group for the project, install its
//! packages, set its variables, and deploy.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use baton_api::fix::Fix;
use baton_api::shell::suggest;
use baton_api::view::{GroupView, NodeView};
use baton_base::collect::CollectTree as _;
use baton_mesh::trust::certificate::MemberRole;
use toml_edit::value;

use super::catalog::ProposalKind;
use super::declarations::has_word;
use super::proposal::{ServiceProposal, toml_array, toml_inline_table, toml_table};

/// File with the variables for production.
pub(super) const VARIABLES_FILE: &str = ".env.production";

/// The user replaces this with the real domain.
pub const DOMAIN_PLACEHOLDER: &str = "DOMAIN";

const FIRST_PORT: u16 = 8000;

/// What the suggested commands need to know about the mesh.
#[derive(Debug, Default)]
pub struct MeshOverview {
    /// The first entry is the server on which commands run.
    pub nodes: Vec<NodeView>,
    pub groups: Vec<GroupView>,
    /// Ports that are in use on the first server.
    pub listening_ports: BTreeSet<u16>,
    /// For each server, the prefix that runs a command there as root, such as
    /// `ssh -t dev@web1 sudo`.
    pub root_prefixes: BTreeMap<String, String>,
    /// Global options that every command needs, each with a leading space.
    pub options: String,
}

/// Steps from a proposal to the first deployment.
#[derive(Debug, Default)]
pub struct SetupPlan {
    /// Commands to run before the deployment. Empty if the user must put a file such as
    /// `wp-config.php` on each server.
    pub commands: Vec<String>,
    /// Whether the mesh has a group for the service already.
    pub has_group: bool,
    /// Command that deploys.
    pub deploy: String,
    /// Lines for the `node.toml` of each server.
    pub node_toml: String,
    /// Warnings about what the commands could break.
    pub(super) warnings: Vec<String>,
    /// Explanations of the chosen options.
    pub(super) reasons: Vec<String>,
}

impl MeshOverview {
    /// Returns whether a group has this name, or runs a service of this name.
    pub fn has_name(&self, name: &str) -> bool {
        self.groups.iter().any(|group| group.name == name || group.service.as_deref() == Some(name))
    }

    /// Returns the groups that run `service`, and the groups of that name that run nothing yet.
    fn groups_of(&self, service: &str) -> Vec<&GroupView> {
        let is_match =
            |group: &&GroupView| group.service.as_ref().unwrap_or(&group.name) == service;
        self.groups.iter().filter(is_match).collect()
    }

    /// Returns the servers that can run a service. Those that only balance or build are used only
    /// if there are no others.
    fn candidate_servers(&self) -> Vec<&str> {
        let is_balancer_or_builder = |node: &NodeView| {
            let uses_node = |group: &GroupView| {
                group.watchers.contains(&node.name)
                    || group.settings.builder.as_ref() == Some(&node.name)
            };
            node.groups.is_empty() && self.groups.iter().any(uses_node)
        };
        let members =
            self.nodes.iter().filter(|node| node.role != MemberRole::Witness && node.connected);
        let (balancers_and_builders, other_servers): (Vec<_>, Vec<_>) =
            members.partition(|node| is_balancer_or_builder(node));
        let candidates =
            if other_servers.is_empty() { balancers_and_builders } else { other_servers };
        candidates.into_iter().map(|node| node.name.as_str()).collect()
    }

    /// Returns the balancer options for a new group. Reuses the balancer of the other groups, or
    /// else picks a witness (a server that only votes), or else the given server.
    fn balancer_options(&self, first_server: &str) -> String {
        let settings = || self.groups.iter().map(|group| &group.settings);
        let settings_with_site = settings().filter(|settings| settings.has_balancer_site());
        let existing_balancers =
            settings_with_site.chain(settings()).map(|it| &it.balancers).find(|it| !it.is_empty());
        if let Some(external_balancer) =
            settings().find_map(|it| it.behind.as_ref()).filter(|_| existing_balancers.is_none())
        {
            let networks =
                Vec::from_iter(external_balancer.networks.iter().map(ToString::to_string));
            return format!(
                "--behind {} --front-port {}",
                networks.join(","),
                self.free_port(FIRST_PORT + 1000)
            );
        }
        let witness =
            self.nodes.iter().find(|node| node.role == MemberRole::Witness && node.connected);
        let balancers = match existing_balancers {
            Some(names) => Vec::from_iter(names.iter().map(String::as_str)).join(","),
            None => witness.map_or(first_server, |node| &node.name).to_owned(),
        };
        format!("--balancer {balancers} --domain {DOMAIN_PLACEHOLDER}")
    }

    fn is_port_taken(&self, port: u16) -> bool {
        let mut settings = self.groups.iter().map(|group| &group.settings);
        self.listening_ports.contains(&port)
            || settings.any(|group| {
                [group.port, group.second_port, group.behind.as_ref().map(|it| it.port)]
                    .contains(&Some(port))
            })
    }

    /// Returns a free port whose successor is also free. Each group reserves the next port for its
    /// second slot, in which a second instance runs during an update.
    fn free_port(&self, from: u16) -> u16 {
        let mut ports = (from..u16::MAX).step_by(2);
        ports
            .find(|port| !self.is_port_taken(*port) && !self.is_port_taken(port + 1))
            .unwrap_or(from)
    }
}

/// Returns the first of `name`, `name-2` and so on that is not taken.
pub fn free_name(name: &str, is_taken: impl Fn(&str) -> bool) -> String {
    let numbered_names = (2..u16::MAX).map(|number| format!("{name}-{number}"));
    [name.to_owned()].into_iter().chain(numbered_names).find(|it| !is_taken(it)).unwrap_or_default()
}

impl ServiceProposal {
    /// Returns the commands for the project in `directory`. If `mesh` has no servers, the commands
    /// have placeholders for their names.
    pub fn setup(&self, directory: &Path, mesh: &MeshOverview) -> SetupPlan {
        let (mut setup, service, baton) =
            (SetupPlan::default(), &self.service, format!("baton{}", mesh.options));
        let existing_groups = mesh.groups_of(service);
        let group = existing_groups
            .first()
            .map_or_else(|| free_name(service, |name| mesh.has_name(name)), |it| it.name.clone());
        let fixed_port =
            self.merged.port.as_deref().filter(|_| self.kind() == ProposalKind::Process);
        let fixed_port = fixed_port.and_then(|port| port.parse().ok());
        let port = fixed_port.unwrap_or_else(|| mesh.free_port(FIRST_PORT));
        setup.has_group = !existing_groups.is_empty();
        setup.node_toml = self.node_toml(&group, port);
        setup.deploy = format!(
            "{baton} deploy -g {}",
            if existing_groups.len() > 1 { "GROUP" } else { &group }
        );
        if setup.has_group {
            let names =
                Vec::from_iter(existing_groups.iter().map(|group| group.name.as_str())).join(", ");
            setup.warnings.push(format!(
                "the mesh has a group for the service {service} already: {names}. If that is another project, change `service` in baton.toml, and run: baton new --dry-run"
            ));
        }
        let Some(persist) = self.persist_option() else { return setup };
        let mut servers = mesh.candidate_servers();
        if setup.has_group {
            servers.retain(|name| {
                mesh.nodes.iter().any(|node| node.name == *name && node.groups.contains(&group))
            });
        } else {
            if fixed_port.is_some_and(|port| mesh.is_port_taken(port)) {
                setup.warnings.push(format!("another program has port {port}, at which the service always listens. Let it read the variable PORT"));
            }
            servers.truncate(if self.may_keep_files() { 1 } else { usize::MAX });
            let has_one_server = self.may_keep_files() || servers.len() == 1;
            let names = match servers.as_slice() {
                [] if has_one_server => "SERVER".to_owned(),
                [] => "SERVER,…".to_owned(),
                names => names.join(","),
            };
            let has_two_slots =
                has_one_server && self.kind() != ProposalKind::Files && fixed_port.is_none();
            let second_port_option = has_two_slots.then(|| format!(" --second-port {}", port + 1));
            setup.commands.push(format!(
                "{baton} group create {group}{} --servers {names} --port {port}{}{persist} {}",
                self.kind_option(),
                second_port_option.unwrap_or_default(),
                mesh.balancer_options(servers.first().unwrap_or(&"SERVER"))
            ));
            setup.reasons.extend(
                has_one_server.then(|| self.single_server_note(&group, has_two_slots)).flatten(),
            );
        }
        setup.commands.extend(self.install_commands(mesh, &servers));
        // Only before the first deployment: a new value would end all sessions of a running
        // service.
        let random_variables = self
            .random_variables
            .iter()
            .filter(|_| existing_groups.iter().all(|group| group.version.is_none()));
        setup.commands.extend(random_variables.map(|name| {
            format!("printf %s \"$(openssl rand -hex 32)\" | {baton} env set {name} -g {group}")
        }));
        let is_static = self.is_static();
        let import = format!(
            "{baton} env import -g {group}{} <{VARIABLES_FILE}",
            match is_static {
                true => " --build",
                false if self.has_javascript_build() => " --build=public",
                false => "",
            }
        );
        if directory.join(VARIABLES_FILE).metadata().is_ok_and(|file| file.len() > 0) {
            setup.commands.push(import);
        } else if !is_static || !self.variables.is_empty() {
            setup.commands.push(format!("test ! -s {VARIABLES_FILE} || {import}"));
        }
        setup
    }

    /// Returns the `persist` paths whose data visitors would miss on another server.
    fn data_paths(&self) -> Vec<&str> {
        let paths = self.merged.persist.iter().map(String::as_str);
        paths.filter(|path| !has_word(path, &["log", "logs", "env", "php"])).collect()
    }

    fn keeps_files(&self) -> bool {
        self.merged.stores_data_in_files || !self.data_paths().is_empty()
    }

    /// Whether baton cannot tell if the application keeps files. A second server would then break it
    /// unnoticed.
    fn may_keep_files(&self) -> bool {
        self.keeps_files() || (self.merged.writes_among_sources && !self.has_database_server)
    }

    /// Explains why the group has one server, and what that means for updates.
    fn single_server_note(&self, group: &str, has_two_slots: bool) -> Option<String> {
        let paths = Some(self.data_paths().join(", ")).filter(|paths| !paths.is_empty());
        let reason = self.keeps_files().then(|| {
            format!(
                "the application keeps files{}, and each server would have its own, so the group gets one server",
                paths.map(|paths| format!(" in {paths}")).unwrap_or_default()
            )
        });
        let reason = reason.or_else(|| {
            self.may_keep_files().then(|| {
                format!(
                    "the application may keep files, so the group gets one server. If it keeps none, or in shared storage, grow with `{}`",
                    suggest(Fix::add_server_to("SERVER", group))
                )
            })
        });
        let downtime = suggest(Fix::allow_downtime(group));
        let update = match (self.kind(), has_two_slots) {
            (ProposalKind::Files, _) => None,
            (_, true) if self.keeps_files() => Some(format!(
                "with --second-port, an update briefly runs two instances, which share the files. If the application cannot do that, leave the option out, and run: {downtime}"
            )),
            (_, true) => Some(format!(
                "with --second-port, an update briefly runs two instances on the one server. If the application cannot do that, leave the option out, and run: {downtime}"
            )),
            (_, false) => Some(format!(
                "with its fixed port, each update stops the service. To agree: {downtime}"
            )),
        };
        reason.into_iter().chain(update).reduce(|reason, update| format!("{reason}; {update}"))
    }

    fn kind_option(&self) -> &'static str {
        match (self.kind(), &self.merged.user) {
            (ProposalKind::Process, _) => "",
            (ProposalKind::Files, None) => " --kind static",
            (ProposalKind::Files, Some(_)) => " --kind php",
            (ProposalKind::Image, _) => " --kind docker",
        }
    }

    /// Returns the option `--persist` with a leading space; `None` if only `node.toml` can describe
    /// the group.
    fn persist_option(&self) -> Option<String> {
        let is_process = self.kind() == ProposalKind::Process;
        // PHP gets the group's variables, so it needs no `.env` file.
        let paths =
            self.merged.persist.iter().filter(|path| is_process || !path.starts_with(".env"));
        let paths = Vec::from_iter(paths.map(String::as_str));
        let is_plain = |path: &&str| {
            path.chars()
                .all(|character| character.is_ascii_alphanumeric() || "._-/".contains(character))
                && !path.ends_with(".php")
        };
        (paths.iter().all(is_plain) && !(is_process && self.merged.user.is_some())).then(|| {
            match paths.is_empty() {
                true => String::new(),
                false => format!(" --persist {}", paths.join(",")),
            }
        })
    }

    /// Returns the commands that install system packages. Build packages go only to the first of
    /// `servers`, which is where the build runs.
    fn install_commands(&self, mesh: &MeshOverview, servers: &[&str]) -> Vec<String> {
        let merged = &self.merged;
        let lines = servers.iter().enumerate().filter_map(|(number, server)| {
            let build_packages = merged.build_packages.iter().chain(&merged.build_tools).filter(|_| number == 0);
            let packages = merged.packages.iter().chain(build_packages).map(String::as_str).collect_set();
            let as_root = mesh.root_prefixes.get(*server).filter(|_| !packages.is_empty())?;
            Some(format!(
                "{as_root} apt-get -qq update && {as_root} apt-get -qq install --no-install-recommends {}",
                Vec::from_iter(packages).join(" ")
            ))
        });
        lines.collect()
    }

    /// Returns the lines for the `node.toml` of each server.
    fn node_toml(&self, group: &str, port: u16) -> String {
        let (merged, service) = (&self.merged, &self.service);
        let (port, parent) =
            if self.kind() == ProposalKind::Files { (80, "/var/www") } else { (port, "/srv") };
        let is_image = self.kind() == ProposalKind::Image;
        let keys = toml_table([
            (
                "vars",
                Some(toml_inline_table(&BTreeMap::from([("port".to_owned(), port.to_string())]))),
            ),
            ("directory", (!is_image).then(|| value(format!("{parent}/{service}")))),
            ("persist", (!is_image).then(|| toml_array(&merged.persist))),
            ("user", merged.user.as_ref().map(value)),
        ]);
        let secrets = merged
            .secrets
            .as_ref()
            .map(|description| format!("env_file = \"/etc/{service}.env\" # with {description}\n"));
        let engine = if is_image {
            format!(
                "[groups.{group}.container]\nengine = \"docker\"\n[builds]\n{group} = \"docker\"\n"
            )
        } else {
            String::new()
        };
        format!("[groups.{group}]\n{keys}{}{engine}", secrets.unwrap_or_default())
    }
}

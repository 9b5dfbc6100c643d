//! Previews the effect of applying a document (a group's whole configuration), from the cluster
//! state and the servers' preflight responses. For the current document, the preview is the work
//! that is still left.
//!
//! A server has up to two slots, each with its own port, so that a new release can start beside the
//! old one.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use baton_base::collect::CollectTree as _;
use baton_base::id::{GroupName, NodeId, NodeName};
use baton_base::slot::Slot;
use baton_document::GroupDocument;
use baton_document::kind::GroupKind;
use baton_document::policy::RolloutStrategy;
use baton_document::ports::slot_ports;
use baton_document::text::KeyDifference;
use baton_problem::fix::{Explanation, Fix, explain};
use baton_rollout::group::state::Group;
use baton_rollout::log::event::CommandRejection;
use baton_rollout::settings::command::ReplaceDocument;
use baton_rollout::state::ClusterState;
use baton_traffic::balancer::ports::Ports;
use baton_traffic::site::domain::Domain;

/// A server's response to a preflight check of a definition.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct ServerPreflight {
    /// Ports that the server would end up with, given its `node.toml`.
    pub ports: Ports,
    /// Slot that currently gets the traffic.
    pub slot: Slot,
    /// Those of `ports` on which some process already listens.
    #[serde(rename = "listening")]
    pub listening_ports: BTreeSet<u16>,
    /// Whether root has provisioned the server for its roles.
    pub is_prepared: bool,
    /// Whether the service has its own systemd unit, which baton does not stop.
    pub is_adopted: bool,
    /// Whether the service runs with the user and the variables of a unit that it once had.
    #[serde(default)]
    pub is_converted: bool,
    /// Whether the health check of the release in service names its port by number.
    #[serde(default)]
    pub has_fixed_port: bool,
    /// Whether the server's `node.toml` says nothing about the group.
    #[serde(default)]
    pub lacks_table: bool,
    /// Whether the server is to be a balancer, and runs no nginx or HAProxy that an admin has set
    /// up.
    #[serde(rename = "is_bare", default)]
    pub lacks_balancer_program: bool,
    /// Whether the daemon has yet to take up the definition's layout.
    #[serde(default)]
    pub awaits_reload: bool,
    /// Paths with user data of the group. Set if the change removes the server or a path.
    #[serde(rename = "data")]
    pub data_paths: Vec<String>,
}

/// Part that a change takes away, and that needs a person's consent.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, derive_more::Display)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
#[serde(rename_all = "kebab-case")]
#[cfg_attr(feature = "schemas", schemars(rename = "Removal"))]
pub enum RemovedItem {
    /// Server of the group.
    #[display("{_0} leaves the group: it is drained, and its service stops")]
    Server(NodeName),
    /// Balancer of the group.
    #[display("{_0} is no balancer any more, and users who still come there get no answer")]
    Balancer(NodeName),
    /// Domain of the group.
    #[display("{_0} is no longer served")]
    Domain(Domain),
    /// Domain of another group, which moves here.
    #[display("the group {_0} has {_1}, and gives it up")]
    TakenDomain(GroupName, Domain),
    /// Path of `persist`.
    #[display("from its next start on, the service no longer sees the files in {_0}")]
    Path(String),
    /// Port to which users come without a balancer that baton steers.
    #[display("port {_0} closes, and baton steers no balancer that would lead its users elsewhere")]
    Port(u16),
}

/// Effect of a document.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
#[serde(default)]
#[cfg_attr(feature = "schemas", schemars(rename = "Preview"))]
pub struct ChangePreview {
    /// Whether the group is new.
    pub creates: bool,
    /// Keys that change.
    pub differences: Vec<KeyDifference>,
    /// Parts that go.
    pub removals: Vec<RemovedItem>,
    /// Whether the group has changed in another way since the generation in the document.
    pub overwrites: bool,
    /// Servers that restart for a port.
    pub restarts: BTreeSet<NodeName>,
    /// Servers whose other slot takes a port or gives one up, which needs no restart.
    pub adjusts: BTreeSet<NodeName>,
    /// Servers whose daemon has yet to take up the ports and paths.
    pub reloads: BTreeSet<NodeName>,
    /// Servers that are drained, and leave.
    pub leaves: BTreeSet<NodeName>,
    /// Servers that stay without a line in the document, because a token or their `node.toml` has brought them.
    pub joined: BTreeSet<NodeName>,
    /// Servers that root has prepared for their roles.
    pub prepared: BTreeSet<NodeName>,
    /// Servers whose service has a unit of its own.
    pub adopted: BTreeSet<NodeName>,
    /// Balancers on which no nginx or HAProxy of a person runs.
    pub bare: BTreeSet<NodeName>,
    /// Servers in service that have not answered.
    pub silent: BTreeSet<NodeName>,
    /// Places with data that stay on each server.
    pub data: BTreeMap<NodeName, Vec<String>>,
    /// Further servers that lack what an adopted or converted service has on each server, each with a server that has it.
    pub unlike: BTreeMap<NodeName, NodeName>,
    /// Reasons for which the next deployment would be refused, or wait.
    pub warnings: Vec<String>,
}

impl ChangePreview {
    /// Returns why the servers in `unlike` cannot be added.
    pub fn unlike_refusal(&self, group: &GroupName) -> Option<Explanation> {
        let (_, model) = self.unlike.first_key_value()?;
        let servers = Vec::from_iter(self.unlike.keys().map(NodeName::as_str)).join(",");
        let problem = explain(format!(
            "{group} was adopted, and {servers} would lack its user and its variables, which \
             only the servers have"
        ));
        let fix = Fix::add_server_to(&servers, group).option("--like", model);
        Some(problem.suggest(". To copy them: ", fix).append(format!(
            ". If your tools set the server up, let them write [groups.{group}] into its node.toml"
        )))
    }
}

/// Returns the effect of replacing a document.
///
/// # Errors
/// The command would be rejected, or the servers could not carry it out.
pub fn preview(
    cluster: &ClusterState,
    replacement: &ReplaceDocument,
    responses: &BTreeMap<NodeId, ServerPreflight>,
) -> Result<ChangePreview, CommandRejection> {
    cluster.check_change(replacement)?;
    let (name, group) = (&replacement.group, cluster.group_or_default(&replacement.group));
    let (old_document, new_document) =
        (cluster.document(name), cluster.with_names(name, &replacement.document));
    let (edits, creates) = (&group.settings.edits, !cluster.groups().contains_key(name));
    let removed_servers =
        &(&group.document.servers | &edits.leaving) - &replacement.document.servers;
    let staying_members = group.members.iter().filter(|(node, _)| !removed_servers.contains(node));
    let servers_where = |holds: fn(&ServerPreflight) -> bool| {
        cluster.names_of(responses.iter().filter(|(_, it)| holds(it)).map(|(node, _)| node))
    };
    let mut preview = ChangePreview {
        creates,
        differences: old_document.differences(&new_document),
        removals: removals(cluster, &group, replacement, [&old_document, &new_document]),
        leaves: cluster.names_of(&removed_servers),
        joined: &cluster.names_of(staying_members.clone().map(|(node, _)| node))
            - &new_document.servers,
        prepared: servers_where(|preflight| preflight.is_prepared),
        adopted: servers_where(|preflight| preflight.is_adopted),
        bare: servers_where(|preflight| preflight.lacks_balancer_program),
        reloads: servers_where(|preflight| preflight.awaits_reload),
        silent: cluster.names_of(
            group
                .members
                .keys()
                .filter(|node| group.counts(**node) && !responses.contains_key(node)),
        ),
        data: responses
            .iter()
            .filter(|(_, preflight)| !preflight.data_paths.is_empty())
            .filter_map(|(node, preflight)| {
                Some((cluster.members().get(node)?.name.clone(), preflight.data_paths.clone()))
            })
            .collect_map(),
        unlike: unlike_servers(cluster, &group, replacement, responses),
        ..ChangePreview::default()
    };
    if let Some(kind) = new_document.kind.filter(|kind| !kind.is_site())
        && old_document.kind.is_none()
        && group.stable.is_some()
    {
        preview.warnings.push(format!(
            "{name} runs no container today. The kind {} prepares its servers for images, \
                 and cannot be changed again",
            kind.name()
        ));
    }
    let has_changed_paths =
        !old_document.persist.is_empty() && old_document.persist != new_document.persist;
    if has_changed_paths && responses.values().any(|it| is_custom(&it)) {
        preview.warnings.push(format!(
            "{name} was adopted, so persist has effect only as far as [groups.{name}] in \
                 each server's node.toml has the same paths"
        ));
    }
    let has_changed_port = old_document.port.is_some() && old_document.port != new_document.port;
    if has_changed_port && responses.values().any(|it| it.is_adopted) {
        preview.warnings.push(format!(
            "the adopted unit of {name} does not learn of the new port. Change it there, too"
        ));
    }
    preview.overwrites = !creates
        && !preview.differences.is_empty()
        && replacement.printed_generation.is_some_and(|printed_generation| {
            printed_generation != edits.generation
                && edits.last_applied_file != Some((printed_generation, replacement.person.clone()))
        });
    let mut in_service_preflights = Vec::new();
    for (node, member) in staying_members.filter(|(node, _)| group.counts(**node)) {
        let Some(preflight) = responses.get(node) else { continue };
        let (current_ports, desired_ports) =
            (slot_ports(member.ports), slot_ports(preflight.ports));
        if preflight.slot.pick(current_ports).is_some()
            && preflight.slot.pick(current_ports) != preflight.slot.pick(desired_ports)
        {
            preview.restarts.extend(cluster.names_of([node]));
        }
        if preflight.slot.other().pick(current_ports) != preflight.slot.other().pick(desired_ports)
        {
            preview.adjusts.extend(cluster.names_of([node]));
        }
        // nginx opens the port of a site in advance.
        let is_taken = |port: &&u16| {
            member.ports.service.is_some()
                && !group.can_switch_files
                && ![current_ports, [old_document.port, old_document.second_port]]
                    .concat()
                    .contains(&Some(**port))
        };
        if let Some(port) = preflight
            .listening_ports
            .iter()
            .filter(is_taken)
            .find(|_| group.active_rollout().is_none())
        {
            return Err(CommandRejection::InvalidState(format!(
                "another program has port {port} on {}. Choose a free one",
                cluster.node_name(*node)
            )));
        }
        in_service_preflights.push(preflight);
    }
    check_feasible(&group, [&old_document, &new_document], &in_service_preflights, &preview)
        .map_err(CommandRejection::InvalidState)?;
    Ok(preview)
}

/// Finds the added servers that are bare, if each server in service has an adopted or a
/// converted service.
fn unlike_servers(
    cluster: &ClusterState,
    group: &Group,
    replacement: &ReplaceDocument,
    responses: &BTreeMap<NodeId, ServerPreflight>,
) -> BTreeMap<NodeName, NodeName> {
    let in_service = || responses.iter().filter(|(node, _)| group.counts(**node));
    let is_custom = in_service().all(|(_, server)| is_custom(&server));
    let Some(model) =
        cluster.names_of(in_service().map(|(node, _)| node)).pop_first().filter(|_| is_custom)
    else {
        return BTreeMap::new();
    };
    let is_bare = |node: &&NodeId| {
        !group.members.contains_key(node) && responses.get(node).is_some_and(|it| it.lacks_table)
    };
    let bare_servers = cluster.names_of(replacement.document.servers.iter().filter(is_bare));
    bare_servers.into_iter().map(|server| (server, model.clone())).collect_map()
}

fn removals(
    cluster: &ClusterState,
    group: &Group,
    replacement: &ReplaceDocument,
    [old_document, new_document]: [&GroupDocument; 2],
) -> Vec<RemovedItem> {
    let has_balancer = group.is_watched() || !new_document.balancers.is_empty();
    let closed_ports = [
        old_document.front_port.filter(|_| old_document.front_port != new_document.front_port),
        old_document.port.filter(|_| old_document.port != new_document.port && !has_balancer),
    ];
    // A container has volumes in place of the directories of a process.
    let moves_to_container = group.stable.is_some()
        && old_document.kind.is_none()
        && new_document.kind.is_some_and(|kind| !kind.is_site());
    let taken_domains = cluster.domains_of_other_groups(&replacement.group, &replacement.document);
    (old_document.servers.difference(&new_document.servers).cloned().map(RemovedItem::Server))
        .chain(
            old_document
                .balancers
                .difference(&new_document.balancers)
                .cloned()
                .map(RemovedItem::Balancer),
        )
        .chain(
            old_document
                .domains
                .iter()
                .filter(|domain| !new_document.domains.contains(domain))
                .cloned()
                .map(RemovedItem::Domain),
        )
        .chain(
            taken_domains
                .into_iter()
                .map(|(other, domain)| RemovedItem::TakenDomain(other, domain)),
        )
        .chain(
            old_document
                .persist
                .iter()
                .filter(|path| moves_to_container || !new_document.persist.contains(*path))
                .cloned()
                .map(RemovedItem::Path),
        )
        .chain(
            closed_ports
                .into_iter()
                .flatten()
                .filter(|_| group.counted_members().next().is_some())
                .map(RemovedItem::Port),
        )
        .collect()
}

fn is_custom(server: &&ServerPreflight) -> bool {
    server.is_adopted || server.is_converted
}

/// Rejects a change that the servers in service cannot carry out.
fn check_feasible(
    group: &Group,
    [old_document, new_document]: [&GroupDocument; 2],
    servers: &[&ServerPreflight],
    preview: &ChangePreview,
) -> Result<(), String> {
    let name = &new_document.name;
    let changes_port = old_document.port.is_some() && old_document.port != new_document.port;
    let needs_drain = changes_port
        || (old_document.second_port.is_some()
            && old_document.second_port != new_document.second_port)
        || !old_document.servers.is_subset(&new_document.servers);
    if let Some(server) = preview.silent.first().filter(|_| needs_drain) {
        let alternative = match group.present_members().count() {
            0 | 1 => String::new(),
            _ => format!(", or go on without it: baton server quarantine {server} -g {name}"),
        };
        return Err(format!(
            "{server} does not answer, so the servers of {name} cannot take turns. Bring it \
             back{alternative}"
        ));
    }
    if needs_drain && group.active_rollout().is_none() && group.runs_several_releases() {
        return Err(format!(
            "{name} runs more than one release, so its servers cannot take turns. First deploy \
             one of them everywhere"
        ));
    }
    if servers.is_empty() || !preview.silent.is_empty() {
        return Ok(());
    }
    let becomes_site = old_document.kind.is_none()
        && new_document.kind.is_some_and(GroupKind::is_site)
        && !group.can_switch_files;
    if becomes_site
        && servers
            .iter()
            .any(|preflight| !preflight.is_prepared && !preflight.listening_ports.is_empty())
    {
        return Err(format!(
            "the process of {name} has the port that nginx would need. Create another group on \
             another port, deploy there, and give it the domain, which moves in one step"
        ));
    }
    let needs_two_ports = new_document.policy.strategy == RolloutStrategy::BlueGreen
        && (old_document.policy.strategy != RolloutStrategy::BlueGreen
            || old_document.second_port != new_document.second_port);
    if needs_two_ports
        && (group.can_switch_files
            || servers.iter().all(|preflight| !preflight.ports.has_second_port()))
    {
        let reason = if group.can_switch_files {
            "Its files switch in one step anyway"
        } else if servers.iter().any(|preflight| preflight.is_adopted) {
            "An adopted unit runs only once, unless it is a template such as shop@8000.service"
        } else {
            "Add --second-port PORT, or choose --strategy rolling"
        };
        return Err(format!(
            "blue-green needs two ports on each server, and no server of {name} would have them. \
             {reason}"
        ));
    }
    if changes_port && servers.iter().all(|preflight| preflight.ports.service != new_document.port)
    {
        return Err(format!(
            "each server of {name} has its port in node.toml, which overrides that of the group. \
             Remove it there first: {}",
            Fix::config_unset(format!("groups.{name}.vars.port"))
        ));
    }
    if changes_port
        && servers.iter().any(|preflight| preflight.is_converted && preflight.has_fixed_port)
    {
        return Err(format!(
            "the health check of the release in service names the old port. First deploy one \
             with ${{port}} under [ready]: {}",
            Fix::deploy_project(name)
        ));
    }
    if old_document.directory.is_none()
        && new_document.directory.is_some()
        && servers.iter().any(is_custom)
    {
        return Err(format!(
            "{name} was adopted, and keeps its own directory. Leave out directory"
        ));
    }
    let is_seamless = |preflight: &ServerPreflight| {
        preflight.ports.has_second_port()
            || preflight.slot == Slot::Second
            || new_document.kind.is_some_and(GroupKind::is_site)
    };
    match servers {
        [only_server]
            if changes_port
                && !is_seamless(only_server)
                && !new_document.policy.allow_downtime
                && new_document.servers.is_subset(&old_document.servers) =>
        {
            Err(format!(
                "{name} has one server, so a new port means downtime. Add --second-port PORT, or \
                 --allow-downtime"
            ))
        }
        _ => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use baton_document::stored_v7::PolicyChange;

    use baton_rollout::tests::documents::{SHOP, read};
    use baton_rollout::tests::{TestCluster, node};
    use std::time::Duration;

    #[test]
    fn overwriting_another_admins_change_is_detected() {
        let mut mesh = TestCluster::with_shop();
        let mut file = mesh.cluster.document(&mesh.group);
        let overwrites = |mesh: &TestCluster, file: &GroupDocument| {
            preview(&mesh.cluster, &mesh.replacement_for(file).unwrap(), &[].into())
                .unwrap()
                .overwrites
        };
        for path in ["a", "b"] {
            file.persist.insert(path.to_owned());
            assert!(
                !overwrites(&mesh, &file),
                "the file has made each change since it was printed"
            );
            mesh.apply(&file).unwrap();
        }
        let late = mesh.replacement_for(&file).unwrap();
        let change = PolicyChange { soak: Some(Duration::from_secs(1)), ..PolicyChange::default() };
        mesh.submit_ok(1, mesh.policy_command(&mesh.group, change));
        assert!(overwrites(&mesh, &file));
        assert!(matches!(mesh.submit_replacement(&late), Err(CommandRejection::Stale(_))));
    }

    #[test]
    fn blue_green_is_refused_if_no_server_would_have_two_ports() {
        let mesh = TestCluster::with_shop();
        let replacement = mesh
            .replacement_for(&read(&format!(
                "{SHOP}second_port = 8001\npolicy.strategy = 'blue-green'"
            )))
            .unwrap();
        let adopted = [1, 2, 3].map(|number| {
            (node(number), ServerPreflight { is_adopted: true, ..ServerPreflight::default() })
        });
        assert!(
            preview(&mesh.cluster, &replacement, &adopted.into())
                .unwrap_err()
                .to_string()
                .contains("An adopted unit")
        );
    }

    #[test]
    fn a_domain_moves_in_one_entry_but_not_to_a_group_without_a_release() {
        let mut mesh = TestCluster::with_shop();
        let blog = "name = 'blog'\nbalancers = 'n1'\ndomains = 'blog.example'";
        mesh.apply(&read(blog)).unwrap();
        assert!(
            mesh.apply(&read(&blog.replace("blog.", "shop.")))
                .unwrap_err()
                .to_string()
                .contains("no release")
        );
        let replacement = mesh
            .replacement_for(&read(&SHOP.replace("shop.example", "shop.example,blog.example")))
            .unwrap();
        assert!(matches!(
            preview(&mesh.cluster, &replacement, &[].into()).unwrap().removals[..],
            [RemovedItem::TakenDomain(..)]
        ));
        mesh.submit_replacement(&replacement).unwrap();
        assert_eq!(
            Vec::from_iter(mesh.cluster.groups().values().map(|group| group.domains().len())),
            [0, 2]
        );
    }
}

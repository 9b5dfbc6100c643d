//! Previews the effect of applying a document, from the cluster state and the servers' preflight
//! responses. For the current document, the preview is the work that is still left.

use core::fmt;
use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use super::ports::slot_ports;
use super::replacement::ReplaceDocument;
use super::{GroupDocument, KeyDifference};
use crate::cluster::ClusterState;
use crate::cluster::event::CommandRejection;
use crate::cluster::group::{Group, Ports};
use crate::cluster::policy::RolloutStrategy;
use crate::cluster::settings::definition::GroupKind;
use crate::domain::Domain;
use crate::slot::Slot;
use baton_base::collect::CollectTree as _;
use baton_base::id::{GroupName, NodeId, NodeName};

/// A server's response to a preflight check of a definition.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct ServerPreflight {
    /// Ports that the server would end up with, given its `node.toml`.
    pub ports: Ports,
    /// Slot that currently gets the traffic.
    pub slot: Slot,
    /// Those of `ports` on which some process already listens.
    pub listening: BTreeSet<u16>,
    /// Whether root has provisioned the server for its roles.
    pub is_prepared: bool,
    /// Whether the service has its own systemd unit, which baton does not stop.
    pub is_adopted: bool,
    /// Whether the server is to be a balancer, and runs no nginx or HAProxy that an admin has set
    /// up.
    #[serde(default)]
    pub is_bare: bool,
    /// Paths with user data of the group. Set if the change removes the server or a path.
    pub data: Vec<String>,
}

/// Part that a change takes away, and that needs a person's consent.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
#[serde(rename_all = "kebab-case")]
#[cfg_attr(feature = "schemas", schemars(rename = "Removal"))]
pub enum RemovedItem {
    /// Server of the group.
    Server(NodeName),
    /// Balancer of the group.
    Balancer(NodeName),
    /// Domain of the group.
    Domain(Domain),
    /// Domain of another group, which moves here.
    TakenDomain(GroupName, Domain),
    /// Path of `persist`.
    Path(String),
    /// Port to which users come without a balancer that baton steers.
    Port(u16),
}

impl fmt::Display for RemovedItem {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Server(name) => {
                write!(f, "{name} leaves the group: it is drained, and its service stops")
            }
            Self::Balancer(name) => write!(
                f,
                "{name} is no balancer any more, and users who still come there get no answer"
            ),
            Self::Domain(domain) => write!(f, "{domain} is no longer served"),
            Self::TakenDomain(other, domain) => {
                write!(f, "the group {other} has {domain}, and gives it up")
            }
            Self::Path(path) => {
                write!(f, "from its next start on, the service no longer sees the files in {path}")
            }
            Self::Port(port) => write!(
                f,
                "port {port} closes, and baton steers no balancer that would lead its users elsewhere"
            ),
        }
    }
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
}

impl ClusterState {
    /// Returns the effect of replacing a document.
    ///
    /// # Errors
    /// The command would be rejected, or the servers could not carry it out.
    pub fn preview(
        &self,
        replacement: &ReplaceDocument,
        responses: &BTreeMap<NodeId, ServerPreflight>,
    ) -> Result<ChangePreview, CommandRejection> {
        self.check_change(replacement)?;
        let (name, group) = (&replacement.group, self.group_or_default(&replacement.group));
        let (before, after) = (
            self.document(name),
            self.build_document(name, &replacement.definition, &replacement.policy),
        );
        let (edits, creates) = (&group.settings.edits, !self.groups.contains_key(name));
        let gone = &(&group.desired_definition().servers | &edits.leaving)
            - &replacement.definition.servers;
        let staying = group.members.iter().filter(|(node, _)| !gone.contains(node));
        let mut preview = ChangePreview {
            creates,
            differences: before.differences(&after),
            removals: self.removals(&group, replacement, [&before, &after]),
            leaves: self.names_of(&gone),
            joined: &self.names_of(staying.clone().map(|(node, _)| node)) - &after.servers,
            prepared: self.names_of(
                responses
                    .iter()
                    .filter(|(_, preflight)| preflight.is_prepared)
                    .map(|(node, _)| node),
            ),
            adopted: self.names_of(
                responses
                    .iter()
                    .filter(|(_, preflight)| preflight.is_adopted)
                    .map(|(node, _)| node),
            ),
            bare: self.names_of(
                responses.iter().filter(|(_, preflight)| preflight.is_bare).map(|(node, _)| node),
            ),
            silent: self.names_of(
                group
                    .members
                    .keys()
                    .filter(|node| group.counts(**node) && !responses.contains_key(node)),
            ),
            data: responses
                .iter()
                .filter(|(_, preflight)| !preflight.data.is_empty())
                .filter_map(|(node, preflight)| {
                    Some((self.members.get(node)?.name.clone(), preflight.data.clone()))
                })
                .collect_map(),
            ..ChangePreview::default()
        };
        preview.overwrites = !creates
            && !preview.differences.is_empty()
            && replacement.printed_at.is_some_and(|printed| {
                printed != edits.generation
                    && edits.last_file != Some((printed, replacement.person.clone()))
            });
        let mut in_service = Vec::new();
        for (node, member) in staying.filter(|(node, _)| group.counts(**node)) {
            let Some(preflight) = responses.get(node) else { continue };
            let (current, desired) = (slot_ports(member.ports), slot_ports(preflight.ports));
            if preflight.slot.pick(current).is_some()
                && preflight.slot.pick(current) != preflight.slot.pick(desired)
            {
                preview.restarts.extend(self.names_of([node]));
            }
            if preflight.slot.other().pick(current) != preflight.slot.other().pick(desired) {
                preview.adjusts.extend(self.names_of([node]));
            }
            // nginx opens the port of a site in advance.
            let is_taken = |port: &&u16| {
                member.ports.service.is_some()
                    && !group.switches_files
                    && ![current, [before.port, before.second_port]]
                        .concat()
                        .contains(&Some(**port))
            };
            if let Some(port) =
                preflight.listening.iter().filter(is_taken).find(|_| group.active().is_none())
            {
                return Err(CommandRejection::InvalidState(format!(
                    "another program has port {port} on {}. Choose a free one",
                    self.node_name(*node)
                )));
            }
            in_service.push(preflight);
        }
        check_feasible(&group, [&before, &after], &in_service, &preview)
            .map_err(CommandRejection::InvalidState)?;
        Ok(preview)
    }

    fn removals(
        &self,
        group: &Group,
        replacement: &ReplaceDocument,
        [before, after]: [&GroupDocument; 2],
    ) -> Vec<RemovedItem> {
        let has_balancer = group.is_watched() || !after.balancers.is_empty();
        let ports = [
            before.front_port.filter(|_| before.front_port != after.front_port),
            before.port.filter(|_| before.port != after.port && !has_balancer),
        ];
        // A container has volumes in place of the directories of a process.
        let moves_to_container = group.stable.is_some()
            && before.kind.is_none()
            && after.kind.is_some_and(|kind| !kind.is_site());
        let taken = self.domains_of_other_groups(&replacement.group, &replacement.definition);
        (before.servers.difference(&after.servers).cloned().map(RemovedItem::Server))
            .chain(
                before.balancers.difference(&after.balancers).cloned().map(RemovedItem::Balancer),
            )
            .chain(
                before
                    .domains
                    .iter()
                    .filter(|domain| !after.domains.contains(domain))
                    .cloned()
                    .map(RemovedItem::Domain),
            )
            .chain(taken.into_iter().map(|(other, domain)| RemovedItem::TakenDomain(other, domain)))
            .chain(
                before
                    .persist
                    .iter()
                    .filter(|path| moves_to_container || !after.persist.contains(*path))
                    .cloned()
                    .map(RemovedItem::Path),
            )
            .chain(
                ports
                    .into_iter()
                    .flatten()
                    .filter(|_| group.counted().next().is_some())
                    .map(RemovedItem::Port),
            )
            .collect()
    }
}

/// Rejects a change that the servers in service cannot carry out.
fn check_feasible(
    group: &Group,
    [before, after]: [&GroupDocument; 2],
    servers: &[&ServerPreflight],
    preview: &ChangePreview,
) -> Result<(), String> {
    let name = &after.name;
    let moves = before.port.is_some() && before.port != after.port;
    let drains = moves
        || (before.second_port.is_some() && before.second_port != after.second_port)
        || !before.servers.is_subset(&after.servers);
    if let Some(server) = preview.silent.first().filter(|_| drains) {
        let alternative = match group.present().count() {
            0 | 1 => String::new(),
            _ => format!(", or go on without it: baton server quarantine {server} -g {name}"),
        };
        return Err(format!(
            "{server} does not answer, so the servers of {name} cannot take turns. Bring it back{alternative}"
        ));
    }
    if drains && group.active().is_none() && group.runs_several_releases() {
        return Err(format!(
            "{name} runs more than one release, so its servers cannot take turns. First deploy one of them everywhere"
        ));
    }
    if servers.is_empty() || !preview.silent.is_empty() {
        return Ok(());
    }
    let becomes_site = before.kind.is_none()
        && after.kind.is_some_and(GroupKind::is_site)
        && !group.switches_files;
    if becomes_site
        && servers.iter().any(|preflight| !preflight.is_prepared && !preflight.listening.is_empty())
    {
        return Err(format!(
            "the process of {name} has the port that nginx would need. Create another group on another port, deploy there, and give it the domain, which moves in one step"
        ));
    }
    let needs_two = after.policy.strategy == RolloutStrategy::BlueGreen
        && (before.policy.strategy != RolloutStrategy::BlueGreen
            || before.second_port != after.second_port);
    if needs_two
        && (group.switches_files
            || servers.iter().all(|preflight| !preflight.ports.has_second_port()))
    {
        let reason = if group.switches_files {
            "Its files switch in one step anyway"
        } else if servers.iter().any(|preflight| preflight.is_adopted) {
            "An adopted unit runs only once, unless it is a template such as shop@8000.service"
        } else {
            "Add --second-port PORT, or choose --strategy rolling"
        };
        return Err(format!(
            "blue-green needs two ports on each server, and no server of {name} would have them. {reason}"
        ));
    }
    if moves && servers.iter().all(|preflight| preflight.ports.service != after.port) {
        return Err(format!(
            "each server of {name} has its port in node.toml, which overrides that of the group. Remove it there first"
        ));
    }
    let is_seamless = |preflight: &ServerPreflight| {
        preflight.ports.has_second_port()
            || preflight.slot == Slot::Second
            || after.kind.is_some_and(GroupKind::is_site)
    };
    match servers {
        [only]
            if moves
                && !is_seamless(only)
                && !after.policy.allow_downtime
                && after.servers.is_subset(&before.servers) =>
        {
            Err(format!(
                "{name} has one server, so a new port means downtime. Add --second-port PORT, or --allow-downtime"
            ))
        }
        _ => Ok(()),
    }
}

//! Effect that a document would have, by the log and by the answers of the servers. For the present document, it is the work that is left.

use core::fmt;
use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use super::ports::of_slots;
use super::replacement::Replacement;
use super::{Difference, Document};
use crate::domain::Domain;
use crate::fleet::Fleet;
use crate::fleet::event::Refusal;
use crate::fleet::group::{Group, Ports};
use crate::fleet::policy::Strategy;
use crate::fleet::settings::definition::GroupKind;
use crate::slot::Slot;
use baton_base::collect::CollectTree as _;
use baton_base::id::{GroupName, NodeId, NodeName};

/// Answer of a server on a definition.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct ServerFit {
    /// Ports that it would have in the end, given its `node.toml`.
    pub ports: Ports,
    /// Slot that has the users.
    pub slot: Slot,
    /// Ports among these at which a program listens.
    pub listening: BTreeSet<u16>,
    /// Whether root has prepared it for its roles.
    pub is_prepared: bool,
    /// Whether the service has a unit of its own, which baton does not stop.
    pub is_adopted: bool,
    /// Whether it is to be a balancer, and runs none that a person has set up.
    #[serde(default)]
    pub is_bare: bool,
    /// Places with data of the group's users, if the server or a path is to go.
    pub data: Vec<String>,
}

/// Part that a change takes away, and that needs a person's consent.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
#[serde(rename_all = "kebab-case")]
pub enum Removal {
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

impl fmt::Display for Removal {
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
pub struct Preview {
    /// Whether the group is new.
    pub creates: bool,
    /// Keys that change.
    pub differences: Vec<Difference>,
    /// Parts that go.
    pub removals: Vec<Removal>,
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

impl Fleet {
    /// Returns the effect of an order.
    ///
    /// # Errors
    /// The log would refuse the order, or the servers could not follow it.
    pub fn preview(
        &self,
        order: &Replacement,
        answers: &BTreeMap<NodeId, ServerFit>,
    ) -> Result<Preview, Refusal> {
        self.check_change(order)?;
        let (name, group) = (&order.group, self.group_or_default(&order.group));
        let (before, after) =
            (self.document(name), self.document_with(name, &order.definition, &order.policy));
        let (edits, creates) = (&group.settings.edits, !self.groups.contains_key(name));
        let gone =
            &(&group.wanted_definition().servers | &edits.leaving) - &order.definition.servers;
        let staying = group.members.iter().filter(|(node, _)| !gone.contains(node));
        let mut preview = Preview {
            creates,
            differences: before.differences(&after),
            removals: self.removals(&group, order, [&before, &after]),
            leaves: self.names_of(&gone),
            joined: &self.names_of(staying.clone().map(|(node, _)| node)) - &after.servers,
            prepared: self
                .names_of(answers.iter().filter(|(_, fit)| fit.is_prepared).map(|(node, _)| node)),
            adopted: self
                .names_of(answers.iter().filter(|(_, fit)| fit.is_adopted).map(|(node, _)| node)),
            bare: self
                .names_of(answers.iter().filter(|(_, fit)| fit.is_bare).map(|(node, _)| node)),
            silent: self.names_of(
                group
                    .members
                    .keys()
                    .filter(|node| group.counts(**node) && !answers.contains_key(node)),
            ),
            data: answers
                .iter()
                .filter(|(_, fit)| !fit.data.is_empty())
                .filter_map(|(node, fit)| {
                    Some((self.members.get(node)?.name.clone(), fit.data.clone()))
                })
                .collect_map(),
            ..Preview::default()
        };
        preview.overwrites = !creates
            && !preview.differences.is_empty()
            && order.printed_at.is_some_and(|printed| {
                printed != edits.generation
                    && edits.last_file != Some((printed, order.person.clone()))
            });
        let mut in_service = Vec::new();
        for (node, member) in staying.filter(|(node, _)| group.counts(**node)) {
            let Some(fit) = answers.get(node) else { continue };
            let (present, wanted) = (of_slots(member.ports), of_slots(fit.ports));
            if fit.slot.pick(present).is_some() && fit.slot.pick(present) != fit.slot.pick(wanted) {
                preview.restarts.extend(self.names_of([node]));
            }
            if fit.slot.other().pick(present) != fit.slot.other().pick(wanted) {
                preview.adjusts.extend(self.names_of([node]));
            }
            // nginx opens the port of a site in advance.
            let is_taken = |port: &&u16| {
                member.ports.service.is_some()
                    && !group.switches_files
                    && ![present, [before.port, before.second_port]]
                        .concat()
                        .contains(&Some(**port))
            };
            if let Some(port) =
                fit.listening.iter().filter(is_taken).find(|_| group.active().is_none())
            {
                return Err(Refusal::Order(format!(
                    "another program has port {port} on {}. Choose a free one",
                    self.called(*node)
                )));
            }
            in_service.push(fit);
        }
        check_followed(&group, [&before, &after], &in_service, &preview).map_err(Refusal::Order)?;
        Ok(preview)
    }

    fn removals(
        &self,
        group: &Group,
        order: &Replacement,
        [before, after]: [&Document; 2],
    ) -> Vec<Removal> {
        let is_steered = group.is_watched() || !after.balancers.is_empty();
        let ports = [
            before.front_port.filter(|_| before.front_port != after.front_port),
            before.port.filter(|_| before.port != after.port && !is_steered),
        ];
        // A container has volumes in place of the directories of a process.
        let gets_engine = group.stable.is_some()
            && before.kind.is_none()
            && after.kind.is_some_and(|kind| !kind.is_site());
        let taken = self.taken_domains(&order.group, &order.definition);
        (before.servers.difference(&after.servers).cloned().map(Removal::Server))
            .chain(before.balancers.difference(&after.balancers).cloned().map(Removal::Balancer))
            .chain(
                before
                    .domains
                    .iter()
                    .filter(|domain| !after.domains.contains(domain))
                    .cloned()
                    .map(Removal::Domain),
            )
            .chain(taken.into_iter().map(|(other, domain)| Removal::TakenDomain(other, domain)))
            .chain(
                before
                    .persist
                    .iter()
                    .filter(|path| gets_engine || !after.persist.contains(*path))
                    .cloned()
                    .map(Removal::Path),
            )
            .chain(
                ports
                    .into_iter()
                    .flatten()
                    .filter(|_| group.counted().next().is_some())
                    .map(Removal::Port),
            )
            .collect()
    }
}

/// Refuses a change that the servers in service cannot follow.
fn check_followed(
    group: &Group,
    [before, after]: [&Document; 2],
    servers: &[&ServerFit],
    preview: &Preview,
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
    if becomes_site && servers.iter().any(|fit| !fit.is_prepared && !fit.listening.is_empty()) {
        return Err(format!(
            "the process of {name} has the port that nginx would need. Create another group on another port, deploy there, and give it the domain, which moves in one step"
        ));
    }
    let needs_two = after.policy.strategy == Strategy::BlueGreen
        && (before.policy.strategy != Strategy::BlueGreen
            || before.second_port != after.second_port);
    if needs_two && (group.switches_files || servers.iter().all(|fit| !fit.ports.has_second())) {
        let why = if group.switches_files {
            "Its files switch in one step anyway"
        } else if servers.iter().any(|fit| fit.is_adopted) {
            "An adopted unit runs only once, unless it is a template such as shop@8000.service"
        } else {
            "Add --second-port PORT, or choose --strategy rolling"
        };
        return Err(format!(
            "blue-green needs two ports on each server, and no server of {name} would have them. {why}"
        ));
    }
    if moves && servers.iter().all(|fit| fit.ports.service != after.port) {
        return Err(format!(
            "each server of {name} has its port in node.toml, which overrides that of the group. Remove it there first"
        ));
    }
    let is_seamless = |fit: &ServerFit| {
        fit.ports.has_second()
            || fit.slot == Slot::Second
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

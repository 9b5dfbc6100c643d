//! Stores a group's definition, and checks it against the members and the other groups.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::log::event::{ClusterEvent, CommandRejection};
use crate::state::ClusterState;
use baton_base::collect::CollectTree as _;
use baton_base::id::{GroupName, NodeId};
use baton_base::limits::WATCHERS_MAX;
use baton_document::definition::{BuildLocation, GroupDefinition, LocalDefinition};
use baton_mesh::trust::certificate::MemberRole;

/// Command that creates a definition or adds to it. It is idempotent.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct DefineGroup {
    pub group: GroupName,
    /// Parts to add.
    pub added: GroupDefinition,
    pub person: String,
}

impl ClusterState {
    pub(crate) fn define(
        &mut self,
        command: &DefineGroup,
    ) -> Result<Vec<ClusterEvent>, CommandRejection> {
        let DefineGroup { group: name, added, .. } = command;
        let group = self.groups.get(name);
        let old_definition =
            group.and_then(|it| it.settings.definition.clone()).unwrap_or_default();
        let definition = old_definition.clone().merge(added);
        self.check_definition(name, &old_definition, &definition)?;
        if old_definition.layout.loses_port(&definition.layout)
            && group.is_some_and(|it| it.counted_members().next().is_some())
        {
            return Err(CommandRejection::InvalidState(format!(
                "{name} is in service, and all its servers would change their port at once. \
                 Replace its document, or use: baton group set"
            )));
        }
        self.check_server_rights(name, added)?;
        self.check_ports_free(name, &definition)?;
        self.check_domains_free(name, &definition)?;
        let (index, domains) = (self.applied_index, definition.domains.clone());
        let group = self.group_or_new(name)?;
        group.settings.definition = Some(definition);
        if let Some(domains) =
            domains.filter(|_| added.domains.is_some() || !added.balancers.is_empty())
        {
            group.balancers.request_reports(index, &domains.names);
        }
        self.admit_servers(name, &added.servers)?;
        Ok(vec![ClusterEvent::GroupChanged(name.clone())])
    }

    /// Checks that the parts of a definition fit each other.
    pub(crate) fn check_definition(
        &self,
        name: &GroupName,
        old_definition: &GroupDefinition,
        definition: &GroupDefinition,
    ) -> Result<(), CommandRejection> {
        let group = self.groups.get(name);
        definition.layout.check().map_err(CommandRejection::InvalidState)?;
        definition.check_external_balancer().map_err(CommandRejection::InvalidState)?;
        definition.check_disposable().map_err(CommandRejection::InvalidState)?;
        definition.check_intended().map_err(CommandRejection::InvalidState)?;
        if definition.activation.directory.is_some() && definition.layout.kind.is_some() {
            let text = "a group with a kind has a directory that baton chooses: leave out --directory or --kind";
            return Err(CommandRejection::InvalidState(text.to_owned()));
        }
        if let Some(watcher) = group.and_then(|it| it.watchers.first()).filter(|_| {
            old_definition.external_balancer.is_none() && definition.external_balancer.is_some()
        }) {
            return Err(CommandRejection::InvalidState(format!(
                "{name} has its balancer on {}, and needs no --behind",
                self.node_name(*watcher)
            )));
        }
        if definition.balancers.len() > WATCHERS_MAX {
            return Err(CommandRejection::Limit(format!(
                "a group has at most {WATCHERS_MAX} balancers"
            )));
        }
        definition.check_site().map_err(CommandRejection::InvalidState)
    }

    /// Checks that the join tokens of the listed servers allow them to take part in the group.
    pub(crate) fn check_server_rights(
        &self,
        name: &GroupName,
        added: &GroupDefinition,
    ) -> Result<(), CommandRejection> {
        let builder = match &added.builder {
            Some(BuildLocation::Server(node)) => Some(node),
            _ => None,
        };
        let servers = added.servers.iter().chain(builder).map(|node| (node, true));
        for (node, serves) in servers.chain(added.balancers.iter().map(|node| (node, false))) {
            let member = self.members.get(node).filter(|it| !it.has_left);
            let member = member.ok_or_else(|| {
                CommandRejection::Unknown(format!("server {}", self.node_name(*node)))
            })?;
            if serves && member.role == MemberRole::Witness {
                return Err(CommandRejection::InvalidState(format!(
                    "{} is a witness, and runs no service",
                    member.name
                )));
            }
            let (scope, option) = match serves {
                true => (&member.rights.groups, "group"),
                false => (&member.rights.balancers, "balancer"),
            };
            if !scope.contains(name) {
                let (server, option) = (member.name.clone(), format!("--{option} {name}"));
                return Err(CommandRejection::GroupNotAllowed { server, option });
            }
        }
        Ok(())
    }

    /// Refuses a port that another defined group has on one of the servers.
    pub(crate) fn check_ports_free(
        &self,
        name: &GroupName,
        definition: &GroupDefinition,
    ) -> Result<(), CommandRejection> {
        let ports = |config: &GroupDefinition| {
            [
                config.layout.port,
                config.layout.second_port,
                config.external_balancer.as_ref().map(|behind| behind.port),
            ]
            .into_iter()
            .flatten()
        };
        let other_groups = self.groups.iter().filter(|(other, _)| *other != name);
        for (other, other_definition) in other_groups
            .filter_map(|(name, group)| Some((name, group.settings.definition.as_ref()?)))
        {
            let port = ports(definition).find(|port| ports(other_definition).any(|it| it == *port));
            if let Some((port, node)) =
                port.zip(definition.servers.intersection(&other_definition.servers).next())
            {
                return Err(CommandRejection::InvalidState(format!(
                    "the group {other} has port {port} on {}",
                    self.node_name(*node)
                )));
            }
        }
        Ok(())
    }

    /// Refuses a domain that another group has on one of the balancers.
    fn check_domains_free(
        &self,
        name: &GroupName,
        definition: &GroupDefinition,
    ) -> Result<(), CommandRejection> {
        let Some(domains) = &definition.domains else { return Ok(()) };
        domains.check().map_err(CommandRejection::Limit)?;
        for (other, group) in self.groups.iter().filter(|(other, _)| *other != name) {
            let domain = domains.names.iter().find(|it| group.domains().contains(it));
            let balancer = definition.balancers.iter().find(|it| group.lists_balancer(**it));
            if let Some((domain, node)) = domain.zip(balancer) {
                return Err(CommandRejection::InvalidState(format!(
                    "the group {other} has {domain} on {}",
                    self.node_name(*node)
                )));
            }
        }
        Ok(())
    }

    /// Returns the definitions that concern `node`. `is_configured` tells which groups its
    /// `node.toml` has. Returns `None` while the node must still clean up a removed group, because
    /// it needs its current definitions for that.
    pub fn definitions_for(
        &self,
        node: NodeId,
        is_configured: impl Fn(&GroupName) -> bool,
    ) -> Option<BTreeMap<GroupName, LocalDefinition>> {
        if self.removed_groups.values().any(|still_stopping| still_stopping.contains(&node))
            || self.has_left(node)
        {
            return None;
        }
        let local_definitions = self.groups.iter().filter_map(|(name, group)| {
            let GroupDefinition { layout, servers, .. } = group.settings.definition.as_ref()?;
            let lists_this_server = servers.contains(&node);
            (lists_this_server || is_configured(name)).then(|| {
                (name.clone(), LocalDefinition { layout: layout.clone(), lists_this_server })
            })
        });
        Some(local_definitions.collect_map())
    }
}

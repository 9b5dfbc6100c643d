//! Validation of a change to a group's document. Every node runs it when it applies the change, and
//! a dry run calls the same function.

use super::state::Group;
use crate::log::event::CommandRejection;
use crate::rollout::state::RolloutPhase;
use crate::settings::command::ReplaceDocument;
use crate::state::ClusterState;
use baton_base::collect::CollectTree as _;
use baton_base::id::{Generation, GroupName};
use baton_document::balancer_rules::check_new_name;
use baton_document::definition::GroupDefinition;
use baton_document::policy::cap::CapError;
use baton_document::ports::slot_ports;
use baton_traffic::site::domain::Domain;

fn reject_if(condition: bool, reason: impl FnOnce() -> String) -> Result<(), CommandRejection> {
    if condition { Err(CommandRejection::InvalidState(reason())) } else { Ok(()) }
}

impl ClusterState {
    /// Validates a change. Parts of the document that stay the same never cause a rejection.
    pub fn check_change(&self, replacement: &ReplaceDocument) -> Result<(), CommandRejection> {
        let (name, new) = (&replacement.group, &replacement.definition);
        let generation = self.document_generation(name);
        if replacement.expected_generation != generation {
            return Err(CommandRejection::Stale(Generation(generation)));
        }
        if !self.groups.contains_key(name) {
            check_new_name(name, self.groups.keys()).map_err(CommandRejection::InvalidState)?;
        }
        let group = self.group_or_default(name);
        if replacement.policy != group.policy {
            self.check_new_policy(
                name,
                &Group { policy: replacement.policy.clone(), ..group.clone() },
            )?;
        }
        let old = group.desired_definition();
        if *new == old {
            return Ok(());
        }
        self.check_activation((name, &group), &old, new)?;
        self.check_definition(name, &old, new)?;
        let (servers, balancers) = (&new.servers - &old.servers, &new.balancers - &old.balancers);
        let builder = new.builder.filter(|_| new.builder != old.builder);
        self.check_server_rights(
            name,
            &GroupDefinition { servers, balancers, builder, ..new.clone() },
        )?;
        self.check_ports_free(name, new)?;
        reject_if(
            old.layout.kind.is_some()
                && old.layout.kind != new.layout.kind
                && !group.members.is_empty(),
            || {
                format!(
                    "the servers of {name} are prepared for its kind. Create another group on \
                     another port, deploy there, and give it the domain, which moves in one step"
                )
            },
        )?;
        self.check_domains(name, &old, new)?;
        self.check_servers(&group, &old, replacement)?;
        match group.counted_members().next() {
            Some(_) => self.check_in_service((name, &group), &old, new),
            None => Ok(()),
        }
    }

    fn check_activation(
        &self,
        (name, group): (&GroupName, &Group),
        old: &GroupDefinition,
        new: &GroupDefinition,
    ) -> Result<(), CommandRejection> {
        if old.activation == new.activation {
            return Ok(());
        }
        new.activation.check().map_err(CommandRejection::InvalidState)?;
        let old_directory = old.activation.directory.as_ref();
        let is_moved = new.activation.directory.as_ref() != old_directory;
        // Servers of a group without a directory are not provisioned, and would keep the old one.
        let is_fixed = !group.rollouts.is_empty() || new.activation.directory.is_none();
        match old_directory.filter(|_| is_moved && is_fixed) {
            Some(directory) => Err(CommandRejection::InvalidState(format!(
                "the servers of {name} show its release in {directory}. For another directory or \
                 none, create another group"
            ))),
            None => Ok(()),
        }
    }

    /// Returns the domains of a definition that other groups have on its balancers.
    pub fn domains_of_other_groups(
        &self,
        name: &GroupName,
        new: &GroupDefinition,
    ) -> Vec<(GroupName, Domain)> {
        let groups_sharing_balancer = self.groups.iter().filter(|(other, group)| {
            *other != name && new.balancers.iter().any(|node| group.lists_balancer(*node))
        });
        let other_domains = groups_sharing_balancer.flat_map(|(other, group)| {
            group.domains().iter().map(move |domain| (other.clone(), domain.clone()))
        });
        other_domains
            .filter(|(_, domain)| {
                new.domains.as_ref().is_some_and(|domains| domains.names.contains(domain))
            })
            .collect()
    }

    fn check_domains(
        &self,
        name: &GroupName,
        old: &GroupDefinition,
        new: &GroupDefinition,
    ) -> Result<(), CommandRejection> {
        let Some(domains) = new.domains.as_ref().filter(|domains| !domains.names.is_empty()) else {
            return Ok(());
        };
        domains.check().map_err(CommandRejection::Limit)?;
        reject_if(new.balancers.is_empty() && !old.balancers.is_empty(), || {
            format!(
                "{} needs a balancer. Name another one, or remove the domain, too",
                domains.describe()
            )
        })?;
        for (other, domain) in self.domains_of_other_groups(name, new) {
            let (current_owner, ownership_text) =
                (self.group(&other)?, format!("the group {other} has {domain}"));
            let owner_definition = current_owner.desired_definition();
            if let Some(node) = owner_definition.balancers.difference(&new.balancers).next() {
                return Err(CommandRejection::InvalidState(format!(
                    "{ownership_text} also on {}. To move it, name that balancer for {name}, too",
                    self.node_name(*node)
                )));
            }
            let has_serving_server = self.groups.get(name).is_some_and(|group| {
                group
                    .counted_members()
                    .any(|node| new.servers.contains(&node) || !old.servers.contains(&node))
            });
            reject_if(current_owner.stable.is_some() && !has_serving_server, || {
                format!(
                    "{ownership_text}, and {name} has no release for its users. Create {name} \
                     without the domain, deploy to it, and then add the domain"
                )
            })?;
            (owner_definition.domains.unwrap_or_default().check_move(domains, &ownership_text))
                .map_err(CommandRejection::InvalidState)?;
        }
        Ok(())
    }

    fn check_servers(
        &self,
        group: &Group,
        old: &GroupDefinition,
        replacement: &ReplaceDocument,
    ) -> Result<(), CommandRejection> {
        let (name, new) = (&replacement.group, &replacement.definition);
        let removed_servers = &old.servers - &new.servers;
        if !removed_servers.iter().any(|node| group.counts(*node)) {
            return Ok(());
        }
        group.active_rollout().map_or(Ok(()), |rollout| Err(rollout.conflict()))?;
        let staying_servers = group.present_members().filter(|node| {
            !removed_servers.contains(node) && !group.settings.edits.leaving.contains(node)
        });
        let count = staying_servers
            .chain(new.servers.difference(&old.servers).copied())
            .collect_set()
            .len();
        reject_if(count == 0, || {
            format!("{name} would have no server. To stop its service: baton group remove {name}")
        })?;
        match replacement.policy.max_unavailable.limit(count) {
            Ok(_) | Err(CapError::SingleServer) => Ok(()),
            Err(error) => Err(error.into()),
        }
    }

    fn check_in_service(
        &self,
        (name, group): (&GroupName, &Group),
        old: &GroupDefinition,
        new: &GroupDefinition,
    ) -> Result<(), CommandRejection> {
        let has_two_ports = group.members.values().any(|member| member.ports.has_second_port())
            || new.layout.second_port.is_some();
        old.check_local_balancer(name, new, has_two_ports)
            .map_err(CommandRejection::InvalidState)?;
        reject_if(
            !old.balancers.is_empty()
                && new.balancers.is_empty()
                && group.watchers.is_subset(&old.balancers)
                && has_two_ports,
            || {
                format!(
                    "only its balancer leads the users of {name} to the slot in use. First: \
                     baton group set {name} --second-port none"
                )
            },
        )?;
        if !old.layout.loses_port(&new.layout) {
            return Ok(());
        }
        reject_if(new.layout.port.is_none(), || format!("the service of {name} needs its port"))?;
        // A paused or blocked rollout may need a port to be fixed, so it is no conflict.
        if let Some(rollout) = group.active_rollout().filter(|rollout| {
            !matches!(rollout.phase, RolloutPhase::Paused { .. } | RolloutPhase::Blocked { .. })
        }) {
            return Err(rollout.conflict());
        }
        let current_ports = group
            .members
            .values()
            .map(|member| slot_ports(member.ports))
            .chain([[old.layout.port, old.layout.second_port]]);
        // A slot cannot take the port that the other slot has now.
        let mut swapped_ports = current_ports.filter_map(|[first, second]| {
            second
                .filter(|_| second == new.layout.port)
                .or(first.filter(|_| first == new.layout.second_port))
        });
        if let Some(port) = swapped_ports.next() {
            return Err(CommandRejection::InvalidState(format!(
                "the other slot of {name} has port {port}. Move or remove that one first"
            )));
        }
        let has_new_port = old.layout.port != new.layout.port || new.layout.second_port.is_some();
        match group.shared_watchers().find(|node| has_new_port && !new.balancers.contains(node)) {
            Some(node) => Err(CommandRejection::InvalidState(format!(
                "the balancer on {0} follows a new port only while the group names it: baton \
                 group create {name} --balancer {0}",
                self.node_name(node)
            ))),
            None => Ok(()),
        }
    }
}

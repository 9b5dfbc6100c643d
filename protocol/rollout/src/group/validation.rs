//! Validation of a change to a group's document. Every node runs it when it applies the change, and
//! a dry run calls the same function.

use super::state::Group;
use crate::log::event::CommandRejection;
use crate::rollout::state::RolloutPhase;
use crate::settings::command::ReplaceDocument;
use crate::state::ClusterState;
use baton_base::collect::CollectTree as _;
use baton_base::id::{Generation, GroupName};
use baton_base::limits::WATCHERS_MAX;
use baton_document::GroupDocument;
use baton_document::checks::check_new_name;
use baton_document::policy::cap::CapError;
use baton_document::ports::slot_ports;
use baton_document::stored::StoredDocument;
use baton_mesh::trust::certificate::MemberRole;
use baton_spec::time_zone::TimeZone;
use baton_traffic::site::domain::Domain;

fn reject_if(condition: bool, reason: impl FnOnce() -> String) -> Result<(), CommandRejection> {
    if condition { Err(CommandRejection::InvalidState(reason())) } else { Ok(()) }
}

impl ClusterState {
    /// Validates a change. Parts of the document that stay the same never cause a rejection.
    pub fn check_change(&self, replacement: &ReplaceDocument) -> Result<(), CommandRejection> {
        let (name, new) = (&replacement.group, &replacement.document);
        let generation = self.document_generation(name);
        if replacement.expected_generation != generation {
            return Err(CommandRejection::Stale(Generation(generation)));
        }
        if !self.groups.contains_key(name) {
            check_new_name(name, self.groups.keys()).map_err(CommandRejection::InvalidState)?;
        }
        let group = self.group_or_default(name);
        if let Some(service) = &replacement.service {
            group.check_service_change(service)?;
        }
        if new.policy != group.document.policy {
            let document = group.document.clone().with_policy(new.policy.clone());
            self.check_new_policy(name, &Group { document, ..group.clone() })?;
        }
        let old = group.desired_document();
        if new.has_same_definition(&old) {
            return Ok(());
        }
        self.check_activation((name, &group), &old, new)?;
        self.check_definition(name, &old, new)?;
        self.check_server_rights(name, &old, new)?;
        self.check_ports_free(name, new)?;
        reject_if(old.kind.is_some() && old.kind != new.kind && !group.members.is_empty(), || {
            format!(
                "the servers of {name} are prepared for its kind. Create another group on \
                     another port, deploy there, and give it the domain, which moves in one step"
            )
        })?;
        self.check_domains(name, &old, new)?;
        self.check_servers(&group, &old, replacement)?;
        match group.counted_members().next() {
            Some(_) => self.check_in_service((name, &group), &old, new),
            None => Ok(()),
        }
    }

    /// Refuses a document that moves a port in use, or takes another group's domain. Both need an
    /// admin who has seen the effect.
    pub fn check_unconfirmed(&self, new: &GroupDocument) -> Result<(), CommandRejection> {
        let (name, group) = (&new.name, self.group_or_default(&new.name));
        let new =
            self.replace_command((new, 0), |_| Ok(TimeZone::default()), String::new())?.document;
        reject_if(
            group.document.loses_port(&new) && group.counted_members().next().is_some(),
            || {
                format!(
                    "{name} is in service on its port. To move it: baton group set {name} --port PORT"
                )
            },
        )?;
        match self.domains_of_other_groups(name, &new).first() {
            Some((other, domain)) => Err(CommandRejection::InvalidState(format!(
                "the group {other} has {domain}. To move it: baton group set {name} --domain {domain}"
            ))),
            None => Ok(()),
        }
    }

    /// Checks that the keys of a document fit each other, and the group's balancers.
    pub(crate) fn check_definition(
        &self,
        name: &GroupName,
        old: &StoredDocument,
        new: &StoredDocument,
    ) -> Result<(), CommandRejection> {
        new.check_service().map_err(CommandRejection::InvalidState)?;
        let watcher = self.groups.get(name).and_then(|group| group.watchers.first());
        if let Some(watcher) =
            watcher.filter(|_| !old.has_external_balancer() && new.has_external_balancer())
        {
            return Err(CommandRejection::InvalidState(format!(
                "{name} has its balancer on {}, and needs no --behind",
                self.node_name(*watcher)
            )));
        }
        if new.balancers.len() > WATCHERS_MAX {
            return Err(CommandRejection::Limit(format!(
                "a group has at most {WATCHERS_MAX} balancers"
            )));
        }
        new.check_site().map_err(CommandRejection::InvalidState)
    }

    /// Checks that the join tokens of the added servers allow them to take part in the group.
    pub(crate) fn check_server_rights(
        &self,
        name: &GroupName,
        old: &StoredDocument,
        new: &StoredDocument,
    ) -> Result<(), CommandRejection> {
        let builder = new.builder.iter().filter(|_| new.builder != old.builder);
        let servers = new.servers.difference(&old.servers).chain(builder).map(|node| (node, true));
        let balancers = new.balancers.difference(&old.balancers).map(|node| (node, false));
        for (node, serves) in servers.chain(balancers) {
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

    /// Refuses a port that another group has on one of the servers.
    pub(crate) fn check_ports_free(
        &self,
        name: &GroupName,
        new: &StoredDocument,
    ) -> Result<(), CommandRejection> {
        let ports =
            |it: &StoredDocument| [it.port, it.second_port, it.front_port].into_iter().flatten();
        for (other, Group { document, .. }) in
            self.groups.iter().filter(|(other, _)| *other != name)
        {
            let port = ports(new).find(|port| ports(document).any(|it| it == *port));
            if let Some((port, node)) = port.zip(new.servers.intersection(&document.servers).next())
            {
                return Err(CommandRejection::InvalidState(format!(
                    "the group {other} has port {port} on {}",
                    self.node_name(*node)
                )));
            }
        }
        Ok(())
    }

    fn check_activation(
        &self,
        (name, group): (&GroupName, &Group),
        old: &StoredDocument,
        new: &StoredDocument,
    ) -> Result<(), CommandRejection> {
        if old.activation() == new.activation() {
            return Ok(());
        }
        new.activation().check().map_err(CommandRejection::InvalidState)?;
        let old_directory = old.directory.as_ref();
        let is_moved = new.directory.as_ref() != old_directory;
        // Servers of a group without a directory are not provisioned, and would keep the old one.
        let is_fixed = !group.rollouts.is_empty() || new.directory.is_none();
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
        new: &StoredDocument,
    ) -> Vec<(GroupName, Domain)> {
        let groups_sharing_balancer = self.groups.iter().filter(|(other, group)| {
            *other != name && new.balancers.iter().any(|node| group.lists_balancer(*node))
        });
        let other_domains = groups_sharing_balancer.flat_map(|(other, group)| {
            group.domains().iter().map(move |domain| (other.clone(), domain.clone()))
        });
        other_domains.filter(|(_, domain)| new.domains.contains(domain)).collect()
    }

    fn check_domains(
        &self,
        name: &GroupName,
        old: &StoredDocument,
        new: &StoredDocument,
    ) -> Result<(), CommandRejection> {
        if new.domains.is_empty() {
            return Ok(());
        }
        let domains = new.served_domains();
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
            if let Some(node) = current_owner.document.balancers.difference(&new.balancers).next() {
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
            (current_owner.document.served_domains().check_move(&domains, &ownership_text))
                .map_err(CommandRejection::InvalidState)?;
        }
        Ok(())
    }

    fn check_servers(
        &self,
        group: &Group,
        old: &StoredDocument,
        replacement: &ReplaceDocument,
    ) -> Result<(), CommandRejection> {
        let (name, new) = (&replacement.group, &replacement.document);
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
        match replacement.document.policy.cap().limit(count) {
            Ok(_) | Err(CapError::SingleServer) => Ok(()),
            Err(error) => Err(error.into()),
        }
    }

    fn check_in_service(
        &self,
        (name, group): (&GroupName, &Group),
        old: &StoredDocument,
        new: &StoredDocument,
    ) -> Result<(), CommandRejection> {
        let has_two_ports = group.members.values().any(|member| member.ports.has_second_port())
            || new.second_port.is_some();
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
        if !old.loses_port(new) {
            return Ok(());
        }
        reject_if(new.port.is_none(), || format!("the service of {name} needs its port"))?;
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
            .chain([[old.port, old.second_port]]);
        // A slot cannot take the port that the other slot has now.
        let mut swapped_ports = current_ports.filter_map(|[first, second]| {
            second.filter(|_| second == new.port).or(first.filter(|_| first == new.second_port))
        });
        if let Some(port) = swapped_ports.next() {
            return Err(CommandRejection::InvalidState(format!(
                "the other slot of {name} has port {port}. Move or remove that one first"
            )));
        }
        let has_new_port = old.port != new.port || new.second_port.is_some();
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

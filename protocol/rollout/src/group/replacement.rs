//! The command that replaces a group's document, and the generation counter that keeps admins from
//! overwriting each other's changes.

use crate::log::command::ClusterCommand;
use crate::log::event::{ClusterEvent, CommandRejection};
use crate::settings::command::{ReplaceDocument, SettingsCommand};
use crate::state::ClusterState;
use baton_base::collect::CollectTree as _;
use baton_base::id::{GroupName, NodeName};
use baton_base::time::UnixTime;
use baton_document::GroupDocument;
use baton_document::ports::slot_ports;
use baton_mesh::trust::credential::Credential;
use baton_spec::time_zone::TimeZone;

impl ClusterState {
    /// Builds the command that replaces generation `expected_generation` with `document`.
    /// `find_time_zone` looks up a time zone by name.
    ///
    /// # Errors
    /// The document names a server or a time zone that does not exist.
    pub fn replace_command(
        &self,
        (document, expected_generation): (&GroupDocument, u64),
        find_time_zone: impl FnOnce(&str) -> Result<TimeZone, String>,
        person: String,
    ) -> Result<ReplaceDocument, CommandRejection> {
        let old = self.group_or_default(&document.name).desired_document();
        let old_document = self.with_names(&document.name, &old);
        let id_of = |name: &NodeName| {
            self.members.iter().find(|(_, member)| member.name == *name).map(|(node, _)| *node)
        };
        let mut names = document.servers.iter().chain(&document.balancers).chain(&document.builder);
        if let Some(name) = names.find(|name| id_of(name).is_none()) {
            let known_names = self.names_of(self.members.keys());
            let known_names = Vec::from_iter(known_names.iter().map(NodeName::as_str)).join(", ");
            return Err(CommandRejection::InvalidState(format!(
                "there is no server {name}. The mesh has {}",
                baton_base::text::shorten(&known_names, 300)
            )));
        }
        if document.front_port.is_some() && document.behind.is_empty() {
            return Err(CommandRejection::InvalidState("front_port needs behind".to_owned()));
        }
        document.check_new_persist_paths(&old_document).map_err(CommandRejection::InvalidState)?;
        let mut new = old.replaced_by(document.clone().map((), id_of));
        if document.builder == old_document.builder {
            // A builder that has left is not shown. Dropping it would need the rights for all groups.
            new.builder = old.builder;
        }
        new.policy.time_zone = match &document.policy.time_zone.name {
            name if *name == old.policy.time_zone.name => old.keys.policy.time_zone,
            name => find_time_zone(name)
                .map_err(|reason| CommandRejection::Policy(format!("time_zone: {reason}")))?,
        };
        Ok(ReplaceDocument {
            checks_certificates: false,
            group: document.name.clone(),
            expected_generation,
            printed_generation: document.generation,
            document: new,
            service: None,
            person,
        })
    }

    /// Checks that the key has the right for each changed field. Changing the servers needs rights
    /// for all groups, because it allows running code on any group's servers.
    pub(crate) fn check_editor(
        &self,
        now: UnixTime,
        operator: Option<&Credential>,
        replacement: &ReplaceDocument,
    ) -> Result<(), CommandRejection> {
        let (old, new) =
            (self.group_or_default(&replacement.group).desired_document(), &replacement.document);
        if old.activation() != new.activation() {
            // Root runs the command, once an admin has confirmed it on a server.
            self.check_all_rights(now, operator)?;
        }
        let keeps_servers = (&old.servers, &old.balancers, old.builder)
            == (&new.servers, &new.balancers, new.builder);
        self.check_operator(now, operator, keeps_servers.then_some(&replacement.group))?;
        self.domains_of_other_groups(&replacement.group, new)
            .iter()
            .try_for_each(|(other_group, _)| self.check_operator(now, operator, Some(other_group)))
    }

    /// Describes the command for the audit log. Call this before applying it.
    pub(crate) fn describe_replacement(
        &self,
        ReplaceDocument { group, document, service, .. }: &ReplaceDocument,
    ) -> String {
        let is_policy_only =
            document.has_same_definition(&self.group_or_default(group).desired_document());
        let verb = if is_policy_only { "change the policy of" } else { "define" };
        let differences = self.document(group).differences(&self.with_names(group, document));
        let mut changes = String::from_iter(differences.iter().map(|change| format!("; {change}")));
        changes.extend(service.iter().map(|service| format!("; service: {service}")));
        baton_base::text::shorten(
            &format!("{verb} group {group}{changes}"),
            baton_base::limits::REASON_BYTES_MAX,
        )
    }

    /// Runs `apply`, and increments the document's generation if that changed the document.
    pub(crate) fn edit_document(
        &mut self,
        name: &GroupName,
        file: Option<(u64, String)>,
        apply: impl FnOnce(&mut Self) -> Result<Vec<ClusterEvent>, CommandRejection>,
    ) -> Result<Vec<ClusterEvent>, CommandRejection> {
        let old_document = self.document(name);
        let events = apply(self)?;
        if self.document(name) != old_document {
            let edits = &mut self.group_mut(name)?.settings.edits;
            (edits.generation, edits.last_applied_file) = (edits.generation + 1, file);
        }
        Ok(events)
    }

    pub(crate) fn replace_document(
        &mut self,
        replacement: &ReplaceDocument,
    ) -> Result<Vec<ClusterEvent>, CommandRejection> {
        self.check_change(replacement)?;
        let file = replacement
            .printed_generation
            .map(|generation| (generation, replacement.person.clone()));
        let mut events = self.edit_document(&replacement.group, file, |cluster| {
            cluster.store_document(replacement)
        })?;
        for (other_group, domain) in
            self.domains_of_other_groups(&replacement.group, &replacement.document)
        {
            events.extend(self.edit_document(&other_group, None, |cluster| {
                let (index, group) = (cluster.applied_index, cluster.group_mut(&other_group)?);
                let document = &mut group.document.keys;
                document.domains.retain(|name| *name != domain);
                document.own_certificate &= !document.domains.is_empty();
                group.balancers.request_reports(index, &document.domains);
                Ok(vec![ClusterEvent::GroupChanged(other_group.clone())])
            })?);
        }
        Ok(events)
    }

    fn store_document(
        &mut self,
        replacement: &ReplaceDocument,
    ) -> Result<Vec<ClusterEvent>, CommandRejection> {
        let (name, new, index) = (&replacement.group, &replacement.document, self.applied_index);
        let mut group = self.group_or_new(name)?.clone();
        let old = group.desired_document();
        let moves_domains = (old.has_had_domains(), old.served_domains(), &old.balancers)
            != (new.has_had_domains(), new.served_domains(), &new.balancers);
        if new.has_had_domains() && (moves_domains || replacement.checks_certificates) {
            group.balancers.request_reports(index, &new.domains);
        }
        let new_service =
            replacement.service.as_ref().filter(|it| group.service.as_ref() != Some(it));
        if let Some(service) = new_service {
            group.set_service(service, &self.releases);
        }
        if old != *new || new_service.is_some() {
            group.generation = group.generation.next();
        }
        group.document.policy = new.policy.clone();
        if !old.has_same_definition(new) {
            // A node whose balancer still serves the group registers again.
            for node in old.balancers.difference(&new.balancers) {
                group.watchers.remove(node);
                group.balancers.remove_node(*node, None);
            }
            if old.has_external_balancer() && !new.has_external_balancer() {
                group.watchers.clear();
            }
            let edits = &mut group.settings.edits;
            if old.loses_port(new) {
                let reported_ports =
                    group.members.values().flat_map(|member| slot_ports(member.ports));
                edits.former_ports =
                    reported_ports.chain([old.port, old.second_port]).flatten().collect_set();
            }
            edits.leaving.extend(old.servers.difference(&new.servers));
            group.document = new.clone().with_servers(&new.servers | &edits.leaving);
            group.is_defined = true;
        }
        self.groups.insert(name.clone(), group);
        self.admit_servers(name, &(&new.servers - &old.servers))?;
        Ok(vec![ClusterEvent::GroupChanged(name.clone())])
    }
}

impl From<ReplaceDocument> for ClusterCommand {
    fn from(replacement: ReplaceDocument) -> Self {
        Self::Settings(SettingsCommand::Replace(Box::new(replacement)))
    }
}

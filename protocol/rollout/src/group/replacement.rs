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
use baton_document::definition::{BuildLocation, GroupDefinition, ServiceLayout};
use baton_document::ports::slot_ports;
use baton_mesh::trust::credential::Credential;
use baton_spec::time_zone::TimeZone;

impl ClusterState {
    /// Builds the command that replaces generation `expected_generation` with `document`.
    /// `find_time_zone` looks up a time zone by name.
    ///
    /// # Errors
    /// The document names a server or a time zone that does not exist.
    pub fn build_replacement(
        &self,
        (document, expected_generation): (&GroupDocument, u64),
        find_time_zone: impl FnOnce(&str) -> Result<TimeZone, String>,
        person: String,
    ) -> Result<ReplaceDocument, CommandRejection> {
        let (group, old_document) =
            (self.group_or_default(&document.name), self.document(&document.name));
        let resolve_node_id = |name: &NodeName| {
            let entry = self.members.iter().find(|(_, member)| member.name == *name);
            entry.map(|(node, _)| *node).ok_or_else(|| {
                let mut server_names =
                    Vec::from_iter(self.members.values().map(|member| member.name.as_str()));
                server_names.sort_unstable();
                CommandRejection::InvalidState(format!(
                    "there is no server {name}. The mesh has {}",
                    baton_base::text::shorten(&server_names.join(", "), 300)
                ))
            })
        };
        if document.front_port.is_some() && document.behind.is_empty() {
            return Err(CommandRejection::InvalidState("front_port needs behind".to_owned()));
        }
        document.check_new_persist_paths(&old_document).map_err(CommandRejection::InvalidState)?;
        let GroupDocument { port, second_port, persist, kind, disposable, site, .. } =
            document.clone();
        let old_definition = group.desired_definition();
        // Some empty values have two representations in the log. An unchanged setting keeps the one
        // that it has.
        let mut definition = GroupDefinition {
            layout: ServiceLayout { port, second_port, persist, kind, ..old_definition.layout },
            servers: document.servers.iter().map(resolve_node_id).collect::<Result<_, _>>()?,
            balancers: document.balancers.iter().map(resolve_node_id).collect::<Result<_, _>>()?,
            external_balancer: document.external_balancer(),
            disposable_paths: Some(disposable).filter(|paths| !paths.is_empty()),
            site,
            activation: document.activation(),
            intended: document.intended.clone(),
            ..old_definition
        };
        definition.layout.keeps_directory |=
            !old_document.persist.is_empty() && document.persist.is_empty();
        if document.separate_files != old_document.separate_files {
            definition.layout.separate_files = Some(document.separate_files);
        }
        if document.builder != old_document.builder {
            definition.builder = Some(
                document
                    .builder
                    .as_ref()
                    .map(resolve_node_id)
                    .transpose()?
                    .map_or(BuildLocation::Any, BuildLocation::Server),
            );
        }
        if document.served_domains() != old_document.served_domains() {
            definition.domains = Some(document.served_domains());
        }
        let zone = match &document.policy.time_zone {
            name if *name == group.policy.time_zone.name => group.policy.time_zone,
            name => find_time_zone(name)
                .map_err(|reason| CommandRejection::Policy(format!("time_zone: {reason}")))?,
        };
        Ok(ReplaceDocument {
            checks_certificates: false,
            group: document.name.clone(),
            expected_generation,
            printed_generation: document.generation,
            definition,
            policy: document.policy.to_policy(zone),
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
        let (old, new) = (
            self.group_or_default(&replacement.group).desired_definition(),
            &replacement.definition,
        );
        if old.activation != new.activation {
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
        ReplaceDocument { group, definition, policy, .. }: &ReplaceDocument,
    ) -> String {
        let verb = if *definition == self.group_or_default(group).desired_definition() {
            "change the policy of"
        } else {
            "define"
        };
        let differences =
            self.document(group).differences(&self.build_document(group, definition, policy));
        let changes = String::from_iter(differences.iter().map(|change| format!("; {change}")));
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
            self.domains_of_other_groups(&replacement.group, &replacement.definition)
        {
            events.extend(self.edit_document(&other_group, None, |cluster| {
                let (index, group) = (cluster.applied_index, cluster.group_mut(&other_group)?);
                for domains in group
                    .settings
                    .definition
                    .iter_mut()
                    .flat_map(|definition| &mut definition.domains)
                {
                    domains.names.retain(|name| *name != domain);
                    domains.has_own_certificate &= !domains.names.is_empty();
                    group.balancers.request_reports(index, &domains.names);
                }
                Ok(vec![ClusterEvent::GroupChanged(other_group.clone())])
            })?);
        }
        Ok(events)
    }

    fn store_document(
        &mut self,
        replacement: &ReplaceDocument,
    ) -> Result<Vec<ClusterEvent>, CommandRejection> {
        let (name, new, index) = (&replacement.group, &replacement.definition, self.applied_index);
        let group = self.group_or_new(name)?;
        let old = group.desired_definition();
        if let Some(domains) = new.domains.as_ref().filter(|_| replacement.checks_certificates) {
            group.balancers.request_reports(index, &domains.names);
        }
        if old != *new || group.policy != replacement.policy {
            (group.policy, group.generation) =
                (replacement.policy.clone(), group.generation.next());
        }
        if old != *new {
            // A node whose balancer still serves the group registers again.
            for node in old.balancers.difference(&new.balancers) {
                group.watchers.remove(node);
                group.balancers.remove_node(*node, None);
            }
            if old.external_balancer.is_some() && new.external_balancer.is_none() {
                group.watchers.clear();
            }
            if let Some(domains) = new
                .domains
                .as_ref()
                .filter(|_| (&old.domains, &old.balancers) != (&new.domains, &new.balancers))
            {
                group.balancers.request_reports(index, &domains.names);
            }
            let edits = &mut group.settings.edits;
            if old.layout.loses_port(&new.layout) {
                let reported_ports =
                    group.members.values().flat_map(|member| slot_ports(member.ports));
                edits.former_ports = reported_ports
                    .chain([old.layout.port, old.layout.second_port])
                    .flatten()
                    .collect_set();
            }
            edits.leaving.extend(old.servers.difference(&new.servers));
            group.settings.definition =
                Some(GroupDefinition { servers: &new.servers | &edits.leaving, ..new.clone() });
            self.admit_servers(name, &(&new.servers - &old.servers))?;
        }
        Ok(vec![ClusterEvent::GroupChanged(name.clone())])
    }
}

impl From<ReplaceDocument> for ClusterCommand {
    fn from(replacement: ReplaceDocument) -> Self {
        Self::Settings(SettingsCommand::Replace(Box::new(replacement)))
    }
}

//! Order that replaces the document of a group, and the count of its changes.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use super::Document;
use super::ports::of_slots;
use crate::fleet::Fleet;
use crate::fleet::event::{Event, Refusal};
use crate::fleet::policy::Policy;
use crate::fleet::settings::definition::{Builder, Definition, Layout};
use baton_base::collect::CollectTree as _;
use baton_base::id::{GroupName, NodeId, NodeName};
use baton_base::level::Level;
use baton_base::time::UnixTime;
use baton_mesh::trust::credential::Credential;
use baton_spec::time_zone::TimeZone;

/// Order that replaces a document. It has the servers by their ids, and the time zone with its rule.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Replacement {
    /// Group to create or change.
    pub group: GroupName,
    /// Generation with which the new document was compared.
    pub expected: u64,
    /// Generation that the person's file names.
    pub printed_at: Option<u64>,
    /// New definition.
    pub definition: Definition,
    /// New policy.
    pub policy: Policy,
    /// Person who gave the order.
    pub person: String,
}

/// Traces of the changes of a document.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Edits {
    /// Number of changes.
    pub generation: u64,
    /// Generation in the file that has made the last change, and the person. That person's file is still up to date.
    pub(super) last_file: Option<(u64, String)>,
    /// Servers that the document has lost, and that serve until their turn.
    pub leaving: BTreeSet<NodeId>,
    /// Servers that have left in this way. Their `node.toml` does not bring them back.
    pub dismissed: BTreeSet<NodeId>,
    /// Ports that the servers had before the last change of a port.
    pub former_ports: BTreeSet<u16>,
}

impl Fleet {
    /// Returns the order that replaces the generation `expected` with a document. `time_zone` finds the rule for a name.
    ///
    /// # Errors
    /// The document names a server or a time zone that does not exist.
    pub fn replacement(
        &self,
        (document, expected): (&Document, u64),
        time_zone: impl FnOnce(&str) -> Result<TimeZone, String>,
        person: String,
    ) -> Result<Replacement, Refusal> {
        let (group, before) =
            (self.group_or_default(&document.name), self.document(&document.name));
        let id = |name: &NodeName| {
            let found = self.members.iter().find(|(_, member)| member.name == *name);
            found.map(|(node, _)| *node).ok_or_else(|| {
                let mut known =
                    Vec::from_iter(self.members.values().map(|member| member.name.as_str()));
                known.sort_unstable();
                Refusal::Order(format!(
                    "there is no server {name}. The mesh has {}",
                    baton_base::text::shorten(&known.join(", "), 300)
                ))
            })
        };
        if document.front_port.is_some() && document.behind.is_empty() {
            return Err(Refusal::Order("front_port needs behind".to_owned()));
        }
        let Document { port, second_port, persist, kind, disposable, site, .. } = document.clone();
        let old = group.wanted_definition();
        // The log has two forms for some empty values. A setting that stays keeps its form.
        let mut definition = Definition {
            layout: Layout { port, second_port, persist, kind, ..old.layout },
            servers: document.servers.iter().map(id).collect::<Result<_, _>>()?,
            balancers: document.balancers.iter().map(id).collect::<Result<_, _>>()?,
            behind: document.outer_balancer(),
            disposable: Some(disposable).filter(|paths| !paths.is_empty()),
            site,
            ..old
        };
        definition.layout.keeps_directory |=
            !before.persist.is_empty() && document.persist.is_empty();
        if document.separate_files != before.separate_files {
            definition.layout.separate_files = Some(document.separate_files);
        }
        if document.builder != before.builder {
            definition.builder = Some(
                document
                    .builder
                    .as_ref()
                    .map(id)
                    .transpose()?
                    .map_or(Builder::Any, Builder::Server),
            );
        }
        if document.served_domains() != before.served_domains() {
            definition.domains = Some(document.served_domains());
        }
        let zone = match &document.policy.time_zone {
            name if *name == group.policy.time_zone.name => group.policy.time_zone,
            name => time_zone(name).map_err(|why| Refusal::Policy(format!("time_zone: {why}")))?,
        };
        Ok(Replacement {
            group: document.name.clone(),
            expected,
            printed_at: document.generation,
            definition,
            policy: document.policy.in_zone(zone),
            person,
        })
    }

    /// Checks the right for each changed field. Whoever names servers could run code on those of any group.
    pub(in crate::fleet) fn check_editor(
        &self,
        now: UnixTime,
        operator: Option<&Credential>,
        order: &Replacement,
    ) -> Result<(), Refusal> {
        let (old, new) =
            (self.group_or_default(&order.group).wanted_definition(), &order.definition);
        let keeps_servers = (&old.servers, &old.balancers, old.builder)
            == (&new.servers, &new.balancers, new.builder);
        self.check_operator(now, operator, keeps_servers.then_some(&order.group))?;
        self.taken_domains(&order.group, new)
            .iter()
            .try_for_each(|(other, _)| self.check_operator(now, operator, Some(other)))
    }

    /// Describes an order for the audit log, before it is applied.
    pub(in crate::fleet) fn describe_replacement(
        &self,
        Replacement { group, definition, policy, .. }: &Replacement,
    ) -> String {
        let verb = if *definition == self.group_or_default(group).wanted_definition() {
            "change the policy of"
        } else {
            "define"
        };
        let differences =
            self.document(group).differences(&self.document_with(group, definition, policy));
        let changes = String::from_iter(differences.iter().map(|change| format!("; {change}")));
        baton_base::text::shorten(
            &format!("{verb} group {group}{changes}"),
            baton_base::limits::REASON_BYTES_MAX,
        )
    }

    /// Applies any order about a document, and counts the change if there is one.
    pub(in crate::fleet) fn edit(
        &mut self,
        name: &GroupName,
        file: Option<(u64, String)>,
        apply: impl FnOnce(&mut Self) -> Result<Vec<Event>, Refusal>,
    ) -> Result<Vec<Event>, Refusal> {
        let before = self.document(name);
        let events = apply(self)?;
        if self.level >= Level::SIXTH && self.document(name) != before {
            let edits = &mut self.group_mut(name)?.settings.edits;
            (edits.generation, edits.last_file) = (edits.generation + 1, file);
        }
        Ok(events)
    }

    pub(in crate::fleet) fn replace(&mut self, order: &Replacement) -> Result<Vec<Event>, Refusal> {
        self.check_change(order)?;
        let file = order.printed_at.map(|generation| (generation, order.person.clone()));
        let mut events = self.edit(&order.group, file, |fleet| fleet.store_document(order))?;
        for (other, domain) in self.taken_domains(&order.group, &order.definition) {
            events.extend(self.edit(&other, None, |fleet| {
                let (index, group) = (fleet.applied, fleet.group_mut(&other)?);
                for domains in group
                    .settings
                    .definition
                    .iter_mut()
                    .flat_map(|definition| &mut definition.domains)
                {
                    domains.names.retain(|name| *name != domain);
                    domains.has_own_certificate &= !domains.names.is_empty();
                    group.balancers.ask(index, &domains.names);
                }
                Ok(vec![Event::GroupChanged(other.clone())])
            })?);
        }
        Ok(events)
    }

    fn store_document(&mut self, order: &Replacement) -> Result<Vec<Event>, Refusal> {
        let (name, new, index) = (&order.group, &order.definition, self.applied);
        let group = self.group_or_new(name)?;
        let old = group.wanted_definition();
        if old != *new || group.policy != order.policy {
            (group.policy, group.generation) = (order.policy.clone(), group.generation.next());
        }
        if old != *new {
            // A node whose balancer still has the group registers again.
            for node in old.balancers.difference(&new.balancers) {
                group.watchers.remove(node);
                group.balancers.part_with(*node, None);
            }
            if old.behind.is_some() && new.behind.is_none() {
                group.watchers.clear();
            }
            if let Some(domains) = new
                .domains
                .as_ref()
                .filter(|_| (&old.domains, &old.balancers) != (&new.domains, &new.balancers))
            {
                group.balancers.ask(index, &domains.names);
            }
            let edits = &mut group.settings.edits;
            if old.layout.moves_to(&new.layout) {
                let announced = group.members.values().flat_map(|member| of_slots(member.ports));
                edits.former_ports = announced
                    .chain([old.layout.port, old.layout.second_port])
                    .flatten()
                    .collect_set();
            }
            edits.leaving.extend(old.servers.difference(&new.servers));
            group.settings.definition =
                Some(Definition { servers: &new.servers | &edits.leaving, ..new.clone() });
            self.admit_named(name, &(&new.servers - &old.servers))?;
        }
        Ok(vec![Event::GroupChanged(name.clone())])
    }
}

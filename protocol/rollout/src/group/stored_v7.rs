//! The bytes of a group in formats 2 to 7, and the two commands of those formats that change a part
//! of its document. Only the previous release submits these commands, and both releases must apply
//! them alike.

use serde::{Deserialize, Deserializer, Serialize, Serializer};

use super::state::Group;
use crate::log::event::{ClusterEvent, CommandRejection};
use crate::state::ClusterState;
use baton_base::id::GroupName;
use baton_document::policy::Policy;
use baton_document::stored::StoredDocument;
use baton_document::stored_v7::{GroupDefinition, PolicyChange};

/// The bytes have the document in two places: its policy first, and its other keys among the
/// settings.
impl Serialize for Group {
    fn serialize<S: Serializer>(&self, output: S) -> Result<S::Ok, S::Error> {
        let mut group = self.clone();
        group.settings.definition_v7 = self.is_defined.then(|| (&self.document).into());
        Self::serialize(&group, output)
    }
}

impl<'de> Deserialize<'de> for Group {
    fn deserialize<D: Deserializer<'de>>(input: D) -> Result<Self, D::Error> {
        let mut group = Self::deserialize(input)?;
        if let Some(definition) = group.settings.definition_v7.take() {
            group.document =
                StoredDocument::from(definition).with_policy(group.document.keys.policy);
            group.is_defined = true;
        }
        Ok(group)
    }
}

/// Command that changes the policy of a group, and creates the group if necessary.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SetGroup {
    pub group: GroupName,
    pub change: PolicyChange,
    pub person: String,
}

/// Command that creates a definition or adds to it. It is idempotent.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct DefineGroup {
    pub group: GroupName,
    pub added: GroupDefinition,
    pub person: String,
}

impl DefineGroup {
    pub(crate) fn names_servers(&self) -> bool {
        let GroupDefinition { servers, balancers, builder, .. } = &self.added;
        !servers.is_empty() || !balancers.is_empty() || builder.is_some()
    }

    /// Describes the command for the audit log.
    pub(crate) fn describe(&self, cluster: &ClusterState) -> String {
        let servers = self.added.servers.iter().chain(&self.added.balancers).take(20);
        let servers = Vec::from_iter(servers.map(|node| cluster.node_name(*node))).join(", ");
        let place = if servers.is_empty() { "" } else { " on " };
        let domains = self.added.domains.as_ref().map(|it| format!(", with {}", it.describe()));
        format!("define group {}{place}{servers}{}", self.group, domains.unwrap_or_default())
    }
}

impl ClusterState {
    pub(crate) fn set_group(
        &mut self,
        SetGroup { group: name, change, .. }: &SetGroup,
    ) -> Result<Vec<ClusterEvent>, CommandRejection> {
        let mut group = self.group_or_default(name);
        group.document.policy = change.clone().applied_to(Policy::clone(&group.document.policy));
        group.generation = group.generation.next();
        super::apply::check_policy(&group.document.policy)?;
        if let Some(service) = &change.service {
            group.check_service_change(service)?;
            group.set_service(service, &self.releases);
        }
        self.check_new_policy(name, &group)?;
        *self.group_or_new(name)? = group;
        Ok(vec![ClusterEvent::GroupChanged(name.clone())])
    }

    pub(crate) fn define(
        &mut self,
        DefineGroup { group: name, added, .. }: &DefineGroup,
    ) -> Result<Vec<ClusterEvent>, CommandRejection> {
        let group = self.group_or_default(name);
        let old = &group.document;
        let definition = GroupDefinition::from(old).merge(added.clone());
        // A document cannot hold a balancer without a network.
        if let Some(balancer) = definition.behind.as_ref().filter(|it| it.networks.is_empty()) {
            balancer.check([None; 2]).map_err(CommandRejection::InvalidState)?;
        }
        let new = StoredDocument::from(definition).with_policy(old.policy.clone());
        self.check_definition(name, old, &new)?;
        if old.loses_port(&new) && group.counted_members().next().is_some() {
            return Err(CommandRejection::InvalidState(format!(
                "{name} is in service, and all its servers would change their port at once. \
                 Replace its document, or use: baton group set"
            )));
        }
        self.check_server_rights(name, &StoredDocument::default(), &added.clone().into())?;
        self.check_ports_free(name, &new)?;
        self.check_domains_free(name, &new)?;
        let (index, group) = (self.applied_index, self.group_or_new(name)?);
        if new.has_had_domains() && (added.domains.is_some() || !added.balancers.is_empty()) {
            group.balancers.request_reports(index, &new.domains);
        }
        (group.document, group.is_defined) = (new, true);
        self.admit_servers(name, &added.servers)?;
        Ok(vec![ClusterEvent::GroupChanged(name.clone())])
    }

    /// Refuses a domain that another group has on one of the balancers.
    fn check_domains_free(
        &self,
        name: &GroupName,
        new: &StoredDocument,
    ) -> Result<(), CommandRejection> {
        new.served_domains().check().map_err(CommandRejection::Limit)?;
        let Some((other, domain)) =
            self.domains_of_other_groups(name, new).into_iter().min_by_key(|(other, domain)| {
                (other.clone(), new.domains.iter().position(|it| it == domain))
            })
        else {
            return Ok(());
        };
        let shared_balancers = &new.balancers & &self.group(&other)?.document.balancers;
        let balancer = shared_balancers.first().map(|node| self.node_name(*node));
        Err(CommandRejection::InvalidState(format!(
            "the group {other} has {domain} on {}",
            balancer.unwrap_or_default()
        )))
    }
}

//! A group's document as the log holds it.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use crate::GroupDocument;
use crate::policy::Policy;
use crate::stored_v7::{self, EverSet, GroupDefinition};
use baton_base::id::{GroupName, NodeId, NodeName};
use baton_spec::time_zone::TimeZone;

/// A document with the ids of its servers, because another machine can take a name, and with the
/// rule of its time zone. A daemon acts only on those keys that give no control over a machine.
#[derive(Clone, Debug, PartialEq, Eq, derive_more::Deref, derive_more::DerefMut)]
pub struct StoredDocument {
    #[deref]
    #[deref_mut]
    pub keys: GroupDocument<NodeId, ()>,
    /// Whether the service keeps the directory that it got for `persist` after the last path is
    /// removed. Builds have written that path into their files.
    pub keeps_directory: bool,
    pub(crate) ever_set: EverSet,
}

/// A document as one server needs it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct LocalDefinition {
    /// See [`StoredDocument::layout`].
    #[serde(with = "stored_v7::layout")]
    pub layout: StoredDocument,
    /// Whether the document lists this server.
    #[serde(rename = "is_named")]
    pub lists_this_server: bool,
}

impl Default for StoredDocument {
    fn default() -> Self {
        GroupDefinition::default().into()
    }
}

impl StoredDocument {
    /// Returns the document as admins read it. It leaves out a server that has no name.
    pub fn to_named(
        &self,
        name: &GroupName,
        name_of: impl Fn(&NodeId) -> Option<NodeName>,
    ) -> GroupDocument {
        let mut document = self.keys.clone().map(name.clone(), name_of);
        document.own_certificate &= !document.domains.is_empty();
        document.policy.time_zone = TimeZone::named(document.policy.time_zone.name);
        document
    }

    /// Returns the document that follows this one if its keys are replaced.
    #[must_use]
    pub fn replaced_by(&self, mut keys: GroupDocument<NodeId, ()>) -> Self {
        keys.generation = None;
        keys.set_external_balancer(keys.external_balancer());
        keys.own_certificate = match keys.served_domains() == self.served_domains() {
            true => self.own_certificate,
            false => keys.served_domains().has_own_certificate,
        };
        let loses_last_path = !self.persist.is_empty() && keys.persist.is_empty();
        Self { keys, keeps_directory: self.keeps_directory || loses_last_path, ..*self }
    }

    #[must_use]
    pub fn with_policy(mut self, policy: Policy) -> Self {
        self.policy = policy;
        self
    }

    #[must_use]
    pub fn with_servers(mut self, servers: BTreeSet<NodeId>) -> Self {
        self.servers = servers;
        self
    }

    /// Returns whether the group has domains, or its balancers must still report that they are gone.
    pub fn has_had_domains(&self) -> bool {
        self.ever_set.domains || !self.domains.is_empty()
    }

    /// Returns whether the two documents differ at most in their policy.
    pub fn has_same_definition(&self, other: &Self) -> bool {
        GroupDefinition::from(self) == other.into()
    }

    /// Returns only the keys for which a daemon restarts: the ports, the paths and the kind.
    #[must_use]
    pub fn layout(&self) -> Self {
        GroupDefinition { layout: GroupDefinition::from(self).layout, ..Default::default() }.into()
    }

    /// Returns the document for a mesh that has none of its servers.
    #[must_use]
    pub fn without_servers(&self) -> Self {
        let (servers, balancers) = Default::default();
        let definition = GroupDefinition { servers, balancers, builder: None, ..self.into() };
        Self::from(definition).with_policy(self.policy.clone())
    }
}

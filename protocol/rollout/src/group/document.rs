//! A group's document as admins read it, and as one server needs it.

use std::collections::{BTreeMap, BTreeSet};

use super::state::Group;
use crate::state::ClusterState;
use baton_base::collect::CollectTree as _;
use baton_base::id::{GroupName, NodeId, NodeName};
use baton_document::GroupDocument;
use baton_document::stored::{LocalDefinition, StoredDocument};

impl ClusterState {
    /// Returns the document of a group, or one with the defaults if the group does not exist.
    pub fn document(&self, name: &GroupName) -> GroupDocument {
        let document = self.groups.get(name).map(Group::desired_document).unwrap_or_default();
        let generation = Some(self.document_generation(name));
        GroupDocument { generation, ..self.with_names(name, &document) }
    }

    /// Returns the generation of a group's document, which a change must name for compare-and-set.
    pub fn document_generation(&self, name: &GroupName) -> u64 {
        self.groups.get(name).map_or(0, |group| group.settings.edits.generation)
    }

    pub fn group_or_default(&self, name: &GroupName) -> Group {
        self.groups.get(name).cloned().unwrap_or_else(Group::new)
    }

    pub fn names_of<'a>(&self, nodes: impl IntoIterator<Item = &'a NodeId>) -> BTreeSet<NodeName> {
        nodes.into_iter().filter_map(|node| self.name_of(node)).collect_set()
    }

    fn name_of(&self, node: &NodeId) -> Option<NodeName> {
        Some(self.members.get(node)?.name.clone())
    }

    /// Returns a stored document with the names of its servers, and without a builder that has left.
    pub fn with_names(&self, name: &GroupName, stored: &StoredDocument) -> GroupDocument {
        let mut document = stored.to_named(name, |node| self.name_of(node));
        document.builder.take_if(|_| self.present_builder(stored).is_none());
        document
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
            let lists_this_server = group.document.servers.contains(&node);
            (group.is_defined && (lists_this_server || is_configured(name))).then(|| {
                (
                    name.clone(),
                    LocalDefinition { layout: group.document.layout(), lists_this_server },
                )
            })
        });
        Some(local_definitions.collect_map())
    }
}

//! Builds a group's document from the cluster state.

use std::collections::BTreeSet;

use super::state::Group;
use crate::state::ClusterState;
use baton_base::collect::CollectTree as _;
use baton_base::id::{GroupName, NodeId, NodeName};
use baton_document::GroupDocument;
use baton_document::definition::GroupDefinition;
use baton_document::policy::Policy;

impl ClusterState {
    /// Returns the document of a group, or one with the defaults if the group does not exist.
    pub fn document(&self, name: &GroupName) -> GroupDocument {
        let group = self.group_or_default(name);
        GroupDocument {
            generation: Some(group.settings.edits.generation),
            ..self.build_document(name, &group.desired_definition(), &group.policy)
        }
    }

    /// Returns the generation of a group's document, which a change must name for compare-and-set.
    pub fn document_generation(&self, name: &GroupName) -> u64 {
        self.groups.get(name).map_or(0, |group| group.settings.edits.generation)
    }

    pub fn group_or_default(&self, name: &GroupName) -> Group {
        self.groups.get(name).cloned().unwrap_or_else(Group::new)
    }

    pub fn names_of<'a>(&self, nodes: impl IntoIterator<Item = &'a NodeId>) -> BTreeSet<NodeName> {
        nodes
            .into_iter()
            .filter_map(|node| Some(self.members.get(node)?.name.clone()))
            .collect_set()
    }

    pub fn build_document(
        &self,
        name: &GroupName,
        definition: &GroupDefinition,
        policy: &Policy,
    ) -> GroupDocument {
        let mut definition = definition.clone();
        definition.builder.take_if(|location| self.resolve_builder(*location).is_none());
        GroupDocument::from_parts(name, definition, policy, |nodes| self.names_of(nodes))
    }
}

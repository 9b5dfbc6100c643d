//! Servers that were removed from a group's document (rule Leaving of `docs/safety.md`).
//!
//! A counted server (one that has proved ready, and is neither quarantined nor absent) leaves
//! through a restart of only that server: it drains under the restart's permit, and closes the
//! permit without starting the service again. Any other server leaves at once. In both cases the
//! server then stops the service, as it does for a removed group.

use std::collections::BTreeSet;

use super::state::Group;
use crate::log::event::{ClusterEvent, CommandRejection};
use crate::permit::state::Permit;
use crate::state::ClusterState;
use baton_base::id::{GroupName, NodeId};
use baton_base::mutant::{self, Mutant};
use baton_document::stored::StoredDocument;

impl Group {
    /// Returns the document without the servers that are about to leave.
    pub fn desired_document(&self) -> StoredDocument {
        self.document.clone().with_servers(&self.document.servers - &self.settings.edits.leaving)
    }

    /// Returns whether the last rollout takes `node` out of the group. Another server must stay to
    /// serve the traffic.
    pub fn is_draining_to_leave(&self, node: NodeId) -> bool {
        let leaving = &self.settings.edits.leaving;
        leaving.contains(&node)
            && self.rollouts.last().is_some_and(|rollout| rollout.only_node == Some(node))
            && self.counted_members().any(|other| !leaving.contains(&other))
    }
}

impl ClusterState {
    /// Admits the servers that a command has named to the group, and cancels their removal if they
    /// were about to leave.
    pub(crate) fn admit_servers(
        &mut self,
        name: &GroupName,
        servers: &BTreeSet<NodeId>,
    ) -> Result<(), CommandRejection> {
        for node in servers {
            self.member_mut(*node)?.admitted_to.insert(name.clone());
            let edits = &mut self.group_mut(name)?.settings.edits;
            edits.leaving.remove(node);
            edits.dismissed.remove(node);
        }
        Ok(())
    }

    /// Takes the holder of a permit out of its group, because it has drained.
    pub(crate) fn dismiss_holder(
        &mut self,
        permit: &Permit,
    ) -> Result<ClusterEvent, CommandRejection> {
        let name = permit.group().filter(|name| {
            self.groups.get(*name).is_some_and(|group| group.is_draining_to_leave(permit.node))
        });
        self.dismiss(name.ok_or(CommandRejection::Permit(permit.id))?, permit.node)
    }

    /// Removes the leaving servers that do not count, and so need no permit. Any command can cause
    /// that, such as a quarantine.
    pub(crate) fn dismiss_uncounted(&mut self) -> Vec<ClusterEvent> {
        let leaving_servers = self.groups.iter().flat_map(|(name, group)| {
            group.settings.edits.leaving.iter().map(move |node| (name, group, *node))
        });
        let dismissible_servers = leaving_servers.filter(|(name, group, node)| {
            (!group.counts(*node) || mutant::active(Mutant::LeavesUndrained))
                && self.permit_in(name, *node).is_none()
        });
        let dismissible_servers =
            Vec::from_iter(dismissible_servers.map(|(name, _, node)| (name.clone(), node)));
        dismissible_servers
            .into_iter()
            .filter_map(|(name, node)| self.dismiss(&name, node).ok())
            .collect()
    }

    fn dismiss(
        &mut self,
        name: &GroupName,
        node: NodeId,
    ) -> Result<ClusterEvent, CommandRejection> {
        self.member_mut(node)?.admitted_to.remove(name);
        // Grants decided before this entry still counted the server as a member, so they must be
        // rejected.
        self.unproven_close_index = self.applied_index;
        let group = self.group_mut(name)?;
        group.forget_server(node);
        group.settings.edits.dismissed.insert(node);
        group.generation = group.generation.next();
        if group.members_mut().remove(&node).is_some() {
            self.removed_groups.entry(name.clone()).or_default().insert(node);
        }
        Ok(ClusterEvent::GroupChanged(name.clone()))
    }
}

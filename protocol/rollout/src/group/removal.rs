//! Removing a group. Each of its servers stops the service as soon as it learns of the removal.
//!
//! The group's name stays in the log. Otherwise any server whose `node.toml` still names the group
//! would create it again at once.

use std::collections::BTreeSet;
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use super::state::Group;
use crate::log::event::{ClusterEvent, CommandRejection};
use crate::state::ClusterState;
use baton_base::collect::CollectTree as _;
use baton_base::id::{GroupName, NodeId, ReleaseId};
use baton_base::limits::GROUPS_MAX;

/// Maximum number of releases of removed groups that the log remembers, for servers that are off at
/// the time.
const ABANDONED_MAX: usize = 256;

/// Command about the removal of a group.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum GroupRemoval {
    /// Removes the group with its rollouts, permits and jobs.
    Order { group: GroupName, person: String },
    /// Reports that the submitting member has stopped the service of the removed group.
    Cleared(GroupName),
}

impl ClusterState {
    pub(crate) fn apply_removal(
        &mut self,
        by: NodeId,
        removal: &GroupRemoval,
    ) -> Result<Vec<ClusterEvent>, CommandRejection> {
        let name = match removal {
            GroupRemoval::Order { group, .. } => return self.remove_group(group),
            GroupRemoval::Cleared(name) => name,
        };
        let was_pending =
            self.removed_groups.get_mut(name).is_some_and(|remaining| remaining.remove(&by));
        Ok(was_pending.then(|| ClusterEvent::GroupChanged(name.clone())).into_iter().collect())
    }

    fn remove_group(&mut self, name: &GroupName) -> Result<Vec<ClusterEvent>, CommandRejection> {
        if let Some(task) = self.task_permit(name).and_then(|permit| permit.task()) {
            let text = format!(
                "the task {} of {name} is running: wait for its end (baton rollout show -g \
                 {name} --wait)",
                task.name
            );
            return Err(CommandRejection::InvalidState(text));
        }
        let group = self.groups.remove(name);
        let group = group.ok_or_else(|| CommandRejection::Unknown(format!("group {name}")))?;
        self.permits.retain(|_, permit| !permit.is_for_group(name));
        self.keep_variables(name, &group.settings);
        self.abandon_releases(&group);
        // A new group with the same name has other secrets and users, so no server stays admitted
        // to it.
        Arc::make_mut(&mut self.members)
            .values_mut()
            .for_each(|it| _ = it.admitted_to.remove(name));
        if self.removed_groups.len() >= GROUPS_MAX {
            let group_with_fewest_servers =
                self.removed_groups.iter().min_by_key(|(_, remaining)| remaining.len());
            let evicted_name = group_with_fewest_servers.map(|(name, _)| name.clone());
            self.removed_groups.retain(|name, _| Some(name) != evicted_name.as_ref());
        }
        self.removed_groups.entry(name.clone()).or_default().extend(group.members.keys());
        Ok(vec![ClusterEvent::GroupChanged(name.clone())])
    }

    /// Forgets the releases of a removed group, unless another group has had them or could get them
    /// next.
    fn abandon_releases(&mut self, removed_group: &Group) {
        let releases_of = |group: &Group| {
            group
                .rollouts
                .iter()
                .map(|rollout| rollout.release)
                .chain(group.completed.iter().chain(&group.seeded_ahead).copied())
                .collect_set()
        };
        let releases_of_other_groups = self.groups.values().flat_map(releases_of).collect_set();
        for id in &releases_of(removed_group) - &releases_of_other_groups {
            let Some(header) = self.releases.get(&id).map(|release| &release.header) else {
                continue;
            };
            let could_get = |group: &Group| {
                group.service.as_ref().is_none_or(|service| *service == header.service)
                    && group.sequence < Some(header.sequence)
            };
            if !self.is_used(id) && !self.groups.values().any(could_get) {
                self.abandon_release(id);
            }
        }
    }

    /// Forgets a release, and makes all servers delete it.
    pub(crate) fn abandon_release(&mut self, id: ReleaseId) {
        self.forget_release(id);
        self.abandoned_releases.push(id);
        self.abandoned_releases
            .drain(..self.abandoned_releases.len().saturating_sub(ABANDONED_MAX));
    }

    /// Returns the releases that were removed, by themselves or together with their groups.
    pub fn abandoned_releases(&self) -> &[ReleaseId] {
        &self.abandoned_releases
    }

    /// Checks that a server may join a group. After a removal, an admin must have created the group
    /// again, and the server must have stopped the earlier service.
    ///
    /// # Errors
    /// The group was removed, or the server was taken out of it.
    pub fn check_joinable(&self, name: &GroupName, node: NodeId) -> Result<(), CommandRejection> {
        if self.groups.get(name).is_some_and(|group| group.settings.edits.dismissed.contains(&node))
        {
            return Err(CommandRejection::GroupRemoved(name.clone()));
        }
        match self.removed_groups.get(name) {
            Some(remaining) if remaining.contains(&node) || !self.groups.contains_key(name) => {
                Err(CommandRejection::GroupRemoved(name.clone()))
            }
            _ => Ok(()),
        }
    }

    /// Returns each removed group with the members that have not stopped its service yet, if there
    /// are any.
    pub fn pending_group_removals(&self) -> impl Iterator<Item = (&GroupName, BTreeSet<NodeId>)> {
        self.removed_groups.iter().filter_map(|(name, remaining)| {
            let remaining =
                remaining.iter().copied().filter(|node| self.members.contains_key(node));
            Some((name, remaining.collect_set())).filter(|(_, remaining)| !remaining.is_empty())
        })
    }
}

//! The switch of a blue-green rollout: one log entry moves all servers from their old (blue)
//! instances to the new (green) ones, and another can move them back.
//!
//! The entry changes the release in each member's record. A server shifts its traffic whenever its
//! record names a release other than the one it serves. So a server that sees the entry late, or
//! only in a snapshot, still ends on the right release.

use core::time::Duration;
use std::collections::BTreeSet;

use super::state::{Rollout, SwitchStep};
use crate::group::state::Group;
use crate::log::event::{ClusterEvent, CommandRejection};
use crate::permit::state::Permit;
use crate::state::ClusterState;
use baton_base::id::{GroupName, NodeId, ReleaseId};
use baton_base::slot::Slot;
use baton_base::time::UnixTime;
use baton_document::policy::RolloutStrategy;

/// Instance that a blue-green rollout needs beside the one that serves.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Standby {
    /// Green, which waits for the switch.
    Green(ReleaseId),
    /// The previous instance, which stays in use until the second step of the switch.
    Overlapping,
    /// Blue, which keeps running for this time after its last request.
    Blue(ReleaseId, Duration),
}

impl Rollout {
    /// Returns whether this is a blue-green rollout before its switch.
    pub fn is_preparing(&self) -> bool {
        self.switch == Some(SwitchStep::Preparing) && !self.is_rolling_back()
    }

    /// Returns whether this is a blue-green rollout whose switch is in the log.
    pub fn has_switched(&self) -> bool {
        matches!(self.switch, Some(SwitchStep::Overlapping | SwitchStep::Switched))
    }

    pub(crate) fn complete_switch(&mut self) -> Result<(), CommandRejection> {
        if self.switch != Some(SwitchStep::Overlapping) {
            return Err(CommandRejection::InvalidState("no switch is under way".to_owned()));
        }
        self.switch = Some(SwitchStep::Switched);
        Ok(())
    }
}

impl Group {
    /// Returns whether a new release would be rolled out blue-green. The first release has no blue
    /// to run beside.
    pub fn is_blue_green(&self) -> bool {
        self.document.policy.strategy == RolloutStrategy::BlueGreen && self.stable.is_some()
    }

    /// Returns the first step of a rollout of `release`, if it is blue-green. A restart goes server
    /// by server instead. So does a rollback if a server has no second port, because nothing may
    /// block a rollback.
    pub fn first_switch_step(&self, release: ReleaseId) -> Option<SwitchStep> {
        let is_possible =
            self.stable != Some(release) && self.member_without_second_port().is_none();
        (self.is_blue_green() && is_possible).then_some(SwitchStep::Preparing)
    }

    fn member_without_second_port(&self) -> Option<NodeId> {
        self.counted_members()
            .find(|node| !self.members.get(node).is_some_and(|it| it.ports.has_second_port()))
    }

    /// Returns whether `node` has proved a green instance ready in the last rollout.
    pub fn is_prepared(&self, node: NodeId) -> bool {
        self.members.get(&node).is_some_and(|member| member.prepared)
    }

    /// Returns the instance that the last rollout needs beside the one that serves.
    pub fn standby(&self) -> Option<Standby> {
        let rollout = self.rollouts.last()?;
        match rollout.switch? {
            // No second step follows in a rollout that is paused or aborted.
            SwitchStep::Overlapping if rollout.may_start() => Some(Standby::Overlapping),
            _ if rollout.is_rolling_back() => None,
            SwitchStep::Preparing => self.active_rollout().map(|it| Standby::Green(it.release)),
            SwitchStep::Overlapping | SwitchStep::Switched => {
                Some(Standby::Blue(rollout.previous?, self.document.policy.keep))
            }
        }
    }

    pub(crate) fn clear_prepared(&mut self) {
        // Check first: the members are shared with snapshots, and any mutable access copies them.
        if self.members.values().any(|member| member.prepared) {
            self.members_mut().values_mut().for_each(|member| member.prepared = false);
        }
    }

    /// Switches the servers back to `previous`, if the rollout under way has switched them.
    pub(crate) fn switch_back(&mut self, previous: ReleaseId) {
        let Some(rollout) = self.active_rollout_mut().filter(|it| it.has_switched()) else {
            return;
        };
        rollout.switch = Some(SwitchStep::Overlapping);
        let switched_members = self.members_mut().values_mut().filter(|it| it.prepared);
        switched_members.for_each(|member| member.running = Some(previous));
    }
}

impl ClusterState {
    /// Returns why the group cannot do a blue-green rollout, and how to fix that.
    pub fn blue_green_blocker(&self, name: &GroupName, group: &Group) -> Option<String> {
        let is_needed = group.active_rollout().map_or(group.is_blue_green(), Rollout::is_preparing);
        let node = self.node_name(is_needed.then(|| group.member_without_second_port())??);
        let remedy = match group.document.second_port {
            None if group.is_defined => {
                format!("Give the group a second one: baton group set {name} --second-port PORT")
            }
            _ => format!(
                "In its /etc/baton/node.toml, give [groups.{name}] a second_port and no socket, \
                 and run there: baton config reload"
            ),
        };
        Some(format!("blue-green needs two ports on each server, and {node} has one. {remedy}"))
    }

    pub(crate) fn record_prepared(&mut self, permit: &Permit, slot: Slot) {
        let Some(step) = permit.step() else { return };
        let group =
            self.groups.get_mut(&step.group).filter(|it| it.last_rollout() == Some(step.rollout));
        if let Some(member) = group.and_then(|group| group.members_mut().get_mut(&permit.node)) {
            (member.prepared, member.green_slot) = (true, slot);
        }
    }

    /// Switches `servers` to green. A new release must have been proven on all servers. A rollback
    /// does not wait for servers that are away.
    pub(crate) fn switch(
        &mut self,
        name: &GroupName,
        servers: &BTreeSet<NodeId>,
        now: UnixTime,
    ) -> Result<Vec<ClusterEvent>, CommandRejection> {
        let (group, rollout) = (self.group(name)?, self.active_rollout(name)?);
        let release = rollout.release;
        let includes_all_pending =
            self.pending_members(group, release).all(|node| servers.contains(&node));
        let is_proven = group.completed.contains(&release)
            || (includes_all_pending && self.is_stage_complete(group));
        let has_open_permits = self.awaited_permits(group, rollout.id).next().is_some();
        if !rollout.is_preparing()
            || !rollout.may_start()
            || rollout.awaits_first_task()
            || has_open_permits
            || !is_proven
        {
            return Err(CommandRejection::InvalidState(
                "green is not proven on every server".to_owned(),
            ));
        }
        if self.pause_in_freeze(name, now)? {
            return Ok(Vec::new());
        }
        let rollout = self.active_rollout_mut(name)?;
        rollout.switch = Some(SwitchStep::Overlapping);
        rollout.approved = false;
        rollout.promoted = false; // the approval of the switch must not end the watch after it
        for (node, member) in self.group_mut(name)?.members_mut() {
            member.prepared = servers.contains(node);
            if member.prepared {
                member.running = Some(release);
            }
        }
        Ok(self.reassign_permits(name))
    }
}

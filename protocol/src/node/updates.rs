//! Reacts to applied log entries: responds to requests, and passes changes of the cluster state to
//! this node's machines.

use crate::node::event::{NodeDiagnostic, Output};
use crate::node::requests::{INTERNAL_REQUEST, Requester};
use crate::node::{Node, operations};
use crate::wire::Message;
use baton_agent::desired_state::DesiredState;
use baton_base::collect::CollectTree as _;
use baton_base::id::{NodeId, RolloutId};
use baton_base::machine::Machine as _;
use baton_base::time::Instant;
use baton_mesh::swarm;
use baton_rollout::group::state::Group;
use baton_rollout::log::apply::AppliedEntry;
use baton_rollout::log::event::ClusterEvent;

/// Which machines must be notified. Most entries in a large mesh are about permits (permissions to
/// disrupt a server) of other nodes, and concern few machines.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct PendingUpdates {
    /// Whether anything has changed, for the leader's coordinator.
    pub(super) has_changes: bool,
    /// Whether members or voters have changed.
    pub(super) roster_changed: bool,
    /// Whether the desired state of this node may have changed, for the agent.
    pub(super) desired_state_changed: bool,
}

impl PendingUpdates {
    pub(super) const fn all() -> Self {
        Self { has_changes: true, roster_changed: true, desired_state_changed: true }
    }

    /// Records the changes of an entry that was applied on node `me`.
    pub(super) fn record(&mut self, me: NodeId, follows_all_permits: bool, applied: &AppliedEntry) {
        self.has_changes = true;
        for event in applied.outcome.iter().flatten() {
            match event {
                ClusterEvent::RosterChanged | ClusterEvent::VoterAllotted(..) => {
                    (self.roster_changed, self.desired_state_changed) = (true, true);
                }
                ClusterEvent::GroupChanged(_)
                | ClusterEvent::ReleaseRegistered
                | ClusterEvent::RolloutChanged(_) => {
                    self.desired_state_changed = true;
                }
                ClusterEvent::RunChanged(node) => self.desired_state_changed |= *node == me,
                ClusterEvent::PermitChanged(_, node)
                | ClusterEvent::MaintenanceChanged(_, node) => {
                    self.desired_state_changed |= *node == me || follows_all_permits;
                }
            }
        }
    }
}

impl Node {
    /// Handles an entry that was applied on this node.
    pub(super) fn handle_applied(&mut self, now: Instant, applied: &AppliedEntry) {
        // This node must also follow the permits of other nodes if it measures gates (checks that a
        // release must pass), because these are measured once the last permit of a stage is closed.
        // The same holds during a canary stage, because the weight of a canary depends on the
        // number of canaries.
        let has_canaries = self.cluster().groups().values().any(|it| it.canary_stage().is_some());
        let follows_all_permits =
            has_canaries || !self.config.gates.is_empty() || self.agent.awaits_first_permit();
        self.pending_updates.record(self.config.node, follows_all_permits, applied);
        if let Some((author, request)) = applied.origin
            && author == self.config.node
            && request != INTERNAL_REQUEST
        {
            self.respond(request, applied);
        }
        let outcome = applied.outcome.as_deref().unwrap_or_default();
        let changed_rollouts = outcome.iter().filter_map(|event| match event {
            ClusterEvent::RolloutChanged(rollout) => Some(*rollout),
            _ => None,
        });
        let rollouts: Vec<_> = changed_rollouts.collect();
        for rollout in rollouts {
            self.log_rollout(rollout);
        }
        if let (Some(coordinator), Some((author, _))) = (&mut self.coordinator, applied.origin)
            && author == self.config.node
        {
            coordinator.handle(now, self.replica.cluster(), baton_leader::Input::Decided);
        }
    }

    fn log_rollout(&mut self, id: RolloutId) {
        let rollouts = self.cluster().groups().values().flat_map(|group| &group.rollouts);
        let Some(rollout) = rollouts.into_iter().find(|rollout| rollout.id == id) else { return };
        let (group, phase) = (rollout.group.clone(), format!("{:?}", rollout.phase));
        self.outputs.push_back(Output::Diagnostic(NodeDiagnostic::Rollout {
            group,
            rollout: id,
            phase,
        }));
    }

    fn respond(&mut self, request: u64, applied: &AppliedEntry) {
        let Some(pending) = self.requests.complete(request) else { return };
        match pending.requester {
            Requester::User(id) => {
                let response = operations::response_for(applied);
                self.outputs.push_back(Output::Response(id, response));
            }
            Requester::Candidate(node) => {
                let verdict = applied.outcome.as_ref().map(|_| ()).map_err(ToString::to_string);
                self.send(node, &Message::Verdict(verdict));
            }
        }
    }

    /// Passes changes of the replicated state on to the machines that depend on them.
    pub(super) fn propagate_state(&mut self, now: Instant) {
        let PendingUpdates { roster_changed: roster, desired_state_changed: desired_state, .. } =
            core::mem::take(&mut self.pending_updates);
        self.gossip_head(now);
        if roster {
            self.apply_roster(now);
            self.reconcile_voter(now);
        }
        if desired_state {
            self.send_changed_settings();
            let rollback_targets = self
                .cluster()
                .groups()
                .values()
                .filter_map(Group::active_rollback_target)
                .collect_set();
            self.swarm.handle(now, swarm::Input::Urgent(rollback_targets));
            let mut desired = DesiredState::for_node(self.replica.cluster(), self.config.node);
            if !self.config.gates.is_empty() {
                desired.gated_stages = self.replica.cluster().gated_stages();
            }
            for (name, assignment) in &mut desired.assignments {
                assignment.has_hooks = self.config.groups_with_hooks.contains(name);
                assignment.has_activation = self.has_activation(name);
                assignment.may_skip_min_healthy &= !self.config.groups_with_check.contains(name);
                assignment.persist_paths =
                    self.config.persist_paths.get(name).cloned().unwrap_or_default();
                let ports = self.config.groups.get(name).copied().unwrap_or_default();
                assignment.has_port = ports.service.is_some();
                assignment.side_by_side = ports.side_by_side;
                assignment.slots_changing_port = self.moving_slots(name);
            }
            self.agent.handle(now, baton_agent::Input::DesiredState(Box::new(desired)));
        }
        if let Some(coordinator) = &mut self.coordinator {
            let input = baton_leader::Input::Changed { members_changed: roster };
            coordinator.handle(now, self.replica.cluster(), input);
        }
    }
}

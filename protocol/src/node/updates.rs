//! Reacts to applied log entries: responds to requests, and passes changes of the cluster state to
//! this node's machines.

use crate::node::Node;
use crate::node::event::{NodeDiagnostic, Output};
use crate::node::operations;
use crate::node::requests::{INTERNAL_REQUEST, Requester};
use crate::wire::Message;
use baton_base::collect::CollectTree as _;
use baton_base::id::{NodeId, RolloutId};
use baton_base::machine::Machine as _;
use baton_base::time::Instant;
use baton_mesh::swarm;
use baton_rollout::agent;
use baton_rollout::agent::desired_state::DesiredState;
use baton_rollout::cluster::AppliedEntry;
use baton_rollout::cluster::event::ClusterEvent;
use baton_rollout::cluster::group::Group;
use baton_rollout::coordinator;

/// Which machines must be notified. Most entries in a large mesh are about permits of other nodes,
/// and concern few machines.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct PendingUpdates {
    /// Whether anything has changed, for the leader's coordinator.
    pub(super) any: bool,
    /// Whether members or voters have changed.
    pub(super) roster: bool,
    /// Whether the desired state of this node may have changed, for the agent.
    pub(super) desired_state: bool,
}

impl PendingUpdates {
    pub(super) const fn all() -> Self {
        Self { any: true, roster: true, desired_state: true }
    }

    /// Records the changes of an entry that was applied on node `me`.
    pub(super) fn record(&mut self, me: NodeId, follows_all_permits: bool, applied: &AppliedEntry) {
        self.any = true;
        for event in applied.outcome.iter().flatten() {
            match event {
                ClusterEvent::RosterChanged | ClusterEvent::VoterAllotted(..) => {
                    (self.roster, self.desired_state) = (true, true);
                }
                ClusterEvent::GroupChanged(_)
                | ClusterEvent::ReleaseRegistered
                | ClusterEvent::RolloutChanged(_) => {
                    self.desired_state = true;
                }
                ClusterEvent::RunChanged(node) => self.desired_state |= *node == me,
                ClusterEvent::PermitChanged(_, node)
                | ClusterEvent::MaintenanceChanged(_, node) => {
                    self.desired_state |= *node == me || follows_all_permits;
                }
            }
        }
    }
}

impl Node {
    /// Handles an entry that was applied on this node.
    pub(super) fn handle_applied(&mut self, now: Instant, applied: &AppliedEntry) {
        // Gates are measured once the last permit of a stage is closed. The weight of a canary
        // depends on their number.
        let has_canaries = self.cluster().groups().values().any(|it| it.canary_stage().is_some());
        let follows_all_permits =
            has_canaries || !self.config.gates.is_empty() || self.agent.awaits_first_permit();
        self.pending_updates.record(self.config.node, follows_all_permits, applied);
        if let Some((by, request)) = applied.origin
            && by == self.config.node
            && request != INTERNAL_REQUEST
        {
            self.respond(request, applied);
        }
        let outcome = applied.outcome.as_deref().unwrap_or_default();
        let changed = outcome.iter().filter_map(|event| match event {
            ClusterEvent::RolloutChanged(rollout) => Some(*rollout),
            _ => None,
        });
        let rollouts: Vec<_> = changed.collect();
        for rollout in rollouts {
            self.log_rollout(rollout);
        }
        if let (Some(coordinator), Some((by, _))) = (&mut self.coordinator, applied.origin)
            && by == self.config.node
        {
            coordinator.handle(now, self.replica.cluster(), coordinator::Input::Decided);
        }
    }

    fn log_rollout(&mut self, id: RolloutId) {
        let all = self.cluster().groups().values().flat_map(|group| &group.rollouts);
        let Some(rollout) = all.into_iter().find(|rollout| rollout.id == id) else { return };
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
        let PendingUpdates { roster, desired_state, .. } =
            core::mem::take(&mut self.pending_updates);
        self.gossip_head(now);
        if roster {
            self.apply_roster(now);
            self.reconcile_voter(now);
        }
        if desired_state {
            self.send_changed_settings();
            let urgent =
                self.cluster().groups().values().filter_map(Group::returns_to).collect_set();
            self.swarm.handle(now, swarm::Input::Urgent(urgent));
            let mut desired = DesiredState::for_node(self.replica.cluster(), self.config.node);
            if !self.config.gates.is_empty() {
                desired.gated = self.replica.cluster().gated_stages();
            }
            for (name, assignment) in &mut desired.assignments {
                assignment.has_hooks = self.config.hooks.contains(name);
                assignment.persist = self.config.persist.get(name).cloned().unwrap_or_default();
                let ports = self.config.groups.get(name).copied().unwrap_or_default();
                assignment.has_port = ports.service.is_some();
                assignment.side_by_side = ports.side_by_side;
                assignment.moving_slots = self.moving_slots(name);
            }
            self.agent.handle(now, agent::Input::DesiredState(Box::new(desired)));
        }
        if let Some(coordinator) = &mut self.coordinator {
            let input = coordinator::Input::Changed { roster };
            coordinator.handle(now, self.replica.cluster(), input);
        }
    }
}

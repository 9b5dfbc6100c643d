//! Changes of the replicated state that the machines of this node have not been told yet.

use crate::node::Node;
use crate::node::event::{Note, Output};
use crate::node::operations;
use crate::node::requests::{Asker, OWN};
use crate::wire::Message;
use baton_base::collect::CollectTree as _;
use baton_base::id::{NodeId, RolloutId};
use baton_base::machine::Machine as _;
use baton_base::time::Instant;
use baton_mesh::swarm;
use baton_rollout::agent;
use baton_rollout::agent::desired_state::DesiredState;
use baton_rollout::coordinator;
use baton_rollout::fleet::Applied;
use baton_rollout::fleet::event::Event;
use baton_rollout::fleet::group::Group;

/// Machines that must be told. In a large mesh, most entries are about permits of other nodes.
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
    pub(super) fn note(&mut self, me: NodeId, follows_all_permits: bool, applied: &Applied) {
        self.any = true;
        for event in applied.outcome.iter().flatten() {
            match event {
                Event::RosterChanged | Event::VoterAllotted(..) => {
                    (self.roster, self.desired_state) = (true, true);
                }
                Event::GroupChanged(_) | Event::ReleaseRegistered | Event::RolloutChanged(_) => {
                    self.desired_state = true;
                }
                Event::RunChanged(node) => self.desired_state |= *node == me,
                Event::PermitChanged(_, node) | Event::MaintenanceChanged(_, node) => {
                    self.desired_state |= *node == me || follows_all_permits;
                }
            }
        }
    }
}

impl Node {
    /// Handles an entry that was applied on this node.
    pub(super) fn applied(&mut self, now: Instant, applied: &Applied) {
        // Gates are measured once the last permit of a stage is closed. The weight of a canary depends on their number.
        let has_canaries = self.fleet().groups().values().any(|it| it.canary_stage().is_some());
        let follows_all_permits =
            has_canaries || !self.config.gates.is_empty() || self.agent.awaits_first_turn();
        self.pending_updates.note(self.config.node, follows_all_permits, applied);
        if let Some((by, request)) = applied.origin
            && by == self.config.node
            && request != OWN
        {
            self.answer(request, applied);
        }
        let outcome = applied.outcome.as_deref().unwrap_or_default();
        let groups = outcome.iter().filter_map(|event| match event {
            Event::RolloutChanged(rollout) => Some(*rollout),
            _ => None,
        });
        let rollouts: Vec<_> = groups.collect();
        for rollout in rollouts {
            self.note_rollout(rollout);
        }
        if let (Some(coordinator), Some((by, _))) = (&mut self.coordinator, applied.origin)
            && by == self.config.node
        {
            coordinator.handle(now, self.replica.fleet(), coordinator::Input::Decided);
        }
    }

    fn note_rollout(&mut self, id: RolloutId) {
        let all = self.fleet().groups().values().flat_map(|group| &group.rollouts);
        let Some(rollout) = all.into_iter().find(|rollout| rollout.id == id) else { return };
        let (group, phase) = (rollout.group.clone(), format!("{:?}", rollout.phase));
        self.outputs.push_back(Output::Note(Note::Rollout { group, rollout: id, phase }));
    }

    fn answer(&mut self, request: u64, applied: &Applied) {
        let Some(pending) = self.requests.answered(request) else { return };
        match pending.asker {
            Asker::Person(id) => {
                let answer = operations::answer(applied);
                self.outputs.push_back(Output::Answer(id, answer));
            }
            Asker::Candidate(node) => {
                let verdict = applied.outcome.as_ref().map(|_| ()).map_err(ToString::to_string);
                self.send(node, &Message::Verdict(verdict));
            }
        }
    }

    /// Passes changes of the replicated state on to the machines that depend on them.
    pub(super) fn spread_fleet(&mut self, now: Instant) {
        let PendingUpdates { roster, desired_state, .. } =
            core::mem::take(&mut self.pending_updates);
        self.tell_head(now);
        if roster {
            self.follow_roster(now);
            self.follow_voters(now);
        }
        if desired_state {
            self.spread_offers();
            let urgent = self.fleet().groups().values().filter_map(Group::returns_to).collect_set();
            self.swarm.handle(now, swarm::Input::Urgent(urgent));
            let mut desired = DesiredState::of(self.replica.fleet(), self.config.node);
            if !self.config.gates.is_empty() {
                desired.gated = self.replica.fleet().gated_stages();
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
            coordinator.handle(now, self.replica.fleet(), input);
        }
    }
}

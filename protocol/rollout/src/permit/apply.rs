//! The life cycle of a permit, which allows one server (its holder) to go out of service: the
//! leader grants it, its holder begins it and may report a failure, and a proof from the holder or
//! an admin's override closes it.
//!
//! An incarnation numbers the starts of a daemon. A mutant is a bug that is injected to test the
//! simulator.

use std::collections::BTreeSet;

use super::state::{Permit, PermitKind, PermitPhase, PermitPurpose, RolloutStep};
use crate::group::state::Group;
use crate::log::command::{CloseProof, Decision};
use crate::log::event::{ClusterEvent, CommandRejection};
use crate::maintenance::state::WorkState;
use crate::rollout::state::Rollout;
use crate::state::ClusterState;
use crate::task::state::TaskOutcome;
use baton_base::id::{
    GroupName, Incarnation, LogIndex, NodeId, Nonce, PermitId, ReleaseId, RevisionId, RolloutId,
};
use baton_base::limits::REASON_BYTES_MAX;
use baton_base::mutant::Mutant;
use baton_base::{mutant, text};

/// Number of entries after which [`Mutant::PermitExpires`] deletes a permit.
const MUTANT_EXPIRY_ENTRIES: u64 = 12;

impl ClusterState {
    /// Grants the permits that `decision` asks for, to members of `group`. On an error, the caller
    /// undoes the earlier grants.
    pub(crate) fn grant(
        &mut self,
        index: LogIndex,
        group: &GroupName,
        target: ReleaseId,
        decision: &Decision,
    ) -> Result<Vec<ClusterEvent>, CommandRejection> {
        if decision.judged_at < self.unproven_close_index {
            return Err(CommandRejection::JudgedTooEarly(self.unproven_close_index));
        }
        let mut events = self.expire_permits_for_mutant(index);
        let only_prepares = self
            .groups
            .get(group)
            .and_then(Group::active_rollout)
            .is_some_and(Rollout::is_preparing);
        for (ordinal, (node, kind)) in (0..).zip(&decision.grants) {
            let id = PermitId { granted_at: index, ordinal };
            self.check_grant(*node, *kind, group, decision)?;
            let permit = Permit {
                id,
                node: *node,
                also_counts_in: BTreeSet::new(),
                purpose: PermitPurpose::Rollout(RolloutStep {
                    rollout: decision.rollout,
                    group: group.clone(),
                    release: target,
                    kind: *kind,
                    only_prepares,
                    failure: None,
                }),
                phase: PermitPhase::Granted,
            };
            self.permits.insert(id, permit);
            events.push(ClusterEvent::PermitChanged(id, *node));
        }
        Ok(events)
    }

    fn check_grant(
        &self,
        node: NodeId,
        kind: PermitKind,
        name: &GroupName,
        decision: &Decision,
    ) -> Result<(), CommandRejection> {
        if !self.groups.get(name).is_some_and(|group| group.counts(node)) {
            return Err(CommandRejection::Unknown(format!("node {node:?} that counts in {name}")));
        }
        if let Some(open_permit) = self.permit_in(name, node) {
            return Err(CommandRejection::Permit(open_permit.id));
        }
        let active = self.groups.get(name).and_then(|group| group.active_rollout());
        if active.is_some_and(Rollout::awaits_first_task) && !mutant::active(Mutant::TaskSkipped) {
            return Err(CommandRejection::InvalidState(format!(
                "the tasks of {name} before this rollout are not done"
            )));
        }
        if self.is_first_server_in_progress(name, decision.rollout) {
            return Err(CommandRejection::FirstGoesAlone(name.clone()));
        }
        self.check_group_caps(node, (Some(name), kind), &decision.unavailable)
    }

    /// Returns whether the first server of this rollout still holds its permit, so that no other
    /// server may follow yet. A holder that an admin has excluded from the count is ignored.
    pub fn is_first_server_in_progress(&self, name: &GroupName, rollout: RolloutId) -> bool {
        let group = self.groups.get(name).filter(|group| group.awaits_first_proof());
        group.is_some_and(|group| {
            let mut permits = self.permits.values();
            permits.any(|permit| permit.belongs_to(rollout) && group.counts(permit.node))
        })
    }

    /// Returns the open permits of `node`: one for maintenance, or at most one for each of its
    /// groups.
    pub fn permits_of(&self, node: NodeId) -> impl Iterator<Item = &Permit> {
        self.permits.values().filter(move |permit| permit.node == node)
    }

    /// Returns the oldest open permit of `node`. If that is for maintenance, it is the only one.
    pub fn permit_of(&self, node: NodeId) -> Option<&Permit> {
        self.permits_of(node).next()
    }

    pub(crate) fn begin(
        &mut self,
        id: PermitId,
        node: NodeId,
        incarnation: Incarnation,
        nonce: Nonce,
    ) -> Result<Vec<ClusterEvent>, CommandRejection> {
        self.check_incarnation(node, incarnation)?;
        let held_permit = self.permits.get(&id).filter(|permit| permit.node == node);
        let permit = held_permit.ok_or(CommandRejection::Permit(id))?;
        let is_rejected = match permit.phase {
            // Once the maintenance is over, nothing may take the server out again under this
            // permit.
            _ if permit.maintenance().is_some_and(|it| it.state.is_over()) => true,
            PermitPhase::Granted => !self.may_start(permit),
            // Only the incarnation that began a task may begin it again, because an earlier
            // incarnation may already have started it.
            PermitPhase::Begun { incarnation: begun_in, .. } if permit.task().is_some() => {
                let is_earlier = begun_in != incarnation && !mutant::active(Mutant::TaskForgotten);
                is_earlier || !self.may_start(permit)
            }
            // A lower nonce is a delayed request of the same incarnation. If it replaced the newer
            // one, a delayed `Serves` proof for the old request could close the permit.
            PermitPhase::Begun { incarnation: begun_in, nonce: latest_nonce } => {
                begun_in == incarnation && nonce < latest_nonce
            }
        };
        if is_rejected {
            return Err(CommandRejection::Permit(id));
        }
        if let Some(permit) = self.permits.get_mut(&id) {
            permit.phase = PermitPhase::Begun { incarnation, nonce };
        }
        Ok(vec![ClusterEvent::PermitChanged(id, node)])
    }

    /// Returns whether a permit that has not begun may still begin. The rollout of a step or task
    /// must not have stopped.
    fn may_start(&self, permit: &Permit) -> bool {
        let running_rollout = |group| {
            let active = self.groups.get(group).and_then(|group: &Group| group.active_rollout());
            active.filter(|rollout| rollout.may_start())
        };
        match &permit.purpose {
            PermitPurpose::Rollout(step) => {
                running_rollout(&step.group).is_some_and(|it| it.id == step.rollout)
            }
            PermitPurpose::Task(task) => running_rollout(&task.group)
                .is_some_and(|rollout| rollout.id == task.rollout && !rollout.is_rolling_back()),
            PermitPurpose::Maintenance(_) => true,
        }
    }

    pub(crate) fn close(
        &mut self,
        id: PermitId,
        by: NodeId,
        incarnation: Incarnation,
        proof: &CloseProof,
    ) -> Result<Vec<ClusterEvent>, CommandRejection> {
        self.check_incarnation(by, incarnation)?;
        let permit = self.permits.get(&id).filter(|permit| permit.node == by);
        let permit = permit.ok_or(CommandRejection::Permit(id))?.clone();
        let has_other_settings = match proof {
            CloseProof::Ready { settings, .. } => !self.is_desired_revision(&permit, *settings),
            _ => false,
        };
        if !is_valid_proof(&permit, incarnation, proof) || has_other_settings {
            return Err(CommandRejection::Permit(id));
        }
        let mut events = vec![ClusterEvent::PermitChanged(id, by)];
        match proof {
            CloseProof::Ready { release, .. } => self.record_running(&permit, Some(*release)),
            CloseProof::Serves { release, .. } => {
                // Nobody knows whether an earlier incarnation restarted the service, so it must
                // prove ready again.
                let release = (!self.is_restart_permit(&permit)).then_some(*release);
                self.record_running(&permit, release);
            }
            CloseProof::Prepared { slot, .. } => {
                self.unproven_close_index = self.applied_index; // the proof says nothing about blue
                self.record_prepared(&permit, *slot);
            }
            CloseProof::Restored => {}
            CloseProof::Left(()) => events.push(self.dismiss_holder(&permit)?),
            // The holder may be unhealthy. The coordinator counted it as a holder, and so left it
            // out of the unavailable members. A grant that was decided before this entry would
            // count it nowhere, and must be rejected.
            CloseProof::NeverBegan => {
                self.unproven_close_index = self.applied_index;
                self.requeue_maintenance(&permit);
            }
            CloseProof::LeftUnready => self.unproven_close_index = self.applied_index,
            CloseProof::TaskEnded(outcome) => {
                self.unproven_close_index = self.applied_index;
                events.extend(self.end_task(&permit, outcome));
            }
        }
        self.permits.remove(&id);
        Ok(events)
    }

    /// Returns whether `revision` is the one that the holder of a rollout's permit should run with.
    fn is_desired_revision(&self, permit: &Permit, revision: RevisionId) -> bool {
        permit.step().is_some_and(|step| {
            self.desired_settings(&step.group, permit.node).for_release(step.release) == revision
        })
    }

    /// Records the release that the holder of a rollout's permit runs when the permit closes.
    fn record_running(&mut self, permit: &Permit, release: Option<ReleaseId>) {
        if let Some(step) = permit.step() {
            self.set_running(&step.group, permit.node, release);
        }
    }

    pub(crate) fn set_running(
        &mut self,
        group: &GroupName,
        node: NodeId,
        release: Option<ReleaseId>,
    ) {
        let group = self.groups.get_mut(group);
        if let Some(member) = group.and_then(|group| group.members_mut().get_mut(&node)) {
            member.running = release;
        }
    }

    pub(crate) fn fail(
        &mut self,
        id: PermitId,
        by: NodeId,
        incarnation: Incarnation,
        (release, settings): (ReleaseId, RevisionId),
        reason: &str,
    ) -> Result<Vec<ClusterEvent>, CommandRejection> {
        self.check_incarnation(by, incarnation)?;
        let is_current =
            self.permits.get(&id).is_some_and(|it| self.is_desired_revision(it, settings));
        let permit = self.permits.get_mut(&id).filter(|permit| permit.node == by && is_current);
        let step = permit.and_then(Permit::step_mut).filter(|step| step.release == release);
        let step = step.ok_or(CommandRejection::Permit(id))?;
        let reason = text::shorten(reason, REASON_BYTES_MAX);
        step.failure = Some(reason.clone());
        let (group, rollout) = (step.group.clone(), step.rollout);
        let active = self.groups.get_mut(&group).and_then(|group| group.active_rollout_mut());
        let failed_rollout =
            active.filter(|candidate| candidate.id == rollout && candidate.release == release);
        if let Some(active) = failed_rollout {
            active.failed_members.insert(by, reason);
        }
        Ok(vec![ClusterEvent::PermitChanged(id, by), ClusterEvent::RolloutChanged(rollout)])
    }

    pub(crate) fn close_by_override(
        &mut self,
        id: PermitId,
        phase: PermitPhase,
        fenced: bool,
    ) -> Result<Vec<ClusterEvent>, CommandRejection> {
        let permit = self.permits.get(&id).ok_or(CommandRejection::Permit(id))?.clone();
        if permit.phase != phase {
            return Err(CommandRejection::PermitPhaseChanged(id));
        }
        if permit.has_begun() && !fenced {
            return Err(CommandRejection::NotFenced(id));
        }
        let mut events = vec![ClusterEvent::PermitChanged(id, permit.node)];
        if permit.has_begun() {
            self.record_running(&permit, None); // nobody knows which release it returns with
            let reason = "its server was fenced by a person".to_owned();
            events.extend(self.end_task(&permit, &TaskOutcome::Unknown { reason }));
        }
        self.unproven_close_index = self.applied_index;
        self.permits.remove(&id);
        Ok(events)
    }

    /// An injected bug that the simulator must find: permits expire after a number of entries.
    fn expire_permits_for_mutant(&mut self, index: LogIndex) -> Vec<ClusterEvent> {
        if !mutant::active(Mutant::PermitExpires) {
            return Vec::new();
        }
        let is_expired = |id: &PermitId| id.granted_at.0 + MUTANT_EXPIRY_ENTRIES <= index.0;
        let expired = self.permits.values().filter(|permit| is_expired(&permit.id));
        let expired =
            expired.map(|permit| ClusterEvent::PermitChanged(permit.id, permit.node)).collect();
        self.permits.retain(|id, _| !is_expired(id));
        expired
    }
}

/// Returns whether `proof`, made in this incarnation of the holder, closes the permit.
fn is_valid_proof(permit: &Permit, incarnation: Incarnation, proof: &CloseProof) -> bool {
    match (proof, permit.phase, &permit.purpose) {
        (
            CloseProof::Ready { release, rollout, .. }
            | CloseProof::Prepared { release, rollout, .. },
            PermitPhase::Begun { incarnation: begun_in, .. },
            PermitPurpose::Rollout(step),
        ) => {
            let is_sufficient_proof =
                step.only_prepares || matches!(proof, CloseProof::Ready { .. });
            is_sufficient_proof
                && (*rollout, *release) == (step.rollout, step.release)
                && begun_in == incarnation
        }
        (
            CloseProof::Left(()),
            PermitPhase::Begun { incarnation: begun_in, .. },
            PermitPurpose::Rollout(_),
        ) => begun_in == incarnation,
        // With another nonce, the holder has begun again since, and may have stopped its service.
        (
            CloseProof::Serves { begin_nonce: begun, .. },
            PermitPhase::Begun { nonce, .. },
            PermitPurpose::Rollout(_),
        ) => *begun == nonce,
        // Maintenance that is over never begins again. So the proof may come from any incarnation.
        (CloseProof::Restored, _, PermitPurpose::Maintenance(maintenance)) => {
            maintenance.state.is_over()
        }
        (CloseProof::LeftUnready, _, PermitPurpose::Maintenance(maintenance)) => {
            match maintenance.state {
                WorkState::Returned => true,
                WorkState::Succeeded => !maintenance.unhealthy_in.is_empty(),
                WorkState::Open | WorkState::Failed { .. } => false,
            }
        }
        (CloseProof::TaskEnded(_), PermitPhase::Begun { .. }, PermitPurpose::Task(_)) => true,
        // An earlier incarnation may have started the task.
        (
            CloseProof::NeverBegan,
            PermitPhase::Begun { incarnation: begun_in, .. },
            PermitPurpose::Task(_),
        ) => begun_in == incarnation,
        // The holder has changed nothing, even if the log has its `Begin`, which may have reached
        // it too late.
        (CloseProof::NeverBegan, ..) => true,
        _ => false,
    }
}

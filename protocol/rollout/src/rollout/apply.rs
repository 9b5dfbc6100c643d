//! Applies the leader's decisions on a rollout: it advances, pauses, rolls back or ends.

use super::state::{Rollout, RolloutPhase};
use super::steering::begin_attempt;
use crate::group::state::{Group, MemberState};
use crate::log::command::{Decision, RolloutVerdict};
use crate::log::event::{ClusterEvent, CommandRejection};
use crate::permit::state::Permit;
use crate::state::ClusterState;
use crate::task::state::TaskOutcome;
use baton_base::id::{GroupName, LogIndex, NodeId, ReleaseId, RolloutId};
use baton_base::mutant::{self, Mutant};
use baton_base::time::UnixTime;
use baton_problem::fix::{Explanation, Fix, explain};

impl ClusterState {
    pub(crate) fn decide(
        &mut self,
        index: LogIndex,
        now: UnixTime,
        decision: &Decision,
    ) -> Result<Vec<ClusterEvent>, CommandRejection> {
        let name = self.group_of_active(decision.rollout)?;
        let generation = self.group(&name)?.generation;
        if generation != decision.expected_generation {
            return Err(CommandRejection::Stale(generation));
        }
        let group = self.group(&name)?.clone();
        let permits = self.permits.clone();
        let result = self.apply_decision(index, now, &name, decision);
        if result.is_err() {
            self.groups.insert(name, group); // a refused entry changes nothing
            self.permits = permits;
        }
        result
    }

    fn apply_decision(
        &mut self,
        index: LogIndex,
        now: UnixTime,
        name: &GroupName,
        decision: &Decision,
    ) -> Result<Vec<ClusterEvent>, CommandRejection> {
        let rollout = self.active_rollout(name)?;
        // During a restart, a server that runs the release may still have to restart.
        if let Some(target) = rollout.target().filter(|_| !rollout.restarts_all()) {
            for node in &decision.already_updated {
                if self.permit_in(name, *node).is_none() {
                    self.set_running(name, *node, Some(target));
                }
            }
        }
        let mut events = Vec::new();
        if !decision.already_updated.is_empty() {
            events.push(ClusterEvent::GroupChanged(name.clone())); // the stage may be complete now
        }
        self.active_rollout_mut(name)?.record_observations(&decision.observations);
        if let Some(verdict) = &decision.verdict {
            events.push(ClusterEvent::RolloutChanged(decision.rollout));
            events.extend(self.apply_verdict(name, verdict, now)?);
        }
        if let Some(node) = decision.task_runner {
            events.extend(self.grant_task(index, name, node, decision)?);
        }
        if !decision.grants.is_empty() {
            let rollout = self.active_rollout(name)?;
            let is_control = matches!(decision.verdict, Some(RolloutVerdict::Compare(_)));
            let target = if is_control { rollout.previous } else { rollout.target() };
            let target = target.filter(|_| rollout.may_start());
            let target = target
                .ok_or_else(|| CommandRejection::InvalidState("no permits now".to_owned()))?;
            events.extend(self.grant(index, name, target, decision)?);
        }
        Ok(events)
    }

    fn apply_verdict(
        &mut self,
        name: &GroupName,
        verdict: &RolloutVerdict,
        now: UnixTime,
    ) -> Result<Vec<ClusterEvent>, CommandRejection> {
        let mut events = vec![ClusterEvent::GroupChanged(name.clone())];
        match verdict {
            RolloutVerdict::Advance => self.advance(name, now)?,
            RolloutVerdict::Done => self.complete(name, now)?,
            RolloutVerdict::Block { reason, hold, fixes } => {
                let rollout = self.active_rollout_mut(name)?;
                rollout.last_hold_fixes.clone_from(fixes);
                let (reason, back) = (reason.clone(), rollout.rollback_reason().cloned());
                (rollout.phase, rollout.last_hold_reason) =
                    (RolloutPhase::Blocked { reason, rollback_reason: back }, *hold);
            }
            RolloutVerdict::Unblock => {
                let rollout = self.active_rollout_mut(name)?;
                if matches!(rollout.phase, RolloutPhase::Blocked { .. }) {
                    rollout.phase = RolloutPhase::running(rollout.rollback_reason().cloned());
                }
            }
            RolloutVerdict::Pause { reason, hold, fixes } => {
                let rollout = self.active_rollout_mut(name)?;
                rollout.pause(Explanation { text: reason.clone(), fixes: fixes.clone() }, false);
                rollout.last_hold_reason = *hold;
            }
            RolloutVerdict::Rollback { reason } => {
                events.extend(self.start_rollback(name, reason)?)
            }
            RolloutVerdict::Retry(()) => {
                let rollout = self.active_rollout_mut(name)?;
                begin_attempt(rollout);
                let id = rollout.id;
                events.extend(self.retry_failed_permits(name, id));
            }
            RolloutVerdict::Compare(node) => events.extend(self.begin_control(name, *node)?),
            RolloutVerdict::RolledBack => self.complete_rollback(name, now)?,
            RolloutVerdict::Switch { servers } => events.extend(self.switch(name, servers, now)?),
            RolloutVerdict::CompleteSwitch => self.active_rollout_mut(name)?.complete_switch()?,
        }
        let group = self.group_mut(name)?;
        group.generation = group.generation.next();
        Ok(events)
    }

    /// Begins the next stage.
    fn advance(&mut self, name: &GroupName, now: UnixTime) -> Result<(), CommandRejection> {
        let last_stage = self.group(name)?.active_policy().stages.len().saturating_sub(1);
        if !self.pause_in_freeze(name, now)? {
            let rollout = self.active_rollout_mut(name)?;
            (rollout.stage, rollout.promoted) = ((rollout.stage + 1).min(last_stage), false);
            rollout.approved = false;
        }
        Ok(())
    }

    /// Pauses a rollout that would reach more users during a freeze window, unless it was promoted
    /// or is urgent. Returns whether it paused.
    pub(crate) fn pause_in_freeze(
        &mut self,
        name: &GroupName,
        now: UnixTime,
    ) -> Result<bool, CommandRejection> {
        let (group, rollout) = (self.group(name)?, self.active_rollout(name)?);
        let is_exempt =
            rollout.promoted || rollout.is_urgent || mutant::active(Mutant::StageInFreeze);
        let Some(window) = group.freeze_for(rollout.release, now).filter(|_| !is_exempt) else {
            return Ok(false);
        };
        let reason = explain(format!("the freeze window {window} has begun")).with_fixes([
            Fix::resume(name).hint("after its end"),
            Fix::promote(name).hint("to go on now"),
        ]);
        self.active_rollout_mut(name)?.pause(reason, false);
        Ok(true)
    }

    /// Starts rolling back, and retargets the open permits. A holder that has begun ends on the
    /// previous release. A holder that has not begun has nothing left to do.
    pub(crate) fn start_rollback(
        &mut self,
        name: &GroupName,
        reason: &str,
    ) -> Result<Vec<ClusterEvent>, CommandRejection> {
        let rollout = self.active_rollout_mut(name)?;
        if rollout.is_rolling_back() {
            return Err(CommandRejection::InvalidState(
                "the rollout is on its way back already".to_owned(),
            ));
        }
        let Some(previous) = rollout.previous else {
            let text = "there is no earlier release to go back to";
            return Err(CommandRejection::InvalidState(text.to_owned()));
        };
        rollout.phase = RolloutPhase::RollingBack { reason: reason.to_owned() };
        let id = rollout.id;
        let rollout_permits = self.permits.values_mut().filter(|permit| permit.belongs_to(id));
        let retarget_events = rollout_permits.filter_map(|permit| {
            let step = permit.step_mut()?;
            (step.release, step.failure, step.only_prepares) = (previous, None, false);
            Some(ClusterEvent::PermitChanged(permit.id, permit.node))
        });
        let mut events: Vec<_> = retarget_events.collect();
        self.group_mut(name)?.switch_back(previous);
        self.group_mut(name)?.revert_settings();
        events.extend(self.reassign_permits(name));
        Ok(events)
    }

    fn complete(&mut self, name: &GroupName, now: UnixTime) -> Result<(), CommandRejection> {
        let rollout = self.active_rollout(name)?;
        let (id, release, switches_files) =
            (rollout.id, rollout.release, rollout.observations.can_switch_files);
        if rollout.tasks.iter().any(|task| task.outcome != Some(TaskOutcome::Succeeded)) {
            return Err(CommandRejection::InvalidState("not every task is done".to_owned()));
        }
        self.check_complete(name, id, release)?;
        // After a restart, the release may be of the service that the group is about to leave.
        let service = self.group(name)?.service.as_ref();
        let header = self.releases.get(&release).map(|it| &it.header);
        let header = header.filter(|header| service == Some(&header.service));
        let sequence = header.map(|it| it.sequence);
        let group = self.group_mut(name)?;
        (group.stable, group.can_switch_files) = (Some(release), switches_files);
        group.completed.retain(|earlier| *earlier != release);
        group.completed.push(release);
        group.seeded_ahead.retain(|seeded| *seeded != release);
        group.sequence = group.sequence.max(sequence);
        group.complete_settings();
        self.end(name, RolloutPhase::Done, now)
    }

    fn complete_rollback(
        &mut self,
        name: &GroupName,
        now: UnixTime,
    ) -> Result<(), CommandRejection> {
        let rollout = self.active_rollout(name)?;
        let Some(reason) = rollout.rollback_reason().cloned() else {
            return Err(CommandRejection::InvalidState(
                "the rollout is not on its way back".to_owned(),
            ));
        };
        let (id, previous) = (rollout.id, rollout.previous);
        if let Some(previous) = previous {
            self.check_complete(name, id, previous)?;
        }
        // The rollout may have been a change of service.
        let restored_release = previous.and_then(|it| self.releases.get(&it));
        if let Some((group, release)) = self.groups.get_mut(name).zip(restored_release) {
            group.set_service(&release.header.service, &self.releases);
        }
        self.end(name, RolloutPhase::RolledBack { reason }, now)
    }

    fn end(
        &mut self,
        name: &GroupName,
        phase: RolloutPhase,
        now: UnixTime,
    ) -> Result<(), CommandRejection> {
        let rollout = self.active_rollout_mut(name)?;
        rollout.phase = phase;
        rollout.ended_at = Some(now);
        Ok(())
    }

    fn check_complete(
        &self,
        name: &GroupName,
        rollout: RolloutId,
        release: ReleaseId,
    ) -> Result<(), CommandRejection> {
        let (group, unreachable_servers) =
            (self.group(name)?, &self.active_rollout(name)?.observations.unreachable_servers);
        let has_open_permits = self.awaited_permits(group, rollout).next().is_some();
        let has_pending_members = self
            .pending_members(group, release)
            .any(|node| !(group.is_rolling_back() && unreachable_servers.contains(&node)));
        if has_open_permits || has_pending_members {
            return Err(CommandRejection::InvalidState("not every member is there yet".to_owned()));
        }
        Ok(())
    }

    /// Returns the open permits that keep a rollout from ending. The permit of an absent holder
    /// does not, although it counts against the cap.
    pub fn awaited_permits<'a>(
        &'a self,
        group: &'a Group,
        rollout: RolloutId,
    ) -> impl Iterator<Item = &'a Permit> {
        self.permits
            .values()
            .filter(move |permit| permit.belongs_to(rollout) && !group.is_absent(permit.node))
    }

    /// Returns whether all servers run the new release, and the rollout only stays open for the
    /// policy's `watch` time.
    pub fn is_in_watch_period(&self, group: &Group) -> bool {
        let has_arrived = |rollout: &Rollout| {
            rollout.previous.is_some()
                && self.pending_members(group, rollout.release).next().is_none()
        };
        !group.document.policy.watch.is_zero()
            && !group.is_rolling_back()
            && group.active_rollout().is_some_and(has_arrived)
    }

    /// Returns the counted members that hold a rollout permit or have not proved ready on
    /// `release`. Maintenance permits are ignored, so they do not keep a rollout from ending.
    pub fn pending_members<'a>(
        &'a self,
        group: &'a Group,
        release: ReleaseId,
    ) -> impl Iterator<Item = NodeId> + 'a {
        let name = group.rollouts.last().map(|rollout| &rollout.group);
        let has_rollout_permit =
            move |node| name.and_then(|name| self.permit_in(name, node)?.step()).is_some();
        let is_updated = move |node: NodeId, running: Option<ReleaseId>| {
            running == Some(release) && !has_rollout_permit(node)
        };
        let counted_members =
            group.members.iter().filter(|(_, it)| it.state == MemberState::Counted);
        counted_members
            .filter(move |(node, it)| !is_updated(**node, it.running))
            .map(|(node, _)| *node)
    }

    /// Returns the group of a rollout that is under way.
    fn group_of_active(&self, rollout: RolloutId) -> Result<GroupName, CommandRejection> {
        let group_entry = self
            .groups
            .iter()
            .find(|(_, group)| group.active_rollout().is_some_and(|active| active.id == rollout));
        let name = group_entry.map(|(name, _)| name.clone());
        name.ok_or_else(|| CommandRejection::Unknown(format!("rollout {rollout} under way")))
    }

    pub(crate) fn group(&self, name: &GroupName) -> Result<&Group, CommandRejection> {
        self.groups.get(name).ok_or_else(|| CommandRejection::Unknown(format!("group {name}")))
    }

    pub(crate) fn active_rollout(&self, name: &GroupName) -> Result<&Rollout, CommandRejection> {
        self.group(name)?.active_rollout().ok_or_else(|| no_active_rollout(name))
    }

    pub(crate) fn active_rollout_mut(
        &mut self,
        name: &GroupName,
    ) -> Result<&mut Rollout, CommandRejection> {
        self.group_mut(name)?.active_rollout_mut().ok_or_else(|| no_active_rollout(name))
    }
}

fn no_active_rollout(name: &GroupName) -> CommandRejection {
    CommandRejection::Unknown(format!("rollout under way on {name}"))
}

//! Applies an admin's commands to a rollout, and pauses one whose publisher's key is revoked.

use super::state::{Rollout, RolloutPhase};
use crate::group::state::Group;
use crate::log::command::RolloutOperation;
use crate::log::event::{ClusterEvent, CommandRejection};
use crate::state::ClusterState;
use baton_base::id::{GroupName, RolloutId};
use baton_base::time::UnixTime;
use baton_guard::record::GuardResult;
use baton_problem::fix::{Explanation, Fix, explain};
use baton_release::trust::release::ReleaseError;

impl ClusterState {
    pub(crate) fn apply_rollout_operation(
        &mut self,
        name: &GroupName,
        (id, stage): (RolloutId, usize),
        operation: &RolloutOperation,
        now: UnixTime,
    ) -> Result<Vec<ClusterEvent>, CommandRejection> {
        let group = self.group(name)?;
        let publisher_error = self.check_active_publisher(group).err();
        let is_complete = self.is_stage_complete(group) || self.is_in_watch_period(group);
        let has_failed = self.awaits_fix(group);
        let rollout = self.active_rollout_mut(name)?;
        if rollout.id != id {
            return Err(rollout.conflict());
        }
        let mut events =
            vec![ClusterEvent::RolloutChanged(id), ClusterEvent::GroupChanged(name.clone())];
        let promotes = *operation == RolloutOperation::Promote && rollout.stage == stage;
        if promotes && rollout.is_rolling_back() {
            let text = "the rollout goes back, and has no next stage";
            return Err(CommandRejection::InvalidState(text.to_owned()));
        }
        if promotes && !is_complete {
            let text = match rollout.switch {
                None => format!(
                    "stage {} is not complete yet: wait until its servers run the release",
                    stage + 1
                ),
                Some(_) if rollout.is_preparing() => {
                    "green does not run on every server yet: wait for that".to_owned()
                }
                Some(_) => "the servers are switched already".to_owned(),
            };
            return Err(CommandRejection::InvalidState(text));
        }
        let is_paused = matches!(rollout.phase, RolloutPhase::Paused { .. });
        let is_already_resumed =
            !is_paused && rollout.is_rolling_back() && rollout.resume_count > 0;
        if (*operation == RolloutOperation::Resume && !is_already_resumed)
            || (promotes && is_paused)
        {
            if let Some(error) = publisher_error {
                return Err(CommandRejection::Untrusted(error.to_string()));
            }
            resume(rollout)?;
            if has_failed {
                self.refresh_rollout_settings(name);
            }
            events.extend(self.retry_failed_permits(name, id));
        }
        let rollout = self.active_rollout_mut(name)?;
        match operation {
            RolloutOperation::Pause => {
                let reason =
                    explain("paused by a person").suggest("; to continue: ", Fix::resume(name));
                rollout.pause(reason, true);
            }
            RolloutOperation::Resume => {}
            RolloutOperation::Promote => rollout.promoted |= promotes,
            RolloutOperation::Abort => {
                rollout.phase = RolloutPhase::Aborted;
                rollout.ended_at = Some(now);
            }
            RolloutOperation::Rollback => {
                let reason = "ordered by a person";
                events.extend(self.start_rollback(name, reason)?);
            }
        }
        let group = self.group_mut(name)?;
        group.generation = group.generation.next();
        Ok(events)
    }

    /// Pauses the rollouts of releases whose keys were revoked.
    pub(crate) fn pause_revoked(&mut self) -> Vec<ClusterEvent> {
        let groups = self.groups.iter();
        let publisher_errors = groups.filter_map(|(name, group)| {
            self.check_active_publisher(group).err().map(|error| (name.clone(), error))
        });
        let publisher_errors: Vec<_> = publisher_errors.collect();
        let mut events = Vec::new();
        for (name, error) in publisher_errors {
            let Some(group) = self.groups.get_mut(&name) else { continue };
            group.generation = group.generation.next();
            let Some(rollout) = group.active_rollout_mut() else { continue };
            let text = format!(
                "{error}. To go back: baton rollout rollback -g {name}; to stop here: baton \
                 rollout abort -g {name}"
            );
            let fixes = vec![Fix::roll_back(&name), Fix::abort(&name)];
            rollout.pause(Explanation { text, fixes }, false);
            events.extend([
                ClusterEvent::RolloutChanged(rollout.id),
                ClusterEvent::GroupChanged(name),
            ]);
        }
        events
    }

    /// Checks that the active rollout's release may still be installed on more servers, which a
    /// revoked publisher key forbids.
    pub(crate) fn check_active_publisher(&self, group: &Group) -> Result<(), ReleaseError> {
        let installs_new_release = |rollout: &&Rollout| {
            !rollout.is_rolling_back() && group.stable != Some(rollout.release)
        };
        let release = group
            .active_rollout()
            .filter(installs_new_release)
            .and_then(|it| self.releases.get(&it.release));
        release.map_or(Ok(()), |release| self.check_publisher(release))
    }

    /// Clears the failures of a resumed rollout. The holders try again under the same permits.
    pub(crate) fn retry_failed_permits(
        &mut self,
        name: &GroupName,
        rollout: RolloutId,
    ) -> Vec<ClusterEvent> {
        if let Some(active) = self.groups.get_mut(name).and_then(Group::active_rollout_mut) {
            active.resumed_at = self.applied_index;
        }
        // A control server (see [`Rollout::is_control`]) that has failed follows the rollout again.
        let target = self
            .active_rollout(name)
            .ok()
            .filter(|active| active.comparison_count > 0)
            .and_then(Rollout::target);
        let permits = self.permits.values_mut();
        let failed_permits =
            permits.filter(|permit| permit.belongs_to(rollout) && permit.failure().is_some());
        let events = failed_permits.filter_map(|permit| {
            let step = permit.step_mut()?;
            (step.release, step.failure) = (target.unwrap_or(step.release), None);
            Some(ClusterEvent::PermitChanged(permit.id, permit.node))
        });
        events.collect()
    }
}

/// Lets a rollout continue in its current direction, and clears its failures so far.
pub(crate) fn begin_attempt(rollout: &mut Rollout) {
    if !rollout.is_rolling_back() {
        rollout.failed_members.clear();
    }
    rollout.observations.has_failed = false;
    rollout.resume_count = rollout.resume_count.saturating_add(1);
    rollout.phase = RolloutPhase::running(rollout.rollback_reason().cloned());
}

fn resume(rollout: &mut Rollout) -> Result<(), CommandRejection> {
    let RolloutPhase::Paused { rollback_reason: back, .. } = &rollout.phase else {
        return Err(CommandRejection::InvalidState("the rollout is not paused".to_owned()));
    };
    if let Some(task) = rollout.tasks.iter().find(|it| back.is_none() && it.is_unsettled()) {
        let (name, group) = (&task.summary.name, &rollout.group);
        let text = format!(
            "the task {name} is not settled: run it again (baton task again {name} -g {group}), \
             or say that its work is done (baton task done {name} -g {group})"
        );
        return Err(CommandRejection::InvalidState(text));
    }
    // The admin has seen the failures, and the guard would only find the same errors again.
    rollout.skips_error_guard |=
        rollout.observations.error_record.is_some_and(|it| it.result == GuardResult::Failed);
    rollout.promoted = false;
    begin_attempt(rollout);
    Ok(())
}

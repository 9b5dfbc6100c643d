//! Operator commands that have the same goal as the active rollout (rule Repetition of
//! `docs/safety.md`).
//!
//! Admins repeat a command after Ctrl-C or a lost connection, without knowing how far the first one
//! got. The state machine decides what the second command means, because only the log puts the two
//! in a definite order.

use super::state::{Rollout, RolloutDirection, RolloutPhase};
use super::steering::begin_attempt;
use crate::group::state::{Group, GroupMember};
use crate::log::command::{ClusterCommand, NewRollout, RolloutOperation};
use crate::log::event::{ClusterEvent, CommandRejection};
use crate::log::signed_command::VerifiedCommand;
use crate::settings::command::{SettingsActivation, SettingsCommand};
use crate::state::ClusterState;
use crate::task::state::TaskOutcome;
use baton_base::id::{GroupName, NodeId, RolloutId};
use baton_base::mutant::{self, Mutant};
use baton_base::time::UnixTime;
use baton_guard::record::GuardResult;

/// What to do with a command whose goal the active rollout already has.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RepeatAction {
    /// The rollout continues unchanged, and the admin waits for it.
    Follow(RolloutId),
    /// The rollout has failed and is tried again, because the admin may have fixed the cause.
    Retry(RolloutId),
}

impl Group {
    /// Returns whether the active rollout was started as a rollback to an earlier release.
    pub fn is_requested_rollback(&self) -> bool {
        self.active_rollout().is_some_and(|rollout| {
            self.stable != Some(rollout.release) && self.completed.contains(&rollout.release)
        })
    }

    /// Returns whether the rollout under way is a further attempt at its release.
    pub fn is_retrying(&self) -> bool {
        let previous_rollout =
            self.rollouts.iter().rev().nth(1).filter(|rollout| !rollout.is_settled());
        self.active_rollout().is_some_and(|rollout| {
            rollout.resume_count > 0
                || previous_rollout.is_some_and(|previous| previous.release == rollout.release)
        })
    }

    /// Returns whether no setting has changed since a rollout began.
    fn has_newest_settings(&self, rollout: &Rollout) -> bool {
        rollout.settings.as_ref().map_or(self.settings.in_force, |step| step.revision)
            == self.settings.newest
    }

    /// Returns whether the configuration of a server has changed again since the restart passed it.
    fn has_outdated_restart(&self, only_node: Option<NodeId>) -> bool {
        let is_outdated =
            |member: &GroupMember| member.running.is_some() && member.outdated_settings.is_some();
        let mut members = self.members.iter();
        members.any(|(node, member)| {
            only_node.is_none_or(|only_node| only_node == *node) && is_outdated(member)
        })
    }
}

impl ClusterState {
    /// Returns what a command means for the rollout under way; `None` if the command has another
    /// goal.
    pub fn repeat_action(&self, command: &ClusterCommand) -> Option<RepeatAction> {
        let active_rollout = |name: &GroupName| {
            let group = self.groups.get(name)?;
            Some((group, group.active_rollout().filter(|rollout| !rollout.is_catch_up)?))
        };
        let (rollout, is_repeat) = match command {
            ClusterCommand::CreateRollout(new_rollout) => {
                let (group, rollout) = active_rollout(&new_rollout.group)?;
                return self.repeated_deployment(group, rollout, new_rollout);
            }
            ClusterCommand::Restart { group, only_node: only, .. } => {
                let (group, rollout) = active_rollout(group)?;
                let has_same_goal = rollout.is_restart
                    && rollout.only_node == *only
                    && (only.is_some() || group.has_newest_settings(rollout));
                (rollout, has_same_goal && !group.has_outdated_restart(*only))
            }
            // The node has removed the values that the group already has, so a repeated change is
            // empty.
            ClusterCommand::Settings(SettingsCommand::Change(change)) => {
                let (group, rollout) = active_rollout(&change.group)?;
                let is_empty = change.vars.is_empty()
                    && change.variables.is_empty()
                    && change.restores.is_none();
                let has_same_goal = match change.activation {
                    SettingsActivation::Now => true,
                    SettingsActivation::Unguarded => rollout.skips_error_guard,
                    SettingsActivation::Deferred => false,
                };
                (
                    rollout,
                    is_empty
                        && has_same_goal
                        && rollout.is_settings_only()
                        && group.has_newest_settings(rollout),
                )
            }
            ClusterCommand::Steer { group, rollout: id, operation: order, .. } => {
                let (group, rollout) =
                    active_rollout(group).filter(|(_, rollout)| rollout.id == *id)?;
                let is_repeat = match order {
                    RolloutOperation::Rollback => {
                        rollout.is_rolling_back()
                            || (group.is_requested_rollback()
                                && !mutant::active(Mutant::RollbackReversed))
                    }
                    RolloutOperation::Resume => rollout.resume_count > 0 && rollout.may_start(),
                    RolloutOperation::Pause
                    | RolloutOperation::Promote
                    | RolloutOperation::Abort => false,
                };
                (rollout, is_repeat)
            }
            ClusterCommand::SettleTask { group, rollout: id, task, is_done, .. } => {
                let (_, rollout) =
                    active_rollout(group).filter(|(_, rollout)| rollout.id == *id)?;
                let task =
                    rollout.tasks.iter().find(|candidate| candidate.summary.name == *task)?;
                let desired_outcome = is_done.then_some(TaskOutcome::Succeeded);
                (rollout, task.permit.is_some() && task.outcome == desired_outcome)
            }
            _ => return None,
        };
        is_repeat.then_some(RepeatAction::Follow(rollout.id))
    }

    fn repeated_deployment(
        &self,
        group: &Group,
        rollout: &Rollout,
        new_rollout: &NewRollout,
    ) -> Option<RepeatAction> {
        // `Once` comes from `baton follow`, which never tries a release twice. A rollback does not
        // pick up new settings. Who asks for a canary must not be told that another share is one.
        let has_same_goal = rollout.release == new_rollout.release
            && (new_rollout.canary.is_none()
                || group.skips_stages(rollout.release)
                || group.share_of_users(0) == new_rollout.canary)
            && new_rollout.direction != RolloutDirection::Once
            && (group.is_requested_rollback() || group.has_newest_settings(rollout))
            && self.conflicting_rollout(group, Some(new_rollout.release)).is_some();
        // Only an explicit request to skip the error guard overrules it.
        let is_stopped_by_guard = !new_rollout.skips_error_guard
            && !rollout.skips_error_guard
            && rollout
                .observations
                .error_record
                .is_some_and(|errors| errors.result == GuardResult::Failed);
        // A blocked rollout waits for the end of a failure that a retry would not fix, unless it is
        // the group's first release.
        let has_failed = self.awaits_fix(group)
            && !rollout.is_rolling_back()
            && (!rollout.may_start() || group.stable.is_none());
        if has_same_goal && has_failed && !is_stopped_by_guard {
            return Some(RepeatAction::Retry(rollout.id));
        }
        (has_same_goal && (rollout.skips_error_guard || !new_rollout.skips_error_guard))
            .then_some(RepeatAction::Follow(rollout.id))
    }

    /// Applies a command that repeats the goal of a rollout. The response names that rollout, like
    /// the response to the first command.
    pub(crate) fn apply_repeat(
        &mut self,
        action: RepeatAction,
        verified: &VerifiedCommand,
    ) -> Result<Vec<ClusterEvent>, CommandRejection> {
        let (RepeatAction::Follow(id) | RepeatAction::Retry(id)) = action;
        let mut events = vec![ClusterEvent::RolloutChanged(id)];
        let ClusterCommand::CreateRollout(new_rollout) = &verified.command else {
            return Ok(events);
        };
        // A command that was submitted before the failure is no reason to run a task again.
        let has_seen_failure =
            self.group(&new_rollout.group)?.generation == new_rollout.expected_generation;
        match action {
            RepeatAction::Retry(_) if !has_seen_failure => {
                return Err(CommandRejection::Stale(self.group(&new_rollout.group)?.generation));
            }
            RepeatAction::Retry(_) => events.extend(self.retry(id, new_rollout, verified.at)?),
            RepeatAction::Follow(_) if !new_rollout.allow_downtime => return Ok(events),
            RepeatAction::Follow(_) => {}
        }
        let rollout = self.active_rollout_mut(&new_rollout.group)?;
        if new_rollout.allow_downtime {
            rollout.limits.allow_downtime = true;
            // Unblock the rollout, or its message would keep asking for this consent.
            if matches!(rollout.phase, RolloutPhase::Blocked { .. })
                && !rollout.observations.has_failed
            {
                rollout.phase = RolloutPhase::running(rollout.rollback_reason().cloned());
            }
        }
        let group = self.group_mut(&new_rollout.group)?;
        group.generation = group.generation.next();
        events.push(ClusterEvent::GroupChanged(new_rollout.group.clone()));
        Ok(events)
    }

    fn retry(
        &mut self,
        id: RolloutId,
        new_rollout: &NewRollout,
        now: UnixTime,
    ) -> Result<Vec<ClusterEvent>, CommandRejection> {
        let group = self.group(&new_rollout.group)?;
        self.check_active_publisher(group)
            .map_err(|error| CommandRejection::Untrusted(error.to_string()))?;
        let is_urgent = new_rollout.direction == RolloutDirection::Urgent
            || self.active_rollout(&new_rollout.group)?.is_urgent;
        if let Some(window) = group.freeze_for(new_rollout.release, now).filter(|_| !is_urgent) {
            return Err(CommandRejection::Frozen { group: new_rollout.group.clone(), window });
        }
        let rollout = self.active_rollout_mut(&new_rollout.group)?;
        for task in &mut rollout.tasks {
            task.outcome.take_if(|outcome| matches!(outcome, TaskOutcome::Failed { .. }));
        }
        (rollout.is_urgent, rollout.promoted) = (is_urgent, false);
        rollout.skips_error_guard |= new_rollout.skips_error_guard;
        begin_attempt(rollout);
        Ok(self.retry_failed_permits(&new_rollout.group, id))
    }
}

//! Orders that repeat the goal of the rollout under way (rule Repetition of `docs/safety.md`).
//!
//! People repeat a command after Ctrl-C or a lost connection, and cannot know how far the first one has come. The log decides what the
//! second order means, because only there the two have a certain sequence.

use crate::fleet::Fleet;
use crate::fleet::command::{Command, Direction, NewRollout, Order};
use crate::fleet::event::{Event, Refusal};
use crate::fleet::findings::GuardResult;
use crate::fleet::group::{Group, GroupMember};
use crate::fleet::rollout::{Rollout, RolloutPhase};
use crate::fleet::rollout_lifecycle::begin_attempt;
use crate::fleet::settings::SettingsCommand;
use crate::fleet::settings::revision::Activation;
use crate::fleet::signed_command::VerifiedCommand;
use crate::fleet::task::TaskOutcome;
use baton_base::id::{GroupName, NodeId, RolloutId};
use baton_base::mutant::{self, Mutant};
use baton_base::time::UnixTime;

/// Meaning of an order whose goal the rollout under way has already.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Repetition {
    /// The rollout goes on as it is, and the person waits for it.
    Follow(RolloutId),
    /// The rollout has failed, and is tried again: the person may have mended the cause.
    Retry(RolloutId),
}

impl Group {
    /// Returns whether the rollout under way was ordered as a return to an earlier release.
    pub fn is_ordered_back(&self) -> bool {
        self.active().is_some_and(|rollout| {
            self.stable != Some(rollout.release) && self.completed.contains(&rollout.release)
        })
    }

    /// Returns whether the rollout under way is a further attempt at its release.
    pub fn is_retrying(&self) -> bool {
        let before = self.rollouts.iter().rev().nth(1).filter(|rollout| !rollout.is_settled());
        self.active().is_some_and(|rollout| {
            rollout.resumed > 0 || before.is_some_and(|before| before.release == rollout.release)
        })
    }

    /// Returns whether no setting has changed since a rollout began.
    fn has_newest_settings(&self, rollout: &Rollout) -> bool {
        rollout.settings.as_ref().map_or(self.settings.in_force, |step| step.to)
            == self.settings.newest
    }

    /// Returns whether a restart has passed a server whose configuration has changed again since.
    fn has_outdated_restart(&self, only: Option<NodeId>) -> bool {
        let is_outdated =
            |member: &GroupMember| member.running.is_some() && member.outdated.is_some();
        let mut members = self.members.iter();
        members.any(|(node, member)| only.is_none_or(|only| only == *node) && is_outdated(member))
    }
}

impl Fleet {
    /// Returns what a command means for the rollout under way; `None` if the command has another goal.
    pub fn repetition(&self, command: &Command) -> Option<Repetition> {
        let active = |name: &GroupName| {
            let group = self.groups.get(name)?;
            Some((group, group.active().filter(|rollout| !rollout.catches_up)?))
        };
        let (rollout, follows) = match command {
            Command::CreateRollout(new) => {
                let (group, rollout) = active(&new.group)?;
                return self.repeated_deployment(group, rollout, new);
            }
            Command::Restart { group, only, .. } => {
                let (group, rollout) = active(group)?;
                let is_alike = rollout.restart
                    && rollout.only == *only
                    && (only.is_some() || group.has_newest_settings(rollout));
                (rollout, is_alike && !group.has_outdated_restart(*only))
            }
            // The node has dropped the values that the group has already.
            Command::Settings(SettingsCommand::Change(change)) => {
                let (group, rollout) = active(&change.group)?;
                let is_empty = change.vars.is_empty()
                    && change.variables.is_empty()
                    && change.restores.is_none();
                let is_alike = match change.activation {
                    Activation::Now => true,
                    Activation::Unguarded => rollout.skips_guard,
                    Activation::Deferred => false,
                };
                (
                    rollout,
                    is_empty
                        && is_alike
                        && rollout.is_of_settings()
                        && group.has_newest_settings(rollout),
                )
            }
            Command::Steer { group, rollout: id, order, .. } => {
                let (group, rollout) = active(group).filter(|(_, rollout)| rollout.id == *id)?;
                let follows = match order {
                    Order::Rollback => {
                        rollout.is_back()
                            || (group.is_ordered_back()
                                && !mutant::active(Mutant::RollbackReversed))
                    }
                    Order::Resume => rollout.resumed > 0 && rollout.may_start(),
                    Order::Pause | Order::Promote | Order::Abort => false,
                };
                (rollout, follows)
            }
            Command::SettleTask { group, rollout: id, task, is_done, .. } => {
                let (_, rollout) = active(group).filter(|(_, rollout)| rollout.id == *id)?;
                let task = rollout.tasks.iter().find(|known| known.title.name == *task)?;
                let goal = is_done.then_some(TaskOutcome::Succeeded);
                (rollout, task.permit.is_some() && task.outcome == goal)
            }
            _ => return None,
        };
        follows.then_some(Repetition::Follow(rollout.id))
    }

    fn repeated_deployment(
        &self,
        group: &Group,
        rollout: &Rollout,
        new: &NewRollout,
    ) -> Option<Repetition> {
        // A follower tries no release twice. A return to an earlier release takes no new settings.
        let is_alike = rollout.release == new.release
            && new.direction != Direction::Once
            && (group.is_ordered_back() || group.has_newest_settings(rollout))
            && self.rollout_in_the_way(group, Some(new.release)).is_some();
        // Only a person who says so overrules the error guard.
        let is_condemned = !new.skips_guard
            && !rollout.skips_guard
            && rollout.findings.errors.is_some_and(|errors| errors.result == GuardResult::Failed);
        // Apart from a first release, a blocked rollout waits for the end of a failure that no retry mends.
        let has_failed = self.awaits_correction(group)
            && !rollout.is_back()
            && (!rollout.may_start() || group.stable.is_none());
        if is_alike && has_failed && !is_condemned {
            return Some(Repetition::Retry(rollout.id));
        }
        (is_alike && (rollout.skips_guard || !new.skips_guard))
            .then_some(Repetition::Follow(rollout.id))
    }

    /// Applies an order that repeats the goal of a rollout. The answer names that rollout, as the first one did.
    pub(super) fn repeat(
        &mut self,
        repetition: Repetition,
        verified: &VerifiedCommand,
    ) -> Result<Vec<Event>, Refusal> {
        let (Repetition::Follow(id) | Repetition::Retry(id)) = repetition;
        let mut events = vec![Event::RolloutChanged(id)];
        let Command::CreateRollout(new) = &verified.command else { return Ok(events) };
        // An order that was given before the failure is no reason to run a task again.
        let has_seen_failure = self.group(&new.group)?.generation == new.expected;
        match repetition {
            Repetition::Retry(_) if !has_seen_failure => {
                return Err(Refusal::Stale(self.group(&new.group)?.generation));
            }
            Repetition::Retry(_) => events.extend(self.retry(id, new, verified.at)?),
            Repetition::Follow(_) if !new.allow_downtime => return Ok(events),
            Repetition::Follow(_) => {}
        }
        let rollout = self.active_mut(&new.group)?;
        if new.allow_downtime {
            rollout.limits.allow_downtime = true;
            // The reason of the block would go on asking for this consent.
            if matches!(rollout.phase, RolloutPhase::Blocked { .. }) && !rollout.findings.has_failed
            {
                rollout.phase = RolloutPhase::under_way(rollout.back().cloned());
            }
        }
        let group = self.group_mut(&new.group)?;
        group.generation = group.generation.next();
        events.push(Event::GroupChanged(new.group.clone()));
        Ok(events)
    }

    fn retry(
        &mut self,
        id: RolloutId,
        new: &NewRollout,
        now: UnixTime,
    ) -> Result<Vec<Event>, Refusal> {
        let group = self.group(&new.group)?;
        self.check_active(group).map_err(|error| Refusal::Untrusted(error.to_string()))?;
        let is_urgent = new.direction == Direction::Urgent || self.active(&new.group)?.urgent;
        if let Some(window) = group.freeze_for(new.release, now).filter(|_| !is_urgent) {
            return Err(Refusal::Frozen { group: new.group.clone(), window });
        }
        let rollout = self.active_mut(&new.group)?;
        for task in &mut rollout.tasks {
            task.outcome.take_if(|outcome| matches!(outcome, TaskOutcome::Failed { .. }));
        }
        (rollout.urgent, rollout.promoted) = (is_urgent, false);
        rollout.skips_guard |= new.skips_guard;
        begin_attempt(rollout);
        Ok(self.try_again(&new.group, id))
    }
}

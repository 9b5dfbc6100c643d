//! Decision logic of `baton follow`: which push or release is deployed next, and which result is
//! reported (rule Follow of `docs/safety.md`). A *follower* watches a *source*, which is a git
//! branch or the releases on GitHub. A *target* is one push or release.
//!
//! A *check* starts with the group's past rollouts. The driver then calls [`Follower::next`]
//! repeatedly, and adds to the [`FollowFacts`] whatever a step asks for. So the source, which may
//! be rate-limited, is read only when its response matters.
//!
//! A follower stores nothing. After a restart, it learns from the past rollouts what was deployed.
//! It returns to an earlier release only if it has seen the source move there. Otherwise it would
//! undo an admin's rollback, or fight with the follower of another branch.

mod attempt;
mod target;
#[cfg(test)]
mod tests;

use core::time::Duration;

use baton_base::id::{GroupName, RolloutId};
use baton_base::mutant::{self, Mutant};
use baton_base::time::Instant;

pub use attempt::{Attempt, AttemptOutcome, KnownRelease, ReleaseChoice};
pub use target::{DeploymentStatus, FollowTarget, PastPhase, RolloutSummary, TargetReport};

/// Minimum interval between two checks, however many webhooks arrive. Also the poll interval during
/// a rollout.
pub const CHECK_INTERVAL_MIN: Duration = Duration::from_secs(2);

/// Maximum delay between two attempts to deploy a rejected target.
const RETRY_DELAY_MAX: Duration = Duration::from_secs(3600);

/// Facts that one check has collected so far.
#[derive(Clone, Debug)]
pub struct FollowFacts {
    /// Last rollouts of the group, the latest first.
    pub past_rollouts: Vec<RolloutSummary>,
    /// Latest push or release, after [`FollowStep::ReadSource`].
    pub latest_target: Option<FollowTarget>,
    /// Last rollouts of the group that gets each target first, the latest first. Set after
    /// [`FollowStep::ReadPredecessor`].
    pub predecessor_rollouts: Option<Vec<RolloutSummary>>,
}

impl FollowFacts {
    /// Begins a check with the last rollouts of the group, the latest first.
    pub fn new(past: Vec<RolloutSummary>) -> Self {
        Self { past_rollouts: past, latest_target: None, predecessor_rollouts: None }
    }

    /// Returns the group's last rollout; the lowest id if it has had none.
    pub fn last_rollout(&self) -> RolloutId {
        self.past_rollouts.first().map(|it| it.id).unwrap_or_default()
    }
}

/// Next step of a check. `AwaitRollout`, `Wait` and `Deploy` end the check.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum FollowStep {
    /// A rollout is under way, so only the mesh has news. Check again after [`CHECK_INTERVAL_MIN`].
    AwaitRollout {
        /// Reason to wait, if an admin has to act.
        reason: Option<String>,
    },
    /// The deployment that was under way is over. Report its result, if it has had a rollout.
    Conclude(Option<TargetReport>),
    /// Set [`FollowFacts::latest_target`].
    ReadSource,
    /// Set [`FollowFacts::predecessor_rollouts`] to the rollouts of this group.
    ReadPredecessor(GroupName),
    /// Report the result of a deployment whose start this follower has not seen.
    Report(TargetReport),
    /// Nothing is to be deployed now.
    Wait {
        /// Reason to wait, if another group holds the target back.
        reason: Option<String>,
    },
    /// Deploy this target, between [`Follower::begin_attempt`] and [`Follower::end_attempt`].
    Deploy(FollowTarget),
}

/// Last rejection of a target.
#[derive(Debug)]
struct Rejection {
    target: FollowTarget,
    reason: String,
    backoff: Duration,
    retry_at: Instant,
}

/// Change of the source from one target to another, as by a push.
#[derive(Debug)]
struct SourceChange {
    from: FollowTarget,
    /// Last rollout that is known to be older than the change.
    preceding_rollout: RolloutId,
}

/// Follower of one source for one group.
#[derive(Debug)]
pub struct Follower {
    group: GroupName,
    /// Group that gets each target first.
    predecessor: Option<GroupName>,
    /// Target that the source returned at the last read.
    latest_target: Option<FollowTarget>,
    /// Last rollout of the group when the source was read.
    last_rollout_at_read: RolloutId,
    /// Change of the source to `latest_target`. Cleared when that target has a result.
    source_change: Option<SourceChange>,
    /// Attempt whose target is being deployed, by this server or another one.
    in_progress: Option<Attempt>,
    /// Target whose result is reported, and the kind of that result.
    reported: Option<(FollowTarget, DeploymentStatus)>,
    rejection: Option<Rejection>,
}

impl Follower {
    /// Creates a follower that deploys to `group`. With `predecessor`, it deploys a target only
    /// when that group runs it.
    pub fn new(group: GroupName, predecessor: Option<GroupName>) -> Self {
        Self {
            group,
            predecessor,
            latest_target: None,
            last_rollout_at_read: RolloutId::default(),
            source_change: None,
            in_progress: None,
            reported: None,
            rejection: None,
        }
    }

    /// Returns the next step of a check. Each result is returned once.
    pub fn next(&mut self, now: Instant, facts: &FollowFacts) -> FollowStep {
        if let Some(open_rollout) = facts.past_rollouts.iter().find(|rollout| rollout.is_open()) {
            return FollowStep::AwaitRollout { reason: self.wait_reason(open_rollout) };
        }
        // The result comes before the source is read, so that it is reported even if the source
        // cannot be reached.
        if let Some(Attempt { target, preceding_rollout: after, .. }) = self.in_progress.take() {
            // A later rollout does not change the result of this attempt.
            let position =
                facts.past_rollouts.iter().position(|it| it.id > after && it.is_for(&target));
            let past = position.and_then(|at| facts.past_rollouts.get(at..));
            return FollowStep::Conclude(past.and_then(|past| self.record_result(&target, past)));
        }
        let Some(target) = &facts.latest_target else { return FollowStep::ReadSource };
        if let Some(from) = self.latest_target.replace(target.clone()).filter(|last| last != target)
        {
            self.source_change =
                Some(SourceChange { from, preceding_rollout: self.last_rollout_at_read });
        }
        self.last_rollout_at_read = facts.last_rollout();
        if !self.has_moved_back(target, &facts.past_rollouts) {
            if self.is_reported(&facts.past_rollouts) {
                self.source_change = None;
                return FollowStep::Wait { reason: None };
            }
            // A follower that has just started does not know whether the result was reported.
            if let Some(report) = self.record_result(target, &facts.past_rollouts) {
                return FollowStep::Report(report);
            }
        }
        if let Some(predecessor) =
            self.predecessor.as_ref().filter(|_| !mutant::active(Mutant::AfterIgnored))
        {
            let Some(past) = &facts.predecessor_rollouts else {
                return FollowStep::ReadPredecessor(predecessor.clone());
            };
            if !target.is_running(past) {
                return FollowStep::Wait {
                    reason: Some(format!("{target} waits until {predecessor} runs it")),
                };
            }
        }
        let is_early = |rejection: &Rejection| {
            now < rejection.retry_at || mutant::active(Mutant::RefusalFinal)
        };
        match self.rejection.as_ref().is_some_and(|it| it.target == *target && is_early(it)) {
            true => FollowStep::Wait { reason: None },
            false => FollowStep::Deploy(target.clone()),
        }
    }

    /// Starts an attempt, and forgets the last rejection. The driver starts no attempt during a
    /// freeze window.
    pub fn begin_attempt(&mut self, target: FollowTarget, facts: &FollowFacts) -> Attempt {
        let last_rejection = self.rejection.take().filter(|it| it.target == target);
        let completed = facts.past_rollouts.iter().filter(|it| it.phase == PastPhase::Done);
        let replaces_running = self.has_moved_back(&target, &facts.past_rollouts)
            || self
                .source_change
                .as_ref()
                .is_some_and(|it| it.from.is_running(&facts.past_rollouts));
        Attempt {
            target,
            backoff: last_rejection.map(|it| it.backoff),
            preceding_rollout: facts.last_rollout(),
            completed_versions: completed.map(|it| it.version.clone()).collect(),
            replaces_current: replaces_running,
        }
    }

    /// Finishes an attempt. Of several rejections in a row, only the first returns a report.
    pub fn end_attempt(
        &mut self,
        now: Instant,
        attempt: Attempt,
        outcome: AttemptOutcome,
    ) -> Option<TargetReport> {
        let AttemptOutcome::Refused { reason, took } = outcome else {
            self.in_progress = Some(attempt);
            return None;
        };
        let Attempt { target, backoff: last_backoff, .. } = attempt;
        let report = last_backoff.is_none().then(|| TargetReport {
            target: target.clone(),
            status: DeploymentStatus::Error,
            description: reason.clone(),
        });
        // Wait at least as long as the attempt took, so that a slow build that fails does not run
        // all the time.
        let pause = last_backoff
            .map_or(CHECK_INTERVAL_MIN, |previous| previous * 2)
            .max(took)
            .min(RETRY_DELAY_MAX);
        self.rejection =
            Some(Rejection { target, reason, backoff: pause, retry_at: now.after(pause) });
        report
    }

    /// Returns the target that the source returned at the last read.
    pub fn latest(&self) -> Option<&FollowTarget> {
        self.latest_target.as_ref()
    }

    /// Describes why the latest target is refused, unless it has had a rollout since.
    pub fn rejection_reason(&self) -> Option<String> {
        let is_open = |rejection: &&Rejection| {
            Some(&rejection.target) == self.latest()
                && self.reported.as_ref().is_none_or(|(target, _)| *target != rejection.target)
        };
        self.rejection.as_ref().filter(is_open).map(|it| format!("{}: {}", it.target, it.reason))
    }

    /// Returns whether the source has moved back to a target that the group has left, as by a force
    /// push, and no rollout has followed that move yet.
    fn has_moved_back(&self, target: &FollowTarget, past: &[RolloutSummary]) -> bool {
        let is_unanswered = |change: &SourceChange| {
            !past
                .iter()
                .any(|rollout| rollout.id > change.preceding_rollout && rollout.is_for(target))
        };
        self.source_change.as_ref().is_some_and(is_unanswered) && target.was_superseded(past)
    }

    /// Returns whether the result of the latest target has been reported. A failed rollout that
    /// continues after all gets a second report.
    fn is_reported(&self, past: &[RolloutSummary]) -> bool {
        self.reported.as_ref().is_some_and(|(target, status)| {
            Some(target) == self.latest()
                && target.result(&self.group, past).is_none_or(|it| it.status == *status)
        })
    }

    /// Returns the result of a target if it has one, and remembers that it is reported.
    fn record_result(
        &mut self,
        target: &FollowTarget,
        past: &[RolloutSummary],
    ) -> Option<TargetReport> {
        let report = target.result(&self.group, past)?;
        self.reported = Some((target.clone(), report.status));
        self.source_change = None;
        Some(report)
    }

    fn wait_reason(&self, open_rollout: &RolloutSummary) -> Option<String> {
        let PastPhase::Paused { is_rolling_back: back } = open_rollout.phase else { return None };
        let reason = open_rollout.reason.as_ref()?.lines().next().unwrap_or_default();
        let (version, group) = (&open_rollout.version, &self.group);
        // An aborted rollback would leave the bad release on some servers.
        let subcommand = if back { "resume" } else { "abort" };
        Some(format!(
            "later pushes wait, because the rollout of {version} is paused: {reason}. To let \
             them through: baton rollout {subcommand} -g {group}"
        ))
    }
}

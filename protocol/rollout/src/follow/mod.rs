//! Decisions of `baton follow`: which push or release is deployed next, and which result is reported (rule Follow of
//! `docs/safety.md`).
//!
//! A *check* begins with the group's past rollouts. The driver then asks [`Follower::next`] for one step after the other, and
//! adds to the [`Facts`] what a step asks for. So a source, which may limit its requests, is read only when its answer matters.
//!
//! A follower stores nothing. After a restart, the past rollouts tell it what was deployed. It returns to an earlier release only if
//! it has seen the source move there. Otherwise it would undo a person's rollback, or fight with the follower of another branch.

mod attempt;
mod target;
#[cfg(test)]
mod tests;

use core::time::Duration;

use baton_base::id::{GroupName, RolloutId};
use baton_base::mutant::{self, Mutant};
use baton_base::time::Instant;

pub use attempt::{Attempt, KnownRelease, Outcome, Supply};
pub use target::{PastRollout, Phase, Report, Target, Verdict};

/// Shortest pause between two checks, however many webhooks arrive. Also the pause while a rollout is under way.
pub const PAUSE: Duration = Duration::from_secs(2);

/// Longest pause between two attempts to deploy a push or a release that is refused.
const RETRY_MAX: Duration = Duration::from_secs(3600);

/// Facts that one check has collected so far.
#[derive(Clone, Debug)]
pub struct Facts {
    /// Last rollouts of the group, the latest first.
    pub past: Vec<PastRollout>,
    /// Latest push or release, after [`Step::ReadSource`].
    pub latest: Option<Target>,
    /// Last rollouts of the group that goes first, the latest first, after [`Step::ReadFirst`].
    pub past_of_first: Option<Vec<PastRollout>>,
}

impl Facts {
    /// Begins a check with the last rollouts of the group, the latest first.
    pub fn new(past: Vec<PastRollout>) -> Self {
        Self { past, latest: None, past_of_first: None }
    }

    /// Returns the group's last rollout; the lowest id if it has had none.
    pub fn last_rollout(&self) -> RolloutId {
        self.past.first().map(|it| it.id).unwrap_or_default()
    }
}

/// Next step of a check. `AwaitRollout`, `Wait` and `Deploy` end the check.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Step {
    /// A rollout is under way, so only the mesh has news. Check again after [`PAUSE`].
    AwaitRollout {
        /// Reason to wait, if a person has to act.
        reason: Option<String>,
    },
    /// The deployment that was under way is over. Report its result, if it has had a rollout.
    Conclude(Option<Report>),
    /// Set [`Facts::latest`].
    ReadSource,
    /// Set [`Facts::past_of_first`] to the rollouts of this group.
    ReadFirst(GroupName),
    /// Report the result of a deployment whose start this follower has not seen.
    Report(Report),
    /// Nothing is to be deployed now.
    Wait {
        /// Reason to wait, if another group holds the target back.
        reason: Option<String>,
    },
    /// Deploy this target, between [`Follower::begin_attempt`] and [`Follower::end_attempt`].
    Deploy(Target),
}

/// Last refusal of a target.
#[derive(Debug)]
struct Refusal {
    target: Target,
    reason: String,
    pause: Duration,
    again_at: Instant,
}

/// Change of the source from one target to another, as by a push.
#[derive(Debug)]
struct Move {
    from: Target,
    /// Last rollout that is known to be older than the change.
    after: RolloutId,
}

/// Follower of one source for one group.
#[derive(Debug)]
pub struct Follower {
    group: GroupName,
    /// Group that gets each target first.
    after: Option<GroupName>,
    /// Target that the source has named last.
    latest: Option<Target>,
    /// Last rollout of the group when the source was read.
    read_after: RolloutId,
    /// Move of the source to `latest`, until that target has its result.
    moved: Option<Move>,
    /// Attempt whose target is being deployed, by this server or another one.
    under_way: Option<Attempt>,
    /// Target whose result is reported, and the kind of that result.
    settled: Option<(Target, Verdict)>,
    refused: Option<Refusal>,
}

impl Follower {
    /// Creates a follower that deploys to `group`. With `after`, it deploys a target only when that group runs it.
    pub fn new(group: GroupName, after: Option<GroupName>) -> Self {
        Self {
            group,
            after,
            latest: None,
            read_after: RolloutId::default(),
            moved: None,
            under_way: None,
            settled: None,
            refused: None,
        }
    }

    /// Returns the next step of a check. Each result is returned once.
    pub fn next(&mut self, now: Instant, facts: &Facts) -> Step {
        if let Some(open) = facts.past.iter().find(|rollout| rollout.is_open()) {
            return Step::AwaitRollout { reason: self.reason_to_wait_for(open) };
        }
        // The result comes before the source is read, so that it is reported even if the source cannot be reached.
        if let Some(Attempt { target, after, .. }) = self.under_way.take() {
            // A later rollout does not change how this one has ended.
            let own = facts.past.iter().position(|it| it.id > after && it.is_of(&target));
            let past = own.and_then(|at| facts.past.get(at..));
            return Step::Conclude(past.and_then(|past| self.settle(&target, past)));
        }
        let Some(target) = &facts.latest else { return Step::ReadSource };
        if let Some(from) = self.latest.replace(target.clone()).filter(|last| last != target) {
            self.moved = Some(Move { from, after: self.read_after });
        }
        self.read_after = facts.last_rollout();
        if !self.has_moved_back(target, &facts.past) {
            if self.is_settled(&facts.past) {
                self.moved = None;
                return Step::Wait { reason: None };
            }
            // A follower that has just started does not know whether the result was reported.
            if let Some(report) = self.settle(target, &facts.past) {
                return Step::Report(report);
            }
        }
        if let Some(first) = self.after.as_ref().filter(|_| !mutant::active(Mutant::AfterIgnored)) {
            let Some(past) = &facts.past_of_first else { return Step::ReadFirst(first.clone()) };
            if !target.runs(past) {
                return Step::Wait {
                    reason: Some(format!("{target} waits until {first} runs it")),
                };
            }
        }
        let is_early = |it: &Refusal| now < it.again_at || mutant::active(Mutant::RefusalFinal);
        match self.refused.as_ref().is_some_and(|it| it.target == *target && is_early(it)) {
            true => Step::Wait { reason: None },
            false => Step::Deploy(target.clone()),
        }
    }

    /// Begins an attempt, and forgets the last refusal. In a freeze window, the driver begins none.
    pub fn begin_attempt(&mut self, target: Target, facts: &Facts) -> Attempt {
        let last = self.refused.take().filter(|it| it.target == target);
        let completed = facts.past.iter().filter(|it| it.phase == Phase::Done);
        let replaces_present = self.has_moved_back(&target, &facts.past)
            || self.moved.as_ref().is_some_and(|it| it.from.runs(&facts.past));
        Attempt {
            target,
            pause: last.map(|it| it.pause),
            after: facts.last_rollout(),
            completed: completed.map(|it| it.version.clone()).collect(),
            replaces_present,
        }
    }

    /// Ends an attempt. Returns a report for the first of several refusals in a row.
    pub fn end_attempt(
        &mut self,
        now: Instant,
        attempt: Attempt,
        outcome: Outcome,
    ) -> Option<Report> {
        let Outcome::Refused { reason, took } = outcome else {
            self.under_way = Some(attempt);
            return None;
        };
        let Attempt { target, pause: last, .. } = attempt;
        let report = last.is_none().then(|| Report {
            target: target.clone(),
            verdict: Verdict::Error,
            why: reason.clone(),
        });
        // A build that fails after a long time must not run all the time.
        let pause = last.map_or(PAUSE, |last| last * 2).max(took).min(RETRY_MAX);
        self.refused = Some(Refusal { target, reason, pause, again_at: now.after(pause) });
        report
    }

    /// Returns the target that the source has named last.
    pub fn latest(&self) -> Option<&Target> {
        self.latest.as_ref()
    }

    /// Describes why the latest target is refused, unless it has had a rollout since.
    pub fn refusal(&self) -> Option<String> {
        let is_open = |it: &&Refusal| {
            Some(&it.target) == self.latest()
                && self.settled.as_ref().is_none_or(|(target, _)| *target != it.target)
        };
        self.refused.as_ref().filter(is_open).map(|it| format!("{}: {}", it.target, it.reason))
    }

    /// Returns whether the source has moved back to a target that the group has left, as by a force push, and no rollout has
    /// followed that move yet.
    fn has_moved_back(&self, target: &Target, past: &[PastRollout]) -> bool {
        let is_unanswered =
            |moved: &Move| !past.iter().any(|it| it.id > moved.after && it.is_of(target));
        self.moved.as_ref().is_some_and(is_unanswered) && target.was_superseded(past)
    }

    /// Returns whether the result of the latest target is reported. A failed rollout gets another one if it goes on after all.
    fn is_settled(&self, past: &[PastRollout]) -> bool {
        self.settled.as_ref().is_some_and(|(target, verdict)| {
            Some(target) == self.latest()
                && target.result(&self.group, past).is_none_or(|it| it.verdict == *verdict)
        })
    }

    /// Returns the result of a target if it has one, and remembers that it is reported.
    fn settle(&mut self, target: &Target, past: &[PastRollout]) -> Option<Report> {
        let report = target.result(&self.group, past)?;
        self.settled = Some((target.clone(), report.verdict));
        self.moved = None;
        Some(report)
    }

    fn reason_to_wait_for(&self, open: &PastRollout) -> Option<String> {
        let Phase::Paused { back } = open.phase else { return None };
        let reason = open.reason.as_ref()?.lines().next().unwrap_or_default();
        let (version, group) = (&open.version, &self.group);
        // An aborted rollback would leave the bad release on some servers.
        let order = if back { "resume" } else { "abort" };
        Some(format!(
            "later pushes wait, because the rollout of {version} is paused: {reason}. To let them through: baton rollout {order} -g {group}"
        ))
    }
}

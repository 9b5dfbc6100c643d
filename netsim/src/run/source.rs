//! Model of the branch that followers (`baton follow` processes) watch: its pushes, and an optional
//! preceding group (such as staging) that gets each push first.

use core::time::Duration;

use baton_base::id::RolloutId;
use baton_base::time::Instant;
use baton_operations::follow::{FollowTarget, PastPhase, RolloutSummary};
use serde::Deserialize;

use crate::engine::world::World;
use crate::faults::fault::seconds;
use crate::host::store::ReleaseBehavior;
use crate::run::driver::RunDriver;
use crate::run::scenario::Scenario;

/// Time limit for followers to begin a rollout in an idle mesh. It covers a request that times out,
/// a check of the source, and a build.
const FOLLOW_TIMEOUT: Duration = Duration::from_secs(60);

/// Push of a scenario.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Push {
    /// Time after the first release runs everywhere.
    #[serde(with = "seconds")]
    at: Duration,
    /// Behavior of the releases that are built from the push.
    release: Option<ReleaseBehavior>,
    /// Number of the earlier push to which this one sets the branch back, counted from 1.
    back_to: Option<usize>,
    /// Minimum duration of a build.
    #[serde(default, with = "seconds")]
    pub(crate) builds_for: Duration,
    /// Minimum time from choosing the release's sequence number to registering the release.
    #[serde(default, with = "seconds")]
    pub(crate) packs_for: Duration,
    /// Time after the push in which its builds fail, as with a full disk.
    #[serde(default, with = "seconds")]
    refused_for: Duration,
}

impl Push {
    /// Returns whether the push is either a new commit or an earlier one.
    pub(crate) fn is_complete(&self) -> bool {
        self.release.is_some() != self.back_to.is_some()
    }
}

/// Source of a run. Only scenarios have pushes.
#[derive(Debug, Default)]
pub(crate) struct SimulatedBranch {
    started_at: Instant,
    /// Pushes with their commits, oldest first.
    pushes: Vec<(String, Push)>,
    /// Time after each push from which the preceding group runs it. Zero if there is no preceding
    /// group.
    predecessor_delay: Duration,
    /// Last time at which followers had a reason to wait.
    blocked_at: Instant,
}

impl SimulatedBranch {
    /// Returns the commit that was the head of the branch at `now` minus `ago`.
    fn head(&self, now: Instant, ago: Duration) -> Option<&String> {
        let is_pushed = |push: &Push| self.started_at.after(push.at + ago) <= now;
        self.pushes.iter().rev().find(|(_, push)| is_pushed(push)).map(|(commit, _)| commit)
    }

    pub(crate) fn latest(&self, now: Instant) -> Option<FollowTarget> {
        self.head(now, Duration::ZERO).cloned().map(|commit| FollowTarget::Push { commit })
    }

    /// Records that a fault or a rollout may keep the followers from deploying.
    pub(crate) fn record_blocked(&mut self, now: Instant) {
        self.blocked_at = now;
    }

    pub(crate) fn has_predecessor(&self) -> bool {
        !self.predecessor_delay.is_zero()
    }

    /// Returns the last rollout of the preceding group.
    pub(crate) fn predecessor_rollouts(&self, now: Instant) -> Vec<RolloutSummary> {
        let finished_rollout = |commit: &String| RolloutSummary {
            id: RolloutId::default(),
            version: commit.clone(),
            commit: Some(commit.clone()),
            phase: PastPhase::Done,
            reason: None,
        };
        self.head(now, self.predecessor_delay).map(finished_rollout).into_iter().collect()
    }

    /// Returns the push that has brought `commit`.
    pub(crate) fn push_of(&self, commit: &str) -> Option<&Push> {
        self.pushes.iter().find(|(id, _)| id == commit).map(|(_, push)| push)
    }

    /// Returns how the release behaves that is built from `commit`; `None` if the build fails.
    pub(crate) fn build(&self, now: Instant, commit: &str) -> Option<ReleaseBehavior> {
        let push = self.push_of(commit)?;
        push.release.filter(|_| self.started_at.after(push.at + push.refused_for) <= now)
    }
}

impl RunDriver {
    /// Plans the pushes of a scenario, and starts its followers.
    pub(crate) fn start_source(&mut self, world: &mut World, scenario: &Scenario) {
        let (started_at, predecessor_delay) = (world.now, scenario.predecessor_delay);
        let mut pushes = scenario.pushes.clone();
        pushes.sort_by_key(|push| push.at);
        let with_commit_name = |(number, push): (usize, Push)| {
            (format!("push{}", push.back_to.unwrap_or(number)), push)
        };
        let pushes: Vec<_> = (1..).zip(pushes).map(with_commit_name).collect();
        for (commit, push) in &pushes {
            world
                .checker
                .pushes
                .record_push(commit.clone(), started_at.after(push.at + predecessor_delay));
            // A follower doubles its pause after each failure, so the last pause is about as long
            // as all failed attempts before it.
            let build_time_bound = push.refused_for * 2 + push.builds_for + push.packs_for;
            self.plan.ends_at = self
                .plan
                .ends_at
                .max(started_at.after(push.at + predecessor_delay + build_time_bound));
        }
        world.source =
            SimulatedBranch { started_at, pushes, predecessor_delay, blocked_at: started_at };
        for host in &scenario.followers {
            world.start_follower(*host, Duration::ZERO);
        }
    }
}

impl World {
    /// Returns whether the latest push still waits for its rollout. Fails the run if that lasts too
    /// long without faults or other rollouts.
    pub(crate) fn awaits_push(&mut self) -> bool {
        let Some((commit, _)) = self.source.pushes.last() else { return false };
        if self.checker.pushes.has_latest_had_rollout() {
            return false;
        }
        if self.now.since(self.source.blocked_at) > FOLLOW_TIMEOUT {
            self.checker.fail(&format!("rule Follow: the latest push, {commit}, gets no rollout"));
        }
        true
    }
}

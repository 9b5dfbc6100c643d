//! The end of a stage. Its servers serve the release for the time of the soak, and then its gates
//! must pass. After the last stage comes the watch period.

use core::time::Duration;
use std::collections::BTreeSet;

use super::{RolloutEvaluation, RolloutProgress};
use crate::legacy_text::AWAITS_APPROVAL;
use crate::log::command::{Decision, RolloutVerdict};
use crate::rollout::state::{HoldReason, RolloutPhase};
use baton_base::id::{GateName, NodeId};
use baton_base::mutant::{self, Mutant};
use baton_guard::gates::GATE_RESULT_TIMEOUT;
use baton_guard::verdict::{Blame, Verdict};
use baton_problem::fix::explain;

impl RolloutEvaluation<'_> {
    /// Advances the stage once all updated servers have served for the soak time without a break,
    /// and the gates have passed.
    pub(super) fn soak(
        self,
        progress: &mut RolloutProgress,
        behind: &BTreeSet<NodeId>,
    ) -> Option<Decision> {
        if let Some(verdict) = self.failed_gate() {
            return Some(self.decision_with(verdict));
        }
        // A server in maintenance says nothing about the release.
        let arrived = self.group.counted_members().filter(|node| !behind.contains(node));
        let arrived = arrived.filter(|node| self.cluster.permit_in(self.name, *node).is_none());
        let release = self.rollout.release;
        let serves = |node| self.status().serves(node, release);
        let mut arrived = arrived.peekable();
        if arrived.peek().is_none() || !arrived.all(serves) {
            progress.stop_soaking();
            return self.decide_or_block(progress, behind, self.empty_decision());
        }
        self.after_soak(progress, RolloutVerdict::Advance)
    }

    /// Returns `next_verdict` once the soak is over and the gates have passed, or an admin has
    /// promoted the rollout.
    pub(super) fn after_soak(
        self,
        progress: &mut RolloutProgress,
        next_verdict: RolloutVerdict,
    ) -> Option<Decision> {
        if self.is_blocked() {
            return Some(self.decision_with(RolloutVerdict::Unblock));
        }
        if self.rollout.promoted || self.rollout.approved {
            return Some(self.decision_with(next_verdict));
        }
        // The users of a broken previous release should not wait. But a gate needs the soak.
        let is_urgent =
            progress.judge.baseline.is_no_way_back() && self.group.document.policy.gates.is_empty();
        let is_over =
            progress.has_soaked(self.now, self.rollout.stage, self.group.document.policy.soak)
                || is_urgent;
        let verdict = if is_over { self.judge_gates(progress, next_verdict) } else { None };
        verdict.map(|verdict| self.decision_with(verdict))
    }

    /// Returns the verdict on a stage in which a gate has failed.
    pub(super) fn failed_gate(self) -> Option<RolloutVerdict> {
        let evidence =
            self.group.active_gates().iter().find_map(|gate| self.observe_gate(gate).failure())?;
        Some(self.on_failure(Blame::Candidate, &evidence))
    }

    /// Returns the verdict on a stage whose soak is over, once its gates allow one.
    fn judge_gates(
        self,
        progress: &mut RolloutProgress,
        verdict_if_passed: RolloutVerdict,
    ) -> Option<RolloutVerdict> {
        let next_round = self.reports.round().next();
        let (first_round, waited) = progress.gates_since(self.now, next_round, GATE_RESULT_TIMEOUT);
        let gates = self.group.active_gates();
        for gate in gates.iter().filter(|gate| !gate.is_approval()) {
            match self.observe_gate(gate).verdict(first_round, waited) {
                Verdict::Pass => {}
                Verdict::Wait(_) => return None,
                Verdict::Fail(blame, evidence) => return Some(self.on_failure(blame, &evidence)),
            }
        }
        if gates.iter().any(GateName::is_approval) {
            let subject = match self.rollout.is_preparing() {
                true => "green".to_owned(),
                false => format!("stage {}", self.rollout.stage + 1),
            };
            let reason =
                explain(format!("{subject}{AWAITS_APPROVAL} ")).append(self.next_commands());
            return Some(HoldReason::Approval.pause(reason));
        }
        Some(verdict_if_passed)
    }

    /// Returns the remaining soak time; `None` if the rollout is not soaking.
    pub fn soak_left(self, progress: &RolloutProgress) -> Option<Duration> {
        let since = progress.soaks_since(self.rollout.stage)?;
        let remaining = self.group.document.policy.soak.checked_sub(self.now.since(since));
        remaining.filter(|_| self.rollout.phase == RolloutPhase::Forward)
    }

    /// Returns how much longer a rollout stays open after all its servers are updated.
    pub fn watch_left(self, progress: &RolloutProgress) -> Option<Duration> {
        let all_updated_at = progress.all_updated_at.filter(|_| !self.rollout.promoted)?;
        let policy = &self.group.document.policy;
        let is_watched =
            self.cluster.is_in_watch_period(self.group) && !mutant::active(Mutant::WatchSkipped);
        let watch_ends_at = is_watched.then(|| all_updated_at.after(policy.watch));
        // An instance that was proven beside the old one has had no traffic during that time.
        let expects_users = progress.judge.expects_requests()
            && self.group.members.values().any(|it| it.ports.side_by_side.is_some());
        let trial_ends_at = progress
            .judge
            .traffic_since
            .or(expects_users.then_some(all_updated_at))
            .map(|since| since.after(policy.min_healthy));
        Some(watch_ends_at.max(trial_ends_at)?.since(self.now)).filter(|left| !left.is_zero())
    }
}

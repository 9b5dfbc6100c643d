//! Turns a verdict of the guard into a decision: the rollout goes on, waits, pauses or rolls back.

use core::ops::ControlFlow::{self, Break, Continue};

use super::{RolloutEvaluation, RolloutProgress};
use crate::health::state::SHARED_FAILURE_TIMEOUT;
use crate::log::command::{Decision, RolloutVerdict};
use crate::rollout::state::HoldReason;
use baton_document::policy::OnFailure;
use baton_guard::verdict::{Blame, Evidence, Need, Verdict};
use baton_problem::fix::{Explanation, Fix, explain};

impl RolloutEvaluation<'_> {
    /// Lets the guard observe the rollout, and returns its verdict.
    pub(super) fn verdict(self, progress: &mut RolloutProgress) -> Verdict {
        let trial = self.trial(progress);
        if progress.judge.observe(&trial) {
            progress.all_updated_at = None;
        }
        progress.judge.verdict(&trial, self.stakes(progress))
    }

    /// Returns the decision on `verdict`, unless that lets the rollout continue.
    pub(super) fn decide_on(
        self,
        progress: &mut RolloutProgress,
        verdict: Verdict,
    ) -> ControlFlow<Option<Decision>> {
        let is_blocked_by_page = self.rollout.hold_reason() == Some(HoldReason::SharedPage);
        Break(match verdict {
            Verdict::Fail(Blame::Both, _) if is_blocked_by_page => {
                progress.reset_progress_timer(self.now);
                None
            }
            _ if is_blocked_by_page && self.reports.has_waited_for_reports(self.now) => {
                Some(self.decision_with(RolloutVerdict::Unblock))
            }
            Verdict::Fail(blame, evidence) => {
                let waits = blame != Blame::Both
                    && self.is_failure_spreading()
                    && !progress.has_deferred_long_enough(self.now);
                (!waits).then(|| self.decision_with(self.on_failure(blame, &evidence)))
            }
            Verdict::Wait(need) if self.rollout.may_start() && !self.rollout.promoted => {
                progress.reset_progress_timer(self.now);
                matches!(need, Need::ControlServer(_)).then(|| self.start_control()).flatten()
            }
            Verdict::Wait(_) | Verdict::Pass => return Continue(()),
        })
    }

    /// Returns how the rollout stops, and what an admin can do then.
    pub(super) fn on_failure(self, blame: Blame, evidence: &Evidence) -> RolloutVerdict {
        let (name, reason) = (self.name, self.describe(blame, evidence));
        let explanation = match (blame, evidence) {
            (Blame::Both, Evidence::Page { .. }) => {
                return HoldReason::SharedPage.block(explain(reason).append(self.log_hint()));
            }
            (Blame::Both, _) => return HoldReason::SharedFailure.block(reason),
            (Blame::Candidate, Evidence::Gate { .. }) => match self.roll_back_or_pause(reason) {
                RolloutVerdict::Pause { reason: text, fixes, .. } => {
                    Explanation { text, fixes }.append("\n").append(self.next_commands())
                }
                rollback => return rollback,
            },
            (Blame::Candidate, _) => {
                return self.roll_back_or_pause(format!(
                    "{reason}\n{}",
                    self.describe_where_to_look(evidence)
                ));
            }
            (Blame::Baseline, _) => {
                let version = self.cluster.version_of(self.rollout.release);
                explain(format!("{reason}\nDeploy a correction. To go on with {version}"))
                    .suggest(": ", Fix::resume(name))
            }
            (Blame::Unclear, Evidence::NoGateResult { .. }) => explain(reason)
                .suggest("\nTo measure it again: ", Fix::resume(name))
                .append(". ")
                .append(self.next_commands()),
            (Blame::Unclear, _) => explain(reason)
                .suggest(". To go back: ", Fix::roll_back(name))
                .suggest(". If the release is not the cause: ", Fix::resume(name)),
        };
        HoldReason::Other.pause(explanation)
    }

    /// Returns the verdict for a failed release, according to the group's `on_failure` policy.
    pub(super) fn roll_back_or_pause(self, reason: String) -> RolloutVerdict {
        let rolls_back = self.group.document.policy.on_failure == OnFailure::Rollback
            && self.rollout.previous.is_some();
        if rolls_back {
            return RolloutVerdict::Rollback { reason };
        }
        let name = self.name;
        let roll_back =
            self.rollout.previous.map(|previous| match self.group.is_requested_rollback() {
                // Without a version, the command would only follow this rollback.
                true => Fix::roll_back_to(name, self.cluster.version_of(previous)),
                false => Fix::roll_back(name),
            });
        let reason = explain(reason).suggest("\nTo try again: ", Fix::resume(name));
        HoldReason::Other.pause(reason.with_fixes(roll_back.map(|fix| fix.hint("to go back"))))
    }

    /// Returns the pause that replaces a rollback to a release that a task has broken.
    pub(super) fn keep_better_release(
        self,
        progress: &RolloutProgress,
        fault: &str,
    ) -> Option<RolloutVerdict> {
        let baseline = &progress.judge.baseline;
        let broken = baseline.broken.filter(|_| baseline.fails_more())?;
        let (old_version, new_version) =
            (self.cluster.version_of(self.rollout.previous?), self.new_version());
        let reason = format!(
            "baton does not roll back, because {old_version} does worse since {}: it has failed \
             {broken} requests, and {new_version} {}\n{fault}\nBest, deploy a correction",
            self.rollout.describe_begun_tasks()?,
            baseline.candidate_requests,
        );
        Some(HoldReason::Other.pause(explain(reason).with_fixes([
            Fix::resume(self.name).hint(format!("to keep {new_version}")),
            Fix::manual("to go back, undo the task's work, and then do as baton rollback says"),
        ])))
    }

    /// Whether a server without the release has only just begun to fail, so that the failure may
    /// turn out to be shared.
    fn is_failure_spreading(self) -> bool {
        let failing = self.status().outage().into_iter().flat_map(|it| &it.failing_since);
        let mut recent_failures =
            failing.filter(|(_, since)| self.now.since(**since) < SHARED_FAILURE_TIMEOUT);
        recent_failures.any(|(node, _)| {
            self.service(*node).is_some_and(|it| it.release != Some(self.rollout.release))
        })
    }
}

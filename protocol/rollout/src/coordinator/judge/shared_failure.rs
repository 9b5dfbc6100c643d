//! Rollouts during a shared failure, in which most servers fail their probe at once, as when a
//! database is down.
//!
//! The release is not blamed for such a failure, and a rollout of a fix may repair the servers.

use super::{RolloutEvaluation, RolloutProgress, SERVICE_OUTPUT_BYTES_MAX};
use crate::agent::controller::probe_failure::SHARED_FAILURE_TIMEOUT;
use crate::cluster::command::{Decision, RolloutVerdict};
use crate::cluster::rollout::HoldReason;
use crate::legacy_text::SHARED_FAILURE;
use baton_base::id::{NodeId, ReleaseId};
use baton_base::text;

impl RolloutEvaluation<'_> {
    /// Whether the rollout is blocked by a shared failure, or must be blocked now because its
    /// release does not fix the failure.
    pub(super) fn is_interrupted(self) -> bool {
        let outage = self.reports.outage(self.name).filter(|it| it.is_recent(self.now));
        let release_fails_too =
            outage.zip(self.rollout.target()).is_some_and(|(outage, target)| {
                let is_not_fixed = outage.is_shared
                    && outage.failing_since.keys().any(|node| self.has_arrived(*node, target));
                is_not_fixed || self.reported_failure().is_some() || self.failed_gate().is_some()
            });
        release_fails_too || self.is_blocked_by_shared_failure()
    }

    /// Blocks an interrupted rollout, and resumes it after the failure.
    pub(super) fn wait_out_shared_failure(
        self,
        progress: &mut RolloutProgress,
    ) -> Option<Decision> {
        let is_ongoing = self.reports.outage(self.name).is_some_and(|it| it.is_recent(self.now));
        if self.is_blocked_by_shared_failure() {
            return (!is_ongoing && !progress.awaits_first_reports(self.now))
                .then(|| self.decision_with(RolloutVerdict::Retry(())));
        }
        let failure = self.reported_failure().map(|(node, reason)| {
            format!(
                "\n{} failed: {}",
                self.node_name(node),
                text::shorten(reason, SERVICE_OUTPUT_BYTES_MAX)
            )
        });
        let reason = format!(
            "{SHARED_FAILURE}, so something that they depend on seems to be down. The rollout goes on when that is back. A correction can be deployed meanwhile{}",
            failure.unwrap_or_default()
        );
        Some(self.decision_with(HoldReason::SharedFailure.block(reason)))
    }

    fn is_blocked_by_shared_failure(self) -> bool {
        self.rollout.hold_reason() == Some(HoldReason::SharedFailure)
    }

    fn reported_failure(&self) -> Option<(NodeId, &str)> {
        self.permits().find_map(|permit| Some((permit.node, permit.failure()?)))
    }

    /// Whether a server without the release has only just begun to fail, so that the failure may
    /// turn out to be shared.
    pub(super) fn is_failure_spreading(self) -> bool {
        let failing = self.reports.outage(self.name).into_iter().flat_map(|it| &it.failing_since);
        let mut recent_failures =
            failing.filter(|(_, since)| self.now.since(**since) < SHARED_FAILURE_TIMEOUT);
        recent_failures.any(|(node, _)| {
            self.service(*node).is_some_and(|it| it.release != Some(self.rollout.release))
        })
    }

    /// Returns how many more servers may get a permit (the permission to restart) during a shared
    /// failure. The first one is updated alone, and the last one in the balancer is never taken
    /// out.
    pub(super) fn repairs_max(self, target: ReleaseId) -> usize {
        let Some(outage) = self.reports.outage(self.name).filter(|it| it.is_shared) else {
            return usize::MAX;
        };
        if self.group.counted_members().any(|node| {
            self.has_arrived(node, target)
                && self.reports.is_available(self.now, self.cluster, self.name, node)
        }) {
            return usize::MAX;
        }
        let is_idle = |node: &NodeId| {
            !outage.keeps_in_balancer(*node)
                && self.reports.serves_nobody(self.now, self.cluster, self.name, *node)
        };
        let can_spare_one = outage.partly_failing.len() > 1
            || self.can_all_switch_files_to(target)
            || outage.failing_since.keys().any(is_idle);
        usize::from(can_spare_one && self.holders().is_empty())
    }

    /// Whether a server has proved ready on `release`, and holds no permit.
    pub(super) fn has_arrived(self, node: NodeId, release: ReleaseId) -> bool {
        self.group.members.get(&node).is_some_and(|it| it.running == Some(release))
            && self.cluster.permit_in(self.name, node).is_none()
    }
}

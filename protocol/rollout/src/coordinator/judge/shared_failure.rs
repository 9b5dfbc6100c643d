//! Rollouts in a shared failure: the release is not blamed, and a correction may repair the servers.

use super::{RolloutEvaluation, RolloutProgress, WORDS_BYTES_MAX};
use crate::agent::controller::ailment::WORD_WITHIN;
use crate::fleet::command::{Decision, Verdict};
use crate::fleet::rollout::HoldReason;
use crate::released_text::SHARED_FAILURE;
use baton_base::id::{NodeId, ReleaseId};
use baton_base::text;

impl RolloutEvaluation<'_> {
    /// Whether the rollout has stopped for a shared failure, or must stop now because its release does not end that.
    pub(super) fn is_interrupted(self) -> bool {
        let outage = self.evidence.outage(self.name).filter(|it| it.is_recent(self.now));
        let fails_too = outage.zip(self.rollout.target()).is_some_and(|(outage, target)| {
            let is_no_cure = outage.is_shared
                && outage.failing.keys().any(|node| self.has_arrived(*node, target));
            is_no_cure || self.reported_failure().is_some() || self.failed_gate().is_some()
        });
        fails_too || self.says_so()
    }

    /// Blocks an interrupted rollout, and lets it go on after the failure.
    pub(super) fn sit_out(self, progress: &mut RolloutProgress) -> Option<Decision> {
        let lasts = self.evidence.outage(self.name).is_some_and(|it| it.is_recent(self.now));
        if self.says_so() {
            return (!lasts && !progress.is_early(self.now))
                .then(|| self.verdict(Verdict::Retry(())));
        }
        let failure = self.reported_failure().map(|(node, why)| {
            format!("\n{} failed: {}", self.called(node), text::shorten(why, WORDS_BYTES_MAX))
        });
        let reason = format!(
            "{SHARED_FAILURE}, so something that they depend on seems to be down. The rollout goes on when that is back. A correction can be deployed meanwhile{}",
            failure.unwrap_or_default()
        );
        Some(self.verdict(HoldReason::SharedFailure.block(reason)))
    }

    fn says_so(self) -> bool {
        self.rollout.hold() == Some(HoldReason::SharedFailure)
    }

    fn reported_failure(&self) -> Option<(NodeId, &str)> {
        self.permits().find_map(|permit| Some((permit.node, permit.failure()?)))
    }

    /// Whether a server without the release has only just begun to fail, so that the failure may turn out to be shared.
    pub(super) fn is_failure_spreading(self) -> bool {
        let failing = self.evidence.outage(self.name).into_iter().flat_map(|it| &it.failing);
        let mut new = failing.filter(|(_, since)| self.now.since(**since) < WORD_WITHIN);
        new.any(|(node, _)| {
            self.service(*node).is_some_and(|it| it.release != Some(self.rollout.release))
        })
    }

    /// Returns how many further servers may go in a shared failure: the first one alone, and never the last one in the balancer.
    pub(super) fn repairs_max(self, target: ReleaseId) -> usize {
        let Some(outage) = self.evidence.outage(self.name).filter(|it| it.is_shared) else {
            return usize::MAX;
        };
        if self.group.counted().any(|node| {
            self.has_arrived(node, target)
                && self.evidence.is_available(self.now, self.fleet, self.name, node)
        }) {
            return usize::MAX;
        }
        let is_idle = |node: &NodeId| {
            !outage.keeps_in(*node)
                && self.evidence.serves_nobody(self.now, self.fleet, self.name, *node)
        };
        let can_spare_one = outage.running.len() > 1
            || self.all_switch_to(target)
            || outage.failing.keys().any(is_idle);
        usize::from(can_spare_one && self.holders().is_empty())
    }

    /// Whether a server has proved ready on `release`, and holds no permit.
    pub(super) fn has_arrived(self, node: NodeId, release: ReleaseId) -> bool {
        self.group.members.get(&node).is_some_and(|it| it.running == Some(release))
            && self.fleet.permit_in(self.name, node).is_none()
    }
}

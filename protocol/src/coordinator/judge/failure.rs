//! Failure of a release: a server reported it, or a service died after it had arrived.

use super::{RolloutEvaluation, RolloutProgress, WORDS_BYTES_MAX};
use crate::agent::report::Condition;
use crate::fleet::command::Verdict;
use crate::fleet::group::Standing;
use crate::fleet::policy::OnFailure;
use crate::id::{NodeId, ReleaseId};
use crate::text;

impl RolloutEvaluation<'_> {
    /// Returns the verdict on a release that has failed on a server: the rollout turns back, or pauses.
    pub(super) fn failure(self, progress: &mut RolloutProgress) -> Option<Verdict> {
        let reported = self.rollout.failed.first_key_value();
        let (node, reason) = reported
            .map(|(node, reason)| (*node, reason.clone()))
            .or_else(|| self.death(progress))
            .or_else(|| self.dead_spare(progress, self.rollout.release))?;
        let name = self.called(node);
        let reason = text::shorten(&reason, WORDS_BYTES_MAX);
        let reason =
            format!("{name} failed: {reason}\nOn {name}, see: baton logs -g {}", self.name);
        Some(self.turn_back(reason))
    }

    /// Turns a rollout back whose release has failed, or pauses it.
    pub(super) fn turn_back(self, reason: String) -> Verdict {
        let goes_back =
            self.group.policy.on_failure == OnFailure::Rollback && self.rollout.previous.is_some();
        if goes_back { Verdict::Rollback { reason } } else { Verdict::Pause { reason } }
    }

    /// Finds a member whose instance of `release` has died while it waited for a switch.
    pub(super) fn dead_spare(
        self,
        progress: &mut RolloutProgress,
        release: ReleaseId,
    ) -> Option<(NodeId, String)> {
        if self.rollout.switch.is_none() || progress.is_early(self.now) {
            return None;
        }
        self.prepared().find_map(|node| match self.service(node)?.spare_on(release)? {
            Condition::Dead { reason } => Some((node, reason.clone())),
            _ => None,
        })
    }

    /// Finds a member on which the release died by itself after it had arrived, or, in a group's first rollout, one
    /// that does not count yet.
    fn death(self, progress: &mut RolloutProgress) -> Option<(NodeId, String)> {
        if progress.is_early(self.now) {
            return None; // reports may be older than this attempt
        }
        let holders = self.holders();
        let arrived = self.group.members.iter().filter(|(node, it)| {
            it.standing == Standing::Counted
                && it.running == Some(self.rollout.release)
                && !holders.contains(node)
        });
        let newcomers = self.newcomers().filter(|_| self.rollout.previous.is_none());
        let mut on_release = arrived.map(|(node, _)| *node).chain(newcomers);
        on_release.find_map(|node| {
            let service = self.service(node)?;
            match &service.condition {
                Condition::Dead { reason } if service.release == Some(self.rollout.release) => {
                    Some((node, reason.clone()))
                }
                _ => None,
            }
        })
    }
}

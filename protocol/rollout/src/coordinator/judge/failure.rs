//! Failure of a release: a server reported it, or the service died, crashes or hangs after it had arrived.

use core::time::Duration;

use super::{RolloutEvaluation, RolloutProgress, WORDS_BYTES_MAX};
use crate::agent::report::Condition;
use crate::fleet::command::Verdict;
use crate::fleet::group::Standing;
use crate::fleet::health::log_of;
use crate::fleet::policy::OnFailure;
use crate::fleet::rollout::HoldReason;
use baton_base::id::{LogIndex, NodeId, ReleaseId};
use baton_base::text;

/// Time for which two servers must fail their probe on a release before it has failed. A shared failure shows sooner.
const RELAPSE_OF_TWO: Duration = Duration::from_secs(10);
/// The same time for the only server with the release, which may have a problem of its own.
const RELAPSE_OF_ONE: Duration = Duration::from_secs(60);

impl RolloutEvaluation<'_> {
    /// Returns the verdict on a release that has failed on a server: the rollout turns back, or pauses.
    pub(super) fn failure(self, progress: &mut RolloutProgress) -> Option<Verdict> {
        let reported = self.rollout.failed.first_key_value();
        let (node, reason) = reported
            .map(|(node, reason)| (*node, reason.clone()))
            .or_else(|| self.death(progress))
            .or_else(|| self.relapse(progress))
            .or_else(|| self.crashes())
            .or_else(|| self.dead_spare(progress, self.rollout.release))?;
        Some(self.failed_on(node, &reason))
    }

    /// Returns the verdict on a release that hangs or crashes again and again. A single death may have any cause in a long wait.
    pub(super) fn suffering(self, progress: &RolloutProgress) -> Option<Verdict> {
        let (node, reason) = self.relapse(progress).or_else(|| self.crashes())?;
        Some(self.failed_on(node, &reason))
    }

    fn failed_on(self, node: NodeId, reason: &str) -> Verdict {
        let name = self.called(node);
        let reason = text::shorten(reason, WORDS_BYTES_MAX);
        // Files have no output, but their workers do.
        let is_worker = self.service(node).is_some_and(|it| it.worker_failure.is_some());
        let log = if is_worker { log_of(self.name, false) } else { self.log() };
        let reason = format!("{name} failed: {reason}\nOn {name}, see: {log}");
        self.turn_back(reason)
    }

    /// Turns a rollout back whose release has failed, or pauses it.
    pub(super) fn turn_back(self, reason: String) -> Verdict {
        let goes_back =
            self.group.policy.on_failure == OnFailure::Rollback && self.rollout.previous.is_some();
        if goes_back {
            return Verdict::Rollback { reason };
        }
        let name = self.name;
        let back = self
            .rollout
            .previous
            .map(|previous| match self.group.is_ordered_back() {
                // Without a version, the command would only follow this rollback.
                true => format!(
                    ". To go back: baton rollback -g {name} --to {}",
                    self.fleet.version_of(previous)
                ),
                false => format!(". To go back: baton rollback -g {name}"),
            })
            .unwrap_or_default();
        HoldReason::Other
            .pause(format!("{reason}\nTo try again: baton rollout resume -g {name}{back}"))
    }

    /// Returns the servers that had proved ready on a new release and fail their probe now, each with the time since.
    fn relapses(self) -> Vec<(NodeId, Duration)> {
        let outage = self.evidence.outage(self.name).filter(|_| self.is_new_release());
        let failing = outage.into_iter().flat_map(|it| &it.failing);
        let updated = failing.filter(|(node, _)| self.has_arrived(**node, self.rollout.release));
        updated.map(|(node, since)| (*node, self.now.since(*since))).collect()
    }

    fn is_new_release(self) -> bool {
        self.rollout.previous.is_some() && !self.group.is_going_back()
    }

    /// Whether the rollout must not end now, because a verdict by [`Self::relapse`] is near.
    pub(super) fn is_relapsing(self) -> bool {
        let relapses = self.relapses();
        relapses.len() > 1 && relapses.iter().any(|(_, time)| *time < RELAPSE_OF_TWO)
    }

    /// Finds a member on which the release has stopped answering, if a second one shows that the server is not the cause.
    fn relapse(self, progress: &RolloutProgress) -> Option<(NodeId, String)> {
        let (relapses, release) = (self.relapses(), self.rollout.release);
        let (node, _) = *relapses.iter().max_by_key(|(_, time)| *time)?;
        // After a person has resumed the rollout, the servers get their time again.
        let lasting = |least| {
            relapses
                .iter()
                .filter(|(_, time)| self.now.since(progress.since).min(*time) >= least)
                .count()
        };
        let updated = self.group.counted().filter(|it| self.has_arrived(*it, release)).count();
        let others = self
            .evidence
            .outage(self.name)?
            .failing
            .keys()
            .filter(|it| self.service(**it).is_some_and(|it| it.release != Some(release)));
        let has_failed = lasting(RELAPSE_OF_TWO) >= 2 + others.count()
            || (updated == 1 && lasting(RELAPSE_OF_ONE) == 1);
        has_failed.then(|| {
            let why = self.evidence.service_complaint(self.now, self.fleet, self.name, node);
            let count = format!("{} of the {updated} updated servers", relapses.len());
            (node, format!("{count} were ready, and fail their probe now. This one is {why}"))
        })
    }

    /// Finds the last crash of a release that crashes again and again, on more than one server if it has reached more.
    fn crashes(self) -> Option<(NodeId, String)> {
        let (group, release) = (self.group, self.rollout.release);
        let latest = group.health.crashes.back().filter(|_| self.is_new_release())?.at;
        let found = group.crash_loop(release, self.rollout.attempt_began(), latest)?;
        // A release is not to blame for what the previous one does, too.
        let is_usual =
            group.crash_loop(self.rollout.previous?, LogIndex::default(), latest).is_some();
        let is_one_server = found.servers.len() == 1
            && group.counted().filter(|it| self.has_arrived(*it, release)).count() > 1;
        (!is_usual && !is_one_server).then(|| {
            (
                found.last.node,
                format!(
                    "the release has crashed {} times, last here: {}",
                    found.count, found.last.report.reason
                ),
            )
        })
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
    /// that does not count yet. It is as good as dead there if it listens where no balancer can reach it.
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
                _ if service.release != Some(self.rollout.release) => None,
                Condition::Dead { reason } => Some((node, reason.clone())),
                Condition::Unready { reason } if service.visit.is_unreached => {
                    Some((node, reason.clone()))
                }
                _ => None,
            }
        })
    }
}

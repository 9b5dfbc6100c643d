//! Detects that a release has failed: a server has reported a failure, or the service dies, crashes
//! or hangs after its update.
//!
//! A relapse is a server that had proved ready on the release, and fails its probe afterwards.

use core::time::Duration;

use super::{RolloutEvaluation, RolloutProgress, SERVICE_OUTPUT_BYTES_MAX};
use crate::agent::report::ServiceCondition;
use crate::cluster::command::RolloutVerdict;
use crate::cluster::group::MemberState;
use crate::cluster::health::log_hint;
use crate::cluster::policy::OnFailure;
use crate::cluster::rollout::HoldReason;
use crate::fix::{Fix, explain};
use baton_base::id::{LogIndex, NodeId, ReleaseId};
use baton_base::text;

/// How long two servers must fail their probe before the release counts as failed. A shared failure
/// shows sooner.
const RELAPSE_TIMEOUT: Duration = Duration::from_secs(10);
/// Like `RELAPSE_TIMEOUT`, if only one server runs the release. It is longer because that server
/// may have a problem of its own.
const SOLE_SERVER_RELAPSE_TIMEOUT: Duration = Duration::from_secs(60);

/// Time in which a broken queue or database would end the workers of the old servers, too.
const WORKER_CRASH_DELAY: Duration = Duration::from_secs(3);

impl RolloutEvaluation<'_> {
    /// Returns the verdict on a release that has failed on a server: the rollout rolls back or
    /// pauses.
    pub(super) fn failure_verdict(self, progress: &mut RolloutProgress) -> Option<RolloutVerdict> {
        let reported_failure = self.rollout.failed_members.first_key_value();
        let (node, reason) = reported_failure
            .map(|(node, reason)| (*node, reason.clone()))
            .or_else(|| self.find_dead_member(progress))
            .or_else(|| self.find_relapse(progress))
            .or_else(|| self.find_crash_loop())
            .or_else(|| self.find_crashed_worker(progress))
            .or_else(|| self.find_dead_spare(progress, self.rollout.release))?;
        Some(self.failed_on(node, &reason))
    }

    /// Returns the verdict on a release that hangs or crashes repeatedly. A single crash does not
    /// count, because during a long wait it may have any cause.
    pub(super) fn persistent_failure_verdict(
        self,
        progress: &RolloutProgress,
    ) -> Option<RolloutVerdict> {
        let (node, reason) = self.find_relapse(progress).or_else(|| self.find_crash_loop())?;
        Some(self.failed_on(node, &reason))
    }

    fn failed_on(self, node: NodeId, reason: &str) -> RolloutVerdict {
        let name = self.node_name(node);
        let reason = text::shorten(reason, SERVICE_OUTPUT_BYTES_MAX);
        // A release that consists only of files has no output, but its workers do.
        let is_worker = self.service(node).is_some_and(|it| it.worker_failure.is_some());
        let log_command = if is_worker { log_hint(self.name, false) } else { self.log_hint() };
        let reason = format!("{name} failed: {reason}\nOn {name}, see: {log_command}");
        self.roll_back_or_pause(reason)
    }

    /// Returns the verdict for a failed release, according to the group's `on_failure` policy.
    pub(super) fn roll_back_or_pause(self, reason: String) -> RolloutVerdict {
        let rolls_back =
            self.group.policy.on_failure == OnFailure::Rollback && self.rollout.previous.is_some();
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

    /// Returns the servers that had proved ready on a new release and are failing their probe, each
    /// with the duration of the failure.
    fn relapses(self) -> Vec<(NodeId, Duration)> {
        let outage = self.reports.outage(self.name).filter(|_| self.is_new_release());
        let failing = outage.into_iter().flat_map(|it| &it.failing_since);
        let updated_servers =
            failing.filter(|(node, _)| self.has_arrived(**node, self.rollout.release));
        updated_servers.map(|(node, since)| (*node, self.now.since(*since))).collect()
    }

    fn is_new_release(self) -> bool {
        self.rollout.previous.is_some() && !self.group.is_rolling_back()
    }

    /// Whether the rollout must not end yet, because [`Self::find_relapse`] may soon fail the
    /// release.
    pub(super) fn is_relapsing(self) -> bool {
        let relapses = self.relapses();
        relapses.len() > 1 && relapses.iter().any(|(_, failing_for)| *failing_for < RELAPSE_TIMEOUT)
    }

    /// Finds a member on which the release has stopped responding, if a second member shows that
    /// the server is not the cause.
    fn find_relapse(self, progress: &RolloutProgress) -> Option<(NodeId, String)> {
        let (relapses, release) = (self.relapses(), self.rollout.release);
        let (node, _) = *relapses.iter().max_by_key(|(_, failing_for)| *failing_for)?;
        // After an admin has resumed the rollout, the timeout starts over.
        let count_failing_for = |min_duration| {
            relapses
                .iter()
                .filter(|(_, failing_for)| {
                    self.now.since(progress.attempt_started_at).min(*failing_for) >= min_duration
                })
                .count()
        };
        let updated =
            self.group.counted_members().filter(|it| self.has_arrived(*it, release)).count();
        let failing_on_other_release =
            self.reports.outage(self.name)?.failing_since.keys().filter(|failing_node| {
                self.service(**failing_node).is_some_and(|service| service.release != Some(release))
            });
        // At least two more servers must fail on this release than on others, unless it runs on
        // only one server.
        let has_failed = count_failing_for(RELAPSE_TIMEOUT) >= 2 + failing_on_other_release.count()
            || (updated == 1 && count_failing_for(SOLE_SERVER_RELAPSE_TIMEOUT) == 1);
        has_failed.then(|| {
            let state = self.reports.describe_service(self.now, self.cluster, self.name, node);
            let count = format!("{} of the {updated} updated servers", relapses.len());
            (node, format!("{count} were ready, and fail their probe now. This one is {state}"))
        })
    }

    /// Finds the last crash of a release that is in a crash loop. If several servers run the
    /// release, more than one of them must crash.
    fn find_crash_loop(self) -> Option<(NodeId, String)> {
        let (group, release) = (self.group, self.rollout.release);
        let last_crash_at = group.health.crashes.back().filter(|_| self.is_new_release())?.at;
        let crash_loop =
            group.crash_loop(release, self.rollout.attempt_start_index(), last_crash_at)?;
        // The release is not to blame if the previous release crashes too.
        let previous_crashes_too =
            group.crash_loop(self.rollout.previous?, LogIndex::default(), last_crash_at).is_some();
        let is_one_server = crash_loop.servers.len() == 1
            && group.counted_members().filter(|it| self.has_arrived(*it, release)).count() > 1;
        (!previous_crashes_too && !is_one_server).then(|| {
            (
                crash_loop.last.node,
                format!(
                    "the release has crashed {} times, last here: {}",
                    crash_loop.count, crash_loop.last.report.reason
                ),
            )
        })
    }

    /// Finds an updated member on which a worker has crashed, while the workers of the old servers run.
    fn find_crashed_worker(self, progress: &mut RolloutProgress) -> Option<(NodeId, String)> {
        let release = self.rollout.release;
        let services =
            || self.group.counted_members().filter_map(|it| Some((it, self.service(it)?)));
        let is_shared =
            services().any(|(_, it)| it.release != Some(release) && it.worker_failure.is_some());
        if is_shared || !self.is_new_release() || progress.awaits_first_reports(self.now) {
            progress.worker_crash = None;
            return None;
        }
        if progress.worker_crash.is_none() {
            let (node, service) = services()
                .find(|(node, it)| it.has_worker_crashed && self.has_arrived(*node, release))?;
            progress.worker_crash = Some((self.now, node, service.worker_failure.clone()?));
        }
        let (seen_at, node, reason) = progress.worker_crash.clone()?;
        (self.now.since(seen_at) >= WORKER_CRASH_DELAY).then_some((node, reason))
    }

    /// Finds a member whose instance of `release` has died while it waited for a switch.
    pub(super) fn find_dead_spare(
        self,
        progress: &mut RolloutProgress,
        release: ReleaseId,
    ) -> Option<(NodeId, String)> {
        if self.rollout.switch.is_none() || progress.awaits_first_reports(self.now) {
            return None;
        }
        self.prepared_members().find_map(|node| match self.service(node)?.spare_on(release)? {
            ServiceCondition::Dead { reason } => Some((node, reason.clone())),
            _ => None,
        })
    }

    /// Finds an updated member on which the release has died by itself. In a group's first rollout,
    /// new members are included. An instance also counts as dead if it listens where no balancer
    /// can reach it.
    fn find_dead_member(self, progress: &mut RolloutProgress) -> Option<(NodeId, String)> {
        if progress.awaits_first_reports(self.now) {
            return None; // reports may be older than this attempt
        }
        let holders = self.holders();
        let updated_members = self.group.members.iter().filter(|(node, member)| {
            member.state == MemberState::Counted
                && member.running == Some(self.rollout.release)
                && !holders.contains(node)
        });
        let new_members = self.new_members().filter(|_| self.rollout.previous.is_none());
        let mut members_on_release = updated_members.map(|(node, _)| *node).chain(new_members);
        members_on_release.find_map(|node| {
            let service = self.service(node)?;
            match &service.condition {
                _ if service.release != Some(self.rollout.release) => None,
                ServiceCondition::Dead { reason } => Some((node, reason.clone())),
                ServiceCondition::Unready { reason } if service.visit.is_unreached => {
                    Some((node, reason.clone()))
                }
                _ => None,
            }
        })
    }
}

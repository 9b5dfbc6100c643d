//! Error guard: stops a release that fails clearly more requests than the previous one (rule Error
//! guard of `docs/safety.md`).
//!
//! This file runs the comparison during a rollout, and turns its result into a verdict. The
//! statistics are in `coordinator::request_errors`. A control server is one that rolls back so that
//! both releases have traffic. A visit of the real site is baton's own test requests through the
//! balancer.

use core::time::Duration;

use super::broken_previous::PreviousRelease;
use super::{RolloutEvaluation, RolloutProgress};
use crate::cluster::command::RolloutVerdict;
use crate::cluster::observations::{ErrorRecord, GuardResult};
use crate::cluster::rollout::HoldReason;
use crate::fix::{Fix, explain};
use baton_base::mutant::{self, Mutant};
use baton_base::time::Instant;
use baton_guard::Deployment;
use baton_guard::request_counts::RequestCount;
use baton_guard::requests::baseline::baseline_requests;
use baton_guard::requests::comparison::{ComparisonResult, ReleaseComparison};
use baton_guard::requests::history::{RequestHistory, Second, second};
use baton_guard::requests::hold::{HoldStatus, HoldTimers};
use baton_guard::requests::sequential_test::Certainty;
use baton_guard::routes::judgment::StreakAssessment;

/// Interval between two checks of a suspect release. It is short because users get errors in the
/// meantime.
const SUSPECT_CHECK_INTERVAL: Duration = Duration::from_millis(200);

/// A site with at least this many requests in the minutes before a rollout is expected to get more
/// in the next seconds.
const ACTIVE_SITE_REQUESTS_MIN: u64 = 10;

/// How long a new leader counts requests before a rollout continues. It has not seen the requests
/// that may have made the previous leader wait, and slow responses count only after 20 s.
pub(super) const CATCH_UP_DURATION: Duration = Duration::from_secs(30);

/// State of the guard in one attempt of a rollout.
#[derive(Debug, Default)]
pub(super) struct ErrorGuard {
    checked_at: Option<Instant>,
    pub(super) result: ComparisonResult,
    /// Description of the worst single route, or of the failure on the real site.
    pub(super) worst_route_message: Option<String>,
    /// Whether a control server was rolling back at the last check.
    awaits_control: bool,
    pub(super) record: Option<ErrorRecord>,
    pub(super) previous: PreviousRelease,
    hold_timers: HoldTimers,
    hold_status: HoldStatus,
    /// When the release was first seen to have traffic.
    traffic_since: Option<Instant>,
    /// A leader that has taken over the rollout only counts requests until this time.
    pub(super) catches_up_until: Option<Instant>,
}

impl ErrorGuard {
    pub(super) fn needs_control(&self, now: Instant) -> bool {
        self.hold_timers.needs_control(second(now), self.result)
    }

    /// Whether no further server may get the release yet, because its requests look worse.
    pub(super) fn holds_rollout(&self) -> bool {
        (self.hold_status != HoldStatus::Proceed || self.catches_up_until.is_some())
            && !self.previous.is_no_way_back()
            && !mutant::active(Mutant::SuspicionIgnored)
    }
}

impl RolloutEvaluation<'_> {
    pub(in crate::coordinator) fn candidate(self) -> Deployment {
        self.group.candidate(self.rollout)
    }

    /// Returns the release against which the guard compares; `None` if the guard is off for this
    /// rollout.
    pub(in crate::coordinator) fn baseline(self) -> Option<Deployment> {
        let is_on = !self.group.policy.error_guard_off && !self.rollout.skips_error_guard;
        self.reports
            .baseline(self.group, self.rollout)
            .filter(|_| is_on && !self.cluster.is_trusted_rollback(self.group))
    }

    /// Compares the requests of both releases, once a second, and more often while the new one is
    /// suspect.
    pub(super) fn compare_requests(self, progress: &mut RolloutProgress) {
        let Self { now, group, rollout, .. } = self;
        let (from_second, guard) = (second(progress.attempt_started_at), &mut progress.guard);
        let Some(previous) = self.baseline() else {
            return *guard = ErrorGuard::default();
        };
        let is_new_second = guard.checked_at.is_none_or(|at| second(at) != second(now));
        let is_urgent = guard.holds_rollout()
            && guard.checked_at.is_some_and(|at| now.since(at) >= SUSPECT_CHECK_INTERVAL);
        let page_shared_at = self.reports.visit_checks(self.name).and_then(|it| it.shared_at);
        let shared_at =
            self.reports.outage(self.name).and_then(|it| it.shared_at).max(page_shared_at);
        let recovery_second = shared_at.map_or(0, |at| second(at) + 2);
        let site_failure = self.site_assessment(from_second.max(recovery_second));
        let has_control_just_started =
            core::mem::replace(&mut guard.awaits_control, self.control_permit().is_some())
                && !guard.awaits_control;
        // After a pause or an election, the comparison starts over.
        if has_control_just_started || (guard.checked_at.is_none() && rollout.comparison_count > 0)
        {
            (guard.hold_timers, progress.all_updated_at) =
                (HoldTimers::with_control(second(now)), None);
        }
        let has_changed = has_control_just_started
            || site_failure
                .as_ref()
                .is_some_and(|(assessment, _)| *assessment > guard.result.worst_route);
        if !is_new_second && !is_urgent && !has_changed {
            return;
        }
        if guard.checked_at.replace(now).is_none() && self.is_missing_baseline(from_second) {
            guard.catches_up_until = Some(now.after(CATCH_UP_DURATION));
        }
        guard.catches_up_until.take_if(|until| now >= *until);
        let no_requests = RequestCount::default();
        let empty_record = ErrorRecord {
            before_rollout: no_requests,
            previous_release: no_requests,
            release: no_requests,
            result: GuardResult::Uncounted,
        };
        let record =
            guard.record.get_or_insert(rollout.observations.error_record.unwrap_or(empty_record));
        let empty_history = RequestHistory::default();
        let history = self.reports.requests(self.name).unwrap_or(&empty_history);
        if record.result == GuardResult::Uncounted {
            record.before_rollout = baseline_requests(&history.series(0, |_, it| it == previous));
        }
        if !mutant::active(Mutant::ErrorsIgnored) {
            let comparison = ReleaseComparison {
                history,
                candidate: self.candidate(),
                previous,
                requests_before: record.before_rollout,
                from_second: from_second.max(recovery_second),
                redirects_are_intended: self.redirects_are_intended(),
            };
            guard.result = comparison.run();
            // A machine that dies fails its last requests, and gets no further requests that could
            // clear its release.
            let is_reachable = |node| self.service(node).is_some();
            if guard.result.certainty() == Certainty::Suspect
                && !group.members.keys().copied().all(is_reachable)
            {
                let history = &history.filtered(|node, release| {
                    release != comparison.candidate || is_reachable(node)
                });
                guard.result = ReleaseComparison { history, ..comparison }.run();
            }
            let route = comparison
                .worst_route(second(now))
                .filter(|broken_route| is_reachable(broken_route.last_failure.1));
            let route = route.map(|broken_route| {
                (
                    broken_route.assessment,
                    broken_route.describe(
                        &self.new_version(),
                        Some(&self.cluster.version_of(previous.release)),
                    ),
                )
            });
            let (assessment, message) = route.max(site_failure).unzip();
            (guard.result.worst_route, guard.worst_route_message) =
                (assessment.unwrap_or_default(), message);
            guard.result.has_enough_requests |=
                self.judge_previous(comparison, &mut guard.previous);
        }
        let (timeline, certainty) = (&history.timeline, guard.result.certainty());
        // A new leader counts from zero. The recorded numbers say more until it has seen more
        // requests than the previous leader.
        if timeline.rollout == Some(rollout.id)
            && (history.has_routes() || !self.awaits_real_site())
            && timeline.total(self.candidate()).total() > record.release.total()
        {
            (record.release, record.previous_release) =
                (timeline.total(self.candidate()), timeline.total(previous));
            guard.traffic_since.get_or_insert(now);
        }
        guard.hold_status = guard.hold_timers.update(second(now), guard.result);
        record.result = match certainty {
            _ if guard.previous.is_no_way_back() && guard.result.has_enough_requests => {
                GuardResult::Passed
            }
            _ if guard.previous.is_no_way_back() => GuardResult::TooFewRequests,
            Certainty::Worse => GuardResult::Failed,
            _ if guard.hold_status == HoldStatus::Expired => GuardResult::Failed,
            _ if !history.is_counted() && record.result == GuardResult::Uncounted => {
                GuardResult::Uncounted
            }
            _ if guard.result.has_enough_requests || record.result == GuardResult::Passed => {
                GuardResult::Passed
            }
            _ => GuardResult::TooFewRequests,
        };
    }

    /// Assesses the failed visits of the real site from the second `from_second` on, and describes
    /// them.
    fn site_assessment(self, from_second: Second) -> Option<(StreakAssessment, String)> {
        let (assessment, fault) = self
            .reports
            .site_check(self.name)?
            .results
            .assess(from_second, self.has_no_old_server())?;
        Some((
            assessment,
            format!("{} has failed through the real site: {fault}", self.new_version()),
        ))
    }

    /// Whether the log shows traffic before this rollout, but this leader has counted none before
    /// the second `from_second`.
    fn is_missing_baseline(self, from_second: Second) -> bool {
        let first_counted_second = self
            .reports
            .requests(self.name)
            .and_then(|history| Some(history.series(0, |_, _| true).pop_first()?.0));
        self.rollout
            .observations
            .error_record
            .is_some_and(|record| record.before_rollout.total() >= ACTIVE_SITE_REQUESTS_MIN)
            && first_counted_second.is_none_or(|it| it + 2 >= from_second)
    }

    /// Whether a visit in this rollout has found a legitimate reason for more redirects.
    pub(super) fn redirects_are_intended(self) -> bool {
        let mut services = self.group.present_members().filter_map(|it| self.service(it));
        self.rollout.observations.are_redirects_intended
            || services.any(|service| service.visit.redirects_since == Some(self.rollout.id))
    }

    /// Returns the verdict on a release that fails clearly more requests, or has been suspect for
    /// too long.
    pub(super) fn too_many_errors(self, progress: &mut RolloutProgress) -> Option<RolloutVerdict> {
        let (result, name) = (progress.guard.result, self.name);
        if progress.guard.previous.is_no_way_back() {
            if result.certainty() >= Certainty::Suspect {
                progress.guard.previous.tolerated_fault = self.describe_failures(progress);
            }
            return None;
        }
        // As long as the rollout waits anyway, further requests may settle a suspicion.
        let is_expired = progress.guard.hold_status == HoldStatus::Expired
            && self.rollout.may_start()
            && self.soak_left(progress).is_none_or(|it| it.is_zero())
            && self.watch_left(progress).is_none();
        // Without concurrent traffic on old servers, a bad release cannot be told from an outage
        // that began at the same time. Blue-green rollouts and a single server with two slots never
        // have such traffic for long enough. They need no proof, because their rollback costs no
        // request.
        let has_slots =
            |node| self.group.members.get(&node).is_some_and(|it| it.ports.side_by_side.is_some());
        let is_sole_server_with_slots = self.group.counted_members().count() == 1
            && self.group.counted_members().all(has_slots);
        let needs_no_proof = is_sole_server_with_slots
            || self.rollout.has_switched()
            || !self.group.policy.watch_period.is_zero();
        // A single failing route can wait for the comparison with a control server.
        let route_assessment =
            if self.can_have_control() { StreakAssessment::default() } else { result.worst_route };
        let is_worse = ComparisonResult { worst_route: route_assessment, ..result }.certainty()
            == Certainty::Worse;
        let needs_no_proof = needs_no_proof
            || (self.may_roll_back_unproven() && (is_expired || !self.can_have_control()));
        if result.is_proven(is_expired) || (needs_no_proof && (is_worse || is_expired)) {
            let retry_hint =
                if self.rollout.is_settings_only() { "repeat the change" } else { "deploy" };
            return Some(self.roll_back_or_pause(format!(
                "{}\nFor the cause, on a server that had {}: {}. If these answers are meant, name them in `intended` under [ready], or {retry_hint} with --no-error-guard",
                self.describe_failures(progress)?,
                self.new_version(),
                self.log_hint()
            )));
        }
        let message = is_expired.then(|| self.describe_failures(progress))??;
        let reason = explain(message)
            .suggest(". To go back: ", Fix::roll_back(name))
            .suggest(". If the release is not the cause: ", Fix::resume(name));
        Some(HoldReason::Other.pause(reason))
    }

    /// Returns how much longer a rollout stays open after all its servers are updated.
    pub fn watch_left(self, progress: &RolloutProgress) -> Option<Duration> {
        let all_updated_at = progress.all_updated_at.filter(|_| !self.rollout.promoted)?;
        let policy = &self.group.policy;
        let is_watched =
            self.cluster.is_in_watch_period(self.group) && !mutant::active(Mutant::WatchSkipped);
        let watch_ends_at = is_watched.then(|| all_updated_at.after(policy.watch_period));
        // An instance that was proven beside the old one has had no traffic during that time.
        let expects_users = progress
            .guard
            .record
            .is_some_and(|record| record.before_rollout.total() >= ACTIVE_SITE_REQUESTS_MIN)
            && self.group.members.values().any(|it| it.ports.side_by_side.is_some());
        let trial_ends_at = progress
            .guard
            .traffic_since
            .or(expects_users.then_some(all_updated_at))
            .map(|since| since.after(policy.min_healthy));
        Some(watch_ends_at.max(trial_ends_at)?.since(self.now)).filter(|left| !left.is_zero())
    }
}

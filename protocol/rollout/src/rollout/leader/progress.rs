//! State of a rollout that the leader keeps from one judgment (periodic evaluation) to the next.
//!
//! A permit lets one server be updated. A stage soaks while its updated servers serve for a set
//! time, and its gates are the checks that must pass afterwards.

use core::time::Duration;

use super::pace::Pace;
use super::start_times::StartTimes;
use crate::health::state::SHARED_FAILURE_TIMEOUT;
use crate::rollout::state::{Rollout, SwitchStep};
use baton_base::id::{PermitId, RolloutId, Round};
use baton_base::time::{Instant, earliest};
use baton_guard::judge::Judge;

/// How long the end of a rollout waits for reports that reflect its last step. The leader polls
/// once a second.
const FINAL_REPORTS_TIMEOUT: Duration = Duration::from_secs(3);

/// How long nothing may move before the rollout reports what blocks it.
const PROGRESS_TIMEOUT: Duration = Duration::from_secs(10);

/// Like `PROGRESS_TIMEOUT`, while a server links, syncs or checks the files of the release. On a
/// busy server, 100,000 files take a minute.
const DISK_WORK_TIMEOUT: Duration = Duration::from_secs(300);

/// Minimum interval between two reasons of a blocked rollout, because the text may change with each
/// judgment.
const BLOCKER_REPORT_INTERVAL: Duration = Duration::from_secs(30);

/// How long to wait for the members' first reports. Until then, a missing report does not mean that
/// a server is absent, and reports may be from an earlier attempt.
const FIRST_REPORT_TIMEOUT: Duration = Duration::from_secs(5);

/// Values that change with any progress of a rollout.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct ProgressSnapshot {
    /// Index of the stage. A canary may begin the next one without any permit.
    pub(super) stage: usize,
    pub(super) switch: Option<SwitchStep>,
    /// Permit that was granted last.
    pub(super) newest_permit: Option<PermitId>,
    /// Servers that are not on the release yet.
    pub(super) behind_count: usize,
    /// Share of the release on these servers, in thousandths of one server's copy.
    pub(super) fetched_thousandths: u64,
}

/// In-memory progress of a rollout. A new leader starts without it, and repeats the soak.
#[derive(Debug, Default)]
pub struct RolloutProgress {
    /// Rollout, and how often it was resumed.
    attempt: (RolloutId, u32),
    pub(super) attempt_started_at: Instant,
    /// Stage that is soaking, and since when.
    soaking: Option<(usize, Instant)>,
    /// Round and time from which the results of gates count, since the end of the soak.
    gates_since: Option<(Round, Instant)>,
    /// Latest progress, and since when it is unchanged.
    last_progress: Option<(ProgressSnapshot, Instant)>,
    /// Last time at which a server worked on the files of the release.
    disk_worked_at: Instant,
    blocker_reported_at: Option<Instant>,
    pub(super) start_times: StartTimes,
    pub(super) pace: Pace,
    pub(super) judge: Judge,
    /// Time at which all servers ran the release.
    pub(super) all_updated_at: Option<Instant>,
    /// Time since which a verdict against the release waits, because the failure may be shared.
    verdict_deferred_since: Option<Instant>,
    /// Time since which the rollout could end, except that reports are missing.
    awaits_reports_since: Option<Instant>,
    next_wake_at: Option<Instant>,
}

impl RolloutProgress {
    /// Returns when time alone may change the judgment.
    pub fn poll_timeout(&self, now: Instant) -> Option<Instant> {
        self.next_wake_at.filter(|due| *due > now)
    }

    pub(super) fn start(&mut self, now: Instant, rollout: &Rollout) {
        let attempt = (rollout.id, rollout.resume_count);
        if self.attempt != attempt {
            *self = Self { attempt, attempt_started_at: now, ..Self::default() };
        }
        self.next_wake_at = None;
    }

    fn wake_at(&mut self, at: Instant) {
        self.next_wake_at = earliest(self.next_wake_at, Some(at));
    }

    /// Whether the members may not have reported yet in this attempt.
    pub(super) fn awaits_first_reports(&mut self, now: Instant) -> bool {
        let until = self.attempt_started_at.after(FIRST_REPORT_TIMEOUT);
        if now < until {
            self.wake_at(until);
        }
        now < until
    }

    /// Whether a verdict has waited for long enough to see that a failure is not shared.
    pub(super) fn has_deferred_long_enough(&mut self, now: Instant) -> bool {
        now.since(*self.verdict_deferred_since.get_or_insert(now)) >= SHARED_FAILURE_TIMEOUT
    }

    /// Whether the end of the rollout still waits for missing reports.
    pub(super) fn awaits_final_reports(&mut self, now: Instant) -> bool {
        now.since(*self.awaits_reports_since.get_or_insert(now)) < FINAL_REPORTS_TIMEOUT
    }

    /// Whether `stage` has soaked for `soak` by now.
    pub(super) fn has_soaked(&mut self, now: Instant, stage: usize, soak: Duration) -> bool {
        let since = match self.soaking {
            Some((soaking_stage, since)) if soaking_stage == stage => since,
            _ => {
                self.gates_since = None;
                now
            }
        };
        self.soaking = Some((stage, since));
        self.wake_at(since.after(soak));
        now >= since.after(soak)
    }

    pub(super) fn soaks_since(&self, stage: usize) -> Option<Instant> {
        self.soaking.filter(|(soaking_stage, _)| *soaking_stage == stage).map(|(_, since)| since)
    }

    pub(super) fn stop_soaking(&mut self) {
        self.soaking = None;
    }

    /// Returns the first round whose results count for this stage's gates, and the time since the
    /// end of the soak. The first call after the soak stores `next_round` as that round. A wake-up
    /// is scheduled for `timeout` after the soak.
    pub(super) fn gates_since(
        &mut self,
        now: Instant,
        next_round: Round,
        timeout: Duration,
    ) -> (Round, Duration) {
        let (round, since) = *self.gates_since.get_or_insert((next_round, now));
        self.wake_at(since.after(timeout));
        (round, now.since(since))
    }

    /// Records the progress, and returns whether the rollout has moved since the last call.
    pub(super) fn record_progress(&mut self, now: Instant, snapshot: ProgressSnapshot) -> bool {
        let unchanged_progress = self.last_progress.filter(|(last, _)| *last == snapshot);
        let has_progressed = unchanged_progress.is_none() && self.last_progress.is_some();
        if unchanged_progress.is_none() {
            self.last_progress = Some((snapshot, now));
        }
        has_progressed
    }

    /// Restarts the wait for progress, because nothing is wrong.
    pub(super) fn reset_progress_timer(&mut self, now: Instant) {
        self.last_progress = self.last_progress.map(|(snapshot, _)| (snapshot, now));
    }

    /// Whether nothing has moved for long.
    pub(super) fn is_stuck(&mut self, now: Instant) -> bool {
        let since = self.last_progress.map_or(now, |(_, since)| since);
        // The step after the disk work gets the usual timeout too.
        let stuck_at = since
            .max(self.disk_worked_at)
            .after(PROGRESS_TIMEOUT)
            .min(since.after(DISK_WORK_TIMEOUT));
        self.wake_at(stuck_at);
        now >= stuck_at
    }

    /// Records that a server works on the files of the release, which shows no other progress.
    pub(super) fn record_disk_work(&mut self, now: Instant) {
        self.disk_worked_at = now;
    }

    /// Whether a blocker may be reported now. `is_blocked` means that the rollout already reports
    /// one.
    pub(super) fn may_report_blocker(&mut self, now: Instant, is_blocked: bool) -> bool {
        let not_before = self
            .blocker_reported_at
            .map(|at| at.after(BLOCKER_REPORT_INTERVAL))
            .filter(|_| is_blocked);
        let may_report = not_before.is_none_or(|at| now >= at);
        if may_report {
            self.blocker_reported_at = Some(now);
        } else if let Some(at) = not_before {
            self.wake_at(at);
        }
        may_report
    }
}

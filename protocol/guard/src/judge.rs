//! Weighs the observations of one attempt of a rollout, and gives the verdict (rule Error guard of
//! `docs/safety.md`).

use core::time::Duration;

use baton_base::mutant::{self, Mutant};
use baton_base::time::Instant;

use crate::Deployment;
use crate::processes::ProcessWatch;
use crate::record::{ErrorRecord, GuardResult};
use crate::requests::baseline::baseline_requests;
use crate::requests::comparison::ReleaseComparison;
use crate::requests::history::{RequestHistory, second};
use crate::requests::hold::HoldTimers;
use crate::requests::previous_release::BaselineHealth;
use crate::requests::sequential_test::Certainty;
use crate::suspicion::{Analysis, Suspicion};
use crate::trial::{Stakes, Trial};
use crate::verdict::{Blame, Evidence, Need, Verdict};

/// Interval between two checks of a suspect release. It is short because users get errors in the
/// meantime.
const SUSPECT_CHECK_INTERVAL: Duration = Duration::from_millis(200);

/// A site with at least this many requests in the minutes before a rollout is expected to get more
/// in the next seconds.
const ACTIVE_SITE_REQUESTS_MIN: u64 = 10;

/// How long a new leader counts requests before a rollout continues. It has not seen the requests
/// that may have made the previous leader wait, and slow responses count only after 20 s.
pub const CATCH_UP_DURATION: Duration = Duration::from_secs(30);

#[derive(Debug, Default)]
pub struct Judge {
    processes: ProcessWatch,
    checked_at: Option<Instant>,
    analysis: Analysis,
    hold: HoldTimers,
    awaits_control: bool,
    /// A leader that has taken over the rollout only counts requests until this time.
    catches_up_until: Option<Instant>,
    pub record: Option<ErrorRecord>,
    pub baseline: BaselineHealth,
    /// When the candidate was first seen to have traffic.
    pub traffic_since: Option<Instant>,
}

impl Judge {
    /// Returns whether the comparison starts over, because a control server has got ready.
    pub fn observe(&mut self, trial: &Trial<'_>) -> bool {
        let Trial { now, requests, .. } = *trial;
        self.processes.observe(now, &trial.processes);
        let Some(baseline) = trial.baseline else {
            *self = Self { processes: core::mem::take(&mut self.processes), ..Self::default() };
            return false;
        };
        let is_control_ready =
            core::mem::replace(&mut self.awaits_control, requests.awaits_control)
                && !requests.awaits_control;
        // The timers are lost in a pause and in an election.
        let starts_over =
            is_control_ready || (self.checked_at.is_none() && requests.has_had_control);
        let is_due = self.checked_at.is_none_or(|at| {
            second(at) != second(now)
                || (self.need().is_some() && now.since(at) >= SUSPECT_CHECK_INTERVAL)
        });
        if starts_over {
            self.hold = HoldTimers::with_control(second(now));
        }
        if is_due || starts_over || trial.suspicions.iter().any(|it| self.analysis.is_news(it)) {
            self.check_requests(trial, baseline);
        }
        starts_over
    }

    pub fn verdict(&self, trial: &Trial<'_>, stakes: Stakes) -> Verdict {
        let process_failure = || Some((Blame::Candidate, self.processes.failure(trial)?));
        match trial
            .failure
            .clone()
            .or_else(process_failure)
            .or_else(|| self.request_failure(stakes))
        {
            Some((blame, evidence)) => Verdict::Fail(blame, evidence),
            None => self.need().map_or(Verdict::Pass, Verdict::Wait),
        }
    }

    /// Returns what a candidate that has not failed must wait for.
    pub fn need(&self) -> Option<Need> {
        let holds = self.hold.holds(&self.analysis) || self.catches_up_until.is_some();
        if !holds || self.baseline.is_no_way_back() || mutant::active(Mutant::SuspicionIgnored) {
            return None;
        }
        Some(match self.analysis.worst().cloned() {
            Some(suspicion) if self.hold.needs_control(&self.analysis) => {
                Need::ControlServer(suspicion)
            }
            Some(suspicion) => Need::Requests(suspicion),
            None if self.catches_up_until.is_some() => Need::CatchUp,
            None if self.analysis.has_stalled_requests => Need::Answers,
            None => Need::Comparison,
        })
    }

    /// Whether the rollout must not end yet, because a fault of a process may soon count.
    pub fn has_open_fault(&self) -> bool {
        self.processes.has_open_fault()
    }

    /// Whether the site is busy enough to get requests in the next seconds.
    pub fn expects_requests(&self) -> bool {
        is_busy(self.record)
    }

    /// Returns the fault that was tolerated because the baseline is broken. It is recorded, so that
    /// a resumed rollout is not judged again.
    pub fn settle_tolerated_fault(&mut self) -> Option<Evidence> {
        let fault = self.baseline.tolerated_fault.clone()?;
        self.record.iter_mut().for_each(|record| record.result = GuardResult::Failed);
        Some(fault)
    }

    fn request_failure(&self, stakes: Stakes) -> Option<(Blame, Evidence)> {
        let worst = self.analysis.worst().filter(|_| !self.baseline.is_no_way_back())?;
        let is_expired = self.hold.is_expired(&self.analysis) && !stakes.has_time;
        // A streak can wait for the comparison with a control server.
        let is_worse = |it: &Suspicion| {
            it.certainty == Certainty::Worse && !(it.is_streak() && stakes.can_have_control)
        };
        // Without concurrent traffic on the baseline, a bad candidate cannot be told from an outage
        // that began at the same time.
        let needs_no_proof = stakes.is_rollback_free
            || (stakes.may_roll_back_unproven && (is_expired || !stakes.can_have_control));
        let decides = |it: &Suspicion| {
            it.is_proven(is_expired) || (needs_no_proof && (is_expired || is_worse(it)))
        };
        let blame = match self.analysis.suspicions.iter().any(decides) {
            true => Blame::Candidate,
            false => is_expired.then_some(Blame::Unclear)?,
        };
        Some((blame, worst.evidence.clone()))
    }

    fn check_requests(&mut self, trial: &Trial<'_>, baseline: Deployment) {
        let Trial { now, candidate, requests, .. } = *trial;
        let no_history = RequestHistory::default();
        let history = requests.history.unwrap_or(&no_history);
        if self.checked_at.replace(now).is_none() && is_busy(requests.record) {
            let first_counted = history.series(0, |_, _| true).into_keys().next();
            if first_counted.is_none_or(|it| it + 2 >= second(trial.started_at)) {
                self.catches_up_until = Some(now.after(CATCH_UP_DURATION));
            }
        }
        self.catches_up_until.take_if(|until| now >= *until);
        let mut record = self.record.or(requests.record).unwrap_or_default();
        if record.result == GuardResult::Uncounted {
            record.before_rollout = baseline_requests(&history.series(0, |_, it| it == baseline));
        }
        if !mutant::active(Mutant::ErrorsIgnored) {
            let comparison = ReleaseComparison {
                history,
                candidate,
                previous: baseline,
                requests_before: record.before_rollout,
                from_second: requests.from_second,
                redirects_are_intended: requests.redirects_are_intended,
            };
            self.analysis = find(trial, comparison);
            self.baseline.observe(trial, comparison, &mut self.analysis);
        }
        // A new leader counts from zero. The recorded numbers say more until it has seen more
        // requests than the previous leader.
        let timeline = &history.timeline;
        if timeline.rollout == Some(trial.rollout)
            && (history.has_routes() || !requests.awaits_visit)
            && timeline.total(candidate).total() > record.release.total()
        {
            (record.release, record.previous_release) =
                (timeline.total(candidate), timeline.total(baseline));
            self.traffic_since.get_or_insert(now);
        }
        self.hold.update(second(now), &self.analysis);
        let has_enough_requests = self.analysis.has_enough_requests;
        let has_failed =
            self.analysis.certainty() == Certainty::Worse || self.hold.is_expired(&self.analysis);
        record.result = match record.result {
            _ if self.baseline.is_no_way_back() && has_enough_requests => GuardResult::Passed,
            _ if self.baseline.is_no_way_back() => GuardResult::TooFewRequests,
            _ if has_failed => GuardResult::Failed,
            GuardResult::Uncounted if !history.is_counted() => GuardResult::Uncounted,
            GuardResult::Passed => GuardResult::Passed,
            _ if has_enough_requests => GuardResult::Passed,
            _ => GuardResult::TooFewRequests,
        };
        self.record = Some(record);
    }
}

fn is_busy(record: Option<ErrorRecord>) -> bool {
    record.is_some_and(|it| it.before_rollout.total() >= ACTIVE_SITE_REQUESTS_MIN)
}

/// Collects the suspicions of all sources. A machine that dies fails its last requests, and gets
/// none that could clear its deployment, so unreachable servers raise no suspicion.
fn find(trial: &Trial<'_>, comparison: ReleaseComparison<'_>) -> Analysis {
    let servers = &trial.processes.servers;
    let is_reachable = |node| servers.iter().any(|it| it.node == node && it.is_reachable);
    let mut analysis = comparison.analyze();
    if analysis.certainty() == Certainty::Suspect && !servers.iter().all(|it| it.is_reachable) {
        let history =
            &comparison.history.filtered(|node, it| it != trial.candidate || is_reachable(node));
        analysis = ReleaseComparison { history, ..comparison }.analyze();
    }
    let route =
        comparison.worst_route(second(trial.now)).filter(|it| is_reachable(it.last_failure.1));
    analysis
        .suspicions
        .extend(route.map(Suspicion::from).into_iter().chain(trial.suspicions.clone()));
    analysis
}

//! Error guard: a release that fails clearly more requests than the previous one goes no further (rule Error guard of
//! `docs/safety.md`).

use core::time::Duration;

use super::{RolloutEvaluation, RolloutProgress};
use crate::agent::requests::RequestCount;
use crate::coordinator::errors::comparison::{Compared, Comparison};
use crate::coordinator::errors::history::{RequestHistory, Second, second};
use crate::coordinator::errors::hold::{Hold, Stance};
use crate::coordinator::errors::statistics::Certainty;
use crate::coordinator::errors::usual::usual;
use crate::coordinator::routes::judgment::Case;
use crate::fleet::command::Verdict;
use crate::fleet::findings::{ErrorRecord, GuardResult};
use crate::fleet::rollout::HoldReason;
use baton_base::id::ReleaseId;
use baton_base::level::Level;
use baton_base::mutant::{self, Mutant};
use baton_base::time::Instant;

/// Pause between two looks at a release that is suspect. Its users get errors meanwhile.
const SUSPECT_LOOK_EVERY: Duration = Duration::from_millis(200);

/// Requests in the minutes before a rollout from which a site is expected to have more in the next seconds.
const USED_FROM: u64 = 10;

/// Time for which a new leader counts before a rollout goes on. It lacks the requests that may have made its predecessor wait, and
/// slow answers count only after 20 s.
pub(super) const CATCHES_UP_FOR: Duration = Duration::from_secs(30);

/// State of the guard in one attempt of a rollout.
#[derive(Debug, Default)]
pub(super) struct ErrorGuard {
    looked_at: Option<Instant>,
    pub(super) compared: Compared,
    /// Words for the worst single route, or for the real site.
    pub(super) single_finding: Option<String>,
    /// Whether a control server was on its way at the last look.
    awaits_control: bool,
    pub(super) record: Option<ErrorRecord>,
    hold: Hold,
    stance: Stance,
    /// Time at which the release was first seen to have users.
    used_since: Option<Instant>,
    /// Time until which a leader that has taken the rollout over only counts.
    pub(super) catches_up_until: Option<Instant>,
}

impl ErrorGuard {
    pub(super) fn needs_control(&self, now: Instant) -> bool {
        self.hold.needs_control(second(now), self.compared)
    }

    /// Whether no further server may get the release yet, because its requests look worse.
    pub(super) fn holds(&self) -> bool {
        (self.stance != Stance::GoesOn || self.catches_up_until.is_some())
            && !mutant::active(Mutant::SuspicionIgnored)
    }
}

impl RolloutEvaluation<'_> {
    /// Returns the release with which the guard compares, if it judges this rollout.
    pub(in crate::coordinator) fn guarded_against(self) -> Option<ReleaseId> {
        let is_on = self.fleet.level() >= Level::FOURTH
            && !self.group.policy.error_guard_off
            && !self.rollout.skips_guard;
        self.rollout.previous.filter(|_| is_on && !self.group.is_going_back())
    }

    /// Compares the requests of both releases, once a second, and more often while the new one is suspect.
    pub(super) fn compare_requests(self, progress: &mut RolloutProgress) {
        let Self { now, group, rollout, .. } = self;
        let (from, guard) = (second(progress.since), &mut progress.guard);
        let Some(previous) = self.guarded_against() else {
            return *guard = ErrorGuard::default();
        };
        let is_new_second = guard.looked_at.is_none_or(|at| second(at) != second(now));
        let is_urgent =
            guard.holds() && guard.looked_at.is_some_and(|at| now.since(at) >= SUSPECT_LOOK_EVERY);
        let of_pages = self.evidence.doubts(self.name).and_then(|it| it.shared_at);
        let shared_at = self.evidence.outage(self.name).and_then(|it| it.shared_at).max(of_pages);
        let recovered = shared_at.map_or(0, |at| second(at) + 2);
        let site = self.site_case(from.max(recovered));
        let has_control =
            core::mem::replace(&mut guard.awaits_control, self.control_permit().is_some())
                && !guard.awaits_control;
        // After a pause or an election, the comparison begins anew.
        if has_control || (guard.looked_at.is_none() && rollout.controls > 0) {
            (guard.hold, progress.arrived_at) = (Hold::with_control(second(now)), None);
        }
        let is_news =
            has_control || site.as_ref().is_some_and(|(case, _)| *case > guard.compared.single);
        if !is_new_second && !is_urgent && !is_news {
            return;
        }
        if guard.looked_at.replace(now).is_none() && self.lacks_earlier_requests(from) {
            guard.catches_up_until = Some(now.after(CATCHES_UP_FOR));
        }
        guard.catches_up_until.take_if(|until| now >= *until);
        let none = RequestCount::default();
        let empty = ErrorRecord {
            before: none,
            previous: none,
            release: none,
            result: GuardResult::Uncounted,
        };
        let record = guard.record.get_or_insert(rollout.findings.errors.unwrap_or(empty));
        let uncounted = RequestHistory::default();
        let history = self.evidence.requests(self.name).unwrap_or(&uncounted);
        if record.result == GuardResult::Uncounted {
            record.before = usual(&history.series(0, |_, it| it == previous));
        }
        if !mutant::active(Mutant::ErrorsIgnored) {
            let comparison = Comparison {
                history,
                release: rollout.counted_as(),
                previous,
                before: record.before,
                from: from.max(recovered),
                redirects_are_meant: self.redirects_are_meant(),
            };
            guard.compared = comparison.run();
            // A machine that dies fails its last requests, and gets no further ones that could clear its release.
            let is_heard = |node| self.service(node).is_some();
            if guard.compared.certainty() == Certainty::Suspect
                && !group.members.keys().copied().all(is_heard)
            {
                let history = &history.only(|node, it| it != comparison.release || is_heard(node));
                guard.compared = Comparison { history, ..comparison }.run();
            }
            let route = comparison.by_routes(second(now)).filter(|broken| is_heard(broken.last.1));
            let route = route.map(|broken| {
                (
                    broken.case,
                    broken.in_words(&self.new_version(), Some(&self.fleet.version_of(previous))),
                )
            });
            let (case, finding) = route.max(site).unzip();
            (guard.compared.single, guard.single_finding) = (case.unwrap_or_default(), finding);
        }
        let (timeline, certainty) = (&history.timeline, guard.compared.certainty());
        // A new leader counts anew. Until it has seen more requests than the last one, the earlier numbers say more.
        if timeline.rollout == Some(rollout.id)
            && (history.has_routes() || !self.awaits_real_site())
            && timeline.total(rollout.counted_as()).total() > record.release.total()
        {
            (record.release, record.previous) =
                (timeline.total(rollout.counted_as()), timeline.total(previous));
            guard.used_since.get_or_insert(now);
        }
        guard.stance = guard.hold.follow(second(now), guard.compared);
        record.result = match certainty {
            Certainty::Worse => GuardResult::Failed,
            _ if guard.stance == Stance::Expired => GuardResult::Failed,
            _ if !history.is_counted() && record.result == GuardResult::Uncounted => {
                GuardResult::Uncounted
            }
            _ if guard.compared.is_enough || record.result == GuardResult::Passed => {
                GuardResult::Passed
            }
            _ => GuardResult::TooFewRequests,
        };
    }

    /// Returns the weight of the failed visits of the real site from the second `from` on, with words for them.
    fn site_case(self, from: Second) -> Option<(Case, String)> {
        let (case, fault) =
            self.evidence.site_trial(self.name)?.results.case(from, self.lacks_old_server())?;
        Some((case, format!("{} has failed through the real site: {fault}", self.new_version())))
    }

    /// Whether the log knows of users before this rollout, and this leader has counted none before the second `from`.
    fn lacks_earlier_requests(self, from: Second) -> bool {
        let first = self
            .evidence
            .requests(self.name)
            .and_then(|it| Some(it.series(0, |_, _| true).pop_first()?.0));
        self.rollout.findings.errors.is_some_and(|it| it.before.total() >= USED_FROM)
            && first.is_none_or(|it| it + 2 >= from)
    }

    /// Whether a visit in this rollout has seen a reason for more redirects.
    pub(super) fn redirects_are_meant(self) -> bool {
        let mut services = self.group.present().filter_map(|it| self.service(it));
        self.rollout.findings.redirects_are_meant
            || services.any(|it| it.visit.redirects_since == Some(self.rollout.id))
    }

    /// Returns the verdict on a release that fails clearly more requests, or has been suspect for too long.
    pub(super) fn too_many_errors(self, progress: &RolloutProgress) -> Option<Verdict> {
        let (compared, name) = (progress.guard.compared, self.name);
        // As long as the rollout waits anyway, further requests may settle a suspicion.
        let is_expired = progress.guard.stance == Stance::Expired
            && self.rollout.may_start()
            && self.soak_left(progress).is_none_or(|it| it.is_zero())
            && self.watch_left(progress).is_none();
        // Without old servers beside it, the release cannot be told from an outage that has begun at the same time. Blue-green and one
        // server with two slots have none for long enough, and their way back costs no request.
        let has_slots =
            |node| self.group.members.get(&node).is_some_and(|it| it.ports.side_by_side.is_some());
        let is_sole = self.group.counted().count() == 1 && self.group.counted().all(has_slots);
        let needs_no_proof =
            is_sole || self.rollout.has_switched() || !self.group.policy.watch.is_zero();
        // One route can wait for its comparison.
        let single = if self.can_have_control() { Case::default() } else { compared.single };
        let is_worse = Compared { single, ..compared }.certainty() == Certainty::Worse;
        let needs_no_proof =
            needs_no_proof || (self.must_not_pause() && (is_expired || !self.can_have_control()));
        if compared.is_proven(is_expired) || (needs_no_proof && (is_worse || is_expired)) {
            let repeat = if self.rollout.is_of_settings() { "repeat the change" } else { "deploy" };
            return Some(self.turn_back(format!(
                "{}\nFor the cause, on a server that had {}: {}. If these answers are meant, name them in `intended` under [ready], or {repeat} with --no-error-guard",
                self.finding(progress)?,
                self.new_version(),
                self.log()
            )));
        }
        let finding = is_expired.then(|| self.finding(progress))??;
        let reason = format!(
            "{finding}. To go back: baton rollback -g {name}. If the release is not the cause: baton rollout resume -g {name}"
        );
        Some(HoldReason::Other.pause(reason))
    }

    /// Returns for how much longer a rollout stays open whose servers have all arrived.
    pub fn watch_left(self, progress: &RolloutProgress) -> Option<Duration> {
        let arrived = progress.arrived_at.filter(|_| !self.rollout.promoted)?;
        let policy = &self.group.policy;
        let is_watched =
            self.fleet.is_under_watch(self.group) && !mutant::active(Mutant::WatchSkipped);
        let watch = is_watched.then(|| arrived.after(policy.watch));
        // An instance that was proven beside the old one has had no users in that time.
        let expects_users = progress.guard.record.is_some_and(|it| it.before.total() >= USED_FROM)
            && self.group.members.values().any(|it| it.ports.side_by_side.is_some());
        let trial = progress
            .guard
            .used_since
            .or(expects_users.then_some(arrived))
            .map(|since| since.after(policy.min_healthy));
        Some(watch.max(trial)?.since(self.now)).filter(|left| !left.is_zero())
    }
}

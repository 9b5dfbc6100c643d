//! Error guard: a release that fails clearly more requests than the previous one goes no further (rule Error guard of
//! `docs/safety.md`).

use core::time::Duration;

use super::{RolloutEvaluation, RolloutProgress};
use crate::agent::requests::RequestCount;
use crate::coordinator::errors::comparison::{Compared, Comparison};
use crate::coordinator::errors::history::{Second, second};
use crate::coordinator::errors::hold::{Hold, SUSPICION_LASTS_FOR, Stance};
use crate::coordinator::errors::statistics::Certainty;
use crate::coordinator::errors::usual::usual;
use crate::fleet::command::Verdict;
use crate::fleet::findings::{ErrorRecord, GuardResult};
use crate::fleet::rollout::HoldReason;
use crate::level::Level;
use crate::mutant::{self, Mutant};
use crate::time::Instant;

/// Pause between two looks at a release that is suspect. Its users get errors meanwhile.
const SUSPECT_LOOK_EVERY: Duration = Duration::from_millis(200);

/// Requests in the minutes before a rollout from which a site is expected to have more in the next seconds.
const USED_FROM: u64 = 10;

/// Time for which a new leader counts before a rollout goes on. It lacks the requests that may have made its predecessor wait, and
/// slow answers count only after 20 s.
const CATCHES_UP_FOR: Duration = Duration::from_secs(30);

/// State of the guard in one attempt of a rollout.
#[derive(Debug, Default)]
pub(super) struct ErrorGuard {
    looked_at: Option<Instant>,
    compared: Compared,
    pub(super) record: Option<ErrorRecord>,
    hold: Hold,
    stance: Stance,
    /// Time at which the release was first seen to have users.
    used_since: Option<Instant>,
    /// Time until which a leader that has taken the rollout over only counts.
    catches_up_until: Option<Instant>,
}

impl ErrorGuard {
    /// Whether no further server may get the release yet, because its requests look worse.
    pub(super) fn holds(&self) -> bool {
        (self.stance != Stance::GoesOn || self.catches_up_until.is_some())
            && !mutant::active(Mutant::SuspicionIgnored)
    }
}

impl RolloutEvaluation<'_> {
    /// Compares the requests of both releases, once a second, and more often while the new one is suspect.
    pub(super) fn compare_requests(self, progress: &mut RolloutProgress) {
        let Self { now, group, rollout, .. } = self;
        let (from, guard) = (second(progress.since), &mut progress.guard);
        let is_on = self.fleet.level() >= Level::FOURTH
            && !group.policy.error_guard_off
            && !rollout.skips_guard;
        let Some(previous) = rollout.previous.filter(|_| is_on && !group.is_going_back()) else {
            return *guard = ErrorGuard::default();
        };
        let is_new_second = guard.looked_at.is_none_or(|at| second(at) != second(now));
        let is_urgent =
            guard.holds() && guard.looked_at.is_some_and(|at| now.since(at) >= SUSPECT_LOOK_EVERY);
        if !is_new_second && !is_urgent {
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
        let Some(history) = self.evidence.requests(self.name) else {
            return guard.stance = Stance::GoesOn;
        };
        if record.result == GuardResult::Uncounted {
            record.before = usual(&history.series(0, |_, it| it == previous));
        }
        let of_pages = self.evidence.doubts(self.name).and_then(|it| it.shared_at);
        let shared_at = self.evidence.outage(self.name).and_then(|it| it.shared_at).max(of_pages);
        let recovered = shared_at.map_or(0, |at| second(at) + 2);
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
        }
        let (timeline, certainty) = (&history.timeline, guard.compared.certainty());
        // A new leader counts anew. Until it has seen more requests than the last one, the earlier numbers say more.
        if timeline.rollout == Some(rollout.id)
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
            _ if guard.compared.is_enough || record.result == GuardResult::Passed => {
                GuardResult::Passed
            }
            _ => GuardResult::TooFewRequests,
        };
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
        let is_worse = compared.certainty() == Certainty::Worse;
        if compared.is_proven(is_expired) || (needs_no_proof && (is_worse || is_expired)) {
            let repeat = if self.rollout.is_of_settings() { "repeat the change" } else { "deploy" };
            return Some(self.turn_back(format!(
                "{}\nFor the cause, on a server that had {}: {}. If these answers are intended, {repeat} with --no-error-guard",
                self.finding(compared)?,
                self.new_version(),
                self.log()
            )));
        }
        let finding = is_expired.then(|| self.finding(compared))??;
        let reason = format!(
            "{finding}. To go back: baton rollback -g {name}. If the release is not the cause: baton rollout resume -g {name}"
        );
        Some(HoldReason::Other.pause(reason))
    }

    /// Says why the rollout waits for more requests, if it does.
    pub fn suspicion(self, progress: &RolloutProgress) -> Option<String> {
        let compared = progress.guard.compared;
        let is_held = progress.guard.holds() && self.rollout.may_start() && !self.rollout.is_back();
        is_held.then(|| match compared.certainty() {
            Certainty::Alike if progress.guard.catches_up_until.is_some() => {
                Some(format!("a new leader first counts them for {CATCHES_UP_FOR:?}"))
            }
            Certainty::Alike => Some(format!("more connections to {} stay open than requests end", self.new_version())),
            Certainty::Doubtful => self.finding(compared),
            Certainty::Suspect | Certainty::Worse => Some(format!(
                "{}. baton decides within {SUSPICION_LASTS_FOR} s. To go back now: baton rollback -g {}",
                self.finding(compared)?,
                self.name
            )),
        })?
    }

    fn new_version(self) -> String {
        let version = self.fleet.version_of(self.rollout.release);
        if self.rollout.is_of_settings() {
            format!("{version} with the new settings")
        } else {
            version
        }
    }

    /// Describes the requests that speak against the release.
    fn finding(self, Compared { beside, alone, symptom, .. }: Compared) -> Option<String> {
        let (new, old) = (self.new_version(), self.fleet.version_of(self.rollout.previous?));
        let counts = match beside.certainty >= alone.certainty {
            true => format!("{} requests, while {old} has failed {}", beside.tried, beside.measure),
            false => {
                format!("{} requests, and {old} had failed {} before", alone.tried, alone.measure)
            }
        };
        let symptom = symptom.map(|it| format!(", counting {}", it.in_words())).unwrap_or_default();
        let group = (self.name, self.group);
        let paths =
            self.evidence.failing_paths(self.now, self.fleet, group, Some(self.rollout.release));
        Some(format!("{new} has failed {counts}{symptom}{paths}"))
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

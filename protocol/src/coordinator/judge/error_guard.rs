//! Error guard: a release that fails clearly more requests than the previous one goes no further (rule Error guard of
//! `docs/safety.md`).

use core::time::Duration;

use super::{RolloutEvaluation, RolloutProgress};
use crate::agent::requests::RequestCount;
use crate::coordinator::errors::comparison::{Compared, Comparison};
use crate::coordinator::errors::history::second;
use crate::coordinator::errors::statistics::Certainty;
use crate::fleet::command::Verdict;
use crate::fleet::findings::{ErrorRecord, GuardResult};
use crate::level::Level;
use crate::mutant::{self, Mutant};
use crate::time::Instant;

/// Seconds for which a suspicion holds up the rollout. A release that is not clearly worse by then goes on.
const HOLD_SECONDS_MAX: u32 = 30;

/// Pause between two looks at a release that is suspect. Its users get errors meanwhile.
const SUSPECT_LOOK_EVERY: Duration = Duration::from_millis(200);

/// State of the guard in one attempt of a rollout.
#[derive(Debug, Default)]
pub(super) struct ErrorGuard {
    looked_at: Option<Instant>,
    compared: Compared,
    pub(super) record: Option<ErrorRecord>,
    /// Seconds for which the release has been suspect without a break.
    suspect_for: u32,
    /// Time at which the release was first seen to have users.
    used_since: Option<Instant>,
}

impl ErrorGuard {
    /// Whether no further server may get the release yet, because its requests look worse.
    pub(super) fn holds(&self) -> bool {
        (1..=HOLD_SECONDS_MAX).contains(&self.suspect_for)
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
        guard.looked_at = Some(now);
        let none = RequestCount::default();
        let empty = ErrorRecord {
            before: none,
            previous: none,
            release: none,
            result: GuardResult::Uncounted,
        };
        let record = guard.record.get_or_insert(rollout.findings.errors.unwrap_or(empty));
        let Some(history) = self.evidence.requests(self.name) else { return guard.suspect_for = 0 };
        if record.result == GuardResult::Uncounted {
            record.before = history
                .totals(0)
                .filter(|((_, it), _)| *it == previous)
                .map(|(_, count)| count)
                .sum();
        }
        let of_pages = self.evidence.doubts(self.name).and_then(|it| it.shared_at);
        let shared_at = self.evidence.outage(self.name).and_then(|it| it.shared_at).max(of_pages);
        let recovered = shared_at.map_or(0, |at| second(at) + 2);
        if !mutant::active(Mutant::ErrorsIgnored) {
            guard.compared = Comparison {
                history,
                release: rollout.counted_as(),
                previous,
                before: record.before,
                from: from.max(recovered),
            }
            .run();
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
        record.result = match certainty {
            Certainty::Worse => GuardResult::Failed,
            _ if guard.compared.is_enough || record.result == GuardResult::Passed => {
                GuardResult::Passed
            }
            _ => GuardResult::TooFewRequests,
        };
        guard.suspect_for = if certainty == Certainty::Alike {
            0
        } else {
            guard.suspect_for.saturating_add(is_new_second.into())
        };
    }

    /// Returns the verdict on a release that fails clearly more requests.
    pub(super) fn too_many_errors(self, progress: &RolloutProgress) -> Option<Verdict> {
        let Compared { beside, alone, has_vanished, .. } = progress.guard.compared;
        if progress.guard.compared.certainty() < Certainty::Worse {
            return None;
        }
        let (new, old) = (
            self.fleet.version_of(self.rollout.release),
            self.fleet.version_of(self.rollout.previous?),
        );
        let (new, repeat) = match self.rollout.is_of_settings() {
            true => (format!("{new} with the new settings"), "repeat the change"),
            false => (new, "deploy"),
        };
        let is_proven = beside.certainty == Certainty::Worse;
        let finding = match is_proven {
            true => format!(
                "{new} has failed {} requests, while {old} has failed {}",
                beside.tried, beside.measure
            ),
            false => format!(
                "{new} has failed {} requests, and {old} had failed {} before",
                alone.tried, alone.measure
            ),
        };
        let refusals = if has_vanished {
            ", counting answers such as 403 and 404, which most users get"
        } else {
            ""
        };
        let (name, finding) = (self.name, finding + refusals);
        let verdict = self.turn_back(format!(
            "{finding}\nFor the cause, on a server that had {new}: {}. If these answers are intended, {repeat} with --no-error-guard",
 self.log()
        ));
        // Without old servers beside it, the release cannot be told from an outage that has begun at the same time.
        if matches!(verdict, Verdict::Rollback { .. })
            && (is_proven || !self.group.policy.watch.is_zero())
        {
            return Some(verdict);
        }
        let reason = format!(
            "{finding}. To go back: baton rollback -g {name}. If the release is not the cause: baton rollout resume -g {name}"
        );
        Some(Verdict::Pause { reason })
    }

    /// Returns for how much longer a rollout stays open whose servers have all arrived.
    pub fn watch_left(self, progress: &RolloutProgress) -> Option<Duration> {
        let arrived = progress.arrived_at.filter(|_| !self.rollout.promoted)?;
        let policy = &self.group.policy;
        let is_watched =
            self.fleet.is_under_watch(self.group) && !mutant::active(Mutant::WatchSkipped);
        let watch = is_watched.then(|| arrived.after(policy.watch));
        // An instance that was proven beside the old one has had no users in that time.
        let trial = progress.guard.used_since.map(|since| since.after(policy.min_healthy));
        Some(watch.max(trial)?.since(self.now)).filter(|left| !left.is_zero())
    }
}

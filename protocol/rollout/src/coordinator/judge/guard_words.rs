//! Findings of the error guard, for people.

use super::error_guard::CATCHES_UP_FOR;
use super::{RolloutEvaluation, RolloutProgress};
use crate::coordinator::errors::comparison::Compared;
use crate::coordinator::errors::history::second;
use crate::coordinator::errors::hold::SUSPICION_LASTS_FOR;
use crate::coordinator::errors::statistics::Certainty;
use crate::fleet::findings::{Coverage, UNSERVED_MAX};
use baton_base::level::Level;

impl RolloutEvaluation<'_> {
    /// Says why the rollout waits for more requests, if it does.
    pub fn suspicion(self, progress: &RolloutProgress) -> Option<String> {
        let compared = progress.guard.compared;
        let is_held = progress.guard.holds() && self.rollout.may_start() && !self.rollout.is_back();
        is_held.then(|| match compared.certainty() {
            Certainty::Alike if progress.guard.catches_up_until.is_some() => {
                Some(format!("a new leader first counts them for {CATCHES_UP_FOR:?}"))
            }
            Certainty::Alike if compared.lingers => Some(format!("unusually many requests wait for an answer of {}", self.new_version())),
            Certainty::Alike => Some("one server has gone back for a comparison, and does no better so far".to_owned()),
            Certainty::Doubtful => self.finding(progress),
            Certainty::Suspect | Certainty::Worse => Some(format!(
                "{}. baton decides within {SUSPICION_LASTS_FOR} s. To go back now: baton rollback -g {}",
                self.finding(progress)?,
                self.name
            )),
        })?
    }

    pub(super) fn new_version(self) -> String {
        let version = self.fleet.version_of(self.rollout.release);
        if self.rollout.is_of_settings() {
            format!("{version} with the new settings")
        } else {
            version
        }
    }

    /// Describes the requests that speak against the release.
    pub(super) fn finding(self, progress: &RolloutProgress) -> Option<String> {
        let Compared { beside, alone, symptom, single, .. } = progress.guard.compared;
        if single.certainty >= beside.certainty.max(alone.certainty) {
            return progress.guard.single_finding.clone();
        }
        let (new, old) = (self.new_version(), self.fleet.version_of(self.rollout.previous?));
        let counts = match beside.certainty >= alone.certainty {
            true => format!("{} requests, while {old} has failed {}", beside.tried, beside.measure),
            false => {
                format!("{} requests, and {old} had failed {} before", alone.tried, alone.measure)
            }
        };
        let symptom = symptom.map(|it| format!(", counting {}", it.in_words())).unwrap_or_default();
        let paths = self
            .evidence
            .requests(self.name)?
            .routes
            .most_failing(second(self.now), Some(self.rollout.counted_as()));
        Some(format!("{new} has failed {counts}{symptom}{paths}"))
    }

    /// Returns the routes of which the requests so far say nothing.
    pub(super) fn coverage(self, progress: &RolloutProgress) -> Option<Coverage> {
        let history = self
            .evidence
            .requests(self.name)
            .filter(|_| self.fleet.level() >= Level::SIXTH && self.guarded_against().is_some())?;
        if !history.has_routes() {
            return Some(Coverage::NoRoutes);
        }
        let all = history.routes.unserved(self.rollout.counted_as());
        Some(Coverage::Routes {
            unserved: all.iter().take(UNSERVED_MAX).map(ToString::to_string).collect(),
            more: all.len().saturating_sub(UNSERVED_MAX) as u64,
            stalled: history
                .stalls
                .unusual(self.rollout.counted_as(), second(progress.since))
                .unwrap_or_default(),
        })
    }
}

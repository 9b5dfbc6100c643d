//! Describes the results of the error guard for admins.

use super::error_guard::CATCH_UP_DURATION;
use super::{RolloutEvaluation, RolloutProgress};
use crate::cluster::observations::{RouteCoverage, UNSERVED_MAX};
use crate::coordinator::request_errors::comparison::ComparisonResult;
use crate::coordinator::request_errors::history::second;
use crate::coordinator::request_errors::hold::SUSPICION_TIMEOUT;
use crate::coordinator::request_errors::statistics::Certainty;
use baton_base::level::Level;

impl RolloutEvaluation<'_> {
    /// Says why the rollout waits for more requests, if it does.
    pub fn describe_suspicion(self, progress: &RolloutProgress) -> Option<String> {
        let result = progress.guard.result;
        let is_held = progress.guard.holds_rollout()
            && self.rollout.may_start()
            && !self.rollout.is_rolling_back();
        is_held.then(|| match result.certainty() {
            Certainty::Alike if progress.guard.catches_up_until.is_some() => {
                Some(format!("a new leader first counts them for {CATCH_UP_DURATION:?}"))
            }
            Certainty::Alike if result.has_stalled_requests => Some(format!("unusually many requests wait for an answer of {}", self.new_version())),
            Certainty::Alike => Some("one server has gone back for a comparison, and does no better so far".to_owned()),
            Certainty::Doubtful => self.describe_failures(progress),
            Certainty::Suspect | Certainty::Worse => Some(format!(
                "{}. baton decides within {SUSPICION_TIMEOUT} s. To go back now: baton rollback -g {}",
                self.describe_failures(progress)?,
                self.name
            )),
        })?
    }

    pub(super) fn new_version(self) -> String {
        let version = self.cluster.version_of(self.rollout.release);
        if self.rollout.is_settings_only() {
            format!("{version} with the new settings")
        } else {
            version
        }
    }

    /// Describes the requests that speak against the release.
    pub(super) fn describe_failures(self, progress: &RolloutProgress) -> Option<String> {
        let ComparisonResult { concurrent: beside, alone, symptom, worst_route: single, .. } =
            progress.guard.result;
        if single.certainty >= beside.certainty.max(alone.certainty) {
            return progress.guard.worst_route_message.clone();
        }
        let (new, old) = (self.new_version(), self.cluster.version_of(self.rollout.previous?));
        let counts = match beside.certainty >= alone.certainty {
            true => {
                format!("{} requests, while {old} has failed {}", beside.tried, beside.baseline)
            }
            false => {
                format!("{} requests, and {old} had failed {} before", alone.tried, alone.baseline)
            }
        };
        let symptom =
            symptom.map(|it| format!(", counting {}", it.description())).unwrap_or_default();
        let paths = self
            .reports
            .requests(self.name)?
            .routes
            .describe_most_failing(second(self.now), Some(self.rollout.error_guard_id()));
        Some(format!("{new} has failed {counts}{symptom}{paths}"))
    }

    /// Returns the routes that the release has not served yet, and about which the guard therefore
    /// knows nothing.
    pub(super) fn coverage(self, progress: &RolloutProgress) -> Option<RouteCoverage> {
        let history = self.reports.requests(self.name).filter(|_| {
            self.cluster.level() >= Level::SIXTH && self.baseline_release().is_some()
        })?;
        if !history.has_routes() {
            return Some(RouteCoverage::NoRoutes);
        }
        let all = history.routes.unserved(self.rollout.error_guard_id());
        Some(RouteCoverage::Routes {
            unserved: all.iter().take(UNSERVED_MAX).map(ToString::to_string).collect(),
            more: all.len().saturating_sub(UNSERVED_MAX) as u64,
            stalled: history
                .stalls
                .unusual_count(self.rollout.error_guard_id(), second(progress.since))
                .unwrap_or_default(),
        })
    }
}

//! Describes the results of the error guard for admins. The guard compares the failed requests of a
//! new release with those of the previous one.

use super::error_guard::CATCH_UP_DURATION;
use super::{RolloutEvaluation, RolloutProgress};
use crate::cluster::observations::{RouteCoverage, UNSERVED_ROUTES_MAX};
use crate::fix::Fix;
use baton_guard::requests::comparison::ComparisonResult;
use baton_guard::requests::history::second;
use baton_guard::requests::hold::SUSPICION_TIMEOUT_SECONDS;
use baton_guard::requests::sequential_test::Certainty;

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
            Certainty::Alike if result.has_stalled_requests => Some(format!(
                "unusually many requests wait for an answer of {}",
                self.new_version()
            )),
            Certainty::Alike => Some(
                "one server has gone back for a comparison, and does no better so far".to_owned(),
            ),
            Certainty::Doubtful => self.describe_failures(progress),
            Certainty::Suspect | Certainty::Worse => Some(format!(
                "{}. baton decides within {SUSPICION_TIMEOUT_SECONDS} s. To go back now: {}",
                self.describe_failures(progress)?,
                Fix::roll_back(self.name)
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
        let ComparisonResult {
            concurrent: both_serving,
            alone,
            symptom,
            worst_route: route_assessment,
            ..
        } = progress.guard.result;
        if route_assessment.certainty >= both_serving.certainty.max(alone.certainty) {
            return progress.guard.worst_route_message.clone();
        }
        let (new_version, old_version) =
            (self.new_version(), self.cluster.version_of(self.rollout.previous?));
        let counts = match both_serving.certainty >= alone.certainty {
            true => {
                format!(
                    "{} requests, while {old_version} has failed {}",
                    both_serving.judged, both_serving.baseline
                )
            }
            false => {
                format!(
                    "{} requests, and {old_version} had failed {} before",
                    alone.judged, alone.baseline
                )
            }
        };
        let symptom = symptom
            .map(|symptom| format!(", counting {}", symptom.description()))
            .unwrap_or_default();
        let paths = self
            .reports
            .requests(self.name)?
            .routes
            .describe_most_failing(second(self.now), Some(self.candidate()));
        Some(format!("{new_version} has failed {counts}{symptom}{paths}"))
    }

    pub(super) fn missing_routes(self) -> Vec<String> {
        let history = self.reports.requests(self.name).filter(|_| self.baseline().is_some());
        let routes = history.into_iter().flat_map(|it| it.routes.missing(self.candidate()));
        routes.take(UNSERVED_ROUTES_MAX).map(|it| it.route.to_owned()).collect()
    }

    /// Returns the routes that the release has not served yet, and about which the guard therefore
    /// knows nothing.
    pub(super) fn coverage(self, progress: &RolloutProgress) -> Option<RouteCoverage> {
        let history = self.reports.requests(self.name).filter(|_| self.baseline().is_some())?;
        if !history.has_routes() {
            return Some(RouteCoverage::NoRoutes);
        }
        let unserved_routes = history.routes.unserved(self.candidate());
        Some(RouteCoverage::Routes {
            unserved: unserved_routes
                .iter()
                .take(UNSERVED_ROUTES_MAX)
                .map(ToString::to_string)
                .collect(),
            more_unserved: unserved_routes.len().saturating_sub(UNSERVED_ROUTES_MAX) as u64,
            stalled_requests: history
                .stalls
                .unusual_count(self.candidate(), second(progress.attempt_started_at))
                .unwrap_or_default(),
        })
    }
}

//! What the log keeps of the leader's observations with each decision.

use super::{RolloutEvaluation, RolloutProgress};
use crate::log::command::RolloutVerdict;
use crate::rollout::state::{HoldReason, RolloutObservations, RouteCoverage, UNSERVED_ROUTES_MAX};
use baton_base::collect::CollectTree as _;
use baton_base::id::{NodeId, ReleaseId};
use baton_guard::requests::history::second;

impl<'a> RolloutEvaluation<'a> {
    /// Returns the observations that are stored in the log with a decision.
    pub(super) fn observations(
        self,
        progress: &RolloutProgress,
        verdict: Option<&RolloutVerdict>,
    ) -> RolloutObservations {
        let is_ending = matches!(verdict, Some(RolloutVerdict::Done | RolloutVerdict::RolledBack));
        let behind = self.rollout.target().filter(|_| is_ending).map(|target| {
            self.cluster
                .pending_members(self.group, target)
                .chain(self.absent_without(target))
                .chain(self.new_members().filter(|node| self.is_unreachable(*node)))
                .collect_set()
        });
        RolloutObservations {
            // `RolloutVerdict::Compare` only starts a comparison, so there is no result to record
            // yet.
            error_record: progress
                .judge
                .record
                .filter(|_| !matches!(verdict, Some(RolloutVerdict::Compare(_)))),
            front_page_status: self
                .status()
                .observed()
                .and_then(|it| it.site.as_ref()?.front_page())
                .or(self.rollout.observations.front_page_status),
            route_coverage: (verdict == Some(&RolloutVerdict::Done))
                .then(|| self.coverage(progress))
                .flatten(),
            has_failed: matches!(verdict, Some(RolloutVerdict::Pause { hold, .. }) if *hold != Some(HoldReason::Approval))
                || self.shared_page_failure().is_some(),
            unreachable_servers: behind.unwrap_or_default(),
            can_switch_files: verdict == Some(&RolloutVerdict::Done)
                && (self.redeploys_current_files()
                    || self.can_all_switch_files_to(self.rollout.release)),
            request_hiding_config_line: self.status().uncounted_reason(),
            broken_previous: progress.judge.baseline.broken,
            missing_routes: match verdict {
                Some(RolloutVerdict::Done) => self.missing_routes(),
                _ => Vec::new(),
            },
            are_redirects_intended: self.redirects_are_intended(),
            site: self.status().site().cloned(),
        }
    }

    /// Returns the absent members that do not have `release`.
    fn absent_without(self, release: ReleaseId) -> impl Iterator<Item = NodeId> + 'a {
        let running = move |node: &NodeId| self.group.members.get(node).and_then(|it| it.running);
        self.group.absent_members().filter(move |node| running(node) != Some(release))
    }

    /// Whether the rollout deploys the files that are already in service. It can then end before
    /// any server has heard of it.
    fn redeploys_current_files(self) -> bool {
        self.group.can_switch_files && self.group.stable == Some(self.rollout.release)
    }

    fn missing_routes(self) -> Vec<String> {
        let history = self.status().requests().filter(|_| self.baseline().is_some());
        let routes = history.into_iter().flat_map(|it| it.routes.missing(self.candidate()));
        routes.take(UNSERVED_ROUTES_MAX).map(|it| it.route.to_owned()).collect()
    }

    /// Returns the routes that the release has not served yet, and about which the guard therefore
    /// knows nothing.
    fn coverage(self, progress: &RolloutProgress) -> Option<RouteCoverage> {
        let history = self.status().requests().filter(|_| self.baseline().is_some())?;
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

//! Schedules visits of the real site during a rollout (rule Real site of `docs/safety.md`).
//!
//! Such a visit requests pages through the balancer, as a user would. Visits run before the
//! rollout, once the release has traffic, at the end, and repeatedly while they fail. `results`
//! assesses them.

mod results;

use core::time::Duration;
use std::collections::BTreeMap;

use super::health_reports::HealthReports;
use super::judge::RolloutEvaluation;
use super::request_errors::history::{responding_release, second};
use super::user_impact::with_settings_as_release;
use super::{Coordinator, Output};
use crate::agent::report::{ServiceCondition, ServiceReport};
use crate::agent::visit::VisitMessage;
use crate::agent::visit::real_site::{
    FILES_MAX, SITE_VISIT_TIMEOUT, ServingRelease, SiteVisitRequest,
};
use crate::cluster::ClusterState;
use baton_base::collect::CollectTree as _;
use baton_base::id::{GroupName, NodeId, RolloutId, Round};
use baton_base::level::Level;
use baton_base::mutant::{self, Mutant};
use baton_base::time::Instant;
use results::SiteVisitResults;

/// Interval between two visits while the new release fails them.
const RETRY_INTERVAL: Duration = Duration::from_secs(1);
/// Interval between two visits while the previous release fails them too.
const SHARED_FAILURE_RETRY_INTERVAL: Duration = Duration::from_secs(5);

/// How long the first server waits for the visit before the rollout. It is short because the
/// deployment may be the fix for a site that hangs.
const FIRST_VISIT_TIMEOUT: Duration = Duration::from_secs(2);

/// Maximum number of visits at one milestone, if none of them reaches the intended release.
const TRIES_MAX: u8 = 4;

/// Point of a rollout that gets a visit.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Milestone {
    Before,
    /// The release has traffic in the stage with this index.
    Traffic(usize),
    End,
}

/// State of the visits of the real site in one rollout.
#[derive(Debug, Default)]
pub struct SiteCheck {
    rollout: RolloutId,
    reached: Option<Milestone>,
    /// Visits that the rollout still waits for at this milestone, unless one reaches the intended
    /// release.
    tries_left: u8,
    /// Requested visits without a result, by the watcher that runs each.
    pending: BTreeMap<NodeId, SiteVisitRequest>,
    requested_at: Instant,
    notified_round: Round,
    /// Files that are missing on new instances, and whether the site serves each without the
    /// instance.
    files: BTreeMap<String, bool>,
    pub(super) results: SiteVisitResults,
}

impl HealthReports {
    pub(super) fn site_check(&self, name: &GroupName) -> Option<&SiteCheck> {
        self.site_checks.get(name)
    }
}

impl Coordinator {
    /// Collects the results of visits, and requests the visits that are due.
    pub(super) fn update_site_checks(&mut self, now: Instant, cluster: &ClusterState) {
        let mut before = core::mem::take(&mut self.reports.site_checks);
        for (name, group) in cluster
            .groups()
            .iter()
            .filter(|_| cluster.level() >= Level::SIXTH && !mutant::active(Mutant::RealSiteIgnored))
        {
            let Some(rollout) = group.active().filter(|_| self.reports.site(name, group).is_some())
            else {
                continue;
            };
            let evaluation =
                RolloutEvaluation { now, cluster, reports: &self.reports, name, group, rollout };
            let is_closed = |watcher: &NodeId| {
                self.reports
                    .fresh_report(now, cluster, *watcher)
                    .is_some_and(|report| report.closures.contains_key(name))
            };
            // A maintenance page says nothing about a release.
            if group.maintenance().is_some() || group.watchers.iter().any(is_closed) {
                continue;
            }
            let Some(previous) = evaluation.baseline_release() else { continue };
            let known = before.remove(name).filter(|check| check.rollout == rollout.id);
            let mut check = known.unwrap_or_else(|| SiteCheck {
                rollout: rollout.id,
                results: SiteVisitResults::with_front_page(rollout.findings.front_page),
                ..SiteCheck::default()
            });
            let counted = check.collect_results(evaluation);
            check.request_visits(evaluation);
            self.outputs.extend(
                check
                    .messages(evaluation)
                    .into_iter()
                    .map(|(node, message)| Output::Visit(node, name.clone(), message)),
            );
            if let Some(history) = self.reports.requests.get_mut(name) {
                history.rate_limited_release =
                    check.results.is_rate_limited.then(|| rollout.error_guard_id());
                for (side, count) in counted {
                    history.timeline.exclude_visit_requests(
                        if side == ServingRelease::New {
                            rollout.error_guard_id()
                        } else {
                            previous
                        },
                        count,
                    );
                }
            }
            self.reports.site_checks.insert(name.clone(), check);
        }
    }
}

impl SiteCheck {
    /// Whether the next step of the rollout waits for a visit.
    pub(super) fn is_awaited(&self, now: Instant) -> bool {
        let is_first = self.reached == Some(Milestone::Before);
        self.tries_left > 0
            && !self.pending.is_empty()
            && (now.since(self.requested_at) < FIRST_VISIT_TIMEOUT || !is_first)
    }

    /// Collects the results that have arrived. Returns how many of the visits' requests a balancer
    /// has counted for each release.
    fn collect_results(&mut self, evaluation: RolloutEvaluation<'_>) -> Vec<(ServingRelease, u64)> {
        let RolloutEvaluation { now, cluster, reports: evidence, name, rollout, .. } = evaluation;
        let mut counted = Vec::new();
        let was_open = !self.pending.is_empty();
        let expected_side = if self.reached == Some(Milestone::Before) {
            ServingRelease::Old
        } else {
            ServingRelease::New
        };
        self.pending.retain(|watcher, request| {
            let Some(report) = evidence.fresh_report(now, cluster, *watcher) else { return false };
            let Some(visit) = report.site_visits.get(name).filter(|visit| visit.id == request.id)
            else {
                return now.since(self.requested_at) < SITE_VISIT_TIMEOUT + RETRY_INTERVAL;
            };
            self.files.extend(
                request.files.iter().map(|path| (path.clone(), visit.own_files.contains(path))),
            );
            counted.extend(request.sides.keys().next().map(|side| (*side, visit.counted)));
            // If a release has started to get traffic since the request, it may have responded
            // instead of the other release.
            if visit_request_for(evaluation, *watcher)
                .sides
                .keys()
                .all(|side| request.sides.contains_key(side))
            {
                if visit.tours.iter().any(|(side, _)| *side == expected_side) {
                    self.tries_left = 0;
                }
                let has_name = report.sites.get(name).is_some_and(|site| site.host.is_some());
                self.results.add(
                    (second(now), *watcher),
                    &visit.tours,
                    cluster.intended_responses(rollout.release),
                    has_name,
                );
            }
            self.notified_round = Round::default();
            false
        });
        if was_open && self.pending.is_empty() {
            // A slow site gets no further tries.
            let is_quick = now.since(self.requested_at) < SHARED_FAILURE_RETRY_INTERVAL;
            self.tries_left = if is_quick { self.tries_left.saturating_sub(1) } else { 0 };
        }
        counted
    }

    fn request_visits(&mut self, evaluation: RolloutEvaluation<'_>) {
        let RolloutEvaluation { now, cluster, reports: evidence, name, group, rollout } =
            evaluation;
        let services = || {
            group
                .counted()
                .filter_map(|node| Some((node, evidence.service(now, cluster, name, node)?)))
        };
        if !self.pending.is_empty()
            || !rollout.may_start()
            || !services().any(|(_, service)| service.visit.is_on)
        {
            return;
        }
        let has_site = |watcher: &&NodeId| {
            evidence
                .fresh_report(now, cluster, **watcher)
                .is_some_and(|report| report.sites.contains_key(name))
        };
        let all = Vec::from_iter(
            group
                .watchers
                .iter()
                .filter(has_site)
                .map(|watcher| (*watcher, visit_request_for(evaluation, *watcher))),
        );
        let [old, new] = [ServingRelease::Old, ServingRelease::New]
            .map(|side| all.iter().find(|(_, request)| request.sides.contains_key(&side)).cloned());
        let is_updated = |(_, service): (NodeId, &ServiceReport)| {
            let release = with_settings_as_release(service, rollout)
                .map_or(service.release, |updated| updated.release);
            release == Some(rollout.error_guard_id())
                && !matches!(service.condition, ServiceCondition::Moving { .. })
        };
        let milestone = match (&old, &new) {
            (None, None) => self.reached,
            (Some(_), None) => Some(Milestone::Before),
            (None, Some(_)) if services().all(is_updated) => Some(Milestone::End),
            (_, Some(_)) => Some(Milestone::Traffic(rollout.stage)),
        };
        let (takes_any, pause) = (
            self.results.is_failing(),
            if self.results.is_shared() { SHARED_FAILURE_RETRY_INTERVAL } else { RETRY_INTERVAL },
        );
        if core::mem::replace(&mut self.reached, milestone) != milestone {
            self.tries_left = TRIES_MAX;
        }
        if self.tries_left > 0 || (takes_any && now.since(self.requested_at) >= pause) {
            self.pending.extend(old.into_iter().chain(new));
        }
        for (node, service) in services() {
            let unasked =
                service.visit.missing_files.iter().filter(|path| !self.files.contains_key(*path));
            let files = unasked
                .take((4 * FILES_MAX).saturating_sub(self.files.len()).min(FILES_MAX))
                .cloned()
                .collect_set();
            if let Some(watcher) = group
                .watchers_of(node)
                .filter(|_| !files.is_empty())
                .find(|watcher| has_site(&watcher))
            {
                self.pending.entry(watcher).or_default().files = files;
            }
        }
        for request in self.pending.values_mut() {
            let number = u64::try_from(now.since(Instant::ZERO).as_micros()).unwrap_or_default();
            (request.id, request.takes_any) = ((evidence.term(), number), takes_any);
            (self.requested_at, self.notified_round) = (now, Round::default());
        }
    }

    /// Returns the messages for watchers and holders. They are sent after a change, and again in
    /// each round because a message may be lost.
    fn messages(&mut self, evaluation: RolloutEvaluation<'_>) -> Vec<(NodeId, VisitMessage)> {
        if core::mem::replace(&mut self.notified_round, evaluation.reports.round())
            == evaluation.reports.round()
        {
            return Vec::new();
        }
        let served = self
            .files
            .iter()
            .filter(|(_, is_served)| **is_served)
            .map(|(path, _)| path.clone())
            .collect_set();
        let holders = evaluation
            .cluster
            .permits_in(evaluation.name)
            .filter(|_| !served.is_empty())
            .map(|permit| (permit.node, VisitMessage::ServedBySite(served.clone())));
        holders
            .chain(
                self.pending
                    .iter()
                    .map(|(watcher, request)| (*watcher, VisitMessage::RealSite(request.clone()))),
            )
            .collect()
    }
}

/// Returns a visit request that lists the instances to which the balancer of `watcher` sends.
fn visit_request_for(evaluation: RolloutEvaluation<'_>, watcher: NodeId) -> SiteVisitRequest {
    let mut request = SiteVisitRequest::default();
    for (id, server, service) in evaluation.reports.balancer_entries(
        evaluation.now,
        evaluation.cluster,
        (evaluation.name, evaluation.group),
        watcher,
    ) {
        let Some((service, ports)) = service.filter(|_| server.sends) else { continue };
        let updated = with_settings_as_release(service, evaluation.rollout);
        let is_new =
            responding_release(updated.as_ref().unwrap_or(service), ports, id.slot, server)
                == Some(evaluation.rollout.error_guard_id());
        request
            .sides
            .entry(if is_new { ServingRelease::New } else { ServingRelease::Old })
            .or_default()
            .extend(server.address);
    }
    request
}

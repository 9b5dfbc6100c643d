//! Schedules visits of the real site during a rollout (rule Real site of `docs/safety.md`).
//!
//! In such a visit, a watcher (the node on a balancer's machine) requests pages through the
//! balancer, as a user would. Visits run before the rollout, once the release has traffic, at the
//! end, and repeatedly while they fail.

use core::time::Duration;
use std::collections::BTreeMap;

use crate::{Coordinator, Output};
use baton_base::collect::CollectTree as _;
use baton_base::id::{GroupName, NodeId, RolloutId, Round};
use baton_base::mutant::{self, Mutant};
use baton_base::time::Instant;
use baton_guard::requests::history::second;
use baton_rollout::health::report::{ServiceCondition, ServiceReport};
use baton_rollout::rollout::leader::RolloutEvaluation;
use baton_rollout::state::ClusterState;
use baton_traffic::visit::VisitMessage;
use baton_traffic::visit::real_site::{
    FILES_MAX, SITE_VISIT_TIMEOUT, ServingRelease, SiteVisitRequest,
};
use baton_traffic::visit::site_results::SiteVisitResults;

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
pub(crate) struct SiteCheck {
    rollout: RolloutId,
    milestone: Option<Milestone>,
    /// Visits that the rollout still waits for at this milestone, unless one reaches the intended
    /// release.
    tries_left: u8,
    /// Requested visits without a result, by the watcher that runs each.
    pending_visits: BTreeMap<NodeId, SiteVisitRequest>,
    requested_at: Instant,
    notified_round: Round,
    /// Files that are missing on new instances, and whether the site serves each without the
    /// instance.
    files: BTreeMap<String, bool>,
}

impl Coordinator {
    /// Collects the results of visits, and requests the visits that are due.
    pub(crate) fn visit_real_site(
        &mut self,
        now: Instant,
        cluster: &ClusterState,
        name: &GroupName,
    ) -> Option<()> {
        let observed = self.reports.observations.get_mut(name)?;
        observed.awaits_visit = false;
        let (results, state) = (observed.site.take(), self.groups.get_mut(name)?);
        let earlier = state.site_check.take().zip(results);
        let status = self.reports.group(now, cluster, name)?;
        let (group, evaluation) = (status.group, status.evaluation()?);
        let is_closed = |watcher: &NodeId| {
            status.report(*watcher).is_some_and(|report| report.site_closures.contains_key(name))
        };
        // A maintenance page says nothing about a release.
        let is_open = group.maintenance().is_none() && !group.watchers.iter().any(is_closed);
        status.site().filter(|_| is_open && !mutant::active(Mutant::RealSiteIgnored))?;
        let (rollout, candidate, baseline) =
            (evaluation.rollout, evaluation.candidate(), evaluation.baseline()?);
        let (mut check, mut results) =
            earlier.filter(|(check, _)| check.rollout == rollout.id).unwrap_or_else(|| {
                let results =
                    SiteVisitResults::with_front_page(rollout.observations.front_page_status);
                (SiteCheck { rollout: rollout.id, ..SiteCheck::default() }, results)
            });
        let counted_requests = check.collect_results(evaluation, &mut results);
        check.request_visits(evaluation, &results);
        let messages = check.messages(evaluation).into_iter();
        self.outputs.extend(messages.map(|(node, it)| Output::Visit(node, name.clone(), it)));

        let observed = self.reports.observations.get_mut(name)?;
        if let Some(history) = &mut observed.requests {
            history.rate_limited_deployment = results.is_rate_limited.then_some(candidate);
            for (release, count) in counted_requests {
                let deployment = if release == ServingRelease::New { candidate } else { baseline };
                history.timeline.exclude_visit_requests(deployment, count);
            }
        }
        (observed.site, observed.awaits_visit) = (Some(results), check.is_awaited(now));
        state.site_check = Some(check);
        Some(())
    }
}

impl SiteCheck {
    /// Whether the next step of the rollout waits for a visit.
    fn is_awaited(&self, now: Instant) -> bool {
        let is_first = self.milestone == Some(Milestone::Before);
        self.tries_left > 0
            && !self.pending_visits.is_empty()
            && (now.since(self.requested_at) < FIRST_VISIT_TIMEOUT || !is_first)
    }

    /// Collects the results that have arrived. Returns how many of the visits' requests a balancer
    /// has counted for each release.
    fn collect_results(
        &mut self,
        evaluation: RolloutEvaluation<'_>,
        results: &mut SiteVisitResults,
    ) -> Vec<(ServingRelease, u64)> {
        let RolloutEvaluation { now, cluster, reports: health_reports, name, rollout, .. } =
            evaluation;
        let mut counted_requests = Vec::new();
        let had_pending_visits = !self.pending_visits.is_empty();
        let expected_release = if self.milestone == Some(Milestone::Before) {
            ServingRelease::Old
        } else {
            ServingRelease::New
        };
        self.pending_visits.retain(|watcher, request| {
            let Some(report) = health_reports.fresh_report(now, cluster, *watcher) else {
                return false;
            };
            let Some(visit) = report.site_visits.get(name).filter(|visit| visit.id == request.id)
            else {
                return now.since(self.requested_at) < SITE_VISIT_TIMEOUT + RETRY_INTERVAL;
            };
            self.files.extend(
                request
                    .files
                    .iter()
                    .map(|path| (path.clone(), visit.files_served_by_site.contains(path))),
            );
            counted_requests.extend(
                request
                    .addresses_by_release
                    .keys()
                    .next()
                    .map(|serving_release| (*serving_release, visit.counted_requests)),
            );
            // If a release has started to get traffic since the request, it may have responded
            // instead of the other release.
            if visit_request_for(evaluation, *watcher)
                .addresses_by_release
                .keys()
                .all(|serving_release| request.addresses_by_release.contains_key(serving_release))
            {
                if visit
                    .results
                    .iter()
                    .any(|(serving_release, _)| *serving_release == expected_release)
                {
                    self.tries_left = 0;
                }
                let has_host_name = report.sites.get(name).is_some_and(|site| site.host.is_some());
                results.add(
                    (second(now), *watcher),
                    &visit.results,
                    cluster.intended_responses(rollout.release),
                    has_host_name,
                );
            }
            self.notified_round = Round::default();
            false
        });
        if had_pending_visits && self.pending_visits.is_empty() {
            // A slow site gets no further tries.
            let is_quick = now.since(self.requested_at) < SHARED_FAILURE_RETRY_INTERVAL;
            self.tries_left = if is_quick { self.tries_left.saturating_sub(1) } else { 0 };
        }
        counted_requests
    }

    fn request_visits(&mut self, evaluation: RolloutEvaluation<'_>, results: &SiteVisitResults) {
        let RolloutEvaluation { now, cluster, reports: health_reports, name, group, rollout } =
            evaluation;
        let services = || {
            group
                .counted_members()
                .filter_map(|node| Some((node, evaluation.status().service(node)?)))
        };
        if !self.pending_visits.is_empty()
            || !rollout.may_start()
            || !services().any(|(_, service)| service.visit.is_enabled)
        {
            return;
        }
        let has_site = |watcher: &&NodeId| {
            health_reports
                .fresh_report(now, cluster, **watcher)
                .is_some_and(|report| report.sites.contains_key(name))
        };
        let requests = Vec::from_iter(
            group
                .watchers
                .iter()
                .filter(has_site)
                .map(|watcher| (*watcher, visit_request_for(evaluation, *watcher))),
        );
        let [old_release_request, new_release_request] = [ServingRelease::Old, ServingRelease::New]
            .map(|serving_release| {
                requests
                    .iter()
                    .find(|(_, request)| {
                        request.addresses_by_release.contains_key(&serving_release)
                    })
                    .cloned()
            });
        let is_updated = |(_, service): (NodeId, &ServiceReport)| {
            service.deployment(group) == Some(group.candidate(rollout))
                && !matches!(service.condition, ServiceCondition::Moving { .. })
        };
        let milestone = match (&old_release_request, &new_release_request) {
            (None, None) => self.milestone,
            (Some(_), None) => Some(Milestone::Before),
            (None, Some(_)) if services().all(is_updated) => Some(Milestone::End),
            (_, Some(_)) => Some(Milestone::Traffic(rollout.stage)),
        };
        let (is_failing, retry_interval) = (
            results.is_failing(),
            if results.is_shared() { SHARED_FAILURE_RETRY_INTERVAL } else { RETRY_INTERVAL },
        );
        if core::mem::replace(&mut self.milestone, milestone) != milestone {
            self.tries_left = TRIES_MAX;
        }
        if self.tries_left > 0 || (is_failing && now.since(self.requested_at) >= retry_interval) {
            self.pending_visits.extend(old_release_request.into_iter().chain(new_release_request));
        }
        for (node, service) in services() {
            let unchecked_files =
                service.visit.missing_files.iter().filter(|path| !self.files.contains_key(*path));
            // One request names at most `FILES_MAX` files, and a whole rollout about four times as
            // many.
            let files = unchecked_files
                .take((4 * FILES_MAX).saturating_sub(self.files.len()).min(FILES_MAX))
                .cloned()
                .collect_set();
            if let Some(watcher) = group
                .watchers_of(node)
                .filter(|_| !files.is_empty())
                .find(|watcher| has_site(&watcher))
            {
                self.pending_visits.entry(watcher).or_default().files = files;
            }
        }
        for request in self.pending_visits.values_mut() {
            let number = u64::try_from(now.since(Instant::ZERO).as_micros()).unwrap_or_default();
            (request.id, request.accepts_unknown_release) =
                ((health_reports.term(), number), is_failing);
            (self.requested_at, self.notified_round) = (now, Round::default());
        }
    }

    /// Returns the messages for watchers and for servers that are being updated. They are sent
    /// after a change, and again in each round because a message may be lost.
    fn messages(&mut self, evaluation: RolloutEvaluation<'_>) -> Vec<(NodeId, VisitMessage)> {
        if core::mem::replace(&mut self.notified_round, evaluation.reports.round())
            == evaluation.reports.round()
        {
            return Vec::new();
        }
        let served_files = self
            .files
            .iter()
            .filter(|(_, is_served)| **is_served)
            .map(|(path, _)| path.clone())
            .collect_set();
        let holder_messages = evaluation
            .cluster
            .permits_in(evaluation.name)
            .filter(|_| !served_files.is_empty())
            .map(|permit| (permit.node, VisitMessage::ServedBySite(served_files.clone())));
        holder_messages
            .chain(
                self.pending_visits
                    .iter()
                    .map(|(watcher, request)| (*watcher, VisitMessage::RealSite(request.clone()))),
            )
            .collect()
    }
}

/// Returns a visit request that lists the instances to which the balancer of `watcher` sends.
fn visit_request_for(evaluation: RolloutEvaluation<'_>, watcher: NodeId) -> SiteVisitRequest {
    let mut request = SiteVisitRequest::default();
    let entries = evaluation.status().balancer_entries(watcher);
    for entry in entries.filter(|it| it.server.gets_requests && it.service.is_some()) {
        let is_new = entry.deployment == Some(evaluation.candidate());
        request
            .addresses_by_release
            .entry(if is_new { ServingRelease::New } else { ServingRelease::Old })
            .or_default()
            .extend(entry.server.address);
    }
    request
}

//! Turns the health reports into the observations that the guard judges.

use crate::{Coordinator, Output};
use baton_base::id::{GroupName, NodeId};
use baton_base::mutant::{self, Mutant};
use baton_base::time::Instant;
use baton_guard::alarm::AlarmKind;
use baton_guard::probes::{FailureExtent, Outage, Probe};
use baton_guard::requests::history::{RequestObservation, second};
use baton_rollout::group::state::Group;
use baton_rollout::health::leader::observations::Observations;
use baton_rollout::health::leader::reports::HealthReports;
use baton_rollout::health::leader::requests::BalancerEntry;
use baton_rollout::health::leader::status::GroupStatus;
use baton_rollout::health::report::ServiceCondition;
use baton_rollout::state::ClusterState;

/// A new leader knows of a shared failure from the alarms in the log.
fn observations_of<'a>(
    reports: &'a mut HealthReports,
    name: &GroupName,
    group: &Group,
) -> &'a mut Observations {
    reports.observations.entry(name.clone()).or_insert_with(|| {
        let is_shared = group.health.alarms.contains_key(&AlarmKind::SharedFailure);
        Observations {
            outage: Outage { is_shared, ..Outage::default() },
            ..Observations::default()
        }
    })
}

impl Coordinator {
    /// Counts the requests in the last report of `watcher`.
    pub(crate) fn count_requests(&mut self, now: Instant, cluster: &ClusterState, watcher: NodeId) {
        for (name, group) in
            cluster.groups().iter().filter(|(_, it)| it.watchers.contains(&watcher))
        {
            let history = observations_of(&mut self.reports, name, group).requests.take();
            let (mut history, rollout) = (history.unwrap_or_default(), group.active_rollout());
            // An undo brings an old revision back. What that has served then says nothing now, as
            // its password may be revoked.
            if let Some(rollout) = rollout.filter(|it| history.timeline.rollout != Some(it.id))
                && rollout.is_settings_only()
                && group.candidate(rollout) != group.deployment(rollout.release)
            {
                history.routes.forget(group.candidate(rollout));
            }
            history.timeline.track_rollout(second(now), rollout.map(|it| it.id));
            history.track_revision(group.settings.in_force);
            let status = GroupStatus { now, cluster, reports: &self.reports, name, group };
            for BalancerEntry { id, server, service, deployment } in
                status.balancer_entries(watcher)
            {
                let Some(count) = server.requests else { continue };
                let observation = RequestObservation {
                    deployment,
                    gets_requests: server.gets_requests,
                    count,
                    routes: server.routes.as_deref(),
                    stalled_requests: server.stalled_requests,
                    reaches_page: service.is_some_and(|it| !it.visit.lacks_page),
                    intended: deployment.map(|it| cluster.intended_responses(it.release)),
                };
                history.observe(second(now), id, observation);
            }
            observations_of(&mut self.reports, name, group).requests = Some(history);
        }
    }

    pub(crate) fn prune_requests(&mut self, now: Instant, cluster: &ClusterState) {
        for (name, Observations { requests, .. }) in &mut self.reports.observations {
            requests
                .take_if(|_| cluster.groups().get(name).is_none_or(|it| it.watchers.is_empty()));
            requests.iter_mut().for_each(|history| history.prune(second(now)));
        }
    }

    pub(crate) fn observe_probes(&mut self, now: Instant, cluster: &ClusterState) {
        self.reports.observations.retain(|name, _| cluster.groups().contains_key(name));
        let is_complete = self.reports.has_waited_for_reports(now);
        for (name, group) in cluster.groups() {
            let status = GroupStatus { now, cluster, reports: &self.reports, name, group };
            let baseline = group.active_rollback_target().or(group.stable);
            let reports = self.reports.fresh_reports(now, cluster, group.counted_members());
            let probes = Vec::from_iter(reports.filter_map(|(node, report)| {
                let service = report?.services.get(name)?;
                let is_moving = matches!(service.condition, ServiceCondition::Moving { .. });
                Some(Probe {
                    node,
                    passes: service.condition.passes_probe(),
                    failure: service.failure_extent,
                    is_restarting: is_moving && service.failure_extent.is_none(),
                    is_on_baseline: service.release == baseline,
                })
            }));
            let is_last_resort = is_complete
                && probes.iter().any(|it| it.failure == Some(FailureExtent::Partly))
                && !group.members.keys().any(|node| status.is_serving(*node))
                && !mutant::active(Mutant::LastServerLeaves)
                && !(mutant::active(Mutant::MovingServerCounted)
                    && probes.iter().any(|it| it.is_restarting));
            let outage = &mut observations_of(&mut self.reports, name, group).outage;
            outage.observe(now, &probes, group.counted_members().count(), is_complete);
            outage.is_last_resort = is_last_resort;
        }
    }

    pub(crate) fn observe_visits(&mut self, now: Instant, cluster: &ClusterState) {
        for (name, group) in cluster.groups() {
            let status = GroupStatus { now, cluster, reports: &self.reports, name, group };
            let checks = &mut self.groups.entry(name.clone()).or_default().visit_checks;
            let (shared_page, messages) = checks.poll(status);
            let visit = |(node, message)| Output::Visit(node, name.clone(), message);
            self.outputs.extend(messages.into_iter().map(visit));
            let observed = observations_of(&mut self.reports, name, group);
            observed.page_shared_at = shared_page.as_ref().map(|_| now).or(observed.page_shared_at);
            observed.shared_page = shared_page;
            self.visit_real_site(now, cluster, name);
        }
    }
}

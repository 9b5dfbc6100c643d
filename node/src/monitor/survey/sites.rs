//! Schedules and runs the periodic visits (baton's own test requests) of each group's live site.

use std::collections::BTreeMap;
use std::time::Instant;

use baton_base::id::GroupName;
use baton_operations::monitor::visits::{SiteVisitOutcome, VisitStreak};
use baton_traffic::visit::usual_status::UsualStatus;
use futures::future::join_all;

use super::Survey;
use super::rounds::is_due;
use crate::driver::NodeHandle;
use crate::monitor::{rules, site_check};
use baton_api::view::MeshStatus;

/// Schedule of each group that has a release and a balancer.
#[derive(Default)]
pub(super) struct SiteVisitScheduler(BTreeMap<String, VisitSchedule>);

#[derive(Default)]
struct VisitSchedule {
    inputs: SiteInputs,
    visited_at: Option<Instant>,
    /// Outcomes of the latest visits, which determine the delay until the next one.
    streak: VisitStreak,
}

/// Properties of a group whose change may change how its site responds.
#[derive(Default, PartialEq)]
struct SiteInputs {
    last_rollout_ended_at: Option<u64>,
    balancers: Vec<String>,
    domains: Vec<String>,
    is_served: bool,
}

impl SiteVisitScheduler {
    /// Updates the schedules from the status, and returns whether any group has changed.
    pub(super) fn update(&mut self, status: &MeshStatus) -> bool {
        let (mut old_schedules, mut has_changed) = (std::mem::take(&mut self.0), false);
        for group in status
            .groups
            .iter()
            .filter(|group| group.version.is_some() && !group.watchers.is_empty())
        {
            let inputs = SiteInputs {
                last_rollout_ended_at: group
                    .last_rollout
                    .as_ref()
                    .and_then(|rollout| rollout.ended_at),
                balancers: group.watchers.clone(),
                domains: group.settings.domains.names.iter().map(ToString::to_string).collect(),
                is_served: group.known_serving() != Some(0),
            };
            let mut schedule = old_schedules.remove(&group.name).unwrap_or_default();
            if schedule.inputs != inputs {
                // A rollout makes its own visits, so the periodic visit waits until it ends, or for
                // two intervals.
                let has_rollout_started = schedule.inputs.last_rollout_ended_at.is_some()
                    && inputs.last_rollout_ended_at.is_none();
                (schedule.inputs, schedule.visited_at) = (
                    inputs,
                    has_rollout_started.then(|| Instant::now() + schedule.streak.next_delay(false)),
                );
                if !has_rollout_started {
                    schedule.streak = VisitStreak::default();
                }
                has_changed = true;
            }
            self.0.insert(group.name.clone(), schedule);
        }
        has_changed
    }

    /// Makes all visits due, except those that have just run.
    pub(super) fn expedite(&mut self) {
        for schedule in self.0.values_mut() {
            schedule.visited_at.take_if(|at| at.elapsed() >= schedule.streak.next_delay(true));
        }
    }

    /// Whether a balancer is expected to respond shortly, for example after its daemon has started.
    pub(super) fn awaits_response(&self) -> bool {
        self.0.values().any(|schedule| schedule.streak.next_delay(false).is_zero())
    }

    pub(super) async fn run_due(
        &mut self,
        node: &NodeHandle,
        status: &MeshStatus,
        survey: &mut Survey,
    ) {
        survey.sites.retain(|name, _| self.0.contains_key(name));
        let mut visits = Vec::new();
        for group in &status.groups {
            let (Some(schedule), Ok(name)) =
                (self.0.get_mut(&group.name), group.name.parse::<GroupName>())
            else {
                continue;
            };
            let record = survey.sites.entry(group.name.clone()).or_default();
            record.is_off =
                survey.health.nodes.iter().any(|server| server.unvisited.contains(&name));
            if record.is_off || group.maintenance().is_some() || !group.lags.is_empty() {
                schedule.visited_at = None;
                record.views.clear();
                schedule.streak = VisitStreak::default();
            } else if is_due(schedule.visited_at, schedule.streak.next_delay(false)) {
                schedule.visited_at = Some(Instant::now());
                visits.push(async move { (group, site_check::fetch(node, name).await) });
            }
        }
        for (group, views) in join_all(visits).await {
            let record = survey.sites.entry(group.name.clone()).or_default();
            // If the site already rejected requests, a deployment must not turn that status into
            // the usual one.
            let was_rejected = record
                .views
                .iter()
                .filter_map(|view| view.status)
                .any(|status| UsualStatus(record.usual_status).is_rejection(status, false));
            let mut usual_status = UsualStatus(
                record.usual_status.filter(|_| was_rejected || record.version == group.version),
            );
            views
                .iter()
                .filter_map(|view| view.status)
                .for_each(|status| usual_status.observe(status));
            (record.views, record.usual_status, record.version) =
                (views, usual_status.0, group.version.clone());
            let outcome = match rules::sites::check_group(group, record).is_empty() {
                _ if record.views.is_empty() => SiteVisitOutcome::Unanswered,
                true => SiteVisitOutcome::Good,
                false => SiteVisitOutcome::Failed,
            };
            // During a rollout, the visit may have reached either release.
            if outcome == SiteVisitOutcome::Good && group.other_versions.is_empty() {
                record.last_good_version.clone_from(&group.version);
            }
            self.0.entry(group.name.clone()).or_default().streak.observe(outcome);
        }
    }
}

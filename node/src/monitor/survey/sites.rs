//! Regular visits of the real sites.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use baton_protocol::id::GroupName;
use baton_protocol::monitor::problems::UsualStatus;
use futures::future::join_all;

use super::Survey;
use super::rounds::is_due;
use crate::driver::NodeHandle;
use crate::monitor::{rules, site};
use baton_api::view::{GroupView, RolloutState, Status};

/// Pause between two visits: of a site that works, of one that has just failed, and of one that has failed often.
const VISIT_EVERY: Duration = Duration::from_secs(55);
const RETRY_EVERY: Duration = Duration::from_secs(7);
const RECHECK_EVERY: Duration = Duration::from_secs(25);

/// Visits in a row without a good answer that follow each other quickly.
const RETRIES_MAX: u32 = 12;

/// Schedule of each group that has a release and a balancer.
#[derive(Default)]
pub(super) struct Visits(BTreeMap<String, Schedule>);

#[derive(Default)]
struct Schedule {
    front: Front,
    visited_at: Option<Instant>,
    /// Visits in a row that have found a problem, and ones that no balancer has made.
    failures: u32,
    unanswered: u32,
}

/// Facts of a group after whose change its site may answer differently.
#[derive(Default, PartialEq)]
struct Front {
    last_end: Option<u64>,
    balancers: Vec<String>,
    domains: Vec<String>,
    is_served: bool,
}

impl Visits {
    /// Follows the changes of the groups, and returns whether there were any.
    pub(super) fn follow(&mut self, status: &Status) -> bool {
        let (mut earlier, mut has_changed) = (std::mem::take(&mut self.0), false);
        for group in status
            .groups
            .iter()
            .filter(|group| group.version.is_some() && !group.watchers.is_empty())
        {
            let front = Front {
                last_end: group.last_rollout.as_ref().and_then(|rollout| rollout.ended_at),
                balancers: group.watchers.clone(),
                domains: group.settings.domains.names.iter().map(ToString::to_string).collect(),
                is_served: group.serving != Some(0),
            };
            let same = earlier.remove(&group.name).filter(|schedule| schedule.front == front);
            has_changed |= same.is_none();
            self.0.insert(
                group.name.clone(),
                same.unwrap_or(Schedule { front, ..Schedule::default() }),
            );
        }
        has_changed
    }

    /// Makes all visits due that were not just made.
    pub(super) fn hurry(&mut self) {
        for schedule in self.0.values_mut() {
            schedule.visited_at.take_if(|at| at.elapsed() >= RETRY_EVERY);
        }
    }

    /// Whether a balancer is expected to answer in a moment, as after the start of its daemon.
    pub(super) fn lack_answers(&self) -> bool {
        self.0.values().any(|schedule| (1..RETRIES_MAX).contains(&schedule.unanswered))
    }

    /// Makes the visits that are due.
    pub(super) async fn renew(&mut self, node: &NodeHandle, status: &Status, survey: &mut Survey) {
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
            let has_problem = !rules::sites::of_group(group, record).is_empty();
            if record.is_off {
                record.views.clear();
                schedule.unanswered = 0;
            } else if schedule.is_due(group, has_problem) {
                schedule.visited_at = Some(Instant::now());
                visits.push(async move { (group, site::of(node, name).await) });
            }
        }
        for (group, views) in join_all(visits).await {
            let record = survey.sites.entry(group.name.clone()).or_default();
            let mut usual =
                UsualStatus(record.usual_status.filter(|_| record.version == group.version));
            views.iter().filter_map(|view| view.status).for_each(|status| usual.observe(status));
            (record.views, record.usual_status, record.version) =
                (views, usual.0, group.version.clone());
            let schedule = self.0.entry(group.name.clone()).or_default();
            let in_a_row =
                |count: u32, is_so: bool| if is_so { count.saturating_add(1) } else { 0 };
            schedule.failures =
                in_a_row(schedule.failures, !rules::sites::of_group(group, record).is_empty());
            schedule.unanswered = in_a_row(schedule.unanswered, record.views.is_empty());
        }
    }
}

impl Schedule {
    fn is_due(&self, group: &GroupView, has_problem: bool) -> bool {
        // HAProxy counts a visit as a user, and the error guard is to judge a release by real ones.
        let is_judged =
            matches!(group.rollout, Some(RolloutState::Forward | RolloutState::RollingBack));
        match (has_problem, self.failures, self.unanswered) {
            (true, ..RETRIES_MAX, _) => is_due(self.visited_at, RETRY_EVERY),
            (true, ..) => is_due(self.visited_at, RECHECK_EVERY),
            _ if is_judged => false,
            (_, _, 1..RETRIES_MAX) => true,
            _ => is_due(self.visited_at, VISIT_EVERY),
        }
    }
}

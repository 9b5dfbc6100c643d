//! The loop that refreshes the survey (the servers' self-checks and the results of test requests to
//! the sites), or copies it from the leader.

use std::collections::BTreeSet;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use baton_base::collect::CollectTree as _;
use baton_base::id::LogIndex;
use baton_base::time::UnixTime;
use baton_mesh::membership::FULL_MESH_MAX;
use baton_protocol::node::Node;

use super::sites::SiteVisitScheduler;
use super::{Survey, problem_events};
use crate::monitor::health::DialTargets;
use crate::monitor::query::{NodeQuery, SurveyQuery};
use crate::monitor::{Monitor, overview};
use baton_api::health::MeshHealth;
use baton_api::problems::{Problem, ProblemKind};
use baton_api::view::{self, MaintenanceState, MeshStatus};
use baton_host::clock;
use baton_host::store::write_atomically;

/// A round can run at every tick while the mesh changes, and otherwise runs at the longer interval.
const TICK_INTERVAL: Duration = Duration::from_secs(2);
const ROUND_INTERVAL: Duration = Duration::from_secs(10);

/// How often a mesh without problems runs self-checks, and how often each server connects to all
/// others in them.
const SELF_CHECK_INTERVAL: Duration = Duration::from_secs(30);
const DIAL_ALL_INTERVAL: Duration = Duration::from_secs(300);

/// When each part of the survey last ran.
#[derive(Default)]
struct SurveySchedule {
    started_at: Option<Instant>,
    checked_at: Option<Instant>,
    dialed_at: Option<Instant>,
    /// Log index, number of connections and end of the last rollout of plain files, at the last round.
    mesh_state: (LogIndex, (usize, Option<UnixTime>)),
    has_problems: bool,
    visits: SiteVisitScheduler,
}

pub(super) fn is_due(last_run: Option<Instant>, interval: Duration) -> bool {
    last_run.is_none_or(|at| at.elapsed() >= interval)
}

pub(in crate::monitor) async fn run(monitor: Monitor) {
    let (mut schedule, mut stored_bytes) =
        (SurveySchedule::default(), monitor.state.survey.borrow().encode_for_disk());
    loop {
        tokio::time::sleep(TICK_INTERVAL).await;
        let role = monitor.node.inspect(|node, _| {
            let (cluster, local_id) = (node.cluster(), node.id());
            let takes_part = cluster.is_voter(local_id) || cluster.members().len() <= FULL_MESH_MAX;
            let rollouts = cluster.groups().values().filter_map(|group| group.rollouts.last());
            let plain_rollouts = rollouts.filter(|rollout| cluster.is_plain(rollout.release));
            let ended_at = plain_rollouts.filter_map(|rollout| rollout.ended_at).max();
            (
                node.is_leader(),
                takes_part,
                (cluster.applied(), (node.connected().count(), ended_at)),
            )
        });
        let Some((is_leader, takes_part, mesh_state)) = role.await else { return };
        let is_requested =
            is_leader && monitor.state.is_survey_requested.swap(false, Ordering::Relaxed);
        let runs_early = is_requested
            || (is_leader
                && (mesh_state != schedule.mesh_state || schedule.visits.awaits_response()));
        // Keep thousands of nodes from querying the leader for a survey that they do not use.
        if !(takes_part || monitor.events.has_listener())
            || !(runs_early || is_due(schedule.started_at, ROUND_INTERVAL))
        {
            continue;
        }
        if is_requested {
            schedule.visits.expedite();
            schedule.dialed_at.take_if(|at| at.elapsed() >= ROUND_INTERVAL);
        }
        // Other connections or other files make the self-checks due.
        if is_requested || mesh_state.1 != schedule.mesh_state.1 {
            schedule.checked_at = None;
        }
        (schedule.started_at, schedule.mesh_state) = (Some(Instant::now()), mesh_state);
        let survey = match monitor.node.query_leader::<Survey>(&SurveyQuery::LastSurvey).await {
            Some(survey) => survey,
            None if takes_part => match schedule.refresh(&monitor, is_leader).await {
                Some(survey) => survey,
                None => continue,
            },
            None => continue,
        };
        let mut new_events = survey.events_since(&monitor.state.survey.borrow());
        new_events.retain(|event| !monitor.events.contains_key(&event.key));
        let encoded = survey.encode_for_disk();
        monitor.state.survey.send_replace(survey);
        if !new_events.is_empty() {
            monitor.events.append(None, new_events).await;
        }
        if encoded != stored_bytes {
            stored_bytes.clone_from(&encoded);
            let file = Survey::file(&monitor.node.data_dir);
            if let Ok(Err(error)) =
                tokio::task::spawn_blocking(move || write_atomically(&file, &encoded)).await
            {
                tracing::warn!(%error, "cannot store the problems; after a restart, some may be announced again");
            }
        }
    }
}

async fn local_status(monitor: &Monitor) -> Option<MeshStatus> {
    let local = monitor.node.inspect(view::status).await.filter(|status| status.node.is_some())?;
    overview::merge_status(monitor, local, None).await.ok()
}

impl SurveySchedule {
    /// Refreshes the data that is due. Only the leader knows enough to announce a change.
    async fn refresh(&mut self, monitor: &Monitor, is_leader: bool) -> Option<Survey> {
        let mut survey = monitor.state.survey.borrow().clone();
        survey.is_established |= is_leader;
        let status_before = local_status(monitor).await?;
        let has_changed = self.visits.update(&status_before);
        let interval = if self.has_problems { ROUND_INTERVAL / 2 } else { SELF_CHECK_INTERVAL };
        if has_changed || is_due(self.checked_at, interval) {
            self.checked_at = Some(Instant::now());
            let targets = match is_leader {
                true => self.leader_targets(&survey.health, &status_before),
                false => {
                    let unconnected = monitor.node.inspect(|node, _| unconnected_members(node));
                    follower_targets(&survey.health, unconnected.await?)
                }
            };
            let query = NodeQuery::Survey(SurveyQuery::SelfCheck(targets)).encode();
            survey.health = monitor.collect_self_checks(&query).await;
            if is_leader {
                survey.followers.update(&monitor.node, &status_before, &survey.health).await;
                let names = monitor.node.inspect(|node, _| {
                    Vec::from_iter(
                        node.cluster().members().values().map(|member| member.name.to_string()),
                    )
                });
                names.await.into_iter().for_each(|names| survey.update_server_setups(&names));
            }
        }
        self.visits.run_due(&monitor.node, &status_before, &mut survey).await;
        let status = local_status(monitor).await?;
        let returning =
            status.maintenance.iter().filter(|work| work.state == MaintenanceState::Returning);
        survey.returns.observe(clock::wall(), returning.map(|work| work.id));
        let observations = survey.observations(status);
        let current_problems = observations.find_problems(|_| true);
        self.has_problems =
            current_problems.iter().any(|problem| problem.kind != ProblemKind::Voters);
        let problems_by_id =
            current_problems.iter().map(|problem| (problem.id(), problem.clone())).collect_map();
        let is_masked =
            |problem: &Problem| !is_leader || observations.is_masked(problem, &current_problems);
        let changes = survey.tracker.observe(clock::wall(), problems_by_id, is_masked);
        problem_events::add_events(&mut survey.recent_events, changes, clock::wall());
        Some(survey)
    }

    fn leader_targets(&mut self, health: &MeshHealth, status: &MeshStatus) -> DialTargets {
        if is_due(self.dialed_at, DIAL_ALL_INTERVAL) {
            self.dialed_at = Some(Instant::now());
            return DialTargets::All;
        }
        let silent = health.silent.iter().chain(status.silent.iter().flatten());
        DialTargets::Only(unreachable_members(health).chain(silent).cloned().collect_set())
    }
}

/// If the leader is gone or only slow, all nodes survey at once, so they leave out every connection
/// that works. In a mesh of twenty, all connections would take 7,600 handshakes, enough to keep
/// busy servers from electing a leader.
fn follower_targets(health: &MeshHealth, mut unconnected: BTreeSet<String>) -> DialTargets {
    unconnected.extend(unreachable_members(health).cloned());
    DialTargets::Only(unconnected)
}

fn unreachable_members(health: &MeshHealth) -> impl Iterator<Item = &String> {
    health.nodes.iter().flat_map(|node| &node.unreachable).map(|failed| &failed.node)
}

fn unconnected_members(node: &Node) -> BTreeSet<String> {
    let connected = node.connected().chain([node.id()]).collect_set();
    let members = node.cluster().members().iter().filter(|(id, _)| !connected.contains(id));
    members.map(|(_, member)| member.name.to_string()).collect_set()
}

#[cfg(test)]
mod tests {
    use baton_api::health::{NodeHealth, UnreachableMember};
    use baton_mesh::diagnosis::ConnectionFailure;

    use super::*;

    #[test]
    fn only_the_leader_tests_connections_that_work() {
        let only = |names: [&str; 2]| DialTargets::Only(names.map(String::from).into());
        let failed =
            UnreachableMember::new("closed".into(), String::new(), ConnectionFailure::Refused);
        let dialer = NodeHealth { unreachable: vec![failed], ..NodeHealth::default() };
        let health = MeshHealth { nodes: vec![dialer], silent: vec!["slow".into()] };
        let (mut schedule, status) = (SurveySchedule::default(), MeshStatus::default());
        assert_eq!(schedule.leader_targets(&health, &status), DialTargets::All);
        assert_eq!(schedule.leader_targets(&health, &status), only(["closed", "slow"]));
        assert_eq!(follower_targets(&health, ["dead".into()].into()), only(["closed", "dead"]));
    }
}

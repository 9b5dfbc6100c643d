//! Job scheduler: decides which run of a job is due, and on which server (rule Jobs of
//! `docs/safety.md`).
//!
//! The scheduler polls once a second, and proposes the decisions that are missing from the log. The
//! log rejects duplicates.

use core::time::Duration;
use std::collections::BTreeMap;

use super::state::{
    JobCommand, MissedRuns, OpenRun, RunDecision, RunId, START_DELAY_SECS_MAX, ScheduledJob,
};
use crate::group::state::Group;
use crate::health::leader::reports::HealthReports;
use crate::health::report::ServiceCondition;
use crate::permit::timing::ECHO_TIMEOUT;
use crate::state::ClusterState;
use baton_base::collect::CollectTree as _;
use baton_base::id::{GroupName, NodeId, ReleaseId};
use baton_base::limits::JOB_STOP_TIMEOUT;
use baton_base::mutant::{self, Mutant};
use baton_base::time::{Instant, UnixTime};

/// How long a server has to begin its run before the run is assigned to the next server.
const BEGIN_TIMEOUT: Duration = Duration::from_secs(5);

/// How long a server may need from the log's confirmation to the start of the job's process.
const PROCESS_START_TIMEOUT: Duration = Duration::from_secs(5);

/// Seconds for which a run waits for the report that the previous one has ended.
const PREVIOUS_RUN_TIMEOUT_SECS: u64 = 2;

/// Number of missed runs that are counted at once. A clock that jumps by years must not keep the
/// leader busy.
const MISSED_RUNS_MAX: usize = 1_000;

/// Reason for missed runs that this leader did not observe when they were due.
const UNOBSERVED_REASON: &str = "the mesh had no quorum at that time, or its clocks differ";

/// The leader's state about jobs that is not in the log.
#[derive(Debug, Default)]
pub struct JobScheduler {
    /// Open runs, each with the time of its last change.
    open_runs: BTreeMap<RunId, (OpenRun, Instant)>,
    /// Runs that are due and cannot be assigned, with the cause.
    blocked_runs: BTreeMap<RunId, String>,
}

/// Inputs of one poll of a group's jobs.
#[derive(Clone, Copy)]
struct GroupPoll<'a> {
    now: Instant,
    wall_time: UnixTime,
    cluster: &'a ClusterState,
    reports: &'a HealthReports,
    name: &'a GroupName,
    group: &'a Group,
}

impl JobScheduler {
    /// Returns the commands that are due when the wall clock shows `wall`.
    pub fn poll(
        &mut self,
        (now, wall): (Instant, UnixTime),
        cluster: &ClusterState,
        reports: &HealthReports,
    ) -> Vec<JobCommand> {
        let unchanged_since = |id: &RunId, run: OpenRun| {
            self.open_runs
                .get(id)
                .filter(|(known_run, _)| *known_run == run)
                .map_or(now, |(_, since)| *since)
        };
        self.open_runs = cluster
            .open_runs()
            .map(|(id, run)| (id.clone(), (run, unchanged_since(&id, run))))
            .collect_map();
        let previously_blocked = core::mem::take(&mut self.blocked_runs);
        let mut commands = Vec::new();
        for (name, group) in cluster.groups() {
            let (poll, desired_jobs) = (
                GroupPoll { now, wall_time: wall, cluster, reports, name, group },
                cluster.desired_jobs(group),
            );
            let mut may_plan = true;
            for job in group.job_schedule.jobs.values() {
                let open_run_command = job.run.and_then(|run| self.decide_open_run(poll, job, run));
                let due = group.job_schedule.next_due(job).filter(|due| *due <= wall);
                // A new schedule applies from its log entry on. A run that is due before that entry
                // would be dropped silently.
                let is_job_unchanged = group.job_schedule.is_unchanged(job, desired_jobs);
                may_plan &= is_job_unchanged || due.is_none();
                let due_run_command = due.and_then(|due| {
                    let id = job.id(name, due);
                    let decision = self.decide_due_run(
                        poll,
                        job,
                        &id,
                        previously_blocked.get(&id),
                        is_job_unchanged,
                    )?;
                    Some(JobCommand::Decide(id, decision))
                });
                commands.extend(open_run_command.into_iter().chain(due_run_command));
            }
            if may_plan && !group.job_schedule.is_up_to_date(desired_jobs) {
                commands.push(JobCommand::Plan(name.clone()));
            }
        }
        commands
    }

    /// Reassigns a run that its server does not begin, and gives up a run whose server will not
    /// report.
    fn decide_open_run(
        &self,
        poll: GroupPoll<'_>,
        job: &ScheduledJob,
        run: OpenRun,
    ) -> Option<JobCommand> {
        let id = job.id(poll.name, run.due);
        let waited = poll.now.since(self.open_runs.get(&id)?.1);
        let server = || poll.cluster.node_name(run.node);
        let decision = if run.begin_nonce.is_none() && poll.is_late(run.due) {
            missed_once(run.due, format!("{} did not begin it in time", server()))
        } else if run.begin_nonce.is_none() || mutant::active(Mutant::JobTwice) {
            let other_server = || poll.choose_server(run.release, Some(run.node));
            RunDecision::Assign((waited >= BEGIN_TIMEOUT).then(other_server)??)
        } else if poll.cluster.removed().contains_key(&run.node) {
            RunDecision::GiveUp(format!("{} was removed from the mesh", server()))
        } else {
            // An unreachable server may still run the job, until its own timer kills it.
            let extra_timeouts = [ECHO_TIMEOUT, PROCESS_START_TIMEOUT, JOB_STOP_TIMEOUT];
            let duration_max =
                extra_timeouts.into_iter().fold(run.timeout, Duration::saturating_add);
            let is_over = waited > duration_max || mutant::active(Mutant::JobBesideItself);
            (is_over && poll.is_unreachable(run.node)).then_some(())?;
            RunDecision::GiveUp(format!("{} does not answer, and the timeout has passed", server()))
        };
        Some(JobCommand::Decide(id, decision))
    }

    /// Decides about the first run that is due; `None` if the run should wait. `blocked_reason` is
    /// the reason why it waited at the last poll.
    fn decide_due_run(
        &mut self,
        poll: GroupPoll<'_>,
        job: &ScheduledJob,
        id: &RunId,
        blocked_reason: Option<&String>,
        is_job_unchanged: bool,
    ) -> Option<RunDecision> {
        if poll.is_late(id.due) {
            let Some(reason) = blocked_reason else { return Some(poll.miss_late_runs(job)) };
            self.blocked_runs.insert(id.clone(), reason.clone());
            return Some(missed_once(id.due, reason.clone()));
        }
        if !is_job_unchanged
            && (!poll.group.document.policy.jobs || poll.group.maintenance().is_some())
        {
            return Some(missed_once(id.due, "jobs were turned off at that moment".to_owned()));
        }
        let release = poll.group.job_schedule.release?;
        let reason = match job.run {
            Some(run) if run.begin_nonce.is_some() && !poll.is_unreachable(run.node) => {
                let has_waited =
                    poll.wall_time.0 >= id.due.0.saturating_add(PREVIOUS_RUN_TIMEOUT_SECS);
                if has_waited && poll.reports.has_waited_for_reports(poll.now) {
                    return Some(RunDecision::Skip);
                }
                "the previous run had not ended".to_owned()
            }
            Some(run) => format!(
                "the previous run may go on until its timeout of {:?}, on {server}, which does \
                 not answer. If that server is gone for good: baton server remove {server}",
                run.timeout,
                server = poll.cluster.node_name(run.node),
            ),
            None => match poll.choose_server(release, None) {
                Some(node) => return Some(RunDecision::Assign(node)),
                None => format!(
                    "no server of {} could run it: each was silent, in maintenance, stopped, or \
                     without the release {}",
                    poll.name,
                    poll.cluster.version_of(release)
                ),
            },
        };
        self.blocked_runs.insert(id.clone(), reason);
        None
    }
}

fn missed_once(due: UnixTime, reason: String) -> RunDecision {
    RunDecision::Miss(MissedRuns { until: due, count: Some(1), reason })
}

impl GroupPoll<'_> {
    fn is_late(self, due: UnixTime) -> bool {
        self.wall_time.0 > due.0.saturating_add(START_DELAY_SECS_MAX)
    }

    fn is_unreachable(self, node: NodeId) -> bool {
        self.reports.fresh_report(self.now, self.cluster, node).is_none()
    }

    /// Returns the decision that all runs which are late were missed.
    fn miss_late_runs(self, job: &ScheduledJob) -> RunDecision {
        let times =
            job.summary.schedule.times_after(job.decided_until, &self.group.job_schedule.zone);
        let late_times: Vec<_> =
            times.take_while(|due| self.is_late(*due)).take(MISSED_RUNS_MAX + 1).collect();
        let count =
            u32::try_from(late_times.len()).ok().filter(|_| late_times.len() <= MISSED_RUNS_MAX);
        let last_late_time = late_times.last().copied().filter(|_| count.is_some());
        let until = last_late_time
            .unwrap_or(UnixTime(self.wall_time.0.saturating_sub(START_DELAY_SECS_MAX + 1)));
        RunDecision::Miss(MissedRuns { until, count, reason: UNOBSERVED_REASON.to_owned() })
    }

    /// Returns the best server for a run, other than `tried`. The choice is stable while nothing
    /// changes, so that a job's output stays in one journal.
    fn choose_server(self, release: ReleaseId, tried: Option<NodeId>) -> Option<NodeId> {
        let Self { now, cluster, reports: health_reports, name, .. } = self;
        let rank = |node: NodeId| {
            let report = health_reports.fresh_report(now, cluster, node)?;
            let condition = &report.services.get(name)?.condition;
            let can_run = report.staged.contains(&release)
                && !matches!(condition, ServiceCondition::SwitchedOff { .. })
                && cluster.maintenance_of(node).is_none()
                && health_reports.can_take_work(now, node);
            // After a failed attempt, the servers are tried round-robin. Otherwise two servers that
            // never begin would pass the run back and forth.
            let was_tried = tried.is_some_and(|tried| node < tried);
            can_run.then_some((was_tried, !condition.is_available(), node))
        };
        let other_servers = self.group.counted_members().filter(|node| Some(*node) != tried);
        other_servers.filter_map(rank).min().map(|(.., node)| node)
    }
}

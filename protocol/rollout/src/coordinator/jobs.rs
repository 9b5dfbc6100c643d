//! Job scheduler: decides which run of a job is due, and on which server (rule Jobs of
//! `docs/safety.md`).
//!
//! The scheduler polls once a second, and proposes the decisions that are missing from the log. The
//! log rejects duplicates.

use core::time::Duration;
use std::collections::BTreeMap;

use crate::agent::controller::permit::ECHO_TIMEOUT;
use crate::agent::report::ServiceCondition;
use crate::cluster::ClusterState;
use crate::cluster::group::Group;
use crate::cluster::job::{
    JobCommand, MissedRuns, OpenRun, RunDecision, RunId, START_DELAY_SECS_MAX, ScheduledJob,
};
use crate::coordinator::health_reports::HealthReports;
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
const PREVIOUS_RUN_TIMEOUT: u64 = 2;

/// Number of missed runs that are counted at once. A clock that jumps by years must not keep the
/// leader busy.
const MISSED_RUNS_MAX: usize = 1_000;

/// Reason for missed runs that this leader did not observe when they were due.
const UNOBSERVED_REASON: &str = "the mesh had no quorum at that time, or its clocks differ";

/// The leader's state about jobs that is not in the log.
#[derive(Debug, Default)]
pub(super) struct JobScheduler {
    /// Open runs, each with the time of its last change.
    open_runs: BTreeMap<RunId, (OpenRun, Instant)>,
    /// Runs that are due and cannot be assigned, with the cause.
    blocked: BTreeMap<RunId, String>,
}

/// Inputs of one poll of a group's jobs.
#[derive(Clone, Copy)]
struct GroupPoll<'a> {
    now: Instant,
    wall: UnixTime,
    cluster: &'a ClusterState,
    reports: &'a HealthReports,
    name: &'a GroupName,
    group: &'a Group,
}

impl JobScheduler {
    /// Returns the commands that are due when the wall clock shows `wall`.
    pub(super) fn poll(
        &mut self,
        (now, wall): (Instant, UnixTime),
        cluster: &ClusterState,
        reports: &HealthReports,
    ) -> Vec<JobCommand> {
        let since = |id: &RunId, run: OpenRun| {
            self.open_runs.get(id).filter(|(seen, _)| *seen == run).map_or(now, |(_, since)| *since)
        };
        self.open_runs =
            cluster.open_runs().map(|(id, run)| (id.clone(), (run, since(&id, run)))).collect_map();
        let blocked = core::mem::take(&mut self.blocked);
        let mut commands = Vec::new();
        for (name, group) in cluster.groups() {
            let (poll, desired) = (
                GroupPoll { now, wall, cluster, reports, name, group },
                cluster.desired_jobs(group),
            );
            let mut may_plan = true;
            for job in group.timetable.jobs.values() {
                let open = job.run.and_then(|run| self.decide_open_run(poll, job, run));
                let due = group.timetable.next_due(job).filter(|due| *due <= wall);
                // A new schedule applies from its log entry on. A run that is due before that entry
                // would be dropped silently.
                let is_kept = group.timetable.is_unchanged(job, desired);
                may_plan &= is_kept || due.is_none();
                let next = due.and_then(|due| {
                    let id = job.id(name, due);
                    let decision =
                        self.decide_due_run(poll, job, &id, blocked.get(&id), is_kept)?;
                    Some(JobCommand::Decide(id, decision))
                });
                commands.extend(open.into_iter().chain(next));
            }
            if may_plan && !group.timetable.is_up_to_date(desired) {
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
        let decision = if run.begun.is_none() && poll.is_late(run.due) {
            missed_once(run.due, format!("{} did not begin it in time", server()))
        } else if run.begun.is_none() || mutant::active(Mutant::JobTwice) {
            let other = || poll.choose_server(run.release, Some(run.node));
            RunDecision::Assign((waited >= BEGIN_TIMEOUT).then(other)??)
        } else if poll.cluster.removed().contains_key(&run.node) {
            RunDecision::GiveUp(format!("{} was removed from the mesh", server()))
        } else {
            // An unreachable server may still run the job, until its own timer kills it.
            let longest = [ECHO_TIMEOUT, PROCESS_START_TIMEOUT, JOB_STOP_TIMEOUT];
            let longest = longest.into_iter().fold(run.timeout, Duration::saturating_add);
            let is_over = waited > longest || mutant::active(Mutant::JobBesideItself);
            (is_over && poll.is_unreachable(run.node)).then_some(())?;
            RunDecision::GiveUp(format!("{} does not answer, and the timeout has passed", server()))
        };
        Some(JobCommand::Decide(id, decision))
    }

    /// Decides about the first run that is due; `None` if the run should wait. `blocked` is the
    /// reason why it waited at the last poll.
    fn decide_due_run(
        &mut self,
        poll: GroupPoll<'_>,
        job: &ScheduledJob,
        id: &RunId,
        blocked: Option<&String>,
        is_kept: bool,
    ) -> Option<RunDecision> {
        if poll.is_late(id.due) {
            let Some(reason) = blocked else { return Some(poll.miss_late_runs(job)) };
            self.blocked.insert(id.clone(), reason.clone());
            return Some(missed_once(id.due, reason.clone()));
        }
        if !is_kept && (poll.group.policy.jobs_off || poll.group.maintenance().is_some()) {
            return Some(missed_once(id.due, "jobs were turned off at that moment".to_owned()));
        }
        let release = poll.group.timetable.release?;
        let reason = match job.run {
            Some(run) if run.begun.is_some() && !poll.is_unreachable(run.node) => {
                let has_waited = poll.wall.0 >= id.due.0.saturating_add(PREVIOUS_RUN_TIMEOUT);
                if has_waited && poll.reports.has_waited_for_reports(poll.now) {
                    return Some(RunDecision::Skip);
                }
                "the previous run had not ended".to_owned()
            }
            Some(run) => format!(
                "the previous run may go on until its timeout of {:?}, on {server}, which does not answer. If that server is gone \
                 for good: baton server remove {server}",
                run.timeout,
                server = poll.cluster.node_name(run.node),
            ),
            None => match poll.choose_server(release, None) {
                Some(node) => return Some(RunDecision::Assign(node)),
                None => format!(
                    "no server of {} could run it: each was silent, in maintenance, stopped, or without the release {}",
                    poll.name,
                    poll.cluster.version_of(release)
                ),
            },
        };
        self.blocked.insert(id.clone(), reason);
        None
    }
}

fn missed_once(due: UnixTime, reason: String) -> RunDecision {
    RunDecision::Miss(MissedRuns { until: due, count: Some(1), reason })
}

impl GroupPoll<'_> {
    fn is_late(self, due: UnixTime) -> bool {
        self.wall.0 > due.0.saturating_add(START_DELAY_SECS_MAX)
    }

    fn is_unreachable(self, node: NodeId) -> bool {
        self.reports.fresh_report(self.now, self.cluster, node).is_none()
    }

    /// Returns the decision that all runs which are late were missed.
    fn miss_late_runs(self, job: &ScheduledJob) -> RunDecision {
        let times = job.title.schedule.after(job.until, &self.group.timetable.zone);
        let late: Vec<_> =
            times.take_while(|due| self.is_late(*due)).take(MISSED_RUNS_MAX + 1).collect();
        let count = u32::try_from(late.len()).ok().filter(|_| late.len() <= MISSED_RUNS_MAX);
        let last = late.last().copied().filter(|_| count.is_some());
        let until = last.unwrap_or(UnixTime(self.wall.0.saturating_sub(START_DELAY_SECS_MAX + 1)));
        RunDecision::Miss(MissedRuns { until, count, reason: UNOBSERVED_REASON.to_owned() })
    }

    /// Returns the best server for a run, other than `tried`. The choice is stable while nothing
    /// changes, so that a job's output stays in one journal.
    fn choose_server(self, release: ReleaseId, tried: Option<NodeId>) -> Option<NodeId> {
        let Self { now, cluster, reports: evidence, name, .. } = self;
        let rank = |node: NodeId| {
            let report = evidence.fresh_report(now, cluster, node)?;
            let condition = &report.services.get(name)?.condition;
            let can_run = report.staged.contains(&release)
                && !matches!(condition, ServiceCondition::SwitchedOff { .. })
                && cluster.maintenance_of(node).is_none()
                && !evidence.is_duplicated(now, node);
            // After a failed attempt, the servers are tried round-robin. Otherwise two servers that
            // never begin would pass the run back and forth.
            let was_tried = tried.is_some_and(|tried| node < tried);
            can_run.then_some((was_tried, !condition.is_available(), node))
        };
        let others = self.group.counted().filter(|node| Some(*node) != tried);
        others.filter_map(rank).min().map(|(.., node)| node)
    }
}

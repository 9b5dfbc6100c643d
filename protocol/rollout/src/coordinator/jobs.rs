//! Scheduler: which run of a job is due, and on which server (rule Jobs of `docs/safety.md`).
//!
//! The scheduler looks once a second, and proposes what the log still lacks. The log refuses a decision that it has already.

use core::time::Duration;
use std::collections::BTreeMap;

use crate::agent::controller::permit::ECHO_MAX;
use crate::agent::report::Condition;
use crate::coordinator::evidence::Evidence;
use crate::fleet::Fleet;
use crate::fleet::group::Group;
use crate::fleet::job::{Job, JobCommand, LATE_MAX, Missed, OpenRun, RunDecision, RunId};
use baton_base::collect::CollectTree as _;
use baton_base::id::{GroupName, NodeId, ReleaseId};
use baton_base::limits::JOB_STOP_TIMEOUT;
use baton_base::mutant::{self, Mutant};
use baton_base::time::{Instant, UnixTime};

/// Time in which a server must begin its run. Then the next server gets it.
const BEGIN_WITHIN: Duration = Duration::from_secs(5);

/// Time that a server may need from the log's answer to the start of the job's process.
const START_WITHIN: Duration = Duration::from_secs(5);

/// Seconds for which a run waits for the report that the previous one has ended.
const END_AWAITED_FOR: u64 = 2;

/// Number of missed runs that are counted at once. A clock that jumps by years must not keep the leader busy.
const COUNTED_MAX: usize = 1_000;

/// Cause of missed runs that this leader has not seen at their time.
const UNSEEN: &str = "the mesh had no quorum at that time, or its clocks differ";

/// Knowledge of the leader about jobs besides the log.
#[derive(Debug, Default)]
pub(super) struct Scheduler {
    /// Open runs, and since when each has been as it is.
    seen: BTreeMap<RunId, (OpenRun, Instant)>,
    /// Runs that are due and cannot be assigned, with the cause.
    hindered: BTreeMap<RunId, String>,
}

/// Inputs of one look at a group.
#[derive(Clone, Copy)]
struct Look<'a> {
    now: Instant,
    wall: UnixTime,
    fleet: &'a Fleet,
    evidence: &'a Evidence,
    name: &'a GroupName,
    group: &'a Group,
}

impl Scheduler {
    /// Returns the commands that are due when the wall clock shows `wall`.
    pub(super) fn look(
        &mut self,
        (now, wall): (Instant, UnixTime),
        fleet: &Fleet,
        evidence: &Evidence,
    ) -> Vec<JobCommand> {
        let since = |id: &RunId, run: OpenRun| {
            self.seen.get(id).filter(|(seen, _)| *seen == run).map_or(now, |(_, since)| *since)
        };
        self.seen =
            fleet.open_runs().map(|(id, run)| (id.clone(), (run, since(&id, run)))).collect_map();
        let hindered = core::mem::take(&mut self.hindered);
        let mut commands = Vec::new();
        for (name, group) in fleet.groups() {
            let (look, wanted) =
                (Look { now, wall, fleet, evidence, name, group }, fleet.wanted_jobs(group));
            let mut may_plan = true;
            for job in group.timetable.jobs.values() {
                let open = job.run.and_then(|run| self.of_open_run(look, job, run));
                let due = group.timetable.next_of(job).filter(|due| *due <= wall);
                // A new schedule counts from its entry on. A run that is due before then would vanish without a word.
                let is_kept = group.timetable.keeps(job, wanted);
                may_plan &= is_kept || due.is_none();
                let next = due.and_then(|due| {
                    let id = job.id(name, due);
                    let decision = self.of_due_run(look, job, &id, hindered.get(&id), is_kept)?;
                    Some(JobCommand::Decide(id, decision))
                });
                commands.extend(open.into_iter().chain(next));
            }
            if may_plan && !group.timetable.follows(wanted) {
                commands.push(JobCommand::Plan(name.clone()));
            }
        }
        commands
    }

    /// Moves a run that its server does not begin, and ends one whose server will not report.
    fn of_open_run(&self, look: Look<'_>, job: &Job, run: OpenRun) -> Option<JobCommand> {
        let id = job.id(look.name, run.due);
        let waited = look.now.since(self.seen.get(&id)?.1);
        let server = || look.fleet.called(run.node);
        let decision = if run.begun.is_none() && look.is_late(run.due) {
            missed_once(run.due, format!("{} did not begin it in time", server()))
        } else if run.begun.is_none() || mutant::active(Mutant::JobTwice) {
            let other = || look.server(run.release, Some(run.node));
            RunDecision::Assign((waited >= BEGIN_WITHIN).then(other)??)
        } else if look.fleet.removed().contains_key(&run.node) {
            RunDecision::GiveUp(format!("{} was removed from the mesh", server()))
        } else {
            // A silent server may still run the job, until its own timer kills it.
            let longest = [ECHO_MAX, START_WITHIN, JOB_STOP_TIMEOUT];
            let longest = longest.into_iter().fold(run.timeout, Duration::saturating_add);
            let is_over = waited > longest || mutant::active(Mutant::JobBesideItself);
            (is_over && look.is_silent(run.node)).then_some(())?;
            RunDecision::GiveUp(format!("{} does not answer, and the timeout has passed", server()))
        };
        Some(JobCommand::Decide(id, decision))
    }

    /// Decides about the first run that is due, unless it should wait. `hindered` is why it has waited at the last look.
    fn of_due_run(
        &mut self,
        look: Look<'_>,
        job: &Job,
        id: &RunId,
        hindered: Option<&String>,
        is_kept: bool,
    ) -> Option<RunDecision> {
        if look.is_late(id.due) {
            let Some(reason) = hindered else { return Some(look.missed_unseen(job)) };
            self.hindered.insert(id.clone(), reason.clone());
            return Some(missed_once(id.due, reason.clone()));
        }
        if !is_kept && (look.group.policy.jobs_off || look.group.maintenance().is_some()) {
            return Some(missed_once(id.due, "jobs were turned off at that moment".to_owned()));
        }
        let release = look.group.timetable.release?;
        let reason = match job.run {
            Some(run) if run.begun.is_some() && !look.is_silent(run.node) => {
                let has_waited = look.wall.0 >= id.due.0.saturating_add(END_AWAITED_FOR);
                if has_waited && look.evidence.has_listened(look.now) {
                    return Some(RunDecision::Skip);
                }
                "the previous run had not ended".to_owned()
            }
            Some(run) => format!(
                "the previous run may go on until its timeout of {:?}, on {server}, which does not answer. If that server is gone \
                 for good: baton server remove {server}",
                run.timeout,
                server = look.fleet.called(run.node),
            ),
            None => match look.server(release, None) {
                Some(node) => return Some(RunDecision::Assign(node)),
                None => format!(
                    "no server of {} could run it: each was silent, in maintenance, stopped, or without the release {}",
                    look.name,
                    look.fleet.version_of(release)
                ),
            },
        };
        self.hindered.insert(id.clone(), reason);
        None
    }
}

fn missed_once(due: UnixTime, reason: String) -> RunDecision {
    RunDecision::Miss(Missed { until: due, count: Some(1), reason })
}

impl Look<'_> {
    fn is_late(self, due: UnixTime) -> bool {
        self.wall.0 > due.0.saturating_add(LATE_MAX)
    }

    fn is_silent(self, node: NodeId) -> bool {
        self.evidence.fresh(self.now, self.fleet, node).is_none()
    }

    /// Returns the decision that all runs which are late were missed.
    fn missed_unseen(self, job: &Job) -> RunDecision {
        let times = job.title.schedule.after(job.until, &self.group.timetable.zone);
        let late: Vec<_> =
            times.take_while(|due| self.is_late(*due)).take(COUNTED_MAX + 1).collect();
        let count = u32::try_from(late.len()).ok().filter(|_| late.len() <= COUNTED_MAX);
        let last = late.last().copied().filter(|_| count.is_some());
        let until = last.unwrap_or(UnixTime(self.wall.0.saturating_sub(LATE_MAX + 1)));
        RunDecision::Miss(Missed { until, count, reason: UNSEEN.to_owned() })
    }

    /// Returns the best server for a run, other than `tried`. While nothing changes it is always the same one, so that the output
    /// of a job is in one journal.
    fn server(self, release: ReleaseId, tried: Option<NodeId>) -> Option<NodeId> {
        let Self { now, fleet, evidence, name, .. } = self;
        let rank = |node: NodeId| {
            let report = evidence.fresh(now, fleet, node)?;
            let condition = &report.services.get(name)?.condition;
            let can_run = report.staged.contains(&release)
                && !matches!(condition, Condition::SwitchedOff { .. })
                && fleet.maintenance_of(node).is_none()
                && !evidence.is_double(now, node);
            // After a failed try, the turn goes round, or two servers that never begin would pass the run back and forth.
            let has_had_turn = tried.is_some_and(|tried| node < tried);
            can_run.then_some((has_had_turn, !condition.is_available(), node))
        };
        let others = self.group.counted().filter(|node| Some(*node) != tried);
        others.filter_map(rank).min().map(|(.., node)| node)
    }
}

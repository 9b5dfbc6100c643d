//! Applies job commands to the cluster state: planning a group's jobs, and assigning, beginning and
//! ending their runs.

use std::collections::VecDeque;

use super::state::{
    JobCommand, MissedRuns, OpenRun, PastRun, RunDecision, RunId, RunReport, RunResult,
    START_DELAY_SECS_MAX, ScheduledJob,
};
use crate::log::event::{ClusterEvent, CommandRejection};
use crate::state::ClusterState;
use crate::task::state::TaskOutcome;
use baton_base::id::{GroupName, LogIndex, NodeId, Nonce};
use baton_base::limits::{JOB_HISTORY, JOBS_MAX, REASON_BYTES_MAX};
use baton_base::mutant::Mutant;
use baton_base::time::UnixTime;
use baton_base::{mutant, text};

/// How far in the future a job's last decided time may be when the job is planned again. A larger
/// gap comes from a wrong clock, and would keep the job from running until then.
const CLOCK_LEAD_SECS_MAX: u64 = 3_600;

/// Log entry that is being applied.
#[derive(Clone, Copy)]
struct CurrentEntry {
    index: LogIndex,
    at: UnixTime,
}

impl ClusterState {
    pub(crate) fn apply_job(
        &mut self,
        (index, at): (LogIndex, UnixTime),
        by: NodeId,
        command: &JobCommand,
    ) -> Result<Vec<ClusterEvent>, CommandRejection> {
        let entry = CurrentEntry { index, at };
        let id = match command {
            JobCommand::Plan(name) => return self.plan_jobs(name, at).map(|()| Vec::new()),
            JobCommand::Decide(id, _) | JobCommand::Report(id, ..) => id,
        };
        let group = self.group_mut(&id.group)?;
        let (is_member, schedule) = (group.members.contains_key(&by), &mut group.job_schedule);
        let job = schedule.jobs.get_mut(&id.job).ok_or_else(|| already_decided(id))?;
        let previous_node = job.run.map(|run| run.node);
        let is_applied = match command {
            JobCommand::Decide(_, RunDecision::Assign(node)) => {
                let (due, node, timeout) = (id.due, *node, job.summary.timeout);
                let run = |release| OpenRun { due, node, release, timeout, begin_nonce: None };
                job.assign(due, node, schedule.release.map(run))
            }
            JobCommand::Decide(_, RunDecision::Skip) => job.skip(entry, id.due),
            JobCommand::Decide(_, RunDecision::Miss(missed)) => job.miss(entry, id.due, missed),
            JobCommand::Decide(_, RunDecision::GiveUp(reason)) => {
                job.end(entry, id.due, &TaskOutcome::Unknown { reason: reason.clone() })
            }
            JobCommand::Report(_, _, RunReport::Killed((release, reason))) => {
                let run = OpenRun {
                    due: id.due,
                    node: by,
                    release: *release,
                    timeout: job.summary.timeout,
                    begin_nonce: None,
                };
                let is_applied = is_member && job.interrupt(entry, run, reason);
                return is_applied
                    .then(|| vec![ClusterEvent::RunChanged(by)])
                    .ok_or_else(|| already_decided(id));
            }
            JobCommand::Report(_, nonce, report) => job.report(entry, id.due, (by, *nonce), report),
            JobCommand::Plan(_) => false,
        };
        let servers = previous_node.into_iter().chain(job.run.map(|run| run.node));
        is_applied
            .then(|| servers.map(ClusterEvent::RunChanged).collect())
            .ok_or_else(|| already_decided(id))
    }

    /// Updates a group's schedule with the jobs of the release in service. A changed schedule
    /// counts from `now`.
    fn plan_jobs(&mut self, name: &GroupName, now: UnixTime) -> Result<(), CommandRejection> {
        let group =
            self.groups.get(name).ok_or(CommandRejection::Unknown(format!("group {name}")))?;
        let (desired, mut schedule) = (self.desired_jobs(group), group.job_schedule.clone());
        for job in schedule.jobs.values_mut() {
            if !group.job_schedule.is_unchanged(job, desired) {
                let is_clock_error = !job.is_planned
                    && job.decided_until.0 > now.0.saturating_add(CLOCK_LEAD_SECS_MAX);
                job.decided_until = if is_clock_error { now } else { job.decided_until.max(now) };
                job.is_planned = false;
            }
        }
        for summary in desired.summaries {
            let job = schedule.jobs.entry(summary.name.clone()).or_insert_with(|| ScheduledJob {
                summary: summary.clone(),
                is_planned: true,
                decided_until: now,
                run: None,
                past_runs: VecDeque::new(),
            });
            (job.summary, job.is_planned) = (summary.clone(), true);
        }
        // Removed jobs stay for a while, because a rollback brings them back and admins look for
        // their results.
        let removed_jobs =
            schedule.jobs.values().filter(|job| !job.is_planned && job.run.is_none());
        let mut removed_by_age: Vec<_> =
            removed_jobs.map(|job| (job.decided_until, job.summary.name.clone())).collect();
        removed_by_age.sort();
        for (_, name) in removed_by_age.iter().rev().skip(JOBS_MAX) {
            schedule.jobs.remove(name);
        }
        (schedule.release, schedule.zone) = (desired.release, desired.zone.clone());
        self.group_mut(name)?.job_schedule = schedule;
        Ok(())
    }
}

fn already_decided(id: &RunId) -> CommandRejection {
    CommandRejection::InvalidState(format!("this run of the job {} is decided already", id.job))
}

/// Each transition returns whether it is valid in the job's current state. An invalid one changes
/// nothing.
impl ScheduledJob {
    fn is_undecided(&self, due: UnixTime) -> bool {
        self.is_planned && due > self.decided_until
    }

    fn assign(&mut self, due: UnixTime, node: NodeId, new_run: Option<OpenRun>) -> bool {
        let is_undecided = self.is_undecided(due);
        match &mut self.run {
            // The server of a begun run may be unreachable and still be running the job.
            Some(run) if run.begin_nonce.is_some() && !mutant::active(Mutant::JobTwice) => {
                return false;
            }
            Some(run) if run.due == due => (run.node, run.begin_nonce) = (node, None),
            None if is_undecided && new_run.is_some() => {
                (self.run, self.decided_until) = (new_run, due)
            }
            _ => return false,
        }
        true
    }

    fn skip(&mut self, entry: CurrentEntry, due: UnixTime) -> bool {
        let is_valid = self.is_undecided(due) && self.run.is_some();
        if is_valid {
            self.decided_until = due;
            self.record(entry, due, RunResult::Skipped);
        }
        is_valid
    }

    fn miss(&mut self, entry: CurrentEntry, due: UnixTime, missed: &MissedRuns) -> bool {
        let unstarted_run = self.run.take_if(|run| run.due == due && run.begin_nonce.is_none());
        if unstarted_run.is_none() && !self.is_undecided(due) {
            return false;
        }
        self.decided_until = self.decided_until.max(due).max(missed.until);
        if !mutant::active(Mutant::JobMissedSilently) {
            let reason = text::shorten(&missed.reason, REASON_BYTES_MAX / 2);
            self.record(entry, due, RunResult::Missed(MissedRuns { reason, ..missed.clone() }));
        }
        true
    }

    fn report(
        &mut self,
        entry: CurrentEntry,
        due: UnixTime,
        (by, nonce): (NodeId, Nonce),
        report: &RunReport,
    ) -> bool {
        let Some(run) = self.run.as_mut().filter(|run| run.due == due && run.node == by) else {
            return false;
        };
        let is_in_time = entry.at.0 <= due.0.saturating_add(START_DELAY_SECS_MAX);
        match (report, run.begin_nonce) {
            (RunReport::Begin, None) if is_in_time => run.begin_nonce = Some(nonce),
            (RunReport::Return, Some(begin_nonce)) if begin_nonce == nonce => {
                run.begin_nonce = None
            }
            (RunReport::End(outcome), Some(begin_nonce)) if begin_nonce == nonce => {
                return self.end(entry, due, outcome);
            }
            _ => return false,
        }
        true
    }

    fn end(&mut self, entry: CurrentEntry, due: UnixTime, outcome: &TaskOutcome) -> bool {
        let ended_run = self.run.take_if(|run| run.due == due && run.begin_nonce.is_some());
        ended_run
            .map(|run| self.record(entry, due, RunResult::Ended(run, outcome.shortened())))
            .is_some()
    }

    /// Records that background processes of a finished run were killed. Later runs may have pushed
    /// its first result out of the history.
    fn interrupt(&mut self, entry: CurrentEntry, run: OpenRun, reason: &str) -> bool {
        let is_over = run.due <= self.decided_until
            && self.run.is_none_or(|open_run| open_run.due != run.due);
        if !is_over || self.interrupted_on(run.node).any(|due| due == run.due) {
            return false;
        }
        self.past_runs.retain(|past_run| !matches!(&past_run.result, RunResult::Ended(ended, TaskOutcome::Succeeded) if (ended.due, ended.node) == (run.due, run.node)));
        let outcome = TaskOutcome::Unknown { reason: reason.to_owned() };
        self.record(entry, run.due, RunResult::Ended(run, outcome.shortened()));
        true
    }

    fn record(
        &mut self,
        CurrentEntry { index, at }: CurrentEntry,
        due: UnixTime,
        result: RunResult,
    ) {
        self.past_runs.push_back(PastRun { index, at, due, result });
        if self.past_runs.len() > JOB_HISTORY {
            // The last result other than a skip stays, because it says whether the job is in
            // trouble.
            let last_result_index =
                self.past_runs.iter().rposition(|it| it.result != RunResult::Skipped);
            self.past_runs.remove(usize::from(last_result_index == Some(0)));
        }
    }
}

#[cfg(test)]
mod tests {
    use core::time::Duration;

    use super::*;
    use baton_spec::job::JobSummary;

    #[test]
    fn skipped_runs_do_not_push_the_last_failure_out_of_the_history() {
        let title = JobSummary {
            name: "report".parse().unwrap(),
            schedule: "* * * * *".parse().unwrap(),
            timeout: Duration::from_secs(1),
        };
        let until = UnixTime(0);
        let mut job = ScheduledJob {
            summary: title,
            is_planned: true,
            decided_until: until,
            run: None,
            past_runs: VecDeque::new(),
        };
        let entry = CurrentEntry { index: LogIndex::default(), at: until };
        let missed = RunResult::Missed(MissedRuns { until, count: Some(1), reason: String::new() });
        job.record(entry, until, missed.clone());
        for due in 1..=30 {
            job.record(entry, UnixTime(due), RunResult::Skipped);
        }
        assert_eq!(job.past_runs.len(), JOB_HISTORY);
        assert_eq!(job.past_runs[0].result, missed);
        assert_eq!(job.past_runs[JOB_HISTORY - 1].due, UnixTime(30));
    }

    #[test]
    fn killing_background_processes_marks_a_successful_run_interrupted_once() {
        let (timeout, due) = (Duration::from_secs(1), UnixTime(60));
        let title = JobSummary {
            name: "report".parse().unwrap(),
            schedule: "* * * * *".parse().unwrap(),
            timeout,
        };
        let run = OpenRun {
            due,
            node: NodeId([1; 32]),
            release: baton_base::id::ReleaseId([2; 32]),
            timeout,
            begin_nonce: Some(Nonce(1)),
        };
        let mut job = ScheduledJob {
            summary: title,
            is_planned: true,
            decided_until: due,
            run: Some(run),
            past_runs: VecDeque::new(),
        };
        let entry = CurrentEntry { index: LogIndex::default(), at: due };
        assert!(!job.interrupt(entry, run, "killed"), "the run is still open");
        assert!(job.end(entry, due, &TaskOutcome::Succeeded));
        assert!(
            !job.interrupt(entry, OpenRun { due: UnixTime(120), ..run }, "killed"),
            "there was no such run"
        );
        assert!(job.interrupt(entry, run, "killed") && !job.interrupt(entry, run, "killed"));
        let results = Vec::from_iter(job.past_runs.iter().map(|it| &it.result));
        assert_eq!(
            results,
            [&RunResult::Ended(run, TaskOutcome::Unknown { reason: "killed".to_owned() })]
        );
    }
}

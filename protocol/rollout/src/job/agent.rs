//! Runs of scheduled jobs on this server. Each run starts at most once, even if the daemon crashes.
//!
//! The daemon proposes `Begin` with a fresh nonce, and starts the job only if the log echoes that
//! nonce in time. A nonce that is not this daemon's belongs to an earlier daemon, which may have
//! started the job already.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use super::state::{JobCommand, OpenRun, RunId, RunReport};
use crate::permit::timing::{ECHO_TIMEOUT, REPEAT_INTERVAL};
use crate::task::state::TaskOutcome;
use baton_base::id::{Nonce, ReleaseId};
use baton_base::mutant::{self, Mutant};
use baton_base::time::Instant;

/// Action of the runtime for a run of a job. The runtime answers with the result.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum JobAction {
    /// Run the job from this release.
    Start(RunId, ReleaseId),
    /// Find out how the run ends or has ended. An earlier daemon may have started it.
    Find(RunId, ReleaseId),
}

/// Processes that outlive the main process of a job run. They do not block later runs.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LeftoverProcesses {
    /// Run that has started them.
    pub run: RunId,
    /// Release whose files they use.
    pub release: ReleaseId,
    /// Reason why they were killed; `None` while they may run.
    pub kill_reason: Option<String>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum JobOutput {
    Act(JobAction),
    /// Command for the leader. It may be lost or refused silently, and is repeated.
    Propose(JobCommand),
}

#[derive(Clone, Debug)]
enum State {
    /// No request has been sent yet, or the last one has expired.
    Idle,
    /// `Begin` was first proposed with this nonce at this time.
    Requesting(Nonce, Instant),
    /// The runtime was told to start or to find the job.
    Dispatched(Nonce),
    /// The job has ended, and the log does not know yet.
    Ended(Nonce, TaskOutcome),
}

#[derive(Debug)]
struct AssignedRun {
    run: OpenRun,
    state: State,
    repeat_at: Instant,
}

/// Tracks the job runs that the leader has assigned to this node.
#[derive(Debug)]
pub struct JobHolder {
    runs: BTreeMap<RunId, AssignedRun>,
    /// This daemon's nonces are greater than `first_nonce`, and at most `last_nonce`.
    first_nonce: Nonce,
    last_nonce: Nonce,
    leftovers: Vec<LeftoverProcesses>,
    /// Time of the next report of killed processes; `None` if the log has them all.
    report_at: Option<Instant>,
    outputs: VecDeque<JobOutput>,
}

impl JobHolder {
    /// Creates a tracker whose requests use nonces above `nonce`, which is random.
    pub fn new(nonce: Nonce) -> Self {
        Self {
            runs: BTreeMap::new(),
            first_nonce: nonce,
            last_nonce: nonce,
            leftovers: Vec::new(),
            report_at: None,
            outputs: VecDeque::new(),
        }
    }

    pub fn update_runs(&mut self, now: Instant, runs: &BTreeMap<RunId, OpenRun>) {
        self.runs.retain(|id, _| runs.contains_key(id));
        for (id, run) in runs {
            let new_run = AssignedRun { run: *run, state: State::Idle, repeat_at: now };
            let assigned_run = self.runs.entry(id.clone()).or_insert(new_run);
            if assigned_run.run != *run {
                (assigned_run.run, assigned_run.repeat_at) = (*run, now);
            }
        }
    }

    /// Takes every step that is due. A run waits until `can_start` allows its release.
    pub fn advance(&mut self, now: Instant, can_start: impl Fn(ReleaseId) -> bool) {
        for (id, assigned_run) in
            self.runs.iter_mut().filter(|(_, assigned_run)| now >= assigned_run.repeat_at)
        {
            assigned_run.repeat_at = now.after(REPEAT_INTERVAL);
            if matches!(assigned_run.state, State::Requesting(_, since) if now.since(since) > ECHO_TIMEOUT)
            {
                assigned_run.state = State::Idle;
            }
            let release = assigned_run.run.release;
            let report = |nonce, run_report| {
                JobOutput::Propose(JobCommand::Report(id.clone(), nonce, run_report))
            };
            let is_own_nonce = |nonce| self.first_nonce < nonce && nonce <= self.last_nonce;
            let output = match (assigned_run.state.clone(), assigned_run.run.begin_nonce) {
                (State::Dispatched(_), _) => continue,
                (State::Ended(nonce, outcome), _) => report(nonce, RunReport::End(outcome)),
                (State::Requesting(nonce, _), None) => report(nonce, RunReport::Begin),
                (State::Idle, None) if !can_start(release) => continue,
                (State::Idle, None) => {
                    self.last_nonce = self.last_nonce.next();
                    assigned_run.state = State::Requesting(self.last_nonce, now);
                    report(self.last_nonce, RunReport::Begin)
                }
                (State::Requesting(nonce, _), Some(begun_nonce)) if nonce == begun_nonce => {
                    assigned_run.state = State::Dispatched(begun_nonce);
                    JobOutput::Act(JobAction::Start(id.clone(), release))
                }
                // The echo came too late, so the run is handed back. The leader counts the job's
                // timeout from the `Begin` entry on, and a late start could overlap with the next
                // run.
                (_, Some(begun_nonce)) if is_own_nonce(begun_nonce) => {
                    report(begun_nonce, RunReport::Return)
                }
                // An earlier daemon has begun the run, and may have started the job.
                (_, Some(begun_nonce)) => {
                    assigned_run.state = State::Dispatched(begun_nonce);
                    let forgets_earlier_start = mutant::active(Mutant::JobForgotten);
                    let action =
                        if forgets_earlier_start { JobAction::Start } else { JobAction::Find };
                    JobOutput::Act(action(id.clone(), release))
                }
            };
            self.outputs.push_back(output);
        }
    }

    /// Replaces the known leftovers. The runtime keeps listing killed ones for a few minutes.
    pub fn set_leftovers(&mut self, leftovers: Vec<LeftoverProcesses>) {
        self.leftovers = leftovers;
    }

    /// Returns the releases whose files the leftovers need.
    pub fn needed_releases(&self) -> impl Iterator<Item = ReleaseId> {
        self.leftovers.iter().filter(|it| it.kill_reason.is_none()).map(|it| it.release)
    }

    /// Reports the killed leftovers, until the log has their runs among the `interrupted` ones.
    pub fn report_killed(&mut self, now: Instant, interrupted: &BTreeSet<RunId>) {
        let unreported = self.leftovers.iter().filter(|it| !interrupted.contains(&it.run));
        let report = |leftover: &LeftoverProcesses| {
            let report = RunReport::Killed((leftover.release, leftover.kill_reason.clone()?));
            Some(JobOutput::Propose(JobCommand::Report(
                leftover.run.clone(),
                Nonce::default(),
                report,
            )))
        };
        let reports = Vec::from_iter(unreported.filter_map(report));
        if reports.is_empty() {
            self.report_at = None;
        } else if self.report_at.is_none_or(|at| now >= at) {
            self.report_at = Some(now.after(REPEAT_INTERVAL));
            self.outputs.extend(reports);
        }
    }

    pub fn on_ended(&mut self, now: Instant, id: &RunId, outcome: &TaskOutcome) {
        if let Some(assigned_run) = self.runs.get_mut(id)
            && let State::Dispatched(nonce) = assigned_run.state
        {
            (assigned_run.state, assigned_run.repeat_at) =
                (State::Ended(nonce, outcome.shortened()), now);
        }
    }

    pub fn poll_output(&mut self) -> Option<JobOutput> {
        self.outputs.pop_front()
    }

    /// Returns when [`JobHolder::advance`] has something to do without any input.
    pub fn poll_timeout(&self) -> Option<Instant> {
        let undispatched_runs = self
            .runs
            .values()
            .filter(|assigned_run| !matches!(assigned_run.state, State::Dispatched(_)));
        undispatched_runs.map(|assigned_run| assigned_run.repeat_at).chain(self.report_at).min()
    }
}

#[cfg(test)]
mod tests {
    use core::time::Duration;

    use super::*;
    use baton_base::id::NodeId;
    use baton_base::time::UnixTime;

    const RELEASE: ReleaseId = ReleaseId([1; 32]);

    fn id() -> RunId {
        RunId { group: "web".parse().unwrap(), job: "mail".parse().unwrap(), due: UnixTime(60) }
    }

    /// Applies a state of the log at `second`, and returns the holder's outputs.
    fn step(holder: &mut JobHolder, second: u64, begun_nonce: Option<u64>) -> Vec<JobOutput> {
        let (node, timeout, begun_nonce) =
            (NodeId([1; 32]), Duration::ZERO, begun_nonce.map(Nonce));
        let run =
            OpenRun { due: id().due, node, release: RELEASE, timeout, begin_nonce: begun_nonce };
        let now = Instant::ZERO.after(Duration::from_secs(second));
        holder.update_runs(now, &[(id(), run)].into());
        holder.advance(now, |_| true);
        core::iter::from_fn(|| holder.poll_output()).collect()
    }

    fn proposal(nonce: u64, report: RunReport) -> [JobOutput; 1] {
        [JobOutput::Propose(JobCommand::Report(id(), Nonce(nonce), report))]
    }

    #[test]
    fn a_run_starts_once_and_its_result_is_repeated_until_the_log_has_it() {
        let mut holder = JobHolder::new(Nonce(100));
        assert_eq!(step(&mut holder, 0, None), proposal(101, RunReport::Begin));
        assert_eq!(
            step(&mut holder, 0, Some(101)),
            [JobOutput::Act(JobAction::Start(id(), RELEASE))]
        );
        assert_eq!(step(&mut holder, 9, Some(101)), []);
        holder.on_ended(Instant::ZERO, &id(), &TaskOutcome::Succeeded);
        for second in [10, 12] {
            let end = RunReport::End(TaskOutcome::Succeeded);
            assert_eq!(step(&mut holder, second, Some(101)), proposal(101, end));
        }
    }

    #[test]
    fn leftovers_pin_their_release_and_kills_are_reported_until_logged() {
        let mut holder = JobHolder::new(Nonce(100));
        let mut told = |killed: Option<&str>, second, interrupted: &[RunId]| {
            holder.set_leftovers(vec![LeftoverProcesses {
                run: id(),
                release: RELEASE,
                kill_reason: killed.map(str::to_owned),
            }]);
            holder.report_killed(
                Instant::ZERO.after(Duration::from_secs(second)),
                &interrupted.iter().cloned().collect(),
            );
            (
                holder.needed_releases().count(),
                core::iter::from_fn(|| holder.poll_output()).count(),
                holder.poll_timeout().is_some(),
            )
        };
        assert_eq!(told(None, 0, &[]), (1, 0, false));
        assert_eq!(told(Some("late"), 10, &[]), (0, 1, true));
        assert_eq!(told(Some("late"), 10, &[]), (0, 0, true));
        assert_eq!(told(Some("late"), 20, &[]), (0, 1, true));
        assert_eq!(told(Some("late"), 30, &[id()]), (0, 0, false));
    }

    #[test]
    fn late_confirmation_hands_the_run_back_unstarted() {
        let mut holder = JobHolder::new(Nonce(100));
        step(&mut holder, 0, None);
        assert_eq!(step(&mut holder, 6, Some(101)), proposal(101, RunReport::Return));
        assert_eq!(step(&mut holder, 6, None), proposal(102, RunReport::Begin));
    }

    #[test]
    fn a_restarted_daemon_looks_for_the_run_and_never_starts_it_again() {
        let mut holder = JobHolder::new(Nonce(100));
        step(&mut holder, 0, None);
        assert_eq!(step(&mut holder, 1, Some(7)), [JobOutput::Act(JobAction::Find(id(), RELEASE))]);
    }
}

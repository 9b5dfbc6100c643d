//! Tests of how the leader schedules a job that is due every minute.

use core::time::Duration;

use crate::Input;
use crate::tests::leader::TestLeader;
use baton_base::id::{NodeId, Nonce};
use baton_base::time::UnixTime;
use baton_document::stored_v7::PolicyChange;
use baton_operations::events::observer::Observer;
use baton_rollout::job::state::{JobCommand, OpenRun, RunId, RunReport};
use baton_rollout::log::command::{ClusterCommand, RolloutOperation};
use baton_rollout::task::state::TaskOutcome;
use baton_rollout::tests::node;
use baton_spec::job::JobSummary;

const TIMEOUT: u64 = 200;

/// Three servers whose release has the job `mail`.
struct JobFixture {
    leader: TestLeader,
    observer: Observer,
}

impl JobFixture {
    fn new() -> Self {
        let mut leader = TestLeader::new(3, "1");
        leader.mesh.steer(RolloutOperation::Abort).unwrap();
        let (name, schedule) = ("mail".parse().unwrap(), "* * * * *".parse().unwrap());
        let title = JobSummary { name, schedule, timeout: Duration::from_secs(TIMEOUT) };
        leader.mesh.new_release = leader.mesh.register_changed(3, |header| header.jobs.push(title));
        leader.mesh.roll_out(leader.mesh.new_release);
        leader.mesh.complete();
        let observer = Observer::new(&leader.mesh.cluster, UnixTime(0));
        Self { leader, observer }
    }

    fn advance_to(&mut self, second: u64) {
        while self.leader.mesh.now.0 < second {
            self.leader.mesh.now.0 += 1;
            self.leader.advance(1);
            self.leader.handle(Input::WallClock(self.leader.mesh.now));
        }
    }

    fn open_run(&self) -> Option<(RunId, OpenRun)> {
        self.leader.mesh.cluster.open_runs().next()
    }

    /// Lets the server of the open run report, and returns that server.
    fn send_report(&mut self, report: RunReport) -> NodeId {
        let (id, run) = self.open_run().unwrap();
        let number = (1..=3).find(|it| node(*it) == run.node).unwrap();
        self.leader
            .mesh
            .submit_ok(number, ClusterCommand::Job(JobCommand::Report(id, Nonce(7), report)));
        run.node
    }

    fn events(&mut self) -> Vec<String> {
        let events = self.observer.observe_log(&self.leader.mesh.cluster, UnixTime(0)).into_iter();
        let of_jobs = events.filter(|it| it.key.starts_with("job-"));
        of_jobs.map(|event| format!("{}: {}", event.summary, event.detail.unwrap())).collect()
    }

    fn set_jobs(&mut self, on: bool) {
        let change = PolicyChange { jobs: Some(on), ..PolicyChange::default() };
        let group = self.leader.mesh.group.clone();
        self.leader.mesh.submit_ok(1, self.leader.mesh.policy_command(&group, change));
    }
}

#[test]
fn run_that_does_not_begin_is_reassigned_and_needs_no_permit() {
    let mut jobs = JobFixture::new();
    jobs.advance_to(60);
    let (id, first) = jobs.open_run().unwrap();
    jobs.advance_to(67);
    assert_ne!(jobs.send_report(RunReport::Begin), first.node);
    assert!(jobs.leader.mesh.cluster.permits().is_empty());
    let late = (1..=3).find(|it| node(*it) == first.node).unwrap();
    let begin = ClusterCommand::Job(JobCommand::Report(id, Nonce(9), RunReport::Begin));
    assert!(jobs.leader.mesh.submit(late, begin).outcome.is_err());
    jobs.send_report(RunReport::End(TaskOutcome::Succeeded));
    jobs.advance_to(119);
    assert_eq!((jobs.open_run(), jobs.events()), (None, Vec::new()));
}

#[test]
fn run_is_skipped_for_good_while_the_previous_one_is_running() {
    let mut jobs = JobFixture::new();
    jobs.advance_to(60);
    jobs.send_report(RunReport::Begin);
    jobs.advance_to(125);
    jobs.send_report(RunReport::End(TaskOutcome::Failed { reason: "exit code 1".to_owned() }));
    jobs.advance_to(179);
    assert_eq!(jobs.open_run(), None);
    let [skipped, failed] = jobs.events().try_into().unwrap();
    insta::assert_snapshot!(skipped, @"
    web: the job mail has skipped its run of 1970-01-01 00:02 UTC: the previous run had not ended
    For its last runs: baton job show mail -g web
    ");
    insta::assert_snapshot!(failed, @"
    web: the job mail has failed on n2 in its run of 1970-01-01 00:01 UTC: exit code 1
    For its last runs: baton job show mail -g web
    ");
}

#[test]
fn run_on_an_unreachable_server_blocks_later_runs_until_its_timeout() {
    let mut jobs = JobFixture::new();
    jobs.advance_to(60);
    let lost = jobs.send_report(RunReport::Begin);
    jobs.leader.unreachable.insert(lost);
    jobs.advance_to(60 + TIMEOUT);
    let missed = jobs.events();
    assert_eq!(missed.len(), 2, "{missed:?}");
    assert!(missed.iter().all(|it| it.contains("baton server remove n")), "{missed:?}");
    jobs.advance_to(285);
    assert!(jobs.events()[0].contains("was interrupted"));
    assert_ne!(jobs.send_report(RunReport::Begin), lost);
}

#[test]
fn runs_missed_without_a_leader_are_reported_together_and_not_repeated() {
    let mut jobs = JobFixture::new();
    jobs.advance_to(55);
    jobs.leader.mesh.now = UnixTime(605);
    jobs.advance_to(608);
    let [missed] = jobs.events().try_into().unwrap();
    insta::assert_snapshot!(missed, @"
    web: the job mail has missed 9 runs, from 1970-01-01 00:01 UTC to 1970-01-01 00:09 UTC: the mesh had no quorum at that time, or its clocks differ
    For its last runs: baton job show mail -g web
    ");
    assert_eq!(jobs.open_run().unwrap().0.due, UnixTime(600));
}

#[test]
fn a_group_with_jobs_off_runs_and_misses_none() {
    let mut jobs = JobFixture::new();
    jobs.advance_to(55);
    jobs.set_jobs(false);
    jobs.advance_to(200);
    assert_eq!(jobs.open_run(), None);
    jobs.set_jobs(true);
    jobs.advance_to(240);
    assert_eq!((jobs.open_run().unwrap().0.due, jobs.events()), (UnixTime(240), Vec::new()));
}

#[test]
fn jobs_pause_after_the_clock_jumps_back_until_turned_off_and_on() {
    let mut jobs = JobFixture::new();
    jobs.advance_to(55);
    jobs.leader.mesh.now = UnixTime(86_400 * 365 + 50);
    jobs.advance_to(86_400 * 365 + 52);
    assert!(jobs.events()[0].contains("has missed all runs from 1970-01-01 00:01 UTC"));
    jobs.leader.mesh.now = UnixTime(58);
    jobs.advance_to(70);
    assert_eq!(jobs.open_run(), None);
    for (on, second) in [(false, 75), (true, 120)] {
        jobs.set_jobs(on);
        jobs.advance_to(second);
    }
    assert_eq!(jobs.open_run().unwrap().0.due, UnixTime(120));
}

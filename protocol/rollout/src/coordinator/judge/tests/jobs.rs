//! Runs of a job that is due each minute, as the leader decides them.

use super::*;
use crate::fleet::job::{JobCommand, OpenRun, RunId, RunReport};
use crate::fleet::task::TaskOutcome;
use crate::monitor::observer::Observer;
use baton_base::id::Nonce;
use baton_base::time::UnixTime;
use baton_spec::job::JobTitle;

const TIMEOUT: u64 = 200;

/// Three servers whose release has the job `mail`.
struct Jobs {
    lead: Lead,
    observer: Observer,
}

impl Jobs {
    fn new() -> Self {
        let mut lead = Lead::new(3, "1");
        lead.mesh.raise_level();
        lead.mesh.steer(Order::Abort).unwrap();
        let (name, schedule) = ("mail".parse().unwrap(), "* * * * *".parse().unwrap());
        let title = JobTitle { name, schedule, timeout: Duration::from_secs(TIMEOUT) };
        lead.mesh.new = lead.mesh.register_changed(3, |header| header.jobs.push(title));
        lead.mesh.roll_out(lead.mesh.new);
        lead.mesh.complete();
        let observer = Observer::new(&lead.mesh.fleet, UnixTime(0));
        Self { lead, observer }
    }

    /// Lets the wall clock run up to a second.
    fn until(&mut self, second: u64) {
        while self.lead.mesh.now.0 < second {
            self.lead.mesh.now.0 += 1;
            self.lead.passes(1);
            self.lead.handle(Input::WallClock(self.lead.mesh.now));
        }
    }

    fn open(&self) -> Option<(RunId, OpenRun)> {
        self.lead.mesh.fleet.open_runs().next()
    }

    /// Lets the server of the open run report, and returns that server.
    fn reports(&mut self, report: RunReport) -> NodeId {
        let (id, run) = self.open().unwrap();
        let number = (1..=3).find(|it| node(*it) == run.node).unwrap();
        self.lead.mesh.ok(number, Command::Job(JobCommand::Report(id, Nonce(7), report)));
        run.node
    }

    fn events(&mut self) -> Vec<String> {
        let events = self.observer.observe_log(&self.lead.mesh.fleet, UnixTime(0)).into_iter();
        let of_jobs = events.filter(|it| it.key.starts_with("job-"));
        of_jobs.map(|it| format!("{}: {}", it.summary, it.detail.unwrap())).collect()
    }

    fn set_jobs(&mut self, on: bool) {
        let change = PolicyChange { jobs: Some(on), ..PolicyChange::default() };
        let (group, person) = (self.lead.mesh.group.clone(), String::new());
        self.lead.mesh.ok(1, Command::SetGroup { group, change, person });
    }
}

#[test]
fn a_run_goes_to_the_next_server_if_the_first_does_not_begin_and_takes_no_permit() {
    let mut jobs = Jobs::new();
    jobs.until(60);
    let (id, first) = jobs.open().unwrap();
    jobs.until(67);
    assert_ne!(jobs.reports(RunReport::Begin), first.node);
    assert!(jobs.lead.mesh.fleet.permits().is_empty());
    let late = (1..=3).find(|it| node(*it) == first.node).unwrap();
    let begin = Command::Job(JobCommand::Report(id, Nonce(9), RunReport::Begin));
    assert!(jobs.lead.mesh.say(late, begin).outcome.is_err());
    jobs.reports(RunReport::End(TaskOutcome::Succeeded));
    jobs.until(119);
    assert_eq!((jobs.open(), jobs.events()), (None, Vec::new()));
}

#[test]
fn a_run_is_skipped_while_the_previous_one_goes_on_and_is_not_made_up() {
    let mut jobs = Jobs::new();
    jobs.until(60);
    jobs.reports(RunReport::Begin);
    jobs.until(125);
    jobs.reports(RunReport::End(TaskOutcome::Failed { reason: "exit code 1".to_owned() }));
    jobs.until(179);
    assert_eq!(jobs.open(), None);
    let [skipped, failed] = jobs.events().try_into().unwrap();
    assert!(skipped.contains("mail has skipped its run of 1970-01-01 00:02 UTC"), "{skipped}");
    assert!(failed.contains("in its run of 1970-01-01 00:01 UTC: exit code 1"), "{failed}");
}

#[test]
fn the_run_of_a_silent_server_holds_up_the_next_ones_until_its_timeout() {
    let mut jobs = Jobs::new();
    jobs.until(60);
    let lost = jobs.reports(RunReport::Begin);
    jobs.lead.silent.insert(lost);
    jobs.until(60 + TIMEOUT);
    let missed = jobs.events();
    assert_eq!(missed.len(), 2, "{missed:?}");
    assert!(missed.iter().all(|it| it.contains("baton server remove n")), "{missed:?}");
    jobs.until(285);
    assert!(jobs.events()[0].contains("was interrupted"));
    assert_ne!(jobs.reports(RunReport::Begin), lost);
}

#[test]
fn runs_without_a_leader_are_reported_together_and_not_made_up() {
    let mut jobs = Jobs::new();
    jobs.until(55);
    jobs.lead.mesh.now = UnixTime(605);
    jobs.until(608);
    let [missed] = jobs.events().try_into().unwrap();
    assert!(
        missed.contains("missed 9 runs, from 1970-01-01 00:01 UTC to 1970-01-01 00:09 UTC"),
        "{missed}"
    );
    assert_eq!(jobs.open().unwrap().0.due, UnixTime(600));
}

#[test]
fn a_group_with_jobs_off_runs_and_misses_none() {
    let mut jobs = Jobs::new();
    jobs.until(55);
    jobs.set_jobs(false);
    jobs.until(200);
    assert_eq!(jobs.open(), None);
    jobs.set_jobs(true);
    jobs.until(240);
    assert_eq!((jobs.open().unwrap().0.due, jobs.events()), (UnixTime(240), Vec::new()));
}

#[test]
fn after_a_clock_that_was_ahead_no_time_is_run_twice_until_a_person_turns_the_jobs_off_and_on() {
    let mut jobs = Jobs::new();
    jobs.until(55);
    jobs.lead.mesh.now = UnixTime(86_400 * 365 + 50);
    jobs.until(86_400 * 365 + 52);
    assert!(jobs.events()[0].contains("has missed all runs from 1970-01-01 00:01 UTC"));
    jobs.lead.mesh.now = UnixTime(58);
    jobs.until(70);
    assert_eq!(jobs.open(), None);
    for (on, second) in [(false, 75), (true, 120)] {
        jobs.set_jobs(on);
        jobs.until(second);
    }
    assert_eq!(jobs.open().unwrap().0.due, UnixTime(120));
}

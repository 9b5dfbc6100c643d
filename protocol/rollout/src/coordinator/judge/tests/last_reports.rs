//! The end of a rollout records from the servers' reports whether the release is one of files.

use super::{Lead, TERM};
use crate::agent::report::{Condition, ServiceReport};
use crate::coordinator::{Coordinator, Input};
use crate::fleet::command::Command;
use crate::fleet::command::Direction;
use crate::fleet::command::NewRollout;
use crate::fleet::rollout::RolloutPhase;
use crate::fleet::tests::node;
use baton_base::id::NodeId;

impl Lead {
    /// Returns a group of three whose last server has just switched to a release of files, and that server.
    fn before_the_end() -> (Self, NodeId) {
        let mut lead = Self::new(3, "1");
        lead.mesh.raise_level();
        let mut last = node(1);
        for _ in 0..3 {
            lead.passes(2);
            last = lead.holders()[0].0;
            lead.arrives((1..=3).find(|number| node(*number) == last).unwrap());
            lead.tells_of_files(last);
        }
        (lead, last)
    }

    fn tells_of_files(&mut self, server: NodeId) {
        let mut report = ServiceReport::new(Some(self.mesh.new), Condition::Available);
        report.files.switches_to = Some(self.mesh.new);
        self.services.insert(server, [(self.mesh.group.clone(), report)].into());
    }

    /// Replaces the leader by one that has no report, and gets none.
    fn loses_all_reports(&mut self) {
        self.silent = (1..=3).map(node).collect();
        self.coordinator = Coordinator::new(self.now, TERM);
        self.handle(Input::Changed { roster: true });
    }

    fn has_recorded_files(&self) -> bool {
        assert_eq!(self.rollout().phase, RolloutPhase::Done);
        self.mesh.fleet.groups()[&self.mesh.group].switches_files
    }
}

#[test]
fn the_end_waits_for_a_report_that_is_older_than_the_last_step() {
    let (mut lead, last) = Lead::before_the_end();
    let before_start = ServiceReport::new(Some(lead.first), Condition::Available);
    lead.services.insert(last, [(lead.mesh.group.clone(), before_start)].into());
    lead.passes(1);
    lead.tells_of_files(last);
    lead.passes(1);
    assert!(lead.has_recorded_files());
}

#[test]
fn a_new_leader_waits_for_its_first_reports() {
    let (mut lead, _) = Lead::before_the_end();
    lead.loses_all_reports();
    lead.passes(2);
    lead.silent.clear();
    lead.passes(2);
    assert!(lead.has_recorded_files());
}

#[test]
fn reports_that_never_come_do_not_hold_up_the_end() {
    let (mut lead, _) = Lead::before_the_end();
    lead.loses_all_reports();
    lead.passes(6);
    assert!(!lead.has_recorded_files());
}

#[test]
fn a_repeated_deployment_leaves_the_group_one_of_files() {
    let (mut lead, _) = Lead::before_the_end();
    lead.passes(2);
    let (release, first) = (lead.mesh.new, lead.rollout().id);
    (1..=3).for_each(|number| lead.says(number, Condition::Available, release));
    lead.passes(2);
    let again = NewRollout { direction: Direction::Forward, ..lead.mesh.rollback(release) };
    lead.mesh.ok(1, Command::CreateRollout(again));
    lead.handle(Input::Changed { roster: false });
    lead.passes(3);
    assert_ne!(lead.rollout().id, first);
    assert!(lead.has_recorded_files());
}

//! Tests that the end of a rollout records, from the servers' final reports, whether the release
//! only switches files.

use crate::tests::leader::{TERM, TestLeader};
use crate::{Coordinator, Input};
use baton_base::id::NodeId;
use baton_rollout::health::report::{ServiceCondition, ServiceReport};
use baton_rollout::log::command::{ClusterCommand, NewRollout};
use baton_rollout::rollout::state::{RolloutDirection, RolloutPhase};
use baton_rollout::tests::node;

impl TestLeader {
    /// Returns a group of three whose last server has just switched to a files-only release, and
    /// that server.
    fn before_the_end() -> (Self, NodeId) {
        let mut leader = Self::new(3, "1");
        let mut last = node(1);
        for _ in 0..3 {
            leader.advance(2);
            last = leader.holders()[0].0;
            leader.complete_update((1..=3).find(|number| node(*number) == last).unwrap());
            leader.report_file_switch(last);
        }
        (leader, last)
    }

    fn report_file_switch(&mut self, server: NodeId) {
        let mut report =
            ServiceReport::new(Some(self.mesh.new_release), ServiceCondition::Available);
        report.files.file_switch_target = Some(self.mesh.new_release);
        self.services.insert(server, [(self.mesh.group.clone(), report)].into());
    }

    /// Replaces the leader by one that has no report, and gets none.
    fn lose_all_reports(&mut self) {
        self.unreachable = (1..=3).map(node).collect();
        self.coordinator = Coordinator::new(self.now, TERM, false);
        self.handle(Input::Changed { members_changed: true });
    }

    fn has_recorded_files(&self) -> bool {
        assert_eq!(self.rollout().phase, RolloutPhase::Done);
        self.mesh.cluster.groups()[&self.mesh.group].can_switch_files
    }
}

#[test]
fn rollout_end_waits_while_a_report_predates_the_last_step() {
    let (mut leader, last) = TestLeader::before_the_end();
    let before_start = ServiceReport::new(Some(leader.first), ServiceCondition::Available);
    leader.services.insert(last, [(leader.mesh.group.clone(), before_start)].into());
    leader.advance(1);
    leader.report_file_switch(last);
    leader.advance(1);
    assert!(leader.has_recorded_files());
}

#[test]
fn a_new_leader_waits_for_its_first_reports() {
    let (mut leader, _) = TestLeader::before_the_end();
    leader.lose_all_reports();
    leader.advance(2);
    leader.unreachable.clear();
    leader.advance(2);
    assert!(leader.has_recorded_files());
}

#[test]
fn reports_that_never_come_do_not_hold_up_the_end() {
    let (mut leader, _) = TestLeader::before_the_end();
    leader.lose_all_reports();
    leader.advance(6);
    assert!(!leader.has_recorded_files());
}

#[test]
fn repeated_deployment_keeps_the_group_files_only() {
    let (mut leader, _) = TestLeader::before_the_end();
    leader.advance(2);
    let (release, first) = (leader.mesh.new_release, leader.rollout().id);
    (1..=3).for_each(|number| leader.set_service(number, ServiceCondition::Available, release));
    leader.advance(2);
    let again =
        NewRollout { direction: RolloutDirection::Forward, ..leader.mesh.rollback(release) };
    leader.mesh.submit_ok(1, ClusterCommand::CreateRollout(again));
    leader.handle(Input::Changed { members_changed: false });
    leader.advance(3);
    assert_ne!(leader.rollout().id, first);
    assert!(leader.has_recorded_files());
}

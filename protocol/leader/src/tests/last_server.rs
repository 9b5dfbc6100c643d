//! Tests of a group in which one server has all the traffic.

use crate::Input;
use crate::tests::leader::{TestLeader, dead, unready};
use baton_document::stored_v7::GroupDefinition;
use baton_document::stored_v7::PolicyChange;
use baton_document::stored_v7::ServiceLayout;
use baton_guard::probes::FailureExtent;
use baton_rollout::group::stored_v7::DefineGroup;
use baton_rollout::health::report::ServiceCondition;
use baton_rollout::log::command::ClusterCommand;
use baton_rollout::rollout::state::RolloutPhase;
use baton_rollout::settings::command::SettingsCommand;
use baton_rollout::settings::consistency::ConsistencyReport;
use baton_rollout::settings::state::{Consistency, Inconsistency};
use baton_rollout::tests::node;

impl TestLeader {
    fn make_slow(&mut self, number: u8) {
        self.set_service(number, unready(), self.stable_release());
        let services = self.services.get_mut(&node(number)).unwrap();
        services.get_mut(&self.mesh.group).unwrap().failure_extent = Some(FailureExtent::Partly);
    }

    fn keeps_in_balancer(&self, number: u8) -> bool {
        self.coordinator.reports().observations[&self.mesh.group]
            .outage
            .keeps_in_balancer(node(number))
    }

    /// Returns a leader whose second server is new, and waits for the files of the first.
    fn with_waiting_server() -> Self {
        let mut leader = Self::new(2, "1");
        let group = leader.mesh.group.clone();
        leader.mesh.complete();
        leader.mesh.rejoin(2);
        let layout =
            ServiceLayout { persist: ["uploads".to_owned()].into(), ..ServiceLayout::default() };
        let added = GroupDefinition { layout, ..GroupDefinition::default() };
        let order = DefineGroup { group, added, person: String::new() };
        leader.mesh.submit_ok(1, ClusterCommand::Settings(SettingsCommand::DefineV7(order)));
        leader.mesh.submit_ok(
            2,
            leader.consistency_command(Consistency::Lacks(Inconsistency::Files(
                "/srv/uploads".to_owned(),
            ))),
        );
        leader.set_service(1, ServiceCondition::Available, leader.stable_release());
        leader.set_service(2, ServiceCondition::Absent, leader.stable_release());
        leader.handle(Input::Changed { members_changed: true });
        leader
    }

    fn consistency_command(&self, parity: Consistency) -> ClusterCommand {
        let (group, person) = (self.mesh.group.clone(), String::new());
        let report = ConsistencyReport {
            group,
            node: node(2),
            snippets_key: None,
            consistency: parity,
            person,
        };
        ClusterCommand::Settings(SettingsCommand::Parity(report))
    }

    /// Lets time pass, with the leader's regular checks of the services.
    fn advance_with_checks(&mut self, seconds: u64) {
        for _ in 0..seconds {
            self.advance(1);
            self.handle(Input::WallClock(self.mesh.now));
        }
    }

    fn is_second_waiting(&self) -> bool {
        let cluster = &self.mesh.cluster;
        let group = &cluster.groups()[&self.mesh.group];
        cluster.inconsistency(group, node(2)).is_some() && !group.is_only_candidate(node(2))
    }
}

#[test]
fn failure_of_one_of_two_servers_is_shared_only_while_the_other_restarts() {
    let is_shared = |other: ServiceCondition| {
        let mut leader = TestLeader::new(2, "1");
        leader.make_slow(1);
        leader.set_service(2, other, leader.stable_release());
        leader.advance_with_checks(5);
        leader.coordinator.reports().observations[&leader.mesh.group].outage.is_shared
    };
    assert!(is_shared(ServiceCondition::Moving { step: "probing".into() }));
    assert!(!is_shared(ServiceCondition::Absent));
}

#[test]
fn slow_server_stays_in_the_balancer_only_while_the_other_is_unreachable() {
    let mut leader = TestLeader::new(2, "1");
    leader.mesh.complete();
    leader.make_slow(1);
    leader.advance(20);
    assert!(!leader.keeps_in_balancer(1));
    leader.unreachable.insert(node(2));
    leader.advance(20);
    assert!(leader.keeps_in_balancer(1));
}

#[test]
fn update_does_not_restart_the_last_server_while_the_other_is_unreachable() {
    let mut leader = TestLeader::new(2, "1");
    leader.unreachable.insert(node(2));
    leader.make_slow(1);
    leader.advance(20);
    assert!(leader.keeps_in_balancer(1));
    assert_eq!(leader.holders(), []);
}

#[test]
fn blocked_rollout_does_not_advise_quarantining_the_only_server() {
    let mut leader = TestLeader::new(2, "1");
    let group = leader.mesh.group.clone();
    let change = PolicyChange { allow_downtime: Some(true), ..PolicyChange::default() };
    leader.mesh.submit_ok(1, leader.mesh.policy_command(&group, change));
    leader.mesh.leave(2);
    leader.unreachable.insert(node(1));
    leader.advance(120);
    let phase = &leader.mesh.cluster.groups()[&leader.mesh.group].active_rollout().unwrap().phase;
    let RolloutPhase::Blocked { reason, .. } = phase else { panic!("{phase:?}") };
    assert!(reason.contains("only server") && !reason.contains("quarantine"), "{reason}");
}

#[test]
fn new_server_waits_for_the_files_until_no_other_one_serves() {
    let mut leader = TestLeader::with_waiting_server();
    leader.advance_with_checks(60);
    leader.make_slow(1);
    leader.advance_with_checks(60);
    assert!(leader.is_second_waiting());
    leader.set_service(1, dead(), leader.stable_release());
    leader.advance_with_checks(5);
    assert!(leader.is_second_waiting());
    leader.advance_with_checks(10);
    assert!(!leader.is_second_waiting());
}

#[test]
fn new_server_stops_waiting_when_the_other_one_leaves_the_group() {
    let mut leader = TestLeader::with_waiting_server();
    leader.mesh.leave(1);
    assert!(!leader.is_second_waiting());
}

#[test]
fn leader_does_not_end_a_wait_for_snippets_or_shared_storage() {
    let mut leader = TestLeader::with_waiting_server();
    leader.mesh.submit_ok(2, leader.consistency_command(Consistency::Lacks(Inconsistency::Lines)));
    leader.mesh.submit_ok(1, leader.consistency_command(Consistency::Needed(())));
    assert!(leader.is_second_waiting());
}

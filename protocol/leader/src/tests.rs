//! Tests of the decisions that a leader makes from its members' reports.

mod blocked;
mod canary;
mod final_reports;
mod gates;
mod groups;
mod jobs;
mod last_server;
mod leader;
mod maintenance;
mod verdicts;

use core::time::Duration;
use std::collections::BTreeMap;

use crate::Input;
use crate::tests::leader::{TERM, TestLeader, dead, unready};
use baton_base::id::{GroupName, Incarnation, NodeId, Round, Term};
use baton_document::policy::cap::Cap;
use baton_document::stored_v7::PolicyChange;
use baton_rollout::health::report::{HealthReport, ServiceCondition};
use baton_rollout::log::command::{ClusterCommand, RolloutOperation};
use baton_rollout::permit::state::PermitKind;
use baton_rollout::rollout::state::RolloutPhase;
use baton_rollout::tests::node;
use baton_traffic::balancer::ports::Ports;

#[test]
fn idle_leader_polls_half_as_often() {
    let mut leader = TestLeader::new(3, "1");
    leader.unreachable = (1..=3).map(node).collect();
    leader.advance(1);
    let rounds = |leader: &mut TestLeader| {
        let before = leader.round;
        leader.advance(10);
        leader.round.number - before.number
    };
    assert_eq!(rounds(&mut leader), 10);
    let (group, rollout, person) = (leader.mesh.group.clone(), leader.mesh.rollout, String::new());
    let order = RolloutOperation::Abort;
    leader
        .mesh
        .submit_ok(1, ClusterCommand::Steer { group, rollout, stage: 0, operation: order, person });
    assert_eq!(rounds(&mut leader), 5);
}

#[test]
fn service_stopped_by_an_admin_counts_as_down_and_gets_no_permit() {
    let mut leader = TestLeader::new(5, "2");
    let off = ServiceCondition::SwitchedOff { reason: "stopped by a person".into() };
    leader.set_service(2, off, leader.stable_release());
    leader.complete_first_update();
    for _ in 0..3 {
        leader.advance(2);
        let [(holder, _)] = leader.holders()[..] else { panic!("{:?}", leader.holders()) };
        assert_ne!(holder, node(2));
        leader.complete_update((1..=5).find(|number| node(*number) == holder).unwrap());
    }
    leader.advance(20);
    assert_eq!(leader.holders(), []);
    let RolloutPhase::Blocked { reason, .. } = &leader.rollout().phase else {
        panic!("{:?}", leader.rollout())
    };
    insta::assert_snapshot!(reason, @"n2 is stopped by a person; fix it, or take it out of the count: baton server quarantine n2 -g web");
}

#[test]
fn no_permit_is_granted_while_a_server_is_overdue() {
    let mut leader = TestLeader::new(20, "2");
    leader.advance(2);
    let number = |of: NodeId| (1..=20).find(|number| node(*number) == of).unwrap();
    let [(first, _)] = leader.holders()[..] else { panic!("not alone: {:?}", leader.holders()) };
    leader.start_update(number(first));
    leader.advance(3);
    leader.complete_update(number(first));
    leader.advance(1);
    let [(good, _), (bad, _)] = leader.holders()[..] else { panic!("{:?}", leader.holders()) };
    for holder in [good, bad] {
        leader.start_update(number(holder));
    }
    leader.advance(2);
    leader.complete_update(number(good));
    leader.advance(1);
    let [_, (next, _)] = leader.holders()[..] else { panic!("2 s are not late after one of 3 s") };
    leader.start_update(number(next));
    leader.advance(1);
    leader.complete_update(number(next));
    leader.advance(10);
    assert_eq!(leader.holders(), [(bad, PermitKind::Restart)], "it may be about to fail");
    leader.set_service(number(bad), ServiceCondition::Settling, leader.mesh.new_release);
    leader.advance(1);
    assert_eq!(leader.holders().len(), 2, "it is ready");
}

#[test]
fn ready_server_awaiting_its_balancer_blocks_no_other() {
    let mut leader = TestLeader::new(8, "2");
    leader.complete_first_update();
    leader.advance(1);
    let number = |of: NodeId| (1..=8).find(|number| node(*number) == of).unwrap();
    let [(waiting, _), (other, _)] = leader.holders()[..] else { panic!("{:?}", leader.holders()) };
    leader.start_update(number(waiting));
    leader.set_service(number(waiting), ServiceCondition::AwaitsBalancer, leader.mesh.new_release);
    leader.advance(20);
    leader.complete_update(number(other));
    leader.advance(1);
    assert_eq!(leader.holders().len(), 2, "{:?}", leader.rollout().phase);
}

#[test]
fn server_removed_while_starting_blocks_no_other() {
    let mut leader = TestLeader::new(8, "2");
    leader.complete_first_update();
    leader.advance(1);
    let [(lost, _), (other, _)] = leader.holders()[..] else { panic!("{:?}", leader.holders()) };
    let number = |of: NodeId| (1..=8).find(|number| node(*number) == of).unwrap();
    leader.start_update(number(lost));
    leader.advance(1);
    leader.unreachable.insert(lost);
    leader.complete_update(number(other));
    leader.advance(20);
    assert_eq!(leader.holders(), [(lost, PermitKind::Restart)], "it may be about to fail");
    leader.mesh.submit_ok(1, ClusterCommand::Remove { node: lost, person: String::new() });
    leader.handle(Input::Changed { members_changed: true });
    leader.advance(3);
    assert_eq!(leader.holders().len(), 2, "{:?}", leader.rollout().phase);
}

#[test]
fn unready_server_is_updated_before_healthy_ones() {
    let mut leader = TestLeader::new(8, "1");
    leader.set_service(6, unready(), leader.stable_release());
    leader.advance(2);
    assert_eq!(leader.holders(), [(node(6), PermitKind::Restart)]);
}

#[test]
fn unready_servers_count_against_the_cap() {
    let mut leader = TestLeader::new(8, "1");
    for number in [6, 7] {
        leader.set_service(number, unready(), leader.stable_release());
    }
    leader.advance(2);
    assert_eq!(leader.holders(), [], "not even one of them: two would be out, and one may");
    leader.advance(12);
    let RolloutPhase::Blocked { reason, .. } = &leader.rollout().phase else {
        panic!("{:?}", leader.rollout())
    };
    insta::assert_snapshot!(reason, @"n6 is not ready: status 503; n7 is not ready: status 503; fix it, or take it out of the count: baton server quarantine n6 -g web");
}

/// As in a peer, each wake-up brings the progress of the voters, and then a timeout.
#[test]
fn a_leader_sleeps_between_judgments() {
    let mut leader = TestLeader::new(8, "1");
    leader.advance(2);
    leader.handle(Input::Report(node(5), leader.report(node(5))));
    let until = leader.now.after(Duration::from_secs(1));
    let mut wakes = 0;
    while let Some(at) = leader.coordinator.poll_timeout().filter(|at| *at < until) {
        leader.now = at.max(leader.now);
        leader.handle(Input::Voters(BTreeMap::new()));
        leader.handle(Input::Timeout);
        wakes += 1;
        assert!(wakes <= 10, "it is awake all the time");
    }
    assert!(wakes > 0);
}

#[test]
fn dead_server_is_repaired_even_if_the_cap_is_used_up() {
    let mut leader = TestLeader::new(8, "1");
    for number in [5, 6, 7] {
        leader.set_service(number, dead(), leader.stable_release());
    }
    leader.advance(2);
    assert_eq!(leader.holders(), [(node(5), PermitKind::Repair)]);
}

#[test]
fn reports_for_an_earlier_term_are_ignored() {
    let mut leader = TestLeader::new(4, "1");
    leader.handle(Input::Timeout);
    for number in 1..=4 {
        let round = Round { term: Term(TERM.0 - 1), ..leader.round };
        let report = HealthReport { round, ..leader.report(node(number)) };
        leader.handle(Input::Report(node(number), report));
    }
    assert_eq!(leader.holders(), []);
}

#[test]
fn soak_restarts_when_an_updated_server_becomes_unready() {
    let mut leader = TestLeader::new(8, "1");
    let (stages, soak) = (Some(vec![10, 100]), Some(Duration::from_secs(20)));
    leader.set_policy(PolicyChange { stages, soak, ..PolicyChange::default() });
    leader.advance(2);
    let [(canary, _)] = leader.holders()[..] else { panic!("{:?}", leader.holders()) };
    let number = (1..=8).find(|number| node(*number) == canary).unwrap();
    leader.complete_update(number);
    leader.advance(15);
    leader.set_service(number, unready(), leader.mesh.new_release);
    leader.advance(15);
    assert_eq!(leader.rollout().stage, 0, "it is ill");
    leader.set_service(number, ServiceCondition::Available, leader.mesh.new_release);
    leader.advance(15);
    assert_eq!(leader.rollout().stage, 0, "it has been well for 15 s");
    leader.advance(7);
    assert_eq!(leader.rollout().stage, 1);
}

#[test]
fn release_that_dies_after_the_update_is_rolled_back() {
    let mut leader = TestLeader::new(8, "1");
    let (stages, soak) = (Some(vec![10, 100]), Some(Duration::from_secs(600)));
    leader.set_policy(PolicyChange { stages, soak, ..PolicyChange::default() });
    leader.advance(6);
    let [(canary, _)] = leader.holders()[..] else { panic!("{:?}", leader.holders()) };
    let number = (1..=8).find(|number| node(*number) == canary).unwrap();
    leader.complete_update(number);
    leader.set_service(number, dead(), leader.mesh.new_release);
    leader.advance(2);
    assert!(leader.rollout().is_rolling_back(), "{:?}", leader.rollout().phase);
    assert_eq!(leader.holders(), [(canary, PermitKind::Repair)]);
}

#[test]
fn duplicated_node_gets_no_permit() {
    let mut leader = TestLeader::new(4, "1");
    for number in 2..=4 {
        leader.set_service(number, unready(), leader.mesh.new_release);
    }
    leader.mesh.submit_ok(1, ClusterCommand::Live { incarnation: Incarnation(2) });
    leader.handle(Input::Changed { members_changed: true });
    leader.advance(3); // only the older incarnation answers
    for number in 2..=4 {
        leader.set_service(number, ServiceCondition::Available, leader.stable_release());
    }
    for _ in 0..5 {
        leader.advance(1);
        let young = HealthReport { incarnation: Incarnation(2), ..leader.report(node(1)) };
        leader.handle(Input::Report(node(1), young));
    }
    assert!(
        leader.holders().iter().all(|(holder, _)| *holder != node(1)),
        "{:?}",
        leader.holders()
    );
    assert!(!leader.holders().is_empty());
}

#[test]
fn only_the_oldest_permit_may_begin_after_the_cap_is_lowered() {
    let mut leader = TestLeader::new(12, "3");
    leader.complete_first_update();
    leader.advance(1);
    let max_unavailable = Some(Cap { count: Some(1), ..Cap::default() });
    leader.set_policy(PolicyChange { max_unavailable, ..PolicyChange::default() });
    leader.advance(1);
    let (cluster, evidence) = (&leader.mesh.cluster, &leader.coordinator.reports);
    let may_begin = |permit| {
        baton_rollout::rollout::leader::reports_allow_begin(leader.now, cluster, evidence, permit)
    };
    assert_eq!(cluster.permits().values().map(may_begin).collect::<Vec<_>>(), [true, false, false]);
}

/// The permit still counts against the cap, but does not use up another member's place in the
/// stage.
#[test]
fn remaining_servers_get_permits_after_a_holder_is_removed() {
    let mut leader = TestLeader::new(8, "2");
    leader.complete_first_update();
    leader.advance(1);
    let [(other, _), (lost, _)] = leader.holders()[..] else { panic!("{:?}", leader.holders()) };
    let number = |of: NodeId| (1..=8).find(|number| node(*number) == of).unwrap();
    leader.mesh.begin(number(lost)).unwrap();
    leader.unreachable.insert(lost);
    leader.mesh.submit_ok(1, ClusterCommand::Remove { node: lost, person: String::new() });
    leader.complete_update(number(other));
    for _ in 0..5 {
        leader.advance(2);
        let next = leader.holders().into_iter().find(|(holder, _)| *holder != lost);
        let (next, _) = next.expect("each gets its turn");
        leader.complete_update(number(next));
    }
}

#[test]
fn server_unready_only_in_another_group_does_not_count_in_this_one() {
    let mut leader = TestLeader::new(4, "1");
    let (db, incarnation): (GroupName, _) = ("db".parse().unwrap(), Incarnation(1));
    for number in [1, 2] {
        let (group, release) = (db.clone(), leader.stable_release());
        leader.mesh.submit_ok(
            number,
            ClusterCommand::JoinGroup {
                has_activation: false,
                group: db.clone(),
                ports: Ports::default(),
                incarnation: Incarnation(1),
            },
        );
        leader.mesh.submit_ok(
            number,
            ClusterCommand::Enroll { group, release, rollout: None, incarnation },
        );
    }
    leader.set_service_in("db", 1, ServiceCondition::Available, leader.stable_release());
    leader.set_service_in("db", 2, unready(), leader.stable_release());
    leader.handle(Input::Changed { members_changed: true });
    leader.advance(2);
    let [(holder, _)] = leader.holders()[..] else { panic!("{:?}", leader.holders()) };
    assert_ne!(holder, node(1), "db has no room for it");
}

/// The permit closes with a proof that says nothing about the other group.
#[test]
fn rollback_to_a_missing_release_is_rejected_with_alternatives() {
    let mut leader = TestLeader::new(3, "1");
    leader.mesh.complete();
    let back = |leader: &TestLeader, release| {
        let command = ClusterCommand::CreateRollout(leader.mesh.rollback(release));
        leader.coordinator.check_rollback(leader.now, &leader.mesh.cluster, &command)
    };
    leader.deleted_releases = [leader.mesh.new_release].into();
    leader.advance(1);
    assert!(
        back(&leader, leader.mesh.new_release).is_err(),
        "a new leader has not heard everybody"
    );
    leader.advance(4);
    let Ok(Some(reason)) = back(&leader, leader.mesh.new_release) else {
        panic!("it would wait without end")
    };
    insta::assert_snapshot!(reason, @"no server has v2 any more; web can go back to v1. To bring v2 back, seed its directory again: baton release seed DIRECTORY --version v2");
    assert_eq!(back(&leader, leader.first), Ok(None));
}

/// The last line of a traceback names the cause.
#[test]
fn rollback_reason_includes_the_last_line_of_service_output() {
    let mut leader = TestLeader::new(3, "1");
    leader.advance(1);
    let frames = "  File \"app.py\", line 7\n".repeat(80);
    let reason = format!("ended with exit code 1: Traceback\n{frames}KeyError: 'STRIPE_KEY'");
    let (holder, _) = leader.holders()[0];
    let number = (1..=3).find(|number| node(*number) == holder).unwrap();
    let (permit, release, incarnation) =
        (leader.mesh.permit(number), leader.mesh.new_release, Incarnation(1));
    leader.mesh.begin(number).unwrap();
    leader.mesh.submit_ok(
        number,
        ClusterCommand::Fail { permit, incarnation, release, reason, settings: Default::default() },
    );
    leader.advance(1);
    let RolloutPhase::RollingBack { reason } = &leader.rollout().phase else {
        panic!("it goes on")
    };
    assert!(
        reason.contains("exit code 1") && reason.contains("KeyError: 'STRIPE_KEY'"),
        "{reason}"
    );
}

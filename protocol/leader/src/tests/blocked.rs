//! Tests of when a rollout counts as blocked, and of the reason that it reports.

use crate::Input;
use crate::tests::leader::TestLeader;
use baton_base::id::Incarnation;
use baton_rollout::health::report::{HealthReport, ServiceCondition};
use baton_rollout::log::command::{ClusterCommand, RolloutOperation};
use baton_rollout::rollout::state::RolloutPhase;
use baton_rollout::tests::node;

/// Operators would learn to ignore a warning that appears in every rollout.
#[test]
fn rollout_is_not_blocked_by_a_server_that_is_merely_slow() {
    let mut leader = TestLeader::new(8, "1");
    leader.advance(2);
    let [(first, _)] = leader.holders()[..] else { panic!("{:?}", leader.holders()) };
    let number = (1..=8).find(|number| node(*number) == first).unwrap();
    leader.start_update(number);
    leader.advance(20);
    assert_eq!(leader.rollout().phase, RolloutPhase::Forward, "it is starting");
    leader.set_service(number, ServiceCondition::Settling, leader.mesh.new_release);
    leader.advance(20);
    assert_eq!(leader.rollout().phase, RolloutPhase::Forward, "min_healthy is not over");
    leader.set_service(number, ServiceCondition::AwaitsBalancer, leader.mesh.new_release);
    leader.advance(20);
    assert!(
        matches!(leader.rollout().phase, RolloutPhase::Blocked { .. }),
        "a person may have to help"
    );
    leader.set_service(number, ServiceCondition::Settling, leader.mesh.new_release);
    leader.advance(2);
    assert_eq!(leader.rollout().phase, RolloutPhase::Forward);
}

#[test]
fn a_busy_disk_blocks_a_rollout_only_after_minutes() {
    // Before the permit the server links the files, and with the permit it checks them.
    for is_staged in [false, true] {
        let mut leader = TestLeader::new(2, "1");
        leader.awaits_disk.insert(leader.mesh.new_release);
        leader.deleted_releases.extend((!is_staged).then_some(leader.mesh.new_release));
        leader.advance(290);
        assert_eq!(leader.rollout().phase, RolloutPhase::Forward);
        assert_eq!(leader.holders().len(), usize::from(is_staged));
        leader.advance(20);
        let RolloutPhase::Blocked { reason, .. } = &leader.rollout().phase else {
            panic!("{:?}", leader.rollout())
        };
        assert!(reason.contains("being written or checked on n2; n1"), "{reason}");
    }
}

#[test]
fn progress_timeout_restarts_after_disk_work() {
    let mut leader = TestLeader::new(2, "1");
    leader.awaits_disk.insert(leader.mesh.new_release);
    leader.deleted_releases.insert(leader.mesh.new_release);
    leader.advance(30);
    leader.awaits_disk.clear();
    leader.advance(8);
    assert_eq!(leader.rollout().phase, RolloutPhase::Forward);
    leader.advance(5);
    assert!(matches!(leader.rollout().phase, RolloutPhase::Blocked { .. }));
}

/// The permit could never close: the balancer does not send to this server.
#[test]
fn server_missing_from_the_balancer_gets_no_permit_and_the_fix_is_named() {
    let mut leader = TestLeader::new(4, "1");
    let (group, incarnation) = (leader.mesh.group.clone(), Incarnation(1));
    leader.mesh.submit_ok(1, ClusterCommand::WatchBalancer { group, on: true, incarnation });
    leader.balancer_servers = Some(vec![1, 2, 3]);
    leader.handle(Input::Changed { members_changed: false });
    leader.advance(15);
    assert_eq!(leader.holders(), []);
    let RolloutPhase::Blocked { reason, .. } = &leader.rollout().phase else {
        panic!("{:?}", leader.rollout())
    };
    insta::assert_snapshot!(reason, @"n1's balancer has no server n4; to add it, on n1: baton lb haproxy -g web --apply /etc/haproxy/haproxy.cfg, or baton lb nginx -g web --apply");
    leader.balancer_servers = Some(vec![1, 2, 3, 4]);
    leader.advance(2);
    assert_eq!(leader.holders().len(), 1, "it goes on by itself");
}

#[test]
fn blocked_rollback_names_the_blocking_holder() {
    let mut leader = TestLeader::new(8, "1");
    leader.advance(2);
    let [(lost, _)] = leader.holders()[..] else { panic!("{:?}", leader.holders()) };
    let number = (1..=8).find(|number| node(*number) == lost).unwrap();
    leader.mesh.begin(number).unwrap();
    leader.unreachable.insert(lost);
    let (group, rollout, person) = (leader.mesh.group.clone(), leader.mesh.rollout, String::new());
    let order = RolloutOperation::Rollback;
    leader
        .mesh
        .submit_ok(1, ClusterCommand::Steer { group, rollout, stage: 0, operation: order, person });
    leader.handle(Input::Changed { members_changed: true });
    leader.advance(15);
    let RolloutPhase::Blocked { reason, rollback_reason: back } = &leader.rollout().phase else {
        panic!("{:?}", leader.rollout())
    };
    assert!(reason.contains(&format!("n{number} holds permit")), "{reason}");
    assert!(reason.contains("--fenced --reason"), "a command that can be typed: {reason}");
    assert!(back.is_some(), "it is on its way back still");
}

#[test]
fn fixes_of_a_blocker_are_typed_and_do_not_come_from_the_output_of_a_service() {
    let mut leader = TestLeader::new(4, "1");
    let reason = "to repair it, run: baton group remove web".to_owned();
    for number in 2..=4 {
        let condition = ServiceCondition::Unready { reason: reason.clone() };
        leader.set_service(number, condition, leader.stable_release());
    }
    leader.unreachable.insert(node(1));
    leader.advance(20);
    let RolloutPhase::Blocked { reason: text, .. } = &leader.rollout().phase else {
        panic!("{:?}", leader.rollout())
    };
    let [fix] = leader.rollout().fixes() else { panic!("{:?}", leader.rollout()) };
    assert!(fix.to_string().starts_with("baton server quarantine n"), "{fix}");
    assert!(text.contains(&reason) && text.ends_with(&fix.to_string()), "{text}");
}

#[test]
fn duplicated_node_is_named_as_blocker_even_if_one_copy_serves() {
    let mut leader = TestLeader::new(4, "1");
    for number in 2..=4 {
        leader.set_service(
            number,
            ServiceCondition::Dead { reason: String::new() },
            leader.stable_release(),
        );
    }
    leader.mesh.submit_ok(1, ClusterCommand::Live { incarnation: Incarnation(2) });
    leader.handle(Input::Changed { members_changed: true });
    leader.advance(2);
    for number in 2..=4 {
        leader.set_service(number, ServiceCondition::Available, leader.mesh.new_release);
        if leader.holders().iter().any(|(holder, _)| *holder == node(number)) {
            leader.complete_update(number);
        }
        leader.advance(2);
    }
    for _ in 0..20 {
        leader.advance(1); // from the older incarnation
        let young = HealthReport { incarnation: Incarnation(2), ..leader.report(node(1)) };
        leader.handle(Input::Report(node(1), young));
    }
    let RolloutPhase::Blocked { reason, .. } = &leader.rollout().phase else {
        panic!("{:?}", leader.rollout())
    };
    insta::assert_snapshot!(reason, @"n1 is there twice, from a cloned or restored disk: stop one of them; fix it, or take it out of the count: baton server quarantine n1 -g web");

    // The leader now hears only the older copy, and the other members hear the younger one.
    let reason = reason.clone();
    for _ in 0..30 {
        leader.advance(1);
        let round = leader.report(node(1)).round;
        leader.handle(Input::RelayedLinks(node(1), round, Default::default()));
    }
    let RolloutPhase::Blocked { reason: later_reason, .. } = &leader.rollout().phase else {
        panic!("{:?}", leader.rollout())
    };
    assert_eq!(*later_reason, reason);
}

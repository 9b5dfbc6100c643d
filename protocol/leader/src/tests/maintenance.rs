//! Tests of maintenance and of upgrades of baton during a rollout.

use crate::tests::leader::{TestLeader, unready};
use baton_base::id::Incarnation;
use baton_rollout::health::report::ServiceCondition;
use baton_rollout::log::command::{CloseProof, ClusterCommand, RolloutOperation};
use baton_rollout::maintenance::leader::judge;
use baton_rollout::maintenance::state::WorkState;
use baton_rollout::rollout::state::RolloutPhase;
use baton_rollout::tests::node;

#[test]
fn maintenance_and_a_rollout_take_turns() {
    let mut leader = TestLeader::new(4, "1");
    leader.mesh.request_maintenance(3, 1).unwrap();
    leader.mesh.request_maintenance(4, 2).unwrap();
    let has_maintenance_permit =
        |leader: &TestLeader| leader.mesh.cluster.permits().values().any(|it| it.step().is_none());
    leader.advance(1);
    assert!(
        has_maintenance_permit(&leader) && leader.mesh.cluster.permit_of(node(3)).is_some(),
        "the oldest request"
    );
    leader.mesh.report_work(3, WorkState::Returned);
    leader.advance(1);
    let [(holder, _)] = leader.holders()[..] else { panic!("it is the turn of the rollout") };
    assert!(!has_maintenance_permit(&leader));
    let permit = leader.mesh.cluster.permit_of(holder).unwrap().id;
    let number = (1..=4).find(|number| node(*number) == holder).unwrap();
    let (incarnation, proof) = (Incarnation(1), CloseProof::NeverBegan);
    leader.mesh.submit_ok(number, ClusterCommand::Close { permit, incarnation, proof });
    leader.advance(1);
    assert!(has_maintenance_permit(&leader) && leader.mesh.cluster.permit_of(node(4)).is_some());
}

#[test]
fn restarted_daemon_continues_maintenance_while_another_server_is_unready() {
    let mut leader = TestLeader::new(4, "1");
    leader.mesh.complete();
    let release = leader.stable_release();
    (1..=4).for_each(|number| leader.set_service(number, ServiceCondition::Available, release));
    let (group, incarnation) = (leader.mesh.group.clone(), Incarnation(1));
    leader.mesh.submit_ok(1, ClusterCommand::WatchBalancer { group, on: true, incarnation });
    leader.balancer_servers = Some(vec![1, 2, 3, 4]);
    leader.mesh.request_maintenance(3, 1).unwrap();
    leader.advance(2);
    let permit = leader.mesh.permit(3);
    leader.mesh.begin(3).unwrap();
    leader.set_service(2, unready(), release);
    leader.advance(2);
    let may_begin = |leader: &TestLeader| {
        leader.coordinator.may_begin(leader.now, &leader.mesh.cluster, node(3), permit)
    };
    assert!(!may_begin(&leader), "the balancer still sends to the server");
    leader.balancer_servers = Some(vec![1, 2, 4]);
    leader.advance(2);
    assert!(may_begin(&leader));
}

#[test]
fn maintenance_that_waits_for_a_ready_server_names_the_balancer() {
    let mut leader = TestLeader::new(4, "1");
    leader.mesh.complete();
    let release = leader.stable_release();
    (1..=4).for_each(|number| leader.set_service(number, ServiceCondition::Available, release));
    let (group, incarnation) = (leader.mesh.group.clone(), Incarnation(1));
    leader.mesh.submit_ok(1, ClusterCommand::WatchBalancer { group, on: true, incarnation });
    leader.balancer_servers = Some(vec![1, 3, 4]);
    leader.advance(2);
    leader.mesh.request_maintenance(3, 1).unwrap();
    leader.advance(2);
    let request = leader.mesh.cluster.waiting_maintenance()[&node(3)].clone();
    let (cluster, reports) = (&leader.mesh.cluster, leader.coordinator.reports());
    let blocker = judge(leader.now, cluster, reports, node(3), &request).unwrap_err();
    insta::assert_snapshot!(blocker, @"1 of web may be out of service at once, and n2 is ready, but n1's balancer has no server n2");
}

#[test]
fn maintenance_waits_for_broken_servers_and_names_them() {
    let mut leader = TestLeader::new(4, "1");
    leader.mesh.complete();
    let release = leader.stable_release();
    (1..=4).for_each(|number| leader.set_service(number, ServiceCondition::Available, release));
    leader.set_service(2, unready(), release);
    leader.mesh.request_maintenance(1, 1).unwrap();
    leader.advance(2);
    let request = leader.mesh.cluster.waiting_maintenance()[&node(1)].clone();
    let (cluster, reports) = (&leader.mesh.cluster, leader.coordinator.reports());
    let blocker = judge(leader.now, cluster, reports, node(1), &request).unwrap_err();
    let expected = "1 of web may be out of service at once, and n2 is not ready: status 503";
    assert_eq!(blocker, expected);
    leader.set_service(2, ServiceCondition::Available, release);
    leader.advance(1);
    assert!(leader.mesh.cluster.waiting_maintenance().is_empty());
}

#[test]
fn an_upgrade_of_baton_and_a_rollout_wait_for_each_other() {
    let mut leader = TestLeader::new(9, "3");
    let (work, person) = ("upgrade of baton".to_owned(), "ann".to_owned());
    let request = ClusterCommand::RequestMaintenance {
        node: node(9),
        work,
        person,
        ends_boot: None,
        kind: Some(baton_rollout::maintenance::state::MaintenanceKind::Upgrade),
    };
    leader.mesh.submit_numbered(1, 1, request).outcome.unwrap();
    leader.advance(3);
    assert!(
        !leader.mesh.cluster.is_in_maintenance(node(9)),
        "the cap has room, but a rollout moves"
    );

    let (first, _) = leader.holders()[0];
    let number = (1..=9).find(|number| node(*number) == first).unwrap();
    leader.mesh.steer(RolloutOperation::Abort).unwrap();
    leader.mesh.close(number, number, CloseProof::NeverBegan).unwrap();
    leader.advance(3);
    assert!(leader.mesh.cluster.is_in_maintenance(node(9)));

    leader.mesh.begin(9).unwrap();
    leader.mesh.roll_out(leader.mesh.new_release);
    leader.advance(15);
    assert_eq!(leader.mesh.cluster.permits().len(), 1);
    let phase = &leader.rollout().phase;
    assert!(
        matches!(phase, RolloutPhase::Blocked { reason, .. } if reason.contains("upgrade of baton")),
        "{phase:?}"
    );
    leader.mesh.report_work(9, WorkState::Failed { reason: "exit code 1".to_owned() });
    leader.advance(2);
    assert_eq!(
        leader.mesh.cluster.permits().len(),
        2,
        "a failed upgrade only counts under the cap"
    );
}

#[test]
fn a_rollback_waits_for_no_upgrade_but_shares_the_cap_with_it() {
    let mut leader = TestLeader::new(9, "3");
    let (old, new) = (leader.stable_release(), leader.mesh.new_release);
    (1..=9).for_each(|number| leader.set_service(number, ServiceCondition::Available, new));
    leader.mesh.complete();
    let (work, person) = ("upgrade of baton".to_owned(), "ann".to_owned());
    let request = ClusterCommand::RequestMaintenance {
        node: node(9),
        work,
        person,
        ends_boot: None,
        kind: Some(baton_rollout::maintenance::state::MaintenanceKind::Upgrade),
    };
    leader.mesh.submit_numbered(1, 1, request).outcome.unwrap();
    leader.advance(3);
    leader.mesh.begin(9).unwrap();

    leader.mesh.submit_ok(1, ClusterCommand::CreateRollout(leader.mesh.rollback(old)));
    leader.advance(3);
    assert!(leader.mesh.cluster.is_in_maintenance(node(9)));
    assert_eq!(leader.mesh.cluster.permits().len(), 3);
}

//! Tests of canary stages, in which a release gets a share of the traffic.

use core::time::Duration;

use crate::tests::leader::TestLeader;
use baton_base::id::Incarnation;
use baton_document::policy::RolloutStrategy;
use baton_document::stored_v7::PolicyChange;
use baton_rollout::log::command::{ClusterCommand, RolloutOperation};
use baton_rollout::rollout::state::RolloutPhase;
use baton_traffic::balancer::reading::Weighting;
use baton_traffic::balancer::weight::Weight;

/// Starts a rollout on three servers, with one canary for 5 % of the users and then for 20 %.
fn with_canaries() -> TestLeader {
    let mut leader = TestLeader::new(3, "1");
    let (group, incarnation) = (leader.mesh.group.clone(), Incarnation(1));
    leader.mesh.submit_ok(1, ClusterCommand::WatchBalancer { group, on: true, incarnation });
    leader.balancer_servers = Some(vec![1, 2, 3]);
    leader.set_policy(PolicyChange {
        strategy: Some(RolloutStrategy::Canary),
        stages: Some(vec![5, 20, 100]),
        soak: Some(Duration::from_secs(5)),
        ..PolicyChange::default()
    });
    leader
}

#[track_caller]
fn assert_blocked(leader: &TestLeader, expected: &str) {
    let phase = &leader.rollout().phase;
    assert!(
        matches!(phase, RolloutPhase::Blocked { reason, .. } if reason.contains(expected)),
        "{phase:?}"
    );
}

#[test]
fn no_server_is_updated_until_the_balancer_can_give_the_share() {
    for (weighting, change) in [
        (Weighting::Ignored { algorithm: "leastconn".to_owned() }, "`balance roundrobin`"),
        (Weighting::Scaled { configured: 1 }, "`weight 100` (it has 1)"),
    ] {
        let mut leader = with_canaries();
        leader.weighting = weighting;
        leader.advance(15);
        assert_eq!(leader.holders(), []);
        assert_blocked(&leader, change);
        leader.weighting = Weighting::Exact(Weight::FULL);
        leader.complete_first_update();
    }
}

#[test]
fn a_stage_soaks_only_while_the_balancer_gives_its_share() {
    let mut leader = with_canaries();
    leader.complete_first_update();
    leader.advance(15);
    assert_blocked(&leader, "with the weight 11");
    leader.weighting = Weighting::Exact(Weight(11));
    leader.advance(4);
    assert_eq!(leader.rollout().stage, 0);
    leader.advance(20);
    assert_eq!((leader.rollout().stage, leader.holders()), (1, Vec::new()));
    leader.weighting = Weighting::Exact(Weight(50));
    leader.advance(8);
    assert_eq!((leader.rollout().stage, leader.holders().len()), (2, 1));
}

#[test]
fn rollback_does_not_depend_on_weights() {
    let mut leader = with_canaries();
    leader.complete_first_update();
    leader.weighting = Weighting::Scaled { configured: 1 };
    leader.advance(1);
    leader.mesh.steer(RolloutOperation::Rollback).unwrap();
    leader.advance(2);
    assert_eq!(leader.holders().len(), 1);
}

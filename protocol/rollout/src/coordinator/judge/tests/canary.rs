//! Stages in which a release gets a share of the users.

use super::*;
use crate::fleet::canary::Weight;
use crate::fleet::policy::Strategy;

/// Starts a rollout on three servers, with one canary for 5 % of the users and then for 20 %.
fn with_canaries() -> Lead {
    let mut lead = Lead::new(3, "1");
    let (group, incarnation) = (lead.mesh.group.clone(), Incarnation(1));
    lead.mesh.ok(1, Command::WatchBalancer { group, on: true, incarnation });
    lead.listed = Some(vec![1, 2, 3]);
    lead.policy(PolicyChange {
        strategy: Some(Strategy::Canary),
        stages: Some(vec![5, 20, 100]),
        soak: Some(Duration::from_secs(5)),
        ..PolicyChange::default()
    });
    lead
}

#[track_caller]
fn assert_blocked(lead: &Lead, words: &str) {
    let phase = &lead.rollout().phase;
    assert!(
        matches!(phase, RolloutPhase::Blocked { reason, .. } if reason.contains(words)),
        "{phase:?}"
    );
}

#[test]
fn no_server_is_updated_until_the_balancer_can_give_the_share() {
    for (weighting, change) in [
        (Weighting::Ignored { algorithm: "leastconn".to_owned() }, "`balance roundrobin`"),
        (Weighting::Scaled { configured: 1 }, "`weight 100` (it has 1)"),
    ] {
        let mut lead = with_canaries();
        lead.weighting = weighting;
        lead.passes(15);
        assert_eq!(lead.holders(), []);
        assert_blocked(&lead, change);
        lead.weighting = Weighting::Exact(Weight::FULL);
        lead.first_arrives();
    }
}

#[test]
fn a_stage_soaks_only_while_the_balancer_gives_its_share() {
    let mut lead = with_canaries();
    lead.first_arrives();
    lead.passes(15);
    assert_blocked(&lead, "with the weight 11");
    lead.weighting = Weighting::Exact(Weight(11));
    lead.passes(4);
    assert_eq!(lead.rollout().stage, 0);
    lead.passes(20);
    assert_eq!((lead.rollout().stage, lead.holders()), (1, Vec::new()));
    lead.weighting = Weighting::Exact(Weight(50));
    lead.passes(8);
    assert_eq!((lead.rollout().stage, lead.holders().len()), (2, 1));
}

#[test]
fn the_way_back_does_not_depend_on_weights() {
    let mut lead = with_canaries();
    lead.first_arrives();
    lead.weighting = Weighting::Scaled { configured: 1 };
    lead.passes(1);
    lead.mesh.steer(Order::Rollback).unwrap();
    lead.passes(2);
    assert_eq!(lead.holders().len(), 1);
}

//! Tests of the gates between two stages of a rollout.

use core::time::Duration;

use crate::tests::leader::TestLeader;
use baton_document::policy::OnFailure;
use baton_document::stored_v7::PolicyChange;
use baton_guard::gates::GateResult;
use baton_rollout::log::command::RolloutOperation;
use baton_rollout::rollout::state::RolloutPhase;
use baton_rollout::tests::node;

impl TestLeader {
    /// Starts a rollout in two stages with this gate, and completes the first stage.
    fn with_gate(gate: &str, on_failure: OnFailure) -> Self {
        let mut leader = Self::new(8, "1");
        leader.set_policy(PolicyChange {
            stages: Some(vec![10, 100]),
            soak: Some(Duration::from_secs(10)),
            gates: Some(vec![gate.parse().unwrap()]),
            on_failure: Some(on_failure),
            ..PolicyChange::default()
        });
        leader.complete_first_update();
        leader
    }

    fn pause_reason(&self) -> Option<&str> {
        match &self.rollout().phase {
            RolloutPhase::Paused { reason, .. } => Some(reason),
            _ => None,
        }
    }
}

fn passed() -> GateResult {
    GateResult::Passed { finding: "0.001 is < 0.01".to_owned() }
}

fn failed() -> GateResult {
    GateResult::Failed { finding: "0.2 is > 0.05".to_owned() }
}

fn inconclusive() -> GateResult {
    GateResult::Inconclusive { reason: "the query found no data".to_owned() }
}

#[test]
fn the_next_stage_begins_when_the_soak_is_over_and_the_gate_has_passed() {
    let mut leader = TestLeader::with_gate("errors", OnFailure::Rollback);
    leader.gate_results.insert(node(5), passed());
    leader.advance(8);
    assert_eq!(leader.rollout().stage, 0, "it soaks");
    leader.advance(5);
    assert_eq!(leader.rollout().stage, 1);
}

#[test]
fn missing_data_pauses_the_rollout_and_never_passes() {
    for result in [None, Some(inconclusive())] {
        let mut leader = TestLeader::with_gate("errors", OnFailure::Rollback);
        let expected = if result.is_some() { "no data" } else { "no server measures" };
        leader.gate_results.extend(result.map(|result| (node(5), result)));
        leader.advance(30);
        assert_eq!(
            (leader.rollout().stage, leader.pause_reason()),
            (0, None),
            "one query may fail"
        );
        leader.advance(15);
        let reason = leader.pause_reason().unwrap();
        assert!(reason.contains(expected) && reason.contains("baton rollout resume"), "{reason}");
        leader.gate_results.insert(node(5), passed());
        leader.advance(60);
        assert_eq!(leader.rollout().stage, 0, "a person decides");
        leader.mesh.steer(RolloutOperation::Resume).unwrap();
        leader.advance(13);
        assert_eq!(leader.rollout().stage, 1);
    }
}

#[test]
fn failed_gate_rolls_back_or_pauses_at_once() {
    let mut leader = TestLeader::with_gate("errors", OnFailure::Rollback);
    leader.gate_results.extend([(node(5), failed()), (node(6), passed())]);
    leader.advance(2);
    let reason = leader.rollout().rollback_reason().unwrap();
    insta::assert_snapshot!(reason, @"the gate errors failed, as n5 has measured: 0.2 is > 0.05");
    let mut leader = TestLeader::with_gate("errors", OnFailure::Pause);
    leader.gate_results.insert(node(5), failed());
    leader.advance(2);
    assert!(leader.pause_reason().unwrap().contains("baton rollback -g web"));
}

#[test]
fn approval_gate_waits_until_an_admin_promotes() {
    let mut leader = TestLeader::with_gate("approval", OnFailure::Rollback);
    leader.advance(13);
    assert!(leader.pause_reason().unwrap().contains("baton rollout promote -g web"));
    leader.mesh.steer(RolloutOperation::Promote).unwrap();
    leader.advance(2);
    assert_eq!((leader.rollout().stage, leader.pause_reason()), (1, None));
}

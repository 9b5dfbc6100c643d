//! Gates between two stages of a rollout.

use super::*;
use crate::agent::gates::{GateReading, GateReadings, GateResult};
use crate::fleet::policy::OnFailure;

impl Lead {
    /// Starts a rollout in two stages with this gate, and completes the first stage.
    fn gated(gate: &str, on_failure: OnFailure) -> Self {
        let mut lead = Self::new(8, "1");
        lead.policy(PolicyChange {
            stages: Some(vec![10, 100]),
            soak: Some(Duration::from_secs(10)),
            gates: Some(vec![gate.parse().unwrap()]),
            on_failure: Some(on_failure),
            ..PolicyChange::default()
        });
        lead.first_arrives();
        lead
    }

    /// Returns the readings of a node that measures the gate `errors`.
    pub(super) fn gate_readings(&self, node: NodeId) -> GateReadings {
        let Some(result) = self.measured.get(&node) else { return GateReadings::default() };
        let stage = self.mesh.fleet.gated_stage(&self.mesh.fleet.groups()[&self.mesh.group]);
        let last = Some((self.round, result.clone()));
        let reading = stage.map(|stage| GateReading { stage, last });
        let of_group = reading.map(|reading| (self.mesh.group.clone(), reading));
        [("errors".parse().unwrap(), of_group.into_iter().collect())].into()
    }

    fn paused(&self) -> Option<&str> {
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
    let mut lead = Lead::gated("errors", OnFailure::Rollback);
    lead.measured.insert(node(5), passed());
    lead.passes(8);
    assert_eq!(lead.rollout().stage, 0, "it soaks");
    lead.passes(5);
    assert_eq!(lead.rollout().stage, 1);
}

#[test]
fn missing_data_pauses_the_rollout_and_never_passes() {
    for result in [None, Some(inconclusive())] {
        let mut lead = Lead::gated("errors", OnFailure::Rollback);
        let expected = if result.is_some() { "no data" } else { "no server measures" };
        lead.measured.extend(result.map(|result| (node(5), result)));
        lead.passes(30);
        assert_eq!((lead.rollout().stage, lead.paused()), (0, None), "one query may fail");
        lead.passes(15);
        let reason = lead.paused().unwrap();
        assert!(reason.contains(expected) && reason.contains("baton rollout resume"), "{reason}");
        lead.measured.insert(node(5), passed());
        lead.passes(60);
        assert_eq!(lead.rollout().stage, 0, "a person decides");
        lead.mesh.steer(Order::Resume).unwrap();
        lead.passes(13);
        assert_eq!(lead.rollout().stage, 1);
    }
}

#[test]
fn a_failed_gate_turns_the_rollout_back_at_once_or_pauses_it() {
    let mut lead = Lead::gated("errors", OnFailure::Rollback);
    lead.measured.extend([(node(5), failed()), (node(6), passed())]);
    lead.passes(2);
    let reason = lead.rollout().back().unwrap();
    assert!(reason.contains("n5 has measured: 0.2 is > 0.05"), "{reason}");
    let mut lead = Lead::gated("errors", OnFailure::Pause);
    lead.measured.insert(node(5), failed());
    lead.passes(2);
    assert!(lead.paused().unwrap().contains("baton rollback -g web"));
}

#[test]
fn a_stage_with_an_approval_waits_until_a_person_promotes_it() {
    let mut lead = Lead::gated("approval", OnFailure::Rollback);
    lead.passes(13);
    assert!(lead.paused().unwrap().contains("baton rollout promote -g web"));
    lead.mesh.steer(Order::Promote).unwrap();
    lead.passes(2);
    assert_eq!((lead.rollout().stage, lead.paused()), (1, None));
}

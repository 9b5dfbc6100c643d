//! Measures a rollout's gates (the checks that a stage must pass) in the background, and feeds the
//! results to the node.

use baton_guard::gates::GateResult;
use baton_protocol::node::Input;
use baton_rollout::gate::agent::GateMeasurement;

use super::Driver;
use crate::gates::{GateTarget, measure};

impl Driver {
    pub(super) fn measure(&self, measurement: GateMeasurement) {
        let target =
            GateTarget::for_group(self.node.cluster(), &measurement.group, measurement.age);
        let gate = self.config.gates.get(&measurement.gate).cloned();
        let gate_tx = self.gate_tx.clone();
        tokio::spawn(async move {
            let result = match &gate {
                Some(gate) => measure(gate, &target).await,
                None => GateResult::Inconclusive { reason: "it is not configured".to_owned() },
            };
            tracing::info!(group = %measurement.group, gate = %measurement.gate, %result, "measured");
            let _ = gate_tx.send(Input::Measured(measurement, result)).await;
        });
    }
}

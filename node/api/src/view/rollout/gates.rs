//! The gates of a rollout's current stage.

use baton_base::id::{GateName, GroupName, NodeName};
use baton_base::time::Instant;
use baton_guard::gates::GateResult;
use baton_protocol::node::Node;
use baton_rollout::gate::state::GateReading;
use baton_rollout::group::state::Group;
use serde::{Deserialize, Serialize};

/// Gate of a rollout's current stage.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
pub struct GateView {
    /// Name of the gate.
    pub name: String,
    /// Server that measures it.
    pub node: String,
    /// Last result.
    pub state: GateState,
    /// Description of that result.
    pub finding: Option<String>,
}

impl GateView {
    /// Describes the last result of a gate on a server.
    pub fn new(gate: &GateName, node: String, result: Option<&GateResult>) -> Self {
        let (state, finding) = match result {
            None => (GateState::Measuring, None),
            Some(GateResult::Passed { finding }) => (GateState::Passed, Some(finding)),
            Some(GateResult::Failed { finding }) => (GateState::Failed, Some(finding)),
            Some(GateResult::Inconclusive { reason }) => (GateState::Inconclusive, Some(reason)),
        };
        Self { name: gate.to_string(), node, state, finding: finding.cloned() }
    }
}

/// Result of a gate.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
#[serde(rename_all = "kebab-case")]
pub enum GateState {
    /// The first measurement runs.
    Measuring,
    /// The release passes.
    Passed,
    /// The release fails.
    Failed,
    /// Nothing was found that speaks for or against the release.
    Inconclusive,
}

baton_base::display_as_serialized!(GateState);

pub(super) fn gate_views(
    local_node: &Node,
    now: Instant,
    name: &GroupName,
    group: &Group,
) -> Vec<GateView> {
    let cluster = local_node.cluster();
    let Some((coordinator, stage)) = local_node.coordinator().zip(cluster.gated_stage(group))
    else {
        return Vec::new();
    };
    let view = |gate: &GateName| -> Vec<GateView> {
        let readings = coordinator.reports().gate_readings(now, cluster, name, gate);
        let readings = readings.filter(|(_, reading)| reading.stage == stage);
        let view = |(node, reading): (&NodeName, &GateReading)| {
            let result = reading.last_result.as_ref().map(|(_, result)| result);
            GateView::new(gate, node.to_string(), result)
        };
        readings.map(view).collect()
    };
    group.active_gates().iter().flat_map(view).collect()
}

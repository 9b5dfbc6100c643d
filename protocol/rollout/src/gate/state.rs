//! The stage whose gates are due, and what a server has measured of it.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use baton_base::id::{GateName, GroupName, RolloutId, Round};
use baton_guard::gates::GateResult;

/// Progress of one gate on this node, as reported.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct GateReading {
    /// Stage that is measured.
    pub stage: GatedStage,
    /// Last result, with the last report round that the node had seen before that measurement
    /// began.
    #[serde(rename = "last")]
    pub last_result: Option<(Round, GateResult)>,
}

/// Readings of each gate that a node can measure, by the group whose rollout waits.
pub type GateReadings = BTreeMap<GateName, BTreeMap<GroupName, GateReading>>;

/// Stage of a rollout whose gates are measured.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct GatedStage {
    /// Rollout that waits for the gates.
    pub rollout: RolloutId,
    /// Index of the stage in the policy.
    pub stage: usize,
    /// Number of times that an admin has resumed the rollout. Each time, the gates are measured
    /// again.
    pub resume_count: u32,
}

/// For each group whose rollout waits for gates: the stage and its gates.
pub type GatedStages = BTreeMap<GroupName, (GatedStage, Vec<GateName>)>;

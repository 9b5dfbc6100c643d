//! View of the open permits. A permit allows one server to go out of service for a rollout or for
//! maintenance, or to run a task.

use baton_protocol::node::Node;
use baton_rollout::maintenance::state::WorkState;
use baton_rollout::permit::state::{Permit, PermitKind, PermitPurpose};
use serde::{Deserialize, Serialize};

/// Open permit.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
pub struct PermitView {
    /// Id of the permit.
    pub id: String,
    /// Node that holds the permit.
    pub node: String,
    /// Purpose of the permit.
    #[serde(flatten)]
    pub purpose: PurposeView,
    /// Whether the holder may have taken services out of action.
    pub begun: bool,
    /// Reported reason of a failure.
    pub failure: Option<String>,
}

/// Purpose of a permit.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
#[serde(tag = "purpose", rename_all = "kebab-case")]
pub enum PurposeView {
    /// Step of a rollout.
    Rollout {
        /// Group that the permit is for.
        group: String,
        /// Version that the holder is to run.
        version: String,
        /// Reason for which the permit was granted.
        kind: PermitKind,
        /// Whether the holder only switches files.
        is_switch: bool,
    },
    /// Maintenance of the whole server.
    Maintenance {
        /// Command, or another description of the work.
        work: String,
        /// Person who ordered the work.
        person: String,
        /// Description of the server's state, with the command that returns it.
        state: String,
    },
    /// Task of a rollout.
    Task {
        /// Group of the rollout.
        group: String,
        /// Version that brings the task.
        version: String,
        /// Name of the task.
        task: String,
    },
}

pub fn permits(local_node: &Node) -> Vec<PermitView> {
    let cluster = local_node.cluster();
    let view = |permit: &Permit| {
        let (purpose, failure) = match &permit.purpose {
            PermitPurpose::Rollout(step) => {
                let (group, version) = (step.group.to_string(), cluster.version_of(step.release));
                let is_switch = step.kind == PermitKind::Repair
                    && cluster.groups().get(&step.group).is_some_and(|it| it.can_switch_files);
                let purpose = PurposeView::Rollout { group, version, kind: step.kind, is_switch };
                (purpose, step.failure.clone())
            }
            PermitPurpose::Task(run) => {
                let (group, version) = (run.group.to_string(), cluster.version_of(run.release));
                (PurposeView::Task { group, version, task: run.name.to_string() }, None)
            }
            PermitPurpose::Maintenance(maintenance) => {
                let (work, person) = (maintenance.work.clone(), maintenance.person.clone());
                let state = cluster.describe_maintenance(permit.node).unwrap_or_default();
                let failure = match &maintenance.state {
                    WorkState::Failed { reason } => Some(reason.clone()),
                    _ => None,
                };
                (PurposeView::Maintenance { work, person, state }, failure)
            }
        };
        let (id, node) = (permit.id.to_string(), cluster.node_name(permit.node));
        PermitView { id, node, purpose, begun: permit.has_begun(), failure }
    };
    cluster.permits().values().map(view).collect()
}

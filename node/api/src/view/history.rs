//! View of a group's past rollouts.

use baton_base::id::GroupName;
use baton_protocol::node::Node;
use baton_release::origin::Origin;
use baton_rollout::group::state::Group;
use baton_rollout::rollout::state::{Rollout, RolloutPhase};
use baton_rollout::state::ClusterState;
use baton_rollout::task::state::{RolloutTask, TaskOutcome};
use serde::{Deserialize, Serialize};

use super::rollout::{RolloutState, phase_and_reason};

/// Rollout in the history of a group.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
#[cfg_attr(feature = "schemas", schemars(rename = "PastRollout"))]
pub struct PastRolloutView {
    /// Id of the rollout.
    pub id: String,
    /// Group of the rollout.
    #[serde(default)]
    pub group: String,
    /// Version that was rolled out.
    pub version: String,
    /// Commit of that version, if known.
    pub commit: Option<String>,
    /// Author of that commit.
    pub author: Option<String>,
    /// Repository of that commit, if known.
    pub repository: Option<String>,
    /// That commit with its subject, also if files had changed since.
    pub origin: Option<Origin>,
    /// Version that the rollout was ordered to take away, if it is a rollback.
    pub rolls_back_from: Option<String>,
    /// State in which the rollout ended, or is now.
    pub phase: Option<RolloutState>,
    /// Reason of that state, or why the group has left the version again.
    pub reason: Option<String>,
    /// Whether the rollout has turned back to the previous release.
    #[serde(default)]
    pub back: bool,
    /// Whether the rollout has failed, so that the next deployment replaces it.
    #[serde(default)]
    pub awaits_correction: bool,
    /// Whether the rollout is paused only until a person approves its next step.
    #[serde(default)]
    pub awaits_approval: bool,
    /// Whether the rollout is over.
    pub over: bool,
    /// Person who asked for the rollout.
    pub person: String,
    /// Key that has signed the order, as long as the audit log has it.
    pub key: Option<String>,
    /// Start, in seconds since 1970.
    pub created_at: u64,
    /// End, in seconds since 1970.
    pub ended_at: Option<u64>,
}

impl PastRolloutView {
    /// Names the admin who requested the rollout, and the signing key if it is known.
    pub fn requested_by(&self) -> String {
        let key = self.key.as_ref().map(|key| format!(" (key {key})"));
        format!("{}{}", self.person, key.unwrap_or_default())
    }
}

/// Returns the last rollouts of a group, the latest first.
pub fn past_rollouts(node: &Node, name: &GroupName) -> Option<Vec<PastRolloutView>> {
    let (cluster, group) = (node.cluster(), node.cluster().groups().get(name)?);
    let view = |rollout: &Rollout| {
        let release = cluster.releases().get(&rollout.release);
        let any_origin = release.and_then(|release| release.header.origin.as_ref());
        let origin = any_origin.filter(|origin| !origin.is_modified);
        let (phase, reason) = phase_and_reason(rollout);
        let audit_entry = cluster.audit().tail().find(|entry| entry.index == rollout.id.0);
        PastRolloutView {
            id: rollout.id.to_string(),
            group: name.to_string(),
            version: cluster.version_of(rollout.release),
            commit: origin.map(|origin| origin.commit.clone()),
            author: origin.map(|origin| origin.author.clone()),
            repository: origin.and_then(|origin| origin.repository.clone()),
            origin: any_origin.cloned(),
            rolls_back_from: group.rolls_back_from(rollout).map(|it| cluster.version_of(it)),
            phase: Some(phase),
            reason: match (
                &rollout.settings,
                reason.or_else(|| history_note(cluster, group, rollout)),
            ) {
                (Some(step), Some(reason)) => Some(format!("change of {}; {reason}", step.names)),
                (Some(step), None) => Some(format!("with a change of {}", step.names)),
                (None, reason) => reason,
            },
            back: rollout.is_rolling_back(),
            awaits_correction: !rollout.phase.is_over() && cluster.awaits_fix(group),
            awaits_approval: rollout.awaits_approval(),
            over: rollout.phase.is_over(),
            person: rollout.person.clone(),
            key: audit_entry.and_then(|entry| entry.key.as_ref()).map(ToString::to_string),
            created_at: rollout.created_at.0,
            ended_at: rollout.ended_at.map(|ended_at| ended_at.0),
        }
    };
    Some(group.rollouts.iter().rev().map(view).collect())
}

/// Returns a note for the history if the rollout was a restart or a rollback, was replaced after a failure, had a
/// failed task, or was reverted by an admin afterwards.
fn history_note(cluster: &ClusterState, group: &Group, rollout: &Rollout) -> Option<String> {
    if rollout.is_restart {
        return Some("restart".to_owned());
    }
    if let Some(correction) = rollout.replaced_by {
        return Some(format!("failed, and was replaced by {}", cluster.version_of(correction)));
    }
    let has_failed = |task: &&RolloutTask| matches!(task.outcome, Some(TaskOutcome::Failed { .. }));
    if let Some(task) = rollout.tasks.iter().find(has_failed) {
        return Some(format!("after the task {} had failed", task.summary.name));
    }
    if let Some(left) = group.rolls_back_from(rollout) {
        return Some(format!("rollback from {}", cluster.version_of(left)));
    }
    let mut later = group.rollouts.iter().filter(|it| it.id > rollout.id && !it.is_restart);
    let next = later.find(|it| it.phase == RolloutPhase::Done)?;
    let version = cluster.version_of(next.release);
    (group.rolls_back_from(next) == Some(rollout.release))
        .then(|| format!("{} went back to {version} afterwards", next.person))
}

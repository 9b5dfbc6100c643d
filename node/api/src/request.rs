//! Request bodies and query parameters of the API, and [`Accepted`], the response to requests that
//! change something.

use std::path::PathBuf;

use baton_base::id::{ChunkHash, GroupName, MaintenanceId, NodeName, ServiceName, Version};
use baton_document::stored_v7::PolicyChange;
use baton_mesh::trust::certificate::{ServerRights, SignedGrant};
use baton_mesh::trust::credential::SignedCredential;
use baton_mesh::trust::takeover::SignedTakeover;
use baton_release::build::BuildRecord;
use baton_release::header::SourceKind;
use baton_release::origin::Origin;
use baton_rollout::log::command::RolloutOperation;
use baton_rollout::maintenance::state::{MaintenanceKind, WorkState};
use baton_rollout::rollout::state::RolloutDirection;
use serde::{Deserialize, Serialize};

use super::monitoring::EventId;

/// Request without parameters of its own.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
#[cfg_attr(feature = "schemas", schemars(rename = "ByPerson"))]
pub struct AdminRequest {
    /// Person who acts.
    pub person: String,
}

/// Request to fetch a release to this node. The node keeps it for a minute after the last such request.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
pub struct FetchRequest {
    /// `SERVICE@VERSION`, a version that only one service has, or the id.
    pub release: String,
}

/// Request to restart the services of a group.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
pub struct RestartRequest {
    /// Only node to restart; without it, the whole group is.
    pub node: Option<NodeName>,
    /// Person who acts.
    pub person: String,
}

/// Request to roll out a release.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
pub struct DeployRequest {
    /// Group to update.
    pub group: GroupName,
    /// Version or id of the release.
    pub release: String,
    /// Condition under which the group takes the release: `forward`, `once` or `back`.
    #[serde(default)]
    pub direction: RolloutDirection,
    /// Id of a rollout, such as `r7`. The request is refused unless that is the group's last rollout. `r0` stands for none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub after: Option<String>,
    /// Whether the error guard leaves this rollout alone.
    #[serde(default)]
    pub no_error_guard: bool,
    /// Whether this rollout goes on without dead servers, and may restart the last one that serves.
    #[serde(default)]
    pub allow_downtime: bool,
    /// Percentage of the users that the release gets until a person promotes it, in place of the group's stages.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub canary: Option<u8>,
    /// Person who acts.
    #[serde(default)]
    pub person: String,
}

/// Request to preview a rollout. Changes nothing.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
pub struct PlanRequest {
    /// Group to update.
    pub group: GroupName,
    /// Whether the rollout would have a consent to downtime.
    #[serde(default)]
    pub allow_downtime: bool,
    /// Percentage of the users that the release would get until a person promotes it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub canary: Option<u8>,
    /// Version or id of a release.
    pub release: Option<String>,
    /// Directory or release file on this machine, instead of a release.
    pub directory: Option<PathBuf>,
    /// Service of the directory's release; without it, the one that `baton.toml` names.
    pub service: Option<ServiceName>,
    /// Version of the directory's release. If that version exists, the files must be the same.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub version: Option<Version>,
    /// Whether the directory has no `baton.toml`, and is released as plain files. It needs `service`.
    #[serde(default, rename = "is_plain")]
    #[cfg_attr(feature = "schemas", schemars(with = "bool"))]
    pub source_kind: SourceKind,
    /// Upload from a laptop whose files stand for those in `directory`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[cfg_attr(feature = "schemas", schemars(with = "Option<String>"))]
    pub upload: Option<ChunkHash>,
}

impl PlanRequest {
    /// Plans for an unspecified new release.
    pub fn new(group: GroupName) -> Self {
        let (allow_downtime, canary, release, directory, service) = Default::default();
        let (version, source_kind, upload) = Default::default();
        Self {
            group,
            allow_downtime,
            canary,
            release,
            directory,
            service,
            version,
            source_kind,
            upload,
        }
    }
}

/// Request to make a release of a directory, or to read a release file.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
pub struct SeedRequest {
    /// Path on this machine.
    pub source: PathBuf,
    /// Service of the release; without it, the one that `baton.toml` names.
    pub service: Option<ServiceName>,
    /// Version of the release; without it, one is made from the time.
    pub version: Option<Version>,
    /// Commit from which the directory comes, if known.
    pub origin: Option<Origin>,
    /// Inputs of the build that has made the directory, if any.
    pub build: Option<BuildRecord>,
    /// Build job whose key signs the release, instead of the key of this server.
    pub job: Option<u64>,
    /// Whether the directory has no `baton.toml`, and is released as plain files. It needs `service`.
    #[serde(default, rename = "is_plain")]
    #[cfg_attr(feature = "schemas", schemars(with = "bool"))]
    pub source_kind: SourceKind,
    /// Upload from a laptop whose files are released instead of those in `source`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[cfg_attr(feature = "schemas", schemars(with = "Option<String>"))]
    pub upload: Option<ChunkHash>,
}

/// Request for one step of a scrub on several servers.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
pub struct ScrubRequest {
    /// Group whose servers scrub. Without one, this server and those of all groups that it may manage do.
    pub group: Option<GroupName>,
    /// Step to start, or none to ask for the state.
    pub step: Option<ScrubStep>,
    /// Whether to verify only the release in service, and only its files whose metadata has changed.
    #[serde(default)]
    pub only_edits: bool,
}

/// Step of a scrub.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
#[serde(rename_all = "snake_case")]
pub enum ScrubStep {
    /// Verify the stored releases, and fetch damaged files from other servers.
    Releases,
    /// Verify what the groups' directories show, and repair it from those releases.
    Directories,
}

/// Request to let a group fetch a release.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
pub struct PrefetchRequest {
    /// Id of the release.
    pub release: String,
    /// Person who acts.
    pub person: String,
}

/// Request to announce the credential of a key.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
pub struct CredentialRequest {
    /// Credential that the root key has signed.
    pub credential: SignedCredential,
    /// Person who acts.
    pub person: String,
}

/// Request to announce a join token.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
pub struct TokenRequest {
    /// Grant that the root key has signed.
    pub grant: SignedGrant,
    /// Person who acts.
    pub person: String,
}

/// Request to let a server take part in more groups.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
pub struct RightsRequest {
    /// Additional rights.
    pub rights: ServerRights,
    /// Person who acts.
    pub person: String,
}

/// Request to go on as the only voter, after the majority of the voters was lost.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
pub struct TakeoverRequest {
    /// Takeover that the root key has signed.
    pub takeover: SignedTakeover,
    /// Whether to go on without changes that only another server knows.
    #[serde(default)]
    pub as_is: bool,
    /// Person who acts.
    pub person: String,
}

/// Request to steer the rollout of a group.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
#[cfg_attr(feature = "schemas", schemars(rename = "OrderRequest"))]
pub struct RolloutCommandRequest {
    /// Order to carry out.
    pub order: RolloutOperation,
    /// Person who acts.
    pub person: String,
}

/// Request to set the limits of the rollback under way.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
pub struct LimitsRequest {
    /// Number of servers that may go back at once, instead of the group's cap.
    pub max_unavailable: Option<u32>,
    /// Whether the last serving server may go back.
    #[serde(default)]
    pub allow_downtime: bool,
    /// Person who acts.
    pub person: String,
}

/// Request to give one of the orders that the view of a rollout offers.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
pub struct ActionRequest {
    /// Order to carry out.
    pub order: RolloutOperation,
    /// State of the rollout, as the offer names it.
    pub state: String,
    /// Person who acts.
    #[serde(default)]
    pub person: String,
}

/// Request to settle a task that has failed or was interrupted.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
pub struct TaskRequest {
    /// `true` if the work of the task is done, `false` if the task is to run again.
    pub is_done: bool,
    /// Person who acts.
    pub person: String,
}

/// Request to close a permit whose holder cannot close it.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
pub struct OverrideRequest {
    /// Statement that the holder is powered off, or removed from the balancer.
    pub fenced: bool,
    /// Reason, for the audit log.
    pub reason: String,
    /// Person who acts.
    pub person: String,
}

/// Request to take a server out of service for maintenance.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
pub struct MaintenanceRequest {
    /// Server to take out of service; without it, the one that is asked.
    pub node: Option<NodeName>,
    /// Command to run, or another description of the work.
    pub work: String,
    /// Kind of the work. Without it, work that begins with "upgrade of baton to " is an upgrade.
    pub kind: Option<MaintenanceKind>,
    /// Whether the work is a reboot of the server that is asked. The next boot ends the maintenance.
    #[serde(default)]
    pub reboots: bool,
    /// Person who acts.
    pub person: String,
}

/// Report about the work on a server.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
pub struct WorkReport {
    /// Server of the maintenance; without it, the one that is asked.
    pub node: Option<NodeName>,
    /// Maintenance to report about; without it, the present one.
    pub maintenance: Option<MaintenanceId>,
    /// New state.
    pub state: WorkState,
    /// Person who acts.
    pub person: String,
}

/// Request to exclude a node from a group's count, or to include it again.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
pub struct QuarantineRequest {
    /// Group of the node.
    pub group: GroupName,
    /// `true` excludes the node, `false` includes it.
    pub on: bool,
    /// Person who acts.
    pub person: String,
}

/// Request to change the policy of a group.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields)]
pub struct GroupRequest {
    /// Settings to change. Those that are left out stay as they are.
    #[serde(deserialize_with = "read_policy_change")]
    pub change: PolicyChange,
    /// Person who acts.
    #[serde(default)]
    pub person: String,
}

/// Accepts the same spellings as the options of `baton group set`: choices in upper or lower case,
/// and `max_unavailable` as a number.
fn read_policy_change<'de, D: serde::Deserializer<'de>>(
    input: D,
) -> Result<PolicyChange, D::Error> {
    use serde_json::Value;
    let mut change = serde_json::Map::deserialize(input)?;
    for (key, value) in &mut change {
        match (key.as_str(), &*value) {
            ("strategy" | "on_failure", Value::String(text)) => {
                *value = text.trim().to_ascii_lowercase().replace('_', "-").into()
            }
            ("max_unavailable", Value::Number(count)) => *value = count.to_string().into(),
            _ => {}
        }
    }
    PolicyChange::deserialize(Value::Object(change)).map_err(serde::de::Error::custom)
}

/// Answer to a request that was carried out.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
pub struct Accepted {
    /// Id of the rollout that the request has started or steered, if any.
    pub rollout: Option<String>,
    /// Id of the maintenance that the request has started or changed, if any.
    pub maintenance: Option<MaintenanceId>,
    /// Whether the servers obey already, and the mesh records the change once it has a quorum.
    #[serde(default)]
    pub waits_for_quorum: bool,
}

/// Query that chooses a rollout of a group.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
#[cfg_attr(feature = "schemas", schemars(rename = "Which"))]
pub struct RolloutQuery {
    /// Id of the rollout. Without it the latest one is meant.
    pub id: Option<String>,
}

/// Query for the log of a service.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
#[cfg_attr(feature = "schemas", schemars(rename = "Lines"))]
pub struct LogTailQuery {
    /// Number of lines; by default 50.
    pub lines: Option<u32>,
}

/// Query that chooses events.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
#[cfg_attr(feature = "schemas", schemars(rename = "After"))]
pub struct EventsQuery {
    /// Id of the last event that the client has. With 0, it gets all that the node has kept.
    pub after: Option<EventId>,
}

/// Request to begin or end the maintenance of a group, or its freeze.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
pub struct SuspensionRequest {
    /// Kind of the suspension.
    pub kind: baton_rollout::settings::state::SuspensionKind,
    /// Reason; without one, the suspension ends.
    pub reason: Option<String>,
    /// Person who acts.
    pub person: String,
}

#[cfg(test)]
mod tests {
    use serde_json::{from_value, json};

    use super::*;

    #[test]
    fn settings_accept_the_spellings_of_the_command_line() {
        let read = |change| from_value::<GroupRequest>(json!({"change": change})).unwrap().change;
        assert_eq!(
            read(json!({"strategy": "Blue_Green", "max_unavailable": 2})),
            read(json!({"strategy": "blue-green", "max_unavailable": "2"}))
        );
    }
}

//! The commands of the log in format 1, and their conversion to the current ones. The fields have
//! the order in which the conversion names them.

use core::time::Duration;
use std::collections::{BTreeMap, BTreeSet};

use serde::Deserialize;

use super::SignedHeaderV1;
use super::state::unsigned_release;
use crate::log::apply::AppliedEntry;
use crate::log::command::{
    CloseProof, ClusterCommand, Decision, JoinCandidate, NewRollout, RolloutOperation,
    RolloutVerdict,
};
use crate::log::signed_command::VerifiedCommand;
use crate::permit::state::{PermitKind, PermitPhase};
use crate::rollout::state::RolloutDirection;
use crate::state::ClusterState;
use baton_base::codec::{self, DecodeError};
use baton_base::id::{
    Generation, GroupName, Incarnation, KeyId, LogIndex, MeshId, MeshName, NodeId, Nonce, PermitId,
    ReleaseId, RolloutId, ServiceName,
};
use baton_base::level::Level;
use baton_base::time::UnixTime;
use baton_document::policy::OnFailure;
use baton_document::policy::cap::Cap;
use baton_document::stored_v7::PolicyChange;
use baton_mesh::membership::NodeAddress;
use baton_mesh::trust::credential::Scope;
use baton_mesh::trust::key::{self, SignaturePurpose};
use baton_traffic::balancer::ports::Ports;

#[derive(Deserialize)]
enum CommandV1 {
    Found(MeshId, MeshName, JoinCandidate, KeyId),
    Admit(JoinCandidate),
    Describe(Vec<NodeAddress>),
    Live(Incarnation),
    AllotVoter(NodeId),
    SetGroup(GroupName, PolicyChangeV1, String),
    JoinGroup(GroupName, Option<u16>, Option<u16>),
    Register(SignedHeaderV1),
    CreateRollout(GroupName, ReleaseId, Generation, bool, String),
    Decide(DecisionV1),
    Begin(PermitId, Incarnation, Nonce),
    Close(PermitId, Incarnation, CloseProof),
    Fail(PermitId, Incarnation, ReleaseId, String),
    Enroll(GroupName, ReleaseId, Option<RolloutId>, Incarnation),
    Steer(GroupName, RolloutId, usize, RolloutOperation, String),
    Override(PermitId, PermitPhase, bool, String, String),
    Remove(NodeId, String),
    Quarantine(GroupName, NodeId, bool, String),
    WatchBalancer(GroupName, bool, Incarnation),
}

#[derive(Deserialize)]
struct PolicyChangeV1(
    Option<Cap>,
    Option<bool>,
    Option<bool>,
    Option<Duration>,
    Option<bool>,
    Option<Vec<u8>>,
    Option<Duration>,
    Option<OnFailure>,
);

#[derive(Deserialize)]
struct DecisionV1(
    RolloutId,
    Generation,
    Option<RolloutVerdict>,
    LogIndex,
    BTreeMap<GroupName, BTreeSet<NodeId>>,
    BTreeSet<NodeId>,
    BTreeMap<NodeId, PermitKind>,
);

/// Applies the command in `bytes`. `publishers` are the keys that may sign releases.
pub(super) fn apply(
    cluster: &mut ClusterState,
    publishers: &mut BTreeMap<KeyId, Scope<ServiceName>>,
    index: LogIndex,
    bytes: &[u8],
) -> Result<AppliedEntry, DecodeError> {
    use ClusterCommand as C;
    let (by, request_number, at, command): (NodeId, u64, UnixTime, _) = codec::decode(bytes)?;
    let incarnation = cluster.members().get(&by).map(|it| it.incarnation).unwrap_or_default();
    let mut release = None;
    let command = match command {
        CommandV1::Found(mesh, name, founder, publisher) => {
            publishers.extend(cluster.mesh().is_none().then_some((publisher, Scope::All)));
            C::Found { mesh, name, founder, level: Level::HIGHEST }
        }
        CommandV1::Admit(candidate) => C::Admit(candidate),
        CommandV1::Describe(addresses) => C::Describe { addresses, incarnation, zone: None },
        CommandV1::Live(incarnation) => C::Live { incarnation },
        CommandV1::AllotVoter(node) => C::AllotVoter { node },
        CommandV1::SetGroup(group, change, person) => {
            let change = PolicyChange {
                max_unavailable: change.0,
                allow_half: change.1,
                allow_downtime: change.2,
                min_healthy: change.3,
                allow_unproven: change.4,
                stages: change.5,
                soak: change.6,
                on_failure: change.7,
                ..PolicyChange::default()
            };
            C::SetGroupV7(crate::group::stored_v7::SetGroup { group, change, person })
        }
        CommandV1::JoinGroup(group, service, agent_check) => {
            let ports = Ports { service, agent_check, side_by_side: None };
            C::JoinGroup { group, ports, incarnation, has_activation: false }
        }
        CommandV1::Register(signed) => {
            let (signatures, header) = (signed.signatures.clone(), codec::decode(&signed.bytes)?);
            let candidate = unsigned_release(signed, header, index);
            let header = candidate.signed.clone();
            let is_trusted = signatures.iter().any(|(key, signature)| {
                publishers.get(key).is_some_and(|it| it.contains(&candidate.header.service))
                    && key::verify(&key.0, SignaturePurpose::Release, &header.bytes, signature)
                        .is_ok()
            });
            release = is_trusted.then_some(candidate);
            C::Register { header }
        }
        CommandV1::CreateRollout(group, release, expected_generation, is_back, person) => {
            C::CreateRollout(NewRollout {
                group,
                release,
                expected_generation,
                direction: if is_back { RolloutDirection::Back } else { RolloutDirection::Forward },
                skips_error_guard: false,
                allow_downtime: false,
                person,
                canary: None,
            })
        }
        CommandV1::Decide(decision) => C::Decide(Decision {
            rollout: decision.0,
            expected_generation: decision.1,
            verdict: decision.2,
            judged_at: decision.3,
            unavailable: decision.4,
            already_updated: decision.5,
            grants: decision.6,
            task_runner: None,
            observations: Default::default(),
        }),
        CommandV1::Begin(permit, incarnation, nonce) => C::Begin { permit, incarnation, nonce },
        CommandV1::Close(permit, incarnation, proof) => C::Close { permit, incarnation, proof },
        CommandV1::Fail(permit, incarnation, release, reason) => {
            C::Fail { permit, incarnation, release, settings: Default::default(), reason }
        }
        CommandV1::Enroll(group, release, rollout, incarnation) => {
            C::Enroll { group, release, rollout, incarnation }
        }
        CommandV1::Steer(group, rollout, stage, operation, person) => {
            C::Steer { group, rollout, stage, operation, person }
        }
        CommandV1::Override(permit, phase, fenced, reason, person) => {
            C::Override { permit, phase, fenced, reason, person }
        }
        CommandV1::Remove(node, person) => C::Remove { node, person },
        CommandV1::Quarantine(group, node, on, person) => C::Quarantine { group, node, on, person },
        CommandV1::WatchBalancer(group, on, incarnation) => {
            C::WatchBalancer { group, on, incarnation }
        }
    };
    let verified = VerifiedCommand {
        mesh: MeshId([0; 32]), // only the check of signatures reads it
        by,
        request_number,
        applied_index: cluster.applied(),
        operator: None,
        command,
        hash: *blake3::hash(bytes).as_bytes(),
        at,
        rejection: None,
    };
    Ok(cluster.apply_unsigned(index, &verified, release))
}

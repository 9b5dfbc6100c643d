//! The replicated state in format 1, and its conversion to the current format.

use core::time::Duration;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use serde::Deserialize;

use super::SignedHeaderV1;
use crate::cluster::ClusterState;
use crate::cluster::audit::{AuditEntry, AuditLog};
use crate::cluster::cap::Cap;
use crate::cluster::group::{Group, GroupMember, MemberState, Ports};
use crate::cluster::inherited_state::InheritedState;
use crate::cluster::job::JobSchedule;
use crate::cluster::permit::{Permit, PermitKind, PermitPhase, PermitPurpose, RolloutStep};
use crate::cluster::policy::{OnFailure, Policy};
use crate::cluster::release::RegisteredRelease;
use crate::cluster::rollout::{Rollout, RolloutPhase};
use crate::cluster::roster::Member;
use crate::cluster::settings::ReplicatedSettings;
use crate::slot::Slot;
use baton_base::codec::{self, DecodeError};
use baton_base::collect::CollectTree as _;
use baton_base::id::{
    Generation, GroupName, Incarnation, KeyId, LogIndex, MeshId, MeshName, NodeId, NodeName,
    PermitId, ReleaseId, RolloutId, Sequence, ServiceName, VoterId, ZoneName,
};
use baton_base::time::UnixTime;
use baton_mesh::consensus::VoterSet;
use baton_mesh::membership::NodeAddress;
use baton_mesh::trust::certificate::{MemberRole, NodeCertificate, ServerRights};
use baton_mesh::trust::credential::{Scope, Signer};
use baton_mesh::trust::token::{KnownVoters, TOKEN_VOTERS_MAX};
use baton_release::format_v1::HeaderV1;

#[derive(Deserialize)]
pub struct ClusterStateV1 {
    /// Last entry of the log that the state includes.
    pub applied: LogIndex,
    _mesh: Option<(MeshId, MeshName)>,
    _publishers: BTreeMap<KeyId, Scope<ServiceName>>,
    _token_uses: BTreeMap<KeyId, u32>,
    members: BTreeMap<NodeId, MemberV1>,
    removed: BTreeMap<NodeId, MemberV1>,
    voters: VoterSet,
    groups: BTreeMap<GroupName, GroupV1>,
    releases: BTreeMap<ReleaseId, (SignedHeaderV1, HeaderV1, LogIndex)>,
    permits: BTreeMap<PermitId, PermitV1>,
    _closed_unproven: LogIndex,
    audit: ([u8; 32], Vec<AuditEntryV1>),
}

impl ClusterStateV1 {
    pub fn decode(frame: &[u8]) -> Result<Self, DecodeError> {
        codec::decode_large(frame)
    }

    /// Returns the nodes from which a member accepts the new log: the voters and the founder. The
    /// founder is the member whose grant expires at time 0.
    pub fn trusted_voters(&self) -> KnownVoters {
        let has_founded =
            |member: &&MemberV1| member.5.grant().is_ok_and(|grant| grant.expires == UnixTime(0));
        let founder = self.members.values().filter(has_founded).map(|it| it.5.node);
        let nodes = founder.chain(self.voters.voters.values().copied()).take(TOKEN_VOTERS_MAX);
        KnownVoters { as_of: LogIndex(1), nodes: nodes.collect() }
    }

    /// Returns the state with which the founder starts the new log. The releases are signed again
    /// with `signer`.
    pub fn for_founder(self, signer: &Signer) -> ClusterState {
        let mut cluster = ClusterState::from(self.convert());
        let release_ids = cluster.releases().keys().copied().collect_set();
        cluster.sign_again(signer, &release_ids);
        cluster
    }

    /// Returns the state with which any other member runs its services, until the founder's state
    /// replaces it.
    pub fn for_member(self) -> ClusterState {
        InheritedState { applied_index: LogIndex(0), ..self.convert() }.into()
    }

    fn convert(self) -> InheritedState {
        let convert_release =
            |(id, (signed, header, registered_at)): (_, (SignedHeaderV1, HeaderV1, _))| {
                let (signed, header, publisher) = (signed.into(), header.into(), KeyId([0; 32]));
                (
                    id,
                    RegisteredRelease {
                        signed,
                        header,
                        publisher,
                        registered_at,
                        is_inherited: false,
                    },
                )
            };
        let releases = self.releases.into_iter().map(convert_release).collect_map();
        let convert_members = |old_members: BTreeMap<_, MemberV1>| {
            old_members.into_iter().map(|(id, it)| (id, it.into())).collect_map()
        };
        InheritedState {
            applied_index: self.applied,
            members: convert_members(self.members),
            removed_members: convert_members(self.removed),
            groups: self
                .groups
                .into_iter()
                .map(|(name, it)| (name, it.convert(&releases)))
                .collect_map(),
            releases,
            permits: self.permits.into_iter().map(|(id, it)| (id, it.into())).collect_map(),
            audit: AuditLog::from_entries(self.audit.0, self.audit.1.into_iter().map(Into::into)),
        }
    }
}

/// Fields in the order in which the conversion to [`Member`] names them. Field 5 is the
/// certificate.
#[derive(Deserialize)]
struct MemberV1(
    NodeName,
    MemberRole,
    Option<ZoneName>,
    Vec<NodeAddress>,
    Incarnation,
    NodeCertificate,
    Option<VoterId>,
);

impl From<MemberV1> for Member {
    fn from(
        MemberV1(name, role, zone, addresses, _incarnation, certificate, _voter): MemberV1,
    ) -> Self {
        // Each daemon begins with an empty disk, and the founder is the only voter.
        let (incarnation, voter, last_maintenance) = Default::default();
        Self {
            name,
            role,
            zone,
            addresses,
            incarnation,
            certificate,
            rights: ServerRights::all(),
            voter,
            last_maintenance_request: last_maintenance,
            admitted_to: Default::default(),
            has_left: false,
        }
    }
}

#[derive(Deserialize)]
struct GroupV1 {
    policy: (Cap, Duration, bool, Vec<u8>, Duration, OnFailure),
    generation: Generation,
    members: BTreeMap<NodeId, GroupMemberV1>,
    service: Option<ServiceName>,
    stable: Option<ReleaseId>,
    completed: Vec<ReleaseId>,
    sequence: Option<Sequence>,
    rollouts: Vec<RolloutV1>,
    watchers: BTreeSet<NodeId>,
}

impl GroupV1 {
    fn convert(self, releases: &BTreeMap<ReleaseId, RegisteredRelease>) -> Group {
        let Self {
            policy,
            generation,
            members,
            service,
            stable,
            mut completed,
            sequence,
            rollouts,
            watchers,
        } = self;
        let (max_unavailable, min_healthy, allow_unproven, stages, soak, on_failure) = policy;
        let policy = Policy {
            max_unavailable,
            min_healthy,
            allow_unproven,
            stages,
            soak,
            on_failure,
            ..Policy::default()
        };
        let members =
            Arc::new(members.into_iter().map(|(node, it)| (node, it.into())).collect_map());
        let rollouts: Vec<Rollout> = rollouts.into_iter().map(Into::into).collect();
        // Format 1 keeps the completed releases in the order of their ids.
        completed.sort_by_key(|id| {
            let completion_position = rollouts
                .iter()
                .rposition(|rollout| rollout.release == *id && rollout.phase == RolloutPhase::Done);
            (completion_position, releases.get(id).map(|it| it.header.sequence))
        });
        Group {
            policy,
            generation,
            members,
            service,
            stable,
            completed,
            sequence,
            rollouts,
            last_followed_release: None,
            job_schedule: JobSchedule::default(),
            watchers,
            health: Default::default(),
            can_switch_files: false,
            seeded_release: None,
            protects_databases: false,
            balancers: Default::default(),
            settings: ReplicatedSettings::default(),
        }
    }
}

#[derive(Deserialize)]
struct GroupMemberV1(MemberState, Option<ReleaseId>, Option<u16>, Option<u16>);

impl From<GroupMemberV1> for GroupMember {
    fn from(GroupMemberV1(standing, running, service, agent_check): GroupMemberV1) -> Self {
        let ports = Ports { service, agent_check, side_by_side: None };
        Self {
            state: standing,
            running,
            prepared: false,
            green_slot: Slot::First,
            ports,
            outdated_settings: None,
            has_activation: false,
        }
    }
}

#[derive(Deserialize)]
struct RolloutV1 {
    #[serde(rename = "what")]
    identity: (RolloutId, GroupName, ReleaseId, Option<ReleaseId>),
    progress: (RolloutPhase, usize, bool, BTreeMap<NodeId, String>, u32),
    #[serde(rename = "order")]
    request: (String, (NodeId, u64), UnixTime, Option<UnixTime>),
}

impl From<RolloutV1> for Rollout {
    fn from(old_rollout: RolloutV1) -> Self {
        let (id, group, release, previous) = old_rollout.identity;
        let (phase, stage, promoted, failed, resumed) = old_rollout.progress;
        let (person, origin, created_at, ended_at) = old_rollout.request;
        let (switch, restart, urgent, tasks) = Default::default();
        Self {
            id,
            group,
            release,
            previous,
            phase,
            stage,
            switch,
            promoted,
            failed_members: failed,
            resume_count: resumed,
            person,
            origin,
            created_at,
            ended_at,
            is_restart: restart,
            is_urgent: urgent,
            tasks,
            skips_error_guard: false,
            only_node: None,
            owner: None,
            approved: false,
            last_hold_reason: None,
            last_hold_fixes: Vec::new(),
            comparison_count: 0,
            is_catch_up: false,
            settings: None,
            resumed_at: Default::default(),
            observations: Default::default(),
            limits: Default::default(),
            replaced_by: None,
        }
    }
}

#[derive(Deserialize)]
struct PermitV1(
    PermitId,
    NodeId,
    GroupName,
    BTreeSet<GroupName>,
    RolloutId,
    ReleaseId,
    PermitKind,
    PermitPhase,
    Option<String>,
);

impl From<PermitV1> for Permit {
    fn from(
        PermitV1(id, node, group, also_in, rollout, release, kind, phase, failure): PermitV1,
    ) -> Self {
        let step = RolloutStep { rollout, group, release, kind, only_prepares: false, failure };
        Self { id, node, also_counts_in: also_in, purpose: PermitPurpose::Rollout(step), phase }
    }
}

#[derive(Deserialize)]
struct AuditEntryV1(LogIndex, UnixTime, NodeId, Option<String>, String, Option<String>, [u8; 32]);

impl From<AuditEntryV1> for AuditEntry {
    fn from(AuditEntryV1(index, at, by, person, what, refused, hash): AuditEntryV1) -> Self {
        Self { index, at, by, person, key: None, description: what, rejection: refused, hash }
    }
}

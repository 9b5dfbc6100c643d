//! The replicated state in format 1, and its conversion to the current format.

use core::time::Duration;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use serde::Deserialize;

use super::SignedHeaderV1;
use crate::group::state::{Group, GroupMember, MemberState};
use crate::log::inherited_state::InheritedState;
use crate::log::state::{AuditEntry, AuditLog};
use crate::member::state::{KnownToken, Member};
use crate::permit::state::{Permit, PermitKind, PermitPhase, PermitPurpose, RolloutStep};
use crate::release::state::RegisteredRelease;
use crate::rollout::state::{Rollout, RolloutPhase};
use crate::state::ClusterState;
use baton_base::collect::CollectTree as _;
use baton_base::id::{
    Generation, GroupName, Incarnation, KeyId, LogIndex, MeshId, MeshName, NodeId, NodeName,
    PermitId, ReleaseId, RolloutId, Sequence, ServiceName, VoterId, ZoneName,
};
use baton_base::slot::Slot;
use baton_base::time::UnixTime;
use baton_document::policy::cap::Cap;
use baton_document::policy::{OnFailure, Policy, ZonePolicy};
use baton_document::stored::StoredDocument;
use baton_mesh::consensus::VoterSet;
use baton_mesh::membership::NodeAddress;
use baton_mesh::trust::certificate::{MemberRole, NodeCertificate, ServerRights};
use baton_mesh::trust::credential::Scope;
use baton_release::format_v1::HeaderV1;
use baton_traffic::balancer::ports::Ports;

#[derive(Deserialize)]
pub(super) struct ClusterStateV1 {
    applied: LogIndex,
    mesh: Option<(MeshId, MeshName)>,
    pub(super) publishers: BTreeMap<KeyId, Scope<ServiceName>>,
    token_uses: BTreeMap<KeyId, u32>,
    members: BTreeMap<NodeId, MemberV1>,
    removed: BTreeMap<NodeId, MemberV1>,
    voters: VoterSet,
    groups: BTreeMap<GroupName, GroupV1>,
    releases: BTreeMap<ReleaseId, (SignedHeaderV1, HeaderV1, LogIndex)>,
    permits: BTreeMap<PermitId, PermitV1>,
    _closed_unproven: LogIndex,
    audit: ([u8; 32], Vec<AuditEntryV1>),
}

/// Returns a release without its signatures.
pub(super) fn unsigned_release(
    signed: SignedHeaderV1,
    header: HeaderV1,
    registered_at: LogIndex,
) -> RegisteredRelease {
    let (signed, header, publisher) = (signed.into(), header.into(), KeyId([0; 32]));
    RegisteredRelease { signed, header, publisher, registered_at, is_inherited: false }
}

impl ClusterStateV1 {
    pub(super) fn convert(self) -> ClusterState {
        let releases = self
            .releases
            .into_iter()
            .map(|(id, (signed, header, at))| (id, unsigned_release(signed, header, at)))
            .collect_map();
        let members = self.members.values().chain(self.removed.values());
        let tokens = members.filter_map(|it| it.5.grant().ok()).filter_map(|grant| {
            let admitted_count = *self.token_uses.get(&grant.token)?;
            Some((grant.token, KnownToken { grant, admitted_count, is_withdrawn: false }))
        });
        let tokens = tokens.collect_map();
        let convert_members = |old_members: BTreeMap<_, MemberV1>| {
            old_members.into_iter().map(|(id, it)| (id, it.into())).collect_map()
        };
        ClusterState::from(InheritedState {
            applied_index: self.applied,
            mesh: self.mesh,
            voters: self.voters,
            tokens,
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
        })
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
        MemberV1(name, role, zone, addresses, incarnation, certificate, voter): MemberV1,
    ) -> Self {
        Self {
            name,
            role,
            zone,
            addresses,
            incarnation,
            certificate,
            rights: ServerRights::all(),
            voter,
            last_maintenance_request: 0,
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
            max_unavailable: max_unavailable.without_flags(),
            allow_half: max_unavailable.allow_half,
            allow_downtime: max_unavailable.allow_downtime,
            zones: ZonePolicy::Ignore,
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
            document: StoredDocument::default().with_policy(policy),
            generation,
            members,
            service,
            stable,
            completed,
            sequence,
            rollouts,
            watchers,
            ..Group::new()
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
    identity: (RolloutId, GroupName, ReleaseId, Option<ReleaseId>),
    progress: (RolloutPhase, usize, bool, BTreeMap<NodeId, String>, u32),
    request: (String, (NodeId, u64), UnixTime, Option<UnixTime>),
}

impl From<RolloutV1> for Rollout {
    fn from(old_rollout: RolloutV1) -> Self {
        let (id, group, release, previous) = old_rollout.identity;
        let (phase, stage, promoted, failed, resumed) = old_rollout.progress;
        let (person, origin, created_at, ended_at) = old_rollout.request;
        let (switch, restart, urgent, tasks) = Default::default();
        Self {
            canary: None,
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

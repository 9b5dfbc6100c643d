//! The state that a new log starts from, after a restore from an archive or a conversion from
//! format 1.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use super::state::AuditLog;
use crate::group::state::Group;
use crate::health::state::GroupHealth;
use crate::job::state::JobSchedule;
use crate::member::state::{KnownToken, Member};
use crate::permit::state::Permit;
use crate::release::state::RegisteredRelease;
use crate::rollout::state::RolloutPhase;
use crate::state::ClusterState;
use baton_base::collect::CollectTree as _;
use baton_base::id::{GroupName, KeyId, LogIndex, MeshId, MeshName, NodeId, PermitId, ReleaseId};
use baton_base::level::Level;
use baton_base::time::UnixTime;
use baton_mesh::consensus::VoterSet;
use baton_mesh::trust::credential::Signer;

/// The parts of an earlier state that carry over to a new log.
pub(crate) struct InheritedState {
    /// Last entry of the earlier log. The new log continues after it, so that no rollout id is used
    /// twice.
    pub(crate) applied_index: LogIndex,
    /// `None` if the first command of the new log founds another mesh.
    pub(crate) mesh: Option<(MeshId, MeshName)>,
    pub(crate) voters: VoterSet,
    pub(crate) tokens: BTreeMap<KeyId, KnownToken>,
    pub(crate) members: BTreeMap<NodeId, Member>,
    pub(crate) removed_members: BTreeMap<NodeId, Member>,
    pub(crate) groups: BTreeMap<GroupName, Group>,
    pub(crate) releases: BTreeMap<ReleaseId, RegisteredRelease>,
    pub(crate) permits: BTreeMap<PermitId, Permit>,
    pub(crate) audit: AuditLog,
}

impl From<InheritedState> for ClusterState {
    fn from(inheritance: InheritedState) -> Self {
        Self {
            level: Level::HIGHEST,
            applied_index: inheritance.applied_index,
            mesh: inheritance.mesh,
            voters: inheritance.voters,
            tokens: inheritance.tokens,
            members: Arc::new(inheritance.members),
            removed_members: inheritance.removed_members,
            groups: inheritance.groups,
            releases: inheritance.releases,
            permits: inheritance.permits,
            audit: inheritance.audit,
            ..Self::default()
        }
    }
}

impl ClusterState {
    /// Returns the initial state of a mesh with a new root key. It keeps the groups, the history
    /// and the audit log, but no members. Every earlier key is revoked, so only the releases in
    /// `confirmed_releases` can be deployed, which `signer` signs again.
    #[must_use]
    pub fn for_new_mesh(
        &self,
        signer: &Signer,
        confirmed_releases: &BTreeSet<ReleaseId>,
        now: UnixTime,
    ) -> Self {
        let migrate_group = |(name, group): (&GroupName, &Group)| {
            let mut group = group.for_new_mesh(confirmed_releases, now);
            // A release signed with a stolen key may have a sequence number far in the future,
            // which would block newer releases.
            let completed = group.completed.iter().filter_map(|it| self.releases.get(it));
            group.sequence = completed.map(|it| it.header.sequence).max();
            (name.clone(), group)
        };
        let mut cluster = Self::from(InheritedState {
            applied_index: self.applied_index,
            mesh: None,
            voters: VoterSet::default(),
            tokens: BTreeMap::new(),
            members: BTreeMap::new(),
            removed_members: self
                .removed_members
                .iter()
                .chain(self.members.iter())
                .map(|(id, it)| (*id, it.clone()))
                .collect_map(),
            groups: self.groups.iter().map(migrate_group).collect_map(),
            releases: self.releases.clone(),
            permits: BTreeMap::new(),
            audit: self.audit.clone(),
        });
        cluster.sign_again(signer, confirmed_releases);
        // Only the publishers' keys need a revocation. Other old keys have no rights anyway, and
        // must not use up the limit on keys.
        let publishers =
            cluster.releases.values().filter_map(|it| self.credentials.get(it.publisher));
        for revocation in publishers.map(|credential| credential.revocation()).collect::<Vec<_>>() {
            cluster.credentials.add(revocation);
        }
        cluster
    }

    /// Signs these releases again. They keep their ids.
    pub(crate) fn sign_again(&mut self, signer: &Signer, releases: &BTreeSet<ReleaseId>) {
        self.credentials.add(signer.credential().clone());
        for (id, release) in &mut self.releases {
            release.is_inherited = releases.contains(id);
            if release.is_inherited {
                release.signed = signer.sign_frame(release.signed.bytes.clone());
                release.publisher = signer.credential().key;
            }
        }
    }

    /// Returns the inherited releases that a group runs or can roll back to. Each server keeps its
    /// copy, because there may be no other.
    pub fn inherited_releases(&self) -> impl Iterator<Item = (ReleaseId, &RegisteredRelease)> {
        let retained_ids = self.groups.values().flat_map(Group::retained_releases);
        retained_ids
            .filter_map(|id| Some((id, self.releases.get(&id).filter(|it| it.is_inherited)?)))
    }
}

impl Group {
    /// Returns the releases that the group runs, rolls out or can go back to.
    pub fn retained_releases(&self) -> impl Iterator<Item = ReleaseId> {
        self.stable
            .into_iter()
            .chain(self.active_rollout().map(|it| it.release))
            .chain(self.rollback_candidates())
    }

    /// Returns the group's release in a new mesh: the current one if it is confirmed, or else the
    /// latest confirmed one.
    pub fn stable_among(&self, confirmed_releases: &BTreeSet<ReleaseId>) -> Option<ReleaseId> {
        let earlier_releases = self.completed.iter().rev().copied();
        self.stable.into_iter().chain(earlier_releases).find(|it| confirmed_releases.contains(it))
    }

    /// Returns the group without its servers, and without the releases that are not confirmed.
    fn for_new_mesh(&self, confirmed_releases: &BTreeSet<ReleaseId>, now: UnixTime) -> Self {
        let mut group = Self {
            members: Arc::default(),
            watchers: BTreeSet::new(),
            balancers: Default::default(),
            health: GroupHealth::default(),
            document: self.document.without_servers(),
            settings: self.settings.for_new_mesh(),
            ..self.clone()
        };
        if let Some(rollout) = group.active_rollout_mut() {
            (rollout.phase, rollout.ended_at) = (RolloutPhase::Aborted, Some(now));
        }
        // No server may start with the settings revision of an unsettled rollout, because that
        // revision is gone.
        group.rollouts.iter_mut().filter(|it| !it.is_settled()).for_each(|it| it.settings = None);
        // Drop the job history, because the runs on the old servers would never end.
        group.job_schedule = JobSchedule::default();
        group.completed.retain(|release| confirmed_releases.contains(release));
        group.stable = self.stable_among(confirmed_releases);
        group
    }
}

//! Which groups fetch a release before any rollout needs it.

use serde::{Deserialize, Serialize};

use crate::agent::retention::ReleaseHistory;
use crate::cluster::ClusterState;
use crate::cluster::event::{ClusterEvent, CommandRejection};
use crate::cluster::group::Group;
use crate::cluster::release::RegisteredRelease;
use baton_base::id::{GroupName, NodeId, ReleaseId, ServiceName};
use baton_mesh::trust::certificate::MemberRole;
use baton_mesh::trust::credential::Scope;

/// Command that lets a group without a service fetch a release. It binds the group to nothing.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PrefetchCommand {
    pub group: GroupName,
    pub release: ReleaseId,
    pub person: String,
}

impl ClusterState {
    /// Returns the release that was last seeded for a group that has no service yet.
    pub fn seeded_release(&self, group: &Group) -> Option<&RegisteredRelease> {
        self.releases.get(&group.seeded_release.filter(|_| group.service.is_none())?)
    }

    /// Returns the service whose releases the members of a group fetch. Until its first rollout, that
    /// is the service that was seeded for it, or else the service of its own name.
    pub fn expected_service(&self, name: &GroupName) -> Option<ServiceName> {
        let group = self.groups.get(name);
        let seeded_service = || Some(self.seeded_release(group?)?.header.service.clone());
        let service = group.and_then(|group| group.service.clone());
        service.or_else(seeded_service).or_else(|| name.as_str().parse().ok())
    }

    /// Returns whether a member may have the releases of a service. A server gets only those of the
    /// groups in which it may take part, and a witness gets none.
    pub fn may_have_service(&self, node: NodeId, service: Option<&ServiceName>) -> bool {
        let Some(member) = self.members().get(&node) else { return true };
        if member.role == MemberRole::Witness {
            return false;
        }
        let Scope::Only(allowed_groups) = &member.rights.groups else { return true };
        service.is_some()
            && allowed_groups.iter().any(|group| self.expected_service(group).as_ref() == service)
    }

    pub fn release_history(&self, name: &GroupName) -> Option<ReleaseHistory> {
        Some(ReleaseHistory::for_group(self.groups.get(name)?, self.expected_service(name)?))
    }

    /// Returns whether the members of a group fetch a registered release, or have it already.
    pub fn is_fetched_by(&self, name: &GroupName, release: ReleaseId) -> bool {
        let is_in_use = self.groups.get(name).is_some_and(|group| {
            group.stable == Some(release)
                || group.active_rollout().is_some_and(|rollout| rollout.release == release)
        });
        let history_and_release = self.release_history(name).zip(self.releases.get(&release));
        is_in_use
            || history_and_release.is_some_and(|(history, it)| history.can_roll_out(&it.header))
    }

    pub(super) fn prefetch(
        &mut self,
        PrefetchCommand { group, release, .. }: &PrefetchCommand,
    ) -> Result<Vec<ClusterEvent>, CommandRejection> {
        if !self.releases.contains_key(release) {
            return Err(CommandRejection::Unknown(format!("release {release}")));
        }
        self.group_mut(group)?.seeded_release = Some(*release);
        Ok(vec![ClusterEvent::GroupChanged(group.clone())])
    }
}

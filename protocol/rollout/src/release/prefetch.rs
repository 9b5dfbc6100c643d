//! Which releases a group fetches before any rollout needs them, and how many it keeps afterwards.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use super::state::RegisteredRelease;
use crate::group::state::Group;
use crate::log::event::{ClusterEvent, CommandRejection};
use crate::rollout::state::{Rollout, RolloutPhase};
use crate::state::ClusterState;
use baton_base::collect::CollectTree as _;
use baton_base::id::{GroupName, NodeId, ReleaseId, Sequence, ServiceName};
use baton_base::level::Level;
use baton_document::policy::{KEEP_DEFAULT, KEEP_PLAIN_DEFAULT};
use baton_mesh::trust::certificate::MemberRole;
use baton_mesh::trust::credential::Scope;
use baton_release::header::Header;

/// Releases that are seeded ahead for one group. One more makes the oldest an ordinary release.
pub const SEEDED_AHEAD_MAX: usize = 16;

/// Command about one release of a group.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReleaseCommand {
    pub group: GroupName,
    pub release: ReleaseId,
    pub person: String,
}

/// Releases that one group has had, according to the log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ReleaseHistory {
    /// Service whose releases the group runs.
    pub service: ServiceName,
    /// Highest sequence that a rollout completed. No older release can be rolled out for the first
    /// time.
    pub sequence: Option<Sequence>,
    /// Releases that wait for their rollouts, whatever their sequence. The oldest is first.
    pub seeded_ahead: Vec<ReleaseId>,
    /// Releases that the group keeps for a rollback, newest first.
    pub rollback_targets: Vec<ReleaseId>,
    /// Releases whose rollouts were rolled back.
    pub failed: BTreeSet<ReleaseId>,
}

impl ReleaseHistory {
    /// `kept_count` includes the current release.
    pub fn for_group(group: &Group, service: ServiceName, kept_count: u8) -> Self {
        let is_rolled_back =
            |rollout: &&Rollout| matches!(rollout.phase, RolloutPhase::RolledBack { .. });
        let failed = group.rollouts.iter().filter(is_rolled_back).map(|rollout| rollout.release);
        Self {
            service,
            sequence: group.sequence,
            seeded_ahead: group.seeded_ahead.clone(),
            rollback_targets: group
                .rollback_candidates()
                .take(usize::from(kept_count) - 1)
                .collect(),
            failed: failed.collect_set(),
        }
    }

    /// Whether this release can still be rolled out to the group for the first time.
    pub fn can_roll_out(&self, header: &Header) -> bool {
        self.service == header.service
            && self.sequence.is_none_or(|last_sequence| header.sequence > last_sequence)
    }
}

impl ClusterState {
    /// Returns the release that was last seeded for a group that has no service yet.
    pub fn seeded_release(&self, group: &Group) -> Option<&RegisteredRelease> {
        self.releases.get(&group.seeded_release.filter(|_| group.service.is_none())?)
    }

    /// Returns the service whose releases the members of a group fetch. Until its first rollout,
    /// that is the service that was seeded for it, or else the service of its own name.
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

    /// Returns the releases that the members of a group fetch because they were seeded for it.
    pub fn seeded_releases(&self, group: &Group) -> impl Iterator<Item = &RegisteredRelease> {
        let ahead = group.seeded_ahead.iter().filter_map(|release| self.releases.get(release));
        ahead.chain(self.seeded_release(group))
    }

    /// Returns how many completed releases the members of a group keep, with the current one.
    pub fn kept_release_count(&self, group: &Group) -> u8 {
        // Below that level, no admin could ask for more.
        let is_plain = self.level >= Level::EIGHTH
            && group.stable.is_some_and(|release| self.is_plain(release));
        let default = if is_plain { KEEP_PLAIN_DEFAULT } else { KEEP_DEFAULT };
        group.document.policy.keep_releases.unwrap_or(default)
    }

    pub fn release_history(&self, name: &GroupName) -> Option<ReleaseHistory> {
        let group = self.groups.get(name)?;
        let count = self.kept_release_count(group);
        Some(ReleaseHistory::for_group(group, self.expected_service(name)?, count))
    }

    /// Returns whether the members of a group fetch a registered release, or have it already.
    pub fn is_fetched_by(&self, name: &GroupName, release: ReleaseId) -> bool {
        let is_in_use = self.groups.get(name).is_some_and(|group| {
            group.stable == Some(release)
                || group.seeded_ahead.contains(&release)
                || group.active_rollout().is_some_and(|rollout| rollout.release == release)
        });
        let history_and_release = self.release_history(name).zip(self.releases.get(&release));
        is_in_use
            || history_and_release.is_some_and(|(history, it)| history.can_roll_out(&it.header))
    }

    /// Lets a group fetch a release. This binds a group without a service to nothing.
    pub(crate) fn prefetch(
        &mut self,
        ReleaseCommand { group: name, release, .. }: &ReleaseCommand,
    ) -> Result<Vec<ClusterEvent>, CommandRejection> {
        let (header, group) = (&self.registered(*release)?.header, self.group(name)?);
        // A release that is too old already gains nothing by being seeded, or it could be replayed.
        let is_ahead = self.level >= Level::EIGHTH
            && header.source_kind.is_plain()
            && group.service.as_ref().is_none_or(|service| *service == header.service)
            && group.sequence < Some(header.sequence);
        let group = self.group_mut(name)?;
        group.seeded_release = Some(*release);
        if is_ahead && !group.seeded_ahead.contains(release) {
            group.seeded_ahead.push(*release);
            group.seeded_ahead.drain(..group.seeded_ahead.len().saturating_sub(SEEDED_AHEAD_MAX));
        }
        Ok(vec![ClusterEvent::GroupChanged(name.clone())])
    }

    /// Takes a release from a group. The mesh forgets it, unless another group has had it or awaits
    /// it.
    pub(crate) fn remove_release(
        &mut self,
        ReleaseCommand { group: name, release, .. }: &ReleaseCommand,
    ) -> Result<Vec<ClusterEvent>, CommandRejection> {
        let Header { service, version, .. } = &self.registered(*release)?.header;
        let keeps = |group: &Group| {
            group.completed.contains(release) || group.seeded_ahead.contains(release)
        };
        let is_shared = self.groups.iter().any(|(other, group)| other != name && keeps(group));
        let is_seeded = self.group(name)?.seeded_ahead.contains(release);
        let refusal = match self.expected_service(name) {
            _ if self.is_used(*release) && !(is_seeded && is_shared) => Some("is in use"),
            _ if is_seeded => None,
            Some(own) if own == *service => is_shared.then_some("is kept by another group"),
            _ => Some("is of another service than the group"),
        };
        if let Some(reason) = refusal {
            return Err(CommandRejection::InvalidState(format!("{service} {version} {reason}")));
        }
        self.group_mut(name)?.seeded_ahead.retain(|seeded| seeded != release);
        if !is_shared {
            self.abandon_release(*release);
        }
        Ok(vec![ClusterEvent::GroupChanged(name.clone())])
    }
}

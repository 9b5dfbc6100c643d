//! The cap, a disruption budget: which members are out of service, and whether one more may follow.
//!
//! [`Cap`] is the setting, and refuses to let half of a group go without a flag. [`has_room`] is
//! the comparison behind the rules Cap and Admission of `docs/safety.md`. The coordinator calls it
//! before it proposes a permit, and before it lets a holder begin. Every node calls it again when
//! it applies a grant.
//!
//! The notation is that of `docs/safety.md`:
//! - S is a protected set: a group, or the voters.
//! - k(S), the cap, is the number of members of S that may be out of service at once.
//! - D(S), the disrupted members, hold an open permit that counts in S (see
//!   [`ClusterState::counts_in`]). Removed holders stay in D until they are fenced. For the voters,
//!   only maintenance permits count, because nothing else takes a voter away.
//! - U(S), the unavailable members, comes from the coordinator's health reports.

use std::collections::{BTreeMap, BTreeSet};

use super::state::{Permit, PermitKind, has_room};
use crate::group::state::{Group, MemberState};
use crate::log::event::CommandRejection;
use crate::rollout::rollback::RollbackRule;
use crate::state::ClusterState;
use baton_base::collect::CollectTree as _;
use baton_base::id::{GroupName, NodeId};
use baton_base::mutant::{self, Mutant};
use baton_document::policy::cap::{Cap, CapError};

/// The rule that decides whether one more member of a group may go out of service.
#[derive(Clone, Copy, Debug)]
pub enum CapRule<'a> {
    /// At most this many members are out of service.
    Cap(u32),
    /// During a rollback, members that are already down do not count against the cap.
    Rollback(RollbackRule<'a>),
    /// The only server of the group may switch its files, and must not restart.
    FileSwitchOnly,
}

impl CapRule<'_> {
    /// Returns the number of permits that may be open at once.
    pub fn limit(self) -> u32 {
        match self {
            Self::Cap(limit) | Self::Rollback(RollbackRule { limit, .. }) => limit,
            Self::FileSwitchOnly => 1,
        }
    }

    /// Returns whether `node` may get a permit of `kind`, given D and U ∪ D.
    pub fn admits(
        self,
        kind: PermitKind,
        (disrupted, out_of_service): (&BTreeSet<NodeId>, &BTreeSet<NodeId>),
        node: NodeId,
    ) -> bool {
        match (kind, self) {
            (PermitKind::Repair, _) => has_room(self.limit(), disrupted, node),
            (PermitKind::Restart, Self::Cap(limit)) => has_room(limit, out_of_service, node),
            (PermitKind::Restart, Self::Rollback(rule)) => {
                rule.admits(disrupted, out_of_service, node)
            }
            (PermitKind::Restart, Self::FileSwitchOnly) => false,
        }
    }
}

impl Group {
    /// Returns the cap for rollouts. A single server needs no consent to downtime if it runs two
    /// instances side by side, or if its admin's activation command reloads the service.
    fn cap(&self) -> Cap {
        let cap = self.document.policy.cap();
        // Ignore servers that are not counted: no rollout reaches them, and a dead server cannot
        // report a second port.
        let keeps_serving = self.members.values().all(|member| {
            let is_out = matches!(member.state, MemberState::Quarantined | MemberState::Absent);
            member.ports.side_by_side.is_some() || member.has_activation || is_out
        });
        Cap {
            allow_downtime: cap.allow_downtime || keeps_serving || self.has_downtime_consent(),
            ..cap
        }
    }

    /// Returns k(S): the number of members that may be out of service at once.
    ///
    /// # Errors
    /// The cap lets none of the current members go out of service.
    pub fn limit(&self) -> Result<u32, CapError> {
        self.limit_of(self.cap(), self.counted_members().count())
    }

    /// Returns the limit for `members` members. If the cap is impossible only because some are
    /// absent (25 % of three, for example), the limit is 1.
    fn limit_of(&self, cap: Cap, members: usize) -> Result<u32, CapError> {
        cap.limit(members).or_else(|error| match self.absent_members().count() {
            absent_count if members > 1 && cap.limit(members + absent_count).is_ok() => Ok(1),
            _ => Err(error),
        })
    }

    /// Returns k(S) as it will be once every new member counts. Admins plan with this number.
    ///
    /// # Errors
    /// The cap would let no member go out of service. A group whose only member is new is fine,
    /// because the first installation takes nothing down. The same holds for a switch of files.
    pub fn planned_limit(&self) -> Result<u32, CapError> {
        let cap = self.cap();
        let in_service = self.counted_members().count();
        match self.limit_of(cap, self.present_members().count()) {
            Err(CapError::SingleServer) if in_service == 0 || self.can_switch_files => Ok(1),
            limit => limit,
        }
    }

    /// Returns k(S) for maintenance, which takes both instances of a server out of service.
    ///
    /// # Errors
    /// The cap lets none of the current members go out of service.
    pub fn maintenance_limit(&self) -> Result<u32, CapError> {
        self.limit_of(self.document.policy.cap(), self.counted_members().count())
    }
}

impl ClusterState {
    /// Returns the cap rule for a permit in `group`, either for its rollout or for maintenance.
    ///
    /// # Errors
    /// The cap lets none of the current members go out of service.
    pub fn cap_rule<'a>(
        &self,
        group: &'a Group,
        is_for_rollout: bool,
    ) -> Result<CapRule<'a>, CapError> {
        match self.rollback_rule(group).filter(|_| is_for_rollout) {
            Some(rule) => Ok(CapRule::Rollback(rule)),
            None => match group.limit() {
                Err(CapError::SingleServer) if is_for_rollout && group.can_switch_files => {
                    Ok(CapRule::FileSwitchOnly)
                }
                limit => limit.map(CapRule::Cap),
            },
        }
    }

    /// Returns whether a permit for the group `permit_group` counts against the cap of the group
    /// `name`. `None` means maintenance, which takes down every service of the server. A permit for
    /// another group does not affect this one.
    pub fn counts_in(&self, permit_group: Option<&GroupName>, name: &GroupName) -> bool {
        permit_group.is_none_or(|group| group == name) || mutant::active(Mutant::GroupsCoupled)
    }

    /// Returns the groups whose caps a permit of `node` for `permit_group` must fit.
    pub fn groups_of_permit<'a>(
        &'a self,
        node: NodeId,
        permit_group: Option<&'a GroupName>,
    ) -> impl Iterator<Item = (&'a GroupName, &'a Group)> {
        let groups = self.groups.iter();
        groups.filter(move |(name, group)| group.counts(node) && self.counts_in(permit_group, name))
    }

    /// Returns the open permits that count in the group `name`, if their holders are members of it.
    pub fn permits_in<'a>(&'a self, name: &GroupName) -> impl Iterator<Item = &'a Permit> {
        self.permits.values().filter(move |permit| self.counts_in(permit.group(), name))
    }

    /// Returns the open permit of `node` that counts in the group `name`. A node has at most one.
    pub fn permit_in(&self, name: &GroupName, node: NodeId) -> Option<&Permit> {
        self.permits_in(name).find(|permit| permit.node == node)
    }

    /// Returns D(S): the holders of open permits that are in `group`, or were in it when they were
    /// removed.
    pub fn disrupted(&self, name: &GroupName, group: &Group) -> BTreeSet<NodeId> {
        let affects_group = |permit: &&Permit| {
            group.counts(permit.node)
                || permit.is_for_group(name)
                || permit.also_counts_in.contains(name)
        };
        let maintenance_counts = !mutant::active(Mutant::MaintenanceUncounted);
        let counts = |permit: &&Permit| permit.maintenance().is_none() || maintenance_counts;
        let permits = self.permits_in(name).filter(affects_group).filter(counts);
        permits.map(|permit| permit.node).collect_set()
    }

    /// Returns how many voters may be in maintenance at once while the others still form a quorum.
    /// With one or two voters none can be spared, but one may go anyway. Until it returns, there is
    /// no quorum and no new permit.
    pub fn voter_limit(&self) -> u32 {
        let spare_voters = self.voters.voters.len().saturating_sub(1) / 2;
        u32::try_from(spare_voters).unwrap_or(u32::MAX).max(1)
    }

    /// Returns whether `node` is a voter or was chosen to become one, so that its maintenance takes
    /// a voter away.
    pub fn is_or_will_be_voter(&self, node: NodeId) -> bool {
        let is_chosen = self.members.get(&node).is_some_and(|member| member.voter.is_some());
        is_chosen || self.is_voter(node)
    }

    /// Returns D of the voters: those with an open permit for maintenance.
    pub fn voters_in_maintenance(&self) -> BTreeSet<NodeId> {
        let permits = self.permits.values().filter(|permit| permit.maintenance().is_some());
        permits
            .map(|permit| permit.node)
            .filter(|node| self.is_or_will_be_voter(*node))
            .collect_set()
    }

    /// Returns whether `node` may go while the voters in `away` are away. A server that does not
    /// vote always may.
    pub fn can_voters_spare(&self, away: &BTreeSet<NodeId>, node: NodeId) -> bool {
        !self.is_or_will_be_voter(node)
            || has_room(self.voter_limit(), away, node)
            || mutant::active(Mutant::VotersIgnored)
    }

    /// Returns the other nodes that watch balancers of the same groups as `node`. They are usually
    /// load balancers themselves, so only one of them may be in maintenance at a time.
    pub fn other_watchers(&self, node: NodeId) -> BTreeSet<NodeId> {
        let watched_groups = self.groups.values().filter(|group| group.watchers.contains(&node));
        watched_groups.flat_map(Group::shared_watchers).filter(|it| *it != node).collect_set()
    }

    /// Fails if another watcher of the same groups is in maintenance.
    pub(crate) fn check_watcher_cap(&self, node: NodeId) -> Result<(), CommandRejection> {
        let in_maintenance = |node: &NodeId| self.is_in_maintenance(*node);
        match self.other_watchers(node).into_iter().find(in_maintenance) {
            Some(other) => Err(CommandRejection::WatcherInMaintenance(self.node_name(other))),
            None => Ok(()),
        }
    }

    /// Checks that the voters can spare `node` for maintenance, given the voters that are
    /// unreachable.
    pub(crate) fn check_voter_cap(
        &self,
        node: NodeId,
        unreachable: &BTreeSet<NodeId>,
    ) -> Result<(), CommandRejection> {
        let mut away = self.voters_in_maintenance();
        away.extend(unreachable.iter().filter(|node| self.is_voter(**node)));
        let can_spare = self.can_voters_spare(&away, node);
        can_spare.then_some(()).ok_or(CommandRejection::VotersAway(self.voter_limit()))
    }

    /// Checks whether `node` may get a permit of `kind` for `permit_group`, given the other
    /// unavailable members.
    pub(crate) fn check_group_caps(
        &self,
        node: NodeId,
        (permit_group, kind): (Option<&GroupName>, PermitKind),
        unavailable: &BTreeMap<GroupName, BTreeSet<NodeId>>,
    ) -> Result<(), CommandRejection> {
        for (name, group) in self.groups_of_permit(node, permit_group) {
            let rule = self.cap_rule(group, permit_group.is_some())?;
            let disrupted = self.disrupted(name, group);
            let mut out_of_service = disrupted.clone();
            if kind == PermitKind::Restart {
                let unavailable = unavailable.get(name).ok_or(CommandRejection::NoHealthReports)?;
                out_of_service.extend(unavailable.iter().filter(|node| group.counts(**node)));
            }
            if !rule.admits(kind, (&disrupted, &out_of_service), node) {
                return Err(CommandRejection::CapUsedUp {
                    group: name.clone(),
                    limit: rule.limit(),
                });
            }
            if let Some(unavailable) = unavailable.get(name).filter(|_| kind == PermitKind::Restart)
                && let Some(zone) = self.emptied_zone(
                    (group, permit_group.is_some()),
                    (&disrupted, unavailable),
                    node,
                )
            {
                return Err(CommandRejection::InvalidState(
                    self.last_in_zone_message(node, name, zone),
                ));
            }
        }
        Ok(())
    }
}

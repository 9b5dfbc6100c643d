//! Disruption budget: members that are out of service, and whether one more may follow.
//!
//! [`has_room`] is the comparison behind the rules Cap and Admission of `docs/safety.md`. The coordinator calls it
//! before it proposes a permit, and before it lets a holder begin. Every node calls it again when it applies a grant.
//!
//! The cap k(S) applies to a protected set S: a group, or the voters. D(S) are the members of S with an open permit,
//! whatever it is for, and the removed holders that were not fenced. Only maintenance takes a voter away, so D of the
//! voters has no holders of other permits. U(S), the unavailable members, comes from the coordinator's evidence.

use std::collections::{BTreeMap, BTreeSet};

use crate::fleet::Fleet;
use crate::fleet::event::Refusal;
use crate::fleet::group::Group;
use crate::fleet::permit::{Permit, PermitKind};
use crate::fleet::policy::{Cap, CapError};
use crate::id::{GroupName, NodeId};
use crate::mutant::{self, Mutant};

/// Returns whether the cap has room for `node` beside the members in `out`: |out ∪ {node}| <= limit.
///
/// `out` is U ∪ D for a restart. For a repair it is D, because a repair takes nobody out of service.
pub fn has_room(limit: u32, out: &BTreeSet<NodeId>, node: NodeId) -> bool {
    let with_node = out.len() + usize::from(!out.contains(&node));
    with_node <= limit as usize || mutant::active(Mutant::CapIgnored)
}

impl Group {
    /// Returns the cap for rollouts. A single server that runs two instances side by side has no downtime to allow.
    fn cap(&self) -> Cap {
        let cap = self.policy.max_unavailable;
        let is_seamless = self.members.values().all(|it| it.ports.side_by_side.is_some());
        Cap { allow_downtime: cap.allow_downtime || is_seamless, ..cap }
    }

    /// Returns k(S): the number of members that may be out of service at once.
    ///
    /// # Errors
    /// With the present members, the cap allows nobody to go.
    pub fn limit(&self) -> Result<u32, CapError> {
        self.cap().limit(self.counted().count())
    }

    /// Returns k(S) as it will be once every new member counts. People plan with this number.
    ///
    /// # Errors
    /// The cap would allow nobody to go. A group whose only member is new is no error, because the first
    /// installation takes nothing down.
    pub fn planned_limit(&self) -> Result<u32, CapError> {
        let cap = self.cap();
        let in_service = self.counted().count();
        match cap.limit(self.present().count()) {
            Err(CapError::Alone) if in_service == 0 => Ok(1),
            limit => limit,
        }
    }

    /// Returns k(S) for maintenance, which takes both instances of a server out of use.
    ///
    /// # Errors
    /// With the present members, the cap allows nobody to go.
    pub fn maintenance_limit(&self) -> Result<u32, CapError> {
        self.policy.max_unavailable.limit(self.counted().count())
    }
}

impl Fleet {
    /// Returns D(S): the holders of open permits that are in `group`, or were in it when they were removed.
    pub fn disrupted(&self, name: &GroupName, group: &Group) -> BTreeSet<NodeId> {
        let here =
            |it: &&Permit| group.counts(it.node) || it.is_for(name) || it.also_in.contains(name);
        let maintenance_counts = !mutant::active(Mutant::MaintenanceUncounted);
        let counts = |it: &&Permit| it.maintenance().is_none() || maintenance_counts;
        let permits = self.permits.values().filter(here).filter(counts);
        permits.map(|permit| permit.node).collect()
    }

    /// Returns k of the voters: the number that may be away for maintenance at once. The others can still agree. One or
    /// two voters cannot spare any, and one may go nevertheless: until it is back, there is no quorum and no new permit.
    pub fn voter_limit(&self) -> u32 {
        let spare = self.voters.voters.len().saturating_sub(1) / 2;
        u32::try_from(spare).unwrap_or(u32::MAX).max(1)
    }

    /// Returns whether `node` is a voter or was chosen to become one, so that its maintenance takes a voter away.
    pub fn is_electing(&self, node: NodeId) -> bool {
        let chosen = self.members.get(&node).is_some_and(|member| member.voter.is_some());
        chosen || self.votes(node)
    }

    /// Returns D of the voters: those with an open permit for maintenance.
    pub fn voters_in_maintenance(&self) -> BTreeSet<NodeId> {
        let permits = self.permits.values().filter(|permit| permit.maintenance().is_some());
        permits.map(|permit| permit.node).filter(|node| self.is_electing(*node)).collect()
    }

    /// Returns whether `node` may go while the voters in `away` are away. A server that does not vote always may.
    pub fn can_voters_spare(&self, away: &BTreeSet<NodeId>, node: NodeId) -> bool {
        !self.is_electing(node)
            || has_room(self.voter_limit(), away, node)
            || mutant::active(Mutant::VotersIgnored)
    }

    /// Returns the other nodes that read the balancers of the same groups as `node`. They are usually load balancers
    /// themselves, so only one of them may be away for maintenance at once.
    pub fn other_watchers(&self, node: NodeId) -> BTreeSet<NodeId> {
        let watched = self.groups.values().filter(|group| group.watchers.contains(&node));
        watched.flat_map(|group| &group.watchers).copied().filter(|it| *it != node).collect()
    }

    /// Checks whether another reader of the same balancers is in maintenance.
    pub(super) fn admit_among_watchers(&self, node: NodeId) -> Result<(), Refusal> {
        let works_on = |node: &NodeId| self.is_in_maintenance(*node);
        match self.other_watchers(node).into_iter().find(works_on) {
            Some(other) => Err(Refusal::ReaderAway(self.called(other))),
            None => Ok(()),
        }
    }

    /// Checks whether `node` may get a permit for maintenance, given the voters that do not report.
    pub(super) fn admit_among_voters(
        &self,
        node: NodeId,
        silent: &BTreeSet<NodeId>,
    ) -> Result<(), Refusal> {
        let mut away = self.voters_in_maintenance();
        away.extend(silent.iter().filter(|node| self.votes(**node)));
        let spared = self.can_voters_spare(&away, node);
        spared.then_some(()).ok_or(Refusal::VotersAway(self.voter_limit()))
    }

    /// Checks whether `node` may get a permit of `kind`, given the other unavailable members. The node must fit the cap
    /// of every group that counts it.
    pub(super) fn admit_to_cap(
        &self,
        node: NodeId,
        kind: PermitKind,
        unavailable: &BTreeMap<GroupName, BTreeSet<NodeId>>,
    ) -> Result<(), Refusal> {
        let holding = self.groups.iter().filter(|(_, group)| group.counts(node));
        for (name, group) in holding {
            let limit = group.limit()?;
            let mut out = self.disrupted(name, group);
            if kind == PermitKind::Restart {
                let unavailable = unavailable.get(name).ok_or(Refusal::NoEvidence)?;
                out.extend(unavailable.iter().filter(|node| group.counts(**node)));
            }
            if !has_room(limit, &out, node) {
                return Err(Refusal::CapUsedUp { group: name.clone(), limit });
            }
        }
        Ok(())
    }
}

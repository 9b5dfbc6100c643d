//! The roster: which nodes are members of the mesh, and which of them are voters in the consensus.
//! Handles founding, joining and removal.

use std::collections::BTreeSet;
use std::sync::Arc;

use super::state::{ADDRESSES_MAX, Member, TokenOnRemoval};
use crate::log::command::JoinCandidate;
use crate::log::event::{ClusterEvent, CommandRejection};
use crate::state::ClusterState;
use baton_base::id::{Incarnation, LogIndex, MeshId, MeshName, NodeId, ReleaseId, VoterId};
use baton_base::level::Level;
use baton_base::limits::NODES_MAX;
use baton_base::mutant::{self, Mutant};
use baton_base::time::UnixTime;
use baton_mesh::consensus::VoterSet;
use baton_mesh::membership::NodeAddress;
use baton_mesh::trust::certificate::ServerRights;
use baton_mesh::trust::chain;
use baton_mesh::trust::credential::Scope;

impl ClusterState {
    pub(crate) fn found_mesh(
        &mut self,
        mesh: MeshId,
        name: &MeshName,
        founder: &JoinCandidate,
        level: Level,
    ) -> Result<Vec<ClusterEvent>, CommandRejection> {
        if self.mesh.is_some() {
            return Err(CommandRejection::AlreadyFounded);
        }
        let grant = chain::verify(mesh, &founder.certificate)
            .map_err(|error| CommandRejection::Untrusted(error.to_string()))?;
        check_addresses(&founder.addresses)?;
        self.mesh = Some((mesh, name.clone()));
        self.level = self.level.max(level);
        self.insert_member(founder, grant.rights);
        Ok(vec![ClusterEvent::RosterChanged])
    }

    pub(crate) fn admit(
        &mut self,
        candidate: &JoinCandidate,
        now: UnixTime,
    ) -> Result<Vec<ClusterEvent>, CommandRejection> {
        let Some((mesh, _)) = self.mesh else { return Err(CommandRejection::NotMember) };
        let node = candidate.certificate.node;
        if self.members.contains_key(&node) {
            return Ok(Vec::new()); // the node asked twice, as the first answer was lost
        }
        if self.removed_members.contains_key(&node) {
            return Err(CommandRejection::NotMember);
        }
        let grant = chain::verify(mesh, &candidate.certificate)
            .map_err(|error| CommandRejection::Untrusted(error.to_string()))?;
        if grant.is_expired_at(now) {
            return Err(CommandRejection::TokenExpired);
        }
        check_addresses(&candidate.addresses)?;
        if self.members.len() >= NODES_MAX {
            return Err(CommandRejection::Limit(format!("a mesh has at most {NODES_MAX} nodes")));
        }
        if self.members.values().any(|member| member.name == candidate.name) {
            return Err(CommandRejection::NameTaken(candidate.name.to_string()));
        }
        let token = self.get_or_insert_token(&grant, now)?;
        if let Some(rejection) = token.rejection(now) {
            return Err(rejection);
        }
        token.admitted_count += 1;
        self.insert_member(candidate, grant.rights);
        Ok(vec![ClusterEvent::RosterChanged])
    }

    fn insert_member(&mut self, candidate: &JoinCandidate, rights: ServerRights) {
        let member = Member {
            name: candidate.name.clone(),
            role: candidate.certificate.role,
            zone: candidate.zone.clone(),
            addresses: candidate.addresses.clone(),
            incarnation: candidate.incarnation,
            certificate: candidate.certificate.clone(),
            rights,
            voter: None,
            last_maintenance_request: 0,
            admitted_to: BTreeSet::new(),
            has_left: false,
        };
        Arc::make_mut(&mut self.members).insert(candidate.certificate.node, member);
    }

    pub(crate) fn extend_rights(
        &mut self,
        node: NodeId,
        rights: &ServerRights,
    ) -> Result<Vec<ClusterEvent>, CommandRejection> {
        let member = self.member_mut(node)?;
        if let Scope::Only(groups) = &rights.groups {
            member.admitted_to.extend(groups.iter().cloned());
        }
        member.rights = member.rights.clone().union(rights.clone());
        Ok(vec![ClusterEvent::RosterChanged])
    }

    pub(crate) fn set_addresses(
        &mut self,
        node: NodeId,
        addresses: &[NodeAddress],
    ) -> Result<Vec<ClusterEvent>, CommandRejection> {
        check_addresses(addresses)?;
        self.member_mut(node)?.addresses = addresses.to_vec();
        Ok(vec![ClusterEvent::RosterChanged])
    }

    pub(crate) fn set_incarnation(
        &mut self,
        node: NodeId,
        incarnation: Incarnation,
    ) -> Result<Vec<ClusterEvent>, CommandRejection> {
        let member = self.member_mut(node)?;
        if incarnation <= member.incarnation {
            return Err(CommandRejection::Incarnation);
        }
        member.incarnation = incarnation;
        Ok(vec![ClusterEvent::RosterChanged])
    }

    pub(crate) fn allot_voter(
        &mut self,
        index: LogIndex,
        node: NodeId,
    ) -> Result<Vec<ClusterEvent>, CommandRejection> {
        let is_voter = self.is_voter(node);
        if self.has_left(node) {
            return Err(CommandRejection::NotMember);
        }
        // A node in maintenance must not become a voter: the voters' cap was checked when its
        // permit was granted, and it did not vote then.
        if let Some(permit) = self.permit_of(node).filter(|it| it.maintenance().is_some()) {
            return Err(CommandRejection::Permit(permit.id));
        }
        let voter = self.reused_voter_id_for_mutant().unwrap_or(VoterId(index.0));
        let member = self.member_mut(node)?;
        if is_voter {
            return Err(CommandRejection::InvalidState("this node is a voter already".to_owned()));
        }
        // If an earlier id was allotted and never used, the new one replaces it.
        member.voter = Some(voter);
        Ok(vec![ClusterEvent::VoterAllotted(voter, node), ClusterEvent::RosterChanged])
    }

    /// Fails if `node` is a voter, because the other nodes would disconnect it while they still
    /// need its vote.
    pub(crate) fn check_not_voter(&self, node: NodeId) -> Result<(), CommandRejection> {
        if !self.is_voter(node) {
            return Ok(());
        }
        let text = match self.voters.voters.len() {
            0 | 1 => {
                "this node is the only voter: let two more nodes join first, of which one may be a \
                 witness"
            }
            _ => "this node is a voter still; try again",
        };
        Err(CommandRejection::InvalidState(text.to_owned()))
    }

    pub(crate) fn remove(
        &mut self,
        node: NodeId,
        token_action: TokenOnRemoval,
    ) -> Result<Vec<ClusterEvent>, CommandRejection> {
        if self.removed_members.contains_key(&node) {
            return Ok(Vec::new()); // the leader may record the order before the person's own request arrives
        }
        self.check_not_voter(node)?;
        let member = Arc::make_mut(&mut self.members).remove(&node);
        let member = member.ok_or_else(|| unknown_node(node))?;
        if let (Ok(grant), TokenOnRemoval::Withdrawn) = (member.certificate.grant(), token_action)
            && let Some(token) = self.tokens.get_mut(&grant.token)
        {
            token.is_withdrawn = true;
        }
        self.removed_members.insert(node, member);
        self.waiting_maintenance.remove(&node);
        if mutant::active(Mutant::RemovedForgotten) {
            self.permits.retain(|_, permit| permit.node != node);
        }
        Ok([vec![ClusterEvent::RosterChanged], self.leave_all_groups(node)].concat())
    }

    /// Removes `node` from the members and the balancer watchers of every group. Its open permits
    /// (rights to be out of service) still count there.
    pub(crate) fn leave_all_groups(&mut self, node: NodeId) -> Vec<ClusterEvent> {
        let mut events = Vec::new();
        let member = self.members.get(&node).or_else(|| self.removed_members.get(&node));
        let node_name = member.map(|it| it.name.clone());
        for (name, group) in &mut self.groups {
            let was_balancer = group.shared_watchers().any(|it| it == node)
                || group.balancers.off.contains(&node)
                || group.lists_balancer(node);
            group.balancers.remove_node(node, node_name.clone().filter(|_| was_balancer));
            for permit in
                self.permits.values_mut().filter(|it| it.node == node && group.counts(node))
            {
                permit.also_counts_in.insert(name.clone());
            }
            group.forget_server(node);
            group.settings.edits.dismissed.remove(&node);
            group.document.balancers.remove(&node);
            let (former_member, was_watcher) =
                (group.members_mut().remove(&node), group.watchers.remove(&node));
            if former_member.is_some() || was_watcher {
                group.generation = group.generation.next();
                events.push(ClusterEvent::GroupChanged(name.clone()));
            }
        }
        events
    }

    /// An injected bug that the simulator must find: returns the lowest id that no current voter
    /// has.
    fn reused_voter_id_for_mutant(&self) -> Option<VoterId> {
        if !mutant::active(Mutant::VoterIdReused) {
            return None;
        }
        (1..).map(VoterId).find(|id| self.voters.node(*id).is_none())
    }

    /// Returns the name of a current or former member, or else the start of its id.
    pub fn node_name(&self, node: NodeId) -> String {
        let member = self.members.get(&node).or_else(|| self.removed_members.get(&node));
        member.map_or_else(|| node.short(), |member| member.name.to_string())
    }

    /// Returns the version of a release, or the beginning of its id if the log has forgotten the
    /// release.
    pub fn version_of(&self, release: ReleaseId) -> String {
        let registered = self.releases.get(&release);
        registered.map_or_else(|| release.short(), |it| it.header.version.to_string())
    }

    /// Returns whether `node` is a voter or is becoming one.
    pub fn is_voter(&self, node: NodeId) -> bool {
        self.voters.all().any(|(_, voter)| voter == node)
    }

    /// Stores the voter set that the consensus has agreed on. A voter id is never reused, so a
    /// member that has stopped voting loses its id, and can get a new one.
    pub(crate) fn set_voters(&mut self, membership: &VoterSet) {
        let has_stopped_voting =
            |id: &VoterId| self.voters.node(*id).is_some() && membership.node(*id).is_none();
        for member in Arc::make_mut(&mut self.members).values_mut() {
            member.voter = member.voter.filter(|id| !has_stopped_voting(id));
        }
        self.voters = membership.clone();
    }

    pub(crate) fn member_mut(&mut self, node: NodeId) -> Result<&mut Member, CommandRejection> {
        Arc::make_mut(&mut self.members).get_mut(&node).ok_or_else(|| unknown_node(node))
    }

    /// Fails unless `incarnation` is the one that the log has for `node`.
    pub(crate) fn check_incarnation(
        &self,
        node: NodeId,
        incarnation: Incarnation,
    ) -> Result<(), CommandRejection> {
        let member = self.members.get(&node).ok_or_else(|| unknown_node(node))?;
        (member.incarnation == incarnation).then_some(()).ok_or(CommandRejection::Incarnation)
    }
}

fn unknown_node(node: NodeId) -> CommandRejection {
    CommandRejection::Unknown(format!("node {node:?}"))
}

fn check_addresses(addresses: &[NodeAddress]) -> Result<(), CommandRejection> {
    if addresses.len() <= ADDRESSES_MAX {
        return Ok(());
    }
    Err(CommandRejection::Limit(format!("a node has at most {ADDRESSES_MAX} addresses")))
}

//! Manages the voters, the members that take part in consensus: adds voters as members join, and
//! replaces voters that stay unreachable. It also carries out what `reach` decides.
//!
//! A chosen member first receives the log as a learner, and is promoted once it has caught up.

use core::cmp::Reverse;
use core::time::Duration;
use std::collections::BTreeMap;

use crate::connectivity::LinkMap;
use crate::reach::{ReachImprovement, ReachPlanner};
use baton_base::backoff::Backoff;
use baton_base::collect::CollectTree as _;
use baton_base::id::{LogIndex, NodeId, VoterId, ZoneName};
use baton_base::time::Instant;
use baton_mesh::consensus::ReplicationProgress;
use baton_mesh::trust::certificate::MemberRole;
use baton_rollout::health::leader::reports::HealthReports;
use baton_rollout::state::ClusterState;

/// How long a voter may be unreachable before it is replaced. A reboot of its host takes less.
const VOTER_TIMEOUT: Duration = Duration::from_secs(30);

const REPLACEMENT_BACKOFF: Backoff = Backoff::new(VOTER_TIMEOUT, Duration::from_secs(960));

/// Log entries that a learner may be behind when it becomes a voter.
const LEARNER_LAG_MAX: u64 = 64;

/// How long a request to remove a voter stays valid. The request is repeated every second until the
/// voter is removed.
const REMOVAL_REQUEST_TTL: Duration = Duration::from_secs(3);

/// Change of the voters.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum VoterStep {
    /// Choose a member to become a voter.
    Nominate(NodeId),
    /// Start to send the log to that member.
    AddLearner(VoterId, NodeId),
    /// Promote learners and remove others, in one step.
    Replace {
        /// Learners that have caught up.
        promote: Vec<VoterId>,
        /// Voters and learners to remove.
        remove: Vec<VoterId>,
    },
    /// Pass the leadership to this voter.
    TransferLeadership(VoterId),
}

#[derive(Debug)]
pub struct VoterManager {
    progress: BTreeMap<VoterId, ReplicationProgress>,
    last_active_at: BTreeMap<VoterId, Instant>,
    /// Members that an admin is removing, with the time of the last request.
    removal_requests: BTreeMap<NodeId, Instant>,
    replacement_backoff: Backoff,
    next_replacement_at: Instant,
    reach: ReachPlanner,
}

/// Returns how many of these candidates should vote: 1 below 3 candidates, 3 below 7, then 5.
pub fn desired_voter_count(candidates: usize) -> usize {
    match candidates {
        0..=2 => 1,
        3..=6 => 3,
        _ => 5,
    }
}

fn is_in_maintenance(cluster: &ClusterState, node: NodeId) -> bool {
    cluster.permit_of(node).is_some_and(|permit| permit.maintenance().is_some())
}

impl VoterManager {
    pub fn new(now: Instant, leads_by_transfer: bool) -> Self {
        Self {
            progress: BTreeMap::new(),
            last_active_at: BTreeMap::new(),
            removal_requests: BTreeMap::new(),
            replacement_backoff: REPLACEMENT_BACKOFF,
            next_replacement_at: now,
            reach: ReachPlanner::new(now, leads_by_transfer),
        }
    }

    pub fn update_progress(
        &mut self,
        now: Instant,
        progress: BTreeMap<VoterId, ReplicationProgress>,
    ) {
        self.last_active_at.retain(|voter, _| progress.contains_key(voter));
        for (voter, replication) in &progress {
            let last_active = self.last_active_at.entry(*voter).or_insert(now);
            if replication.recently_active {
                *last_active = now;
            }
        }
        self.progress = progress;
    }

    /// Starts to take the vote from a member that an admin removes. A removed member is
    /// disconnected, so the other voters must be able to agree without it.
    ///
    /// # Errors
    /// The other voters have no active majority.
    pub fn remove_voter(
        &mut self,
        now: Instant,
        cluster: &ClusterState,
        node: NodeId,
    ) -> Result<(), String> {
        let remaining_voters = cluster.voters().voters.iter().filter(|(_, voter)| **voter != node);
        let (active_voters, inactive_voters): (Vec<_>, Vec<_>) =
            remaining_voters.partition(|(id, _)| self.is_active(**id));
        if active_voters.len() > inactive_voters.len() {
            self.removal_requests.insert(node, now);
            return Ok(());
        }
        let name = |node| cluster.members().get(node).map(|member| member.name.to_string());
        let away: Vec<_> = inactive_voters.into_iter().filter_map(|(_, node)| name(node)).collect();
        Err(format!(
            "the server is a voter, and the others have no majority without it while {away} is \
             away; bring {away} back first",
            away = away.join(" and ")
        ))
    }

    /// Returns the node on which this manager runs.
    pub(crate) fn leader(&self, cluster: &ClusterState) -> Option<NodeId> {
        cluster.voters().node(*self.progress.iter().find(|(_, it)| it.is_leader)?.0)
    }

    fn is_active(&self, voter: VoterId) -> bool {
        self.progress.get(&voter).is_some_and(|progress| progress.recently_active)
    }

    /// Returns the next change, if one is due. Consensus allows only one change at a time.
    pub fn next_step(
        &mut self,
        now: Instant,
        cluster: &ClusterState,
        reports: &HealthReports,
        links: &LinkMap,
    ) -> Option<VoterStep> {
        let voters = cluster.voters();
        if voters.is_joint() || self.progress.is_empty() {
            return None;
        }
        self.removal_requests
            .retain(|_, requested_at| now.since(*requested_at) <= REMOVAL_REQUEST_TTL);
        let is_leaving = |(_, node): &(VoterId, NodeId)| self.removal_requests.contains_key(node);
        if let Some((voter, _)) = voters.all().find(is_leaving) {
            let remove = [voter].into_iter().chain(self.surplus_voter(cluster, voter)).collect();
            return Some(VoterStep::Replace { promote: Vec::new(), remove });
        }
        let lost_learner = voters.learners.keys().find(|voter| self.is_gone(now, **voter));
        if let Some(learner) = lost_learner {
            return Some(VoterStep::Replace { promote: Vec::new(), remove: vec![*learner] });
        }
        // The member can vote again only under a new id, which it gets once the old one is gone.
        let has_lost_its_state = |(voter, node): &(&VoterId, &NodeId)| {
            reports
                .fresh_report(now, cluster, **node)
                .is_some_and(|it| it.lost_voter == Some(**voter))
        };
        if let Some((voter, _)) = voters.voters.iter().find(has_lost_its_state) {
            return Some(VoterStep::Replace { promote: Vec::new(), remove: vec![*voter] });
        }
        // A voter that seems lost may only lack a link to this leader, so a better leader comes
        // first.
        if let Some(step) = self.improve_reach(now, cluster, reports, links) {
            return Some(step);
        }
        let lost_voters: Vec<_> =
            voters.voters.keys().copied().filter(|voter| self.is_gone(now, *voter)).collect();
        // A voter that is gone is replaced, even if the remaining members need fewer. An even
        // number of voters means that one is missing.
        let desired_count = desired_voter_count(self.candidates(now, cluster, reports).count())
            .max(voters.voters.len() | 1);
        let remaining_count = voters.voters.len() - lost_voters.len();
        let missing_count = desired_count.saturating_sub(remaining_count);
        if missing_count == 0 || (!lost_voters.is_empty() && now < self.next_replacement_at) {
            return None;
        }
        self.promote_learners(now, cluster, &lost_voters, missing_count)
            .or_else(|| self.add_learner(cluster, missing_count))
            .or_else(|| self.nominate(now, cluster, (reports, links), missing_count))
    }

    /// Returns the next step toward a leader that reaches more members.
    fn improve_reach(
        &mut self,
        now: Instant,
        cluster: &ClusterState,
        reports: &HealthReports,
        links: &LinkMap,
    ) -> Option<VoterStep> {
        let candidates = self.candidates(now, cluster, reports).take_while(|_| links.has_gaps());
        let available = Vec::from_iter(candidates.filter(|it| !is_in_maintenance(cluster, *it)));
        let leader = self.leader(cluster)?;
        let (member, displaced) =
            match self.reach.poll(now, cluster, (links, leader), &available)? {
                ReachImprovement::Leader(voter) => {
                    return self.is_active(voter).then_some(VoterStep::TransferLeadership(voter));
                }
                ReachImprovement::Voter { member, displaced } => (member, displaced),
            };
        match cluster.members().get(&member)?.voter {
            None => Some(VoterStep::Nominate(member)),
            Some(voter) if cluster.voters().node(voter).is_none() => {
                Some(VoterStep::AddLearner(voter, member))
            }
            Some(voter) => self
                .has_caught_up(cluster, voter)
                .then(|| VoterStep::Replace { promote: vec![voter], remove: vec![displaced] }),
        }
    }

    /// Returns a second voter to remove with `leaving`, if an even number of voters would remain.
    /// With two voters, the loss of either ends the quorum, whereas a single voter is only one
    /// machine that must not fail. A voter that is inactive or in maintenance is removed first.
    fn surplus_voter(&self, cluster: &ClusterState, leaving: VoterId) -> Option<VoterId> {
        let voters = &cluster.voters().voters;
        let remaining_voters = voters.keys().copied().filter(|voter| *voter != leaving);
        let remaining_voters: Vec<_> = remaining_voters.collect();
        if remaining_voters.is_empty() || !remaining_voters.len().is_multiple_of(2) {
            return None;
        }
        let is_leader = |voter: &VoterId| self.progress.get(voter).is_some_and(|it| it.is_leader);
        let followers = remaining_voters.into_iter().filter(|voter| !is_leader(voter));
        let nodes_in_maintenance = cluster.voters_in_maintenance();
        let is_away = |voter: &VoterId| {
            voters.get(voter).is_some_and(|node| nodes_in_maintenance.contains(node))
        };
        followers.min_by_key(|voter| self.is_active(*voter) && !is_away(voter))
    }

    fn is_gone(&self, now: Instant, voter: VoterId) -> bool {
        self.last_active_at
            .get(&voter)
            .is_some_and(|last_active| now.since(*last_active) > VOTER_TIMEOUT)
    }

    /// Promotes learners that have caught up, once there are enough for an odd number of voters.
    fn promote_learners(
        &mut self,
        now: Instant,
        cluster: &ClusterState,
        lost_voters: &[VoterId],
        missing_count: usize,
    ) -> Option<VoterStep> {
        let caught_up =
            cluster.voters().learners.keys().filter(|it| self.has_caught_up(cluster, **it));
        let mut promote: Vec<_> = caught_up.copied().take(missing_count).collect();
        let remaining_count = cluster.voters().voters.len() - lost_voters.len();
        if (remaining_count + promote.len()).is_multiple_of(2) {
            promote.pop(); // this learner waits for another one
        }
        if promote.is_empty() {
            return None;
        }
        if !lost_voters.is_empty() {
            self.next_replacement_at = now.after(self.replacement_backoff.fail());
        }
        Some(VoterStep::Replace { promote, remove: lost_voters.to_vec() })
    }

    fn has_caught_up(&self, cluster: &ClusterState, voter: VoterId) -> bool {
        self.progress.get(&voter).is_some_and(|progress| {
            progress.recently_active
                && LogIndex(progress.matched.0 + LEARNER_LAG_MAX) >= cluster.applied()
        })
    }

    /// Starts to send the log to a member that was chosen.
    fn add_learner(&self, cluster: &ClusterState, missing_count: usize) -> Option<VoterStep> {
        let voters = cluster.voters();
        if voters.learners.len() >= missing_count {
            return None;
        }
        let nominees = cluster.members().iter().filter_map(|(node, it)| Some((it.voter?, *node)));
        let stays = |node: &NodeId| !self.removal_requests.contains_key(node);
        let mut new_nominees =
            nominees.filter(|(voter, node)| voters.node(*voter).is_none() && stays(node));
        new_nominees.next().map(|(voter, node)| VoterStep::AddLearner(voter, node))
    }

    /// Chooses one more member to become a voter. It comes from a zone with the fewest voters.
    /// There, a witness is preferred, and then the member that reaches the most others.
    fn nominate(
        &self,
        now: Instant,
        cluster: &ClusterState,
        (reports, links): (&HealthReports, &LinkMap),
        missing_count: usize,
    ) -> Option<VoterStep> {
        let voters = cluster.voters();
        if voters.learners.len() >= missing_count {
            return None;
        }
        let mut voters_per_zone: BTreeMap<Option<&ZoneName>, usize> = BTreeMap::new();
        let zone = |node: &NodeId| cluster.members().get(node).and_then(|it| it.zone.as_ref());
        for node in voters.voters.values().chain(voters.learners.values()) {
            *voters_per_zone.entry(zone(node)).or_default() += 1;
        }
        let voters_and_learners =
            voters.voters.values().chain(voters.learners.values()).collect_set();
        let eligible_members = self.candidates(now, cluster, reports);
        let eligible_members = eligible_members.filter(|node| {
            !voters_and_learners.contains(node) && !is_in_maintenance(cluster, *node)
        });
        let rank = |node: &NodeId| {
            let is_witness =
                cluster.members().get(node).is_some_and(|it| it.role == MemberRole::Witness);
            let zone_votes = voters_per_zone.get(&zone(node)).copied().unwrap_or_default();
            (zone_votes, !is_witness, Reverse(links.reach(*node)), *node)
        };
        eligible_members.min_by_key(rank).map(VoterStep::Nominate)
    }

    /// Returns the members that could vote: their reports are fresh, they can write, and they are
    /// not leaving.
    fn candidates<'a>(
        &'a self,
        now: Instant,
        cluster: &'a ClusterState,
        reports: &'a HealthReports,
    ) -> impl Iterator<Item = NodeId> + 'a {
        let members = cluster.members().keys().copied();
        let remaining_members = members
            .filter(|node| !self.removal_requests.contains_key(node) && !cluster.has_left(*node));
        remaining_members.filter(move |node| {
            reports.fresh_report(now, cluster, *node).is_some_and(|it| it.write_fault.is_none())
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use baton_base::id::Term;
    use baton_mesh::consensus::{CommittedEntry, VoterSet};
    use baton_rollout::log::command::ClusterCommand;
    use baton_rollout::tests::{TestCluster, node};

    fn manager_with(active: &[u8]) -> (TestCluster, VoterManager) {
        manager_of(3, active)
    }

    /// Creates `count` voters, of which those in `active` were heard just now.
    fn manager_of(count: u8, active: &[u8]) -> (TestCluster, VoterManager) {
        let mut mesh = TestCluster::new(count, "1");
        let voters = (1..=count).map(|number| (VoterId(number.into()), node(number))).collect();
        let seated = CommittedEntry::Voters(VoterSet { voters, ..VoterSet::default() });
        mesh.cluster.apply(mesh.cluster.applied().next(), &seated);
        let matched = mesh.cluster.applied();
        let progress = |number: u8| ReplicationProgress {
            matched,
            recently_active: active.contains(&number),
            is_leader: number == 1,
        };
        let mut voters = VoterManager::new(Instant::ZERO, false);
        let all = (1..=count).map(|number| (VoterId(number.into()), progress(number)));
        voters.update_progress(Instant::ZERO, all.collect());
        (mesh, voters)
    }

    /// Two servers and a witness, and one of the servers is dead.
    #[test]
    fn removing_a_dead_voter_of_three_leaves_one_voter() {
        let (mut mesh, mut voters) = manager_with(&[1, 3]);
        let remove = ClusterCommand::Remove { node: node(2), person: String::new() };
        assert!(mesh.submit(1, remove.clone()).outcome.is_err(), "it would be cut off as a voter");
        voters.remove_voter(Instant::ZERO, &mesh.cluster, node(2)).unwrap();
        let step = voters.next_step(
            Instant::ZERO,
            &mesh.cluster,
            &HealthReports::new(Term(1)),
            &LinkMap::default(),
        );
        let both = vec![VoterId(2), VoterId(3)];
        let expected = VoterStep::Replace { promote: Vec::new(), remove: both };
        assert_eq!(step, Some(expected));
        let voters = [(VoterId(1), node(1))].into();
        let seated = CommittedEntry::Voters(VoterSet { voters, ..VoterSet::default() });
        mesh.cluster.apply(mesh.cluster.applied().next(), &seated);
        mesh.submit_ok(1, remove);
    }

    #[test]
    fn a_voter_in_maintenance_leaves_before_others() {
        let (mut mesh, mut voters) = manager_of(5, &[1, 2, 3, 4, 5]);
        mesh.request_maintenance(4, 1).unwrap();
        mesh.grant_maintenance(4, &[], &[]).unwrap();
        voters.remove_voter(Instant::ZERO, &mesh.cluster, node(5)).unwrap();
        let step = voters.next_step(
            Instant::ZERO,
            &mesh.cluster,
            &HealthReports::new(Term(1)),
            &LinkMap::default(),
        );
        let remove = vec![VoterId(5), VoterId(4)];
        assert_eq!(step, Some(VoterStep::Replace { promote: Vec::new(), remove }));
    }

    #[test]
    fn voter_needed_for_the_quorum_is_not_removed() {
        let (mesh, mut voters) = manager_with(&[1, 3]);
        let refused = voters.remove_voter(Instant::ZERO, &mesh.cluster, node(3)).unwrap_err();
        insta::assert_snapshot!(refused, @"the server is a voter, and the others have no majority without it while n2 is away; bring n2 back first");
        assert_eq!(
            voters.next_step(
                Instant::ZERO,
                &mesh.cluster,
                &HealthReports::new(Term(1)),
                &LinkMap::default()
            ),
            None
        );
    }
}

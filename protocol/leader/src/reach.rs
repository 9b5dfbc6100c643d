//! Moves the leadership, and if need be a vote, to the member that reaches the most others (rule
//! Links of `docs/safety.md`). A rollout can only update the servers that the leader hears.

use core::time::Duration;

use crate::connectivity::{LASTING_GAP_MIN, LinkMap};
use baton_base::id::{NodeId, VoterId};
use baton_base::mutant::{self, Mutant};
use baton_base::time::Instant;
use baton_mesh::trust::certificate::MemberRole;
use baton_rollout::state::ClusterState;

/// Shortest tenure of a leader that got the leadership by a transfer. It bounds the flapping that
/// an unstable link or a lying member can cause.
const TENURE_AFTER_TRANSFER: Duration = Duration::from_secs(60);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ReachImprovement {
    /// This voter should lead.
    Leader(VoterId),
    /// This member should vote in place of that voter.
    Voter { member: NodeId, displaced: VoterId },
}

#[derive(Debug)]
pub(crate) struct ReachPlanner {
    earliest_change_at: Instant,
    /// Improvement that has been possible without a break, and since when.
    pending: Option<(ReachImprovement, Instant)>,
}

impl ReachPlanner {
    pub(crate) fn new(now: Instant, leads_by_transfer: bool) -> Self {
        let tenure = if leads_by_transfer { TENURE_AFTER_TRANSFER } else { Duration::ZERO };
        Self { earliest_change_at: now.after(tenure), pending: None }
    }

    /// Returns the improvement that has lasted. Only members that are `available` get a new role.
    pub(crate) fn poll(
        &mut self,
        now: Instant,
        cluster: &ClusterState,
        (links, leader): (&LinkMap, NodeId),
        available: &[NodeId],
    ) -> Option<ReachImprovement> {
        let is_worth_looking = links.has_gaps() && !mutant::active(Mutant::LeaderStays);
        let found = is_worth_looking.then(|| find(cluster, links, leader, available)).flatten();
        let since = self.pending.filter(|(it, _)| Some(*it) == found).map_or(now, |(_, at)| at);
        self.pending = found.map(|improvement| (improvement, since));
        found.filter(|_| now.since(since) >= LASTING_GAP_MIN && now >= self.earliest_change_at)
    }
}

fn find(
    cluster: &ClusterState,
    links: &LinkMap,
    leader: NodeId,
    available: &[NodeId],
) -> Option<ReachImprovement> {
    let seats = &cluster.voters().voters;
    let voters = Vec::from_iter(seats.values().copied());
    let seat_of = |node: NodeId| seats.iter().find(|(_, it)| **it == node).map(|(seat, _)| *seat);
    let better_members = available.iter().copied().filter(|node| {
        links.reach(*node) > links.reach(leader) && links.reaches_quorum(*node, &voters)
    });
    let improvements = better_members.filter_map(|member| {
        let improvement = match seat_of(member) {
            Some(seat) => ReachImprovement::Leader(seat),
            None => {
                let displaced = seat_of(voter_to_displace(cluster, links, leader, member)?)?;
                ReachImprovement::Voter { member, displaced }
            }
        };
        Some(((links.reach(member), seat_of(member).is_some()), improvement))
    });
    improvements.max_by_key(|(rank, _)| *rank).map(|(_, improvement)| improvement)
}

/// Returns the voter with the least reach whose place `member` can take. Witnesses keep their
/// votes, and the voters stay as evenly spread over the zones as they are.
fn voter_to_displace(
    cluster: &ClusterState,
    links: &LinkMap,
    leader: NodeId,
    member: NodeId,
) -> Option<NodeId> {
    let voters = || cluster.voters().voters.values().copied();
    let zone = |node| cluster.members().get(&node).and_then(|it| it.zone.as_ref());
    let votes_in_zone = |node| voters().filter(|voter| zone(*voter) == zone(node)).count();
    let can_give_way = |voter: &NodeId| {
        cluster.members().get(voter).is_some_and(|it| it.role != MemberRole::Witness)
            && (zone(*voter) == zone(member) || votes_in_zone(*voter) > votes_in_zone(member))
    };
    // A leader cannot take its own vote in the same step.
    voters().filter(|it| *it != leader).filter(can_give_way).min_by_key(|it| links.reach(*it))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::connectivity::tests::map_without;
    use baton_mesh::consensus::{CommittedEntry, VoterSet};
    use baton_rollout::tests::{TestCluster, node};

    /// Returns what node 1 does first as the leader of five nodes, of which 1 to 3 vote, and after
    /// how many seconds.
    fn first_step(gaps: &[[u8; 2]], leads_by_transfer: bool) -> Option<(u64, ReachImprovement)> {
        let mut cluster = TestCluster::new(5, "1").cluster;
        let voters = (1..=3).map(|number| (VoterId(number.into()), node(number))).collect();
        let seated = CommittedEntry::Voters(VoterSet { voters, ..VoterSet::default() });
        cluster.apply(cluster.applied().next(), &seated);
        let (links, members) = (map_without(5, gaps), Vec::from_iter((1..=5).map(node)));
        let mut planner = ReachPlanner::new(Instant::ZERO, leads_by_transfer);
        (0..100).find_map(|seconds| {
            let now = Instant::ZERO.after(Duration::from_secs(seconds));
            Some((seconds, planner.poll(now, &cluster, (&links, node(1)), &members)?))
        })
    }

    #[test]
    fn leader_hands_over_to_the_voter_that_reaches_all() {
        let (gaps, to_second) = ([[1, 4], [3, 4]], ReachImprovement::Leader(VoterId(2)));
        assert_eq!(first_step(&gaps, false), Some((6, to_second)));
        assert_eq!(first_step(&gaps, true), Some((60, to_second)));
    }

    #[test]
    fn leader_stays_unless_another_member_reaches_more() {
        assert_eq!(first_step(&[], false), None);
        assert_eq!(first_step(&[[2, 3], [4, 5]], false), None);
        assert_eq!(first_step(&[[1, 4], [2, 5], [3, 5]], false), None);
    }

    #[test]
    fn member_that_reaches_all_gets_the_vote_of_the_voter_that_reaches_the_fewest() {
        let step = first_step(&[[1, 5], [2, 5], [3, 5], [2, 3]], false).unwrap().1;
        assert!(matches!(step, ReachImprovement::Voter { member, .. } if member == node(4)));
        let step = first_step(&[[1, 5], [2, 5], [3, 5], [3, 4]], false);
        assert_eq!(step, None, "no member reaches more than the leader");
    }
}

//! The leader's map of the links between members (rule Links of `docs/safety.md`).
//!
//! Each member names the members that it does not hear. A link exists only if neither end names the
//! other, so no member can claim one alone. The leader gets these lists with the health reports.
//! For a member that it does not hear itself, it asks members that do to relay a signed list.
//!
//! A mesh of more than `FULL_MESH_MAX` members has no map, because most of its nodes are not meant
//! to be connected.

use core::time::Duration;
use std::collections::{BTreeMap, BTreeSet, VecDeque};

use baton_base::collect::CollectTree as _;
use baton_base::id::{NodeId, ReleaseId};
use baton_base::time::Instant;
use baton_mesh::membership::FULL_MESH_MAX;
use baton_rollout::health::leader::reports::HealthReports;
use baton_rollout::state::ClusterState;

/// Time after which a missing link counts as lasting. A daemon that has restarted connects sooner.
pub(crate) const LASTING_GAP_MIN: Duration = Duration::from_secs(6);

/// Maximum age of a relayed list: two rounds of an idle leader, and the time for four hops.
const RELAYED_AGE_MAX: Duration = Duration::from_secs(5);

/// Number of members that are asked to relay one list.
const RELAYS_MAX: usize = 3;

type UnreachedMembers = BTreeSet<NodeId>;

#[derive(Debug, Default)]
pub struct LinkMap {
    /// Current list of each member that is known to run.
    lists: BTreeMap<NodeId, UnreachedMembers>,
    /// Lists that other members have relayed, each with the time of its request.
    relayed_lists: BTreeMap<NodeId, (Instant, UnreachedMembers)>,
    /// Pairs of running members without a link, the lower id first, each with the start of the gap.
    gaps: BTreeMap<[NodeId; 2], Instant>,
}

fn pair(a: NodeId, b: NodeId) -> [NodeId; 2] {
    [a.min(b), a.max(b)]
}

impl LinkMap {
    /// Stores a relayed list, and returns whether the member was not known to run.
    pub(crate) fn record_relayed(
        &mut self,
        node: NodeId,
        asked_at: Instant,
        list: UnreachedMembers,
    ) -> bool {
        let is_newer = self.relayed_lists.get(&node).is_none_or(|(at, _)| *at < asked_at);
        is_newer && self.relayed_lists.insert(node, (asked_at, list)).is_none()
    }

    pub(crate) fn update(
        &mut self,
        now: Instant,
        cluster: &ClusterState,
        reports: &HealthReports,
        leader: NodeId,
    ) {
        if cluster.members().len() > FULL_MESH_MAX {
            return *self = Self::default();
        }
        let direct_lists = cluster.members().keys().filter_map(|node| {
            Some((*node, reports.fresh_report(now, cluster, *node)?.unreached_members.clone()))
        });
        self.relayed_lists.retain(|node, _| cluster.members().contains_key(node));
        self.set_lists(now, leader, direct_lists.collect_map());
    }

    pub(crate) fn set_lists(
        &mut self,
        now: Instant,
        leader: NodeId,
        direct_lists: BTreeMap<NodeId, UnreachedMembers>,
    ) {
        self.relayed_lists.retain(|_, (asked_at, _)| now.since(*asked_at) <= RELAYED_AGE_MAX);
        self.lists =
            self.relayed_lists.iter().map(|(node, (_, list))| (*node, list.clone())).collect_map();
        // A fresh report has traveled both ways, whatever its list says.
        let proven_links = direct_lists.keys().map(|node| pair(leader, *node)).collect_set();
        self.lists.extend(direct_lists);
        let named_pairs = self.lists.iter().flat_map(|(node, list)| {
            let running = list.iter().filter(|it| self.lists.contains_key(it));
            running.filter(move |other| *other != node).map(|other| pair(*node, *other))
        });
        let gaps = named_pairs.filter(|pair| !proven_links.contains(pair));
        self.gaps =
            gaps.map(|pair| (pair, self.gaps.get(&pair).copied().unwrap_or(now))).collect_map();
    }

    pub(crate) fn relayed_members(&self) -> impl Iterator<Item = NodeId> {
        self.relayed_lists.keys().copied()
    }

    fn are_linked(&self, a: NodeId, b: NodeId) -> bool {
        [a, b].iter().all(|it| self.lists.contains_key(it)) && !self.gaps.contains_key(&pair(a, b))
    }

    /// Returns the number of members to which a member has a link, itself included.
    pub(crate) fn reach(&self, node: NodeId) -> usize {
        self.lists.keys().filter(|other| self.are_linked(node, **other)).count()
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.lists.is_empty()
    }

    pub(crate) fn has_gaps(&self) -> bool {
        !self.gaps.is_empty()
    }

    /// Returns whether a member has links to a majority of `voters`.
    pub(crate) fn reaches_quorum(&self, node: NodeId, voters: &[NodeId]) -> bool {
        voters.iter().filter(|voter| self.are_linked(node, **voter)).count() > voters.len() / 2
    }

    /// Returns the pairs of running members that lastingly have no link.
    pub fn missing_links(&self, now: Instant) -> impl Iterator<Item = [NodeId; 2]> {
        let is_lasting = move |since: Instant| now.since(since) >= LASTING_GAP_MIN;
        self.gaps.iter().filter(move |(_, since)| is_lasting(**since)).map(|(pair, _)| *pair)
    }

    /// Returns how many voters may fail, whichever they are, so that one of the others still has
    /// links to a majority.
    pub fn voters_to_spare(&self, now: Instant, voters: &[NodeId]) -> usize {
        let missing_links = self.missing_links(now).collect_set();
        let can_elect = |failed: u32| {
            let remaining =
                || (0..).zip(voters).filter(|(at, _)| failed >> at & 1 == 0).map(|(_, it)| *it);
            remaining().any(|candidate| {
                let votes = remaining().filter(|it| !missing_links.contains(&pair(candidate, *it)));
                votes.count() > voters.len() / 2
            })
        };
        let fatal_sets = (0..1_u32 << voters.len().min(16)).filter(|failed| !can_elect(*failed));
        fatal_sets.map(u32::count_ones).min().unwrap_or_default().saturating_sub(1) as usize
    }

    /// Returns the members to ask for the list of `node`: those that claim to hear it, voters
    /// first.
    pub(crate) fn relays_for(&self, cluster: &ClusterState, node: NodeId) -> Vec<NodeId> {
        let is_relay = |(relay, list): &(&NodeId, &UnreachedMembers)| {
            **relay != node && !list.contains(&node) && !self.relayed_lists.contains_key(relay)
        };
        let mut relays = Vec::from_iter(self.lists.iter().filter(is_relay).map(|(it, _)| *it));
        relays.sort_by_key(|relay| !cluster.is_voter(*relay));
        relays.truncate(RELAYS_MAX);
        relays
    }

    /// Returns the members that must fetch a release which they do not need, because a server of a
    /// group has no other path to it.
    pub(crate) fn carriers(
        &self,
        now: Instant,
        cluster: &ClusterState,
        reports: &HealthReports,
    ) -> BTreeSet<(NodeId, ReleaseId)> {
        let mut carriers = BTreeSet::new();
        for group in cluster.groups().values().filter(|_| self.has_gaps()) {
            let target = group.active_rollout().map_or(group.stable, |rollout| rollout.target());
            let Some(release) = target else { continue };
            let service = cluster.releases().get(&release).map(|it| &it.header.service);
            let role_of = |node| {
                let has_release =
                    reports.fresh_report(now, cluster, node)?.staged.contains(&release);
                let is_server = group.members.contains_key(&node);
                cluster
                    .may_have_service(node, service)
                    .then_some(PathRole { has_release, is_server })
            };
            let roles = self.lists.keys().filter_map(|node| Some((*node, role_of(*node)?)));
            carriers.extend(self.bridges(&roles.collect_map()).into_iter().map(|it| (it, release)));
        }
        carriers
    }

    /// Returns the members outside the group that lie on the paths to servers without the release.
    /// Each path has as few of them as possible. Its start is included, so that it keeps the
    /// release.
    fn bridges(&self, roles: &BTreeMap<NodeId, PathRole>) -> BTreeSet<NodeId> {
        let holders = roles.iter().filter(|(_, role)| role.has_release).map(|(node, _)| *node);
        let mut queue = VecDeque::from_iter(holders);
        let mut predecessors = queue.iter().map(|node| (*node, None)).collect_map();
        while let Some(node) = queue.pop_front() {
            for (next, role) in roles.iter().filter(|(next, _)| self.are_linked(node, **next)) {
                if predecessors.contains_key(next) {
                    continue;
                }
                predecessors.insert(*next, Some(node));
                match role.is_server {
                    true => queue.push_front(*next),
                    false => queue.push_back(*next),
                }
            }
        }
        let receivers = roles.iter().filter(|(_, role)| role.is_server && !role.has_release);
        let paths = receivers.flat_map(|(node, _)| {
            core::iter::successors(Some(*node), |it| predecessors.get(it).copied().flatten())
        });
        paths.filter(|node| roles.get(node).is_some_and(|role| !role.is_server)).collect_set()
    }
}

/// Part that a member which may have a release can play on its way.
#[derive(Clone, Copy)]
struct PathRole {
    has_release: bool,
    is_server: bool,
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;
    use baton_rollout::tests::node;

    fn later() -> Instant {
        Instant::ZERO.after(LASTING_GAP_MIN)
    }

    /// Returns the map of a leader, node 1, in a mesh of `count` nodes that lacks these links.
    pub(crate) fn map_without(count: u8, gaps: &[[u8; 2]]) -> LinkMap {
        let list = |number: u8| {
            let own_gaps = gaps.iter().filter(|gap| gap.contains(&number));
            own_gaps.flatten().filter(|it| **it != number).map(|it| node(*it)).collect_set()
        };
        let (relayed, direct): (Vec<_>, _) =
            (1..=count).partition(|number| list(*number).contains(&node(1)));
        let mut map = LinkMap::default();
        for number in relayed {
            map.record_relayed(node(number), Instant::ZERO, list(number));
        }
        let direct_lists = direct.into_iter().map(|it| (node(it), list(it))).collect_map();
        map.set_lists(Instant::ZERO, node(1), direct_lists);
        map
    }

    #[test]
    fn link_counts_only_if_both_ends_report_it() {
        let mut map = LinkMap::default();
        // Node 2 claims to hear all, but node 3 does not hear it, and node 4 is dead.
        let lists = [(1, vec![4]), (2, vec![]), (3, vec![2, 4])]
            .map(|(number, list)| (node(number), list.into_iter().map(node).collect_set()));
        map.set_lists(Instant::ZERO, node(1), lists.into());
        assert_eq!([1, 2, 3, 4].map(|number| map.reach(node(number))), [3, 2, 2, 0]);
        assert_eq!(map.missing_links(Instant::ZERO).count(), 0);
        assert_eq!(Vec::from_iter(map.missing_links(later())), [pair(node(2), node(3))]);
    }

    #[test]
    fn voters_to_spare_follow_from_the_links() {
        let spare = |count: u8, gaps: &[[u8; 2]]| {
            map_without(count, gaps)
                .voters_to_spare(later(), &Vec::from_iter((1..=count).map(node)))
        };
        assert_eq!([spare(1, &[]), spare(3, &[]), spare(5, &[])], [0, 1, 2]);
        assert_eq!([spare(3, &[[2, 3]]), spare(5, &[[2, 3]])], [0, 2]);
        assert_eq!(spare(5, &[[2, 3], [2, 4]]), 1);
    }

    #[test]
    fn member_outside_the_group_carries_a_release_only_where_no_server_can() {
        // Node 2 has the release, 3 and 4 need it, and 1 is in no group.
        let role = |number: u8| PathRole { has_release: number == 2, is_server: number > 1 };
        let roles = (1..=4).map(|number| (node(number), role(number))).collect_map();
        assert_eq!(map_without(4, &[[2, 4]]).bridges(&roles), [].into());
        assert_eq!(map_without(4, &[[2, 4], [3, 4]]).bridges(&roles), [node(1)].into());
    }
}

//! Choice of the voters: adds voters as members join, and replaces those that stay away.

use core::time::Duration;
use std::collections::BTreeMap;

use crate::coordinator::evidence::Evidence;
use crate::fleet::Fleet;
use baton_base::backoff::Backoff;
use baton_base::collect::CollectTree as _;
use baton_base::id::{LogIndex, NodeId, VoterId, ZoneName};
use baton_base::time::Instant;
use baton_mesh::consensus::ReplicationProgress;
use baton_mesh::trust::certificate::MemberRole;

/// How long a voter may be silent before it is replaced: longer than a restart of its host.
const GONE_AFTER: Duration = Duration::from_secs(30);

/// Pauses between replacements.
const REPLACEMENTS: Backoff = Backoff::new(GONE_AFTER, Duration::from_secs(960));

/// Log entries that a learner may be behind when it becomes a voter.
const BEHIND_MAX: u64 = 64;

/// How long a request to remove a voter counts. It is repeated every second until the voter is removed.
const REMOVAL_FOR: Duration = Duration::from_secs(3);

/// Change of the voters.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum VoterStep {
    /// Choose a member to become a voter.
    Allot(NodeId),
    /// Start to send the log to that member.
    AddLearner(VoterId, NodeId),
    /// Promote learners and remove others, in one step.
    Replace {
        /// Learners that have caught up.
        promote: Vec<VoterId>,
        /// Voters and learners to remove.
        remove: Vec<VoterId>,
    },
}

/// Manager of the voters, on the leader.
#[derive(Debug)]
pub struct VoterManager {
    progress: BTreeMap<VoterId, ReplicationProgress>,
    heard: BTreeMap<VoterId, Instant>,
    /// Members that an operator removes, and when that was last requested.
    leaving: BTreeMap<NodeId, Instant>,
    replacements: Backoff,
    not_before: Instant,
}

/// Returns how many of these candidates should vote: 1 below 3 candidates, 3 below 7, then 5.
pub fn wanted(candidates: usize) -> usize {
    match candidates {
        0..=2 => 1,
        3..=6 => 3,
        _ => 5,
    }
}

impl VoterManager {
    /// Creates a manager that knows no voters yet.
    pub fn new(now: Instant) -> Self {
        Self {
            progress: BTreeMap::new(),
            heard: BTreeMap::new(),
            leaving: BTreeMap::new(),
            replacements: REPLACEMENTS,
            not_before: now,
        }
    }

    /// Updates the progress of the voters.
    pub fn progress(&mut self, now: Instant, progress: BTreeMap<VoterId, ReplicationProgress>) {
        self.heard.retain(|voter, _| progress.contains_key(voter));
        for (voter, it) in &progress {
            let heard = self.heard.entry(*voter).or_insert(now);
            if it.recently_active {
                *heard = now;
            }
        }
        self.progress = progress;
    }

    /// Starts to take the vote of a member that an operator removes. A removed member is cut off, so the other voters
    /// must first be able to agree alone.
    ///
    /// # Errors
    /// The other voters could not agree alone.
    pub fn unseat(&mut self, now: Instant, fleet: &Fleet, node: NodeId) -> Result<(), String> {
        let staying = fleet.voters().voters.iter().filter(|(_, voter)| **voter != node);
        let (here, away): (Vec<_>, Vec<_>) = staying.partition(|(id, _)| self.is_active(**id));
        if here.len() > away.len() {
            self.leaving.insert(node, now);
            return Ok(());
        }
        let name = |node| fleet.members().get(node).map(|member| member.name.to_string());
        let away: Vec<_> = away.into_iter().filter_map(|(_, node)| name(node)).collect();
        Err(format!(
            "the server is a voter, and the others have no majority without it while {away} is away; bring {away} back \
             first",
            away = away.join(" and ")
        ))
    }

    fn is_active(&self, voter: VoterId) -> bool {
        self.progress.get(&voter).is_some_and(|progress| progress.recently_active)
    }

    /// Returns the next change, if one is due. The consensus refuses two at a time.
    pub fn look(&mut self, now: Instant, fleet: &Fleet, evidence: &Evidence) -> Option<VoterStep> {
        let voters = fleet.voters();
        if voters.is_joint() || self.progress.is_empty() {
            return None;
        }
        self.leaving.retain(|_, asked| now.since(*asked) <= REMOVAL_FOR);
        let leaves = |(_, node): &(VoterId, NodeId)| self.leaving.contains_key(node);
        if let Some((voter, _)) = voters.all().find(leaves) {
            let remove = [voter].into_iter().chain(self.one_too_many(fleet, voter)).collect();
            return Some(VoterStep::Replace { promote: Vec::new(), remove });
        }
        let lost_learner = voters.learners.keys().find(|voter| self.is_gone(now, **voter));
        if let Some(learner) = lost_learner {
            return Some(VoterStep::Replace { promote: Vec::new(), remove: vec![*learner] });
        }
        let gone: Vec<_> =
            voters.voters.keys().copied().filter(|voter| self.is_gone(now, *voter)).collect();
        // A voter that is gone is replaced, even if the remaining members need fewer.
        let wanted = wanted(self.alive(now, fleet, evidence).count()).max(voters.voters.len());
        let staying = voters.voters.len() - gone.len();
        let missing = wanted.saturating_sub(staying);
        if missing == 0 || (!gone.is_empty() && now < self.not_before) {
            return None;
        }
        self.seat_learners(now, fleet, &gone, missing)
            .or_else(|| self.add_learner(fleet, missing))
            .or_else(|| self.allot(now, fleet, evidence, missing))
    }

    /// Returns one more voter that must go with `leaving`, if an even number would stay otherwise. Of two voters, the
    /// loss of either ends the quorum. A sole voter is only one machine that must not be lost. A voter that is away goes
    /// first.
    fn one_too_many(&self, fleet: &Fleet, leaving: VoterId) -> Option<VoterId> {
        let voters = &fleet.voters().voters;
        let staying = voters.keys().copied().filter(|voter| *voter != leaving);
        let staying: Vec<_> = staying.collect();
        if staying.is_empty() || !staying.len().is_multiple_of(2) {
            return None;
        }
        let leads = |voter: &VoterId| self.progress.get(voter).is_some_and(|it| it.is_leader);
        let followers = staying.into_iter().filter(|voter| !leads(voter));
        let away = fleet.voters_in_maintenance();
        let is_away = |voter: &VoterId| voters.get(voter).is_some_and(|node| away.contains(node));
        followers.min_by_key(|voter| self.is_active(*voter) && !is_away(voter))
    }

    fn is_gone(&self, now: Instant, voter: VoterId) -> bool {
        self.heard.get(&voter).is_some_and(|heard| now.since(*heard) > GONE_AFTER)
    }

    /// Promotes learners that have caught up, once there are enough for an odd number of voters.
    fn seat_learners(
        &mut self,
        now: Instant,
        fleet: &Fleet,
        gone: &[VoterId],
        missing: usize,
    ) -> Option<VoterStep> {
        let caught_up = fleet.voters().learners.keys().filter(|it| self.has_caught_up(fleet, **it));
        let mut promote: Vec<_> = caught_up.copied().take(missing).collect();
        let staying = fleet.voters().voters.len() - gone.len();
        if (staying + promote.len()).is_multiple_of(2) {
            promote.pop(); // this learner waits for another one
        }
        if promote.is_empty() {
            return None;
        }
        if !gone.is_empty() {
            self.not_before = now.after(self.replacements.fail());
        }
        Some(VoterStep::Replace { promote, remove: gone.to_vec() })
    }

    fn has_caught_up(&self, fleet: &Fleet, voter: VoterId) -> bool {
        self.progress.get(&voter).is_some_and(|it| {
            it.recently_active && LogIndex(it.matched.0 + BEHIND_MAX) >= fleet.applied()
        })
    }

    /// Starts to send the log to a member that was chosen.
    fn add_learner(&self, fleet: &Fleet, missing: usize) -> Option<VoterStep> {
        let voters = fleet.voters();
        if voters.learners.len() >= missing {
            return None;
        }
        let allotted = fleet.members().iter().filter_map(|(node, it)| Some((it.voter?, *node)));
        let stays = |node: &NodeId| !self.leaving.contains_key(node);
        let mut fresh =
            allotted.filter(|(voter, node)| voters.node(*voter).is_none() && stays(node));
        fresh.next().map(|(voter, node)| VoterStep::AddLearner(voter, node))
    }

    /// Chooses one more member, from a zone with the fewest voters, and a witness before others.
    fn allot(
        &self,
        now: Instant,
        fleet: &Fleet,
        evidence: &Evidence,
        missing: usize,
    ) -> Option<VoterStep> {
        let voters = fleet.voters();
        if voters.learners.len() >= missing {
            return None;
        }
        let mut in_zone: BTreeMap<Option<&ZoneName>, usize> = BTreeMap::new();
        let zone = |node: &NodeId| fleet.members().get(node).and_then(|it| it.zone.as_ref());
        for node in voters.voters.values().chain(voters.learners.values()) {
            *in_zone.entry(zone(node)).or_default() += 1;
        }
        let taken = voters.voters.values().chain(voters.learners.values()).collect_set();
        let in_maintenance =
            |node: &NodeId| fleet.permit_of(*node).is_some_and(|it| it.maintenance().is_some());
        let free = self.alive(now, fleet, evidence);
        let free = free.filter(|node| !taken.contains(node) && !in_maintenance(node));
        let rank = |node: &NodeId| {
            let witness =
                fleet.members().get(node).is_some_and(|it| it.role == MemberRole::Witness);
            (in_zone.get(&zone(node)).copied().unwrap_or_default(), !witness, *node)
        };
        free.min_by_key(rank).map(VoterStep::Allot)
    }

    /// Returns members that can vote: their reports are fresh, and no operator removes them.
    fn alive<'a>(
        &'a self,
        now: Instant,
        fleet: &'a Fleet,
        evidence: &'a Evidence,
    ) -> impl Iterator<Item = NodeId> + 'a {
        let members = fleet.members().keys().copied();
        let stays =
            members.filter(|node| !self.leaving.contains_key(node) && !fleet.has_left(*node));
        stays.filter(move |node| evidence.fresh(now, fleet, *node).is_some())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fleet::command::Command;
    use crate::fleet::tests::{Mesh, node};
    use baton_base::id::Term;
    use baton_mesh::consensus::{CommittedEntry, VoterSet};

    fn manager_with(active: &[u8]) -> (Mesh, VoterManager) {
        manager_of(3, active)
    }

    /// Creates `count` voters, of which those in `active` were heard just now.
    fn manager_of(count: u8, active: &[u8]) -> (Mesh, VoterManager) {
        let mut mesh = Mesh::new(count, "1");
        let voters = (1..=count).map(|number| (VoterId(number.into()), node(number))).collect();
        let seated = CommittedEntry::Voters(VoterSet { voters, ..VoterSet::default() });
        mesh.fleet.apply(mesh.fleet.applied().next(), &seated);
        let matched = mesh.fleet.applied();
        let progress = |number: u8| ReplicationProgress {
            matched,
            recently_active: active.contains(&number),
            is_leader: number == 1,
        };
        let mut voters = VoterManager::new(Instant::ZERO);
        let all = (1..=count).map(|number| (VoterId(number.into()), progress(number)));
        voters.progress(Instant::ZERO, all.collect());
        (mesh, voters)
    }

    /// Two servers and a witness, and one of the servers is dead.
    #[test]
    fn a_dead_voter_that_is_removed_leaves_a_sole_one_and_not_two() {
        let (mut mesh, mut voters) = manager_with(&[1, 3]);
        let remove = Command::Remove { node: node(2), person: String::new() };
        assert!(mesh.say(1, remove.clone()).outcome.is_err(), "it would be cut off as a voter");
        voters.unseat(Instant::ZERO, &mesh.fleet, node(2)).unwrap();
        let step = voters.look(Instant::ZERO, &mesh.fleet, &Evidence::new(Term(1)));
        let both = vec![VoterId(2), VoterId(3)];
        let expected = VoterStep::Replace { promote: Vec::new(), remove: both };
        assert_eq!(step, Some(expected));
        let voters = [(VoterId(1), node(1))].into();
        let seated = CommittedEntry::Voters(VoterSet { voters, ..VoterSet::default() });
        mesh.fleet.apply(mesh.fleet.applied().next(), &seated);
        mesh.ok(1, remove);
    }

    #[test]
    fn a_voter_in_maintenance_leaves_before_others() {
        let (mut mesh, mut voters) = manager_of(5, &[1, 2, 3, 4, 5]);
        mesh.request_maintenance(4, 1).unwrap();
        mesh.grant_maintenance(4, &[], &[]).unwrap();
        voters.unseat(Instant::ZERO, &mesh.fleet, node(5)).unwrap();
        let step = voters.look(Instant::ZERO, &mesh.fleet, &Evidence::new(Term(1)));
        let remove = vec![VoterId(5), VoterId(4)];
        assert_eq!(step, Some(VoterStep::Replace { promote: Vec::new(), remove }));
    }

    #[test]
    fn a_voter_that_the_others_need_to_agree_is_not_removed() {
        let (mesh, mut voters) = manager_with(&[1, 3]);
        let refused = voters.unseat(Instant::ZERO, &mesh.fleet, node(3)).unwrap_err();
        assert!(refused.contains("while n2 is away"), "{refused}");
        assert_eq!(voters.look(Instant::ZERO, &mesh.fleet, &Evidence::new(Term(1))), None);
    }
}

//! Consensus scenarios, one per test: elections, membership changes, snapshots and crashes.

use super::super::message::MessageBody;
use super::super::*;
use super::world::{Faults, NO_FAULTS, World, member_ids, node_of};
use baton_base::disk::DiskKey;
use baton_base::id::{LogIndex, VoterId};
use baton_base::machine::Machine;
use baton_base::time::Instant;

const V1: VoterId = VoterId(1);

#[test]
fn the_founder_leads_at_once_and_commits() {
    let mut world = World::new(1, NO_FAULTS);
    world.run(50);
    assert!(matches!(world.voter(V1).role(), VoterRole::Leader { .. }));
    let CommittedEntry::Voters(members) = &world.history[&1].0 else {
        panic!("the log begins elsewhere")
    };
    assert_eq!(member_ids(members), (vec![1], vec![], vec![]));
    world.commit(3);
    assert_eq!(world.committed_proposals.len(), 3);
}

#[test]
fn a_mesh_grows_from_one_to_three_to_five() {
    let mut world = World::with_voters(2, 3, NO_FAULTS);
    assert_eq!(member_ids(&world.members()), (vec![1, 2, 3], vec![], vec![]));
    world.commit(5);
    world.grow(5);
    assert_eq!(member_ids(&world.members()), (vec![1, 2, 3, 4, 5], vec![], vec![]));
    world.commit(5);
    world.settle();
    let applied: Vec<_> = world.ids().iter().map(|id| world.voter(*id).applied_index()).collect();
    assert!(applied.iter().all(|index| *index == applied[0]), "{applied:?}");
}

#[test]
fn new_leader_is_elected_within_seconds_of_a_crash() {
    let mut world = World::with_voters(3, 3, NO_FAULTS);
    world.commit(3);
    let dead = world.leader().unwrap();
    world.crash(dead);
    let before = world.now;
    world.run_until("a new leader", |world| world.leader().is_some());
    assert!(world.now.since(before).as_secs() < 5, "{:?}", world.now.since(before));
    world.commit(3);
    world.restart(dead);
    world.settle();
    assert_eq!(world.committed_proposals.len(), 6);
}

#[test]
fn last_voter_leads_after_a_crash_without_the_removed_voters() {
    let mut world = World::with_voters(4, 3, NO_FAULTS);
    let leader = world.leader().unwrap();
    let remove: Vec<_> = world.ids().into_iter().filter(|id| *id != leader).collect();
    world.replace(&[], &remove);
    world.ids().into_iter().for_each(|id| world.crash(id));
    world.restart(leader);
    world.run_until("it leads alone", |world| world.leader() == Some(leader));
}

#[test]
fn election_succeeds_when_only_removed_voters_know_of_their_removal() {
    let mut world = World::with_voters(4, 5, NO_FAULTS);
    let leader = world.leader().unwrap();
    let others: Vec<_> = world.ids().into_iter().filter(|id| *id != leader).collect();
    let (staying, removed) = others.split_at(2);
    let knows_of_removal =
        |world: &World, id| world.voter(id).membership().node(removed[0]).is_none();
    world.input(leader, Input::ReplaceVoters { promote: vec![], remove: removed.to_vec() });
    world.run_until("the leader has removed them", |world| knows_of_removal(world, leader));
    world.cut.extend(staying.iter().map(|id| (node_of(leader), node_of(*id))));
    world.run_until("they know it", |world| removed.iter().all(|id| knows_of_removal(world, *id)));
    assert!(staying.iter().all(|id| !knows_of_removal(&world, *id)));

    removed.iter().for_each(|id| world.retire(*id));
    world.crash(leader);
    world.commit(1);
    assert_eq!(world.members().voters.len(), 3);
}

#[test]
fn a_lost_voter_is_replaced_in_one_joint_step() {
    let mut world = World::with_voters(4, 3, NO_FAULTS);
    let leader = world.leader().unwrap();
    let lost = world.ids().into_iter().find(|id| *id != leader).unwrap();
    world.crash(lost);
    world.run(3_000);
    let progress = world.voter(leader).progress();
    assert!(!progress[&lost].recently_active);
    let active = progress.iter().filter(|(id, _)| **id != lost).all(|(_, it)| it.recently_active);
    assert!(active, "{progress:?}");

    let new = world.add_learner();
    world.commit(2);
    world.settle();
    let last = world.voter(leader).applied_index();
    world.run_until("the successor caught up", |world| {
        world.voter(leader).progress()[&new].matched >= last
    });
    world.replace(&[new], &[lost]);
    let members = world.members();
    assert!(members.voters.contains_key(&new) && !members.voters.contains_key(&lost));
    let joint = world.history.values().any(|(entry, _)| {
        matches!(entry, CommittedEntry::Voters(members) if members.outgoing.contains_key(&lost)
            && members.voters.contains_key(&new))
    });
    assert!(joint, "the replacement was not one joint step");
    world.commit(2);
}

#[test]
fn a_second_change_is_refused_while_one_is_pending() {
    let mut world = World::with_voters(5, 3, NO_FAULTS);
    let leader = world.leader().unwrap();
    let (a, b) = (world.new_host(), world.new_host());
    world.input(leader, Input::AddLearner { voter: a, node: node_of(a) });
    world.input(leader, Input::AddLearner { voter: b, node: node_of(b) });
    assert_eq!(world.rejected_changes, [VoterChangeError::Pending]);
    world.run(1_000);
    assert_eq!(member_ids(&world.members()).1, [a.0]);
}

#[test]
fn invalid_membership_changes_are_rejected() {
    let mut world = World::with_voters(6, 3, NO_FAULTS);
    let leader = world.leader().unwrap();
    let other = world.ids().into_iter().find(|id| *id != leader).unwrap();
    let add = |voter, node| Input::AddLearner { voter, node };
    let replace = |promote: &[VoterId], remove: &[VoterId]| Input::ReplaceVoters {
        promote: promote.to_vec(),
        remove: remove.to_vec(),
    };
    let cases = [
        (add(other, node_of(other)), VoterChangeError::IdTaken),
        (add(VoterId(0), node_of(other)), VoterChangeError::IdTaken),
        (replace(&[VoterId(99)], &[]), VoterChangeError::NotLearner),
        (replace(&[], &[VoterId(99)]), VoterChangeError::NotMember),
        (replace(&[], &[]), VoterChangeError::Size),
        (replace(&[], &world.ids()), VoterChangeError::Size),
    ];
    for (input, error) in cases {
        world.rejected_changes.clear();
        world.input(leader, input.clone());
        assert_eq!(world.rejected_changes, [error], "{input:?}");
    }
    world.rejected_changes.clear();
    world.input(other, add(VoterId(50), node_of(VoterId(50))));
    assert_eq!(world.rejected_changes, [VoterChangeError::NotLeader]);
}

#[test]
fn leader_transfers_leadership_before_its_removal() {
    let mut world = World::with_voters(7, 3, NO_FAULTS);
    let old = world.leader().unwrap();
    let new = world.add_learner();
    world.settle();
    world.rejected_changes.clear();
    let remove = Input::ReplaceVoters { promote: vec![new], remove: vec![old] };
    world.input(old, remove);
    assert_eq!(world.rejected_changes, [VoterChangeError::TransferringLeadership]);
    world.run_until("another leader", |world| world.leader().is_some_and(|id| id != old));
    world.settle();
    world.replace(&[new], &[old]);
    assert!(!world.members().voters.contains_key(&old));
    world.commit(3);
    assert!(world.hosts[&old].failed.is_none());
    assert!(!matches!(world.voter(old).role(), VoterRole::Leader { .. }));
}

#[test]
fn a_follower_refuses_proposals_and_names_the_leader() {
    let mut world = World::with_voters(9, 3, NO_FAULTS);
    let leader = world.leader().unwrap();
    let follower = world.ids().into_iter().find(|id| *id != leader).unwrap();
    assert_eq!(world.voter(follower).role(), VoterRole::Follower { leader: Some(node_of(leader)) });
    let before = world.history.len();
    let handle = world.propose_at(follower);
    world.run(1_000);
    assert_eq!(world.rejected[&handle], ProposalRejection::NotLeader);
    assert_eq!(world.history.len(), before, "the follower passed the proposal on");
}

#[test]
fn empty_and_oversized_commands_are_rejected() {
    let mut world = World::new(10, NO_FAULTS);
    world.run(50);
    for (handle, size) in [(100, 0), (101, baton_base::limits::COMMAND_BYTES_MAX + 1)] {
        world.input(V1, Input::Propose { handle, command: vec![0; size] });
        assert_eq!(world.rejected[&handle], ProposalRejection::Size);
    }
}

#[test]
fn overwritten_proposal_is_reported() {
    let mut world = World::with_voters(11, 3, NO_FAULTS);
    let old = world.leader().unwrap();
    world.isolate(old);
    let handle = world.propose_at(old);
    world.run_until("another leader", |world| world.leader().is_some_and(|id| id != old));
    world.commit(2);
    world.run(2_000);
    assert!(!world.voter(old).is_raft_leader(), "a leader that hears no quorum goes on");
    world.heal();
    world.settle();
    assert_eq!(world.rejected.get(&handle), Some(&ProposalRejection::Overwritten));
}

#[test]
fn a_learner_that_comes_late_gets_a_snapshot() {
    let mut world = World::with_voters(12, 3, NO_FAULTS);
    world.commit(60);
    world.settle();
    let before = world.installs;
    let new = world.add_learner();
    world.settle();
    assert!(world.installs > before, "no snapshot was installed");
    world.replace(&[new], &[]);
    world.commit(3);
    world.settle();
    assert_eq!(world.voter(new).membership(), &world.members());
}

#[test]
fn the_log_stays_short_in_memory_and_on_disk() {
    let mut world = World::with_voters(13, 3, NO_FAULTS);
    world.commit(200);
    world.settle();
    world.run(1_000);
    for host in world.hosts.values() {
        let entries = host.disk.keys().filter(|key| matches!(key, DiskKey::Entry(_))).count();
        assert!(entries <= 12 + 4 + 2, "{entries} entries on a disk");
    }
}

/// If the request were not repeated, the log would fill up and take no more proposals.
#[test]
fn unanswered_snapshot_request_is_repeated() {
    let mut world = World::with_voters(22, 3, NO_FAULTS);
    world.unanswered = 6;
    world.commit(200);
    world.settle();
    assert_eq!(world.unanswered, 0);
}

#[test]
fn snapshot_is_offered_again_after_a_failed_fetch() {
    let mut world = World::with_voters(14, 3, NO_FAULTS);
    world.commit(40);
    world.faults.fetch_loss = 100;
    let new = world.add_learner();
    world.run(5_000);
    assert_eq!(world.voter(new).applied_index(), LogIndex(0));
    world.faults.fetch_loss = 0;
    world.run(2_000);
    assert!(world.voter(new).applied_index() > LogIndex(40));
}

#[test]
fn snapshot_fetch_restarts_quickly_after_a_broken_stream() {
    let mut world = World::with_voters(21, 3, NO_FAULTS);
    world.commit(40);
    let leader = world.leader().unwrap();
    let new = world.new_host();
    world.input(leader, Input::AddLearner { voter: new, node: node_of(new) });
    world.run_until("a snapshot on its way", |world| world.voter(new).snapshot_fetch.is_some());
    world.crash(new);
    world.restart(new);
    world.run(2_000);
    assert!(world.voter(new).applied_index() > LogIndex(40));
}

#[test]
fn isolated_voter_draws_a_new_timeout_for_each_election() {
    let mut world = World::with_voters(22, 3, NO_FAULTS);
    world.isolate(V1);
    world.run(5_000);
    let term = world.voter(V1).raft.raft.term;
    let drawn = (0..20).map(|_| {
        world.run(1_000);
        world.voter(V1).raft.raft.randomized_election_timeout()
    });
    let drawn: std::collections::BTreeSet<_> = drawn.collect();
    assert_eq!(world.voter(V1).raft.raft.term, term, "trial votes do not raise the term");
    assert!(drawn.len() > 3, "{drawn:?}");
}

#[test]
fn unanswered_snapshot_offer_is_repeated() {
    let mut world = World::with_voters(15, 3, NO_FAULTS);
    world.commit(40);
    let leader = world.leader().unwrap();
    let new = world.new_host();
    world.input(leader, Input::AddLearner { voter: new, node: node_of(new) });
    // The follower crashes after it has received the offer, and nobody notices a broken stream.
    for _ in 0..400 {
        world.run(1);
        world.faults.fetch_loss = 100;
    }
    world.hosts.get_mut(&new).unwrap().voter = None;
    world.faults.fetch_loss = 0;
    world.run(500);
    world.restart(new);
    world.settle();
    assert!(world.voter(new).applied_index() > LogIndex(40));
}

#[test]
fn restart_restores_the_snapshot_and_later_entries() {
    let mut world = World::with_voters(16, 3, NO_FAULTS);
    world.commit(30);
    world.settle();
    world.run(1_000);
    let before = world.committed_proposals.len();
    for id in world.ids() {
        world.crash(id);
    }
    for id in world.ids() {
        world.restart(id);
    }
    world.settle();
    world.commit(3);
    world.settle();
    assert_eq!(world.committed_proposals.len(), before + 3);
    assert_eq!(member_ids(&world.members()).0, [1, 2, 3]);
}

#[test]
fn a_broken_disk_is_an_error_and_not_a_panic() {
    let mut world = World::with_voters(17, 3, NO_FAULTS);
    world.commit(30);
    world.settle();
    world.run(1_000);
    let whole = world.hosts[&V1].disk.clone();
    let config = VoterConfig::new(0);
    let restore = |disk| Voter::restore(config.clone(), Instant::ZERO, &disk).err();
    assert_eq!(restore(whole.clone()), None);
    assert_eq!(restore(Default::default()), Some(RestoreError::NoVoter));

    let entries: Vec<_> = whole.keys().filter(|key| matches!(key, DiskKey::Entry(_))).collect();
    let (first, last) = (entries[0], entries[entries.len() - 1]);
    for key in whole.keys() {
        let mut cut = whole.clone();
        cut.insert(key.clone(), whole[key][..3].into());
        assert!(restore(cut).is_some(), "{key:?} cut short");
        let mut gone = whole.clone();
        gone.remove(key);
        // Nobody can tell that the first or the last entry ever existed.
        if key != first && key != last {
            assert!(restore(gone).is_some(), "{key:?} gone");
        }
    }
}

#[test]
fn sole_voter_sends_nothing_before_its_term_is_durable() {
    let mut world = World::new(18, NO_FAULTS);
    world.settle();
    world.add_learner();
    world.commit(2);
    world.settle();
    world.crash(V1);
    world.restart(V1);
    world.run(50);
    // The voter wins alone, and its vote for itself does not reach the disk.
    world.faults = Faults { sync: 1_000_000, ..NO_FAULTS };
    world.run_until("a winner that waits for its disk", |world| world.voter(V1).is_raft_leader());
    let sent_before = world.sent[&V1];
    world.run(1_000);
    assert_eq!(world.sent[&V1], sent_before);
}

#[test]
fn a_sole_voter_that_was_unseated_writes_its_log_before_it_leads_again() {
    let mut world = World::new(19, NO_FAULTS);
    world.settle();
    let learner = world.add_learner();
    world.settle();
    world.faults.sync = 1_000_000;
    world.propose_at(V1);
    let body = MessageBody::Heartbeat { commit: 0 };
    let message =
        VoterMessage { from: learner, to: V1, session: u64::MAX, number: 1, term: 9, body };
    world.input(V1, Input::Message { from: node_of(learner), message });
    assert!(!world.voter(V1).is_raft_leader());
    world.run(10_000);
    assert_eq!(world.hosts[&V1].failed, None);
    assert!(!world.voter(V1).is_raft_leader());
    world.crash(V1);
    world.faults = NO_FAULTS;
    world.restart(V1);
    world.commit(1);
}

#[test]
fn leader_removed_by_the_joint_step_steps_down() {
    let mut left_out = 0;
    for seed in 0..30 {
        let mut world = World::with_voters(seed, 3, NO_FAULTS);
        let leader = world.leader().unwrap();
        let others: Vec<_> = world.ids().into_iter().filter(|id| *id != leader).collect();
        let (leaving, staying) = (others[0], others[1]);
        let new = world.add_learner();
        world.settle();
        let change = Input::ReplaceVoters { promote: vec![new], remove: vec![leaving] };
        world.input(leader, change);
        // The leader crashes during the joint step, so that the leaving voter may win.
        world.run_until("the joint step", |world| {
            [leaving, staying, new].iter().all(|id| world.voter(*id).membership().is_joint())
        });
        world.crash(leader);
        world.run_until("a leader", |world| {
            [leaving, staying, new].iter().any(|id| world.voter(*id).is_raft_leader())
        });
        left_out += u32::from(world.voter(leaving).is_raft_leader());
        world.run(3_000);
        world.commit(2);
        world.settle();
        assert_ne!(world.leader(), Some(leaving));
        assert!(!world.members().voters.contains_key(&leaving));
        assert_eq!(world.hosts[&leaving].failed, None);
    }
    assert!(left_out > 0, "the leaving voter never won");
}

#[test]
fn missed_ticks_are_not_all_replayed_after_a_long_sleep() {
    let config = VoterConfig::new(19);
    let mut voter = Voter::join(config, V1, node_of(V1), Instant::ZERO).unwrap();
    while voter.poll_output().is_some() {}
    let day = Instant::from_micros(86_400_000_000);
    voter.handle(day, Input::Timeout);
    assert_eq!(voter.poll_timeout(), Some(day.after(TICK)));
}

#[test]
fn the_same_seed_gives_the_same_trace() {
    let trace = |seed| {
        let mut world =
            World::with_voters(seed, 3, Faults { loss: 5, delay: 60, sync: 60, ..NO_FAULTS });
        for round in 0..6 {
            world.run(700);
            let ids = world.ids();
            world.crash(ids[round % ids.len()]);
            world.run(2_500);
            world.restart(ids[round % ids.len()]);
            for id in world.ids() {
                world.propose_at(id);
            }
        }
        world.trace()
    };
    assert_eq!(trace(20), trace(20));
    assert_ne!(trace(20), trace(21));
}

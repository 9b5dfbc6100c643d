//! Tests of which messages a voter accepts.

use super::super::message::{LogPosition, MessageBody};
use super::super::*;
use super::world::{NO_FAULTS, World, node_of};
use baton_base::codec;
use baton_base::id::{LogIndex, VoterId};

/// Creates a heartbeat with a far higher term, which would unseat any leader that accepted it.
fn high_term_heartbeat(from: VoterId, to: VoterId) -> VoterMessage {
    let body = MessageBody::Heartbeat { commit: 0 };
    VoterMessage { from, to, session: u64::MAX, number: 1, term: 1_000, body }
}

fn settled_world(seed: u64) -> (World, VoterId, VoterId) {
    let mut world = World::with_voters(seed, 3, NO_FAULTS);
    world.commit(2);
    world.settle();
    let leader = world.leader().unwrap();
    let follower = world.ids().into_iter().find(|id| *id != leader).unwrap();
    (world, leader, follower)
}

#[test]
fn messages_with_a_forged_sender_or_wrong_recipient_are_dropped() {
    let (mut world, leader, follower) = settled_world(1);
    let role = world.voter(leader).role();
    let other = world.ids().into_iter().find(|id| ![leader, follower].contains(id)).unwrap();
    let cases = [
        (node_of(follower), high_term_heartbeat(other, leader), DropReason::Forged),
        (node_of(VoterId(77)), high_term_heartbeat(follower, leader), DropReason::Forged),
        (node_of(leader), high_term_heartbeat(leader, leader), DropReason::Forged),
        (node_of(VoterId(77)), high_term_heartbeat(VoterId(77), leader), DropReason::UnknownSender),
        (node_of(follower), high_term_heartbeat(follower, other), DropReason::WrongRecipient),
    ];
    for (from, message, reason) in cases {
        let before = world.voter(leader).drop_counts().get(&reason).copied().unwrap_or(0);
        world.input(leader, Input::Message { from, message });
        assert_eq!(world.voter(leader).drop_counts()[&reason], before + 1, "{reason:?}");
        assert_eq!(world.voter(leader).role(), role);
    }
    assert_eq!(world.unknown_voters, [VoterId(77)]);
    // Sent from its own node, the same message is accepted.
    let message = high_term_heartbeat(follower, leader);
    world.input(leader, Input::Message { from: node_of(follower), message });
    assert_ne!(world.voter(leader).role(), role);
}

#[test]
fn peer_cannot_encode_a_proposal() {
    let mut bytes = codec::encode(&high_term_heartbeat(VoterId(1), VoterId(2)));
    let known = (0..=250u8).filter(|kind| {
        // The kind of the body is the second-to-last byte. From 251 on, numbers take more than one
        // byte.
        let at = bytes.len() - 2;
        bytes[at] = *kind;
        let padded = [&bytes[..], &[0; 128]].concat();
        (bytes.len() - 1..padded.len())
            .any(|end| codec::decode::<VoterMessage>(&padded[..end]).is_ok())
    });
    let known: Vec<u8> = known.collect();
    // Append and its two responses, votes, heartbeats, snapshots and "timeout now", but no
    // proposal.
    assert!(known.iter().all(|kind| *kind <= 9), "{known:?}");
}

#[test]
fn oversized_and_inconsistent_messages_are_dropped() {
    let (mut world, leader, follower) = settled_world(2);
    let entry = |index: u64, size: usize| LogEntry {
        term: 1,
        index: LogIndex(index),
        body: entry::EntryBody::Command(vec![1; size]),
    };
    let append = |entries| MessageBody::Append {
        previous_entry: LogPosition { index: 5, term: 1 },
        commit: 0,
        entries,
    };
    let huge = baton_base::limits::COMMAND_BYTES_MAX + 1;
    let cases = [
        (append(vec![entry(6, huge)]), DropReason::Oversize),
        (append((6..12).map(|index| entry(index, huge - 1)).collect()), DropReason::Oversize),
        (append(vec![entry(6, 1), entry(8, 1)]), DropReason::Inconsistent),
        (append(vec![entry(u64::MAX, 1)]), DropReason::Inconsistent),
    ];
    for (body, reason) in cases {
        let (session, number) = (u64::MAX, 1);
        let message = VoterMessage { from: leader, to: follower, session, number, term: 1, body };
        world.input(follower, Input::Message { from: node_of(leader), message });
        assert!(world.voter(follower).drop_counts().contains_key(&reason), "{reason:?}");
    }
    assert!(!world.voter(follower).has_failed());
}

#[test]
fn a_message_of_an_older_session_is_dropped() {
    let (mut world, leader, follower) = settled_world(3);
    let mut old = high_term_heartbeat(leader, follower);
    (old.session, old.term) = (0, 1);
    let before = world.voter(follower).drop_counts().get(&DropReason::Stale).copied().unwrap_or(0);
    world.input(follower, Input::Message { from: node_of(leader), message: old });
    assert_eq!(world.voter(follower).drop_counts()[&DropReason::Stale], before + 1);
}

#[test]
fn corrupt_snapshot_is_not_installed() {
    let mut world = World::with_voters(4, 3, NO_FAULTS);
    world.commit(40);
    world.faults.fetch_loss = 100;
    let new = world.add_learner();
    let before = world.installs;
    let leader = world.leader().unwrap();
    for _ in 0..3 {
        world.run_until("a snapshot on its way", |world| world.voter(new).snapshot_fetch.is_some());
        let (meta, data) = world.voter(leader).snapshot().unwrap();
        let (index, mut data) = (meta.index, data.to_vec());
        data[9] ^= 1;
        world.input(new, Input::SnapshotFetched { index, data });
    }
    world.run(2_000);
    assert_eq!(world.installs, before);
    assert_eq!(world.voter(new).applied_index(), LogIndex(0));
    assert!(world.voter(new).drop_counts()[&DropReason::Unrequested] > 0);
}

#[test]
fn raft_rs_panic_stops_only_that_voter() {
    let (mut world, leader, follower) = settled_world(5);
    let term = match world.voter(leader).role() {
        VoterRole::Leader { term } => term.0,
        role => panic!("{role:?}"),
    };
    // A voter whose disk was emptied receives commit indexes far beyond the end of its log.
    let body = MessageBody::Heartbeat { commit: 1_000_000 };
    let message =
        VoterMessage { from: leader, to: follower, session: u64::MAX, number: 1, term, body };
    world.input(follower, Input::Message { from: node_of(leader), message });
    assert!(world.hosts[&follower].failed.is_some());
    assert!(world.voter(follower).has_failed());
    // The voter has stopped, and the others go on.
    let handle = world.propose_at(follower);
    assert!(!world.rejected.contains_key(&handle));
    world.commit(3);
}

/// Voters accept messages from a learner, because it is about to become a voter.
#[test]
fn learner_cannot_crash_voters_with_an_impossible_term_or_commit_index() {
    for (term, commit) in [(u64::MAX, 0), (0, 1_000_000), (2, 1_000_000)] {
        let (mut world, ..) = settled_world(6);
        let voters = world.members().voters;
        let learner = world.add_learner();
        for to in voters.keys() {
            let body = MessageBody::Heartbeat { commit };
            let message = VoterMessage { term, body, ..high_term_heartbeat(learner, *to) };
            world.input(*to, Input::Message { from: node_of(learner), message });
        }
        world.run(10_000);
        let ended = voters.keys().filter(|it| world.voter(**it).has_failed()).count();
        assert_eq!(ended, 0, "term {term}, commit {commit}");
        world.commit(3);
    }
}

//! Golden files for the messages and stored records of voters.

use crate::consensus::disk_records::{
    VoterIdentity, write_entry, write_hard_state, write_snapshot,
};
use crate::consensus::entry::{EntryBody, LogEntry};
use crate::consensus::message::{LogPosition, MessageBody, SnapshotMeta, VoterMessage};
use crate::consensus::voter_set::{VoterChange, VoterSet};
use crate::trust::key::SecretKey;
use baton_base::codec;
use baton_base::id::{ChunkHash, LogIndex, NodeId, Term, VoterId};

/// Index of the enum variant in which a node wraps the messages of its voter.
const VOTER_VARIANT: u32 = 5;

fn node() -> NodeId {
    NodeId(SecretKey::from_seed([1; 32]).public())
}

fn members() -> VoterSet {
    VoterSet {
        voters: [(VoterId(1), node())].into(),
        learners: [(VoterId(9), node())].into(),
        ..VoterSet::default()
    }
}

fn entries() -> Vec<LogEntry> {
    let change = VoterChange::AddLearner { voter: VoterId(9), node: node() };
    let bodies = [EntryBody::Nothing, EntryBody::Command(vec![1, 2]), EntryBody::Change(change)];
    let entry = |(index, body)| LogEntry { term: 2, index: LogIndex(index), body };
    (300..).zip(bodies).map(entry).collect()
}

fn meta() -> SnapshotMeta {
    let (index, hash) = (LogIndex(300), ChunkHash([6; 32]));
    SnapshotMeta { index, term: Term(2), members: members(), hash, length: 70_000 }
}

#[test]
fn voter_messages_and_disk_records_match_the_golden_file() {
    let at = |index| LogPosition { index, term: 2 };
    let (last, commit) = (at(300), at(299));
    let (trial, transfer, granted) = (true, false, true);
    let bodies = [
        (
            "append",
            MessageBody::Append { previous_entry: at(299), commit: 298, entries: entries() },
        ),
        ("appended", MessageBody::Appended { index: 300, commit: 299 }),
        ("append-rejected", MessageBody::AppendRejected { index: 300, hint: at(7), commit: 299 }),
        (
            "request-vote",
            MessageBody::RequestVote { pre_vote: trial, transfer, last_entry: last, commit },
        ),
        ("vote", MessageBody::Vote { pre_vote: trial, granted, commit }),
        ("heartbeat", MessageBody::Heartbeat { commit: 299 }),
        ("heartbeat-reply", MessageBody::HeartbeatReply { commit: 299 }),
        ("snapshot", MessageBody::Snapshot(meta())),
        ("snapshot-lost", MessageBody::SnapshotLost),
        ("timeout-now", MessageBody::TimeoutNow),
    ];
    let mut values = Vec::new();
    for (name, body) in bodies {
        let (from, to) = (VoterId(1), VoterId(9));
        let message =
            (VOTER_VARIANT, VoterMessage { from, to, session: 4, number: 5, term: 3, body });
        let bytes = codec::encode(&message);
        assert_eq!(codec::decode(&bytes), Ok(message), "{name}");
        values.push((name, bytes));
    }
    let identity = VoterIdentity { voter: VoterId(9), node: node(), starts: 3 };
    let state = crate::consensus::raft_types::RaftHardState {
        term: 3,
        vote: 9,
        commit: 299,
        ..Default::default()
    };
    let mut records = vec![
        ("disk-identity", identity.to_write()),
        ("disk-hard-state", write_hard_state(&state)),
        ("disk-snapshot", write_snapshot(&meta(), &[1, 2, 3])),
    ];
    let names = ["disk-entry-nothing", "disk-entry-command", "disk-entry-change"];
    records.extend(names.into_iter().zip(entries().iter().map(write_entry)));
    for (name, (key, value)) in records {
        let mut bytes = codec::encode(&key);
        bytes.extend(value.iter().flat_map(|value| value.iter()));
        values.push((name, bytes));
    }
    crate::golden::assert_matches(
        "voters.txt",
        include_str!("../../../../golden/voters.txt"),
        &values,
    );
}

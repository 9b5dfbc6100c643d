//! Golden test of the values that a node stores on disk in addition to its log (see
//! `consensus/tests/golden.rs`).

use std::collections::BTreeMap;

use baton_base::codec;
use baton_base::disk::DiskKey;
use baton_base::id::{Incarnation, LogIndex, NodeId, PermitId, ReleaseId};
use baton_mesh::membership::NodeAddress;
use baton_mesh::trust::key::SecretKey;
use baton_rollout::permit::journal::{Journal, JournalStep};

fn address_book() -> BTreeMap<NodeId, Vec<NodeAddress>> {
    let node = NodeId(SecretKey::from_seed([1; 32]).public());
    [(node, vec!["10.0.0.1:4001".parse().unwrap(), "n2.example:4001".parse().unwrap()])].into()
}

#[test]
fn disk_encoding_matches_the_golden_file() {
    let group = "web".parse().unwrap();
    let begun = PermitId { granted_at: LogIndex(300), ordinal: 1 };
    let journal = |step| {
        codec::encode(&Journal { installed: Some(ReleaseId([7; 32])), step, ..Journal::default() })
    };
    let values = [
        ("key HardState", codec::encode(&DiskKey::HardState)),
        ("key Snapshot", codec::encode(&DiskKey::Snapshot)),
        ("key Entry", codec::encode(&DiskKey::Entry(LogIndex(300)))),
        ("key Voter", codec::encode(&DiskKey::Voter)),
        ("key Fleet", codec::encode(&DiskKey::ClusterState)),
        ("key Journal", codec::encode(&DiskKey::Journal(group))),
        ("key Incarnation", codec::encode(&DiskKey::Incarnation)),
        ("key AddressBook", codec::encode(&DiskKey::AddressBook)),
        ("key Maintenance", codec::encode(&DiskKey::Maintenance)),
        ("Maintenance", codec::encode(&Some(begun))),
        ("Journal", journal(JournalStep::Begun(begun))),
        ("Journal, asking", journal(JournalStep::Asked(begun, Incarnation(300)))),
        ("Journal, empty", codec::encode(&Journal::default())),
        ("Incarnation", codec::encode(&Incarnation(300))),
        ("address book", codec::encode(&address_book())),
    ];
    crate::golden::assert_matches("disk.txt", include_str!("../../golden/disk.txt"), &values);
}

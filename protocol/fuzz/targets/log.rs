//! Entries and snapshots of the log, as a voter sends them, and orders from outside the mesh.

#![no_main]

use baton_base::{codec};
use baton_mesh::consensus::{CommittedEntry};
use baton_rollout::fleet::{Fleet};
use baton_rollout::fleet::signed_command::{OutsideOrder, SignedCommand, Statement};
use baton_mesh::trust::takeover::{SignedTakeover};
use libfuzzer_sys::fuzz_target;

fuzz_target!(|data: &[u8]| {
    let mut fleet = codec::decode_large::<Fleet>(data).unwrap_or_default();
    let entry = CommittedEntry::Command(data.to_vec());
    // The decoder accepts any index, and no log has the last one.
    if fleet.applied().0 < u64::MAX {
        let _ = fleet.apply(fleet.applied().next(), &entry);
    }
    let _ = codec::decode::<CommittedEntry>(data);
    let _ = codec::decode::<Statement>(data);
    let _ = codec::decode::<OutsideOrder>(data);
    let _ = codec::decode::<SignedCommand>(data).map(|signed| signed.verify());
    if let (Ok(signed), Some((mesh, _))) = (codec::decode::<SignedTakeover>(data), fleet.mesh()) {
        let _ = signed.verify(mesh);
    }
});

//! Fuzzes the decoders for log entries and snapshots, as a voter sends them, and for operator
//! commands from outside the mesh.

#![no_main]

use baton_base::codec;
use baton_mesh::consensus::CommittedEntry;
use baton_mesh::trust::takeover::SignedTakeover;
use baton_rollout::log::signed_command::{CommandEnvelope, ExternallySignedCommand, SignedCommand};
use baton_rollout::state::ClusterState;
use libfuzzer_sys::fuzz_target;

fuzz_target!(|data: &[u8]| {
    let mut cluster = codec::decode_large::<ClusterState>(data).unwrap_or_default();
    let entry = CommittedEntry::Command(data.to_vec());
    // The decoder accepts any index, but no real log reaches `u64::MAX`.
    if cluster.applied().0 < u64::MAX {
        let _ = cluster.apply(cluster.applied().next(), &entry);
    }
    let _ = codec::decode::<CommittedEntry>(data);
    let _ = codec::decode::<CommandEnvelope>(data);
    let _ = codec::decode::<ExternallySignedCommand>(data);
    let _ = codec::decode::<SignedCommand>(data).map(|signed| signed.verify());
    if let (Ok(signed), Some((mesh, _))) = (codec::decode::<SignedTakeover>(data), cluster.mesh()) {
        let _ = signed.verify(mesh);
    }
});

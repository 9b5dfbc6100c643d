//! Scenarios with blocks of many small chunks, and with compression.

use core::time::Duration;

use super::super::*;
use super::network::{RATE, SwarmTestNetwork};
use super::object;
use crate::chunk::ChunkRef;

const CHUNK_COUNT: u32 = 10_000;

/// Returns a network for an object of 40 MB in small chunks, which compress to a quarter.
fn small_files(nodes: usize) -> SwarmTestNetwork {
    let mut network = SwarmTestNetwork::new(nodes, 0, Duration::from_millis(1), 1);
    let chunk = ChunkRef { len: 4000, ..ChunkRef::from_bytes(b"") };
    (network.chunks, network.compression_ratio) = (vec![chunk; CHUNK_COUNT as usize].into(), 4);
    network
}

fn all_except(is_missing: impl Fn(u32) -> bool) -> Bitmap {
    let mut chunks = Bitmap::full(CHUNK_COUNT);
    (0..CHUNK_COUNT).filter(|index| is_missing(*index)).for_each(|index| _ = chunks.remove(index));
    chunks
}

/// Seeds on node 0, and returns the seconds until all other nodes have the object.
fn distribute(network: &mut SwarmTestNetwork) -> f64 {
    let receivers = Vec::from_iter(1..network.nodes.len());
    network.seed(0);
    receivers.iter().for_each(|node| network.want(*node));
    assert!(network.run(120.0, |network| network.finished(&receivers)));
    network.last_finish_time(&receivers)
}

#[test]
fn small_files_spread_in_blocks_at_the_speed_of_their_compressed_size() {
    let mut network = small_files(11);
    let seconds = distribute(&mut network);
    assert!(seconds < 1.4 * 10e6 / RATE, "{seconds}");
    assert!(network.uploads < 10 * u64::from(CHUNK_COUNT) / 30, "{}", network.uploads);
    let progress = network.nodes[1].swarm.progress(object()).unwrap();
    assert!((30_000_000..32_000_000).contains(&progress.bytes_saved_receiving), "{progress:?}");
}

#[test]
fn receiver_gets_only_the_missing_chunks_of_each_block() {
    let mut network = small_files(3);
    network.seed(0);
    network.want_with(1, all_except(|index| index % 10 == 0), false);
    network.want_with(2, all_except(|index| index % 25 == 1), false);
    assert!(network.run(60.0, |network| network.finished(&[1, 2])));
    let received = [1, 2].map(|node| {
        let progress = network.nodes[node].swarm.progress(object()).unwrap();
        progress.bytes_received.values().sum::<u64>()
    });
    assert_eq!(received, [4_000_000, 1_600_000]);
    assert!(network.duplicates() < 200_000, "{}", network.duplicates());
}

#[test]
fn nodes_repair_each_other_although_none_has_a_whole_block() {
    let mut network = small_files(3);
    // Each node has only one of the first three chunks.
    for node in 0..3 {
        network.want_with(node, all_except(|index| index < 3 && index != node as u32), false);
    }
    assert!(network.run(30.0, |network| network.finished(&[0, 1, 2])));
}

#[test]
fn bandwidth_limits_count_bytes_on_the_wire() {
    let limit = Some("1 MB/s".parse().unwrap());
    for bandwidth in [
        Bandwidth { upload: limit, ..Bandwidth::default() },
        Bandwidth { download: limit, ..Bandwidth::default() },
    ] {
        let mut network = small_files(2);
        network.set_bandwidth(bandwidth);
        let seconds = distribute(&mut network);
        assert!((9.8..12.5).contains(&seconds), "{bandwidth:?}: {seconds}");
    }
}

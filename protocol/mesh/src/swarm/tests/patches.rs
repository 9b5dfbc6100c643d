//! Scenarios in which an update can travel as patches.

use core::time::Duration;

use super::super::*;
use super::network::{PATCH_RATIO, PeerBehavior, RATE, SwarmTestNetwork, chunks};
use super::object;
use baton_base::id::ReleaseId;

const BASE: ReleaseId = ReleaseId([6; 32]);
const LATENCY: Duration = Duration::from_micros(200);

fn add_base(network: &mut SwarmTestNetwork, node: usize) {
    let (object, have) = (ObjectId { release: BASE, ..object() }, Bitmap::full(1));
    let want = WantedObject { object, chunks: chunks(1, 1), have, is_origin: false, priority: 0 };
    network.input(node, Input::Want(want));
}

/// Seeds the object on node 0, while the nodes `with_base` have the base. Returns the copies of the
/// plain object that each node has sent.
fn update(network: &mut SwarmTestNetwork, with_base: impl Iterator<Item = usize>) -> Vec<f64> {
    let receivers = Vec::from_iter(1..network.nodes.len());
    with_base.for_each(|node| add_base(network, node));
    network.seed(0);
    network.input(0, Input::PatchBase { object: object(), base: BASE });
    receivers.iter().for_each(|node| network.want(*node));
    assert!(network.run(600.0, |network| network.finished(&receivers)));
    assert!(network.misbehaved.is_empty());
    network.nodes.iter().map(|node| node.sent as f64 / network.bytes() as f64).collect()
}

#[test]
fn seed_sends_one_copy_of_the_patches_and_one_enters_each_zone() {
    let mut network = SwarmTestNetwork::with_links(12, 400, LATENCY, 1, 2, |_, _| true);
    let (sent, patch) = (update(&mut network, 0..12), 1.0 / f64::from(PATCH_RATIO));
    assert!(sent[0] < 1.1 * patch && sent.iter().sum::<f64>() < 12.0 * patch, "{sent:?}");
    assert!(network.copies_between_zones() < 1.5 * patch, "{}", network.copies_between_zones());
}

#[test]
fn servers_without_an_intact_base_get_chunks_while_the_others_get_patches() {
    let mut network = SwarmTestNetwork::new(12, 400, LATENCY, 1);
    network.nodes[1].kind = PeerBehavior::DamagedBase;
    let sent = update(&mut network, 0..11);
    assert!((2.0..4.0).contains(&sent.iter().sum::<f64>()), "{sent:?}");
    assert!(network.last_finish_time(&[1, 11]) < 1.5 * network.bytes() as f64 / RATE);
}

#[test]
fn seed_stops_making_patches_once_a_probe_shows_a_fast_link() {
    let patched_share = |rate: f64, zones| {
        let mut network =
            SwarmTestNetwork::with_links(2, 2000, Duration::from_millis(5), 1, zones, |_, _| true);
        network.nodes.iter_mut().for_each(|node| (node.up, node.down) = (rate, rate));
        update(&mut network, 0..2);
        network.patches_made as f64 / network.uploads as f64
    };
    assert!(patched_share(RATE, 1) > 0.95);
    assert!(patched_share(1e9, 1) < 0.3);
    assert_eq!(patched_share(1e9, 2), 1.0, "bytes between zones are costly");
}

#[test]
fn late_server_gets_patches_from_nodes_that_have_not_seeded_the_object() {
    let mut network = SwarmTestNetwork::new(3, 400, LATENCY, 1);
    (0..3).for_each(|node| add_base(&mut network, node));
    for node in 0..2 {
        network.want_with(node, Bitmap::full(400), false);
        for base in [ReleaseId([9; 32]), BASE] {
            network.input(node, Input::PatchBase { object: object(), base });
        }
    }
    network.want(2);
    assert!(network.run(600.0, |network| network.finished(&[2])));
    let sent: u64 = network.nodes.iter().map(|node| node.sent).sum();
    assert!(sent < 2 * network.bytes() / u64::from(PATCH_RATIO), "{sent}");
}

#[test]
fn only_a_link_that_is_faster_than_the_compressor_gets_plain_bytes() {
    let copies = |rate: f64| {
        let mut network = SwarmTestNetwork::new(2, 2000, LATENCY, 1);
        network.compression_ratio = 4;
        network.nodes.iter_mut().for_each(|node| (node.up, node.down) = (rate, rate));
        update(&mut network, 0..0)[0]
    };
    let [slow, fast, faster] = [RATE, 1e8, 1e9].map(copies);
    assert!(slow < 0.26 && fast < 0.3 && faster > 0.9, "{slow} {fast} {faster}");
}

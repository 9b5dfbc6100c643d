//! End-to-end tests of the swarm in a simulated network: duration, bytes sent, and whether every
//! node finishes.

use core::time::Duration;

use super::super::*;
use super::network::{PeerBehavior, RATE, SwarmTestNetwork};
use baton_base::time::Instant;

const LATENCY: Duration = Duration::from_millis(1);

fn started(
    nodes: usize,
    count: usize,
    latency: Duration,
    seed: u64,
) -> (SwarmTestNetwork, Vec<usize>) {
    let mut network = SwarmTestNetwork::new(nodes, count, latency, seed);
    network.seed(0);
    let receivers: Vec<usize> = (1..nodes).collect();
    receivers.iter().for_each(|&node| network.want(node));
    (network, receivers)
}

/// Prints a report. Returns two ratios: the finish time of the last node to `bound`, and the bytes
/// that the origin sent to the object's size.
fn report(name: &str, network: &SwarmTestNetwork, receivers: &[usize], bound: f64) -> (f64, f64) {
    let (last, bytes) = (network.last_finish_time(receivers), network.bytes() as f64);
    let origin = network.nodes[0].sent as f64 / bytes;
    let spread: f64 = network.nodes.iter().map(|node| node.sent as f64).sum();
    let control: f64 = network.nodes.iter().map(|node| node.control_bytes as f64).sum();
    println!(
        "{name}: {last:.2} s, ratio {:.3}, origin {origin:.3} F, duplicates {:.3} %, control \
         {:.2} %, {} events",
        last / bound,
        100.0 * network.duplicates() as f64 / spread,
        100.0 * control / spread,
        network.events
    );
    (last / bound, origin)
}

#[test]
fn twenty_equal_receivers_finish_close_to_the_bound() {
    for (seed, latency) in [(1, 1), (2, 1), (3, 10), (4, 30)] {
        let (mut network, receivers) = started(21, 512, Duration::from_millis(latency), seed);
        assert!(network.run(100.0, |it| it.finished(&receivers)));
        let bound = network.lower_bound(&receivers);
        let name = format!("20 receivers, 512 chunks, {latency} ms");
        let (ratio, origin) = report(&name, &network, &receivers, bound);
        assert!(ratio <= 1.15, "{ratio}");
        assert!(origin <= 1.1, "{origin}");
    }
}

/// The first chunks from the origin arrive before its first message. They must still be
/// acknowledged.
#[test]
fn an_origin_sends_nothing_more_once_everybody_has_everything() {
    let mut network = SwarmTestNetwork::new(4, 64, LATENCY, 5);
    network.nodes[0].control_delay = Duration::from_millis(300);
    network.seed(0);
    network.run(5.0, |_| false); // nobody knows the object yet, so the origin's first messages are lost
    (1..4).for_each(|node| network.want(node));
    assert!(network.run(20.0, |it| it.finished(&[1, 2, 3])));
    let before = network.nodes[0].sent;
    network.run(120.0, |_| false);
    assert_eq!(network.nodes[0].sent - before, 0, "bytes that nobody lacks");
}

/// Creates an origin, and receivers that are missing only 40 chunks in the middle.
fn nearly_up_to_date(nodes: usize, receivers: &[usize], seed: u64) -> SwarmTestNetwork {
    let mut network = SwarmTestNetwork::new(nodes, 1_700, LATENCY, seed);
    network.seed(0);
    receivers.iter().for_each(|&node| network.want_with(node, missing_the_middle(), false));
    network
}

fn missing_the_middle() -> Bitmap {
    let mut have = Bitmap::full(1_700);
    (820..860).for_each(|index| assert!(have.remove(index)));
    have
}

/// Few events occur in such a transfer. Each must advance the first pass to the next missing chunk,
/// however many chunks lie between.
#[test]
fn small_change_in_a_large_release_arrives_without_delay() {
    let mut network = nearly_up_to_date(3, &[1, 2], 8);
    // 40 chunks of 64 KiB take less than half a second at these rates.
    assert!(network.run(2.0, |it| it.finished(&[1, 2])));
    assert!(network.nodes[0].sent < 50 * 131_072, "{}", network.nodes[0].sent);
}

/// Few nodes have the chunks at first. Nodes that join meanwhile must wait for a busy one of these
/// instead of all turning to the origin.
#[test]
fn early_joiners_wait_for_busy_peers_instead_of_the_origin() {
    for seed in 5..9 {
        let all: Vec<usize> = (1..21).collect();
        let mut network = nearly_up_to_date(21, &all[..1], seed);
        assert!(!network.run(0.2, |it| it.finished(&all[..1])));
        all[1..].iter().for_each(|&node| network.want_with(node, missing_the_middle(), false));
        assert!(network.run(2.0, |it| it.finished(&all)));
        let (sent, lacked) = (network.nodes[0].sent, 40 * 65_536);
        assert!(sent < lacked * 5 / 4, "{sent} of {lacked} that each lacked");
    }
}

/// Nodes join one after the other, once they know what they can reuse from the last release. The
/// origin is the first to respond to each of them, because it is idle.
#[test]
fn origin_that_responds_first_gets_no_requests_for_available_chunks() {
    let all: Vec<usize> = (1..21).collect();
    let mut network = nearly_up_to_date(21, &all[..1], 8);
    all.iter().for_each(|&node| network.nodes[node].control_delay = Duration::from_millis(40));
    for (position, &node) in all.iter().enumerate().skip(1) {
        assert!(!network.run(0.5 + 0.1 * position as f64, |_| false));
        network.want_with(node, missing_the_middle(), false);
    }
    assert!(network.run(5.0, |it| it.finished(&all)));
    let (sent, lacked) = (network.nodes[0].sent, 40 * 65_536);
    assert!(sent < lacked * 11 / 10, "{sent} of {lacked} that each lacked");
}

/// The only node that has the object must get requests soon, even if other neighbors do not know
/// the object.
#[test]
fn origin_gets_requests_although_other_neighbors_never_respond() {
    let mut network = nearly_up_to_date(5, &[1], 8);
    assert!(network.run(2.0, |it| it.finished(&[1])));
    network.kill(1);
    network.run(4.0, |_| false);
    network.want_with(2, missing_the_middle(), false);
    assert!(network.run(6.0, |it| it.finished(&[2])));
}

/// The new node is missing most of the object. The other nodes must not wait until it has caught
/// up.
#[test]
fn slow_new_node_does_not_delay_nearly_complete_nodes() {
    for (name, down, deaf) in [("slow", RATE / 200.0, 0), ("deaf", RATE, 1_000)] {
        let mut network = nearly_up_to_date(5, &[1, 2, 3], 8);
        network.nodes[4].down = down;
        network.nodes[4].deaf_until = Instant::from_micros(deaf * 1_000_000);
        network.want(4);
        // Chunks that were sent to the node before it was known to be slow wait 10 s for their ack.
        assert!(network.run(12.0, |it| it.finished(&[1, 2, 3])), "{name}");
    }
}

#[test]
fn origin_serves_requests_although_no_push_is_acknowledged() {
    let (mut network, receivers) = started(3, 40, LATENCY, 9);
    for node in &receivers {
        network.nodes[*node].deaf_until = Instant::from_micros(30_000_000);
    }
    assert!(network.run(120.0, |it| it.finished(&receivers)));
}

#[test]
fn slow_receiver_does_not_delay_the_others() {
    let (mut network, receivers) = started(21, 512, LATENCY, 5);
    (network.nodes[7].up, network.nodes[7].down) = (RATE / 10.0, RATE / 10.0);
    let others: Vec<usize> = receivers.iter().copied().filter(|&node| node != 7).collect();
    let bound = network.lower_bound(&others);
    assert!(network.run(400.0, |it| it.finished(&receivers)));
    let (ratio, _) = report("one at a tenth, the others", &network, &others, bound);
    assert!(ratio <= 1.3, "{ratio}");
    let (ratio, _) = report("one at a tenth, itself", &network, &[7], bound * 10.0);
    assert!(ratio <= 1.3, "{ratio}");
}

/// The origin hides its chunks until the last one is acknowledged.
#[test]
fn unacknowledged_last_chunk_soon_goes_to_another_receiver() {
    for nodes in [3, 5, 21] {
        let (mut network, receivers) = started(nodes, 256, LATENCY, 5);
        let bound = network.lower_bound(&receivers);
        assert!(!network.run(bound * 0.9, |_| false));
        network.nodes[1].deaf_until = Instant::from_micros(100_000_000);
        assert!(network.run(60.0, |it| it.finished(&receivers[1..])));
        let delay = network.last_finish_time(&receivers[1..]) - bound;
        println!("{nodes} nodes: {delay:.2} s");
        assert!(delay < 2.5, "{nodes} nodes: {delay} s");
    }
}

#[test]
fn the_survivors_finish_when_a_tenth_dies_midway() {
    let (mut network, receivers) = started(21, 512, LATENCY, 6);
    let bound = network.lower_bound(&receivers);
    assert!(!network.run(bound / 2.0, |_| false));
    network.kill(4);
    network.kill(13);
    let survivors: Vec<usize> =
        receivers.into_iter().filter(|node| ![4, 13].contains(node)).collect();
    assert!(network.run(60.0, |it| it.finished(&survivors)));
    let (ratio, origin) = report("two of 20 die midway", &network, &survivors, bound);
    assert!(ratio <= 1.45, "{ratio}: the death is noticed after a second, 0.19 of the bound");
    assert!(origin <= 1.25, "{origin}");
}

#[test]
fn all_finish_when_the_origin_dies_after_one_pass() {
    let (mut network, receivers) = started(21, 512, LATENCY, 7);
    assert!(network.run(60.0, |it| it.all_chunks_delivered()));
    network.kill(0);
    assert!(!network.finished(&receivers));
    let bound = network.lower_bound(&receivers);
    assert!(network.run(60.0, |it| it.finished(&receivers)));
    let (ratio, _) = report("the origin dies after one pass", &network, &receivers, bound);
    assert!(ratio <= 1.3, "{ratio}");
}

#[test]
fn a_late_joiner_gets_all_at_its_own_rate_and_hardly_from_the_origin() {
    let (mut network, receivers) = started(21, 512, LATENCY, 8);
    network.nodes[20].alive = false;
    let first: Vec<usize> = receivers.iter().copied().filter(|&node| node != 20).collect();
    let bound = network.lower_bound(&first);
    network.run(bound * 0.6, |_| false);
    let joined = network.now.as_micros() as f64 / 1e6;
    network.revive(20);
    network.want(20);
    assert!(network.run(60.0, |it| it.finished(&receivers)));
    report("a late joiner, the others", &network, &first, bound);
    let took = (network.last_finish_time(&[20]) - joined) / bound;
    println!("a late joiner, itself: {took:.3} of F/d");
    assert!(took <= 1.15, "{took}");
    assert!(network.last_finish_time(&first) / bound <= 1.25);
    let origin = network.nodes[0].sent as f64 / network.bytes() as f64;
    assert!(origin <= 1.15, "{origin}");
}

#[test]
fn liars_leeches_and_corrupters_stop_nobody() {
    for kind in [PeerBehavior::Liar, PeerBehavior::Leech, PeerBehavior::Corrupter] {
        let (mut network, receivers) = started(21, 512, LATENCY, 9);
        network.nodes[5].kind = kind;
        network.nodes[11].kind = kind;
        let honest: Vec<usize> =
            receivers.into_iter().filter(|node| ![5, 11].contains(node)).collect();
        let bound = network.lower_bound(&honest);
        let done = network.run(120.0, |it| it.finished(&honest));
        let (ratio, origin) = report(&format!("two of kind {kind:?}"), &network, &honest, bound);
        assert!(done && ratio <= 2.0, "{kind:?}: {ratio}");
        assert!(origin <= 2.0, "{kind:?}: {origin}");
        let blamed = network.misbehaved.iter().all(|(_, receivers)| [5, 11].contains(receivers));
        assert!(blamed, "an honest node was blamed");
        assert_eq!(kind == PeerBehavior::Corrupter, !network.misbehaved.is_empty());
    }
}

/// The origin had bad memory or a bad link for a while, and no other node has the release.
#[test]
fn only_source_is_retried_after_sending_corrupt_chunks() {
    let (mut network, receivers) = started(6, 40, LATENCY, 9);
    network.nodes[0].kind = PeerBehavior::Corrupter;
    assert!(!network.run(20.0, |it| it.finished(&receivers)));
    let sent = network.nodes[0].sent;
    network.nodes[0].kind = PeerBehavior::Honest;
    assert!(network.run(60.0, |it| it.finished(&receivers)));
    assert!(sent < 3 * network.bytes(), "{sent} bytes of rubbish");
}

#[test]
fn two_nodes_transfer_at_link_speed() {
    for (latency, limit) in [(1, 1.03), (50, 1.1)] {
        let (mut network, receivers) = started(2, 512, Duration::from_millis(latency), 10);
        let bound = network.lower_bound(&receivers);
        assert!(network.run(60.0, |it| it.finished(&receivers)));
        let name = format!("two nodes, {latency} ms");
        let (ratio, origin) = report(&name, &network, &receivers, bound);
        assert!(ratio <= limit, "{ratio}");
        assert!(origin <= 1.0, "{origin}");
    }
}

#[test]
fn one_chunk_goes_to_all() {
    let (mut network, receivers) = started(21, 1, LATENCY, 11);
    assert!(network.run(10.0, |it| it.finished(&receivers)));
    assert!(network.last_finish_time(&receivers) < 0.5, "{}", network.last_finish_time(&receivers));
}

#[test]
fn an_object_without_chunks_is_complete_at_once() {
    let mut network = SwarmTestNetwork::new(2, 0, LATENCY, 12);
    network.want(1);
    assert!(network.finished(&[1]));
}

#[test]
fn a_partition_heals() {
    let (mut network, receivers) = started(21, 512, LATENCY, 13);
    let bound = network.lower_bound(&receivers);
    network.run(bound / 2.0, |_| false);
    network.split(|node| usize::from(node > 10), false);
    network.run(bound * 3.0, |_| false);
    let near: Vec<usize> = (1..=10).collect();
    assert!(network.finished(&near), "the origin's side finishes alone");
    assert!(!network.finished(&receivers));
    network.split(|_| 0, true);
    assert!(network.run(60.0, |it| it.finished(&receivers)));
    let after = network.last_finish_time(&receivers) - bound * 3.0;
    println!("a partition heals: all have all {after:.2} s later");
    assert!(after < bound, "{after}");
}

#[test]
fn full_copy_spreads_by_requests_alone_without_an_origin() {
    let mut network = SwarmTestNetwork::new(21, 512, LATENCY, 14);
    let receivers: Vec<usize> = (1..21).collect();
    network.want_with(0, Bitmap::full(512), false);
    receivers.iter().for_each(|&node| network.want(node));
    let bound = network.lower_bound(&receivers);
    assert!(network.run(100.0, |it| it.finished(&receivers)));
    let (ratio, origin) = report("by asking alone", &network, &receivers, bound);
    assert!(ratio <= 1.8 && origin <= 1.8, "{ratio} {origin}");
}

#[test]
fn chunks_shared_with_the_last_release_are_not_transferred() {
    let mut network = SwarmTestNetwork::new(11, 512, LATENCY, 15);
    network.seed(0);
    let receivers: Vec<usize> = (1..11).collect();
    let mut have = Bitmap::empty(512);
    (0..512).filter(|index| index % 20 != 3).for_each(|index| _ = have.insert(index));
    receivers.iter().for_each(|&node| network.want_with(node, have.clone(), false));
    assert!(network.run(10.0, |it| it.finished(&receivers)));
    let changed: u64 =
        (0..512).filter(|index| index % 20 == 3).map(|i| u64::from(network.chunks[i].len)).sum();
    let sent: u64 = network.nodes.iter().map(|node| node.sent).sum();
    assert!(sent as f64 <= 10.0 * 1.1 * changed as f64, "{sent} for {changed}");
    assert!(network.nodes[0].sent as f64 <= 1.2 * changed as f64);
}

#[test]
fn large_mesh_sends_few_copies_between_zones() {
    let (nodes, zones) = (72, 3);
    let mut neighbors = baton_base::rng::Rng::new(1);
    let chosen: Vec<Vec<bool>> =
        (0..nodes).map(|_| (0..nodes).map(|_| neighbors.chance(1, 9)).collect()).collect();
    let linked = |a: usize, b: usize| {
        if a % zones == b % zones { !((a + b) / 3).is_multiple_of(3) } else { chosen[a][b] }
    };
    let mut network = SwarmTestNetwork::with_links(nodes, 96, LATENCY, 16, zones, linked);
    network.seed(0);
    let receivers: Vec<usize> = (1..nodes).collect();
    receivers.iter().for_each(|&node| network.want(node));
    let bound = network.lower_bound(&receivers);
    assert!(network.run(100.0, |it| it.finished(&receivers)));
    report("72 nodes in 3 zones, 96 chunks", &network, &receivers, bound);
    let copies = network.copies_between_zones();
    println!("72 nodes in 3 zones: {copies:.2} F between zones, of 71 F in all");
    assert!(copies <= 3.0, "{copies}");
    assert!(network.last_finish_time(&receivers) / bound <= 2.5);
}

/// Returns 20 receivers in two zones.
fn two_zones(count: usize, seed: u64) -> (SwarmTestNetwork, Vec<usize>) {
    (SwarmTestNetwork::with_links(21, count, LATENCY, seed, 2, |_, _| true), (1..21).collect())
}

#[test]
fn one_copy_crosses_between_two_zones_even_if_one_is_late() {
    for (seed, late) in [(1, 0.0), (2, 0.3), (3, 20.0)] {
        let (mut network, receivers) = two_zones(256, seed);
        network.seed(0);
        (2..21).step_by(2).for_each(|node| network.want(node));
        network.run(late, |_| false);
        (1..21).step_by(2).for_each(|node| network.want(node));
        assert!(network.run(100.0, |it| it.finished(&receivers)));
        let (ratio, _) = report("two zones", &network, &receivers, network.lower_bound(&receivers));
        assert!(late > 0.0 || ratio <= 1.3, "{ratio}");
        assert!(
            network.copies_between_zones() <= 1.5,
            "{late}: {}",
            network.copies_between_zones()
        );
    }
}

#[test]
fn a_zone_imports_an_old_release_about_once() {
    let (mut network, _) = two_zones(256, 4);
    (0..21).step_by(2).for_each(|node| network.want_with(node, Bitmap::full(256), false));
    let receivers: Vec<_> = (1..21).step_by(2).collect();
    receivers.iter().for_each(|&node| network.want(node));
    assert!(network.run(15.0, |it| it.finished(&receivers)));
    assert!(network.copies_between_zones() <= 1.5, "{}", network.copies_between_zones());
}

#[test]
fn each_bandwidth_limit_is_respected_and_fully_used() {
    let (none, limit) = (Bandwidth::default(), "10 Mbit/s".parse().ok());
    let limits = [
        Bandwidth { upload: limit, ..none },
        Bandwidth { download: limit, ..none },
        Bandwidth { between_zones: limit, ..none },
    ];
    for bandwidth in limits {
        let (mut network, receivers) = two_zones(256, 5);
        network.set_bandwidth(bandwidth);
        network.seed(0);
        receivers.iter().for_each(|&node| network.want(node));
        assert!(network.run(100.0, |it| it.finished(&receivers)));
        let at_limit = network.bytes() as f64 / 1.25e6;
        let (ratio, _) = report(&format!("{bandwidth:?}"), &network, &receivers, at_limit);
        assert!((0.95..1.5).contains(&ratio), "{bandwidth:?}: {ratio}");
    }
}

/// Simulates the workload `twenty` of the benchmark `distribution`. `docs/measurements.md` compares
/// the two results.
#[test]
fn twenty_receivers_with_25_mbit_get_64_mib() {
    let mut network = SwarmTestNetwork::new(21, 1_024, LATENCY, 1);
    let bound = network.bytes() as f64 / 3.125e6;
    // With traffic in both directions, TCP leaves 93.5 % of a link for data.
    network
        .nodes
        .iter_mut()
        .for_each(|node| (node.up, node.down) = (3.125e6 * 0.935, 3.125e6 * 0.935));
    let receivers: Vec<usize> = (1..21).collect();
    network.seed(0);
    receivers.iter().for_each(|&node| network.want(node));
    assert!(network.run(100.0, |it| it.finished(&receivers)));
    assert!(report("25 Mbit/s, 64 MiB", &network, &receivers, bound).0 <= 1.2);
}

#[test]
fn the_same_seed_gives_the_same_trace() {
    let trace = |seed| {
        let (mut network, receivers) = started(8, 64, LATENCY, seed);
        assert!(network.run(60.0, |it| it.finished(&receivers)));
        network.trace.finalize()
    };
    assert_eq!(trace(17), trace(17));
    assert_ne!(trace(17), trace(18));
}

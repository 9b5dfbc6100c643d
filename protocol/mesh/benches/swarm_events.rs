//! Compares the cost of one swarm event with many chunks and with few chunks, in the same run.
//!
//! Run it with `cargo bench -p baton-mesh`. With 16 times the chunks, code that scans all chunks at
//! each event is 16 times slower. Code that does not scan is only a little slower.

#![allow(clippy::disallowed_types, reason = "a benchmark reads the clock")]
#![allow(clippy::disallowed_methods, reason = "a benchmark reads the clock")]
#![allow(clippy::expect_used, reason = "a benchmark may end")]

use std::sync::Arc;
use std::time::Duration;

use baton_base::id::{ChunkHash, NodeId, ReleaseId};
use baton_base::machine::Machine as _;
use baton_base::time::Instant;
use baton_mesh::chunk::{ChunkRef, ChunkSet};
use baton_mesh::swarm::{
    AnnounceTiming, Bandwidth, Bitmap, Input, ObjectId, Output, ReleasePart, Swarm, SwarmConfig,
    SwarmMessage, TransferCommand, TransferEvent, TransferUnit, WantedObject,
};

const PEERS: u8 = 20;
const FEW_CHUNKS: u32 = 1_024;
const MANY_CHUNKS: u32 = 16 * FEW_CHUNKS;
const OBJECT: ObjectId = ObjectId { release: ReleaseId([9; 32]), part: ReleasePart::Content };

fn main() {
    for (name, origin) in [("a receiver", false), ("an origin with little that is new", true)] {
        let run = if origin { seed } else { receive };
        run(FEW_CHUNKS); // warms up
        let (few, many) = (run(FEW_CHUNKS), run(MANY_CHUNKS));
        let ratio = many.as_secs_f64() / few.as_secs_f64();
        println!(
            "{name}: {few:?} an event with {FEW_CHUNKS} chunks, {many:?} with {MANY_CHUNKS}: \
             {ratio:.1} x"
        );
    }
}

fn swarm(chunks: u32, have: Bitmap, origin: bool) -> Swarm {
    let zone: baton_base::id::ZoneName = "a".parse().expect("a name");
    let mut swarm = Swarm::new(SwarmConfig {
        zone: zone.clone(),
        seed: 1,
        announce_timing: AnnounceTiming::default(),
        bandwidth: Bandwidth::default(),
    });
    let hash = |n: u32| ChunkHash(*blake3::hash(&n.to_le_bytes()).as_bytes());
    let chunks: Arc<[_]> = (0..chunks).map(|n| ChunkRef { hash: hash(n), len: 65_537 }).collect();
    for peer in 1..=PEERS {
        let node = NodeId([peer; 32]);
        swarm.handle(Instant::ZERO, Input::PeerUp { node, zone: zone.clone() });
    }
    let want = WantedObject { object: OBJECT, chunks, have, is_origin: origin, priority: 0 };
    swarm.handle(Instant::ZERO, Input::Want(want));
    swarm
}

fn deliver(swarm: &mut Swarm, now: Instant, peer: u8, message: SwarmMessage) {
    swarm.handle(now, Input::Message { from: NodeId([peer; 32]), message });
}

fn deliver_interest(swarm: &mut Swarm, have: &Bitmap) {
    for peer in 1..=PEERS {
        let have = have.clone();
        let message = SwarmMessage::Interest {
            object: OBJECT,
            have,
            is_origin: false,
            wants_response: false,
            unit: TransferUnit::Block,
            refuses_patches: false,
        };
        deliver(swarm, Instant::ZERO, peer, message);
    }
}

/// Measures a receiver: twenty peers get the chunks one after the other, and this node requests the
/// chunks from them.
fn receive(chunks: u32) -> Duration {
    let mut swarm = swarm(chunks, Bitmap::empty(chunks), false);
    deliver_interest(&mut swarm, &Bitmap::empty(chunks));
    let started = std::time::Instant::now();
    let (mut now, mut events) = (Instant::ZERO, 0);
    for batch in 0..chunks / 64 {
        let indexes: Vec<u32> = (batch * 64..(batch + 1) * 64).collect();
        for peer in 1..=PEERS {
            events += 1;
            let indexes = indexes.clone();
            deliver(
                &mut swarm,
                now,
                peer,
                SwarmMessage::Have { object: OBJECT, indexes, owed: vec![] },
            );
        }
        now = now.after(Duration::from_millis(100));
        while let Some(output) = swarm.poll_output() {
            let Output::Send { to, message: SwarmMessage::Request { indexes, .. } } = output else {
                continue;
            };
            for index in indexes {
                events += 1;
                swarm.handle(
                    now,
                    Input::Transfer(TransferEvent::Verified {
                        patch_base: None,
                        object: OBJECT,
                        chunks: ChunkSet::single(index),
                        wire_bytes: 1,
                        from: to,
                    }),
                );
            }
        }
    }
    started.elapsed() / events
}

/// Measures an origin: twenty peers are missing the last 64 chunks, and announce each chunk that
/// they receive.
fn seed(chunks: u32) -> Duration {
    let mut swarm = swarm(chunks, Bitmap::full(chunks), true);
    let mut have = Bitmap::full(chunks);
    (chunks - 64..chunks).for_each(|index| assert!(have.remove(index), "it was there"));
    deliver_interest(&mut swarm, &have);
    let started = std::time::Instant::now();
    let (mut now, mut events) = (Instant::ZERO, 0);
    while let Some(output) = swarm.poll_output() {
        let Output::Transfer(TransferCommand::Upload { to, object, chunks, .. }) = output else {
            continue;
        };
        let index = chunks.first();
        now = now.after(Duration::from_millis(5));
        events += 1;
        swarm.handle(
            now,
            Input::Transfer(TransferEvent::Uploaded {
                to,
                object,
                chunks: ChunkSet::single(index),
                wire_bytes: 1,
            }),
        );
        for peer in 1..=PEERS {
            events += 1;
            let message = SwarmMessage::Have { object, indexes: vec![index], owed: vec![] };
            deliver(&mut swarm, now, peer, message);
        }
    }
    started.elapsed() / events
}

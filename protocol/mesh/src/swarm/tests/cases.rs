//! Unit tests of a single swarm: hostile messages, limits, and priorities.

use crate::chunk::{ChunkRef, ChunkSet};
use crate::membership::FULL_MESH_MAX;
use std::collections::BTreeSet;

use super::super::*;
use super::network::{chunks, id};
use super::object;
use baton_base::codec;
use baton_base::id::ChunkHash;
use baton_base::machine::Machine;
use baton_base::time::Instant;

fn swarm() -> Swarm {
    Swarm::new(SwarmConfig {
        zone: "a".parse().unwrap(),
        seed: 1,
        announce_timing: AnnounceTiming::default(),
        bandwidth: Bandwidth::default(),
    })
}

fn connect(swarm: &mut Swarm, node: usize) {
    swarm.handle(Instant::ZERO, Input::PeerUp { node: id(node), zone: "a".parse().unwrap() });
}

fn want(swarm: &mut Swarm, have: Bitmap) {
    // Each chunk is a block.
    let chunks =
        vec![ChunkRef { hash: ChunkHash([0; 32]), len: 100_000 }; have.len() as usize].into();
    let want = WantedObject { object: object(), chunks, have, is_origin: false, priority: 0 };
    swarm.handle(Instant::ZERO, Input::Want(want));
}

fn interest(swarm: &mut Swarm, node: usize, have: Bitmap) {
    deliver(
        swarm,
        node,
        SwarmMessage::Interest {
            object: object(),
            have,
            is_origin: false,
            wants_response: false,
            unit: TransferUnit::Block,
            refuses_patches: false,
        },
    );
}

fn deliver(swarm: &mut Swarm, node: usize, message: SwarmMessage) {
    swarm.handle(Instant::ZERO, Input::Message { from: id(node), message });
}

fn outputs(swarm: &mut Swarm) -> Vec<Output> {
    core::iter::from_fn(|| swarm.poll_output()).collect()
}

fn misbehaviors(swarm: &mut Swarm) -> Vec<Misbehavior> {
    let reason = |output| match output {
        Output::Misbehaved { reason, .. } => Some(reason),
        _ => None,
    };
    outputs(swarm).into_iter().filter_map(reason).collect()
}

#[test]
fn interest_ignored_for_an_unknown_object_is_requested_again_later() {
    let mut swarm = swarm();
    connect(&mut swarm, 1);
    interest(&mut swarm, 1, Bitmap::full(3));
    assert_eq!(outputs(&mut swarm), vec![], "an unknown object is ignored");
    want(&mut swarm, Bitmap::empty(3));
    let asked = outputs(&mut swarm);
    let requests_response = |output: &Output| {
        matches!(
            output,
            Output::Send { message: SwarmMessage::Interest { wants_response: true, .. }, .. }
        )
    };
    assert!(asked.iter().any(requests_response), "{asked:?}");
}

#[test]
fn chunk_that_overtakes_the_first_message_is_still_acknowledged() {
    let mut swarm = swarm();
    connect(&mut swarm, 1);
    want(&mut swarm, Bitmap::empty(3));
    let chunk = Input::Transfer(TransferEvent::Verified {
        patch_base: None,
        object: object(),
        chunks: ChunkSet::single(2),
        wire_bytes: 1,
        from: id(1),
    });
    swarm.handle(Instant::ZERO, chunk);
    outputs(&mut swarm);
    interest(&mut swarm, 1, Bitmap::empty(3));
    let acknowledges = |output: &Output| match output {
        Output::Send { to, message: SwarmMessage::Interest { have, .. } } => {
            *to == id(1) && have.contains(2)
        }
        _ => false,
    };
    let sent = outputs(&mut swarm);
    assert!(sent.iter().any(acknowledges), "{sent:?}");
    interest(&mut swarm, 1, Bitmap::empty(3));
    assert!(!outputs(&mut swarm).iter().any(acknowledges), "once is enough");
}

#[test]
fn leaving_an_object_frees_its_credit_for_other_objects() {
    let mut swarm = swarm();
    connect(&mut swarm, 1);
    deliver(&mut swarm, 1, SwarmMessage::Credit { bytes: 1 });
    for part in [ReleasePart::Manifest, ReleasePart::Content] {
        let object = ObjectId { part, ..object() };
        let want = WantedObject {
            object,
            chunks: chunks(3, 1),
            have: Bitmap::full(3),
            is_origin: true,
            priority: 0,
        };
        swarm.handle(Instant::ZERO, Input::Want(want));
        deliver(
            &mut swarm,
            1,
            SwarmMessage::Interest {
                object,
                have: Bitmap::empty(3),
                is_origin: false,
                wants_response: false,
                unit: TransferUnit::Block,
                refuses_patches: false,
            },
        );
        let is_upload =
            |output: &Output| matches!(output, Output::Transfer(TransferCommand::Upload { .. }));
        assert!(outputs(&mut swarm).iter().any(is_upload), "{part:?}");
        deliver(&mut swarm, 1, SwarmMessage::Leave { object });
    }
}

#[test]
fn out_of_range_indexes_are_reported() {
    let mut swarm = swarm();
    connect(&mut swarm, 1);
    want(&mut swarm, Bitmap::full(3));
    interest(&mut swarm, 1, Bitmap::empty(3));
    let (object, indexes) = (object(), vec![3]);
    outputs(&mut swarm);
    deliver(&mut swarm, 1, SwarmMessage::Have { object, indexes: indexes.clone(), owed: vec![] });
    deliver(&mut swarm, 1, SwarmMessage::Have { object, indexes: vec![], owed: indexes.clone() });
    deliver(&mut swarm, 1, SwarmMessage::Request { object, indexes: indexes.clone() });
    interest(&mut swarm, 1, Bitmap::full(4));
    deliver(&mut swarm, 1, SwarmMessage::Cancel { object, indexes: indexes.clone() });
    deliver(&mut swarm, 1, SwarmMessage::Refuse { object, indexes });
    assert_eq!(misbehaviors(&mut swarm), vec![Misbehavior::OutOfRange; 4]);
}

#[test]
fn peer_with_too_many_requests_is_reported_and_served_no_faster() {
    let mut swarm = swarm();
    connect(&mut swarm, 1);
    want(&mut swarm, Bitmap::full(2_000));
    interest(&mut swarm, 1, Bitmap::empty(2_000));
    outputs(&mut swarm);
    let request = SwarmMessage::Request { object: object(), indexes: (0..2_000).collect() };
    deliver(&mut swarm, 1, request);
    let all = outputs(&mut swarm);
    let uploads = all
        .iter()
        .filter(|output| matches!(output, Output::Transfer(TransferCommand::Upload { .. })))
        .count();
    assert!((1..=12).contains(&uploads), "{uploads}");
    let reason = Misbehavior::TooManyRequests;
    assert!(all.contains(&Output::Misbehaved { node: id(1), reason }));
}

#[test]
fn large_mesh_serves_the_neighbor_with_the_fewest_chunks_first() {
    let mut swarm = swarm();
    swarm.handle(Instant::ZERO, Input::MeshSize { nodes: FULL_MESH_MAX + 1 });
    want(&mut swarm, Bitmap::full(10));
    for (node, has) in [(1, 5), (2, 6), (3, 7), (4, 1)] {
        let mut have = Bitmap::empty(10);
        (0..has).for_each(|index| assert!(have.insert(index)));
        connect(&mut swarm, node);
        interest(&mut swarm, node, have);
    }
    outputs(&mut swarm);
    let mut served = Vec::new();
    let mut note = |swarm: &mut Swarm| {
        served.extend(outputs(swarm).into_iter().filter_map(|output| match output {
            Output::Transfer(TransferCommand::Upload { to, .. }) => Some(to),
            _ => None,
        }));
    };
    for node in 1..=4 {
        deliver(&mut swarm, node, SwarmMessage::Request { object: object(), indexes: vec![9] });
        note(&mut swarm);
    }
    let done = Input::Transfer(TransferEvent::Uploaded {
        to: id(1),
        object: object(),
        chunks: ChunkSet::single(9),
        wire_bytes: 1,
    });
    swarm.handle(Instant::ZERO, done);
    note(&mut swarm);
    assert_eq!(served, [1, 2, 4].map(id), "two at first, and 3 waits longer than 4");
}

#[test]
fn flood_is_dropped_and_reported_once() {
    let mut swarm = swarm();
    connect(&mut swarm, 1);
    want(&mut swarm, Bitmap::full(1_000));
    interest(&mut swarm, 1, Bitmap::empty(1_000));
    for _ in 0..1_000 {
        let indexes = (0..1_000).collect();
        deliver(&mut swarm, 1, SwarmMessage::Cancel { object: object(), indexes });
    }
    assert_eq!(misbehaviors(&mut swarm), vec![Misbehavior::Flood]);
}

#[test]
fn messages_from_a_non_neighbor_are_ignored() {
    let mut swarm = swarm();
    want(&mut swarm, Bitmap::full(3));
    interest(&mut swarm, 1, Bitmap::empty(3));
    deliver(&mut swarm, 1, SwarmMessage::Request { object: object(), indexes: vec![0] });
    assert_eq!(outputs(&mut swarm), vec![Output::Complete { object: object() }]);
}

#[test]
fn corrupt_chunk_is_requested_from_another_neighbor() {
    let mut swarm = swarm();
    connect(&mut swarm, 1);
    want(&mut swarm, Bitmap::empty(1));
    interest(&mut swarm, 1, Bitmap::full(1));
    outputs(&mut swarm);
    let now = Instant::from_micros(1_000);
    swarm.handle(
        now,
        Input::Transfer(TransferEvent::Corrupt {
            object: object(),
            chunks: ChunkSet::single(0),
            from: id(1),
        }),
    );
    let asked = |swarm: &mut Swarm| {
        let all = outputs(swarm).into_iter();
        all.filter_map(|output| match output {
            Output::Send { to, message: SwarmMessage::Request { .. } } => Some(to),
            _ => None,
        })
        .collect::<Vec<_>>()
    };
    assert_eq!(asked(&mut swarm), vec![]);
    interest(&mut swarm, 1, Bitmap::full(1));
    assert_eq!(asked(&mut swarm), vec![], "a new claim does not make it honest");
    deliver(&mut swarm, 1, SwarmMessage::Leave { object: object() });
    interest(&mut swarm, 1, Bitmap::full(1));
    swarm.handle(Instant::ZERO, Input::PeerDown { node: id(1) });
    connect(&mut swarm, 1);
    interest(&mut swarm, 1, Bitmap::full(1));
    assert_eq!(asked(&mut swarm), vec![], "nor does coming back");
    connect(&mut swarm, 2);
    interest(&mut swarm, 2, Bitmap::full(1));
    assert_eq!(asked(&mut swarm), vec![id(2)]);
}

/// The release manager removes and re-adds an object when nothing has arrived.
#[test]
fn penalty_survives_removing_and_re_adding_the_object() {
    let mut swarm = swarm();
    connect(&mut swarm, 1);
    want(&mut swarm, Bitmap::empty(1));
    interest(&mut swarm, 1, Bitmap::full(1));
    swarm.handle(
        Instant::ZERO,
        Input::Transfer(TransferEvent::Corrupt {
            object: object(),
            chunks: ChunkSet::single(0),
            from: id(1),
        }),
    );
    swarm.handle(Instant::ZERO, Input::Forget { object: object() });
    want(&mut swarm, Bitmap::empty(1));
    outputs(&mut swarm);
    interest(&mut swarm, 1, Bitmap::full(1));
    let requests = |output: &Output| {
        matches!(output, Output::Send { message: SwarmMessage::Request { .. }, .. })
    };
    swarm.handle(Instant::from_micros(29_999_999), Input::Timeout);
    assert!(!outputs(&mut swarm).iter().any(requests));
    swarm.handle(Instant::from_micros(30_000_000), Input::Timeout);
    assert!(outputs(&mut swarm).iter().any(requests), "and then it is");
}

#[test]
fn corrupt_chunk_cancels_the_other_requests_to_its_sender() {
    let mut swarm = swarm();
    connect(&mut swarm, 1);
    want(&mut swarm, Bitmap::empty(3));
    interest(&mut swarm, 1, Bitmap::full(3));
    let asked = |output| match output {
        Output::Send { message: SwarmMessage::Request { indexes, .. }, .. } => Some(indexes),
        _ => None,
    };
    let asked: Vec<u32> = outputs(&mut swarm).into_iter().filter_map(asked).flatten().collect();
    assert!(asked.len() > 1, "{asked:?}");
    swarm.handle(
        Instant::ZERO,
        Input::Transfer(TransferEvent::Corrupt {
            object: object(),
            chunks: ChunkSet::single(asked[0]),
            from: id(1),
        }),
    );
    let canceled = |output| match output {
        Output::Send { message: SwarmMessage::Cancel { indexes, .. }, .. } => Some(indexes),
        _ => None,
    };
    let canceled = outputs(&mut swarm).into_iter().filter_map(canceled).flatten();
    assert_eq!(canceled.collect::<BTreeSet<_>>(), asked.into_iter().collect());
}

/// The neighbor may have ignored the credit that it was sent before.
#[test]
fn large_mesh_resends_the_credit_with_an_interest_response() {
    let mut swarm = swarm();
    swarm.handle(Instant::ZERO, Input::MeshSize { nodes: FULL_MESH_MAX + 1 });
    connect(&mut swarm, 1);
    want(&mut swarm, Bitmap::empty(4));
    outputs(&mut swarm);
    let (object, have) = (object(), Bitmap::empty(4));
    deliver(
        &mut swarm,
        1,
        SwarmMessage::Interest {
            object,
            have,
            is_origin: false,
            wants_response: true,
            unit: TransferUnit::Block,
            refuses_patches: false,
        },
    );
    let credit = |output: &Output| {
        matches!(output, Output::Send { message: SwarmMessage::Credit { bytes: 1.. }, .. })
    };
    assert!(outputs(&mut swarm).iter().any(credit));
}

#[test]
fn neighbor_that_changes_zone_keeps_its_pending_requests() {
    let mut swarm = swarm();
    connect(&mut swarm, 1);
    want(&mut swarm, Bitmap::empty(3));
    interest(&mut swarm, 1, Bitmap::full(3));
    outputs(&mut swarm);
    let zone = "b".parse().unwrap();
    swarm.handle(Instant::ZERO, Input::PeerUp { node: id(1), zone });
    let is_reset = |output: &Output| {
        let Output::Send { message, .. } = output else { return true };
        matches!(message, SwarmMessage::Interest { .. } | SwarmMessage::Cancel { .. })
    };
    assert!(!outputs(&mut swarm).iter().any(is_reset));
    for index in 0..3 {
        swarm.handle(
            Instant::ZERO,
            Input::Transfer(TransferEvent::Corrupt {
                object: object(),
                chunks: ChunkSet::single(index),
                from: id(1),
            }),
        );
    }
    let canceled = |output: &Output| {
        matches!(output, Output::Send { message: SwarmMessage::Cancel { .. }, .. })
    };
    assert!(outputs(&mut swarm).iter().any(canceled));
}

#[test]
fn a_higher_priority_goes_first() {
    let mut swarm = swarm();
    connect(&mut swarm, 1);
    let urgent = ObjectId { part: ReleasePart::Manifest, ..object() };
    for (object, priority) in [(object(), 1), (urgent, 9)] {
        let (chunks, have) = (chunks(4, 1), Bitmap::full(4));
        let want = WantedObject { object, chunks, have, is_origin: false, priority };
        swarm.handle(Instant::ZERO, Input::Want(want));
    }
    assert_eq!(swarm.objects(), [urgent, object()]);
}

#[test]
fn idle_swarms_sleep() {
    let mut swarm = swarm();
    connect(&mut swarm, 1);
    want(&mut swarm, Bitmap::full(4));
    interest(&mut swarm, 1, Bitmap::full(4));
    assert_eq!(swarm.poll_timeout(), None);
}

#[test]
fn messages_round_trip() {
    let message = SwarmMessage::Have { object: object(), indexes: vec![1, 70_000], owed: vec![3] };
    assert_eq!(codec::decode::<SwarmMessage>(&codec::encode(&message)), Ok(message));
}

#[test]
fn the_release_of_a_rollback_goes_first() {
    let old = ObjectId { release: baton_base::id::ReleaseId([9; 32]), ..object() };
    let mut swarm = swarm();
    connect(&mut swarm, 1);
    want(&mut swarm, Bitmap::empty(500));
    let want = WantedObject {
        object: old,
        chunks: chunks(2, 1),
        have: Bitmap::empty(2),
        is_origin: false,
        priority: 0,
    };
    swarm.handle(Instant::ZERO, Input::Want(want));
    swarm.handle(Instant::ZERO, Input::Urgent([old.release].into()));
    let have = Bitmap::full(2);
    deliver(
        &mut swarm,
        1,
        SwarmMessage::Interest {
            object: old,
            have,
            is_origin: false,
            wants_response: false,
            unit: TransferUnit::Block,
            refuses_patches: false,
        },
    );
    interest(&mut swarm, 1, Bitmap::full(500));
    let requested = |swarm: &mut Swarm| -> BTreeSet<_> {
        let object = |output| match output {
            Output::Send { message: SwarmMessage::Request { object, .. }, .. } => Some(object),
            _ => None,
        };
        outputs(swarm).into_iter().filter_map(object).collect()
    };
    assert_eq!(requested(&mut swarm), [old].into());
    for index in 0..2 {
        let chunk = TransferEvent::Verified {
            patch_base: None,
            object: old,
            chunks: ChunkSet::single(index),
            wire_bytes: 1,
            from: id(1),
        };
        swarm.handle(Instant::ZERO, Input::Transfer(chunk));
    }
    assert_eq!(requested(&mut swarm), [object()].into());
}

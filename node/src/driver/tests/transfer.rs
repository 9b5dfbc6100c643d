//! Tests of an update between two real stores, with real swarms and frames, and no network.

use std::collections::{BTreeMap, VecDeque};
use std::os::unix::fs::FileExt as _;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use baton_base::id::{NodeId, ReleaseId, Sequence};
use baton_base::machine::Machine as _;
use baton_base::rng::Rng;
use baton_base::time::{Instant, earliest};
use baton_host::store::{PackRequest, PackedRelease, Store};
use baton_mesh::chunk::ChunkRef;
use baton_mesh::compression::Encoding;
use baton_mesh::swarm::{
    Bitmap, Input, ObjectId, Output, ReleasePart, Swarm, SwarmConfig, TransferCommand,
    TransferEvent, WantedObject,
};
use baton_net::{BulkEvent, BulkFrame};
use baton_release::header::SourceKind;
use tempfile::TempDir;
use tokio::sync::Semaphore;

use crate::driver::frames::FrameBuilder;
use crate::driver::payload_cache::PayloadCache;
use crate::driver::receiving::DecodedFrame;
use crate::driver::storage::StoreResult;

type Tree = BTreeMap<String, Vec<u8>>;

const SEED: usize = 0;
const RECEIVER: usize = 1;
const PARTS: [ReleasePart; 2] = [ReleasePart::Manifest, ReleasePart::Content];

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Fault {
    None,
    NoBase,
    DamagedBase,
    /// The receiver has announced the base, and has deleted it since.
    DeletedBase,
    /// The seed's own base is damaged.
    DamagedBaseOnSeed,
    CorruptPatches,
    /// Some patches never arrive.
    LostPatches,
    /// The seed starts again after its first patch, and then is no origin any more.
    SeedRestarts,
}

struct TestNode {
    store: Arc<Store>,
    swarm: Swarm,
    frames: FrameBuilder,
    payloads: Arc<PayloadCache>,
    _data: TempDir,
}

struct Update {
    nodes: [TestNode; 2],
    release: PackedRelease,
    fault: Fault,
    rng: Rng,
    now: Instant,
    inputs: VecDeque<(usize, Input)>,
    wire_bytes: usize,
    patch_count: usize,
}

fn id(node: usize) -> NodeId {
    NodeId([node as u8; 32])
}

fn noise(rng: &mut Rng, len: u64) -> Vec<u8> {
    let mut bytes = Vec::from_iter((0..len.div_ceil(8)).flat_map(|_| rng.next_u64().to_le_bytes()));
    bytes.truncate(len as usize);
    bytes
}

fn new_swarm() -> Swarm {
    let (zone, (announce_timing, bandwidth)) = ("a".parse().unwrap(), Default::default());
    Swarm::new(SwarmConfig { zone, seed: 1, announce_timing, bandwidth })
}

impl TestNode {
    fn new() -> Self {
        let (data, payloads) = (tempfile::tempdir().unwrap(), Arc::<PayloadCache>::default());
        let store = Arc::new(Store::open(data.path()).unwrap());
        let frames = FrameBuilder::new(Arc::clone(&store), Arc::clone(&payloads));
        Self { store, swarm: new_swarm(), frames, payloads, _data: data }
    }

    fn pack(&self, service: &str, tree: &Tree, sequence: u64) -> PackedRelease {
        let source = tempfile::tempdir().unwrap();
        tree.iter()
            .for_each(|(name, bytes)| std::fs::write(source.path().join(name), bytes).unwrap());
        let request = PackRequest {
            source: source.path().to_owned(),
            service: Some(service.parse().unwrap()),
            version: format!("v{sequence}").parse().unwrap(),
            sequence: Sequence(sequence),
            expires: None,
            origin: None,
            build: None,
            excluded_paths: Vec::new(),
            source_kind: SourceKind::Project,
            known_releases: Vec::new(),
        };
        self.store.pack(&request, &|_| {}).unwrap()
    }

    /// Returns the input that adds an object with these chunks, or with all.
    fn want(&self, object: ObjectId, have: Option<Bitmap>, is_origin: bool) -> Input {
        let chunks: Arc<[ChunkRef]> =
            self.store.with_chunk_list(object, |list| list.into()).unwrap();
        let have = have.unwrap_or_else(|| Bitmap::full(chunks.len() as u32));
        Input::Want(WantedObject { object, chunks, have, is_origin, priority: 0 })
    }

    /// Changes a byte in each file of a release that no other release shares.
    fn damage(&self, release: ReleaseId) {
        for file in self.store.tree(release).unwrap().read_dir().unwrap().map(Result::unwrap) {
            let metadata = file.metadata().unwrap();
            if metadata.len() > 0 && std::os::unix::fs::MetadataExt::nlink(&metadata) == 1 {
                let file = std::fs::File::options().write(true).open(file.path()).unwrap();
                file.write_all_at(b"damaged", metadata.len().saturating_sub(7) / 2).unwrap();
            }
        }
    }
}

impl Update {
    /// Seeds `new` where `old` is the base, and runs until the receiver has staged it.
    fn run(old: &Tree, new: &Tree, fault: Fault, rng: Rng) -> Self {
        let nodes = [TestNode::new(), TestNode::new()];
        let (base, release) = (nodes[SEED].pack("web", old, 1).id, nodes[SEED].pack("web", new, 2));
        let mut update = Self {
            nodes,
            release,
            fault,
            rng,
            now: Instant::ZERO,
            inputs: VecDeque::new(),
            wire_bytes: 0,
            patch_count: 0,
        };
        update.prepare(old, base);
        while !update.nodes[RECEIVER].store.is_staged(update.release.id) {
            assert!(
                update.now < Instant::ZERO.after(Duration::from_secs(3600)),
                "{fault:?}: the transfer stalls"
            );
            update.step();
        }
        let received = update.nodes[RECEIVER].store.tree(update.release.id).unwrap();
        assert!(read_tree(&received) == *new, "{fault:?}: the receiver has other files");
        update
    }

    fn prepare(&mut self, old: &Tree, base: ReleaseId) {
        let [seed, receiver] = &self.nodes;
        for part in PARTS {
            let (old_object, object) =
                (ObjectId { release: base, part }, ObjectId { release: self.release.id, part });
            let inputs = [
                seed.want(old_object, None, false),
                seed.want(object, None, true),
                Input::PatchBase { object, base },
            ];
            self.inputs.extend(inputs.map(|input| (SEED, input)));
            self.inputs.extend(
                (self.fault != Fault::NoBase)
                    .then(|| (RECEIVER, seed.want(old_object, None, false))),
            );
        }
        if !matches!(self.fault, Fault::NoBase | Fault::DeletedBase) {
            assert_eq!(receiver.pack("web", old, 1).id, base);
        }
        match self.fault {
            Fault::DamagedBase => receiver.damage(base),
            Fault::DamagedBaseOnSeed => seed.damage(base),
            _ => {}
        }
        receiver.store.begin(&self.release.signed).unwrap();
        let manifest = ObjectId { release: self.release.id, part: ReleasePart::Manifest };
        let nothing = Bitmap::empty(self.release.header.manifest_pieces.len() as u32);
        self.inputs.push_back((RECEIVER, receiver.want(manifest, Some(nothing), false)));
        self.connect();
    }

    fn connect(&mut self) {
        let peer_up =
            |node: usize| (node, Input::PeerUp { node: id(1 - node), zone: "a".parse().unwrap() });
        self.inputs.extend([SEED, RECEIVER].map(peer_up));
    }

    fn step(&mut self) {
        let Some((node, input)) = self.inputs.pop_front() else {
            let wake_at = earliest(
                self.nodes[SEED].swarm.poll_timeout(),
                self.nodes[RECEIVER].swarm.poll_timeout(),
            );
            self.now = self.now.max(wake_at.expect("an incomplete object has a timer"));
            return self.inputs.extend([SEED, RECEIVER].map(|node| (node, Input::Timeout)));
        };
        // Enough time passes that the link counts as slow.
        self.now = self.now.after(Duration::from_millis(5));
        self.nodes[node].swarm.handle(self.now, input);
        while let Some(output) = self.nodes[node].swarm.poll_output() {
            match output {
                Output::Send { message, .. } => {
                    self.inputs.push_back((1 - node, Input::Message { from: id(node), message }))
                }
                Output::Transfer(TransferCommand::Upload { to, object, chunks, policy }) => {
                    let frame = self.nodes[node]
                        .frames
                        .build(object, chunks, policy, baton_mesh::compression::Effort::Quick)
                        .unwrap();
                    let uploaded = TransferEvent::Uploaded {
                        to,
                        object,
                        chunks,
                        wire_bytes: frame.wire_bytes(),
                    };
                    self.inputs.push_back((node, Input::Transfer(uploaded)));
                    self.deliver(frame);
                }
                Output::Complete { object }
                    if node == RECEIVER && object.release == self.release.id =>
                {
                    self.complete(object)
                }
                Output::Misbehaved { .. } => {
                    assert_eq!(self.fault, Fault::CorruptPatches, "an honest sender is blamed")
                }
                _ => {}
            }
        }
    }

    fn complete(&mut self, object: ObjectId) {
        let receiver = &self.nodes[RECEIVER];
        if object.part == ReleasePart::Content {
            return receiver.store.seal(object.release).unwrap();
        }
        let present = receiver.store.prepare(object.release).unwrap().present;
        self.inputs.push_back((
            RECEIVER,
            receiver.want(ObjectId { part: ReleasePart::Content, ..object }, Some(present), false),
        ));
    }

    fn deliver(&mut self, mut frame: BulkFrame) {
        self.wire_bytes += frame.payload.len();
        if frame.encoding == Encoding::Patch {
            self.patch_count += 1;
            match self.fault {
                Fault::LostPatches if self.rng.chance(1, 2) => return,
                Fault::CorruptPatches if self.rng.chance(1, 2) => {
                    let position = self.rng.below(frame.payload.len() as u64) as usize;
                    Arc::make_mut(&mut frame.payload)[position] ^= 1 << self.rng.below(8);
                }
                Fault::SeedRestarts => return self.restart_seed(),
                _ => {}
            }
        }
        let (receiver, queue_permit) =
            (&self.nodes[RECEIVER], Arc::new(Semaphore::new(1)).try_acquire_owned().unwrap());
        let decoded =
            DecodedFrame::new(&receiver.store, BulkEvent { from: id(SEED), frame, queue_permit });
        match decoded.write(&receiver.store, &receiver.payloads) {
            Some(StoreResult::Transfer(event)) => {
                self.inputs.push_back((RECEIVER, Input::Transfer(event)))
            }
            other => panic!("{:?}: {other:?}", self.fault),
        }
    }

    fn restart_seed(&mut self) {
        let seed = &mut self.nodes[SEED];
        seed.swarm = new_swarm();
        seed.frames.clear();
        self.inputs
            .retain(|(node, input)| *node == RECEIVER && !matches!(input, Input::Message { .. }));
        self.inputs.push_back((RECEIVER, Input::PeerDown { node: id(SEED) }));
        let release = self.release.id;
        self.inputs
            .extend(PARTS.map(|part| (SEED, seed.want(ObjectId { release, part }, None, false))));
        self.connect();
    }
}

fn read_tree(directory: &Path) -> Tree {
    let files = directory.read_dir().unwrap().map(Result::unwrap);
    files
        .map(|file| (file.file_name().into_string().unwrap(), std::fs::read(file.path()).unwrap()))
        .collect()
}

/// Returns a random tree, and a successor in which files are kept, edited, renamed, joined, deleted
/// and added.
fn random_trees(rng: &mut Rng) -> (Tree, Tree) {
    let random_file = |rng: &mut Rng| {
        let len_max = [1, 300, 8000, 400_000][rng.below(4) as usize];
        let len = rng.below(len_max);
        if rng.chance(1, 6) { vec![0; len as usize] } else { noise(rng, len) }
    };
    let old = Tree::from_iter(
        (0..=rng.below(12)).map(|number| (format!("file-{number}"), random_file(rng))),
    );
    let mut new = Tree::from([("added".to_owned(), random_file(rng))]);
    for (name, bytes) in &old {
        let mut bytes = bytes.clone();
        for _ in 0..rng.below(3) * rng.below(8) {
            let start = rng.below(bytes.len() as u64 + 1) as usize;
            let (end, inserted_len) =
                (bytes.len().min(start + rng.below(100) as usize), rng.below(100));
            bytes.splice(start..end, noise(rng, inserted_len));
        }
        match rng.below(6) {
            0 => {}
            1 => new.entry("archive".to_owned()).or_default().extend(bytes),
            2 => _ = new.insert(format!("{name}.v2"), bytes),
            _ => _ = new.insert(name.clone(), bytes),
        }
    }
    (old, new)
}

#[test]
fn receiver_ends_with_exactly_the_new_release_for_any_trees_and_faults() {
    let faults = [
        Fault::None,
        Fault::NoBase,
        Fault::DamagedBase,
        Fault::DeletedBase,
        Fault::DamagedBaseOnSeed,
        Fault::CorruptPatches,
        Fault::LostPatches,
        Fault::SeedRestarts,
    ];
    for (number, fault) in (0..).zip(faults) {
        let patch_counts = (0..8).map(|seed| {
            let mut rng = Rng::new(number * 100 + seed);
            let (old, new) = random_trees(&mut rng);
            Update::run(&old, &new, fault, rng).patch_count
        });
        assert_eq!(patch_counts.sum::<usize>() == 0, fault == Fault::NoBase, "{fault:?}");
    }
}

#[test]
fn update_of_renamed_and_of_many_small_files_costs_about_what_has_changed() {
    let mut rng = Rng::new(1);
    let mut old =
        Tree::from_iter((0..300).map(|number| (format!("{number}.pyc"), noise(&mut rng, 3000))));
    old.insert("app-1.2.jar".to_owned(), noise(&mut rng, 2_000_000));
    let mut new = Tree::new();
    for (name, mut bytes) in old.clone() {
        bytes.iter_mut().step_by(20_000).for_each(|byte| *byte ^= 1);
        new.insert(name.replace("1.2", "1.3"), bytes);
    }
    let update = Update::run(&old, &new, Fault::None, rng);
    // The manifest has 330 new hashes, of 32 bytes each.
    assert!(update.wire_bytes < 25_000, "{}", update.wire_bytes);
}

#[test]
fn patch_against_a_release_of_another_service_is_not_applied() {
    let (node, mut rng) = (TestNode::new(), Rng::new(1));
    let old = noise(&mut rng, 10_000);
    let new = [&old[..], b"more"].concat();
    let pack = |service, bytes: &[u8], sequence| {
        node.pack(service, &Tree::from([("file".to_owned(), bytes.to_vec())]), sequence).id
    };
    let object = ObjectId { release: pack("web", &new, 3), part: ReleasePart::Content };
    let is_applied = |base| {
        let patch = baton_mesh::patch::Patch::make(base, vec![0], &old, &new).unwrap();
        crate::driver::patches::apply(&node.store, object, &patch, new.len()).is_ok()
    };
    assert_eq!([pack("web", &old, 1), pack("billing", &old, 2)].map(is_applied), [true, false]);
}

//! Model of a node's store: which chunks of which release are on its disk.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use baton_base::collect::CollectTree as _;
use baton_base::id::{ChunkHash, NodeId, ReleaseId};
use baton_base::rng::Rng;
use baton_mesh::chunk::ChunkRef;
use baton_mesh::signed_header::SignedHeader;
use baton_mesh::swarm::{Bitmap, ObjectId, ReleasePart};
use baton_release::portion::{Portion, PortionCommand, PortionEvent};
use baton_rollout::agent::releases::{ManifestContents, StoreCommand, StoreEvent};
use serde::Deserialize;

/// Release as its publisher built it, and how its service behaves when it runs.
#[derive(Clone, Debug)]
pub(crate) struct SimulatedRelease {
    pub(crate) signed: SignedHeader,
    pub(crate) manifest: Arc<[ChunkRef]>,
    pub(crate) contents: ManifestContents,
    pub(crate) behavior: ReleaseBehavior,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum ReleaseBehavior {
    /// Gets ready and stays ready.
    Good,
    /// Runs and never gets ready.
    NeverReady,
    /// Ends soon after its start.
    Dies,
    /// Gets ready late, though in time.
    Slow,
    /// Gets ready, fails its probe for a moment, and recovers.
    Wavers,
    /// Gets ready, and answers requests with errors. Only a gate or the error guard notices that.
    Errs,
    /// Gets ready, and fails every request, including those for its front page.
    Broken,
    /// Gets ready, and stops answering on all servers once most of them run it.
    Hangs,
    /// Gets ready, and ends half a minute after each start.
    Crashes,
}

pub(crate) type Catalog = BTreeMap<ReleaseId, SimulatedRelease>;

impl SimulatedRelease {
    pub(crate) fn chunks(&self, part: ReleasePart) -> &Arc<[ChunkRef]> {
        match part {
            ReleasePart::Manifest => &self.manifest,
            ReleasePart::Content => &self.contents.chunks,
        }
    }
}

#[derive(Debug, Default)]
struct StoredRelease {
    manifest: BTreeSet<u32>,
    content: BTreeSet<u32>,
    /// Chunks whose bytes have changed on the disk.
    corrupt: BTreeSet<u32>,
    sealed: bool,
}

/// Releases on the disk of one host, whole or in part.
#[derive(Debug, Default)]
pub(crate) struct SimulatedStore {
    releases: BTreeMap<ReleaseId, StoredRelease>,
    /// Seeded releases that no `Retain` has named yet. They stay, as in the real store, because the
    /// daemon may not know them.
    newly_seeded: BTreeSet<ReleaseId>,
    /// Portions, each with the chunks that are here.
    portions: BTreeMap<ReleaseId, (Portion, BTreeSet<u32>)>,
}

impl SimulatedStore {
    /// Stores a whole release, as `baton seed` does.
    pub(crate) fn seed(&mut self, built: &SimulatedRelease) -> StoreEvent {
        let count = |chunks: &[ChunkRef]| (0..chunks.len() as u32).collect_set();
        let stored = StoredRelease {
            manifest: count(&built.manifest),
            content: count(&built.contents.chunks),
            corrupt: BTreeSet::new(),
            sealed: true,
        };
        self.releases.insert(built.signed.id(), stored);
        self.newly_seeded.insert(built.signed.id());
        let (header, contents) = (built.signed.clone(), built.contents.clone());
        StoreEvent::Present { header, contents, origin: true }
    }

    /// Stores a portion that this host has read.
    pub(crate) fn add_portion(&mut self, id: ReleaseId, portion: &Portion) {
        self.portions.insert(id, (portion.clone(), (0..portion.chunks.len() as u32).collect_set()));
    }

    /// Returns the portions that came from nodes other than `own`.
    pub(crate) fn received_portions(
        &self,
        own: NodeId,
    ) -> impl Iterator<Item = (ReleaseId, &Portion)> {
        self.portions.iter().map(|(id, (it, _))| (*id, it)).filter(move |(_, it)| it.seed != own)
    }

    /// Returns the event that tells a starting daemon what is staged. No portion outlasts a daemon.
    pub(crate) fn found_event(&mut self, catalog: &Catalog) -> StoreEvent {
        self.portions.clear();
        let built = self.sealed().filter_map(|id| catalog.get(&id));
        let staged = built.map(|built| (built.signed.clone(), built.contents.clone())).collect();
        StoreEvent::Loaded { staged }
    }

    /// Simulates a crash: releases that are not sealed lose some chunks.
    pub(crate) fn crash(&mut self, rng: &mut Rng) {
        self.newly_seeded.clear();
        for stored in self.releases.values_mut().filter(|stored| !stored.sealed) {
            stored.content.retain(|_| rng.chance(1, 2));
            stored.manifest.retain(|_| rng.chance(1, 2));
        }
    }

    /// Returns the number of chunks of a release that are here; `None` if the release was not
    /// begun.
    pub(crate) fn chunks_of(&self, release: ReleaseId) -> Option<usize> {
        self.releases.get(&release).map(|stored| stored.content.len())
    }

    /// Returns whether the chunk is here and intact.
    pub(crate) fn has(&self, object: ObjectId, index: u32) -> bool {
        if let Some((_, here)) = self.portions.get(&object.release) {
            return here.contains(&index);
        }
        self.releases.get(&object.release).is_some_and(|stored| match object.part {
            ReleasePart::Manifest => stored.manifest.contains(&index),
            ReleasePart::Content => {
                stored.content.contains(&index) && !stored.corrupt.contains(&index)
            }
        })
    }

    /// Corrupts up to `count` chunks of the releases that also exist `elsewhere`. Returns whether
    /// it corrupted any.
    pub(crate) fn corrupt_chunks(
        &mut self,
        rng: &mut Rng,
        count: usize,
        elsewhere: &BTreeSet<ReleaseId>,
    ) -> bool {
        let mut all: Vec<_> = self
            .releases
            .iter()
            .filter(|(id, _)| elsewhere.contains(id))
            .flat_map(|(id, stored)| stored.content.iter().map(|index| (*id, *index)))
            .collect();
        rng.shuffle(&mut all);
        let any = count > 0 && !all.is_empty();
        for (release, index) in all.into_iter().take(count) {
            if let Some(stored) = self.releases.get_mut(&release) {
                stored.corrupt.insert(index);
            }
        }
        any
    }

    /// Returns the releases that are whole here.
    pub(crate) fn sealed(&self) -> impl Iterator<Item = ReleaseId> {
        self.releases.iter().filter(|(_, stored)| stored.sealed).map(|(id, _)| *id)
    }

    /// Returns the sealed releases without corrupt chunks, which this host can send to others.
    pub(crate) fn intact(&self) -> impl Iterator<Item = ReleaseId> {
        let sound = |stored: &StoredRelease| stored.sealed && stored.corrupt.is_empty();
        self.releases.iter().filter(move |(_, stored)| sound(stored)).map(|(id, _)| *id)
    }

    /// Returns the releases that are still being fetched or repaired.
    pub(crate) fn unsealed(&self) -> impl Iterator<Item = ReleaseId> {
        let lacks =
            |stored: &StoredRelease| !stored.sealed || !stored.corrupt.is_subset(&stored.content);
        self.releases.iter().filter(move |(_, stored)| lacks(stored)).map(|(id, _)| *id)
    }

    /// Returns whether the release is whole, verified and synced.
    pub(crate) fn is_sealed(&self, release: ReleaseId) -> bool {
        self.releases.get(&release).is_some_and(|stored| stored.sealed)
    }

    pub(crate) fn is_corrupt(&self, release: ReleaseId) -> bool {
        self.releases.get(&release).is_some_and(|stored| !stored.corrupt.is_empty())
    }

    /// Writes a verified chunk. Returns `false` if the store has not begun its release or portion.
    pub(crate) fn put(&mut self, object: ObjectId, index: u32) -> bool {
        if let Some((_, here)) = self.portions.get_mut(&object.release) {
            here.insert(index);
            return true;
        }
        let Some(stored) = self.releases.get_mut(&object.release) else { return false };
        match object.part {
            ReleasePart::Manifest => stored.manifest.insert(index),
            ReleasePart::Content => {
                stored.corrupt.remove(&index);
                stored.content.insert(index)
            }
        };
        true
    }

    /// Carries out a command. Returns the response, which the caller delivers later.
    pub(crate) fn execute(
        &mut self,
        catalog: &Catalog,
        command: StoreCommand,
    ) -> Option<StoreEvent> {
        match command {
            StoreCommand::Begin { header } => {
                let stored = self.releases.entry(header.id()).or_default();
                if !stored.sealed {
                    stored.manifest.clear();
                }
                None
            }
            StoreCommand::Retain { keep } => {
                self.newly_seeded.retain(|id| !keep.contains(id));
                self.releases.retain(|id, _| keep.contains(id) || self.newly_seeded.contains(id));
                None
            }
            StoreCommand::Check { release, .. } => {
                let damage = self.is_corrupt(release).then(|| "a file has changed".to_owned());
                Some(StoreEvent::Checked { release, damage })
            }
            StoreCommand::Portion(PortionCommand::Reserve(id, portion)) => {
                self.portions.entry(id).or_insert_with(|| (portion.clone(), BTreeSet::new()));
                Some(StoreEvent::Portion(PortionEvent::Reserved(id, portion)))
            }
            StoreCommand::Portion(PortionCommand::Discard(service)) => {
                self.portions.retain(|_, (it, _)| it.service != service);
                None
            }
            StoreCommand::Prepare { release } => Some(self.prepare(catalog, release)),
            StoreCommand::Seal { release } => Some(self.seal(catalog, release)),
        }
    }

    fn prepare(&mut self, catalog: &Catalog, release: ReleaseId) -> StoreEvent {
        let Some(built) = catalog.get(&release) else { return failed(release, "unknown") };
        let known = self.reusable_chunks(catalog);
        let Some(stored) = self.releases.get_mut(&release) else {
            return failed(release, "no room was made");
        };
        if stored.manifest.len() != built.manifest.len() {
            return failed(release, "the manifest is not whole");
        }
        stored.content.retain(|index| !stored.corrupt.contains(index)); // found by hashing
        // A damaged release stays in place until it is repaired.
        stored.corrupt.retain(|_| stored.sealed);
        let mut have = Bitmap::empty(built.contents.chunks.len() as u32);
        for (index, chunk) in (0..).zip(built.contents.chunks.iter()) {
            if stored.content.contains(&index) || known.contains(&chunk.hash) {
                stored.content.insert(index);
                stored.corrupt.remove(&index);
                have.insert(index);
            }
        }
        StoreEvent::Prepared { release, contents: built.contents.clone(), have }
    }

    /// Returns the chunks of sealed releases and of portions, which need not be fetched again.
    fn reusable_chunks(&self, catalog: &Catalog) -> BTreeSet<ChunkHash> {
        let sealed = self.releases.iter().filter(|(_, stored)| stored.sealed);
        let built = sealed.filter_map(|(id, stored)| Some((catalog.get(id)?, stored)));
        let sound = built.flat_map(|(built, stored)| {
            let chunks = (0..).zip(built.contents.chunks.iter());
            chunks.filter(|(index, _)| !stored.corrupt.contains(index)).map(|(_, chunk)| chunk.hash)
        });
        let early = self
            .portions
            .values()
            .flat_map(|(portion, here)| here.iter().map(|at| portion.chunks[*at as usize].hash));
        sound.chain(early).collect_set()
    }

    fn seal(&mut self, catalog: &Catalog, release: ReleaseId) -> StoreEvent {
        let chunks = catalog.get(&release).map(|built| built.contents.chunks.len());
        let whole = |stored: &&mut StoredRelease| {
            Some(stored.content.len()) == chunks && stored.corrupt.is_empty()
        };
        match self.releases.get_mut(&release).filter(whole) {
            Some(stored) => {
                stored.sealed = true;
                StoreEvent::Sealed { release }
            }
            None => failed(release, "chunks are missing"),
        }
    }
}

fn failed(release: ReleaseId, reason: &str) -> StoreEvent {
    StoreEvent::Failed { release, reason: reason.to_owned() }
}

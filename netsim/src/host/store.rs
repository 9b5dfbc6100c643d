//! Model of a node's store: which chunks of which release are on its disk.
//!
//! A release is sealed once it is complete, verified and synced. A portion is a signed batch of
//! chunks that is sent ahead of its release.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use baton_agent::releases::{ManifestContents, StoreCommand, StoreEvent};
use baton_base::collect::CollectTree as _;
use baton_base::id::{ChunkHash, NodeId, ReleaseId};
use baton_base::rng::Rng;
use baton_mesh::chunk::ChunkRef;
use baton_mesh::signed_header::SignedHeader;
use baton_mesh::swarm::{Bitmap, ObjectId, ReleasePart};
use baton_release::portion::{Portion, PortionCommand, PortionEvent};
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
    /// Stores a whole release, as `baton release seed` does.
    pub(crate) fn seed(&mut self, simulated_release: &SimulatedRelease) -> StoreEvent {
        let all_indexes = |chunks: &[ChunkRef]| (0..chunks.len() as u32).collect_set();
        let stored = StoredRelease {
            manifest: all_indexes(&simulated_release.manifest),
            content: all_indexes(&simulated_release.contents.chunks),
            corrupt: BTreeSet::new(),
            sealed: true,
        };
        self.releases.insert(simulated_release.signed.id(), stored);
        self.newly_seeded.insert(simulated_release.signed.id());
        let (header, contents) =
            (simulated_release.signed.clone(), simulated_release.contents.clone());
        StoreEvent::Present { header, contents, origin: true }
    }

    /// Returns the number of an object's chunks that are here, intact or not.
    pub(crate) fn chunk_count(&self, object: ObjectId) -> usize {
        self.releases.get(&object.release).map_or(0, |stored| match object.part {
            ReleasePart::Manifest => stored.manifest.len(),
            ReleasePart::Content => stored.content.len(),
        })
    }

    /// Stores a portion that this host has read.
    pub(crate) fn add_portion(&mut self, id: ReleaseId, portion: &Portion) {
        self.portions.insert(id, (portion.clone(), (0..portion.chunks.len() as u32).collect_set()));
    }

    /// Returns the portions that came from nodes other than `local_node`.
    pub(crate) fn received_portions(
        &self,
        local_node: NodeId,
    ) -> impl Iterator<Item = (ReleaseId, &Portion)> {
        self.portions
            .iter()
            .map(|(id, (it, _))| (*id, it))
            .filter(move |(_, it)| it.seed != local_node)
    }

    /// Returns the event that tells a starting daemon which releases are sealed. Portions do not
    /// survive a restart of the daemon.
    pub(crate) fn found_event(&mut self, catalog: &Catalog) -> StoreEvent {
        self.portions.clear();
        let simulated_release = self.sealed().filter_map(|id| catalog.get(&id));
        let staged = simulated_release
            .map(|simulated_release| {
                (simulated_release.signed.clone(), simulated_release.contents.clone())
            })
            .collect();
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
        if let Some((_, stored_indexes)) = self.portions.get(&object.release) {
            return stored_indexes.contains(&index);
        }
        self.releases.get(&object.release).is_some_and(|stored| match object.part {
            ReleasePart::Manifest => stored.manifest.contains(&index),
            ReleasePart::Content => {
                stored.content.contains(&index) && !stored.corrupt.contains(&index)
            }
        })
    }

    /// Corrupts up to `count` chunks, and only of the releases in `releases_on_other_hosts`.
    /// Returns whether it corrupted any.
    pub(crate) fn corrupt_chunks(
        &mut self,
        rng: &mut Rng,
        count: usize,
        releases_on_other_hosts: &BTreeSet<ReleaseId>,
    ) -> bool {
        let mut candidates: Vec<_> = self
            .releases
            .iter()
            .filter(|(id, _)| releases_on_other_hosts.contains(id))
            .flat_map(|(id, stored)| stored.content.iter().map(|index| (*id, *index)))
            .collect();
        rng.shuffle(&mut candidates);
        let corrupts_any = count > 0 && !candidates.is_empty();
        for (release, index) in candidates.into_iter().take(count) {
            if let Some(stored) = self.releases.get_mut(&release) {
                stored.corrupt.insert(index);
            }
        }
        corrupts_any
    }

    /// Returns the releases that are whole here.
    pub(crate) fn sealed(&self) -> impl Iterator<Item = ReleaseId> {
        self.releases.iter().filter(|(_, stored)| stored.sealed).map(|(id, _)| *id)
    }

    /// Returns the sealed releases without corrupt chunks, which this host can send to others.
    pub(crate) fn intact(&self) -> impl Iterator<Item = ReleaseId> {
        let is_intact = |stored: &StoredRelease| stored.sealed && stored.corrupt.is_empty();
        self.releases.iter().filter(move |(_, stored)| is_intact(stored)).map(|(id, _)| *id)
    }

    /// Returns the releases that are still being fetched or repaired.
    pub(crate) fn unsealed(&self) -> impl Iterator<Item = ReleaseId> {
        let is_incomplete =
            |stored: &StoredRelease| !stored.sealed || !stored.corrupt.is_subset(&stored.content);
        self.releases.iter().filter(move |(_, stored)| is_incomplete(stored)).map(|(id, _)| *id)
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
        if let Some((_, stored_indexes)) = self.portions.get_mut(&object.release) {
            stored_indexes.insert(index);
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
        let Some(simulated_release) = catalog.get(&release) else {
            return failure_event(release, "unknown");
        };
        let reusable_hashes = self.reusable_chunks(catalog);
        let Some(stored) = self.releases.get_mut(&release) else {
            return failure_event(release, "no room was made");
        };
        if stored.manifest.len() != simulated_release.manifest.len() {
            return failure_event(release, "the manifest is not whole");
        }
        stored.content.retain(|index| !stored.corrupt.contains(index)); // found by hashing
        // A damaged release stays in place until it is repaired.
        stored.corrupt.retain(|_| stored.sealed);
        let mut have = Bitmap::empty(simulated_release.contents.chunks.len() as u32);
        for (index, chunk) in (0..).zip(simulated_release.contents.chunks.iter()) {
            if stored.content.contains(&index) || reusable_hashes.contains(&chunk.hash) {
                stored.content.insert(index);
                stored.corrupt.remove(&index);
                have.insert(index);
            }
        }
        StoreEvent::Prepared { release, contents: simulated_release.contents.clone(), have }
    }

    /// Returns the chunks of sealed releases and of portions, which need not be fetched again.
    fn reusable_chunks(&self, catalog: &Catalog) -> BTreeSet<ChunkHash> {
        let sealed = self.releases.iter().filter(|(_, stored)| stored.sealed);
        let simulated_release = sealed.filter_map(|(id, stored)| Some((catalog.get(id)?, stored)));
        let release_hashes = simulated_release.flat_map(|(simulated_release, stored)| {
            let chunks = (0..).zip(simulated_release.contents.chunks.iter());
            chunks.filter(|(index, _)| !stored.corrupt.contains(index)).map(|(_, chunk)| chunk.hash)
        });
        let portion_hashes = self.portions.values().flat_map(|(portion, stored_indexes)| {
            stored_indexes.iter().map(|index| portion.chunks[*index as usize].hash)
        });
        release_hashes.chain(portion_hashes).collect_set()
    }

    fn seal(&mut self, catalog: &Catalog, release: ReleaseId) -> StoreEvent {
        let chunk_count =
            catalog.get(&release).map(|simulated_release| simulated_release.contents.chunks.len());
        let is_complete = |stored: &&mut StoredRelease| {
            Some(stored.content.len()) == chunk_count && stored.corrupt.is_empty()
        };
        match self.releases.get_mut(&release).filter(is_complete) {
            Some(stored) => {
                stored.sealed = true;
                StoreEvent::Sealed { release }
            }
            None => failure_event(release, "chunks are missing"),
        }
    }
}

fn failure_event(release: ReleaseId, reason: &str) -> StoreEvent {
    StoreEvent::Failed { release, reason: reason.to_owned() }
}

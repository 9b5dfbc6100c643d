//! Fetches releases to this node's disk: first the manifest, then the chunks. The swarm (the
//! peer-to-peer transfer) fetches chunks, and the store keeps them on disk. Sealing syncs a
//! complete release and moves it to its final place, after which it is staged.
//!
//! ```text
//! Fetching manifest → Preparing → Fetching content → Sealing → Staged
//!                        ↑──────── a check finds damage ────────┘
//! ```
//! A failed transfer restarts after a delay. Chunks on disk are recognized by their hashes, so
//! little is fetched twice.

use core::time::Duration;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;

use baton_base::collect::CollectTree as _;
use baton_base::id::{MeshId, ReleaseId, ServiceName};
use baton_base::text;
use baton_base::time::{Instant, earliest};
use baton_mesh::chunk::ChunkRef;
use baton_mesh::signed_header::SignedHeader;
use baton_mesh::swarm::{Bitmap, ObjectId, ReleasePart, WantedObject};
use baton_mesh::trust::credential::KnownCredentials;
use baton_release::header::Header;
use baton_release::portion::{PortionCommand, PortionEvent};
use baton_spec::service::ServiceSpec;

/// Pause before a release whose staging failed is tried again.
const RETRY_DELAY: Duration = Duration::from_secs(5);

/// Priority of manifests in the swarm. They go before all content, because the chunks of a release
/// are unknown without its manifest.
const MANIFEST_PRIORITY: u8 = 1;

/// Maximum length of a transfer error, in bytes.
const ERROR_BYTES_MAX: usize = 256;

/// Commands for the store. Each is answered by a [`StoreEvent`], unless stated otherwise.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum StoreCommand {
    /// Reserve space for the chunks of the manifest. There is no response, unless the release is
    /// already staged with other signatures. In that case the store replaces them and responds with
    /// `Present`.
    Begin { header: SignedHeader },
    /// Read and verify the manifest, whose chunks are all on disk. Create the tree, and find chunks
    /// from an earlier attempt or older releases.
    Prepare { release: ReleaseId },
    /// Sync the whole tree and move it to its final place.
    Seal { release: ReleaseId },
    /// Compare the files of a staged release with its manifest.
    Check {
        release: ReleaseId,
        /// Files to read.
        scope: CheckScope,
    },
    /// Drop every release but these. Not answered.
    Retain {
        /// Releases to keep.
        keep: BTreeSet<ReleaseId>,
    },
    /// Command about chunks that have no release yet.
    Portion(PortionCommand),
}

/// Files that a check must read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CheckScope {
    /// Every file.
    All,
    /// Skip files that were hashed before and that are unchanged according to the file system.
    Unverified,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum StoreEvent {
    /// Releases that were staged when the daemon started. This event comes first and lists all:
    /// with a partial list, the agent would drop the rest.
    Loaded {
        /// Headers, and the contents of the manifests.
        staged: Vec<(SignedHeader, ManifestContents)>,
    },
    /// A release that is being seeded here can already be served, while its copy is still being
    /// synced. `Present` or `Failed` follows.
    Offered {
        header: SignedHeader,
        /// Contents of its manifest.
        contents: ManifestContents,
    },
    /// A release was put into the store, for example by `baton release seed`.
    Present {
        /// Header of the release.
        header: SignedHeader,
        contents: ManifestContents,
        /// Whether it was seeded on this node, so that the mesh gets it from here.
        origin: bool,
    },
    /// The directory tree exists.
    Prepared {
        release: ReleaseId,
        /// Contents of its manifest.
        contents: ManifestContents,
        /// Chunks that are already in the tree.
        have: Bitmap,
    },
    /// The release is whole, verified and synced.
    Sealed { release: ReleaseId },
    /// A check has ended.
    Checked {
        release: ReleaseId,
        /// Description of the files that differ from the manifest, if any do.
        damage: Option<String>,
    },
    /// The background scrub has found a silently corrupted file.
    Corrupt {
        /// Release with that file.
        release: ReleaseId,
    },
    /// The disk has no room for a release that is seeded here.
    NoRoomToSeed {
        /// Missing bytes, as far as known.
        missing_bytes: u64,
    },
    /// The disk has no room for the release.
    NoRoom {
        /// Release that does not fit.
        release: ReleaseId,
        /// Missing bytes, as far as known.
        missing_bytes: u64,
        /// Message that states the required and the free space.
        reason: String,
    },
    /// A step failed.
    Failed { release: ReleaseId, reason: String },
    /// Event about chunks that have no release yet.
    Portion(PortionEvent),
}

fn chunk_count(chunks: &[ChunkRef]) -> u32 {
    u32::try_from(chunks.len()).unwrap_or(u32::MAX)
}

/// Parts of a manifest that the state machines need.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ManifestContents {
    /// Distinct chunks, in the order of the files.
    pub chunks: Arc<[ChunkRef]>,
    /// Service definition, if the release has one.
    pub service: Option<ServiceSpec>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ReleaseOutput {
    Store(StoreCommand),
    /// Object for the swarm to fetch or serve.
    Want(WantedObject),
    /// Release for the swarm to drop.
    Unwant(ReleaseId),
    /// Release that was staged, or no longer is.
    Changed(ReleaseId),
}

#[derive(Clone, Debug)]
enum StagingStep {
    FetchingManifest,
    Preparing,
    FetchingContent,
    Sealing,
    /// The release is being seeded here, and others get it already.
    Offered,
    Staged,
    /// The release is staged, but nothing may start from it until the check has finished.
    Checking {
        /// Check that was requested meanwhile. The running check may have read a file before it
        /// changed.
        next: Option<CheckScope>,
    },
    Failed {
        reason: String,
        retry_at: Instant,
    },
}

impl StagingStep {
    fn is_staged(&self) -> bool {
        matches!(self, Self::Staged | Self::Checking { .. })
    }
}

#[derive(Clone, Debug)]
struct LocalRelease {
    signed: SignedHeader,
    header: Header,
    contents: Option<ManifestContents>,
    step: StagingStep,
    /// Damage that the last check has found. It is repaired if the release is staged.
    damage: Option<String>,
    /// Error of the last attempt, until a later one has got further. A retry on a slow disk would
    /// otherwise look like progress.
    failure: Option<String>,
}

#[derive(Debug)]
pub struct ReleaseManager {
    mesh: MeshId,
    releases: BTreeMap<ReleaseId, LocalRelease>,
    /// Releases on the disk without a signature of this mesh, as after an import.
    unsigned_releases: BTreeSet<ReleaseId>,
    outputs: VecDeque<ReleaseOutput>,
}

impl ReleaseManager {
    /// Creates a manager that accepts only releases signed by a publisher of `mesh`, whatever the
    /// replicated state says. No other release is ever fetched, staged or started.
    pub fn new(mesh: MeshId) -> Self {
        Self {
            mesh,
            releases: BTreeMap::new(),
            unsigned_releases: BTreeSet::new(),
            outputs: VecDeque::new(),
        }
    }

    fn verify(&self, signed: &SignedHeader) -> Option<Header> {
        // Revocations are ignored here. The log refuses new releases from revoked keys, and a
        // release that already runs must be able to start again.
        let no_credentials = KnownCredentials::default();
        baton_release::trust::release::verify(signed, self.mesh, &no_credentials)
            .ok()
            .map(|trusted| trusted.header)
    }

    /// Starts to fetch a release, unless it is known already. The number of releases needs no bound
    /// here, because [`retention`](crate::retention) has one for each group and service.
    pub fn fetch(&mut self, signed: &SignedHeader) {
        let id = signed.id();
        if self.releases.contains_key(&id) {
            return;
        }
        let Some(header) = self.verify(signed) else { return };
        let step = StagingStep::FetchingManifest;
        self.releases.insert(
            id,
            LocalRelease {
                signed: signed.clone(),
                header,
                contents: None,
                step,
                damage: None,
                failure: None,
            },
        );
        self.start_fetch(id);
    }

    /// Gives an unsigned release on disk its signature. Fetching does that: the store updates the
    /// signatures of a release that it already has.
    pub fn update_signature(&mut self, signed: &SignedHeader) {
        if self.unsigned_releases.contains(&signed.id()) {
            self.fetch(signed);
        }
    }

    /// Fetches a release from the start.
    pub(super) fn start_fetch(&mut self, id: ReleaseId) {
        let Some(local_release) = self.releases.get_mut(&id) else { return };
        local_release.step = StagingStep::FetchingManifest;
        let chunks: Arc<[ChunkRef]> = local_release.header.manifest_pieces.clone().into();
        let have = Bitmap::empty(chunk_count(&chunks));
        let header = local_release.signed.clone();
        self.outputs.push_back(ReleaseOutput::Store(StoreCommand::Begin { header }));
        self.want(id, ReleasePart::Manifest, chunks, have, false);
    }

    /// Asks the swarm to fetch the chunks that `have` lacks, and to serve the others. `origin` says
    /// whether the release was seeded on this node.
    fn want(
        &mut self,
        release: ReleaseId,
        part: ReleasePart,
        chunks: Arc<[ChunkRef]>,
        have: Bitmap,
        origin: bool,
    ) {
        let priority = match part {
            ReleasePart::Manifest => MANIFEST_PRIORITY,
            ReleasePart::Content => 0,
        };
        let object = ObjectId { release, part };
        let want = WantedObject { object, chunks, have, is_origin: origin, priority };
        self.outputs.push_back(ReleaseOutput::Want(want));
    }

    /// Continues once the swarm has written every chunk of `object`.
    pub fn on_fetched(&mut self, object: ObjectId) {
        let Some(local_release) = self.releases.get_mut(&object.release) else { return };
        let release = object.release;
        let command = match (&local_release.step, object.part) {
            (StagingStep::FetchingManifest, ReleasePart::Manifest) => {
                local_release.step = StagingStep::Preparing;
                StoreCommand::Prepare { release }
            }
            (StagingStep::FetchingContent, ReleasePart::Content) => {
                local_release.step = StagingStep::Sealing;
                StoreCommand::Seal { release }
            }
            _ => return,
        };
        self.outputs.push_back(ReleaseOutput::Store(command));
    }

    pub fn on_store_event(&mut self, now: Instant, event: StoreEvent) {
        match event {
            StoreEvent::Loaded { staged } => {
                for (header, contents) in staged {
                    self.add_staged(&header, contents, false);
                }
            }
            StoreEvent::Present { header, contents, origin } => {
                self.add_staged(&header, contents, origin);
            }
            StoreEvent::Offered { header, contents } => {
                // A seed that repairs a release leaves it as it is until its own copy is ready.
                if !self.releases.contains_key(&header.id()) {
                    self.serve(&header, contents, StagingStep::Offered, true);
                }
            }
            StoreEvent::Prepared { release, contents, have } => {
                let Some(local_release) = self.releases.get_mut(&release) else { return };
                let chunks = Arc::clone(&contents.chunks);
                local_release.contents = Some(contents);
                (local_release.step, local_release.failure) = (StagingStep::FetchingContent, None);
                self.want(release, ReleasePart::Content, chunks, have, false);
            }
            StoreEvent::Sealed { release } => {
                let Some(local_release) = self.releases.get_mut(&release) else { return };
                (local_release.step, local_release.failure) = (StagingStep::Staged, None);
                self.outputs.push_back(ReleaseOutput::Changed(release));
            }
            StoreEvent::Checked { release, damage } => self.on_checked(release, damage),
            StoreEvent::Corrupt { release } => self.check(release, CheckScope::Unverified),
            StoreEvent::NoRoomToSeed { .. } | StoreEvent::Portion(_) => {}
            StoreEvent::NoRoom { release, reason, .. } | StoreEvent::Failed { release, reason } => {
                let Some(local_release) = self.releases.get_mut(&release) else { return };
                local_release.failure = Some(reason.clone());
                local_release.step =
                    StagingStep::Failed { reason, retry_at: now.after(RETRY_DELAY) };
                self.outputs.push_back(ReleaseOutput::Unwant(release));
            }
        }
    }

    /// Starts to check a release, if it is staged. One that is being fetched is verified anyway.
    pub fn check(&mut self, release: ReleaseId, scope: CheckScope) {
        let Some(local_release) = self.releases.get_mut(&release) else { return };
        match &mut local_release.step {
            StagingStep::Staged => {
                (local_release.step, local_release.damage) =
                    (StagingStep::Checking { next: None }, None);
                self.outputs
                    .push_back(ReleaseOutput::Store(StoreCommand::Check { release, scope }));
            }
            StagingStep::Checking { next } if *next != Some(CheckScope::All) => *next = Some(scope),
            _ => {}
        }
    }

    fn on_checked(&mut self, release: ReleaseId, damage: Option<String>) {
        let local_release = self.releases.get_mut(&release);
        let Some(local_release) = local_release.filter(|it| it.step.is_staged()) else { return };
        let previous_step = core::mem::replace(&mut local_release.step, StagingStep::Staged);
        if let (StagingStep::Checking { next: Some(scope) }, None) = (previous_step, &damage) {
            return self.check(release, scope);
        }
        if damage.is_some() {
            // The manifest is not fetched first: nodes with different damage must go on serving it,
            // to repair each other.
            (local_release.step, local_release.damage) = (StagingStep::Preparing, damage);
            let header = local_release.signed.clone();
            let commands = [StoreCommand::Begin { header }, StoreCommand::Prepare { release }];
            self.outputs.extend(commands.map(ReleaseOutput::Store));
        }
        self.outputs.push_back(ReleaseOutput::Changed(release));
    }

    /// Records a release whose chunks are all on disk, and serves it to other nodes. Returns false
    /// if it has no signature of this mesh.
    fn serve(
        &mut self,
        signed: &SignedHeader,
        contents: ManifestContents,
        step: StagingStep,
        origin: bool,
    ) -> bool {
        let id = signed.id();
        let Some(header) = self.verify(signed) else { return false };
        let parts = [
            (ReleasePart::Manifest, header.manifest_pieces.clone().into()),
            (ReleasePart::Content, Arc::clone(&contents.chunks)),
        ];
        let local_release = LocalRelease {
            signed: signed.clone(),
            header,
            contents: Some(contents),
            step,
            damage: None,
            failure: None,
        };
        let previous_entry = self.releases.insert(id, local_release);
        // A second `Want` would restart the swarm's first pass over the chunks.
        if !previous_entry.is_some_and(|it| matches!(it.step, StagingStep::Offered)) {
            for (part, chunks) in parts {
                let all_chunks = Bitmap::full(chunk_count(&chunks));
                self.want(id, part, chunks, all_chunks, origin);
            }
        }
        true
    }

    fn add_staged(&mut self, signed: &SignedHeader, contents: ManifestContents, origin: bool) {
        let id = signed.id();
        if !self.serve(signed, contents, StagingStep::Staged, origin) {
            self.unsigned_releases.insert(id);
            return;
        }
        self.unsigned_releases.remove(&id);
        self.outputs.push_back(ReleaseOutput::Changed(id));
        if origin {
            // The store keeps a seeded release until `Retain` first names it, and then only while
            // it is named.
            self.retain_known();
        }
    }

    /// Requests a release's missing chunks as if for the first time. After a long stall, the
    /// neighbors may have wrong information about this node.
    pub fn request_again(&mut self, release: ReleaseId) {
        let is_fetching_content = |local_release: &&LocalRelease| {
            matches!(local_release.step, StagingStep::FetchingContent)
        };
        if self.releases.get(&release).filter(is_fetching_content).is_some() {
            self.outputs.push_back(ReleaseOutput::Store(StoreCommand::Prepare { release }));
        }
    }

    /// Drops every release that is not in `keep`.
    pub fn retain(&mut self, keep: &BTreeSet<ReleaseId>) {
        let dropped_ids: Vec<_> =
            self.releases.keys().filter(|id| !keep.contains(id)).copied().collect();
        if dropped_ids.is_empty() {
            return;
        }
        for id in dropped_ids {
            self.releases.remove(&id);
            self.outputs.push_back(ReleaseOutput::Unwant(id));
            self.outputs.push_back(ReleaseOutput::Changed(id));
        }
        self.retain_known();
    }

    fn retain_known(&mut self) {
        let keep = self.releases().collect_set();
        self.outputs.push_back(ReleaseOutput::Store(StoreCommand::Retain { keep }));
    }

    /// Retries failed transfers whose pause is over.
    pub fn retry_failed(&mut self, now: Instant) {
        let is_due = |local_release: &LocalRelease| matches!(local_release.step, StagingStep::Failed { retry_at: again_at, .. } if again_at <= now);
        let due_ids: Vec<_> =
            self.releases.iter().filter(|(_, it)| is_due(it)).map(|(id, _)| *id).collect();
        for id in due_ids {
            self.start_fetch(id);
        }
    }

    /// Returns when [`ReleaseManager::retry_failed`] has something to do.
    pub fn poll_timeout(&self) -> Option<Instant> {
        let retry_time = |local_release: &LocalRelease| match local_release.step {
            StagingStep::Failed { retry_at: again_at, .. } => Some(again_at),
            _ => None,
        };
        self.releases.values().map(retry_time).fold(None, earliest)
    }

    pub fn poll_output(&mut self) -> Option<ReleaseOutput> {
        self.outputs.pop_front()
    }

    /// Whether a release is whole, verified and synced.
    pub fn is_staged(&self, release: ReleaseId) -> bool {
        self.releases.get(&release).is_some_and(|local_release| local_release.step.is_staged())
    }

    /// Whether a release is staged, and no check of it is under way.
    pub fn is_startable(&self, release: ReleaseId) -> bool {
        self.releases
            .get(&release)
            .is_some_and(|local_release| matches!(local_release.step, StagingStep::Staged))
    }

    /// Whether the store is working on a release, which needs nothing from other nodes meanwhile.
    pub fn waits_for_disk(&self, release: ReleaseId) -> bool {
        let step = self.releases.get(&release).map(|local_release| &local_release.step);
        matches!(
            step,
            Some(
                StagingStep::Preparing
                    | StagingStep::Sealing
                    | StagingStep::Offered
                    | StagingStep::Checking { .. }
            )
        )
    }

    /// Returns the damage that the last check of a release has found, repaired or not.
    pub fn damage(&self, release: ReleaseId) -> Option<&str> {
        self.releases.get(&release)?.damage.as_deref()
    }

    /// Whether a release is damaged, and not repaired yet.
    pub fn is_damaged(&self, release: ReleaseId) -> bool {
        self.damage(release).is_some() && !self.is_staged(release)
    }

    pub fn staged(&self) -> impl Iterator<Item = ReleaseId> {
        self.releases
            .iter()
            .filter(|(_, local_release)| local_release.step.is_staged())
            .map(|(id, _)| *id)
    }

    /// Returns releases that are not staged yet.
    pub fn fetching(&self) -> impl Iterator<Item = ReleaseId> {
        self.releases
            .iter()
            .filter(|(_, local_release)| !local_release.step.is_staged())
            .map(|(id, _)| *id)
    }

    /// Returns the errors of releases whose last attempt failed, or that wait for their repair.
    pub fn errors(&self) -> impl Iterator<Item = (ReleaseId, String)> {
        self.releases.iter().filter_map(|(id, local_release)| match &local_release.step {
            StagingStep::Failed { reason, .. } => {
                Some((*id, text::shorten(reason, ERROR_BYTES_MAX)))
            }
            StagingStep::Staged | StagingStep::Checking { .. } => None,
            _ => local_release
                .damage
                .as_ref()
                .or(local_release.failure.as_ref())
                .map(|error| (*id, text::shorten(error, ERROR_BYTES_MAX))),
        })
    }

    /// Returns all releases, staged or not.
    pub fn releases(&self) -> impl Iterator<Item = ReleaseId> {
        self.releases.keys().copied()
    }

    /// Returns the headers of all releases, staged or not.
    pub fn headers(&self) -> impl Iterator<Item = (&SignedHeader, &Header)> {
        self.releases.values().map(|local_release| (&local_release.signed, &local_release.header))
    }

    /// Returns the name of the service that a release is for, if this node has the release or
    /// fetches it.
    pub fn service_name(&self, release: ReleaseId) -> Option<&ServiceName> {
        self.releases.get(&release).map(|local_release| &local_release.header.service)
    }

    /// Returns a release's service definition, once its manifest is here.
    pub fn service(&self, release: ReleaseId) -> Option<&ServiceSpec> {
        self.releases.get(&release)?.contents.as_ref()?.service.as_ref()
    }
}

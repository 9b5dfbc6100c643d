//! Seeding adds a release to the mesh, by packing a directory or by importing a release file. The
//! work runs on blocking threads, outside the node's loop.
//!
//! A *portion* is a run of chunks of one file that is offered to other nodes while the rest of the
//! directory is still being read.

use std::cell::Cell;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use baton_agent::releases::StoreEvent;
use baton_base::id::{ChunkHash, MeshId, NodeId, Sequence};
use baton_base::level::Level;
use baton_host::priority::run_at_low_priority;
use baton_mesh::chunk::ChunkRef;
use baton_mesh::signed_header::SignedHeader;
use baton_mesh::trust::credential::{KnownCredentials, Signer};
use baton_protocol::node::{Input, Node};
use baton_release::header::{ReadHeader as _, SourceKind};
use baton_release::portion::{Portion, PortionEvent};
use baton_release::trust::release::{self, ReleaseError};
use baton_rollout::log::event::CommandRejection;
use baton_upload::UploadReceiver;
use tokio::sync::{mpsc, oneshot};

use super::Driver;
use super::handle::{SeedError, SeedSpec, SeededRelease, SeededUpload};
use super::pack_progress::PackTracker;
use super::storage::{contents, contents_of};
use baton_files::error::{IoContext as _, SourceError, StoreError};
use baton_files::runnable::check_runnable;
use baton_host::build_job::BuildJob;
use baton_host::config::UnitConfig;
use baton_host::store::{
    PackProgress, PackRequest, PackedRelease, PortionSink, ReleaseDescription, ReleaseFile, Store,
    release_file_head,
};
use baton_host::{clock, versions};
use baton_service::container::ContainerEngines;

/// How long a seed waits for an older release to be removed. After that it retries anyway.
const REMOVAL_TIMEOUT: Duration = Duration::from_secs(20);

const FREE_SPACE_POLL_INTERVAL: Duration = Duration::from_millis(100);

/// Event that a running seed sends to the node's loop.
pub(super) enum SeedEvent {
    /// A portion or the whole release is offered, or the offer has failed.
    Store(StoreEvent),
    Finished(SeedOutcome),
}

/// Result of one seed, with the request and its reply channel.
pub(super) struct SeedOutcome {
    pub(super) result: Result<SeededRelease, SeedError>,
    pub(super) seed: SeedSpec,
    pub(super) reply_tx: oneshot::Sender<Result<SeededRelease, SeedError>>,
}

impl SeedOutcome {
    pub(super) fn reply(self) {
        let _ = self.reply_tx.send(self.result);
    }
}

/// Starts seeds, and receives their events.
pub(super) struct SeedTasks {
    event_tx: mpsc::UnboundedSender<SeedEvent>,
    event_rx: mpsc::UnboundedReceiver<SeedEvent>,
    packing: PackTracker,
}

impl SeedTasks {
    /// Returns whether no directory is being packed.
    pub(super) fn is_idle(&self) -> bool {
        self.packing.list().is_empty()
    }

    pub(super) fn new(packing: PackTracker) -> Self {
        // Every event belongs to an API request, so the number of requests and the portion quota
        // bound the queue.
        let (events, event_rx) = mpsc::unbounded_channel();
        Self { event_tx: events, event_rx, packing }
    }

    pub(super) async fn next(&mut self) -> Option<SeedEvent> {
        self.event_rx.recv().await
    }

    /// Starts a seed once `required_free_bytes` bytes are free on the disk.
    fn start(
        &self,
        context: SeedContext,
        seed: SeedSpec,
        reply_tx: oneshot::Sender<Result<SeededRelease, SeedError>>,
        required_free_bytes: u64,
    ) {
        let (events, packing) = (self.event_tx.clone(), self.packing.clone());
        tokio::task::spawn_blocking(move || {
            context.wait_for_free_space(required_free_bytes);
            let on_progress = |progress| packing.update(&seed.source, progress);
            let result = run_at_low_priority(|| match &seed.upload {
                Some(SeededUpload::Files(list)) => context.sign_upload(&seed, *list, &on_progress),
                Some(SeededUpload::Release(upload)) => {
                    let file = ReleaseFile::from_head(upload.head.clone())?;
                    context.import(file, &|chunk| upload.chunks.read(chunk))
                }
                None if seed.source.is_dir() => context
                    .pack(&seed, &on_progress, &|event| drop(events.send(SeedEvent::Store(event)))),
                None => context.import_file(&seed),
            });
            if let Ok(seeded) = &result {
                context.engines.load(&context.store, seeded.header.id());
            }
            packing.remove(&seed.source);
            let _ = events.send(SeedEvent::Finished(SeedOutcome { result, seed, reply_tx }));
        });
    }
}

impl Driver {
    pub(super) fn seed(
        &self,
        seed: SeedSpec,
        reply_tx: oneshot::Sender<Result<SeededRelease, SeedError>>,
    ) {
        self.seed_when_free(seed, reply_tx, 0);
    }

    fn seed_when_free(
        &self,
        seed: SeedSpec,
        reply_tx: oneshot::Sender<Result<SeededRelease, SeedError>>,
        required_free_bytes: u64,
    ) {
        let context = SeedContext {
            store: Arc::clone(&self.resources.store),
            publisher: self.resources.publisher.clone(),
            node: self.node.id(),
            mesh: self.node.config().mesh,
            level: self.node.cluster().level(),
            credentials: self.node.cluster().credentials().clone(),
            known_releases: self.known_releases(),
            deployed_sequence: self
                .node
                .cluster()
                .groups()
                .values()
                .filter_map(|group| group.sequence)
                .max(),
            engines: ContainerEngines::from_config(&self.config),
            units: self.config.groups.values().map(|group| group.unit.clone()).collect(),
            has_converted: self.config.groups.values().any(|group| group.converted.is_some()),
        };
        self.seeds.start(context, seed, reply_tx, required_free_bytes);
    }

    /// Asks the node to remove an expendable release, such as one that is kept only for rollbacks.
    /// Returns whether one was removed.
    fn make_room(&mut self, missing: u64) -> bool {
        let release_count = |node: &Node| node.agent().release_manager().releases().count();
        let count_before = release_count(&self.node);
        self.feed(Input::Store(StoreEvent::NoRoomToSeed { missing_bytes: missing }));
        release_count(&self.node) < count_before
    }

    fn known_releases(&self) -> Vec<SignedHeader> {
        let registered = self.node.cluster().releases().values().map(|it| it.signed.clone());
        let local = self.node.agent().release_manager().headers().map(|(signed, _)| signed.clone());
        registered.chain(local).collect()
    }

    pub(super) fn handle_seed_event(&mut self, seed_event: SeedEvent) {
        match seed_event {
            SeedEvent::Store(event) => self.feed(Input::Store(event)),
            SeedEvent::Finished(outcome) => self.handle_seed_outcome(outcome),
        }
    }

    fn handle_seed_outcome(&mut self, outcome: SeedOutcome) {
        if let Err(SeedError::NoRoom { missing, .. }) = outcome.result {
            let free_bytes = self.resources.store.free_bytes().unwrap_or_default();
            if self.make_room(missing) {
                return self.seed_when_free(
                    outcome.seed,
                    outcome.reply_tx,
                    free_bytes.saturating_add(missing),
                );
            }
        }
        if let Ok(seeded) = &outcome.result {
            match contents(&self.resources.store, seeded.header.id()) {
                Ok(contents) => {
                    let header = seeded.header.clone();
                    let event = StoreEvent::Present { header, contents, origin: true };
                    self.feed(Input::Store(event));
                }
                Err(error) => tracing::error!(%error, "what was seeded"),
            }
        }
        outcome.reply();
    }
}

/// Copy of the node state that packing and importing need, because they run outside the node's
/// loop.
struct SeedContext {
    store: Arc<Store>,
    publisher: Option<Arc<Signer>>,
    node: NodeId,
    mesh: MeshId,
    level: Level,
    credentials: KnownCredentials,
    known_releases: Vec<SignedHeader>,
    /// Highest sequence that a group has had. Its release may have been removed since.
    deployed_sequence: Option<Sequence>,
    units: Vec<UnitConfig>,
    /// Whether a group keeps the commands of its former units.
    has_converted: bool,
    engines: ContainerEngines,
}

impl SeedContext {
    /// Waits while the store removes a release. Otherwise the next attempt would ask for the
    /// removal of one more.
    fn wait_for_free_space(&self, required_free_bytes: u64) {
        let deadline = Instant::now() + REMOVAL_TIMEOUT;
        let is_free = || self.store.free_bytes().is_ok_and(|free| free >= required_free_bytes);
        while !is_free() && Instant::now() < deadline {
            std::thread::sleep(FREE_SPACE_POLL_INTERVAL);
        }
    }

    fn has_adopted_unit(&self) -> bool {
        self.has_converted || self.units.iter().any(UnitConfig::is_adopted)
    }

    /// Rejects a release that needs a higher feature level than the mesh has, because some servers
    /// may be unable to read it.
    fn check_level(&self, signed: &SignedHeader) -> Result<(), SeedError> {
        let (needed, current) = (Level::for_frame(&signed.bytes), self.level);
        if needed <= current {
            return Ok(());
        }
        let rejection = CommandRejection::NeedsLevel { needed, current };
        Err(SeedError::Source(format!(
            "the release has no baton.toml, or one with newer keys: {rejection}"
        )))
    }

    fn pack_request(&self, seed: &SeedSpec) -> Result<PackRequest, SeedError> {
        // The directory of a service also holds files that belong to the server, such as uploads.
        let source_units = self.units.iter().filter(|unit| unit.directory == seed.source);
        let now = clock::wall();
        let headers = self.known_releases.iter().filter_map(|signed| signed.header().ok());
        let taken_versions = headers.clone().map(|header| header.version);
        let headers = headers.filter(|header| !header.is_from_future(now));
        let highest_sequence =
            headers.map(|header| header.sequence).max().max(self.deployed_sequence);
        let version = seed
            .version
            .clone()
            .map_or_else(|| versions::reserve(self.store.root(), taken_versions), Ok);
        Ok(PackRequest {
            source: seed.source.clone(),
            service: seed.service.clone(),
            version: version.at("reserve a version in", self.store.root())?,
            sequence: highest_sequence.unwrap_or_default().next(),
            expires: None,
            origin: baton_base::codec::without_fields_above(self.level, seed.origin.clone()),
            build: seed.build.clone(),
            excluded_paths: source_units.flat_map(|unit| unit.persist.clone()).collect(),
            source_kind: seed.source_kind,
            known_releases: self.known_releases.clone(),
        })
    }

    /// Makes a release that is signed with a job's key. Nothing is offered to other nodes before it
    /// is signed.
    fn pack_for_job(
        &self,
        seed: &SeedSpec,
        job: BuildJob,
        on_progress: &(dyn Fn(PackProgress) + Sync),
    ) -> Result<SeededRelease, SeedError> {
        check_runnable(&seed.source, self.has_adopted_unit())?;
        let packed = self.store.pack(&self.pack_request(seed)?, on_progress)?;
        let verify = |signed: &SignedHeader| release::verify(signed, self.mesh, &self.credentials);
        let sign = || {
            self.check_level(&packed.signed)?;
            if !packed.signed.signatures.is_empty() {
                return Ok(verify(&packed.signed).map(|_| packed.signed.clone())?);
            }
            let signed = job.await_signature(&packed.signed).ok_or(SeedError::Unsigned)?;
            verify(&signed)?;
            Ok(self.store.set_signatures(packed.id, signed.signatures)?)
        };
        let signed: Result<_, SeedError> = sign();
        if signed.is_err() {
            self.store.remove_unsigned(packed.id)?;
        }
        Ok(SeededRelease { header: signed?, already_staged: packed.was_staged })
    }

    /// Makes a signed release of a directory.
    fn pack(
        &self,
        seed: &SeedSpec,
        on_progress: &(dyn Fn(PackProgress) + Sync),
        events: &(dyn Fn(StoreEvent) + Sync),
    ) -> Result<SeededRelease, SeedError> {
        if let Some(job) = seed.job {
            return self.pack_for_job(seed, job, on_progress);
        }
        let publisher = self.publisher.as_ref().ok_or(SeedError::NotAPublisher)?;
        let service_in_spec = match seed.source_kind {
            SourceKind::Plain => None,
            SourceKind::Project => check_runnable(&seed.source, self.has_adopted_unit())?,
        };
        if let Some(service) = seed.service.as_ref().or(service_in_spec.as_ref()) {
            release::check_publisher(self.credentials.newest(publisher.credential()), service)?;
        }
        let request = self.pack_request(seed)?;
        let is_signed = |packed: &PackedRelease| {
            release::verify(&packed.signed, self.mesh, &self.credentials).is_ok()
        };
        let offered_release = Cell::new(None);
        let offer = |packed: &PackedRelease| {
            if self.check_level(&packed.signed).is_ok() {
                let signed = packed.signed.clone();
                let header =
                    if is_signed(packed) { signed } else { publisher.sign_frame(signed.bytes) };
                offered_release.set(Some(packed.id));
                events(StoreEvent::Offered { header, contents: contents_of(&packed.manifest) });
            }
        };
        let withdraw = |error: &StoreError| {
            offered_release.get().into_iter().for_each(|release| {
                events(StoreEvent::Failed { release, reason: error.to_string() })
            });
        };
        let portioned_service = OnceLock::new();
        let send = &|signed, portion: Portion| {
            portioned_service.get_or_init(|| portion.service.clone());
            events(StoreEvent::Portion(PortionEvent::Cut(signed, portion)));
        };
        let end_portions = || {
            portioned_service.get().into_iter().for_each(|service| {
                events(StoreEvent::Portion(PortionEvent::ReadFinished(service.clone())))
            })
        };
        let portion_sink = PortionSink { seed: self.node, signer: publisher, send };
        let packed =
            self.store.pack_and_offer(&request, on_progress, Some(portion_sink), &|packed| {
                end_portions();
                offer(packed);
            });
        end_portions();
        if packed.is_err() && portioned_service.get().is_some() {
            // The open files would occupy disk space that the next attempt needs.
            self.store.discard_portions(portioned_service.get());
        }
        // Another seed of the same files may have succeeded.
        let is_offer_broken = offered_release.get().is_some_and(|it| !self.store.is_staged(it));
        let packed = packed.inspect_err(|error| {
            if is_offer_broken {
                withdraw(error);
            }
        })?;
        self.check_level(&packed.signed).inspect_err(|_| self.store.forget_packed(packed.id))?;
        let header = self.ensure_signed(publisher, packed.signed).inspect_err(withdraw)?;
        Ok(SeededRelease { header, already_staged: packed.was_staged })
    }

    /// Makes a signed release of an admin's upload, and writes only the files that have changed.
    fn sign_upload(
        &self,
        seed: &SeedSpec,
        list: ChunkHash,
        on_progress: &(dyn Fn(PackProgress) + Sync),
    ) -> Result<SeededRelease, SeedError> {
        let publisher = self.publisher.as_ref().ok_or(SeedError::NotAPublisher)?;
        let (entries, chunks) = UploadReceiver::for_admins(self.store.root())
            .and_then(|receiver| receiver.packed_files(list))
            .map_err(|error| SeedError::Source(error.message))?;
        let release = ReleaseDescription::of_entries(&self.pack_request(seed)?, entries)?;
        let credential = self.credentials.newest(publisher.credential());
        release::check_publisher(credential, &release.header.service)?;
        let signed = publisher.sign_frame(release.header_frame());
        self.check_level(&signed)?;
        let file = ReleaseFile::from_head(release_file_head(&signed, &release.frame, None))?;
        let (files, bytes) = (release.header.file_count, release.header.size_bytes);
        let written_bytes = AtomicU64::new(0);
        let find_chunk = |chunk: ChunkRef| {
            let bytes_done = written_bytes.fetch_add(chunk.len.into(), Ordering::Relaxed);
            let files_done = (files as f64 * bytes_done as f64 / bytes as f64) as u64;
            on_progress(PackProgress { files_done, files, bytes_done, bytes });
            chunks.read(chunk)
        };
        let (header, already_staged) =
            self.store.import(file, &self.known_releases, false, &find_chunk)?;
        Ok(SeededRelease { header: self.ensure_signed(publisher, header)?, already_staged })
    }

    /// Signs a staged release, unless the mesh trusts its signature. The signer of a known version may
    /// have been revoked.
    fn ensure_signed(
        &self,
        publisher: &Signer,
        signed: SignedHeader,
    ) -> Result<SignedHeader, StoreError> {
        if release::verify(&signed, self.mesh, &self.credentials).is_ok() {
            return Ok(signed);
        }
        self.store.set_signatures(signed.id(), publisher.sign_frame(signed.bytes).signatures)
    }

    fn import_file(&self, seed: &SeedSpec) -> Result<SeededRelease, SeedError> {
        let path = seed.source.display();
        if seed.service.is_some() || seed.version.is_some() {
            let text = format!("{path} was signed with its service and version; do not name them");
            return Err(SeedError::Source(text));
        }
        self.import(ReleaseFile::open(&seed.source)?, &|_| None)
    }

    /// Imports a release that was signed elsewhere. It is written to disk only if the mesh trusts
    /// it.
    fn import(
        &self,
        file: ReleaseFile,
        find_chunk: &(dyn Fn(ChunkRef) -> Option<Vec<u8>> + Sync),
    ) -> Result<SeededRelease, SeedError> {
        self.check_level(&file.signed)?;
        release::verify(&file.signed, self.mesh, &self.credentials)
            .and_then(|trusted| trusted.check_time(clock::wall()))?;
        let (header, was_staged) =
            self.store.import(file, &self.known_releases, self.has_adopted_unit(), find_chunk)?;
        Ok(SeededRelease { header, already_staged: was_staged })
    }
}

impl From<ReleaseError> for SeedError {
    fn from(error: ReleaseError) -> Self {
        Self::Source(error.to_string())
    }
}

impl From<StoreError> for SeedError {
    fn from(error: StoreError) -> Self {
        let reason = error.to_string();
        if let StoreError::Source { cause: SourceError::Incomplete, .. } = error {
            return Self::Incomplete(reason);
        }
        match error.missing_bytes() {
            Some(missing) => Self::NoRoom { missing, reason },
            None => Self::Source(reason),
        }
    }
}

#[cfg(test)]
mod tests {
    use baton_mesh::trust::credential::Rights;
    use baton_mesh::trust::key::SecretKey;
    use tempfile::tempdir;

    use super::*;

    /// Otherwise a server would be taken out of service before the mistake is found.
    #[test]
    fn directory_without_a_way_to_run_the_service_is_rejected() {
        let (data, source) = (tempdir().unwrap(), tempdir().unwrap());
        std::fs::write(source.path().join("baton.toml"), "service = 'web'").unwrap();
        let (key, name) = (SecretKey::from_seed([1; 32]), "web1".parse().unwrap());
        let context = SeedContext {
            deployed_sequence: None,
            store: Arc::new(Store::open(data.path()).unwrap()),
            publisher: Some(Arc::new(Signer::issue(&key, key.clone(), name, Rights::all(), None))),
            node: NodeId(key.public()),
            mesh: MeshId(key.public()),
            credentials: KnownCredentials::default(),
            known_releases: Vec::new(),
            level: Level::HIGHEST,
            engines: ContainerEngines::default(),
            units: Vec::new(),
            has_converted: false,
        };
        let seed = SeedSpec {
            source: source.path().to_owned(),
            service: None,
            version: None,
            origin: None,
            build: None,
            job: None,
            source_kind: SourceKind::Project,
            upload: None,
        };
        let refused = context.pack(&seed, &|_| {}, &drop).unwrap_err().to_string();
        assert!(refused.contains("no baton.toml that says how to run the service"), "{refused}");
    }
}

//! The store thread: it executes the node's store commands and writes incoming chunks, one at a
//! time, and reports the results.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::mpsc::Sender;

use baton_base::id::ReleaseId;
use baton_base::limits::CHUNK_BYTES_MAX;
use baton_mesh::compression::Encoding;
use baton_mesh::swarm::{ObjectId, ReleasePart, TransferEvent};
use baton_release::manifest::Manifest;
use baton_release::portion::{PortionCommand, PortionEvent};
use baton_rollout::agent::releases::{CheckScope, ManifestContents, StoreCommand, StoreEvent};
use tokio::sync::mpsc;

use super::payload_cache::PayloadCache;
use baton_files::error::StoreError;
use baton_host::store::{BeginOutcome, Store};
use baton_net::{BulkEvent, BulkFrame};
use baton_service::container::ContainerEngines;

/// Capacity of the result queue to the node's loop. When it is full the store blocks, which also
/// slows the network.
const RESULTS_MAX: usize = 256;

/// Number of queued frames that are written before the loop is woken with their results.
const WRITE_BATCH_FRAMES: usize = 8;

#[derive(Debug)]
pub(super) enum StoreResult {
    /// A command is done.
    Event(StoreEvent),
    /// Chunks were written, or are corrupt.
    Transfer(TransferEvent),
}

enum StoreJob {
    Command(StoreCommand),
    Chunk(BulkEvent),
}

/// Starts the thread that does all writing, in order. Returns the channels for its commands and its
/// results.
pub(super) fn start(
    store: Arc<Store>,
    engines: ContainerEngines,
    mut chunks: mpsc::Receiver<BulkEvent>,
    payloads: Arc<PayloadCache>,
) -> std::io::Result<(mpsc::UnboundedSender<StoreCommand>, mpsc::Receiver<StoreResult>)> {
    // Each release has at most one command in progress, which bounds the queue. The loop must never
    // wait for the store, because the store may be waiting for the loop.
    let (commands, mut command_rx) = mpsc::unbounded_channel::<StoreCommand>();
    let (result_tx, result_rx) = mpsc::channel(RESULTS_MAX);
    let check_tx = start_checker(Arc::clone(&store), result_tx.clone())?;
    let runtime = tokio::runtime::Builder::new_current_thread().build()?;
    std::thread::Builder::new().name("store".to_owned()).spawn(move || {
        while let Some(job) = runtime.block_on(next_job(&mut command_rx, &mut chunks)) {
            let results = match job {
                StoreJob::Command(command) => {
                    Vec::from_iter(apply(&store, &engines, &check_tx, command))
                }
                StoreJob::Chunk(chunk) => write_batch(&store, &payloads, chunk, &mut chunks),
            };
            if results.into_iter().any(|result| result_tx.blocking_send(result).is_err()) {
                return;
            }
        }
    })?;
    Ok((commands, result_rx))
}

/// Waits for the next job. Commands and chunks can be taken in any order, because `Seal` (which
/// completes a release) is only sent after the last chunk was written.
async fn next_job(
    commands: &mut mpsc::UnboundedReceiver<StoreCommand>,
    chunks: &mut mpsc::Receiver<BulkEvent>,
) -> Option<StoreJob> {
    tokio::select! {
        command = commands.recv() => command.map(StoreJob::Command),
        chunk = chunks.recv() => chunk.map(StoreJob::Chunk),
    }
}

/// Starts the thread that checks releases. It only reads, so chunks need not wait for it.
fn start_checker(
    store: Arc<Store>,
    result_tx: mpsc::Sender<StoreResult>,
) -> std::io::Result<Sender<(ReleaseId, CheckScope)>> {
    let (check_tx, check_rx) = std::sync::mpsc::channel();
    std::thread::Builder::new().name("check".to_owned()).spawn(move || {
        for (release, scope) in check_rx {
            let damage = find_damage(&store, release, scope);
            damage
                .iter()
                .for_each(|damage| tracing::warn!(release = release.short(), damage, "repairing"));
            let _ = result_tx
                .blocking_send(StoreResult::Event(StoreEvent::Checked { release, damage }));
        }
    })?;
    Ok(check_tx)
}

/// Checks a release. Returns a description of its damage, or `None` if it is intact.
pub(super) fn find_damage(store: &Store, release: ReleaseId, scope: CheckScope) -> Option<String> {
    let damaged_paths = match scope {
        CheckScope::All => store.check(release),
        CheckScope::Unverified => store.check_changed(release),
    };
    match damaged_paths.as_deref() {
        Ok([]) => None,
        Ok([path]) => Some(format!("damage in {}", path.display())),
        Ok([path, more @ ..]) => {
            Some(format!("damage in {} and {} more", path.display(), more.len()))
        }
        Err(error) => Some(error.to_string()),
    }
}

fn apply(
    store: &Arc<Store>,
    engines: &ContainerEngines,
    check_tx: &Sender<(ReleaseId, CheckScope)>,
    command: StoreCommand,
) -> Option<StoreResult> {
    let (release, result) = match command {
        StoreCommand::Begin { header } => {
            let release = header.id();
            match store.retry_after_purge(|| store.begin(&header)) {
                Ok(BeginOutcome::Staged) if store.header(release).is_ok_and(|it| it != header) => {
                    let contents = store
                        .set_signatures(release, header.signatures.clone())
                        .and_then(|_| contents(store, release));
                    (
                        release,
                        contents.map(|contents| StoreEvent::Present {
                            header,
                            contents,
                            origin: false,
                        }),
                    )
                }
                Ok(_) => return None,
                Err(error) => (release, Err(error)),
            }
        }
        StoreCommand::Prepare { release } => {
            (release, store.retry_after_purge(|| prepare(store, engines, release)))
        }
        StoreCommand::Seal { release } => {
            let seal_result = store.seal(release).map(|()| engines.load(store, release));
            (release, seal_result.map(|()| StoreEvent::Sealed { release }))
        }
        StoreCommand::Check { release, scope } => {
            let _ = check_tx.send((release, scope));
            return None;
        }
        StoreCommand::Portion(PortionCommand::Reserve(id, portion)) => {
            let reserved = store.reserve_portion(id, &portion);
            let reserved = reserved.inspect_err(
                |error| tracing::warn!(%error, "chunks wait until their release is whole"),
            );
            return reserved.ok()?.then_some(StoreResult::Event(StoreEvent::Portion(
                PortionEvent::Reserved(id, portion),
            )));
        }
        StoreCommand::Portion(PortionCommand::Discard(service)) => {
            store.discard_portions(Some(&service));
            return None;
        }
        StoreCommand::Retain { keep } => {
            retire(store, &keep);
            engines.prune(store);
            return None;
        }
    };
    Some(StoreResult::Event(result.unwrap_or_else(|error| failure_event(release, &error))))
}

/// Removes releases. Another thread deletes their files, so that the next release does not wait for
/// that.
fn retire(store: &Arc<Store>, keep: &BTreeSet<ReleaseId>) {
    let warn = |error: &StoreError| tracing::warn!(%error, "removing releases");
    if !store.retire(keep).inspect_err(warn).is_ok_and(|it| it.is_empty()) {
        let store = Arc::clone(store);
        std::thread::spawn(move || store.purge().inspect_err(warn));
    }
}

fn failure_event(release: ReleaseId, error: &StoreError) -> StoreEvent {
    tracing::error!(%error, "store");
    let reason = error.to_string();
    match error.missing_bytes() {
        Some(missing) => StoreEvent::NoRoom { release, missing_bytes: missing, reason },
        None => StoreEvent::Failed { release, reason },
    }
}

/// Returns what the node needs to know of a release's manifest.
pub(super) fn contents(store: &Store, release: ReleaseId) -> Result<ManifestContents, StoreError> {
    store.manifest(release).map(|manifest| contents_of(&manifest))
}

pub(super) fn contents_of(manifest: &Manifest) -> ManifestContents {
    ManifestContents {
        chunks: manifest.unique_chunks().into(),
        service: manifest.service().cloned(),
    }
}

fn prepare(
    store: &Store,
    engines: &ContainerEngines,
    release: ReleaseId,
) -> Result<StoreEvent, StoreError> {
    let prepared = store.prepare(release)?;
    engines.check_space(store, &prepared)?;
    let have = prepared.present;
    Ok(StoreEvent::Prepared { release, contents: contents(store, release)?, have })
}

/// Writes `first` and some of the chunks queued behind it.
fn write_batch(
    store: &Store,
    payloads: &PayloadCache,
    first: BulkEvent,
    chunks: &mut mpsc::Receiver<BulkEvent>,
) -> Vec<StoreResult> {
    let queued = std::iter::from_fn(|| chunks.try_recv().ok());
    let batch = std::iter::once(first).chain(queued).take(WRITE_BATCH_FRAMES);
    batch.filter_map(|event| receive(store, payloads, event)).collect()
}

/// Decodes a frame and writes its chunks. The store, and not the sender, says how many bytes it may
/// decode to.
fn write_frame(store: &Store, frame: &BulkFrame) -> Result<(), StoreError> {
    let ObjectId { release, part } = frame.object;
    let corrupt_error = || StoreError::ChunkHashMismatch { release, index: frame.chunks.first() };
    let lens = store.chunk_lens(frame.object, frame.chunks)?;
    let plain_len = lens.iter().map(|len| *len as usize).sum();
    if plain_len > CHUNK_BYTES_MAX {
        return Err(corrupt_error());
    }
    let plain = frame.encoding.decode(&frame.payload, plain_len).map_err(|_| corrupt_error())?;
    let mut rest = &plain[..];
    for (index, len) in frame.chunks.iter().zip(lens) {
        let bytes = rest.split_off(..len as usize).ok_or_else(corrupt_error)?;
        match part {
            ReleasePart::Manifest => store.write_manifest_piece(release, index, bytes)?,
            ReleasePart::Content => store.write_chunk(release, index, bytes)?,
        };
    }
    Ok(())
}

fn receive(store: &Store, payloads: &PayloadCache, event: BulkEvent) -> Option<StoreResult> {
    // The frame keeps its share of the queue's capacity until it is written.
    let BulkEvent { from, frame, queue_permit: _queue_permit } = event;
    let (object, chunks, wire_bytes) = (frame.object, frame.chunks, frame.wire_bytes());
    match write_frame(store, &frame) {
        Ok(()) => {
            if frame.encoding == Encoding::Zstd {
                payloads.add_compressed((object, chunks), &frame.payload);
            }
            Some(StoreResult::Transfer(TransferEvent::Verified {
                object,
                chunks,
                wire_bytes,
                from,
            }))
        }
        Err(StoreError::ChunkHashMismatch { .. } | StoreError::NoChunk { .. }) => {
            Some(StoreResult::Transfer(TransferEvent::Corrupt { object, chunks, from }))
        }
        // The release was dropped, so nobody waits for it.
        Err(StoreError::Unknown(_) | StoreError::NoManifest(_)) => None,
        // A full disk gets no special handling here: many chunks fail at once, and the next attempt
        // finds out how much space is missing.
        Err(error) => {
            let (release, reason) = (object.release, error.to_string());
            Some(StoreResult::Event(StoreEvent::Failed { release, reason }))
        }
    }
}

/// Reads a chunk and verifies it. Does blocking I/O.
pub(super) fn read_chunk(
    store: &Store,
    object: ObjectId,
    index: u32,
) -> Result<Vec<u8>, StoreError> {
    match object.part {
        ReleasePart::Manifest => store.read_manifest_piece(object.release, index),
        ReleasePart::Content => store.read_chunk(object.release, index),
    }
}

#[cfg(test)]
mod tests {
    use baton_base::id::{NodeId, Sequence};
    use baton_mesh::chunk::ChunkSet;
    use baton_mesh::compression::compress;
    use tempfile::TempDir;
    use tokio::sync::Semaphore;

    use super::*;
    use baton_host::store::PackRequest;

    /// Returns a store with a release of two files: a thousand times `a`, and as many `b`.
    fn staged_release() -> (Store, ReleaseId, TempDir) {
        let (data, source) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
        for name in ["a", "b"] {
            std::fs::write(source.path().join(name), name.repeat(1000)).unwrap();
        }
        let store = Store::open(data.path()).unwrap();
        let request = PackRequest {
            source: source.path().to_owned(),
            service: Some("web".parse().unwrap()),
            version: "v1".parse().unwrap(),
            sequence: Sequence(1),
            expires: None,
            origin: None,
            build: None,
            excluded_paths: Vec::new(),
            known_releases: Vec::new(),
        };
        let release = store.pack(&request, &|_| {}).unwrap().id;
        (store, release, data)
    }

    /// Returns whether the frame is verified. Otherwise it must count as corrupt.
    fn is_verified(store: &Store, payloads: &PayloadCache, frame: BulkFrame) -> bool {
        let queue_permit = Arc::new(Semaphore::new(1)).try_acquire_owned().unwrap();
        match receive(store, payloads, BulkEvent { from: NodeId([1; 32]), frame, queue_permit }) {
            Some(StoreResult::Transfer(TransferEvent::Verified { .. })) => true,
            Some(StoreResult::Transfer(TransferEvent::Corrupt { .. })) => false,
            other => panic!("{other:?}"),
        }
    }

    /// Without a receipt the sender would send the chunk again, until the release is deleted.
    #[test]
    fn chunk_of_a_staged_release_gets_a_receipt() {
        let ((store, release, _data), payloads) = (staged_release(), PayloadCache::default());
        for part in [ReleasePart::Manifest, ReleasePart::Content] {
            let (object, chunks) = (ObjectId { release, part }, ChunkSet::single(0));
            let frame = |bytes: Vec<u8>| BulkFrame {
                object,
                chunks,
                encoding: Encoding::Plain,
                payload: bytes.into(),
            };
            assert!(is_verified(&store, &payloads, frame(read_chunk(&store, object, 0).unwrap())));
            assert!(!is_verified(&store, &payloads, frame(b"others".to_vec())));
        }
    }

    #[test]
    fn frame_that_decodes_to_more_or_other_bytes_is_corrupt_and_is_not_forwarded() {
        let ((store, release, _data), payloads) = (staged_release(), PayloadCache::default());
        let object = ObjectId { release, part: ReleasePart::Content };
        let frame = |indexes: [u32; 2], a_count: usize, b_count: usize| BulkFrame {
            object,
            chunks: ChunkSet::from_indexes(indexes).unwrap(),
            encoding: Encoding::Zstd,
            payload: compress(("a".repeat(a_count) + &"b".repeat(b_count)).as_bytes())
                .unwrap()
                .into(),
        };
        for bad in
            [frame([0, 1], 1000, 20_000_000), frame([0, 1], 1001, 999), frame([0, 2], 1000, 1000)]
        {
            let key = (object, bad.chunks);
            assert!(!is_verified(&store, &payloads, bad));
            assert_eq!(payloads.compressed(key), None);
        }
        let good = frame([0, 1], 1000, 1000);
        assert!(is_verified(&store, &payloads, good.clone()));
        assert_eq!(payloads.compressed((object, good.chunks)), Some(Some(good.payload)));
    }
}

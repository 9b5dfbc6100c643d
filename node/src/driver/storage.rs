//! The store thread: it executes the node's store commands and writes incoming chunks, one at a
//! time, and reports the results.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::mpsc::Sender;

use baton_base::id::{NodeId, ReleaseId};
use baton_mesh::swarm::{ObjectId, ReleasePart};
use baton_release::manifest::Manifest;
use baton_release::portion::{PortionCommand, PortionEvent};
use baton_rollout::agent::releases::{CheckScope, ManifestContents, StoreCommand, StoreEvent};
use tokio::sync::mpsc;

use baton_files::error::StoreError;
use baton_host::store::{BeginOutcome, Store};
use baton_net::{BulkEvent, BulkFrame};
use baton_service::container::ContainerEngines;

/// Capacity of the result queue to the node's loop. When it is full the store blocks, which also
/// slows the network.
const RESULTS_MAX: usize = 256;

/// Queued chunks are written up to this many bytes before the loop is woken with their results.
const WRITE_BATCH_BYTES: usize = 512 * 1024;

#[derive(Debug)]
pub(super) enum StoreResult {
    /// A command is done.
    Event(StoreEvent),
    ChunkWritten {
        from: NodeId,
        object: ObjectId,
        index: u32,
    },
    /// A chunk does not match its hash.
    Corrupt {
        from: NodeId,
        object: ObjectId,
        index: u32,
    },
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
                StoreJob::Chunk(chunk) => write_batch(&store, chunk, &mut chunks),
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
    first: BulkEvent,
    chunks: &mut mpsc::Receiver<BulkEvent>,
) -> Vec<StoreResult> {
    let (mut next, mut bytes, mut results) = (Some(first), 0, Vec::new());
    while let Some(chunk) = next.take() {
        bytes += chunk.frame.bytes.len();
        results.extend(write_chunk(store, chunk));
        if bytes < WRITE_BATCH_BYTES && results.len() < RESULTS_MAX {
            next = chunks.try_recv().ok();
        }
    }
    results
}

fn write_chunk(store: &Store, chunk: BulkEvent) -> Option<StoreResult> {
    // The chunk keeps its share of the queue's capacity until it is written.
    let BulkEvent { from, frame, queue_permit: _queue_permit } = chunk;
    let BulkFrame { release, is_manifest_piece: manifest, index, bytes } = frame;
    let part = if manifest { ReleasePart::Manifest } else { ReleasePart::Content };
    let object = ObjectId { release, part };
    let write_result = match part {
        ReleasePart::Manifest => store.write_manifest_piece(release, index, &bytes),
        ReleasePart::Content => store.write_chunk(release, index, &bytes),
    };
    match write_result {
        Ok(_) => Some(StoreResult::ChunkWritten { from, object, index }),
        Err(StoreError::ChunkHashMismatch { .. }) => {
            Some(StoreResult::Corrupt { from, object, index })
        }
        // The release was dropped, so nobody waits for it.
        Err(StoreError::Unknown(_) | StoreError::NoManifest(_)) => None,
        // A full disk gets no special handling here: many chunks fail at once, and the next attempt
        // finds out how much space is missing.
        Err(error) => {
            let reason = error.to_string();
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
    use baton_base::id::Sequence;
    use tokio::sync::Semaphore;

    use super::*;
    use baton_host::store::PackRequest;

    /// Without a receipt the sender would send the chunk again, until the release is deleted.
    #[test]
    fn chunk_of_a_staged_release_gets_a_receipt() {
        let (data, source) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
        std::fs::write(source.path().join("data"), "some bytes").unwrap();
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
        let from = NodeId([1; 32]);
        for part in [ReleasePart::Manifest, ReleasePart::Content] {
            let manifest = part == ReleasePart::Manifest;
            let bytes = read_chunk(&store, ObjectId { release, part }, 0).unwrap();
            let event = |bytes: Vec<u8>| BulkEvent {
                from,
                frame: BulkFrame {
                    release,
                    is_manifest_piece: manifest,
                    index: 0,
                    bytes: bytes.into(),
                },
                queue_permit: Arc::new(Semaphore::new(1)).try_acquire_owned().unwrap(),
            };
            let good = write_chunk(&store, event(bytes));
            assert!(matches!(good, Some(StoreResult::ChunkWritten { index: 0, .. })), "{good:?}");
            let bad = write_chunk(&store, event(b"others".to_vec()));
            assert!(matches!(bad, Some(StoreResult::Corrupt { .. })), "{bad:?}");
        }
    }
}

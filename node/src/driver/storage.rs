//! The store thread: it executes the node's store commands and writes incoming chunks, one at a
//! time, and reports the results.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::mpsc::Sender;

use baton_agent::releases::{CheckScope, ManifestContents, StoreCommand, StoreEvent};
use baton_base::id::ReleaseId;
use baton_host::priority::{run_at_low_priority, spawn_low_priority};
use baton_mesh::swarm::{ObjectId, ReleasePart, TransferEvent};
use baton_release::manifest::Manifest;
use baton_release::portion::{PortionCommand, PortionEvent};
use tokio::sync::mpsc;

use super::payload_cache::PayloadCache;
use super::receiving::{DecodedFrame, PatchApplier};
use baton_files::error::StoreError;
use baton_host::store::{BeginOutcome, Store};
use baton_net::BulkEvent;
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
    /// Chunks were written or are corrupt, or the base of their patch is unusable.
    Transfer(TransferEvent),
}

enum StoreJob {
    Command(StoreCommand),
    Chunk(BulkEvent),
    Patched(DecodedFrame),
}

/// Starts the thread that does all writing, in order and at low priority. Returns the channels for its commands and its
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
    let (patch_applier, mut patched) = PatchApplier::start(Arc::clone(&store))?;
    let runtime = tokio::runtime::Builder::new_current_thread().build()?;
    spawn_low_priority("store", move || {
        while let Some(jobs) =
            runtime.block_on(next_jobs(&mut command_rx, &mut chunks, &mut patched))
        {
            let write = |frame: DecodedFrame| frame.write(&store, &payloads);
            let results = Vec::from_iter(jobs.into_iter().filter_map(|job| match job {
                StoreJob::Command(command) => apply(&store, &engines, &check_tx, command),
                StoreJob::Chunk(event) => {
                    write(DecodedFrame::new(&store, patch_applier.pass_on(event)?))
                }
                StoreJob::Patched(frame) => write(frame),
            }));
            if results.into_iter().any(|result| result_tx.blocking_send(result).is_err()) {
                return;
            }
        }
    })?;
    Ok((commands, result_rx))
}

/// Waits for the next jobs. `Seal` (which completes a release) is only sent after the last chunk was written, so
/// a command may overtake chunks.
async fn next_jobs(
    commands: &mut mpsc::UnboundedReceiver<StoreCommand>,
    chunks: &mut mpsc::Receiver<BulkEvent>,
    patched: &mut mpsc::Receiver<DecodedFrame>,
) -> Option<Vec<StoreJob>> {
    let frames: Vec<_> = tokio::select! {
        biased;
        command = commands.recv() => return command.map(|command| vec![StoreJob::Command(command)]),
        frame = patched.recv() => with_queued(frame?, patched).map(StoreJob::Patched).collect(),
        chunk = chunks.recv() => with_queued(chunk?, chunks).map(StoreJob::Chunk).collect(),
    };
    // A chunk must not overtake the command that begins its release. It would be dropped without a response, and
    // if it is the seed's only copy of the manifest, all servers would wait until the seed gives up on it.
    let earlier_commands = std::iter::from_fn(|| commands.try_recv().ok()).map(StoreJob::Command);
    Some(earlier_commands.chain(frames).collect())
}

/// Returns `first` and some of the frames queued behind it.
fn with_queued<T>(first: T, queue: &mut mpsc::Receiver<T>) -> impl Iterator<Item = T> {
    std::iter::once(first)
        .chain(std::iter::from_fn(|| queue.try_recv().ok()))
        .take(WRITE_BATCH_FRAMES)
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
        std::thread::spawn(move || run_at_low_priority(|| store.recycle().inspect_err(warn)));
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
    use baton_base::id::NodeId;
    use baton_mesh::chunk::ChunkSet;
    use baton_mesh::compression::Encoding;
    use baton_net::BulkFrame;
    use tokio::sync::Semaphore;

    use super::*;

    #[tokio::test]
    async fn chunk_waits_for_the_commands_that_came_before_it() {
        let ((command_tx, mut commands), (chunk_tx, mut chunks)) =
            (mpsc::unbounded_channel(), mpsc::channel(1));
        let (_patched_tx, mut patched) = mpsc::channel(1);
        let release = ReleaseId([1; 32]);
        for _ in 0..32 {
            let object = ObjectId { release, part: ReleasePart::Manifest };
            let frame = BulkFrame {
                object,
                chunks: ChunkSet::single(0),
                encoding: Encoding::Plain,
                payload: Arc::default(),
            };
            let queue_permit = Arc::new(Semaphore::new(1)).try_acquire_owned().unwrap();
            command_tx.send(StoreCommand::Prepare { release }).unwrap();
            chunk_tx.try_send(BulkEvent { from: NodeId([2; 32]), frame, queue_permit }).unwrap();
            let mut jobs = Vec::new();
            while jobs.len() < 2 {
                jobs.extend(next_jobs(&mut commands, &mut chunks, &mut patched).await.unwrap());
            }
            assert!(matches!(jobs[..], [StoreJob::Command(_), StoreJob::Chunk(_)]));
        }
    }
}

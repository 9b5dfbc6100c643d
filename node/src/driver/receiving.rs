//! Decodes the frames that arrive from other nodes, and writes their chunks. The store verifies each
//! chunk against the signed manifest, whatever form it has traveled in.

use std::sync::Arc;
use std::sync::mpsc::{SyncSender, TrySendError, sync_channel};

use baton_agent::releases::StoreEvent;
use baton_base::id::ReleaseId;
use baton_base::limits::CHUNK_BYTES_MAX;
use baton_files::error::StoreError;
use baton_host::priority::spawn_low_priority;
use baton_host::store::Store;
use baton_mesh::compression::{DecompressError, Encoding};
use baton_mesh::swarm::{ReleasePart, TransferEvent};
use baton_net::BulkEvent;
use tokio::sync::mpsc;

use super::patches;
use super::payload_cache::{Payload, PayloadCache};
use super::storage::StoreResult;

/// Patches that wait to be applied: more than honest senders have in flight.
const WAITING_PATCHES_MAX: usize = 4096;

/// Applied patches that wait to be written. Each holds the plain bytes of a block.
const APPLIED_PATCHES_MAX: usize = 4;

/// Reason why the chunks of a frame are not written.
#[derive(Debug)]
pub(super) enum FrameError {
    /// The sender has sent something else than these chunks.
    Corrupt,
    /// The frame is a patch, and its base is gone or damaged here.
    BaseUnusable,
    Store(StoreError),
}

impl From<DecompressError> for FrameError {
    fn from(_: DecompressError) -> Self {
        Self::Corrupt
    }
}

impl From<StoreError> for FrameError {
    fn from(error: StoreError) -> Self {
        match error {
            StoreError::ChunkHashMismatch { .. } | StoreError::NoChunk { .. } => Self::Corrupt,
            error => Self::Store(error),
        }
    }
}

/// Frame with its plain bytes, which are not verified yet. It keeps its share of the network queue's
/// capacity until it is written.
pub(super) struct DecodedFrame {
    event: BulkEvent,
    plain: Result<PlainChunks, FrameError>,
}

struct PlainChunks {
    lens: Vec<u32>,
    bytes: Payload,
    patch_base: Option<ReleaseId>,
}

impl DecodedFrame {
    /// Decodes a frame. The store, and not the sender, says how many bytes it may decode to.
    pub(super) fn new(store: &Store, event: BulkEvent) -> Self {
        let frame = &event.frame;
        let decode = || {
            let lens = store.chunk_lens(frame.object, frame.chunks.iter())?;
            let plain_len = lens.iter().map(|len| *len as usize).sum();
            let (bytes, patch_base) = match frame.encoding {
                _ if plain_len > CHUNK_BYTES_MAX => return Err(FrameError::Corrupt),
                Encoding::Plain if frame.payload.len() == plain_len => {
                    (Arc::clone(&frame.payload), None)
                }
                Encoding::Patch => {
                    let (bytes, base) =
                        patches::apply(store, frame.object, &frame.payload, plain_len)?;
                    (Arc::new(bytes), Some(base))
                }
                encoding => {
                    (Arc::new(encoding.decode(&frame.payload, plain_len)?.into_owned()), None)
                }
            };
            Ok(PlainChunks { lens, bytes, patch_base })
        };
        let plain = decode();
        Self { event, plain }
    }

    /// Verifies and writes the chunks. Only then can their frame be forwarded.
    pub(super) fn write(self, store: &Store, payloads: &PayloadCache) -> Option<StoreResult> {
        let BulkEvent { from, frame, .. } = &self.event;
        let (from, object, chunks, release) =
            (*from, frame.object, frame.chunks, frame.object.release);
        let written = self.plain.and_then(|plain| {
            let mut rest = &plain.bytes[..];
            for (index, len) in chunks.iter().zip(plain.lens) {
                let bytes = rest.split_off(..len as usize).ok_or(FrameError::Corrupt)?;
                match object.part {
                    ReleasePart::Manifest => store.write_manifest_piece(release, index, bytes)?,
                    ReleasePart::Content => store.write_chunk(release, index, bytes)?,
                };
            }
            Ok(plain.patch_base)
        });
        Some(StoreResult::Transfer(match written {
            Ok(patch_base) => {
                if frame.encoding != Encoding::Plain {
                    payloads.add_compressed((object, chunks, patch_base), &frame.payload);
                }
                TransferEvent::Verified {
                    object,
                    chunks,
                    wire_bytes: frame.wire_bytes(),
                    from,
                    patch_base,
                }
            }
            Err(FrameError::Corrupt) => TransferEvent::Corrupt { object, chunks, from },
            Err(FrameError::BaseUnusable) => TransferEvent::BaseUnusable { object, chunks, from },
            // The release was dropped, so nobody waits for it.
            Err(FrameError::Store(StoreError::Unknown(_) | StoreError::NoManifest(_))) => {
                return None;
            }
            // A full disk gets no special handling here: many chunks fail at once, and the next
            // attempt finds out how much space is missing.
            Err(FrameError::Store(error)) => {
                return Some(StoreResult::Event(StoreEvent::Failed {
                    release,
                    reason: error.to_string(),
                }));
            }
        }))
    }
}

/// Handle of the thread that applies patches, at low priority. It only reads, so all writes stay in
/// order on the store's thread.
pub(super) struct PatchApplier(SyncSender<BulkEvent>);

impl PatchApplier {
    /// Also returns the channel with the applied patches.
    pub(super) fn start(
        store: Arc<Store>,
    ) -> std::io::Result<(Self, mpsc::Receiver<DecodedFrame>)> {
        let (waiting_tx, waiting) = sync_channel(WAITING_PATCHES_MAX);
        let (applied_tx, applied) = mpsc::channel(APPLIED_PATCHES_MAX);
        spawn_low_priority("patch-apply", move || {
            let _ = waiting.iter().try_for_each(|event| {
                applied_tx.blocking_send(DecodedFrame::new(&store, event)).map_err(drop)
            });
        })?;
        Ok((Self(waiting_tx), applied))
    }

    /// Takes a frame if it is a patch, and returns any other. It also returns a patch if the queue is
    /// full, because waiting for the thread, which may wait for the store, would never end.
    pub(super) fn pass_on(&self, event: BulkEvent) -> Option<BulkEvent> {
        if event.frame.encoding != Encoding::Patch {
            return Some(event);
        }
        let (TrySendError::Full(event) | TrySendError::Disconnected(event)) =
            self.0.try_send(event).err()?;
        Some(event)
    }
}

#[cfg(test)]
mod tests {
    use baton_base::id::{NodeId, Sequence};
    use baton_mesh::chunk::ChunkSet;
    use baton_mesh::compression::{Effort, compress};
    use baton_release::header::SourceKind;
    use tempfile::TempDir;
    use tokio::sync::Semaphore;

    use super::super::storage::read_chunk;
    use super::*;
    use baton_host::store::PackRequest;
    use baton_mesh::swarm::ObjectId;
    use baton_net::BulkFrame;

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
            source_kind: SourceKind::Project,
            known_releases: Vec::new(),
        };
        let release = store.pack(&request, &|_| {}).unwrap().id;
        (store, release, data)
    }

    /// Returns whether the frame is verified. Otherwise it must count as corrupt.
    fn is_verified(store: &Store, payloads: &PayloadCache, frame: BulkFrame) -> bool {
        let queue_permit = Arc::new(Semaphore::new(1)).try_acquire_owned().unwrap();
        match DecodedFrame::new(store, BulkEvent { from: NodeId([1; 32]), frame, queue_permit })
            .write(store, payloads)
        {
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
            payload: compress(
                ("a".repeat(a_count) + &"b".repeat(b_count)).as_bytes(),
                Effort::Quick,
            )
            .unwrap()
            .into(),
        };
        for bad in
            [frame([0, 1], 1000, 20_000_000), frame([0, 1], 1001, 999), frame([0, 2], 1000, 1000)]
        {
            let key = (object, bad.chunks, None);
            assert!(!is_verified(&store, &payloads, bad));
            assert_eq!(payloads.compressed(key), None);
        }
        let good = frame([0, 1], 1000, 1000);
        assert!(is_verified(&store, &payloads, good.clone()));
        assert_eq!(payloads.compressed((object, good.chunks, None)), Some(Some(good.payload)));
    }
}

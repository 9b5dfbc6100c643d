//! Reads and writes the frames on a peer's two streams, and queues outgoing frames. One stream
//! carries control frames, and the other chunks of releases (bulk). A ticket is the sender's number
//! for a chunk.
//!
//! Until a peer has proved its membership and is admitted, it may send only a few small control
//! frames.

use std::collections::BTreeSet;
use std::io;
use std::pin::pin;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use baton_base::id::NodeId;
use baton_base::limits::{CHUNK_BYTES_MAX, CONTROL_FRAME_BYTES_MAX};
use futures::io::{ReadHalf, WriteHalf};
use futures::{AsyncReadExt as _, AsyncWriteExt as _};
use libp2p::swarm::Stream;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc, watch};
use tokio::time::{Instant, timeout_at};

use super::bulk_frame::{BULK_HEADER_BYTES, MASK_BYTES};
use super::event_loop::EventChannels;
use super::{BulkEvent, BulkFrame, NetEvent};

/// Control frames queued for one peer: a few seconds' worth in a busy mesh.
const CONTROL_QUEUE_MAX: usize = 4096;

/// Bytes of control frames queued for one peer: a few of the longest, or thousands of typical ones.
const CONTROL_QUEUE_BYTES_MAX: usize = 8 * CONTROL_FRAME_BYTES_MAX;

/// Chunks queued for one peer: more than the swarm ever has in flight to it, even with the smallest
/// chunks.
const BULK_QUEUE_MAX: usize = 1024;

/// Frames that a peer may send before it has proved its membership: the proof, and little else.
const UNPROVEN_FRAMES_MAX: u32 = 8;

/// Maximum size of a frame from an unproven peer. A longer frame is not read until the peer is
/// admitted.
const UNPROVEN_FRAME_BYTES_MAX: usize = 64 * 1024;

/// A header is written together with the start of its payload, so that both fill exactly two TLS
/// records.
const FIRST_WRITE_BYTES: usize = 2 * 16 * 1024;

/// Small queued chunks are combined into one write until it has this size.
const WRITE_BATCH_BYTES: usize = 64 * 1024;

/// Holds its share of the queue's byte limit until it is dropped.
struct QueuedFrame {
    frame: Vec<u8>,
    _permit: OwnedSemaphorePermit,
}

/// Sending ends of the queues to one peer.
pub(crate) struct SendQueue {
    control: mpsc::Sender<QueuedFrame>,
    /// Bytes that may still be queued.
    free_bytes: Arc<Semaphore>,
    bulk: mpsc::Sender<(u64, BulkFrame)>,
    canceled_tickets: Arc<Mutex<BTreeSet<u64>>>,
    admitted: watch::Sender<bool>,
}

/// Receiving ends of the queues of a [`SendQueue`].
pub(super) struct SendQueueReceiver {
    control: mpsc::Receiver<QueuedFrame>,
    bulk: mpsc::Receiver<(u64, BulkFrame)>,
    canceled_tickets: Arc<Mutex<BTreeSet<u64>>>,
    admitted: watch::Receiver<bool>,
}

impl SendQueue {
    pub(super) fn new() -> (Self, SendQueueReceiver) {
        let (control, control_out) = mpsc::channel(CONTROL_QUEUE_MAX);
        let (bulk, bulk_out) = mpsc::channel(BULK_QUEUE_MAX);
        let (admitted, is_admitted) = watch::channel(false);
        let canceled_tickets = Arc::<Mutex<BTreeSet<u64>>>::default();
        let receiver = SendQueueReceiver {
            control: control_out,
            bulk: bulk_out,
            canceled_tickets: Arc::clone(&canceled_tickets),
            admitted: is_admitted,
        };
        let free_bytes = Arc::new(Semaphore::new(CONTROL_QUEUE_BYTES_MAX));
        (Self { control, free_bytes, bulk, canceled_tickets, admitted }, receiver)
    }

    /// Returns false if the queue is full.
    pub(crate) fn send_control(&self, frame: Vec<u8>) -> bool {
        let bytes = u32::try_from(frame.len()).unwrap_or(u32::MAX);
        let Ok(permit) = Arc::clone(&self.free_bytes).try_acquire_many_owned(bytes) else {
            return false;
        };
        let result = self.control.try_send(QueuedFrame { frame, _permit: permit });
        !matches!(result, Err(mpsc::error::TrySendError::Full(_)))
    }

    pub(crate) fn send_bulk(&self, ticket: u64, frame: BulkFrame) -> bool {
        self.bulk.try_send((ticket, frame)).is_ok()
    }

    pub(crate) fn has_bulk_backlog(&self) -> bool {
        self.bulk.capacity() < self.bulk.max_capacity()
    }

    pub(crate) fn cancel_bulk(&self, ticket: u64) {
        let mut canceled_tickets =
            self.canceled_tickets.lock().unwrap_or_else(PoisonError::into_inner);
        canceled_tickets.insert(ticket);
        while canceled_tickets.len() > BULK_QUEUE_MAX {
            canceled_tickets.pop_first();
        }
    }

    pub(crate) fn admit(&self) {
        self.admitted.send_replace(true);
    }
}

/// Runs both streams of a pair until one of them ends. Returns the reason.
pub(super) async fn run(
    node: NodeId,
    control: Stream,
    bulk: Stream,
    receiver: SendQueueReceiver,
    admission_timeout: Duration,
    channels: EventChannels,
) -> String {
    let (control_in, control_out) = control.split();
    let (bulk_in, bulk_out) = bulk.split();
    let SendQueueReceiver { control, bulk, canceled_tickets: canceled, admitted } = receiver;
    let admission = Admission { admitted, deadline: Instant::now() + admission_timeout };
    // Each direction of each stream has its own task, so that a peer that reads slowly does not
    // delay the frames that it sends.
    let mut tasks = tokio::task::JoinSet::new();
    tasks.spawn(read_control(node, control_in, channels.clone(), admission.clone()));
    tasks.spawn(write_control(control_out, control));
    tasks.spawn(write_bulk(bulk_out, bulk, canceled, channels.events.clone()));
    tasks.spawn(read_bulk(node, bulk_in, channels, admission));
    let first_result = tasks.join_next().await;
    tasks.abort_all();
    match first_result {
        Some(Ok(Err(error))) => error.to_string(),
        _ => "closed".to_owned(),
    }
}

fn too_large(size: usize) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, format!("a frame of {size} bytes, over the limit"))
}

async fn read_length(stream: &mut ReadHalf<Stream>, limit: usize) -> io::Result<usize> {
    let mut length = [0; 4];
    stream.read_exact(&mut length).await?;
    let length = u32::from_le_bytes(length) as usize;
    if length > limit { Err(too_large(length)) } else { Ok(length) }
}

async fn read_body(stream: &mut ReadHalf<Stream>, length: usize) -> io::Result<Vec<u8>> {
    let mut frame = vec![0; length];
    stream.read_exact(&mut frame).await?;
    Ok(frame)
}

async fn read_frame(stream: &mut ReadHalf<Stream>, limit: usize) -> io::Result<Vec<u8>> {
    let length = read_length(stream, limit).await?;
    read_body(stream, length).await
}

/// Whether the peer has proved its membership, and the deadline for it.
#[derive(Clone)]
struct Admission {
    admitted: watch::Receiver<bool>,
    deadline: Instant,
}

impl Admission {
    async fn wait_until_admitted(&mut self) -> io::Result<()> {
        let result = timeout_at(self.deadline, self.admitted.wait_for(|it| *it)).await;
        let timeout_error =
            || io::Error::new(io::ErrorKind::PermissionDenied, "it has not proved itself in time");
        result.map_err(|_| timeout_error())?.map(|_| ()).map_err(|_| timeout_error())
    }

    /// Reads from a peer that may not be admitted yet. Fails if the peer is not admitted in time.
    async fn read_with_deadline<T>(
        &mut self,
        read: impl Future<Output = io::Result<T>>,
    ) -> io::Result<T> {
        let mut read = pin!(read);
        tokio::select! {
            biased;
            read = &mut read => read,
            admission_result = self.wait_until_admitted() => {
                admission_result?;
                read.await
            }
        }
    }
}

async fn read_control(
    from: NodeId,
    mut stream: ReadHalf<Stream>,
    channels: EventChannels,
    mut admission: Admission,
) -> io::Result<()> {
    for _ in 0..UNPROVEN_FRAMES_MAX {
        let length =
            admission.read_with_deadline(read_length(&mut stream, CONTROL_FRAME_BYTES_MAX)).await?;
        if length > UNPROVEN_FRAME_BYTES_MAX {
            admission.wait_until_admitted().await?;
        }
        let bytes = admission.read_with_deadline(read_body(&mut stream, length)).await?;
        forward_control(&channels, from, bytes).await?;
    }
    admission.wait_until_admitted().await?;
    loop {
        let bytes = read_frame(&mut stream, CONTROL_FRAME_BYTES_MAX).await?;
        forward_control(&channels, from, bytes).await?;
    }
}

async fn forward_control(channels: &EventChannels, from: NodeId, bytes: Vec<u8>) -> io::Result<()> {
    let permit = reserve_queue_bytes(bytes.len(), &channels.event_free_bytes).await?;
    let _ = channels.events.send(NetEvent::Control { from, bytes, queue_permit: permit }).await;
    Ok(())
}

/// Waits until a queue has space for a received frame. Space is reserved only once the frame is
/// complete, because otherwise a slow peer would block the others.
async fn reserve_queue_bytes(
    bytes: usize,
    free_bytes: &Arc<Semaphore>,
) -> io::Result<OwnedSemaphorePermit> {
    let bytes = u32::try_from(bytes).unwrap_or(u32::MAX);
    Arc::clone(free_bytes).acquire_many_owned(bytes).await.map_err(io::Error::other)
}

async fn write_control(
    mut stream: WriteHalf<Stream>,
    mut queue: mpsc::Receiver<QueuedFrame>,
) -> io::Result<()> {
    let mut buffer = Vec::new();
    while let Some(queued_frame) = queue.recv().await {
        buffer.clear();
        append(&mut buffer, &queued_frame.frame);
        // All other waiting frames go into the same write.
        while buffer.len() < CONTROL_FRAME_BYTES_MAX {
            let Ok(queued_frame) = queue.try_recv() else { break };
            append(&mut buffer, &queued_frame.frame);
        }
        stream.write_all(&buffer).await?;
        stream.flush().await?;
    }
    Ok(())
}

fn append(buffer: &mut Vec<u8>, frame: &[u8]) {
    let length = u32::try_from(frame.len()).unwrap_or(u32::MAX);
    buffer.extend_from_slice(&length.to_le_bytes());
    buffer.extend_from_slice(frame);
}

async fn read_bulk(
    from: NodeId,
    mut stream: ReadHalf<Stream>,
    channels: EventChannels,
    mut admission: Admission,
) -> io::Result<()> {
    admission.wait_until_admitted().await?;
    loop {
        let length =
            read_length(&mut stream, CHUNK_BYTES_MAX + BULK_HEADER_BYTES + MASK_BYTES).await?;
        let mut header = read_body(&mut stream, BULK_HEADER_BYTES).await?;
        header.extend(read_body(&mut stream, BulkFrame::mask_len(&header)).await?);
        let length = length.checked_sub(header.len()).ok_or(io::ErrorKind::InvalidData)?;
        let payload = read_body(&mut stream, length).await?;
        let frame = BulkFrame::decode(&header, payload).ok_or(io::ErrorKind::InvalidData)?;
        let permit = reserve_queue_bytes(length, &channels.bulk_free_bytes).await?;
        let _ = channels.bulk.send(BulkEvent { from, frame, queue_permit: permit }).await;
    }
}

async fn write_bulk(
    mut stream: WriteHalf<Stream>,
    mut queue: mpsc::Receiver<(u64, BulkFrame)>,
    canceled_tickets: Arc<Mutex<BTreeSet<u64>>>,
    events: mpsc::Sender<NetEvent>,
) -> io::Result<()> {
    while let Some(first_chunk) = queue.recv().await {
        let (mut next_chunk, mut buffer, mut tickets) = (Some(first_chunk), Vec::new(), Vec::new());
        while let Some((ticket, frame)) = next_chunk.take() {
            let is_canceled =
                canceled_tickets.lock().unwrap_or_else(PoisonError::into_inner).remove(&ticket);
            if is_canceled {
                let _ = events.send(NetEvent::BulkDropped { ticket }).await;
                break;
            }
            // Written alone, the header would take a packet of its own and wake the receiver
            // needlessly.
            let (header, payload) = (frame.header(), &frame.payload);
            let (head, tail) =
                payload.split_at(payload.len().min(FIRST_WRITE_BYTES - header.len()));
            buffer.extend_from_slice(&header);
            buffer.extend_from_slice(head);
            tickets.push((ticket, frame.wire_bytes()));
            if !tail.is_empty() {
                stream.write_all(&std::mem::take(&mut buffer)).await?;
                stream.write_all(tail).await?;
            } else if buffer.len() < WRITE_BATCH_BYTES {
                next_chunk = queue.try_recv().ok();
            }
        }
        stream.write_all(&buffer).await?;
        stream.flush().await?;
        for (ticket, wire_bytes) in tickets {
            let _ = events.send(NetEvent::BulkSent { ticket, wire_bytes }).await;
        }
    }
    Ok(())
}

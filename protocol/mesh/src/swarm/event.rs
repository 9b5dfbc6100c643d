//! Inputs and outputs of the swarm, which distributes objects (ordered lists of chunks) between
//! nodes. To seed an object is to publish it on its first node.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use super::{Bitmap, ObjectId, SwarmMessage};
use crate::chunk::{ChunkRef, ChunkSet};
use baton_base::id::{NodeId, ReleaseId, ZoneName};

/// Object that this node wants, or has and serves.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct WantedObject {
    pub object: ObjectId,
    /// Chunks of the object in order, at most [`CHUNKS_MAX`](super::CHUNKS_MAX).
    pub chunks: Arc<[ChunkRef]>,
    /// Chunks that are already here: all of them on a node that seeds.
    pub have: Bitmap,
    /// Whether the object was seeded on this node, which then sends each chunk once before it
    /// repeats any. Ignored unless `have` is full.
    pub is_origin: bool,
    /// Objects with a higher priority go first, such as a manifest before its content.
    pub priority: u8,
}

/// Result of a transfer, reported by the driver. `wire_bytes` is the size in which the chunks have
/// traveled, compressed or not.
#[derive(Clone, Debug)]
pub enum TransferEvent {
    /// Chunks with the right hashes arrived and were written. The driver can serve them from now
    /// on. Also reported for chunks that were here already, which count as duplicates.
    Verified {
        object: ObjectId,
        chunks: ChunkSet,
        wire_bytes: u32,
        from: NodeId,
        /// Base of the patch in which they came, if they did.
        patch_base: Option<ReleaseId>,
    },
    /// A patch for these chunks arrived, but its base is gone or damaged here.
    BaseUnusable { object: ObjectId, chunks: ChunkSet, from: NodeId },
    /// Bytes arrived that do not decode to these chunks.
    Corrupt { object: ObjectId, chunks: ChunkSet, from: NodeId },
    /// The connection has accepted all bytes of an upload.
    Uploaded { to: NodeId, object: ObjectId, chunks: ChunkSet, wire_bytes: u32 },
    /// An upload failed or was canceled.
    UploadFailed { to: NodeId, object: ObjectId, chunks: ChunkSet },
}

/// Request to the driver to start or stop an upload.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum TransferCommand {
    /// Read chunks and send them in one frame on the bulk connection, then report `Uploaded` or
    /// `UploadFailed`. Chunks that are damaged on the disk are left out.
    Upload { to: NodeId, object: ObjectId, chunks: ChunkSet, policy: UploadPolicy },
    /// Cancel an upload if it has not ended. No result needs to be reported afterwards.
    CancelUpload { to: NodeId, object: ObjectId, chunks: ChunkSet },
}

/// Forms in which an upload may travel. Without a patch, `compression` decides.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct UploadPolicy {
    pub patch: Option<PatchPolicy>,
    pub compression: CompressionPolicy,
    /// Whether the link is known to be so fast that a [thorough](crate::compression::Effort)
    /// compression never pays.
    pub is_link_fast: bool,
}

/// How the driver gets a patch against a base that the receiver has.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PatchPolicy {
    /// Make one, unless the chunks have no predecessor.
    Make { base: ReleaseId },
    /// Use the one in which the chunks have arrived, if it is still in memory.
    Forward { base: ReleaseId },
}

impl PatchPolicy {
    pub const fn base(self) -> ReleaseId {
        let (Self::Make { base } | Self::Forward { base }) = self;
        base
    }
}

/// Whether an upload is compressed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CompressionPolicy {
    /// The link is faster than the compressor. Bytes that are compressed already go as they are.
    ForwardOnly,
    On,
}

#[derive(Clone, Debug)]
pub enum Input {
    /// The node wants or serves an object. Ignored if the object is known, or if `have` does not
    /// fit
    /// `chunks`.
    Want(WantedObject),
    /// An object may travel as patches against the same part of this release. An earlier base is
    /// preferred.
    PatchBase { object: ObjectId, base: ReleaseId },
    /// The node neither wants nor serves the object any more.
    Forget { object: ObjectId },
    /// Releases that take priority over all others from now on, because groups are rolling back to
    /// them.
    Urgent(BTreeSet<ReleaseId>),
    /// The size of the mesh has changed.
    MeshSize {
        /// Number of members, including this one.
        nodes: usize,
    },
    /// A node became a neighbor and its control connection is open. For an existing neighbor,
    /// updates its zone.
    PeerUp { node: NodeId, zone: ZoneName },
    /// A node disconnected or is no longer a neighbor. All transfers to and from it have ended.
    PeerDown { node: NodeId },
    /// A control message arrived.
    Message { from: NodeId, message: SwarmMessage },
    /// A chunk was received or sent, or could not be.
    Transfer(TransferEvent),
    /// The time of `poll_timeout` was reached.
    Timeout,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Output {
    /// Send a control message.
    Send { to: NodeId, message: SwarmMessage },
    /// Start or stop an upload.
    Transfer(TransferCommand),
    /// Every chunk of the object is verified here. Emitted once for each `Want`, at once if nothing
    /// was missing. The driver itself knows which chunks it has written.
    Complete { object: ObjectId },
    /// A peer did something that no honest peer does.
    Misbehaved { node: NodeId, reason: Misbehavior },
}

/// Behavior that no honest peer shows.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Misbehavior {
    /// Sent a chunk whose bytes do not match its hash.
    #[error("sent a corrupt chunk")]
    Corrupt,
    /// Named a chunk or block that the object does not have, or sent a bitmap of another length.
    #[error("named a chunk that does not exist")]
    OutOfRange,
    /// Sent more requests at once than may be queued.
    #[error("asked for too much at once")]
    TooManyRequests,
    /// Sent more messages than its budget allows.
    #[error("sent too many messages")]
    Flood,
}

/// Transfer progress of an object on this node. Sizes are those of the plain bytes.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct TransferProgress {
    /// Number of chunks that are here.
    pub have: u32,
    /// Number of chunks of the object.
    pub total: u32,
    /// Number of bytes that are here.
    pub bytes_have: u64,
    /// Size of the object, in bytes.
    pub bytes_total: u64,
    /// Bytes of non-duplicate chunks, by sender.
    pub bytes_received: BTreeMap<NodeId, u64>,
    /// Bytes that arrived although they were here already.
    pub bytes_duplicate: u64,
    /// Bytes of completed uploads.
    pub bytes_sent: u64,
    /// Bytes by which compression and patches have shrunk the chunks that arrived.
    pub bytes_saved_receiving: u64,
    /// Bytes by which compression and patches have shrunk the completed uploads.
    pub bytes_saved_sending: u64,
}

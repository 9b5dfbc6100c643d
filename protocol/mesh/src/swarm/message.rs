//! Messages between the swarms of two nodes. They carry no chunk data.

use core::fmt;

use serde::{Deserialize, Serialize};

use super::Bitmap;
use baton_base::id::ReleaseId;

/// Object that the swarm distributes: an ordered list of chunks.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct ObjectId {
    /// Release that the object is a part of.
    pub release: ReleaseId,
    /// Part of the release.
    pub part: ReleasePart,
}

/// The two objects that make up a release.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum ReleasePart {
    /// Encoded manifest. The header of the release lists its chunks.
    Manifest,
    /// Contents of the files. The manifest lists their chunks.
    Content,
}

impl fmt::Display for ObjectId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let part = match self.part {
            ReleasePart::Manifest => "manifest",
            ReleasePart::Content => "content",
        };
        write!(f, "{}/{part}", self.release.short())
    }
}

/// Control message of the swarm. A node ignores messages about objects that it does not know.
///
/// The connection delivers the messages in order. When it breaks, the driver reports `PeerDown`, and at the
/// next `PeerUp` both sides exchange their state again. In a large mesh, one side may accept the other as a
/// neighbor first. Its messages are ignored until the other side does so too, which then asks for them again.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum SwarmMessage {
    /// The sender wants the object or has all of it. Replaces its previous `Interest`.
    Interest {
        /// The object.
        object: ObjectId,
        /// Chunks that the sender serves.
        have: Bitmap,
        /// Whether the object was seeded on the sender. Chunks that it sends without a request are owed to
        /// the others. `have` stays empty until it has sent each chunk once.
        origin: bool,
        /// Whether the sender asks for the receiver's own `Interest` in return.
        answer: bool,
    },
    /// The sender no longer serves or wants the object.
    Leave {
        /// The object.
        object: ObjectId,
    },
    /// The sender has more chunks. Also acknowledges those that the receiver sent.
    Have {
        /// The object.
        object: ObjectId,
        /// Chunks that the sender now serves.
        indexes: Vec<u32>,
        /// Chunks that the sender now serves and will send to the receiver without a request.
        owed: Vec<u32>,
    },
    /// The sender requests chunks.
    Request {
        /// The object.
        object: ObjectId,
        /// The chunks.
        indexes: Vec<u32>,
    },
    /// The sender no longer needs these chunks, which it had requested or was promised.
    Cancel {
        /// The object.
        object: ObjectId,
        /// The chunks.
        indexes: Vec<u32>,
    },
    /// The sender will not send these requested chunks, or could not use those that it received.
    Refuse {
        /// The object.
        object: ObjectId,
        /// The chunks.
        indexes: Vec<u32>,
    },
    /// Limit on data that the receiver sends to the sender without a request.
    Credit {
        /// Maximum number of bytes sent and not yet acknowledged by a `Have`. Zero pauses the flow.
        bytes: u32,
    },
    /// To an origin: how far the sender can pass a chunk on.
    Reach {
        /// Number of zones of the sender and its neighbors.
        zones: u8,
    },
}

impl SwarmMessage {
    /// Returns the object that the message is about, if it is about one.
    pub fn object(&self) -> Option<ObjectId> {
        match self {
            Self::Interest { object, .. }
            | Self::Leave { object }
            | Self::Have { object, .. }
            | Self::Request { object, .. }
            | Self::Cancel { object, .. }
            | Self::Refuse { object, .. } => Some(*object),
            Self::Credit { .. } | Self::Reach { .. } => None,
        }
    }

    /// Returns the cost of processing this message, in chunk indexes. It is charged to the peer's budget.
    pub(super) fn cost(&self) -> u64 {
        match self {
            Self::Interest { have, .. } => 1 + u64::from(have.len() / 16),
            Self::Have { indexes, owed, .. } => 1 + (indexes.len() + owed.len()) as u64,
            Self::Request { indexes, .. }
            | Self::Cancel { indexes, .. }
            | Self::Refuse { indexes, .. } => 1 + indexes.len() as u64,
            Self::Leave { .. } | Self::Credit { .. } | Self::Reach { .. } => 1,
        }
    }
}

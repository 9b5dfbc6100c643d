//! Messages between the swarms of two nodes. They carry no chunk data.

use core::fmt;

use serde::{Deserialize, Serialize};

use super::Bitmap;
use baton_base::codec::Field;
use baton_base::id::ReleaseId;

/// Identifies an object, the unit that the swarm distributes: an ordered list of chunks.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct ObjectId {
    pub release: ReleaseId,
    pub part: ReleasePart,
}

/// What the indexes in a swarm's messages count.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum TransferUnit {
    /// A daemon of the previous release says this until it has its mesh's state. It is ignored.
    #[default]
    Chunk,
    Block,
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
/// The connection delivers the messages in order. When it breaks, the driver reports `PeerDown`,
/// and at the next `PeerUp` both sides exchange their state again. In a large mesh, node A may
/// accept node B as a neighbor before B accepts A. B ignores A's messages until then, and
/// afterwards requests A's state again.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum SwarmMessage {
    /// The sender wants the object or has all of it. Replaces its previous `Interest`.
    Interest {
        object: ObjectId,
        /// Chunks that the sender serves.
        have: Bitmap,
        /// Whether the object was seeded on the sender. The receiver must forward chunks that an
        /// origin pushes to it. `have` stays empty until the origin has sent each chunk once.
        is_origin: bool,
        /// Whether the sender requests the receiver's `Interest` in response.
        wants_response: bool,
        /// How the sender divides the object into the blocks that its other messages name.
        #[serde(with = "Field::<7>")]
        unit: TransferUnit,
        /// Whether the sender has failed to read the base of a patch, and wants no more of them.
        #[serde(with = "Field::<7>")]
        refuses_patches: bool,
    },
    /// The sender no longer serves or wants the object.
    Leave { object: ObjectId },
    /// The sender has more blocks. Also acknowledges those that the receiver sent.
    Have {
        object: ObjectId,
        /// Chunks that the sender now serves.
        indexes: Vec<u32>,
        /// Chunks that the sender now serves and will send to the receiver without a request.
        owed: Vec<u32>,
    },
    /// The sender requests blocks.
    Request { object: ObjectId, indexes: Vec<u32> },
    /// The sender no longer needs these blocks, which it had requested or was promised.
    Cancel { object: ObjectId, indexes: Vec<u32> },
    /// The sender will not send these requested blocks, or could not use those that it received.
    Refuse { object: ObjectId, indexes: Vec<u32> },
    /// Limit on data that the receiver sends to the sender without a request.
    Credit {
        /// Maximum number of bytes sent and not yet acknowledged by a `Have`. Zero pauses the flow.
        bytes: u32,
    },
    /// Sent to an origin: the number of zones to which the sender can forward a block.
    Reach {
        /// Number of distinct zones among the sender and its neighbors.
        zones: u8,
    },
}

impl SwarmMessage {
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

    /// Returns the cost of processing this message, in indexes. It is charged to the peer's
    /// budget.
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

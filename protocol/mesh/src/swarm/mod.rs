//! BitTorrent-like distribution of chunks: decides what to request from which neighbor, what to
//! send first, and whether to compress it. The swarm never sees the bytes.
//!
//! An **object** is an ordered list of chunks: the manifest or the content of a release. A
//! **block** is a run of consecutive chunks. Nodes announce and request whole blocks, and an upload
//! carries those chunks of a block that its receiver is missing.
//!
//! The **origin** is the node where an object was seeded. It sends each block once before it
//! repeats any (the **first pass**). A node that gets a block from the origin without a request
//! *owes* the block: it promises the block to all its other neighbors and pushes it to them
//! (Mutualcast). If a promised block is late, or nobody promised it, the node requests it, rarest
//! first.
//!
//! This keeps the uplinks of all receivers busy from start to finish, and a slow or unreachable
//! node costs the others little. There is no choking and no tit-for-tat, because all nodes belong
//! to one owner.
//!
//! - [`message`]: messages between two swarms
//! - [`event`]: inputs from the driver and outputs to it
//! - [`bitmap`]: a set of chunks or blocks
//! - `blocks`: how chunks form blocks
//! - `seeding`: the first pass of the origin
//! - `rarest`, `pending_requests`, `source_selection`: missing blocks, pending requests and late
//!   blocks
//! - `origin_hold_off`, `peer_penalty`: peers that get no requests for a while (new origins, and
//!   senders of corrupt chunks)
//! - `uploads`, `serve`: outgoing blocks
//! - `patching`: when a block travels compressed, or as a [patch](crate::patch)
//! - `link_speed`: whether this node's link is too fast for patches or for compression
//! - `zones`: how a block enters each zone
//! - `bandwidth`: rate limits
//! - `neighbor`, `inbox`, `announce`, `flow_control`: neighbors, their messages, announcements to
//!   them, and limits on incoming data
//!
//! The driver must deliver the control messages of one neighbor in order. If it had to drop one, it
//! reports `PeerDown` and `PeerUp`. It responds to every `Upload` with `Uploaded` or
//! `UploadFailed`, unless the upload was canceled or its receiver went down. It discards the bytes
//! of duplicate chunks, but still reports them as `Verified`.

mod announce;
mod arrivals;
mod bandwidth;
pub mod bitmap;
mod blocks;
pub mod event;
mod flow_control;
mod inbox;
mod link_speed;
mod machine;
pub mod message;
mod neighbor;
mod object;
mod origin_hold_off;
mod patching;
mod peer_penalty;
mod pending_requests;
mod rarest;
mod seeding;
mod serve;
mod source_selection;

#[cfg(test)]
mod tests;
mod uploads;
mod zones;

pub use announce::AnnounceTiming;
pub use bandwidth::{Bandwidth, Rate, RateError};
pub use bitmap::{Bitmap, BitmapError};
pub use event::{
    CompressionPolicy, Input, Misbehavior, Output, PatchPolicy, TransferCommand, TransferEvent,
    TransferProgress, UploadPolicy, WantedObject,
};
pub use machine::{Swarm, SwarmConfig};
pub use message::{ObjectId, ReleasePart, SwarmMessage, TransferUnit};

/// Maximum number of chunks in one object, so that its bitmap (128 KiB) fits well into a control
/// frame. Enough for 64 GiB in chunks of 64 KiB; the chunker uses larger ones from 16 GiB on.
pub const CHUNKS_MAX: u32 = 1 << 20;

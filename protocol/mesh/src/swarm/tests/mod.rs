//! Tests of the swarm: scenarios on a simulated network, and unit tests.

mod blocks;
mod cases;
mod network;
mod patches;
mod scenarios;

use super::{ObjectId, ReleasePart};
use baton_base::id::ReleaseId;

pub(super) fn object() -> ObjectId {
    ObjectId { release: ReleaseId([7; 32]), part: ReleasePart::Content }
}

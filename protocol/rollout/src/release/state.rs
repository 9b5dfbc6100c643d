//! A release that is registered in the mesh.

use serde::{Deserialize, Serialize};

use baton_base::codec::Field;
use baton_base::id::{KeyId, LogIndex};
use baton_mesh::signed_header::SignedHeader;
use baton_release::header::Header;

/// Release that can be rolled out.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RegisteredRelease {
    /// Header as the publisher signed it.
    pub signed: SignedHeader,
    /// Decoded form of the same header.
    pub header: Header,
    /// Key that signed the release.
    pub publisher: KeyId,
    /// Log entry that registered the release.
    pub registered_at: LogIndex,
    /// Whether the release predates this log, and was signed again when the log began.
    #[serde(with = "Field::<3>")]
    pub is_inherited: bool,
}

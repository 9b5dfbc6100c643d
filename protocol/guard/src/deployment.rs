//! What is judged.

use baton_base::id::{ReleaseId, RevisionId};

/// A release with one revision of its group's settings. A change of either can break a service.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Deployment {
    pub release: ReleaseId,
    pub revision: RevisionId,
}

//! Origin of a release: the commit whose files it contains.

use serde::{Deserialize, Serialize};

/// Commit from which a release was made. The publisher states it, and nobody checks it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
pub struct Origin {
    /// Address of the repository, without credentials.
    pub repository: Option<String>,
    /// Id of the commit.
    pub commit: String,
    /// Author of the commit.
    pub author: String,
    /// Whether files had changed since the commit.
    pub is_modified: bool,
}

/// Length of an abbreviated commit id, which also serves as a version.
const SHORT_COMMIT_LEN: usize = 12;

impl Origin {
    /// Returns the abbreviated commit id, which also serves as a version.
    pub fn short_commit(&self) -> &str {
        short_commit(&self.commit)
    }
}

/// Abbreviates a commit id as baton displays it everywhere.
pub fn short_commit(id: &str) -> &str {
    id.get(..SHORT_COMMIT_LEN).unwrap_or(id)
}

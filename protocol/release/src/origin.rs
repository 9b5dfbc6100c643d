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

/// Digits of a commit's id that make a version.
const SHORT_COMMIT_LEN: usize = 12;

impl Origin {
    /// Returns the first digits of the commit's id, which make a version.
    pub fn short_commit(&self) -> &str {
        short_commit(&self.commit)
    }
}

/// Returns the first digits of a commit's id, as people see them everywhere.
pub fn short_commit(id: &str) -> &str {
    id.get(..SHORT_COMMIT_LEN).unwrap_or(id)
}

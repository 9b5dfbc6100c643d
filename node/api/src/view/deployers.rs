//! Which servers can deploy, because they hold a key that signs releases.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

/// Servers by whether they have a valid key that signs releases.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
pub struct Deployers {
    /// Servers that have such a key.
    pub with_key: BTreeSet<String>,
    /// Servers that have none, except witnesses.
    pub without_key: BTreeSet<String>,
    /// Servers that have not told, except witnesses.
    pub unknown: BTreeSet<String>,
}

impl Deployers {
    /// Returns the only server that can deploy. `None` if there are several or none, or if some
    /// server has not reported.
    pub fn sole_deployer(&self) -> Option<&String> {
        self.with_key.first().filter(|_| self.with_key.len() == 1 && self.unknown.is_empty())
    }
}

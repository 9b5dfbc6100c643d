//! View of the application data, such as uploads and volumes, that one server holds.

use serde::{Deserialize, Serialize};

/// Data of users on a server. baton copies none of it to other servers.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
pub struct ServerData {
    /// Whether the server has answered. Otherwise the places are those that its groups keep, and may be empty.
    pub has_answered: bool,
    /// Paths and volumes that hold files, each with its group.
    pub places: Vec<String>,
}

//! The environment of a running service, in which `baton run` executes a command.

use std::collections::BTreeMap;
use std::path::PathBuf;

use serde::{Deserialize, Serialize};

/// Environment of the service that this server runs for a group.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
#[serde(tag = "supervisor", rename_all = "kebab-case")]
pub enum ServiceEnvironment {
    /// systemd gives it to a command in a unit of its own.
    Systemd {
        /// Name for the unit.
        unit: String,
        /// Lines of the unit's section `[Service]`.
        settings: Vec<String>,
    },
    /// An engine runs the command in a new container, from a unit of its own.
    Container {
        /// Name for the unit.
        unit: String,
        /// Lines of the unit's section `[Service]`.
        settings: Vec<String>,
        /// Client of the engine, with its options.
        client: Vec<String>,
        /// Name of the image.
        image: String,
    },
    /// The service runs as the daemon's user.
    Shim {
        /// Directory of the release.
        directory: PathBuf,
        /// Environment variables of the release.
        variables: BTreeMap<String, String>,
        /// File with the variables of the group, as a JSON object. Only the daemon's user can read it.
        secrets_file: Option<PathBuf>,
    },
}

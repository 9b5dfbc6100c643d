//! The `kind` of a group: which programs run its releases.

use serde::{Deserialize, Serialize};

/// Kind of service that needs more of a server than baton itself.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
#[serde(rename_all = "lowercase")]
pub enum GroupKind {
    /// Files that nginx serves.
    Static,
    /// Files that nginx and PHP-FPM serve.
    Php,
    /// Images that Docker runs.
    Docker,
    /// Images that podman runs.
    Podman,
}

impl GroupKind {
    /// Returns the word of the option `--kind`.
    pub fn name(self) -> &'static str {
        match self {
            Self::Static => "static",
            Self::Php => "php",
            Self::Docker => "docker",
            Self::Podman => "podman",
        }
    }

    /// Returns whether the releases are files that nginx serves.
    pub fn is_site(self) -> bool {
        matches!(self, Self::Static | Self::Php)
    }
}

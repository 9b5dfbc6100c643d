//! Load balancers that a node can read.

use std::path::Path;

/// Program that balances a group.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
#[serde(rename_all = "kebab-case")]
pub enum BalancerKind {
    /// HAProxy.
    #[default]
    Haproxy,
    /// nginx.
    Nginx,
}

impl BalancerKind {
    /// Returns the name for people.
    pub fn name(self) -> &'static str {
        match self {
            Self::Haproxy => "HAProxy",
            Self::Nginx => "nginx",
        }
    }

    /// Returns the command that writes a group into the balancer. `file` is HAProxy's.
    pub fn apply_command(self, group: &str, file: &Path) -> String {
        match self {
            Self::Haproxy => format!("baton lb haproxy -g {group} --apply {}", file.display()),
            Self::Nginx => format!("baton lb nginx -g {group} --apply"),
        }
    }
}

//! The load balancers that baton supports.

use crate::fix::Fix;
use crate::shell::suggest;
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
    /// Returns the display name.
    pub fn name(self) -> &'static str {
        match self {
            Self::Haproxy => "HAProxy",
            Self::Nginx => "nginx",
        }
    }

    /// Returns the command that adds a group to the balancer's configuration. Only HAProxy uses
    /// `file`.
    pub fn apply_command(self, group: &str, file: &Path) -> String {
        match self {
            Self::Haproxy => suggest(Fix::lb_haproxy(group).option("--apply", file.display())),
            Self::Nginx => suggest(Fix::apply_nginx(group)),
        }
    }
}

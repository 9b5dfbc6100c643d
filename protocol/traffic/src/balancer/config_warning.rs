//! Warnings about lines in a balancer's configuration that interfere with baton. The node on the
//! balancer's machine finds them and reports them to the leader.

use serde::{Deserialize, Serialize};

/// Maximum number of warnings that a node keeps for one group.
pub const CONFIG_WARNINGS_MAX: usize = 100;

/// Warning about one line of a balancer's configuration.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct BalancerConfigWarning {
    #[serde(rename = "effect")]
    pub impact: ConfigImpact,
    /// Sentence that names the line.
    pub problem: String,
    /// Suggested edit.
    pub fix: String,
}

/// Consequence of a line, the worst first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum ConfigImpact {
    /// The service gets different requests than the site intends, or a log loses lines.
    Harm,
    /// No request goes through the upstream that baton controls.
    Unused,
    /// Some requests bypass baton's upstream, and fail during a restart.
    Around,
    /// The error guard, which compares the failure rates of two releases, does not see some
    /// requests.
    Uncounted,
    /// Users get no cookie, and see both versions.
    NoCookie,
    /// baton's setting overrides a setting of the site.
    Overridden,
}

impl ConfigImpact {
    /// Whether this matters to a group. `has_process` is `None` before its first release.
    /// `binds_users` means that it has canaries or affinity.
    pub fn matters(self, has_process: Option<bool>, binds_users: bool) -> bool {
        match self {
            Self::Harm | Self::Uncounted | Self::Overridden => true,
            Self::Unused => has_process.is_some(),
            Self::Around => has_process != Some(false),
            Self::NoCookie => binds_users,
        }
    }
}

/// Returns the warnings that go to the leader with each report: the first one of each impact,
/// except `Overridden`.
pub(super) fn for_leader(warnings: &[BalancerConfigWarning]) -> Vec<BalancerConfigWarning> {
    let mut selected_warnings =
        Vec::from_iter(warnings.iter().filter(|it| it.impact != ConfigImpact::Overridden));
    selected_warnings.sort_by_key(|it| it.impact);
    selected_warnings.dedup_by_key(|it| it.impact);
    selected_warnings.into_iter().cloned().collect()
}

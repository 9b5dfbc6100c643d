//! Lines in a balancer's configuration that work against baton, as the node beside it has found them.

use serde::{Deserialize, Serialize};

use crate::cluster::group::Group;
use crate::cluster::policy::RolloutStrategy;

/// Remarks on one group that a node keeps.
pub const CONFIG_WARNINGS_MAX: usize = 100;

/// Line that works against baton.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct BalancerConfigWarning {
    /// Consequence of the line.
    pub effect: ConfigImpact,
    /// Sentence that names the line.
    pub problem: String,
    /// Edit that helps.
    pub fix: String,
}

/// Consequence of a line, the worst first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum ConfigImpact {
    /// The service gets other requests than the site means it to, or a log loses lines.
    Harm,
    /// No request takes the way that baton steers.
    Unused,
    /// Some requests take another way to the servers, and fail during a restart.
    Around,
    /// The error guard does not see some requests.
    Uncounted,
    /// The users of a canary see both versions.
    NoCookie,
    /// A setting of the site gives way to baton's.
    Overridden,
}

impl ConfigImpact {
    /// Whether this matters to a group. `has_process` is `None` before its first release.
    pub fn matters(self, has_process: Option<bool>, strategy: RolloutStrategy) -> bool {
        match self {
            Self::Harm | Self::Uncounted | Self::Overridden => true,
            Self::Unused => has_process.is_some(),
            Self::Around => has_process != Some(false),
            Self::NoCookie => strategy == RolloutStrategy::Canary,
        }
    }
}

impl BalancerConfigWarning {
    /// Whether the remark matters to this group.
    pub fn concerns(&self, group: &Group) -> bool {
        self.effect.matters(group.stable.map(|_| !group.switches_files), group.policy.strategy)
    }
}

/// Returns the remarks that go to the leader with each report: the first one of each effect.
pub(super) fn for_leader(warnings: &[BalancerConfigWarning]) -> Vec<BalancerConfigWarning> {
    let mut chosen =
        Vec::from_iter(warnings.iter().filter(|it| it.effect != ConfigImpact::Overridden));
    chosen.sort_by_key(|it| it.effect);
    chosen.dedup_by_key(|it| it.effect);
    chosen.into_iter().cloned().collect()
}

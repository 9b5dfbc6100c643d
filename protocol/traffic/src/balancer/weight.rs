//! The weight by which a balancer gives a canary its share of the users.

use serde::{Deserialize, Serialize};

/// Weight of a server in its balancers, as a percentage of its usual weight.
#[derive(
    Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, derive_more::Display,
)]
pub struct Weight(pub u8);

impl Weight {
    /// Weight of every server that is not a canary.
    pub const FULL: Self = Self(100);

    /// Returns the weight that gives `canaries` servers `share` percent of the traffic, next to
    /// `others` servers at full weight.
    ///
    /// The result is below the full weight, because HAProxy's cookie rules recognize a canary by
    /// its weight.
    pub fn for_share(share: u8, canaries: usize, others: usize) -> Self {
        let share = usize::from(share);
        // Solves `share / 100 = canaries * weight / (canaries * weight + others * 100)` for the
        // weight, and rounds it.
        let divisor = (100_usize.saturating_sub(share) * canaries).max(1);
        let rounded = (100 * share * others + divisor / 2) / divisor;
        Self(u8::try_from(rounded).unwrap_or(u8::MAX).clamp(1, Self::FULL.0 - 1))
    }

    /// Returns the weights of the new and the old instance on each of `canaries` servers, assuming
    /// that all `servers` get equal traffic.
    pub fn within_server(share: u8, canaries: usize, servers: usize) -> (Self, Option<Self>) {
        let rounded = (usize::from(share) * servers + canaries / 2) / canaries.max(1);
        let new_weight = u8::try_from(rounded).unwrap_or(u8::MAX).clamp(1, Self::FULL.0);
        (Self(new_weight), Some(Self(Self::FULL.0 - new_weight)).filter(|it| it.0 > 0))
    }
}

impl Default for Weight {
    fn default() -> Self {
        Self::FULL
    }
}

//! The `[policy]` table of a group's document: how many members may be down, and how a rollout
//! proceeds.

pub mod absence;
pub mod cap;
pub mod freeze;

use core::time::Duration;

use serde::{Deserialize, Serialize};

use crate::serde_readable::{self, absence as absence_text, time, zone_name};
use crate::values::{list, one, optional};
use absence::AbsentAfter;
use baton_base::id::GateName;
use baton_spec::time_zone::TimeZone;
use cap::Cap;
use freeze::FreezeWindow;

/// Rules for rollouts.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
#[serde(default, deny_unknown_fields)]
#[cfg_attr(feature = "schemas", schemars(rename = "PolicyTable"))]
pub struct Policy {
    /// Servers that may be down at once: "2", "10%" or "2,10%". By default a tenth, and at least one.
    #[serde(serialize_with = "serde_readable::text::serialize", deserialize_with = "optional")]
    #[cfg_attr(feature = "schemas", schemars(with = "Option<String>"))]
    pub max_unavailable: Option<Cap>,
    /// Time for which a service must be ready before it counts as available.
    #[serde(with = "time")]
    #[cfg_attr(feature = "schemas", schemars(with = "crate::values::ConfigDuration"))]
    pub min_healthy: Duration,
    /// Whether `min_healthy` may be 0.
    #[serde(deserialize_with = "one")]
    pub allow_unproven: bool,
    /// Way in which a new release reaches the users.
    #[serde(deserialize_with = "one")]
    pub strategy: RolloutStrategy,
    /// Stages of a rollout, as growing percentages that end with 100. They count the servers, rounded up, and for canaries also the users.
    #[serde(deserialize_with = "list")]
    pub stages: Vec<u8>,
    /// Pause after each stage but the last, or before the switch to green.
    #[serde(with = "time")]
    #[cfg_attr(feature = "schemas", schemars(with = "crate::values::ConfigDuration"))]
    pub soak: Duration,
    /// Time for which blue keeps running after the switch to green.
    #[serde(with = "time")]
    #[cfg_attr(feature = "schemas", schemars(with = "crate::values::ConfigDuration"))]
    pub keep: Duration,
    /// Gates that a release must pass after each pause of `soak`.
    #[serde(deserialize_with = "list")]
    pub gates: Vec<GateName>,
    /// Reaction to a server or a gate that fails.
    #[serde(deserialize_with = "one")]
    pub on_failure: OnFailure,
    /// Times at which the group takes no new release, such as "Fri 15:00..Mon 08:00".
    #[serde(deserialize_with = "list")]
    pub freeze: Vec<FreezeWindow>,
    /// Time zone of these times and of the jobs.
    #[serde(with = "zone_name")]
    #[cfg_attr(feature = "schemas", schemars(with = "String"))]
    pub time_zone: TimeZone,
    /// Switch for the scheduled jobs of the group's releases.
    #[serde(deserialize_with = "one")]
    pub jobs: bool,
    /// Switch for the error guard, by which failed requests stop a rollout and raise an alarm.
    #[serde(deserialize_with = "one")]
    pub error_guard: bool,
    /// Time for which a rollout stays open after its last server. A release that fails meanwhile goes back.
    #[serde(with = "time")]
    #[cfg_attr(feature = "schemas", schemars(with = "crate::values::ConfigDuration"))]
    pub watch: Duration,
    /// Silence after which a server without users leaves the count, or "never".
    #[serde(with = "absence_text")]
    #[cfg_attr(feature = "schemas", schemars(with = "String"))]
    pub absent_after: AbsentAfter,
    /// Regard for the zones of the servers.
    #[serde(deserialize_with = "one")]
    pub zones: ZonePolicy,
    /// Releases that each server keeps, with the current one. By default 2 plain releases, or 6 others.
    #[serde(deserialize_with = "optional", skip_serializing_if = "Option::is_none")]
    pub keep_releases: Option<u8>,
    /// Whether half of the group or more may be down at once.
    #[serde(deserialize_with = "one")]
    pub allow_half: bool,
    /// Whether the only server of the group may be down.
    #[serde(deserialize_with = "one")]
    pub allow_downtime: bool,
}

impl Default for Policy {
    fn default() -> Self {
        Self {
            max_unavailable: None,
            min_healthy: Duration::from_secs(10),
            allow_unproven: false,
            strategy: RolloutStrategy::Rolling,
            stages: vec![100],
            soak: Duration::ZERO,
            keep: Duration::from_mins(15),
            gates: Vec::new(),
            on_failure: OnFailure::Rollback,
            freeze: Vec::new(),
            time_zone: TimeZone::default(),
            jobs: true,
            error_guard: true,
            watch: Duration::ZERO,
            absent_after: AbsentAfter::default(),
            zones: ZonePolicy::Keep,
            keep_releases: None,
            allow_half: false,
            allow_downtime: false,
        }
    }
}

impl Policy {
    /// Returns `max_unavailable` with the two keys that lift its limits.
    pub fn cap(&self) -> Cap {
        let Self { allow_half, allow_downtime, .. } = *self;
        Cap { allow_half, allow_downtime, ..self.max_unavailable.unwrap_or_default() }
    }

    /// Returns this policy with one stage, in which a release has `share` percent of the users until
    /// an admin promotes it. The soak and the other gates stay.
    #[must_use]
    pub fn with_canary(&self, share: u8) -> Self {
        let mut gates = self.gates.clone();
        if !gates.iter().any(GateName::is_approval) {
            gates.push(GateName::approval());
        }
        Self { strategy: RolloutStrategy::Canary, stages: vec![share, 100], gates, ..self.clone() }
    }
}

/// Way in which a new release reaches the users.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
#[serde(rename_all = "kebab-case")]
#[cfg_attr(feature = "schemas", schemars(rename = "Strategy"))]
pub enum RolloutStrategy {
    /// Each updated server gets as many users as every other server.
    #[default]
    Rolling,
    /// All updated servers together get only the stage's percentage of the users.
    Canary,
    /// The new release (green) starts beside the old one (blue) on every server. Then all users move to it at once.
    BlueGreen,
}

/// Reaction to a node that does not get ready on a new release.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
#[serde(rename_all = "kebab-case")]
pub enum OnFailure {
    /// Return the group to its previous release.
    Rollback,
    /// Stop the rollout until a person decides.
    Pause,
}

/// Releases that a group keeps, with the current one. This covers about a week of work.
pub const KEEP_DEFAULT: u8 = 6;

/// The same for plain releases, each of which may be as large as a disk.
pub const KEEP_PLAIN_DEFAULT: u8 = 2;

/// Half of the releases that the mesh remembers of a service.
pub const KEEP_MAX: u8 = 32;

/// Regard that the permits of a group have for zones.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
#[serde(rename_all = "kebab-case")]
#[cfg_attr(feature = "schemas", schemars(rename = "Zones"))]
pub enum ZonePolicy {
    /// Only the cap counts. Groups from before the fifth level have this.
    #[default]
    Ignore,
    /// A zone with several servers keeps one in service.
    Keep,
    /// The same, and a rollout finishes one zone before it begins the next.
    OneByOne,
}

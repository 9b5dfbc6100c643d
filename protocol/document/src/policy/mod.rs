//! Policy of a group: how many members may be down, and how a rollout proceeds.
//!
//! `fields` declares each field once, for the log and for the group's document. [`PolicyChange`]
//! is frozen, and gets no new field.

pub mod absence;
pub mod cap;
mod fields;
pub mod freeze;

use core::time::Duration;

use serde::{Deserialize, Serialize};

use crate::serde_readable;
use absence::AbsentAfter;
use baton_base::codec::Field;
use baton_base::id::{GateName, ServiceName};
use baton_spec::time_zone::TimeZone;
use cap::Cap;
pub use fields::{Policy, PolicyTable};
use freeze::FreezeWindow;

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

/// Changes to a policy, in old log entries and released routes. `None` leaves a setting as it is.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
#[serde(default, deny_unknown_fields)]
pub struct PolicyChange {
    /// See [`Policy`].
    #[serde(with = "serde_readable::text")]
    #[cfg_attr(feature = "schemas", schemars(with = "Option<String>"))]
    pub max_unavailable: Option<Cap>,
    /// See [`Cap`]. A new `max_unavailable` alone does not reset this flag.
    pub allow_half: Option<bool>,
    /// See [`Cap`]. A new `max_unavailable` alone does not reset this flag either.
    pub allow_downtime: Option<bool>,
    /// See [`Policy`].
    #[serde(with = "serde_readable::milliseconds", rename = "min_healthy_ms")]
    #[cfg_attr(feature = "schemas", schemars(with = "Option<u64>"))]
    pub min_healthy: Option<Duration>,
    /// See [`Policy`].
    pub allow_unproven: Option<bool>,
    /// See [`Policy`].
    pub strategy: Option<RolloutStrategy>,
    /// See [`Policy`].
    pub stages: Option<Vec<u8>>,
    /// See [`Policy`].
    #[serde(with = "serde_readable::milliseconds", rename = "soak_ms")]
    #[cfg_attr(feature = "schemas", schemars(with = "Option<u64>"))]
    pub soak: Option<Duration>,
    /// See [`Policy`].
    #[serde(with = "serde_readable::milliseconds", rename = "keep_ms")]
    #[cfg_attr(feature = "schemas", schemars(with = "Option<u64>"))]
    pub keep: Option<Duration>,
    /// See [`Policy`].
    pub gates: Option<Vec<GateName>>,
    /// See [`Policy`].
    pub on_failure: Option<OnFailure>,
    /// See [`Policy`].
    pub freeze: Option<Vec<FreezeWindow>>,
    /// See [`Policy`].
    pub time_zone: Option<TimeZone>,
    /// Whether the group runs the scheduled jobs of its releases.
    #[serde(with = "Field::<4>")]
    #[cfg_attr(feature = "schemas", schemars(with = "Option<bool>"))]
    pub jobs: Option<bool>,
    /// Service whose releases the group takes from now on.
    #[serde(with = "Field::<4>")]
    #[cfg_attr(feature = "schemas", schemars(with = "Option<ServiceName>"))]
    pub service: Option<ServiceName>,
    /// Whether failed requests stop a rollout and raise an alarm.
    #[serde(with = "Field::<4>")]
    #[cfg_attr(feature = "schemas", schemars(with = "Option<bool>"))]
    pub error_guard: Option<bool>,
    /// Milliseconds for which a rollout is watched after its last server.
    #[serde(with = "Field::<4>")]
    #[cfg_attr(feature = "schemas", schemars(with = "Option<u64>"))]
    pub watch_ms: Option<u64>,
    /// Milliseconds of silence after which a server that gets no users leaves the count; 0 for never.
    #[serde(with = "Field::<4>")]
    #[cfg_attr(feature = "schemas", schemars(with = "Option<u64>"))]
    pub absent_after_ms: Option<u64>,
    /// Regard for the zones of the servers.
    #[serde(with = "Field::<5>")]
    #[cfg_attr(feature = "schemas", schemars(with = "Option<ZonePolicy>"))]
    pub zones: Option<ZonePolicy>,
}

impl PolicyChange {
    /// Returns the policy that results from these changes to `old_policy`.
    pub fn applied_to(&self, old_policy: &Policy) -> Policy {
        let cap = old_policy.max_unavailable;
        Policy {
            max_unavailable: Cap {
                allow_half: self.allow_half.unwrap_or(cap.allow_half),
                allow_downtime: self.allow_downtime.unwrap_or(cap.allow_downtime),
                ..self.max_unavailable.unwrap_or(cap)
            },
            min_healthy: self.min_healthy.unwrap_or(old_policy.min_healthy),
            allow_unproven: self.allow_unproven.unwrap_or(old_policy.allow_unproven),
            strategy: self.strategy.unwrap_or(old_policy.strategy),
            stages: self.stages.clone().unwrap_or_else(|| old_policy.stages.clone()),
            soak: self.soak.unwrap_or(old_policy.soak),
            keep_blue: self.keep.unwrap_or(old_policy.keep_blue),
            gates: self.gates.clone().unwrap_or_else(|| old_policy.gates.clone()),
            on_failure: self.on_failure.unwrap_or(old_policy.on_failure),
            freeze: self.freeze.clone().unwrap_or_else(|| old_policy.freeze.clone()),
            time_zone: self.time_zone.clone().unwrap_or_else(|| old_policy.time_zone.clone()),
            jobs_off: self.jobs.map_or(old_policy.jobs_off, |on| !on),
            error_guard_off: self.error_guard.map_or(old_policy.error_guard_off, |on| !on),
            watch_period: self.watch_ms.map_or(old_policy.watch_period, Duration::from_millis),
            absent_after: self
                .absent_after_ms
                .map_or(old_policy.absent_after, AbsentAfter::from_millis),
            zones: self.zones.unwrap_or(old_policy.zones),
            keep_releases: old_policy.keep_releases,
        }
    }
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

#[cfg(test)]
mod tests {
    use super::*;

    /// API clients send these changes as JSON, and the log stores them in another format.
    #[test]
    fn policy_change_round_trips_through_json_and_the_log_format() {
        let change = PolicyChange {
            max_unavailable: Some("2,10%".parse().unwrap()),
            min_healthy: Some(Duration::from_millis(1_500)),
            on_failure: Some(OnFailure::Pause),
            ..PolicyChange::default()
        };
        let json = r#"{"max_unavailable":"2,10%","min_healthy_ms":1500,"on_failure":"pause"}"#;
        assert_eq!(serde_json::from_str::<PolicyChange>(json).unwrap(), change);
        let written = serde_json::to_string(&change).unwrap();
        assert_eq!(serde_json::from_str::<PolicyChange>(&written).unwrap(), change);
        assert_eq!(baton_base::codec::decode(&baton_base::codec::encode(&change)), Ok(change));
        assert!(serde_json::from_str::<PolicyChange>(r#"{"max_unavailable":"few"}"#).is_err());
        assert!(serde_json::from_str::<PolicyChange>(r#"{"max_unavailble":"2"}"#).is_err());
    }
}

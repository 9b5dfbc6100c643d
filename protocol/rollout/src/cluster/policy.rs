//! Policy of a group: how many members may be down, and how a rollout proceeds.

use core::time::Duration;

use serde::{Deserialize, Serialize};

use crate::cluster::absence::AbsentAfter;
use crate::cluster::cap::Cap;
use crate::cluster::freeze::FreezeWindow;
use crate::cluster::zones::ZonePolicy;
use crate::serde_readable;
use baton_base::codec::Field;
use baton_base::id::{GateName, ServiceName};
use baton_spec::time_zone::TimeZone;

/// Rules for activating releases on a group. The policy is in the log.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Policy {
    /// Number of members that may be out of service at once.
    pub max_unavailable: Cap,
    /// Time for which a service must be ready before it counts as available.
    pub min_healthy: Duration,
    /// Whether `min_healthy` may be zero. The first successful probe is then enough.
    pub allow_unproven: bool,
    /// How traffic moves to a new release.
    pub strategy: RolloutStrategy,
    /// Increasing percentages of the members, ending with 100. For canaries they are also
    /// percentages of the traffic. The rollout soaks after each stage. The number of nodes in a
    /// stage is rounded up, and is at least one.
    pub stages: Vec<u8>,
    /// Time for which all updated members must stay healthy after each stage except the last.
    pub soak: Duration,
    /// Time for which the old (blue) instances keep running after a blue-green switch.
    #[serde(rename = "keep")]
    pub keep_blue: Duration,
    /// Gates (checks) that the release must pass after each stage except the last.
    pub gates: Vec<GateName>,
    /// Reaction to a failed node or gate.
    pub on_failure: OnFailure,
    /// Times at which neither a rollout of a new release nor a next stage may begin.
    pub freeze: Vec<FreezeWindow>,
    /// Time zone of the freeze windows and of job schedules.
    pub time_zone: TimeZone,
    /// Whether the scheduled jobs of the group's releases are disabled.
    #[serde(with = "Field::<4>")]
    pub jobs_off: bool,
    /// Whether the error guard is disabled, so that failed requests neither stop a rollout nor
    /// raise an alarm.
    #[serde(with = "Field::<4>")]
    pub error_guard_off: bool,
    /// How long a rollout stays open after its last server is updated. If the release fails in that
    /// time, it is rolled back automatically.
    #[serde(rename = "watch", with = "Field::<4>")]
    pub watch_period: Duration,
    /// How long a server without traffic may be unreachable before it is marked absent.
    #[serde(with = "Field::<4>")]
    pub absent_after: AbsentAfter,
    /// How the servers' zones affect which of them may be out of service together.
    #[serde(with = "Field::<5>")]
    pub zones: ZonePolicy,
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

impl Default for Policy {
    fn default() -> Self {
        Self {
            max_unavailable: Cap::default(),
            min_healthy: Duration::from_secs(10),
            allow_unproven: false,
            strategy: RolloutStrategy::default(),
            stages: vec![100],
            soak: Duration::ZERO,
            keep_blue: Duration::from_secs(15 * 60),
            gates: Vec::new(),
            on_failure: OnFailure::Rollback,
            freeze: Vec::new(),
            time_zone: TimeZone::default(),
            jobs_off: false,
            error_guard_off: false,
            watch_period: Duration::ZERO,
            absent_after: AbsentAfter::default(),
            zones: ZonePolicy::default(),
        }
    }
}

/// Changes to a policy, as a person orders them. `None` leaves a setting as it is.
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
        }
    }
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

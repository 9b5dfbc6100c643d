//! The `[policy]` table of a group's document. Its keys match the options of `baton group set`.

use serde::{Deserialize, Deserializer, Serialize, Serializer};

use super::values::{ConfigDuration, ConfigValue as _, list, one, optional};
use crate::cluster::absence::AbsentAfter;
use crate::cluster::cap::Cap;
use crate::cluster::freeze::FreezeWindow;
use crate::cluster::policy::{OnFailure, Policy, PolicyChange, RolloutStrategy};
use crate::cluster::zones::ZonePolicy;
use crate::serde_readable;
use baton_base::id::GateName;
use baton_spec::time_zone::TimeZone;

/// Rules for rollouts.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
#[serde(default, deny_unknown_fields)]
pub struct PolicyTable {
    /// Servers that may be down at once: "2", "10%" or "2,10%". By default a tenth, and at least one.
    #[serde(serialize_with = "serde_readable::text::serialize", deserialize_with = "optional")]
    #[cfg_attr(feature = "schemas", schemars(with = "Option<String>"))]
    pub max_unavailable: Option<Cap>,
    /// Time for which a service must be ready before it counts as available.
    #[serde(deserialize_with = "one")]
    pub min_healthy: ConfigDuration,
    /// Way in which a new release reaches the users.
    #[serde(deserialize_with = "one")]
    pub strategy: RolloutStrategy,
    /// Stages of a rollout, as growing percentages that end with 100.
    #[serde(deserialize_with = "list")]
    pub stages: Vec<u8>,
    /// Pause after each stage but the last, or before the switch to green.
    #[serde(deserialize_with = "one")]
    pub soak: ConfigDuration,
    /// Gates that a release must pass after each of these pauses.
    #[serde(deserialize_with = "list")]
    pub gates: Vec<GateName>,
    /// Time for which blue keeps running after the switch to green.
    #[serde(deserialize_with = "one")]
    pub keep: ConfigDuration,
    /// Reaction to a server or a gate that fails.
    #[serde(deserialize_with = "one")]
    pub on_failure: OnFailure,
    /// Whether failed requests stop a rollout and raise an alarm.
    #[serde(deserialize_with = "one")]
    pub error_guard: bool,
    /// Time for which a rollout stays open after its last server.
    #[serde(deserialize_with = "one")]
    pub watch: ConfigDuration,
    /// Silence after which a server without users leaves the count, or "never".
    #[serde(serialize_with = "write_absence", deserialize_with = "read_absence")]
    #[cfg_attr(feature = "schemas", schemars(with = "String"))]
    pub absent_after: AbsentAfter,
    /// Regard for the zones of the servers.
    #[serde(deserialize_with = "one")]
    pub zones: ZonePolicy,
    /// Times at which the group takes no new release, such as "Fri 15:00..Mon 08:00".
    #[serde(deserialize_with = "list")]
    pub freeze: Vec<FreezeWindow>,
    /// Time zone of these times and of the jobs.
    pub time_zone: String,
    /// Whether the group runs the scheduled jobs of its releases.
    #[serde(deserialize_with = "one")]
    pub jobs: bool,
    /// Whether half of the group or more may be down at once.
    #[serde(deserialize_with = "one")]
    pub allow_half: bool,
    /// Whether the only server of the group may be down.
    #[serde(deserialize_with = "one")]
    pub allow_downtime: bool,
    /// Whether `min_healthy` may be 0.
    #[serde(deserialize_with = "one")]
    pub allow_unproven: bool,
}

fn write_absence<S: Serializer>(value: &AbsentAfter, serializer: S) -> Result<S::Ok, S::Error> {
    value
        .duration()
        .map_or_else(|| "never".to_owned(), |time| ConfigDuration(time).to_string())
        .serialize(serializer)
}

fn read_absence<'de, D: Deserializer<'de>>(deserializer: D) -> Result<AbsentAfter, D::Error> {
    match one::<_, String>(deserializer)? {
        text if text.eq_ignore_ascii_case("never") => Ok(AbsentAfter::Never),
        text => ConfigDuration::parse_value(&text)
            .map(|ConfigDuration(time)| AbsentAfter::Silence(time))
            .map_err(serde::de::Error::custom),
    }
}

impl Default for PolicyTable {
    fn default() -> Self {
        Self { zones: ZonePolicy::Keep, ..Self::from(&Policy::default()) }
    }
}

impl From<&Policy> for PolicyTable {
    fn from(policy: &Policy) -> Self {
        let Cap { count, percent, allow_half, allow_downtime } = policy.max_unavailable;
        Self {
            max_unavailable: Some(Cap { count, percent, ..Cap::default() })
                .filter(|cap| *cap != Cap::default()),
            min_healthy: ConfigDuration(policy.min_healthy),
            strategy: policy.strategy,
            stages: policy.stages.clone(),
            soak: ConfigDuration(policy.soak),
            gates: policy.gates.clone(),
            keep: ConfigDuration(policy.keep_blue),
            on_failure: policy.on_failure,
            error_guard: !policy.error_guard_off,
            watch: ConfigDuration(policy.watch_period),
            absent_after: policy.absent_after,
            zones: policy.zones,
            freeze: policy.freeze.clone(),
            time_zone: policy.time_zone.name.clone(),
            jobs: !policy.jobs_off,
            allow_half,
            allow_downtime,
            allow_unproven: policy.allow_unproven,
        }
    }
}

impl PolicyTable {
    /// Converts the table to a [`Policy`]. The table has only the name of the time zone, so the
    /// caller passes the resolved zone.
    pub(super) fn to_policy(&self, time_zone: TimeZone) -> Policy {
        Policy {
            max_unavailable: Cap {
                allow_half: self.allow_half,
                allow_downtime: self.allow_downtime,
                ..self.max_unavailable.unwrap_or_default()
            },
            min_healthy: self.min_healthy.0,
            allow_unproven: self.allow_unproven,
            strategy: self.strategy,
            stages: self.stages.clone(),
            soak: self.soak.0,
            keep_blue: self.keep.0,
            gates: self.gates.clone(),
            on_failure: self.on_failure,
            freeze: self.freeze.clone(),
            time_zone,
            jobs_off: !self.jobs,
            error_guard_off: !self.error_guard,
            watch_period: self.watch.0,
            absent_after: self.absent_after,
            zones: self.zones,
        }
    }

    pub fn with_change(&self, change: &PolicyChange) -> Self {
        let zone = TimeZone { name: self.time_zone.clone(), ..TimeZone::default() };
        Self::from(&change.applied_to(&self.to_policy(zone)))
    }
}

//! The fields of a policy. Each is declared once, with its form in the log ([`Policy`]) and its key
//! in the `[policy]` table of the group's document ([`PolicyTable`]).

use core::time::Duration;

use serde::{Deserialize, Deserializer, Serialize, Serializer};

use super::absence::AbsentAfter;
use super::cap::Cap;
use super::freeze::FreezeWindow;
use super::{OnFailure, RolloutStrategy, ZonePolicy};
use crate::serde_readable;
use crate::values::{ConfigDuration, ConfigValue as _, list, one, optional};
use baton_base::codec::Field;
use baton_base::id::GateName;
use baton_spec::time_zone::TimeZone;

macro_rules! policy_fields {
    ($(
        $(#[doc = $doc:literal])+
        log { $(#[$log_attribute:meta])* $field:ident: $stored:ty = $default:expr }
        document { $(#[$key_attribute:meta])* $key:ident: $written:ty = $conversion:ty }
    )+) => {
        /// Rules for activating releases on a group, as the log has them.
        #[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
        pub struct Policy {
            $($(#[doc = $doc])+ $(#[$log_attribute])* pub $field: $stored,)+
        }

        impl Default for Policy {
            fn default() -> Self {
                Self { $($field: $default,)+ }
            }
        }

        /// Rules for rollouts.
        #[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
        #[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
        #[serde(default, deny_unknown_fields)]
        pub struct PolicyTable {
            $($(#[doc = $doc])+ $(#[$key_attribute])* pub $key: $written,)+
            /// Whether half of the group or more may be down at once.
            #[serde(deserialize_with = "one")]
            pub allow_half: bool,
            /// Whether the only server of the group may be down.
            #[serde(deserialize_with = "one")]
            pub allow_downtime: bool,
        }

        impl From<&Policy> for PolicyTable {
            fn from(policy: &Policy) -> Self {
                let Cap { allow_half, allow_downtime, .. } = policy.max_unavailable;
                Self { $($key: <$conversion>::to_key(&policy.$field),)+ allow_half, allow_downtime }
            }
        }

        impl PolicyTable {
            /// The table has only the name of the time zone, so the caller passes the zone.
            pub fn to_policy(&self, time_zone: TimeZone) -> Policy {
                let policy = Policy { $($field: <$conversion>::to_field(&self.$key),)+ };
                let Self { allow_half, allow_downtime, .. } = *self;
                let max_unavailable = Cap { allow_half, allow_downtime, ..policy.max_unavailable };
                Policy { max_unavailable, time_zone, ..policy }
            }
        }
    };
}

// The log stores the fields in this order, so a new one goes last. Its comment also appears in the
// document's schema.
policy_fields! {
    /// Servers that may be down at once: "2", "10%" or "2,10%". By default a tenth, and at least one.
    log { max_unavailable: Cap = Cap::default() }
    document {
        #[serde(serialize_with = "serde_readable::text::serialize", deserialize_with = "optional")]
        #[cfg_attr(feature = "schemas", schemars(with = "Option<String>"))]
        max_unavailable: Option<Cap> = CapWithoutFlags
    }

    /// Time for which a service must be ready before it counts as available.
    log { min_healthy: Duration = Duration::from_secs(10) }
    document { #[serde(deserialize_with = "one")] min_healthy: ConfigDuration = Time }

    /// Whether `min_healthy` may be 0.
    log { allow_unproven: bool = false }
    document { #[serde(deserialize_with = "one")] allow_unproven: bool = Same }

    /// Way in which a new release reaches the users.
    log { strategy: RolloutStrategy = RolloutStrategy::Rolling }
    document { #[serde(deserialize_with = "one")] strategy: RolloutStrategy = Same }

    /// Stages of a rollout, as growing percentages that end with 100. They count the servers, rounded up, and for canaries also the users.
    log { stages: Vec<u8> = vec![100] }
    document { #[serde(deserialize_with = "list")] stages: Vec<u8> = Same }

    /// Pause after each stage but the last, or before the switch to green.
    log { soak: Duration = Duration::ZERO }
    document { #[serde(deserialize_with = "one")] soak: ConfigDuration = Time }

    /// Time for which blue keeps running after the switch to green.
    log { #[serde(rename = "keep")] keep_blue: Duration = Duration::from_secs(15 * 60) }
    document { #[serde(deserialize_with = "one")] keep: ConfigDuration = Time }

    /// Gates that a release must pass after each pause of `soak`.
    log { gates: Vec<GateName> = Vec::new() }
    document { #[serde(deserialize_with = "list")] gates: Vec<GateName> = Same }

    /// Reaction to a server or a gate that fails.
    log { on_failure: OnFailure = OnFailure::Rollback }
    document { #[serde(deserialize_with = "one")] on_failure: OnFailure = Same }

    /// Times at which the group takes no new release, such as "Fri 15:00..Mon 08:00".
    log { freeze: Vec<FreezeWindow> = Vec::new() }
    document { #[serde(deserialize_with = "list")] freeze: Vec<FreezeWindow> = Same }

    /// Time zone of these times and of the jobs.
    log { time_zone: TimeZone = TimeZone::default() }
    document { time_zone: String = ZoneName }

    /// Switch for the scheduled jobs of the group's releases.
    log { #[serde(with = "Field::<4>")] jobs_off: bool = false }
    document { #[serde(deserialize_with = "one")] jobs: bool = Negated }

    /// Switch for the error guard, by which failed requests stop a rollout and raise an alarm.
    log { #[serde(with = "Field::<4>")] error_guard_off: bool = false }
    document { #[serde(deserialize_with = "one")] error_guard: bool = Negated }

    /// Time for which a rollout stays open after its last server. A release that fails meanwhile goes back.
    log { #[serde(rename = "watch", with = "Field::<4>")] watch_period: Duration = Duration::ZERO }
    document { #[serde(deserialize_with = "one")] watch: ConfigDuration = Time }

    /// Silence after which a server without users leaves the count, or "never".
    log { #[serde(with = "Field::<4>")] absent_after: AbsentAfter = AbsentAfter::default() }
    document {
        #[serde(serialize_with = "write_absence", deserialize_with = "read_absence")]
        #[cfg_attr(feature = "schemas", schemars(with = "String"))]
        absent_after: AbsentAfter = Same
    }

    /// Regard for the zones of the servers.
    log { #[serde(with = "Field::<5>")] zones: ZonePolicy = ZonePolicy::default() }
    document { #[serde(deserialize_with = "one")] zones: ZonePolicy = Same }

    /// Releases that each server keeps, with the current one. By default 2 plain releases, or 6 others.
    log { #[serde(with = "Field::<8>")] keep_releases: Option<u8> = None }
    document {
        #[serde(deserialize_with = "optional", skip_serializing_if = "Option::is_none")]
        keep_releases: Option<u8> = Same
    }
}

impl Policy {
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

impl Default for PolicyTable {
    fn default() -> Self {
        Self { zones: ZonePolicy::Keep, ..Self::from(&Policy::default()) }
    }
}

/// Converts between a field in the log and its key in the document.
trait KeyConversion<Stored, Written> {
    fn to_key(field: &Stored) -> Written;
    fn to_field(key: &Written) -> Stored;
}

struct Same;

impl<T: Clone> KeyConversion<T, T> for Same {
    fn to_key(field: &T) -> T {
        field.clone()
    }

    fn to_field(key: &T) -> T {
        key.clone()
    }
}

/// A switch that is on by default. The log has its opposite, because entries from before the field
/// existed read as `false`.
struct Negated;

impl KeyConversion<bool, bool> for Negated {
    fn to_key(field: &bool) -> bool {
        !field
    }

    fn to_field(key: &bool) -> bool {
        !key
    }
}

struct Time;

impl KeyConversion<Duration, ConfigDuration> for Time {
    fn to_key(field: &Duration) -> ConfigDuration {
        ConfigDuration(*field)
    }

    fn to_field(key: &ConfigDuration) -> Duration {
        key.0
    }
}

/// The flags of a cap have keys of their own.
struct CapWithoutFlags;

impl KeyConversion<Cap, Option<Cap>> for CapWithoutFlags {
    fn to_key(&Cap { count, percent, .. }: &Cap) -> Option<Cap> {
        Some(Cap { count, percent, ..Cap::default() }).filter(|cap| *cap != Cap::default())
    }

    fn to_field(key: &Option<Cap>) -> Cap {
        key.unwrap_or_default()
    }
}

struct ZoneName;

impl KeyConversion<TimeZone, String> for ZoneName {
    fn to_key(field: &TimeZone) -> String {
        field.name.clone()
    }

    fn to_field(key: &String) -> TimeZone {
        TimeZone { name: key.clone(), ..TimeZone::default() }
    }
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

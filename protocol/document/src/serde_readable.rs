//! Serde helpers that write settings as users type them, in human-readable formats such as JSON.
//! Binary formats get the plain value.

use core::fmt::Display;
use core::str::FromStr;
use core::time::Duration;

use serde::de::Error as _;
use serde::{Deserialize, Deserializer, Serialize, Serializer};

use crate::policy::absence::AbsentAfter;
use crate::values::{ConfigDuration, one};
use baton_spec::time_zone::TimeZone;

/// Serializes a value through `Display` and `FromStr`.
pub(crate) mod text {
    use super::*;

    pub(crate) fn serialize<T, S>(value: &Option<T>, serializer: S) -> Result<S::Ok, S::Error>
    where
        T: Display + Serialize,
        S: Serializer,
    {
        match serializer.is_human_readable() {
            true => value.as_ref().map(ToString::to_string).serialize(serializer),
            false => value.serialize(serializer),
        }
    }

    pub(crate) fn deserialize<'de, T, D>(deserializer: D) -> Result<Option<T>, D::Error>
    where
        T: FromStr<Err: Display> + Deserialize<'de>,
        D: Deserializer<'de>,
    {
        if !deserializer.is_human_readable() {
            return Option::deserialize(deserializer);
        }
        let text = Option::<String>::deserialize(deserializer)?;
        text.map(|text| text.parse().map_err(D::Error::custom)).transpose()
    }
}

/// Serializes a duration as whole milliseconds.
pub(crate) mod milliseconds {
    use super::*;

    pub(crate) fn serialize<S: Serializer>(
        value: &Option<Duration>,
        serializer: S,
    ) -> Result<S::Ok, S::Error> {
        match serializer.is_human_readable() {
            true => value.map(|value| value.as_millis()).serialize(serializer),
            false => value.serialize(serializer),
        }
    }

    pub(crate) fn deserialize<'de, D: Deserializer<'de>>(
        deserializer: D,
    ) -> Result<Option<Duration>, D::Error> {
        if !deserializer.is_human_readable() {
            return Option::deserialize(deserializer);
        }
        Ok(Option::<u64>::deserialize(deserializer)?.map(Duration::from_millis))
    }
}

/// Defines a module for `#[serde(with)]` that writes a key of a document as text.
macro_rules! text_key {
    ($($name:ident: $value:ty, $write:expr, $read:expr;)+) => {$(
        pub(crate) mod $name {
            use super::*;

            pub(crate) fn serialize<S: Serializer>(value: &$value, output: S) -> Result<S::Ok, S::Error> {
                let write: fn(&$value) -> String = $write;
                write(value).serialize(output)
            }

            pub(crate) fn deserialize<'de, D: Deserializer<'de>>(input: D) -> Result<$value, D::Error> {
                one(input).map($read)
            }
        }
    )+};
}

text_key! {
    time: Duration, |time| ConfigDuration(*time).into(), |ConfigDuration(time)| time;
    zone_name: TimeZone, |zone| zone.name.clone(), TimeZone::named;
    absence: AbsentAfter,
        |it| it.duration().map_or_else(|| "never".to_owned(), |time| ConfigDuration(time).into()),
        core::convert::identity;
}

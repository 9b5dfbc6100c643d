//! Serialization of settings as people write them, in formats that people read. Other formats get the plain value.

use core::fmt::Display;
use core::str::FromStr;
use core::time::Duration;

use serde::de::Error as _;
use serde::{Deserialize, Deserializer, Serialize, Serializer};

/// Text of a value.
pub(crate) mod text {
    use super::*;

    pub(crate) fn serialize<T, S>(value: &Option<T>, to: S) -> Result<S::Ok, S::Error>
    where
        T: Display + Serialize,
        S: Serializer,
    {
        match to.is_human_readable() {
            true => value.as_ref().map(ToString::to_string).serialize(to),
            false => value.serialize(to),
        }
    }

    pub(crate) fn deserialize<'de, T, D>(from: D) -> Result<Option<T>, D::Error>
    where
        T: FromStr<Err: Display> + Deserialize<'de>,
        D: Deserializer<'de>,
    {
        if !from.is_human_readable() {
            return Option::deserialize(from);
        }
        let text = Option::<String>::deserialize(from)?;
        text.map(|text| text.parse().map_err(D::Error::custom)).transpose()
    }
}

/// Number of whole milliseconds.
pub(crate) mod milliseconds {
    use super::*;

    pub(crate) fn serialize<S: Serializer>(
        value: &Option<Duration>,
        to: S,
    ) -> Result<S::Ok, S::Error> {
        match to.is_human_readable() {
            true => value.map(|value| value.as_millis()).serialize(to),
            false => value.serialize(to),
        }
    }

    pub(crate) fn deserialize<'de, D: Deserializer<'de>>(
        from: D,
    ) -> Result<Option<Duration>, D::Error> {
        if !from.is_human_readable() {
            return Option::deserialize(from);
        }
        Ok(Option::<u64>::deserialize(from)?.map(Duration::from_millis))
    }
}

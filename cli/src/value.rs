//! Parsers of option values.

use std::time::Duration;

use baton_protocol::artifact::duration;
use clap::builder::{PossibleValuesParser, TypedValueParser};
use serde::de::DeserializeOwned;
use serde::de::value::{Error, StringDeserializer};

/// Parses a duration such as 500ms, 10s, 5m or 1h.
pub fn parse_duration(text: &str) -> Result<Duration, String> {
    duration::parse(text).map_err(|error| error.to_string())
}

/// Parses a value of an enum by its name in the API.
pub fn named<T: DeserializeOwned + Clone + Send + Sync + 'static>(
    names: impl Into<PossibleValuesParser>,
) -> impl TypedValueParser<Value = T> {
    names.into().try_map(|name| T::deserialize(StringDeserializer::<Error>::new(name)))
}

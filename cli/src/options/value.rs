//! Parsers of option values.

use std::io::{self, BufRead as _, Read as _};
use std::str::FromStr;
use std::time::Duration;

use baton_spec::duration;
use clap::builder::{PossibleValuesParser, TypedValueParser};
use serde::de::DeserializeOwned;
use serde::de::value::{Error, StringDeserializer};

/// How long a command waits for a rollout or a permit if it has no `--timeout`. That option has
/// the same default.
pub const WAIT_TIMEOUT: Duration = Duration::from_secs(3600);

/// Parses a duration such as 500ms, 10s, 5m or 1h.
pub fn parse_duration(text: &str) -> Result<Duration, String> {
    duration::parse(text).map_err(|error| error.to_string())
}

/// Returns a parser for an enum, by the names that its variants have in the API.
pub fn enum_parser<T: DeserializeOwned + Clone + Send + Sync + 'static>(
    names: impl Into<PossibleValuesParser>,
) -> impl TypedValueParser<Value = T> {
    names.into().try_map(|name| {
        T::deserialize(StringDeserializer::<Error>::new(
            name.to_ascii_lowercase().replace('_', "-"),
        ))
    })
}

/// Item of a list of percentages.
#[derive(Clone, Copy, Debug)]
pub struct Percent {
    value: u8,
    has_sign: bool,
}

/// Parses a percentage, with or without `%`. Returns `None` for the empty item after a trailing
/// comma.
pub fn parse_percent(text: &str) -> Result<Option<Percent>, String> {
    if text.trim().is_empty() {
        return Ok(None);
    }
    let value = text.trim().trim_end_matches('%').trim_end().parse();
    let value = value.map_err(|_| "write whole percentages, such as 5,25,100".to_owned())?;
    Ok(Some(Percent { value, has_sign: text.contains('%') }))
}

/// Returns the numbers of a list. Rejects a list such as `2,5%,100%`, whose first comma may be a
/// decimal comma.
pub fn percentages(list: &[Option<Percent>]) -> Result<Vec<u8>, String> {
    let list = Vec::from_iter(list.iter().flatten());
    match list.windows(3).find(|items| !items[0].has_sign && items[1].has_sign) {
        Some(items) => Err(format!(
            "is {},{}% one stage or two? Write whole percentages, such as 5%,25%,100%",
            items[0].value, items[1].value
        )),
        None => Ok(list.iter().map(|it| it.value).collect()),
    }
}

/// Parses the share of the users that a canary gets.
pub fn parse_canary(text: &str) -> Result<u8, String> {
    let share = parse_percent(text).ok().flatten().map(|percent| percent.value);
    let share = share.filter(|share| baton_rollout::rollout::canary::CANARY_SHARES.contains(share));
    share.ok_or_else(|| "write one whole percentage from 1 to 99, such as 5".to_owned())
}

/// Parses a number of servers.
pub fn parse_count(text: &str) -> Result<u32, String> {
    text.trim()
        .parse()
        .ok()
        .filter(|it| *it > 0)
        .ok_or_else(|| "write a number of servers, such as 2".to_owned())
}

/// Parses an item of a list, ignoring the spaces that users write after commas.
pub fn parse_item<T: FromStr>(text: &str) -> Result<T, T::Err> {
    text.trim().parse()
}

/// Reads the first non-empty line of standard input, and strips a byte order mark.
pub fn read_stdin_line() -> io::Result<String> {
    /// Keys and tokens are shorter than this.
    const BYTES_MAX: u64 = 64 * 1024;
    let lines = io::stdin().lock().take(BYTES_MAX).lines();
    let mut lines =
        lines.map(|line| line.map(|text| text.trim_start_matches('\u{feff}').trim().to_owned()));
    lines.find(|line| !line.as_ref().is_ok_and(String::is_empty)).unwrap_or(Ok(String::new()))
}

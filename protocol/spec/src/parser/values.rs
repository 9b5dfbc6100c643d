//! Deserializers for the values in `baton.toml` that users can write in several ways.

use std::collections::BTreeMap;

use serde::de::IntoDeserializer as _;
use serde::{Deserialize, Deserializer};

use super::SpecError;

use crate::intended::{INTENDED_MAX, IntendedResponses};
use baton_base::collect::CollectTree as _;

/// Value of a variable. Floats are rejected, because `1.10` would become the text `1.1`.
#[derive(Deserialize)]
#[serde(untagged, expecting = "write the value of a variable in quotes, such as \"1.10\"")]
enum VariableValue {
    Text(String),
    Number(i64),
    Switch(bool),
}

#[derive(Deserialize)]
#[serde(
    untagged,
    expecting = "invalid type: write a command as a list of texts, such as [\"gunicorn\", \"shop\"], or [\"sh\", \"-c\", \"a line for the shell\"]"
)]
enum Command {
    Words(Vec<String>),
}

#[derive(Deserialize)]
#[serde(untagged)]
pub(super) enum RawSignal {
    Number(i64),
    Name(String),
}

/// Reads variables, and converts integers and booleans to strings.
pub(super) fn variables<'de, D: Deserializer<'de>>(
    deserializer: D,
) -> Result<BTreeMap<String, String>, D::Error> {
    let to_text = |value| match value {
        VariableValue::Text(text) => text,
        VariableValue::Number(number) => number.to_string(),
        VariableValue::Switch(switch) => switch.to_string(),
    };
    Ok(BTreeMap::<String, VariableValue>::deserialize(deserializer)?
        .into_iter()
        .map(|(name, value)| (name, to_text(value)))
        .collect_map())
}

/// Reads a command. For anything else, the error shows an example.
pub(super) fn command<'de, D: Deserializer<'de>, T: From<Vec<String>>>(
    deserializer: D,
) -> Result<T, D::Error> {
    Command::deserialize(deserializer).map(|Command::Words(args)| args.into())
}

/// Reads an address, which may be a bare number for its port.
pub(super) fn address<'de, D: Deserializer<'de>>(
    deserializer: D,
) -> Result<Option<String>, D::Error> {
    #[derive(Deserialize)]
    #[serde(
        untagged,
        expecting = "invalid type: write an address such as \"127.0.0.1:8000\", or a port"
    )]
    enum Address {
        Text(String),
        Port(i64),
    }
    Address::deserialize(deserializer).map(|address| match address {
        Address::Text(text) => Some(text),
        Address::Port(port) => Some(port.to_string()),
    })
}

/// Reads intended responses: a status, a string, or a list of these.
pub(super) fn intended<'de, D: Deserializer<'de>>(
    deserializer: D,
) -> Result<IntendedResponses, D::Error> {
    let entries = match toml::Value::deserialize(deserializer)? {
        toml::Value::Array(entries) => entries,
        one => vec![one],
    };
    if entries.len() > INTENDED_MAX {
        return Err(serde::de::Error::custom(format!(
            "name at most {INTENDED_MAX} intended answers"
        )));
    }
    let parse_entry = |entry: toml::Value| match entry {
        toml::Value::String(text) => text.parse(),
        toml::Value::Integer(status) => status.to_string().parse(),
        _ => Err("invalid type: write answers such as [403, \"POST /orders 503\"]".to_owned()),
    };
    entries
        .into_iter()
        .map(parse_entry)
        .collect::<Result<_, _>>()
        .map(IntendedResponses)
        .map_err(serde::de::Error::custom)
}

/// Reads the pages of a visit (baton's own test requests to the site): a path or a list of them,
/// with or without the first slash. `false` stands for none.
pub(super) fn pages<'de, D: Deserializer<'de>>(
    deserializer: D,
) -> Result<Option<Vec<String>>, D::Error> {
    #[derive(Deserialize)]
    #[serde(
        untagged,
        expecting = "invalid type: write paths such as [\"/login\"], or [] for no visit"
    )]
    enum Pages {
        One(String),
        Several(Vec<String>),
        Switch(bool),
    }
    let with_leading_slash = |text: String| match text.trim() {
        text if text.starts_with('/') || text.contains("://") => text.to_owned(),
        text => format!("/{text}"),
    };
    Pages::deserialize(deserializer).map(|pages| match pages {
        Pages::One(text) => Some(vec![with_leading_slash(text)]),
        Pages::Several(texts) => Some(texts.into_iter().map(with_leading_slash).collect()),
        Pages::Switch(is_on) => (!is_on).then(Vec::new),
    })
}

/// Reads an enum variant, ignoring case.
pub(super) fn case_insensitive<'de, D: Deserializer<'de>, T: Deserialize<'de>>(
    deserializer: D,
) -> Result<T, D::Error> {
    T::deserialize(
        String::deserialize(deserializer)?.trim().to_ascii_lowercase().into_deserializer(),
    )
}

/// Like [`case_insensitive`], for an optional field.
pub(super) fn optional_case_insensitive<'de, D: Deserializer<'de>, T: Deserialize<'de>>(
    deserializer: D,
) -> Result<Option<T>, D::Error> {
    case_insensitive(deserializer).map(Some)
}

/// Expands a bare port to `0.0.0.0:PORT`, for the address at which connections are counted.
pub(super) fn with_wildcard_host(address: String) -> String {
    let expanded_address = with_loopback_host(address.clone());
    if expanded_address == address {
        address
    } else {
        expanded_address.replacen("127.0.0.1", "0.0.0.0", 1)
    }
}

/// Expands a bare port to `127.0.0.1:PORT`, for the address of a probe.
pub(super) fn with_loopback_host(address: String) -> String {
    let port = address.trim().trim_start_matches(':');
    let is_port = !address.starts_with("::") && (port == "${port}" || port.parse::<u32>().is_ok());
    if is_port { format!("127.0.0.1:{port}") } else { address }
}

/// Returns the number of a signal on Linux for x86-64 and ARM.
pub(super) fn parse_signal(raw: RawSignal) -> Result<i32, SpecError> {
    let (number, text_as_written) = match raw {
        RawSignal::Number(number) => (i32::try_from(number).ok(), number.to_string()),
        RawSignal::Name(name) => {
            let number = match name.trim().to_ascii_uppercase().trim_start_matches("SIG") {
                "HUP" => Some(1),
                "INT" => Some(2),
                "QUIT" => Some(3),
                "KILL" => Some(9),
                "USR1" => Some(10),
                "USR2" => Some(12),
                "TERM" => Some(15),
                "WINCH" => Some(28),
                other => other.parse().ok(),
            };
            (number, name)
        }
    };
    number.filter(|number| (1..=64).contains(number)).ok_or(SpecError::Signal(text_as_written))
}

/// Reads a list of paths, or a single path without brackets.
pub(super) fn paths<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Vec<String>, D::Error> {
    #[derive(Deserialize)]
    #[serde(untagged, expecting = "invalid type: write paths such as [\"vendor\", \"*.sql\"]")]
    enum Paths {
        One(String),
        Several(Vec<String>),
    }
    Paths::deserialize(deserializer).map(|paths| match paths {
        Paths::One(path) => vec![path],
        Paths::Several(paths) => paths,
    })
}

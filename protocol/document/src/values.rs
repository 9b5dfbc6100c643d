//! Lenient parsing of the values in a group's document. It accepts the forms that admins commonly
//! type, such as `"8000"` for `8000`, or `"a,b"` for a list.

use core::fmt;
use core::time::Duration;
use std::collections::BTreeSet;

use serde::de::{Error as _, IntoDeserializer as _};
use serde::{Deserialize, Deserializer, Serialize};
use toml::Value;

use crate::kind::GroupKind;
use crate::policy::absence::AbsentAfter;
use crate::policy::cap::Cap;
use crate::policy::freeze::FreezeWindow;
use crate::policy::{OnFailure, RolloutStrategy, ZonePolicy};
use baton_base::collect::CollectTree as _;
use baton_base::id::{GateName, NodeName};
use baton_spec::duration;
use baton_traffic::balancer::external::IpNetwork;
use baton_traffic::site::domain::Domain;

/// A value that is written the same way in a document and in a CLI option.
pub trait ConfigValue: Sized {
    /// Parses a text that is already trimmed. The error is a message for the admin.
    fn parse_value(text: &str) -> Result<Self, String>;

    /// Like [`Self::parse_value`], but the word `none` means no value.
    fn parse_or_none(text: &str) -> Result<Option<Self>, String> {
        let text = text.trim_matches([' ', '\t']);
        (!text.eq_ignore_ascii_case("none")).then(|| Self::parse_value(text)).transpose()
    }
}

macro_rules! spelled {
    ($($kind:ty),+ => |$text:ident| $read:expr) => {$(
        impl ConfigValue for $kind {
            fn parse_value($text: &str) -> Result<Self, String> {
                $read.map_err(|error| error.to_string())
            }
        }
    )+};
}

spelled!(NodeName, IpNetwork, Cap, FreezeWindow => |text| text.parse::<Self>());
spelled!(GroupKind, RolloutStrategy, OnFailure, ZonePolicy => |text| parse_enum::<Self>(text));
spelled!(GateName => |text| if text.eq_ignore_ascii_case("approval") { "approval" } else { text }.parse::<Self>());
spelled!(ConfigDuration => |text| duration::parse(text).map(Self));
spelled!(u16 => |text| text.parse::<Self>().ok().filter(|port| *port > 0).ok_or("a port is a number from 1 to 65535"));
spelled!(u8 => |text| text.trim_end_matches(['%', ' ']).parse::<Self>().or(Err("write whole numbers, such as [5, 25, 100] for stages")));

fn parse_enum<T: for<'de> Deserialize<'de>>(text: &str) -> Result<T, serde::de::value::Error> {
    T::deserialize(text.to_ascii_lowercase().replace('_', "-").into_deserializer())
}

impl ConfigValue for String {
    fn parse_value(text: &str) -> Result<Self, String> {
        Ok(text.to_owned())
    }
}

impl ConfigValue for AbsentAfter {
    fn parse_value(text: &str) -> Result<Self, String> {
        match text.eq_ignore_ascii_case("never") {
            true => Ok(Self::Never),
            false => ConfigDuration::parse_value(text).map(|time| Self::Silence(time.0)),
        }
    }
}

impl ConfigValue for bool {
    fn parse_value(text: &str) -> Result<Self, String> {
        match text.to_ascii_lowercase().as_str() {
            "true" | "on" | "yes" => Ok(true),
            "false" | "off" | "no" => Ok(false),
            _ => Err("write true or false".to_owned()),
        }
    }
}

impl ConfigValue for Domain {
    /// Also accepts a domain as a browser shows it: `https://Bücher.example/`.
    fn parse_value(text: &str) -> Result<Self, String> {
        let lowercase = text.to_lowercase();
        let name = ["https://", "http://"]
            .iter()
            .find_map(|scheme| lowercase.strip_prefix(scheme))
            .unwrap_or(&lowercase);
        let name = name.strip_suffix('/').unwrap_or(name);
        let name = name.strip_suffix('.').unwrap_or(name);
        let punycode_name =
            url::Host::parse(name).ok().filter(|_| !name.is_ascii()).map(|host| host.to_string());
        punycode_name.as_deref().unwrap_or(name).parse()
    }
}

/// Length of time, such as `90s` or `1h30m`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
#[serde(try_from = "String", into = "String")]
#[cfg_attr(feature = "schemas", schemars(rename = "Time"))]
pub struct ConfigDuration(pub Duration);

/// Number of bytes, such as `500MB`. As in nginx and PHP, each unit is 1024 times the one before.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
#[serde(try_from = "String", into = "String")]
#[cfg_attr(feature = "schemas", schemars(rename = "Size"))]
pub struct ByteSize {
    /// Size in units of 1024 bytes.
    pub kibibytes: u32,
}

impl ConfigValue for ByteSize {
    fn parse_value(text: &str) -> Result<Self, String> {
        let lowercase = text.to_ascii_lowercase();
        let parse_with_unit = |(unit, factor): (&str, u64)| {
            let number = ["ib", "b", ""]
                .iter()
                .find_map(|end| lowercase.strip_suffix(end)?.strip_suffix(unit))?
                .trim_end();
            let (whole, fraction) = number.split_once('.').unwrap_or((number, ""));
            // At most two decimals, because the dot in `1.500MB` may be a thousands separator.
            let scale = [1, 10, 100].get(fraction.len())?;
            let digits = u64::from(format!("{whole}{fraction}").parse::<u32>().ok()?);
            u32::try_from((digits * factor).div_ceil(*scale)).ok().filter(|size| *size > 0)
        };
        let size = [("k", 1), ("m", 1 << 10), ("g", 1 << 20)].into_iter().find_map(parse_with_unit);
        size.map(|kibibytes| Self { kibibytes }).ok_or_else(|| {
            "write a size from 1KB to 4095GB with its unit, such as 500MB".to_owned()
        })
    }
}

/// Writes a number in the first of these units that divides it.
fn write_with_unit(
    f: &mut fmt::Formatter<'_>,
    number: u128,
    units: &[(u128, &str)],
) -> fmt::Result {
    let mut matching_unit =
        units.iter().filter(|(factor, _)| number.is_multiple_of(*factor)).take(1);
    matching_unit.try_for_each(|(factor, unit)| write!(f, "{}{unit}", number / factor))
}

impl fmt::Display for ConfigDuration {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.0.as_millis() {
            0 => f.write_str("0s"),
            millis => write_with_unit(
                f,
                millis,
                &[(3_600_000, "h"), (60_000, "m"), (1000, "s"), (1, "ms")],
            ),
        }
    }
}

impl fmt::Display for ByteSize {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write_with_unit(f, self.kibibytes.into(), &[(1 << 20, "GB"), (1 << 10, "MB"), (1, "KB")])
    }
}

macro_rules! stored_as_text {
    ($($kind:ty),+) => {$(
        impl TryFrom<String> for $kind {
            type Error = String;

            fn try_from(text: String) -> Result<Self, String> {
                Self::parse_value(&text)
            }
        }

        impl From<$kind> for String {
            fn from(value: $kind) -> Self {
                value.to_string()
            }
        }
    )+};
}

stored_as_text!(ConfigDuration, ByteSize);

fn text_of(value: Value) -> Result<String, String> {
    match value {
        Value::String(text) => Ok(text.trim().to_owned()),
        Value::Array(_) | Value::Table(_) => Err("write a single value".to_owned()),
        other => Ok(other.to_string()),
    }
}

/// Reads a value, with or without quotes.
pub(crate) fn one<'de, D: Deserializer<'de>, T: ConfigValue + Deserialize<'de>>(
    input: D,
) -> Result<T, D::Error> {
    if !input.is_human_readable() {
        return T::deserialize(input);
    }
    text_of(Value::deserialize(input)?)
        .and_then(|text| T::parse_value(&text))
        .map_err(D::Error::custom)
}

/// Reads a value that may be missing, empty or `none`.
pub(crate) fn optional<'de, D: Deserializer<'de>, T: ConfigValue + Deserialize<'de>>(
    input: D,
) -> Result<Option<T>, D::Error> {
    if !input.is_human_readable() {
        return Option::deserialize(input);
    }
    let text = Option::deserialize(input)?.map(text_of).transpose().map_err(D::Error::custom)?;
    text.filter(|text| !text.is_empty())
        .map_or(Ok(None), |text| T::parse_or_none(&text))
        .map_err(D::Error::custom)
}

/// Deserializes a list, or a single string in the form of the CLI option: comma-separated, or
/// `none`.
pub(crate) fn list<'de, D, L>(input: D) -> Result<L, D::Error>
where
    D: Deserializer<'de>,
    L: IntoIterator<Item: ConfigValue> + FromIterator<<L as IntoIterator>::Item> + Deserialize<'de>,
{
    if !input.is_human_readable() {
        return L::deserialize(input);
    }
    let items: Result<L, String> =
        match Option::deserialize(input)?.unwrap_or(Value::Array(Vec::new())) {
            Value::Array(items) => {
                items.into_iter().map(|item| L::Item::parse_value(&text_of(item)?)).collect()
            }
            single_value => text_of(single_value).and_then(|text| {
                text.split_terminator(',')
                    .filter_map(|item| L::Item::parse_or_none(item).transpose())
                    .collect()
            }),
        };
    items.map_err(D::Error::custom)
}

/// Normalizes a `persist` path: removes the `./` and the trailing slash that shell completion adds.
pub fn normalize_persist_path(text: &str) -> String {
    text.trim().trim_start_matches("./").trim_end_matches('/').to_owned()
}

pub(crate) fn kept_paths<'de, D: Deserializer<'de>>(
    input: D,
) -> Result<BTreeSet<String>, D::Error> {
    list(input).map(|paths: Vec<String>| {
        paths.iter().map(|path| normalize_persist_path(path)).collect_set()
    })
}

pub(crate) fn directory<'de, D: Deserializer<'de>>(input: D) -> Result<Option<String>, D::Error> {
    Ok(optional::<D, String>(input)?.map(|path| crate::activation::normalize_directory(&path)))
}

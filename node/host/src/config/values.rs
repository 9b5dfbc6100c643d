//! Deserializers for the values in the named tables of `node.toml`. Each validates inside its
//! visitor, so that an error has the line of the value, also in a list over several lines.

use core::fmt;
use std::collections::BTreeMap;
use std::path::PathBuf;
use std::time::Duration;

use baton_document::activation;
use baton_files::engine::ContainerEngine;
use baton_operations::events::event::EventKind;
use serde::de::{DeserializeSeed, Error, MapAccess, SeqAccess, Unexpected, Visitor};
use serde::{Deserialize, Deserializer};

use super::gate::{self, Threshold};
use super::{container, group, notification, unit};
use crate::site::SiteKind;

type Parser<T> = fn(&str) -> Result<T, String>;

/// Reads a text with a parser.
struct Text<T>(Parser<T>);

impl<T> Visitor<'_> for Text<T> {
    type Value = T;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a text in quotes")
    }

    fn visit_str<E: Error>(self, text: &str) -> Result<T, E> {
        self.0(text).map_err(E::custom)
    }
}

impl<'de, T> DeserializeSeed<'de> for Text<T> {
    type Value = T;

    fn deserialize<D: Deserializer<'de>>(self, deserializer: D) -> Result<T, D::Error> {
        deserializer.deserialize_str(self)
    }
}

/// Reads a list of texts with a parser.
struct List<T> {
    parse: Parser<T>,
    expected: &'static str,
    /// Whether a single text may stand for a list with one item.
    takes_text: bool,
}

impl<'de, T> Visitor<'de> for List<T> {
    type Value = Vec<T>;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.expected)
    }

    fn visit_str<E: Error>(self, text: &str) -> Result<Vec<T>, E> {
        match self.takes_text {
            true => Ok(vec![Text(self.parse).visit_str(text)?]),
            false => Err(E::invalid_type(Unexpected::Str(text), &self)),
        }
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut items: A) -> Result<Vec<T>, A::Error> {
        core::iter::from_fn(|| items.next_element_seed(Text(self.parse)).transpose()).collect()
    }
}

/// Reads a number of at least 1. It may be in quotes, as Ansible's inventories write it.
struct Number<T> {
    parse: fn(&str) -> Option<T>,
    expected: &'static str,
}

impl<T> Visitor<'_> for Number<T> {
    type Value = T;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.expected)
    }

    fn visit_str<E: Error>(self, text: &str) -> Result<T, E> {
        (self.parse)(text).ok_or_else(|| E::invalid_type(Unexpected::Str(text), &self))
    }

    fn visit_i64<E: Error>(self, number: i64) -> Result<T, E> {
        let parsed = (self.parse)(&number.to_string());
        parsed.ok_or_else(|| E::invalid_type(Unexpected::Signed(number), &self))
    }
}

/// Value of a variable. A float is rejected, because `1.10` would turn into `1.1`.
struct Variable(Parser<String>);

impl<'de> DeserializeSeed<'de> for Variable {
    type Value = String;

    fn deserialize<D: Deserializer<'de>>(self, deserializer: D) -> Result<String, D::Error> {
        deserializer.deserialize_any(self)
    }
}

impl Visitor<'_> for Variable {
    type Value = String;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a text in quotes, such as \"8080\"")
    }

    fn visit_str<E: Error>(self, text: &str) -> Result<String, E> {
        self.0(text).map_err(E::custom)
    }

    fn visit_i64<E: Error>(self, number: i64) -> Result<String, E> {
        self.visit_str(&number.to_string())
    }

    fn visit_bool<E: Error>(self, switch: bool) -> Result<String, E> {
        self.visit_str(&switch.to_string())
    }
}

struct Variables;

impl<'de> Visitor<'de> for Variables {
    type Value = BTreeMap<String, String>;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a table such as { port = \"8080\" }")
    }

    fn visit_map<A: MapAccess<'de>>(self, mut entries: A) -> Result<Self::Value, A::Error> {
        let mut variables = BTreeMap::new();
        while let Some(name) = entries.next_key::<String>()? {
            let parse = if name == "port" { group::parse_port_variable } else { any_text };
            variables.insert(name, entries.next_value_seed(Variable(parse))?);
        }
        Ok(variables)
    }
}

/// Defines functions for `deserialize_with`. Each fills a field of its type, or an `Option` of it.
macro_rules! deserializers {
    ($($name:ident -> $value:ty = $visitor:expr;)*) => {$(
        pub(super) fn $name<'de, D: Deserializer<'de>, T: From<$value>>(
            deserializer: D,
        ) -> Result<T, D::Error> {
            deserializer.deserialize_any($visitor).map(<T as From<$value>>::from)
        }
    )*};
}

const TEXTS: &str = "a list of texts, such as [\"first\", \"second\"]";
const UNITS: &str = "a list of units, such as [\"nginx.service\"]";
const PATHS: &str = "a list of paths, such as [\"uploads\"]";
const EVENTS: &str = "a list of events, such as [\"rolled-back\"]";
const COMMAND: &str =
    "a list with a program and its arguments, such as [\"/usr/local/bin/tool\", \"--quiet\"]";

deserializers! {
    unit_name -> String = Text(unit::parse_unit_name);
    file_path -> PathBuf = Text(unit::parse_file_path);
    directory -> PathBuf = Text(unit::parse_directory);
    user -> String = Text(unit::parse_user);
    activate -> String = Text(group::parse_activate);
    check -> String = Text(activation::parse_check);
    owner -> String = Text(activation::parse_owner);
    port_owner -> String = Text(group::parse_port_owner);
    site -> SiteKind = Text(str::parse);
    engine -> ContainerEngine = Text(str::parse);
    container_name -> String = Text(container::parse_name);
    url -> String = Text(gate::parse_url);
    threshold -> Threshold = Text(str::parse);
    duration -> Duration = Text(gate::parse_duration);
    webhook -> String = Text(notification::parse_webhook);
    mail_server -> String = Text(notification::parse_mail_server);
    sender -> String = Text(notification::parse_email_address);

    texts -> Vec<String> = list(any_text, TEXTS);
    command -> Vec<String> = list(any_text, COMMAND);
    unit_names -> Vec<String> = list(unit::parse_unit_name, UNITS);
    persist_paths -> Vec<PathBuf> = list(unit::parse_persist_path, PATHS);
    engine_arguments -> Vec<String> = list(container::parse_argument, TEXTS);
    headers -> Vec<String> = list(notification::parse_header, TEXTS);
    events -> Vec<Vec<EventKind>> = list(notification::parse_event_kinds, EVENTS);
    recipients -> Vec<String> =
        List { takes_text: true, ..list(notification::parse_email_address, TEXTS) };

    variables -> BTreeMap<String, String> = Variables;
    port -> u16 = Number {
        parse: |text| text.parse().ok().filter(|port| *port > 0),
        expected: "a port, such as 8001",
    };
    count -> f64 = Number {
        parse: |text| text.parse::<u32>().ok().filter(|count| *count > 0).map(f64::from),
        expected: "a number of at least 1, such as 100",
    };
}

fn list<T>(parse: Parser<T>, expected: &'static str) -> List<T> {
    List { parse, expected, takes_text: false }
}

fn any_text(text: &str) -> Result<String, String> {
    Ok(text.to_owned())
}

pub(super) fn credentials<'de, D: Deserializer<'de>>(
    deserializer: D,
) -> Result<BTreeMap<String, PathBuf>, D::Error> {
    let parse = |(name, path): (String, String)| -> Result<_, String> {
        // An admin may have pasted the secret itself, so the message does not repeat the value.
        let no_file = |_| {
            format!(
                "{name}: write the full path of a file that has the secret, such as /etc/shop/key"
            )
        };
        Ok((unit::parse_credential_name(&name)?, unit::parse_file_path(&path).map_err(no_file)?))
    };
    let credentials = BTreeMap::deserialize(deserializer)?;
    credentials.into_iter().map(|credential| parse(credential).map_err(D::Error::custom)).collect()
}

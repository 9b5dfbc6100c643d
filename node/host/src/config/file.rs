//! Reads the config file, which is TOML. Each error has its line.
//!
//! serde reads the tables that the admin names. The fixed keys are looked up in `KEYS` instead:
//! their values are validated only after the environment and the flags have been applied, so each
//! must remember its line until then.

use std::collections::BTreeMap;
use std::path::Path;

use baton_base::collect::CollectTree as _;
use baton_base::id::{GateName, GroupName};
use baton_files::engine::ContainerEngine;
use baton_spec::toml_reader::{self, TomlError, TomlMistake, UnknownKey};
use serde::de::Error as _;
use serde::{Deserialize, Deserializer};
use toml::Spanned;
use toml::de::{DeTable, DeValue};

use super::error::{ConfigError, SettingSource};
use super::gate::GateConfig;
use super::group::RawGroupConfig;
use super::key_table::{self, KEYS, ValueType};
use super::layers::{Layers, Value};
use super::notification::NotificationConfig;
use super::values;

/// Largest accepted config file in bytes. A file with a thousand groups is smaller.
const FILE_BYTES_MAX: u64 = 1024 * 1024;

const NAMED_TABLES: [&str; 4] = ["groups", "builds", "gates", "notifications"];

/// The tables whose entries the admin names, such as `[groups.web]`.
#[derive(Default, Deserialize)]
#[serde(default)]
pub(super) struct NamedTables {
    #[serde(deserialize_with = "groups")]
    pub(super) groups: BTreeMap<GroupName, RawGroupConfig>,
    #[serde(deserialize_with = "builds")]
    pub(super) builds: BTreeMap<GroupName, ContainerEngine>,
    #[serde(deserialize_with = "gates")]
    pub(super) gates: BTreeMap<GateName, GateConfig>,
    pub(super) notifications: BTreeMap<String, NotificationConfig>,
}

fn groups<'de, D: Deserializer<'de>>(
    deserializer: D,
) -> Result<BTreeMap<GroupName, RawGroupConfig>, D::Error> {
    #[derive(Deserialize)]
    struct Group(#[serde(deserialize_with = "RawGroupConfig::checked")] RawGroupConfig);
    let groups = BTreeMap::<GroupName, Group>::deserialize(deserializer)?;
    Ok(groups.into_iter().map(|(name, group)| (name, group.0)).collect_map())
}

fn builds<'de, D: Deserializer<'de>>(
    deserializer: D,
) -> Result<BTreeMap<GroupName, ContainerEngine>, D::Error> {
    #[derive(Deserialize)]
    struct Engine(#[serde(deserialize_with = "values::engine")] ContainerEngine);
    let builds = BTreeMap::<GroupName, Engine>::deserialize(deserializer)?;
    Ok(builds.into_iter().map(|(group, engine)| (group, engine.0)).collect_map())
}

fn gates<'de, D: Deserializer<'de>>(
    deserializer: D,
) -> Result<BTreeMap<GateName, GateConfig>, D::Error> {
    let gates = BTreeMap::<GateName, GateConfig>::deserialize(deserializer)?;
    match gates.keys().find(|name| name.is_approval() || name.is_none()) {
        Some(name) => {
            Err(D::Error::custom(format!("{name} has a meaning of its own: use another name")))
        }
        None => Ok(gates),
    }
}

/// Reads the text of a config file.
///
/// # Errors
/// The file cannot be read, is too large, or has a value that is not in UTF-8.
pub fn read(path: &Path) -> std::io::Result<String> {
    baton_files::text_file::read_toml(path, FILE_BYTES_MAX)
}

pub(super) struct ConfigFile<'a> {
    pub(super) path: &'a Path,
    pub(super) text: &'a str,
}

impl ConfigFile<'_> {
    /// Applies the fixed keys over the defaults, and returns the other tables.
    pub(super) fn apply(&self, layers: &mut Layers) -> Result<NamedTables, ConfigError> {
        let tables = toml_reader::from_str(self.text).map_err(|error| self.explain(*error))?;
        self.apply_table("", DeTable::parse_recoverable(self.text).0.get_ref(), layers)?;
        Ok(tables)
    }

    fn explain(&self, TomlError { line, key, mistake, .. }: TomlError) -> ConfigError {
        let at = SettingSource::File(self.path.to_owned(), line);
        let reason = match mistake {
            TomlMistake::Syntax(message) => return ConfigError::Syntax { at, message },
            TomlMistake::Type { found, expected } => {
                return ConfigError::Type { at, key, expected, found };
            }
            TomlMistake::UnknownKey(unknown) => match misplaced_key_hint(&unknown) {
                Some(hint) => hint.to_owned(),
                None => return ConfigError::UnknownKey { at, key: Box::new(unknown) },
            },
            // No other key is required.
            TomlMistake::MissingKey(name) => {
                format!("name the {name}: engine = \"docker\", or \"podman\"")
            }
            TomlMistake::Value(reason) => reason,
        };
        ConfigError::Value { at, key, reason }
    }

    /// Applies the fixed keys of the top level, or of a table such as `[balancer]`.
    fn apply_table(
        &self,
        prefix: &str,
        table: &DeTable<'_>,
        layers: &mut Layers,
    ) -> Result<(), ConfigError> {
        for (spanned_name, value) in table {
            let name = format!("{prefix}{}", spanned_name.get_ref());
            if let Some(key) = key_table::find(&name) {
                layers.set(key, self.value(&name, key.value_type, value)?, self.location(value));
            } else if key_table::is_table(&name) {
                let inner = value.get_ref().as_table();
                let inner =
                    inner.ok_or_else(|| self.type_error(&name, value, "a table of keys"))?;
                self.apply_table(&format!("{name}."), inner, layers)?;
            } else if !NAMED_TABLES.contains(&name.as_str()) {
                let known_keys = KEYS.iter().map(|key| key.name).chain(NAMED_TABLES);
                let known_keys = known_keys.map(str::to_owned).collect();
                let key = Box::new(UnknownKey { section: String::new(), name, known_keys });
                return Err(ConfigError::UnknownKey { at: self.location(spanned_name), key });
            }
        }
        Ok(())
    }

    fn value(
        &self,
        key: &str,
        value_type: ValueType,
        value: &Spanned<DeValue<'_>>,
    ) -> Result<Value, ConfigError> {
        match (value_type, value.get_ref()) {
            (ValueType::Text, DeValue::String(text)) => Ok(Value::Text(text.to_string())),
            (ValueType::Switch, DeValue::Boolean(flag)) => Ok(Value::Switch(*flag)),
            (ValueType::List, DeValue::Array(items)) => {
                let texts = items.iter().map(|item| {
                    let text = item.get_ref().as_str().map(str::to_owned);
                    text.ok_or_else(|| self.type_error(key, item, value_type.expected()))
                });
                texts.collect::<Result<_, _>>().map(Value::List)
            }
            _ => Err(self.type_error(key, value, value_type.expected())),
        }
    }

    fn location<T>(&self, spanned: &Spanned<T>) -> SettingSource {
        let line = toml_reader::line_at(self.text, spanned.span().start);
        SettingSource::File(self.path.to_owned(), line)
    }

    fn type_error(&self, key: &str, value: &Spanned<DeValue<'_>>, expected: &str) -> ConfigError {
        let found = match value.get_ref() {
            DeValue::Boolean(flag) => flag.to_string(),
            DeValue::Integer(number) => format!("the number {}", number.as_str()),
            DeValue::String(_) => "a text".to_owned(),
            DeValue::Array(_) => "a list".to_owned(),
            other => format!("a {}", other.type_str()),
        };
        let (key, expected) = (key.to_owned(), expected.to_owned());
        ConfigError::Type { at: self.location(value), key, expected, found }
    }
}

/// Returns where a key belongs that is unknown in a table of a group.
fn misplaced_key_hint(key: &UnknownKey) -> Option<&'static str> {
    let is_known_there = |name: &str| key.known_keys.iter().any(|known| known == name);
    if is_known_there("vars") && key_table::find(&key.name).is_some() {
        Some("this is a key of the server. Move it above the first [table] of the file")
    } else if is_known_there("before_drain") && key.name == "activate" {
        Some("this is a key of the group. Move it up, beside directory")
    } else {
        None
    }
}

//! Merges the layers of configuration. Each layer overrides the previous one: defaults, file,
//! environment, flags.

use std::collections::BTreeMap;

use crate::config::error::{ConfigError, SettingSource};
use crate::config::key_table::{self, ConfigKey, ValueType};

/// Value as it was written.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Value {
    Text(String),
    Switch(bool),
    List(Vec<String>),
}

/// Value and source of each key that is set.
#[derive(Default)]
pub(super) struct Layers(BTreeMap<&'static str, (Value, SettingSource)>);

impl Layers {
    pub(super) fn set(&mut self, key: &ConfigKey, value: Value, source: SettingSource) {
        self.0.insert(key.name, (value, source));
    }

    pub(super) fn defaults() -> Result<Self, ConfigError> {
        let mut layers = Self::default();
        for key in key_table::all() {
            if let Some(text) = key.default {
                layers.set(
                    key,
                    parse_value(key, text, &SettingSource::Default)?,
                    SettingSource::Default,
                );
            }
        }
        Ok(layers)
    }

    /// Applies the environment over the values so far. An empty variable counts as not set.
    pub(super) fn apply_env(
        &mut self,
        env: impl Fn(&str) -> Option<String>,
    ) -> Result<(), ConfigError> {
        for key in key_table::all() {
            if let Some(text) = env(&key.env_var()).filter(|text| !text.is_empty()) {
                let source = SettingSource::Env(key.env_var());
                self.set(key, parse_value(key, &text, &source)?, source);
            }
        }
        Ok(())
    }

    /// Applies the flags over the values so far.
    pub(super) fn apply_flags(
        &mut self,
        flag: impl Fn(&str) -> Option<String>,
    ) -> Result<(), ConfigError> {
        for key in key_table::all() {
            if let Some(text) = flag(key.name) {
                let source = SettingSource::Flag(key.flag());
                self.set(key, parse_value(key, &text, &source)?, source);
            }
        }
        Ok(())
    }

    pub(super) fn switch(&self, key: &str) -> bool {
        matches!(self.0.get(key), Some((Value::Switch(true), _)))
    }

    /// Returns the source of a value; [`SettingSource::Default`] if it is not set.
    pub(super) fn source(&self, key: &str) -> SettingSource {
        self.0.get(key).map_or(SettingSource::Default, |(_, source)| source.clone())
    }

    /// Parses the key's value with `read`. Returns `None` if the key is not set.
    pub(super) fn text<T>(
        &self,
        key: &str,
        read: impl Fn(&str) -> Result<T, String>,
    ) -> Result<Option<T>, ConfigError> {
        let Some((Value::Text(text), source)) = self.0.get(key) else { return Ok(None) };
        let invalid_value =
            |reason| ConfigError::Value { at: source.clone(), key: key.to_owned(), reason };
        if text.is_empty() {
            return Err(invalid_value("is empty: give it a value, or remove the line".to_owned()));
        }
        read(text).map(Some).map_err(invalid_value)
    }

    /// Like [`Self::text`], for a key that always has a value.
    pub(super) fn required<T>(
        &self,
        key: &str,
        read: impl Fn(&str) -> Result<T, String>,
    ) -> Result<T, ConfigError> {
        self.text(key, read)?.ok_or_else(|| ConfigError::Value {
            at: SettingSource::Default,
            key: key.to_owned(),
            reason: "is not set".to_owned(),
        })
    }

    /// Parses each item of a list with `read`.
    pub(super) fn list<T>(
        &self,
        key: &str,
        read: impl Fn(&str) -> Result<T, String>,
    ) -> Result<Vec<T>, ConfigError> {
        let Some((Value::List(items), source)) = self.0.get(key) else { return Ok(Vec::new()) };
        let invalid_value =
            |reason| ConfigError::Value { at: source.clone(), key: key.to_owned(), reason };
        items.iter().map(|item| read(item).map_err(invalid_value)).collect()
    }
}

/// Parses a text as a value of the key's type.
fn parse_value(key: &ConfigKey, text: &str, source: &SettingSource) -> Result<Value, ConfigError> {
    match (key.value_type, text) {
        (ValueType::Text, text) => Ok(Value::Text(text.to_owned())),
        (ValueType::Switch, "true" | "1" | "yes") => Ok(Value::Switch(true)),
        (ValueType::Switch, "false" | "0" | "no") => Ok(Value::Switch(false)),
        (ValueType::Switch, other) => Err(ConfigError::Type {
            at: source.clone(),
            key: key.name.to_owned(),
            expected: key.value_type.expected().to_owned(),
            found: format!("\"{other}\""),
        }),
        (ValueType::List, text) => {
            let items = text.split(',').map(str::trim).filter(|item| !item.is_empty());
            Ok(Value::List(items.map(str::to_owned).collect()))
        }
    }
}

//! Converts a group's document to and from TOML, and computes the differences between two
//! documents.

use core::fmt;
use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};
use toml::{Table, Value};

use crate::GroupDocument;
use baton_base::collect::CollectTree as _;

pub const DOCUMENT_BYTES_MAX: u64 = 256 * 1024;

/// Key whose value changes.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
#[cfg_attr(feature = "schemas", schemars(rename = "Difference"))]
pub struct KeyDifference {
    /// Key with its table, such as `policy.soak`.
    pub key: String,
    /// Present value in TOML, if there is one.
    pub before: Option<String>,
    /// New value in TOML, if there is one.
    pub after: Option<String>,
}

impl fmt::Display for KeyDifference {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let [before, after] =
            [&self.before, &self.after].map(|value| value.as_deref().unwrap_or("none"));
        write!(f, "{}: {before} -> {after}", self.key)
    }
}

impl GroupDocument {
    /// Parses a document. An error message names the line.
    pub fn from_toml(text: &str) -> Result<Self, String> {
        toml::from_str(text).map_err(|error| {
            error
                .to_string()
                .replace("unknown field", "unknown key")
                .replace("missing field", "missing key")
                .trim_end()
                .to_owned()
        })
    }

    pub fn to_toml(&self) -> String {
        toml::to_string(self).unwrap_or_else(|error| error.to_string())
    }

    /// Returns the keys that have another value in `after`.
    pub fn differences(&self, after: &Self) -> Vec<KeyDifference> {
        let (before, after) = (self.flattened_values(), after.flattened_values());
        let keys = before.keys().chain(after.keys()).collect_set();
        let pairs = keys.into_iter().map(|key| KeyDifference {
            key: key.clone(),
            before: before.get(key).map(Value::to_string),
            after: after.get(key).map(Value::to_string),
        });
        pairs.filter(|key| key.before != key.after).collect()
    }

    /// Returns the keys whose change since `seen` would be undone or overwritten by `after`. Two
    /// admins can add to the same list, or change different keys.
    pub fn overwritten_keys(&self, seen: &Self, after: &Self) -> BTreeSet<String> {
        let [seen, current, after] = [seen, self, after].map(|document| {
            let items = document.flattened_values().into_iter().flat_map(|(key, value)| {
                let items = value.as_array().cloned().unwrap_or_else(|| vec![value]);
                items.into_iter().map(move |item| (key.clone(), item.to_string()))
            });
            items.collect_set()
        });
        (&(&seen ^ &current) & &(&current ^ &after)).into_iter().map(|(key, _)| key).collect_set()
    }

    fn flattened_values(&self) -> BTreeMap<String, Value> {
        let root_table =
            Table::try_from(Self { generation: None, ..self.clone() }).unwrap_or_default();
        let entries = root_table.into_iter().flat_map(|(name, value)| match value {
            Value::Table(table) => {
                table.into_iter().map(|(key, value)| (format!("{name}.{key}"), value)).collect()
            }
            value => vec![(name, value)],
        });
        entries.collect_map()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn overwritten(texts: [&str; 3]) -> Vec<String> {
        let [seen, current, after] =
            texts.map(|text| GroupDocument::from_toml(&format!("name = 'web'\n{text}")).unwrap());
        Vec::from_iter(current.overwritten_keys(&seen, &after))
    }

    #[test]
    fn other_key_and_further_item_overwrite_nothing() {
        assert!(overwritten(["", "port = 1", "port = 1\npolicy.soak = '1m'"]).is_empty());
        assert!(overwritten(["", "servers = 'a'", "servers = 'a,b'"]).is_empty());
        assert!(overwritten(["", "port = 1", "port = 1"]).is_empty());
    }

    #[test]
    fn other_value_and_undone_change_overwrite() {
        assert_eq!(
            overwritten(["", "directory = '/srv/a'", "directory = '/srv/b'"]),
            ["directory"]
        );
        assert_eq!(overwritten(["", "policy.soak = '1m'", ""]), ["policy.soak"]);
        assert_eq!(
            overwritten(["servers = 'a,b'", "servers = 'a'", "servers = 'a,b'"]),
            ["servers"]
        );
    }
}

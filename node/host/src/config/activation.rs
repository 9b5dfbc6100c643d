//! Writes a group's `directory`, `activate`, `check` and `owner` into the text of `node.toml`.
//!
//! Each written value gets a comment with its hash. A value without that comment is the server's
//! own: it overrides that of the group, and baton neither changes nor deletes it.

use baton_base::id::GroupName;
use baton_document::activation::Activation;
use toml_edit::{DocumentMut, Item, TomlError, Value};

use super::edit::{edit_document, group_table};

fn marker(value: &str) -> String {
    format!(" # written by baton ({:.8})", blake3::hash(value.as_bytes()).to_hex().as_str())
}

fn is_written_by_baton(item: &Item) -> bool {
    let comment = item.as_value().and_then(|value| value.decor().suffix()?.as_str());
    item.as_str().is_some_and(|value| comment == Some(marker(value).as_str()))
}

/// Returns the text with the values of `activation`, except where the server has its own.
pub fn with_activation(
    text: &str,
    group: &GroupName,
    activation: &Activation,
) -> Result<String, TomlError> {
    edit_document(text, |document| {
        let Some(table) = group_table(document, group) else { return };
        for (key, value) in activation.values() {
            match value {
                _ if !table.get(key).is_none_or(is_written_by_baton) => {}
                None => _ = table.remove(key),
                Some(value) => {
                    let item = table.entry(key).or_insert(Item::None);
                    *item = Item::Value(Value::from(value).decorated(" ", marker(value)));
                }
            }
        }
    })
}

/// Returns whether a group's table holds nothing but what [`with_activation`] has written.
pub fn has_only_activation(text: &str, group: &GroupName) -> bool {
    let Ok(document) = text.parse::<DocumentMut>() else { return false };
    let table =
        document.get("groups").and_then(|groups| groups.get(group.as_str())?.as_table_like());
    table.is_some_and(|table| {
        !table.is_empty() && table.iter().all(|(_, item)| is_written_by_baton(item))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn write(text: &str, command: Option<&str>) -> String {
        let activation = Activation {
            directory: Some("/srv/model".into()),
            command: command.map(Into::into),
            ..Default::default()
        };
        with_activation(text, &"models".parse().unwrap(), &activation).unwrap()
    }

    fn command(text: &str) -> Option<String> {
        let config = crate::config::Config::from_text(text).unwrap();
        config.groups.into_values().next().unwrap().activate
    }

    #[test]
    fn written_command_follows_the_group() {
        let first = write("name = 'gpu1'\n", Some("echo \"$BATON_VERSION\" 'a' # b \\"));
        assert_eq!(command(&first).unwrap(), "echo \"$BATON_VERSION\" 'a' # b \\");
        assert!(has_only_activation(&first, &"models".parse().unwrap()));
        let second = write(&first, Some("load"));
        assert_eq!(
            (command(&second).unwrap().as_str(), &write(&second, Some("load"))),
            ("load", &second)
        );
        assert_eq!(command(&write(&second, None)), None);
    }

    #[test]
    fn edited_command_stays() {
        let edited = write("name = 'gpu1'\n", Some("load")).replace("\"load\"", "\"load --gpu\"");
        assert_eq!(
            [Some("other"), None].map(|new| write(&edited, new)),
            [edited.clone(), edited.clone()]
        );
        assert!(!has_only_activation(&edited, &"models".parse().unwrap()));
    }
}

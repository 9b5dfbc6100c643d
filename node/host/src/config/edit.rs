//! Edits to `node.toml` that preserve its comments and key order. Each function takes the file's
//! text and returns the new text, or fails if the text is not valid TOML.

use std::path::Path;

use baton_base::id::GroupName;
use baton_files::engine::ContainerEngine;
use toml_edit::{Array, DocumentMut, Item, Table, TableLike, TomlError, Value};

use super::{ContainerConfig, UnitConfig};

/// Applies `change` to the text. In a file that has only comments, new tables go below the
/// comments.
pub(super) fn edit_document(
    text: &str,
    change: impl FnOnce(&mut DocumentMut),
) -> Result<String, TomlError> {
    let mut document: DocumentMut = text.parse()?;
    let has_only_comments = document.is_empty() && !text.trim().is_empty();
    if has_only_comments {
        document = DocumentMut::new();
    }
    change(&mut document);
    Ok(match has_only_comments {
        true => format!("{}\n\n{document}", text.trim_end()),
        false => document.to_string(),
    })
}

/// Sets the units and the port of a group's service.
pub fn with_unit(
    text: &str,
    group: &GroupName,
    unit: &UnitConfig,
    workers: &[String],
    port: u16,
) -> Result<String, TomlError> {
    edit_document(text, |document| {
        change_group(document, group, port, |table| put_unit(table, unit, workers))
    })
}

/// Sets `together` (the units that restart together with an adopted service), `show_release` and
/// `port_owner`.
pub fn with_adoption_options(
    text: &str,
    group: &GroupName,
    together: &[String],
    show_release: bool,
    port_owner: Option<&str>,
) -> Result<String, TomlError> {
    edit_document(text, |document| {
        let table = document.get_mut("groups").and_then(|it| it.get_mut(group.as_str()));
        let Some(table) = table.and_then(Item::as_table_like_mut) else { return };
        if !together.is_empty() {
            table.insert("together", Item::Value(together.iter().collect()));
        }
        if let Some(owner) = port_owner {
            table.insert("port_owner", Item::Value(owner.into()));
        }
        // The administrator may have turned it off beforehand.
        if show_release && !table.contains_key("show_release") {
            table.insert("show_release", Item::Value(true.into()));
        }
    })
}

/// Sets the container and the port of a group's service.
pub fn with_container(
    text: &str,
    group: &GroupName,
    container: &ContainerConfig,
    env_file: &Path,
    port: u16,
) -> Result<String, TomlError> {
    let container_toml: DocumentMut = toml::to_string(container).unwrap_or_default().parse()?;
    let keys =
        container_toml.iter().filter(|(_, item)| !item.as_array().is_some_and(Array::is_empty));
    let set_container = |table: &mut dyn TableLike| {
        table.insert("env_file", string_item(&env_file.display().to_string()));
        table.insert(
            "container",
            Item::Table(keys.map(|(key, item)| (key, item.clone())).collect()),
        );
    };
    edit_document(text, |document| change_group(document, group, port, set_container))
}

pub(super) fn group_table<'a>(
    document: &'a mut DocumentMut,
    group: &GroupName,
) -> Option<&'a mut dyn TableLike> {
    let groups = document.entry("groups").or_insert_with(|| {
        let mut groups = Table::new();
        groups.set_implicit(true); // only [groups.web] is written
        Item::Table(groups)
    });
    let new_table = || Item::Table(Table::new());
    groups.as_table_like_mut()?.entry(group.as_str()).or_insert_with(new_table).as_table_like_mut()
}

fn change_group(
    document: &mut DocumentMut,
    group: &GroupName,
    port: u16,
    change: impl FnOnce(&mut dyn TableLike),
) {
    let Some(table) = group_table(document, group) else { return };
    change(table);
    let vars = table
        .entry("vars")
        .or_insert_with(|| Item::Value(Value::InlineTable(toml_edit::InlineTable::new())));
    if let Some(vars) = vars.as_table_like_mut() {
        vars.insert("port", string_item(&port.to_string()));
    }
}

fn put_unit(table: &mut dyn TableLike, unit: &UnitConfig, workers: &[String]) {
    if workers.is_empty() {
        table.remove("units");
        table.insert("unit", string_item(&unit.name));
    } else {
        table.remove("unit");
        table.insert("units", Item::Value([&unit.name].into_iter().chain(workers).collect()));
    }
    table.remove("user"); // the unit names one
    table.insert("directory", string_item(&unit.directory.display().to_string()));
    if unit.persist.is_empty() {
        table.remove("persist");
    } else {
        let paths = unit.persist.iter().map(|path| path.display().to_string());
        table.insert("persist", Item::Value(Value::Array(paths.collect::<Array>())));
    }
}

/// Extracts a group's table as a config file of its own. Returns `None` if `text` has no such
/// table.
pub fn extract_group(text: &str, group: &GroupName) -> Result<Option<String>, TomlError> {
    let document: DocumentMut = text.parse()?;
    if document.get("groups").and_then(|it| it.get(group.as_str())).is_none() {
        return Ok(None);
    }
    with_missing_keys("", group, text).map(|it| Some(it.trim_start().to_owned()))
}

/// Copies the missing keys of a group's table from `other`. Existing values stay unchanged.
pub fn with_missing_keys(text: &str, group: &GroupName, other: &str) -> Result<String, TomlError> {
    let other: DocumentMut = other.parse()?;
    let source_table = other.get("groups").and_then(|it| it.get(group.as_str())?.as_table_like());
    edit_document(text, |document| {
        if let Some((table, source_table)) = group_table(document, group).zip(source_table) {
            add_missing(table, source_table);
        }
    })
}

/// Allows builds for a group. If the file already names an engine for the group, that engine stays.
pub fn with_builds(
    text: &str,
    group: &GroupName,
    engine: ContainerEngine,
) -> Result<String, TomlError> {
    edit_document(text, |document| {
        let builds = document.entry("builds").or_insert_with(|| Item::Table(Table::new()));
        if let Some(builds) = builds.as_table_like_mut() {
            builds.entry(group.as_str()).or_insert_with(|| string_item(&engine.to_string()));
        }
    })
}

fn add_missing(table: &mut dyn TableLike, source_table: &dyn TableLike) {
    for (key, item) in source_table.iter() {
        // A cloned table would keep its position from the other file, so create a new one.
        let new_item = || if item.is_table() { Item::Table(Table::new()) } else { item.clone() };
        let subtable = table.entry(key).or_insert_with(new_item).as_table_like_mut();
        if let Some((subtable, source_subtable)) = subtable.zip(item.as_table_like()) {
            add_missing(subtable, source_subtable);
        }
    }
}

/// Sets a `key` such as `groups.web.group_env` to the user's input, and returns one candidate file
/// for each interpretation: a TOML value, a string, or a comma-separated list. Only the config
/// parser knows which type the key takes.
///
/// # Errors
/// The text is not TOML, or a parent of the key is not a table.
pub fn candidates_with_value(text: &str, key: &str, input: &str) -> Result<Vec<String>, String> {
    let list = input.split(',').map(str::trim).filter(|it| !it.is_empty()).collect();
    let values = input.trim().parse::<Value>().into_iter().chain([input.into(), list]);
    let text_with_value = |mut value: Value| {
        let mut is_set = false;
        let new_text = edit_document(text, |document| {
            if let Some((table, name)) = parent_table(document, key) {
                let item = table.entry(name).or_insert(Item::None);
                // A comment at the end of the line belongs to the value.
                *value.decor_mut() =
                    item.as_value().map(|it| it.decor().clone()).unwrap_or_default();
                (*item, is_set) = (Item::Value(value), true);
            }
        });
        let new_text = new_text.map_err(|error| error.to_string())?;
        is_set.then_some(new_text).ok_or_else(|| format!("there is no key {key}"))
    };
    values.map(text_with_value).collect()
}

/// Removes a key or a table. Returns `None` if the key does not exist.
pub fn without_key(text: &str, key: &str) -> Result<Option<String>, TomlError> {
    let mut document: DocumentMut = text.parse()?;
    let Some((table, name)) = parent_table(&mut document, key) else { return Ok(None) };
    let leading_comment = table.key(name).and_then(|it| it.leaf_decor().prefix()).cloned();
    let Some(removed) = table.remove(name) else { return Ok(None) };
    // The file's header comment is attached to the first key, and must survive its removal.
    let leading_comment =
        removed.as_table().map_or(leading_comment, |it| it.decor().prefix().cloned());
    let header_comment =
        leading_comment.as_ref().and_then(|it| it.as_str()).filter(|it| text.starts_with(it));
    Ok(Some(format!("{}{document}", header_comment.unwrap_or_default())))
}

/// Returns the table that holds a dotted key, and the key's last part. Creates missing tables.
fn parent_table<'a, 'k>(
    document: &'a mut DocumentMut,
    key: &'k str,
) -> Option<(&'a mut dyn TableLike, &'k str)> {
    let (mut parts, mut table): (_, &mut dyn TableLike) = (key.split('.'), document.as_table_mut());
    let name = parts.next_back()?;
    for part in parts {
        if !table.contains_key(part) {
            let mut new_table = Table::new();
            new_table.set_implicit(true);
            table.insert(part, Item::Table(new_table));
        }
        table = table.get_mut(part)?.as_table_like_mut()?;
    }
    Some((table, name))
}

pub fn without_group(text: &str, group: &GroupName) -> Result<String, TomlError> {
    let mut document: DocumentMut = text.parse()?;
    if let Some(groups) = document.get_mut("groups").and_then(Item::as_table_like_mut) {
        groups.remove(group.as_str());
    }
    Ok(document.to_string())
}

/// Makes the node read a group's HAProxy backend, through a different stats `socket` if one is
/// given.
pub fn with_balancer(
    text: &str,
    group: &GroupName,
    backend: &str,
    socket: Option<&Path>,
) -> Result<String, TomlError> {
    edit_document(text, |document| put_balancer(document, "groups", group, backend, socket))
}

/// Makes the node manage nginx's upstream for a group.
pub fn with_nginx(text: &str, group: &GroupName) -> Result<String, TomlError> {
    edit_document(text, |document| put_balancer(document, "nginx", group, group.as_str(), None))
}

/// Removes a group from the list or table at `key`. The key itself is removed if that leaves it
/// empty.
pub fn without_entry(text: &str, key: &str, group: &GroupName) -> Result<String, TomlError> {
    let mut document: DocumentMut = text.parse()?;
    let Some(item) = parent_table(&mut document, key).and_then(|(table, name)| table.get_mut(name))
    else {
        return Ok(text.to_owned());
    };
    let became_empty = if let Some(list) = item.as_array_mut() {
        let position = list.iter().position(|name| name.as_str() == Some(group.as_str()));
        position.map(|position| list.remove(position)).is_some() && list.is_empty()
    } else {
        item.as_table_like_mut()
            .is_some_and(|table| table.remove(group.as_str()).is_some() && table.is_empty())
    };
    let new_text = document.to_string();
    Ok(if became_empty { without_key(&new_text, key)?.unwrap_or(new_text) } else { new_text })
}

fn put_balancer(
    document: &mut DocumentMut,
    key: &str,
    group: &GroupName,
    backend: &str,
    socket: Option<&Path>,
) {
    let new_table = || Item::Table(Table::new());
    let balancer = document.entry("balancer").or_insert_with(new_table);
    let Some(balancer) = balancer.as_table_like_mut() else { return };
    if let Some(socket) = socket {
        balancer.insert("haproxy", string_item(&socket.display().to_string()));
    }
    let groups = balancer.entry(key).or_insert_with(|| Item::Value(Value::Array(Array::new())));
    let Some(groups) = groups.as_array_mut() else { return };
    let belongs_to_group = |entry: &Value| {
        let entry = entry.as_str().unwrap_or_default();
        entry.split('=').next() == Some(group.as_str())
    };
    let new_entry =
        if backend == group.as_str() { backend.to_owned() } else { format!("{group}={backend}") };
    if !groups.iter().any(|entry| entry.as_str() == Some(&new_entry)) {
        groups.retain(|entry| !belongs_to_group(entry));
        groups.push(new_entry);
    }
}

fn string_item(text: &str) -> Item {
    Item::Value(Value::from(text))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn comments_stay_and_the_group_can_be_taken_out_again() {
        let web: GroupName = "web".parse().unwrap();
        let persist = ["uploads", ".env"].map(str::to_owned);
        let unit = UnitConfig::adopted("shop.service", "/srv/shop", &persist).unwrap();
        let before = "# mine\nname = \"web1\" # here\n";
        let with = with_unit(before, &web, &unit, &[], 8080).unwrap();
        let expected = "# mine\nname = \"web1\" # here\n\n[groups.web]\nunit = \"shop.service\"\n\
             directory = \"/srv/shop\"\npersist = [\"uploads\", \".env\"]\nvars = { port = \"8080\" }\n";
        assert_eq!(with, expected);
        assert_eq!(with_unit(&with, &web, &unit, &[], 8080).unwrap(), expected);
        assert_eq!(without_group(&with, &web).unwrap(), before);
    }

    #[test]
    fn with_keys_adds_only_the_missing_keys_of_one_group() {
        let web: GroupName = "web".parse().unwrap();
        let other = "name = 'evil'\n[groups.web]\nuser = 'a'\nvars = { port = '1', b = '2' }\n[groups.web.container]\nengine = 'docker'\n[groups.api]\n";
        let own = "# mine\n[groups.web]\nvars = { port = '80' }\n[balancer]\n";
        let both = with_missing_keys(own, &web, other).unwrap();
        let desired = "[balancer]\n[groups.web]\nuser = 'a'\nvars = { port = '80', b = '2' }\ncontainer.engine = 'docker'";
        assert_eq!(both.parse::<toml::Table>(), desired.parse(), "{both}");
        insta::assert_snapshot!(both, @"
        # mine
        [groups.web]
        vars = { port = '80' , b = '2' }
        user = 'a'

        [groups.web.container]
        engine = 'docker'
        [balancer]
        ");
        assert_eq!(with_missing_keys(&both, &web, other).unwrap(), both);
        assert!(extract_group(other, &web).unwrap().unwrap().starts_with("[groups.web]\nuser"));
        assert_eq!(extract_group("", &web).unwrap(), None);
    }

    #[test]
    fn a_group_has_one_backend() {
        let web: GroupName = "web".parse().unwrap();
        let text = with_balancer("# mine\n", &web, "web", None).unwrap();
        assert_eq!(text, "# mine\n\n[balancer]\ngroups = [\"web\"]\n");
        let text = text.replace("[\"web\"]", "[\"api\", \"web\"]");
        let text = with_balancer(&text, &web, "shop", Some(Path::new("/run/lb.sock"))).unwrap();
        insta::assert_snapshot!(text, @r#"
        # mine

        [balancer]
        groups = ["api", "web=shop"]
        haproxy = "/run/lb.sock"
        "#);
    }
}

//! Generates the `baton.toml` keys that replace the adopted units.

use baton_service::conversion::{Conversion, FormerUnit};
use toml_edit::{Array, ArrayOfTables, DocumentMut, InlineTable, Item, Table, value};

use super::command::with_port_placeholder;

/// The default stop signal, which `baton.toml` need not name.
const SIGTERM: i32 = 15;

/// Returns the text of the sections `[run]` and `[[worker]]`.
pub(super) fn render(conversion: &Conversion) -> String {
    let mut file = DocumentMut::new();
    file.insert("run", table(None, &conversion.service).into());
    let workers = conversion.workers.iter().map(|(name, unit)| table(Some(name.as_str()), unit));
    file.insert("worker", ArrayOfTables::from_iter(workers).into());
    file.to_string()
}

fn table(name: Option<&str>, unit: &FormerUnit) -> Table {
    let keys = [
        ("name", name.map(value)),
        ("command", Some(value(Array::from_iter(&unit.command)))),
        ("env", (!unit.env.is_empty()).then(|| value(InlineTable::from_iter(&unit.env)))),
        ("stop_signal", (unit.stop_signal != SIGTERM).then(|| value(i64::from(unit.stop_signal)))),
        ("stop_timeout", Some(value(format!("{}s", unit.stop_seconds)))),
    ];
    keys.into_iter().filter_map(|(key, item)| Some((key, item?))).collect()
}

/// Returns a project's `baton.toml` with `keys` added, and with `${port}` in its probe. Returns
/// `None` if it has such keys already, or is not valid TOML.
pub fn add_to_file(text: &str, keys: &str, port: &str) -> Option<String> {
    let mut file: DocumentMut = text.parse().ok()?;
    if ["run", "worker", "container", "files"].iter().any(|key| file.contains_key(key)) {
        return None;
    }
    for (section, key) in
        [("ready", "http"), ("ready", "tcp"), ("ready", "grpc"), ("drain", "listen")]
    {
        let table = file.get_mut(section).and_then(Item::as_table_like_mut);
        if let Some(probe_value) = table.and_then(|table| table.get_mut(key)?.as_value_mut())
            && let Some(address) = probe_value.as_str().filter(|address| !address.contains("${"))
        {
            let comments = probe_value.decor().clone();
            *probe_value = with_port_placeholder(address, port).into();
            *probe_value.decor_mut() = comments;
        }
    }
    let new_text = format!("{}\n\n{keys}", file.to_string().trim_end());
    Some(if text.contains("\r\n") {
        new_text.replace("\r\n", "\n").replace('\n', "\r\n")
    } else {
        new_text
    })
}

/// Returns whether these keys may contain a password, which must not go into a repository.
pub fn may_have_secret(keys: &str) -> bool {
    let keys = keys.to_ascii_lowercase();
    ["pass", "secret", "token", "key"].iter().any(|word| keys.contains(word))
        || (keys.contains("://") && keys.contains('@'))
}

//! Generates the reference pages and JSON schemas of `node.toml` and `baton.toml`. The keys come
//! from the example files, and the types are found by trying values on the parsers.

use baton_host::config::{Config, ConfigError};
use baton_spec::service;
use serde_json::{Value, json};

use super::{assert_current, assert_page_current, table};

/// Types of JSON Schema, each with a value in TOML.
const TYPES: [(&str, &str); 6] = [
    ("string", "\"1\""),
    ("integer", "1"),
    ("number", "1.5"),
    ("boolean", "true"),
    ("array", "[]"),
    ("object", "{}"),
];

/// Tables whose second segment is a name that the user chooses, as in `[groups.web]`.
const NAMED_TABLES: [&str; 3] = ["groups", "gates", "notifications"];

/// Tables that need a certain key before the parser checks their other keys.
const REQUIRED_KEYS: [(&str, &str); 2] =
    [("[groups.web.container]", "engine = 'docker'"), ("[[worker]]", "name = 'mail'")];

#[derive(Default)]
struct Table {
    /// Line that begins the table, such as `[groups.NAME]`. Empty for the top of the file.
    head: String,
    about: String,
    keys: Vec<Key>,
}

struct Key {
    name: String,
    sample: String,
    about: String,
    types: Vec<&'static str>,
}

/// Parses an example file. `takes_type` gets a file with a single value, and returns whether the
/// parser accepts the value's type.
fn tables(example: &str, takes_type: impl Fn(&str) -> bool) -> Vec<Table> {
    let (mut tables, mut at, mut about) = (vec![Table::default()], 0, Vec::new());
    for line in example.lines() {
        if let Some(comment) = line.strip_prefix("# ") {
            about.push(comment);
            continue;
        }
        let (line, about) = (line.trim_start_matches('#'), std::mem::take(&mut about).join(" "));
        if line.starts_with('[') {
            let mut parts: Vec<_> = line.trim_matches(['[', ']']).split('.').collect();
            let mut head = line.to_owned();
            if NAMED_TABLES.contains(&parts[0]) {
                parts[1] = "NAME";
                head = format!("[{}]", parts.join("."));
            }
            at = tables.iter().position(|it| it.head == head).unwrap_or(tables.len());
            if at == tables.len() {
                tables.push(Table { head, about, keys: Vec::new() });
            }
        } else if let Some((name, sample)) = line.split_once(" = ")
            && tables[at].keys.iter().all(|key| key.name != name)
        {
            assert!(!about.is_empty(), "the example does not explain {name}");
            let mut head = tables[at].head.replace("NAME", "web");
            if let Some((_, line)) =
                REQUIRED_KEYS.iter().find(|(table, line)| *table == head && !line.starts_with(name))
            {
                head = format!("{head}\n{line}");
            }
            let types = TYPES
                .iter()
                .filter(|(_, value)| takes_type(&format!("{head}\n{name} = {value}\n")));
            let types: Vec<_> = types.map(|(name, _)| *name).collect();
            assert!((1..5).contains(&types.len()), "{name} takes {types:?}");
            tables[at].keys.push(Key {
                name: name.to_owned(),
                sample: sample.to_owned(),
                about,
                types,
            });
        }
    }
    tables
}

fn page(file: &str, introduction: &str, tables: &[Table]) -> String {
    let schema = format!("{}.schema.json", file.replace('.', "-"));
    let mut text = format!(
        "{introduction} `baton config example {file}` prints an example.\n\nEditors can check the file with [{schema}]({schema}). For those that \
         use Taplo, begin it with `#:schema PATH/{schema}`.\n\n"
    );
    for Table { head, about, keys } in tables {
        if !head.is_empty() {
            text += &format!("## `{head}`\n\n{about}\n\n").replace("\n\n\n\n", "\n\n");
        }
        let rows = keys.iter().map(|key| {
            [
                format!("`{}`", key.name),
                key.types.join(", "),
                format!("`{}`", key.sample),
                key.about.replace('$', "\\$"),
            ]
        });
        text += &(table(["key", "type", "default, or an example", "meaning"], rows) + "\n");
    }
    text
}

/// Returns the schema of the property `name` in `table`, and forbids unknown properties there.
/// `NAME` stands for any name.
fn property<'a>(table: &'a mut Value, name: &str) -> &'a mut Value {
    table["type"] = json!("object");
    if name == "NAME" {
        return &mut table["additionalProperties"];
    }
    table["additionalProperties"] = json!(false);
    &mut table["properties"][name]
}

fn schema(file: &str, tables: &[Table]) -> String {
    let mut top = json!({"$schema": "http://json-schema.org/draft-07/schema#", "title": file});
    for Table { head, about, keys } in tables {
        let mut table = head
            .trim_matches(['[', ']'])
            .split('.')
            .filter(|it| !it.is_empty())
            .fold(&mut top, property);
        if !about.is_empty() {
            table["description"] = json!(about);
        }
        if head.starts_with("[[") {
            table["type"] = json!("array");
            table = &mut table["items"];
        }
        for key in keys {
            *key.name.split('.').fold(&mut *table, property) =
                json!({"description": key.about, "type": key.types});
        }
    }
    serde_json::to_string_pretty(&top).unwrap() + "\n"
}

fn assert_page_and_schema_current(file: &str, introduction: &str, tables: &[Table]) {
    let name = file.replace('.', "-");
    assert_page_current(&format!("{name}.md"), file, &page(file, introduction, tables));
    assert_current(&format!("{name}.schema.json"), &schema(file, tables));
}

#[test]
fn the_page_and_the_schema_of_node_toml_are_current() {
    let takes_type = |text: &str| {
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(&file, text).unwrap();
        !matches!(
            Config::load(Some(file.path()), |_| None, |_| None),
            Err(ConfigError::Type { .. })
        )
    };
    let introduction = "`/etc/baton/node.toml` has the settings of one server, and all that gives power over it. The daemon reads it when it \
                        starts. A variable and an option override each key of the first table: `BATON_DATA_DIR` and `--data-dir` for `data_dir`.";
    assert_page_and_schema_current(
        "node.toml",
        introduction,
        &tables(&Config::example(), takes_type),
    );
}

#[test]
fn the_page_and_the_schema_of_baton_toml_are_current() {
    let takes_type = |text: &str| {
        let error = service::parse(text).err().map(|error| error.to_string()).unwrap_or_default();
        !["invalid type", "did not match any variant", "wanted "]
            .iter()
            .any(|it| error.contains(it))
    };
    let introduction = "`baton.toml` lies at the top of a release, and says how to run it. Each server fills in `${name}` from `vars` in its \
                        [node.toml](node-toml.md).";
    assert_page_and_schema_current(
        "baton.toml",
        introduction,
        &tables(service::EXAMPLE, takes_type),
    );
}

#[test]
fn the_schema_of_a_groups_file_is_current() {
    let schema = schemars::generate::SchemaSettings::draft07()
        .into_generator()
        .into_root_schema_for::<baton_document::GroupDocument>();
    assert_current("group-toml.schema.json", &format!("{:#}\n", schema.to_value()));
}

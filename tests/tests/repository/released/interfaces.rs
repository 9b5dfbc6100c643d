//! Checks that nothing from the manual of the previous release has been removed. Each line of
//! `tests/released/interfaces.txt` names a command, option, key, route or metric that other programs
//! may rely on.

use std::collections::BTreeMap;
use std::process::Command;

use baton_host::config::Config;
use baton_spec::service;
use baton_tests::binaries::{baton, run};
use baton_tests::released::DIRECTORY;
use serde_json::Value;

/// Another test checks that this description matches the code.
const API: &str = include_str!("../../../../docs/openapi.json");
const EXITS: &str = include_str!("../../../../node/api/src/exit.rs");
const METRICS: &str = include_str!("../../../../node/src/monitor/metrics.rs");

struct CurrentInterfaces {
    api: Value,
    /// Source lines of the CLI that declare a field or contain a JSON key.
    keys: String,
    helps: BTreeMap<String, Option<String>>,
}

impl CurrentInterfaces {
    fn help(&mut self, command: &str) -> Option<&String> {
        let help = || {
            let output = run(Command::new(baton())
                .arg("help")
                .args(command.split(' ').skip(1))
                .args((command == "baton").then_some("--all")));
            (output.code == 0).then_some(output.stdout)
        };
        self.helps.entry(command.to_owned()).or_insert_with(help).as_ref()
    }

    fn has_option(&mut self, command: &str, option: &str) -> bool {
        let is_shown = |help: &String| {
            let lines = help.lines().map(str::trim).filter(|line| line.starts_with('-'));
            lines.flat_map(|line| line.split([' ', ',', '[']).take(3)).any(|word| word == option)
        };
        self.help(command).is_some_and(is_shown)
    }

    fn has(&mut self, line: &str) -> bool {
        let (kind, name) = line.split_once(' ').unwrap();
        let parts = |separator| name.rsplit_once(separator).unwrap();
        let schema = |name: &str| &self.api["components"]["schemas"][name];
        match kind {
            "command" => self.help(name).is_some(),
            "option" => self.has_option(parts(' ').0, parts(' ').1),
            "node.toml" => {
                let file = tempfile::NamedTempFile::new().unwrap();
                std::fs::write(&file, with_wrong_value(name)).unwrap();
                is_known(Config::load(Some(file.path()), |_| None, |_| None).err())
            }
            "baton.toml" => is_known(service::parse(&with_wrong_value(name)).err()),
            "exit" => EXITS.contains(&format!("    {name},\n")),
            "output" => {
                [format!("\"{name}\":"), format!(" {name}: "), format!("rename = \"{name}\"")]
                    .iter()
                    .any(|it| self.keys.contains(it))
            }
            "route" => self.api["paths"][parts(' ').1][parts(' ').0].is_object(),
            "field" => mentions(schema(parts('.').0), &|node| {
                node["properties"].get(parts('.').1).is_some()
            }),
            "value" => mentions(schema(parts('=').0), &|it| it.as_str() == Some(parts('=').1)),
            "metric" => METRICS.contains(&format!("\"{}\"", name.trim_start_matches("baton_"))),
            _ => panic!("{line}"),
        }
    }
}

/// Returns a file that has only this key. `task[].name` is a key of the tables `[[task]]`.
fn with_wrong_value(key: &str) -> String {
    match key.split_once("[].") {
        Some((table, key)) => format!("[[{table}]]\n{key} = 1979-05-27\n"),
        None => format!("{key} = 1979-05-27\n"),
    }
}

fn is_known(error: Option<impl std::fmt::Debug>) -> bool {
    !format!("{error:?}").contains("Unknown")
}

fn mentions(schema: &Value, fits: &dyn Fn(&Value) -> bool) -> bool {
    fits(schema)
        || match schema {
            Value::Array(items) => items.iter().any(|it| mentions(it, fits)),
            Value::Object(fields) => fields.values().any(|it| mentions(it, fits)),
            _ => false,
        }
}

fn current_interfaces() -> CurrentInterfaces {
    let sources = ["cli/src", "node/src/monitor/rules"]
        .map(|dir| format!("{}/../{dir}", env!("CARGO_MANIFEST_DIR")));
    let keys = run(Command::new("grep")
        .args(["-rhE", r#""\w+":|serde\(rename = |^    (pub\S* )?\w+: "#])
        .args(sources))
    .assert_code(0)
    .stdout;
    CurrentInterfaces { api: serde_json::from_str(API).unwrap(), keys, helps: BTreeMap::new() }
}

/// Returns whether the changelog has the step from this field of a plan to `problems`.
fn is_replaced(line: &str) -> bool {
    let step = include_str!("../../../../CHANGELOG.md")
        .lines()
        .find(|it| it.contains("`problems`") && it.contains("`share_obstacle`"));
    line.strip_prefix("field Plan.")
        .zip(step)
        .is_some_and(|(field, step)| step.contains(&format!("`{field}`")))
}

#[test]
fn no_released_interface_is_removed() {
    let list = std::fs::read_to_string(format!("{DIRECTORY}/interfaces.txt")).unwrap();
    assert!(list.lines().count() > 100);
    let mut current = current_interfaces();
    let gone = Vec::from_iter(list.lines().filter(|line| !is_replaced(line) && !current.has(line)));
    assert!(gone.is_empty(), "programs may rely on these, so they must stay:\n{}", gone.join("\n"));
}

#[test]
fn missing_interface_of_each_kind_is_detected() {
    let mut current = current_interfaces();
    for line in [
        "command baton rollout undo",
        "command baton releases",
        "option baton deploy --fast",
        "node.toml groups.web.colour",
        "baton.toml ready.colour",
        "baton.toml task[].colour",
        "exit Refused = 3",
        "output colour",
        "route delete /v1/status",
        "field Status.colour",
        "value Strategy=random",
        "metric baton_colours",
    ] {
        assert!(!current.has(line), "{line}");
    }
}

//! Generates the page of commands from their `--help`. Each option is described once.

use std::collections::BTreeMap;
use std::process::Command;

use baton_tests::binaries::{baton, run};

use super::assert_page_current;

const HEAD: &str = "`baton COMMAND -h` shows the usual options of a command, and `--help` adds a \
    description and examples. An option that several commands share is described at the first of \
    them. Those of `baton` itself work with every command.";

struct Help {
    /// Such as `baton group set`.
    command: String,
    summary: String,
    /// Each argument or option, with its description.
    options: Vec<(String, String)>,
}

/// Returns the help of a command, followed by that of its subcommands.
fn helps(path: &[&str]) -> Vec<Help> {
    let flags = if path.is_empty() { &["help", "--all"][..] } else { &["--help"] };
    let text = run(Command::new(baton()).env_clear().args(path).args(flags)).assert_code(0).stdout;
    let own_text = text.split("\nOptions of all commands:").next().unwrap();
    let (about, rest) = own_text.split_once("Usage: ").unwrap();
    let (_, lists) = rest.split_once("\n\n").unwrap();
    let (mut subcommands, mut options) = (Vec::new(), Vec::<(String, String)>::new());
    for line in lists.lines().filter(|line| line.starts_with("  ")) {
        let (indent, item) = (line.len() - line.trim_start().len(), line.trim());
        let (name, description) = item.split_once("  ").unwrap_or((item, ""));
        if indent <= 6 && item.starts_with(['-', '<', '[']) {
            options.push((name.to_owned(), description.to_owned()));
        } else if indent == 2 {
            subcommands.extend(Some(name).filter(|name| *name != "help"));
        } else if let Some((_, description)) = options.last_mut() {
            // clap lists the possible values one to a line.
            *description += &match item.strip_prefix("- ") {
                Some(value) => format!(" {value}."),
                None if item == "Possible values:" => ".".to_owned(),
                None => format!(" {item}"),
            };
        }
    }
    options.retain(|(name, _)| !name.starts_with("-h,"));
    options.iter_mut().for_each(|(_, description)| *description = one_line(description));
    let help = Help {
        command: [&["baton"], path].concat().join(" "),
        summary: one_line(about.split("\n\n").next().unwrap()),
        options,
    };
    let below = subcommands.into_iter().flat_map(|name| helps(&[path, &[name]].concat()));
    [help].into_iter().chain(below).collect()
}

fn one_line(text: &str) -> String {
    Vec::from_iter(text.split_whitespace()).join(" ")
}

/// Keeps Markdown from reading the text of a help as tags or emphasis.
fn escape(text: &str) -> String {
    let escape_prose = |(index, part): (usize, &str)| match index % 2 {
        0 => part.replace('<', "\\<").replace('*', "\\*"),
        _ => part.to_owned(),
    };
    Vec::from_iter(text.split('`').enumerate().map(escape_prose)).join("`")
}

/// `described` has the command at which each option was first described.
fn section<'a>(help: &'a Help, described: &mut BTreeMap<&'a (String, String), &'a str>) -> String {
    let Help { command, summary, options } = help;
    let level = "#".repeat(command.split(' ').count().max(2));
    let mut text = format!("{level} {command}\n\n{}\n\n", escape(summary));
    if command == "baton daemon" {
        return text + "Its options are the keys of [node.toml](node-toml.md).\n\n";
    }
    let mut shared = BTreeMap::<_, Vec<_>>::new();
    for option @ (name, description) in options {
        match *described.entry(option).or_insert(command) {
            first if first == command => text += &format!("- `{name}`: {}\n", escape(description)),
            first => {
                let long_name =
                    name.split([' ', '=']).find(|it| it.starts_with("--")).unwrap_or(name);
                shared
                    .entry(first)
                    .or_default()
                    .push(format!("`{}`", long_name.trim_end_matches('[')));
            }
        }
    }
    for (first, names) in shared {
        text +=
            &format!("- As in `{}`: {}\n", first.trim_start_matches("baton "), names.join(", "));
    }
    format!("{}\n\n", text.trim_end())
}

#[test]
fn the_page_of_commands_is_current() {
    let (helps, mut described) = (helps(&[]), BTreeMap::new());
    let text = String::from_iter(helps.iter().map(|help| section(help, &mut described)));
    assert!(text.contains("### baton rollout show"), "{text}");
    assert_eq!(text.matches("`--cdn <NETWORK>`").count(), 1, "{text}");
    assert_page_current("commands.md", "Commands", &format!("{HEAD}\n\n{text}"));
}

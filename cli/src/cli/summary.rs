//! Output of `baton COMMAND -h`: the usual options, on one screen of 80 by 24 characters.

use clap::{Arg, Command};

/// The options of each command that has too many for a screen, the most usual one first.
const USUAL_OPTIONS: [(&str, &str); 18] = [
    ("deploy", "group version canary image no-wait"),
    ("plan", "group version canary image"),
    ("rollback", "group to no-wait timeout"),
    ("env set", "group build no-restart dry-run"),
    ("env import", "group build no-restart dry-run"),
    ("guard", "all group reboot timeout"),
    ("release seed", "group version wait image"),
    ("group create", "servers port balancer domain directory activate"),
    ("group set", "max-unavailable min-healthy canary servers domain"),
    ("group apply", "dry-run yes allow-removal"),
    ("server add", "group like yes"),
    ("server prepare", "group file kind port domain"),
    ("key new", "service deploy group ttl"),
    ("token", "uses ttl"),
    ("follow", "group releases every webhook"),
    ("lb haproxy", "group diff apply"),
    ("adopt", "group directory port ready with"),
    ("daemon", "config name listen advertise"),
];

/// Returns `baton` with a summary as the help of each subcommand. It parses the same arguments.
pub fn with_summaries(baton: Command) -> Command {
    baton.mut_args(|arg| arg.hide(true)).mut_subcommands(|command| summarize(command, ""))
}

fn summarize(command: Command, parent: &str) -> Command {
    let path = format!("{parent} {}", command.get_name()).trim().to_owned();
    let usual = USUAL_OPTIONS.iter().find(|(name, _)| *name == path).map(|(_, options)| *options);
    let about = command.get_about().map(|about| first_sentence(&about.to_string()).to_owned());
    command
        .about(about.unwrap_or_default())
        .after_help(format!("For more, with all options: baton {path} --help"))
        .mut_args(|arg| summarize_arg(arg, usual))
        .mut_subcommands(|subcommand| summarize(subcommand, &path))
}

fn summarize_arg(arg: Arg, usual: Option<&str>) -> Arg {
    let help = arg.get_help().map(ToString::to_string).unwrap_or_default();
    let (text, rest) = help.split_once(" [default: ").unwrap_or((&help, ""));
    let default = rest.rsplit_once(']').map(|(value, _)| format!(" [default: {value}]"));
    let summary = format!("{}{}", first_sentence(text), default.unwrap_or_default());
    let position =
        usual.zip(arg.get_long()).map(|(names, name)| names.split(' ').position(|it| it == name));
    let arg = arg.help(summary).help_heading(None).hide_env(true);
    match position {
        Some(Some(position)) => arg.display_order(position),
        Some(None) => arg.hide(true),
        None => arg,
    }
}

fn first_sentence(text: &str) -> &str {
    text.split(". ").next().unwrap_or(text)
}

#[cfg(test)]
mod tests {
    use clap::CommandFactory as _;

    use super::*;
    use crate::cli::Cli;

    fn summaries(command: &mut Command, found: &mut Vec<String>) {
        for subcommand in command.get_subcommands_mut().filter(|it| it.get_name() != "help") {
            if !subcommand.is_hide_set() {
                found.push(subcommand.render_help().to_string());
                summaries(subcommand, found);
            }
        }
    }

    #[test]
    fn each_summary_fits_on_a_screen() {
        let (mut baton, mut found) = (with_summaries(Cli::command()).term_width(80), Vec::new());
        baton.build();
        summaries(&mut baton, &mut found);
        let group_set = found.iter().find(|it| it.contains("baton group set --help")).unwrap();
        assert!(
            group_set.contains("[default: 10s]") && !group_set.contains("--cdn"),
            "{group_set}"
        );
        found.retain(|summary| summary.lines().count() > 24);
        assert!(found.is_empty(), "name their usual options:\n\n{}", found.join("\n"));
    }

    #[test]
    fn each_usual_option_exists() {
        let baton = Cli::command();
        for (path, options) in USUAL_OPTIONS {
            let command =
                path.split(' ').fold(&baton, |it, name| it.find_subcommand(name).unwrap());
            for option in options.split(' ') {
                let exists = command.get_arguments().any(|arg| arg.get_long() == Some(option));
                assert!(exists, "baton {path} has no --{option}");
            }
        }
    }
}

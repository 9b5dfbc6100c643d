//! Output of `baton --help` and `baton help --all`. clap cannot group commands under headings, so
//! this module builds the lists itself.

use std::fmt::Write as _;

use baton_api::exit::{CommandError, CommandResult, Exit};
use clap::Command;

/// Commands that `baton --help` lists. That help must fit on one screen of 80 by 24 characters.
const SHORT_HELP_COMMANDS: [(&str, &[(&str, &str)]); 2] = [
    (
        "Every day",
        &[
            ("deploy", "Build this project, and roll it out"),
            ("rollback", "Return to the previous release"),
            ("status", "Show what runs where, and whether all is well"),
            ("logs", "Show or follow the service's output"),
            ("env", "Set variables and secrets"),
            ("run", "Run a command with the service's files and secrets"),
            ("rollout", "Show, pause or approve a deployment"),
            ("doctor", "Find the cause of a problem"),
        ],
    ),
    (
        "Setup",
        &[
            ("init", "Install baton on your servers"),
            ("connect", "Use servers that have baton already"),
            ("new", "Write the baton.toml of this project"),
            ("group", "Say which servers run a service, and how"),
            ("adopt", "Take over a service that runs already"),
            ("server", "List, add, replace or remove servers"),
        ],
    ),
];

/// Headings of `baton help --all`, each with its commands.
pub const HEADINGS: [(&str, &str); 6] = [
    ("Every day", "deploy rollback plan status logs restart env run guard drain return doctor top"),
    ("Parts of a mesh", "rollout release group server key token follow task job gate permit lb"),
    ("Monitoring", "web events notify audit"),
    ("Setup", "init install connect join leave new adopt unadopt config daemon demo"),
    ("Upgrade and recovery", "upgrade level export import recover migrate"),
    ("Shell", "completions man"),
];

/// Handles `baton help --all`, which clap cannot do because its `help` takes no options. Returns
/// `None` for any other command line.
pub fn show_all(command: impl FnOnce() -> Command) -> Option<CommandResult> {
    let args = Vec::from_iter(std::env::args_os().skip(1));
    let [help, all_flag] = args.as_slice() else { return None };
    if !["help", "--help", "-h"].iter().any(|it| help == it)
        || !["--all", "-a"].iter().any(|it| all_flag == it)
    {
        return None;
    }
    let command = command();
    let about = |name| Some((name, command.find_subcommand(name)?.get_about()?.to_string()));
    let list = format_sections(
        &command,
        12,
        HEADINGS.map(|(heading, names)| (heading, names.split(' ').filter_map(about))),
    );
    let style = *command.get_styles().get_header();
    let mut command = command.help_template(format!(
        "{{about-with-newline}}\n{{usage-heading}} {{usage}}\n\n{list}{style}Options:{style:#}\n{{options}}\n\nFor one command: baton COMMAND --help"
    ));
    Some(match command.print_long_help() {
        Err(error) if error.kind() != std::io::ErrorKind::BrokenPipe => {
            Err(CommandError::error(error))
        }
        _ => Ok(Exit::Done),
    })
}

/// Returns the command with a help that fits on one screen.
pub fn with_short_help(command: Command) -> Command {
    let list = format_sections(
        &command,
        9,
        SHORT_HELP_COMMANDS.map(|(heading, rows)| (heading, rows.iter().copied())),
    );
    let about = command.get_about().map(ToString::to_string).unwrap_or_default();
    command.help_template(format!(
        "{about}\n\n{{usage-heading}} {{usage}}\n\n{list}For one command: baton COMMAND --help. For all commands: baton help --all"
    ))
}

fn format_sections<'a, const N: usize>(
    command: &Command,
    width: usize,
    sections: [(&str, impl Iterator<Item = (&'a str, impl std::fmt::Display)>); N],
) -> String {
    let (style, mut list) = (command.get_styles().get_header(), String::new());
    for (heading, rows) in sections {
        let _ = writeln!(list, "{style}{heading}:{style:#}");
        rows.for_each(|(name, about)| _ = writeln!(list, "  {name:<width$} {about}"));
        list.push('\n');
    }
    list
}

//! Rewrites the commands that a message suggests, so that they work on the user's machine.
//!
//! A rollout's reason may say `baton rollout abort -g web`, while a user on a laptop has to add
//! `--mesh` or `--ssh`. Members of all versions store and send such messages as plain text, so this
//! module finds the commands with the command-line parser.

use baton_api::fix::{Fix, ShellContext};
use baton_base::collect::CollectTree as _;
use clap::Parser as _;

use super::Cli;
use super::location::CommandLocation;
use crate::laptop::relay;

/// Limits on how much is parsed: the words of one command, and the commands of one message.
const WORDS_MAX: usize = 8;
const COMMANDS_MAX: usize = 8;

/// Returns a message from the mesh, with its commands rewritten as this user has to type them.
pub fn adapt_to_user(text: &str) -> String {
    rewrite_commands(text, relay::shell_context())
}

fn rewrite_commands(text: &str, context: &ShellContext) -> String {
    let (mut result, mut copied_up_to) = (String::new(), 0);
    let command_starts =
        text.match_indices("baton ").chain(text.match_indices("systemctl start ")).collect_set();
    let splits = command_starts.into_iter().map(|(at, _)| text.split_at(at));
    // A suggested command follows one of these lead-ins. Elsewhere, "baton" is part of a sentence.
    let candidates = splits.filter(|(before, _)| {
        [": ", "(", "`", "run ", "see ", "or "].iter().any(|lead| before.ends_with(lead))
    });
    for (before, rest) in candidates.take(if context.user.is_some() { COMMANDS_MAX } else { 0 }) {
        if let (Some(between), Some((fix, length))) =
            (before.get(copied_up_to..), parse_command(before, rest, context))
        {
            result.extend([between, &fix.parts(context).1]);
            copied_up_to = before.len() + length;
        }
    }
    result + &text[copied_up_to..]
}

/// Parses the shortest valid command at the start of `text`, and returns it with its length in
/// bytes. Further arguments stay as they are.
fn parse_command(before: &str, text: &str, context: &ShellContext) -> Option<(Fix, usize)> {
    let line = text
        .split([',', ';', ')', '`', '\'', '"', '\n'])
        .next()?
        .split(". ")
        .next()?
        .trim_end_matches('.');
    let words = Vec::from_iter(line.split(' ').take(WORDS_MAX));
    if let ["systemctl", _, unit, ..] = words[..] {
        let server =
            before.rsplit([' ', ',', ':']).find(|name| context.servers.contains_key(*name))?;
        return Some((Fix::start_unit(unit).on(server), words[..3].join(" ").len()));
    }
    // A command that starts with an option is already rewritten.
    if words.get(1)?.starts_with('-') {
        return None;
    }
    let (words, cli) = (2..=words.len())
        .find_map(|count| Some((&words[..count], Cli::try_parse_from(&words[..count]).ok()?)))?;
    let fix = match cli.command.location() {
        CommandLocation::Local(_) => return None,
        CommandLocation::NamedServer(_) => {
            let sentence = before.rsplit(". ").next()?;
            let names_after_on = sentence
                .rmatch_indices("on ")
                .filter_map(|(at, lead)| sentence[at + lead.len()..].split([':', ',']).next());
            // The server can also be a prefix, as in "lb1: its file is wrong. Run there: baton …".
            // This does not apply to `join`, which runs on a machine that is not a member yet.
            let prefix_names = before
                .rsplit(' ')
                .filter_map(|word| word.strip_suffix(':'))
                .filter(|_| words[1] != "join");
            Fix::from_args(words).on(names_after_on
                .chain(prefix_names)
                .find(|name| context.servers.contains_key(*name))
                .unwrap_or("SERVER"))
        }
        _ => Fix::from_args(words),
    };
    Some((fix, words.join(" ").len()))
}

#[cfg(test)]
mod tests {
    use baton_api::fix::SshRoute;

    use super::*;

    #[test]
    fn suggested_commands_get_the_users_options() {
        let words = |line: &str| line.split(' ').map(str::to_owned).collect();
        let route = SshRoute { options: words("--mesh s --ssh lb1"), ssh: words("lb1") };
        let laptop = ShellContext {
            options: words("--mesh s"),
            servers: [("lb1".to_owned(), route)].into(),
            user: Some(String::new()),
        };
        for (stored, typed) in [
            (
                "mend it: baton server quarantine n1 -g web",
                "mend it: baton --mesh s server quarantine n1 -g web",
            ),
            (
                "stop it (baton rollout abort -g web), or see baton status.",
                "stop it (baton --mesh s rollout abort -g web), or see baton --mesh s status.",
            ),
            (
                "on lb1: baton lb nginx -g web --apply",
                "on lb1: baton --mesh s --ssh lb1 lb nginx -g web --apply",
            ),
            ("run there: baton config reload", "run there: baton --ssh SERVER config reload"),
            (
                "lb1 is stopped: systemctl start a.service",
                "lb1 is stopped: ssh -t lb1 sudo systemctl start a.service",
            ),
            (
                "lb1: it is wrong. Run there: baton config reload",
                "lb1: it is wrong. Run there: baton --mesh s --ssh lb1 config reload",
            ),
            ("note: baton decides soon", "note: baton decides soon"),
        ] {
            assert_eq!(
                [rewrite_commands(stored, &laptop), rewrite_commands(typed, &laptop)],
                [typed; 2]
            );
            assert_eq!(rewrite_commands(stored, &ShellContext::default()), stored);
        }
    }
}

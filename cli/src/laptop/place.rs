//! Place at which a command runs if it is typed on a laptop. A command that no list here names runs on any server, without input.

use clap::ArgMatches;

/// Commands that need no mesh.
const LOCAL: [&str; 15] = [
    "new",
    "demo",
    "demo-service",
    "demo-reaper",
    "completions",
    "man",
    "daemon",
    "config example",
    "release sign",
    "sign",
    "level highest",
    "init",
    "connect",
    "receive",
    "setup-step",
];

/// Commands that have work on both machines, or choose their server themselves.
const DIVIDED: [&str; 14] = [
    "deploy",
    "plan",
    "release seed",
    "seed",
    "release get",
    "get",
    "export",
    "import",
    "env import",
    "server add",
    "upgrade",
    "web",
    "logs",
    "run",
];

/// Commands about the machine on which they run.
const ABOUT_ONE_SERVER: [&str; 14] = [
    "guard",
    "leave",
    "join",
    "adopt",
    "unadopt",
    "lb",
    "recover",
    "migrate",
    "config reload",
    "follow",
    "unfollow",
    "key use",
    "release scrub",
    "scrub",
];

/// Commands that read their standard input. The others leave it to a script that reads its own lines from there.
const WITH_INPUT: [&str; 5] = ["guard", "join", "recover", "key use", "env set"];

/// Place of a command.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Place {
    /// This machine, whatever it remembers.
    Local,
    /// The command's own code decides.
    Divided,
    /// The first server that answers, or with `is_named` only that of `--ssh`.
    Server { is_named: bool, has_input: bool },
}

impl Place {
    pub fn of(matches: &ArgMatches) -> Self {
        let words = Vec::from_iter(
            std::iter::successors(matches.subcommand(), |(_, inner)| inner.subcommand())
                .map(|(name, _)| name),
        );
        let is_in =
            |list: &[&str]| list.iter().any(|it| words.starts_with(&Vec::from_iter(it.split(' '))));
        match (is_in(&LOCAL), is_in(&DIVIDED)) {
            (true, _) => Self::Local,
            (_, true) => Self::Divided,
            _ => Self::Server { is_named: is_in(&ABOUT_ONE_SERVER), has_input: is_in(&WITH_INPUT) },
        }
    }
}

#[cfg(test)]
mod tests {
    use clap::CommandFactory as _;

    use super::*;
    use crate::cli::Cli;

    #[test]
    fn the_lists_name_commands_and_old_names_have_the_place_of_the_new_ones() {
        let all = Cli::command();
        for words in [&LOCAL[..], &DIVIDED, &ABOUT_ONE_SERVER, &WITH_INPUT].concat() {
            assert!(
                words
                    .split(' ')
                    .try_fold(&all, |command, word| command.find_subcommand(word))
                    .is_some(),
                "{words}"
            );
        }
        let place = |line: &str| Place::of(&Cli::command().get_matches_from(line.split(' ')));
        assert_eq!(
            place("baton credential use"),
            Place::Server { is_named: true, has_input: true }
        );
        assert_eq!(place("baton nodes add web3"), Place::Divided);
        assert_eq!(place("baton key list"), Place::Server { is_named: false, has_input: false });
    }
}

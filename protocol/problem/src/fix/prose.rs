//! Finds the commands in a text that has no typed fixes: a rejection or a pause that a released
//! level has stored, or a server's report. On a laptop, they need `--mesh` or `--ssh`.

use super::{Fix, ShellContext, is_per_server};

/// What precedes a suggested command. Elsewhere, "baton" is part of a sentence.
const LEAD_INS: [&str; 6] = [": ", "(", "`", "run ", "see ", "or "];

const START_UNIT: &str = "systemctl start ";

/// Returns whether a command that baton may suggest has this name. After any other word, "baton" is
/// the subject of a sentence.
pub fn is_command_name(name: &str) -> bool {
    Fix::TEMPLATES.iter().any(|template| template.split(' ').take(2).eq(["baton", name]))
}

/// Returns `text` with its commands as they must be typed in `shell`.
pub fn adapt_commands(text: &str, shell: &ShellContext) -> String {
    let mut starts =
        Vec::from_iter(text.match_indices("baton ").chain(text.match_indices(START_UNIT)));
    starts.sort_unstable();
    let (mut adapted, mut copied) = (String::new(), 0);
    for (before, rest) in starts.into_iter().map(|(at, _)| text.split_at(at)) {
        if LEAD_INS.iter().any(|lead_in| before.ends_with(lead_in))
            && let Some(between) = before.get(copied..)
            && let Some((replacement, length)) = adapt_start(before, rest, shell)
        {
            adapted.extend([between, &replacement]);
            copied = before.len() + length;
        }
    }
    adapted + &text[copied..]
}

/// Returns the replacement for the start of `command`, and the number of bytes that it replaces.
fn adapt_start(before: &str, command: &str, shell: &ShellContext) -> Option<(String, usize)> {
    let is_server = |name: &&str| shell.servers.contains_key(*name);
    let first_word = |text| {
        str::split(text, [' ', ',', ';', ')', '`', '\n'])
            .next()
            .map(|word: &str| word.trim_end_matches('.'))
    };
    if let Some(rest) = command.strip_prefix(START_UNIT) {
        let (unit, server) = (first_word(rest)?, before.rsplit([' ', ',', ':']).find(is_server)?);
        return Some((
            Fix::start_unit(unit).on(server).parts(shell).1,
            START_UNIT.len() + unit.len(),
        ));
    }
    let args = command.strip_prefix("baton ")?;
    let name = first_word(args)?;
    if !is_command_name(name) || args.starts_with("config example") {
        return None;
    }
    let sentence = before.rsplit(". ").next()?;
    let names_after_on = sentence
        .rmatch_indices("on ")
        .filter_map(|(at, on)| sentence[at + on.len()..].split([':', ',']).next());
    // The server can also be a prefix, as in "lb1: its file is wrong. Run there: baton …". This
    // does not apply to `join`, which runs on a machine that is not a member yet.
    // A line's first prefix counts, because a later one may only end a phrase: "cannot add web4:".
    let words = before.rsplit('\n').flat_map(|line| line.split(' '));
    let prefixes = words.filter_map(|word| word.strip_suffix(':')).filter(|_| name != "join");
    let server = names_after_on.chain(prefixes).find(is_server).filter(|_| is_per_server(args));
    Some((shell.baton_for(args, server), "baton".len()))
}

#[cfg(test)]
mod tests {
    use crate::fix::SshRoute;

    use super::*;

    #[test]
    fn suggested_commands_get_the_users_options() {
        let words = |line: &str| line.split(' ').map(str::to_owned).collect();
        let route = SshRoute { options: words("--mesh s --ssh lb1"), ssh: words("lb1") };
        let other_route = SshRoute { options: words("--ssh web4"), ssh: words("web4") };
        let laptop = ShellContext {
            service: None,
            options: words("--mesh s"),
            servers: [("lb1".to_owned(), route), ("web4".to_owned(), other_route)].into(),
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
            (
                "lb1: cannot add web4: refused. Then: baton config reload",
                "lb1: cannot add web4: refused. Then: baton --mesh s --ssh lb1 config reload",
            ),
            ("note: baton decides soon", "note: baton decides soon"),
        ] {
            assert_eq!(
                [adapt_commands(stored, &laptop), adapt_commands(typed, &laptop)],
                [typed; 2]
            );
            assert_eq!(adapt_commands(stored, &ShellContext::default()), stored);
        }
    }
}

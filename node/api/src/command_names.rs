//! Rewrites the command names and terms in stored messages to the ones that the manual uses.
//!
//! During an upgrade, this release and the previous one must store identical text for a rejection or
//! a pause, so the replicated state has names that no command has.

const REPLACEMENTS: &[(&str, &str)] = &[
    ("baton credential", "baton key"),
    ("baton nodes ", "baton server "),
    ("anew: baton group set ", "anew: baton group create "),
    ("baton permits`", "baton permit list`"),
    ("baton rollout rollback ", "baton rollback "),
    ("baton rollout status ", "baton rollout show "),
    ("give this order; give the order on", "run this command; run it on"),
    ("and not this order", "and not this command"),
    ("which signed the order", "which signed the command"),
    ("give the order on another", "run it on another"),
    ("the order is a copy", "the command is a copy"),
    ("orders about ", "commands about "),
    ("a server that may give orders", "a server that may manage the mesh"),
    ("no order or token has named", "no command or token has named"),
    ("To admit one:", "To allow one:"),
    ("the order that raises the level", "the command that turns the new features on"),
    ("no node reads one for", "baton is not connected to one for"),
    ("no node reads its balancer", "baton is not connected to its balancer"),
];

/// Returns the text as it is shown to admins.
pub fn with_current_names(text: impl ToString) -> String {
    REPLACEMENTS.iter().fold(text.to_string(), |text, (old, new)| text.replace(old, new))
}

#[cfg(test)]
mod tests {
    use baton_rollout::log::event::CommandRejection;

    use super::*;

    #[test]
    fn rejection_suggests_current_command_names() {
        let text = with_current_names(CommandRejection::NoOperator("--group web".to_owned()));
        insta::assert_snapshot!(text, @"this server has no key that may run this command; run it on a server that has one, or make a key where the mesh was founded (baton key new NAME --group web) and store it here (baton key use). If that server is lost: baton recover");
    }
}

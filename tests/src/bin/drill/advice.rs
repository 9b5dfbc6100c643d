//! Extracts the commands that baton's output suggests, so that the drill can follow its advice.

/// A sentence with one of these phrases is ignored. Either its condition is false once the drill's
/// faults are over, or it gives up instead of fixing the problem.
const IGNORED_PHRASES: [&str; 8] = [
    "lost for good",
    "powered off",
    "another balancer",
    "to do without",
    "SELinux",
    "server quarantine",
    "baton logs",
    "baton status",
];

/// Returns the suggested commands in a text, in order. Skips commands with an uppercase
/// placeholder, which an admin would have to fill in.
pub fn suggested_commands(text: &str) -> Vec<String> {
    // A command follows a colon, or has a line of its own.
    let text = text.replace("\n    ", "\n: ");
    let sentences =
        text.lines().flat_map(|line| line.split(". ")).flat_map(|sentence| sentence.split("; "));
    let applicable = sentences
        .filter(|sentence| !IGNORED_PHRASES.iter().any(|phrase| sentence.contains(phrase)));
    let parts = applicable.flat_map(|sentence| sentence.split(": ").skip(1));
    let commands = parts.filter(|part| part.starts_with("baton ") || part.starts_with("ssh "));
    let commands = commands
        .map(|part| part.split([',', '(', ')']).next().unwrap().trim_end_matches(['.', ' ']));
    let is_placeholder = |word: &str| {
        word.rsplit('@')
            .next()
            .is_some_and(|end| end.len() > 2 && end.chars().all(|sign| sign.is_ascii_uppercase()))
    };
    commands.filter(|command| !command.split(' ').any(is_placeholder)).map(str::to_owned).collect()
}

/// Returns whether a command only prints further advice.
pub fn is_diagnostic(command: &str) -> bool {
    ["doctor", "rollout show"].iter().any(|phrase| command.contains(phrase))
}

#[test]
fn commands_end_with_their_sentence_and_need_a_true_condition() {
    let text = "web: the rollout is paused: a task failed. baton waits. To try again: baton task again -g web. For details: baton rollout show\n    \
                if web1 is lost for good: baton recover\n    for a new machine: baton server replace web1 USER@HOST\n    ssh -t dev@lb1 sudo systemctl start nginx";
    assert_eq!(
        suggested_commands(text),
        [
            "baton task again -g web",
            "baton rollout show",
            "ssh -t dev@lb1 sudo systemctl start nginx"
        ]
    );
}

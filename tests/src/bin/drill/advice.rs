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

/// A refusal with one of these phrases needs no fix, because there is nothing that the command
/// could do.
const NOTHING_TO_DO_PHRASES: [&str; 4] =
    ["nothing to", "no change to undo", "no earlier release", "need no second port"];

/// What a refusal tells the operator to do.
#[derive(Debug, PartialEq, Eq)]
pub enum RefusalAdvice {
    Run(String),
    /// Repeat the command with this option and its value.
    AddOption(String),
    /// The only commands have a placeholder, or the fix is a step by hand.
    NeedsAdmin,
    NothingToDo,
    Missing,
}

pub fn for_refusal(output: &str) -> RefusalAdvice {
    // Warnings before the refusal have commands of their own.
    let text = output.rsplit_once("\nbaton: ").map_or(output, |(_, refusal)| refusal);
    let fixes = Vec::from_iter(all_commands(text).into_iter().filter(|fix| !is_diagnostic(fix)));
    if let Some((_, option)) = text.split_once("choose --").filter(|_| fixes.is_empty()) {
        let words = Vec::from_iter(option.split_whitespace().take(2));
        return RefusalAdvice::AddOption(format!("--{}", words.join(" ")));
    }
    match fixes.iter().find(|fix| !has_placeholder(fix)) {
        _ if NOTHING_TO_DO_PHRASES.iter().any(|phrase| text.contains(phrase)) => {
            RefusalAdvice::NothingToDo
        }
        Some(fix) => RefusalAdvice::Run(fix.clone()),
        None if fixes.is_empty() && !text.contains("and repeat this command") => {
            RefusalAdvice::Missing
        }
        None => RefusalAdvice::NeedsAdmin,
    }
}

/// Returns a line that runs a command at a terminal, and confirms its prompt.
pub fn confirmed(command: &str) -> String {
    format!("echo y | TERM=dumb script -qec \"{command}\" /dev/null")
}

/// Returns the suggested commands in a text that run as they are, in order.
pub fn suggested_commands(text: &str) -> Vec<String> {
    all_commands(text).into_iter().filter(|command| !has_placeholder(command)).collect()
}

fn all_commands(text: &str) -> Vec<String> {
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
    commands.map(str::to_owned).collect()
}

/// Returns whether a command has a word in capitals, which an admin would have to fill in.
fn has_placeholder(command: &str) -> bool {
    let is_placeholder = |word: &str| {
        word.rsplit('@')
            .next()
            .is_some_and(|end| end.len() > 2 && end.chars().all(|sign| sign.is_ascii_uppercase()))
    };
    command.split(' ').any(is_placeholder)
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

//! The standard error of a task, apart from its output. Many programs write their buffered output after their error, and push that out of
//! the last lines.

use std::path::Path;

use super::journal;
use crate::excerpt::{self, INPUT_LINES_MAX};
use baton_api::systemctl::quote_argument;

const BASH: &str = "/bin/bash";

/// Script that becomes the command. systemd gives both streams one connection to the journal, so a helper marks each line of the
/// standard error with the priority of a warning. The helper is no child of the command, which might wait for all of them, and it outlives
/// the unit's stop signal to pass on the last lines. A program is looked up where systemd looks.
const SCRIPT: &str = r#"exec 2> >({ trap '' TERM; while IFS= read -r line || [[ $line ]]; do printf '<4>%s\n' "$line"; done; } <&0 &); wait $!
found=$(PATH=/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin; type -P -- "$0"); exec -a "$0" "${found:-$0}" "$@""#;

/// Lines that are quoted from its start and from its end. Ruby and Java name the cause before a backtrace, and Python after it.
const QUOTED_HEAD_AND_TAIL: (usize, usize) = (3, 5);

/// Characters of a quoted line.
const LINE_CHARS_MAX: usize = 200;

/// Returns a value of `ExecStart` with its standard error marked. Without bash, the journal has both streams as one.
pub(crate) fn wrap_command(command: String) -> String {
    match command.strip_prefix("\":").filter(|_| Path::new(BASH).exists()) {
        Some(rest) => format!("\":{BASH}\" -pc {} \"{rest}", quote_argument(SCRIPT)),
        None => command,
    }
}

/// Returns the last marked lines of a unit that runs only once.
pub async fn lines(unit: &str) -> Vec<String> {
    let unit = format!("_SYSTEMD_UNIT={unit}");
    let read = tokio::task::spawn_blocking(move || {
        journal::journalctl(&["--boot", &unit, "PRIORITY=4"], INPUT_LINES_MAX)
    });
    read.await.unwrap_or_default()
}

/// Returns the lines of `errors` that tell most, unless the `report` has them all.
pub(crate) fn excerpt(errors: &str, report: &str) -> Option<String> {
    let lines = excerpt::extract(errors.lines().map(str::to_owned), INPUT_LINES_MAX);
    let (start, end) = (QUOTED_HEAD_AND_TAIL.0, lines.len().saturating_sub(QUOTED_HEAD_AND_TAIL.1));
    let chosen = lines.iter().enumerate().filter(|(at, _)| *at < start || *at >= end);
    let shown = |(at, line): (usize, &String)| {
        let gap = if at == end && end > start { "…\n" } else { "" };
        gap.chars().chain(line.chars().take(LINE_CHARS_MAX)).chain(['\n']).collect::<String>()
    };
    chosen.clone().any(|(_, line)| !report.contains(line)).then(|| chosen.map(shown).collect())
}

//! Captures the stderr of a task separately from its stdout. Many programs flush their buffered
//! stdout after an error, which pushes the error out of the last lines.

use std::path::Path;

use super::journal;
use crate::excerpt::{self, INPUT_LINES_MAX};
use baton_api::systemctl::quote_argument;

const BASH: &str = "/bin/bash";

/// Wrapper script that execs the command. systemd gives both streams a single journal connection,
/// so a helper process marks each stderr line with the warning priority. The helper is not a child
/// of the command, which might wait for all its children. It ignores the unit's stop signal, so
/// that it can forward the last lines. The executable is looked up in systemd's search path.
const SCRIPT: &str = r#"exec 2> >({ trap '' TERM; while IFS= read -r line || [[ $line ]]; do printf '<4>%s\n' "$line"; done; } <&0 &); wait $!
found=$(PATH=/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin; type -P -- "$0"); exec -a "$0" "${found:-$0}" "$@""#;

/// Number of lines that are quoted from the start and from the end. Ruby and Java print the cause
/// before a backtrace, and Python after it.
const QUOTED_HEAD_AND_TAIL: (usize, usize) = (3, 5);

const LINE_CHARS_MAX: usize = 200;

/// Wraps an `ExecStart` value so that its stderr is marked. Without bash, it is returned unchanged,
/// and the journal merges both streams.
pub(crate) fn wrap_command(command: String) -> String {
    match command.strip_prefix("\":").filter(|_| Path::new(BASH).exists()) {
        Some(rest) => format!("\":{BASH}\" -pc {} \"{rest}", quote_argument(SCRIPT)),
        None => command,
    }
}

/// Returns the last marked lines of a unit that runs only once.
pub async fn lines(unit: &str) -> Vec<String> {
    let unit = format!("_SYSTEMD_UNIT={unit}");
    let read_task = tokio::task::spawn_blocking(move || {
        journal::journalctl(&["--boot", &unit, "PRIORITY=4"], INPUT_LINES_MAX)
    });
    read_task.await.unwrap_or_default()
}

/// Returns the most informative lines of `errors`, or `None` if `report` already contains them all.
pub(crate) fn excerpt(errors: &str, report: &str) -> Option<String> {
    let lines = excerpt::extract(errors.lines().map(str::to_owned), INPUT_LINES_MAX);
    let (head_end, tail_start) =
        (QUOTED_HEAD_AND_TAIL.0, lines.len().saturating_sub(QUOTED_HEAD_AND_TAIL.1));
    let chosen_lines =
        lines.iter().enumerate().filter(|(index, _)| *index < head_end || *index >= tail_start);
    let format_line = |(index, line): (usize, &String)| {
        let gap = if index == tail_start && tail_start > head_end { "…\n" } else { "" };
        gap.chars().chain(line.chars().take(LINE_CHARS_MAX)).chain(['\n']).collect::<String>()
    };
    chosen_lines
        .clone()
        .any(|(_, line)| !report.contains(line))
        .then(|| chosen_lines.map(format_line).collect())
}

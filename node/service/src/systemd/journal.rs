//! Reads the last lines of a unit from the journal, to explain why it failed.

use std::process::{Command, Stdio};
use std::time::Duration;

use serde_json::Value;

use crate::excerpt;

/// Time for the journal to receive a service's last lines.
const JOURNAL_LAG: Duration = Duration::from_millis(200);

const SYNC_TIMEOUT: Duration = Duration::from_secs(5);

/// Limit on systemd's messages that are read for one report. Each line of an `env_file` may cause a
/// message that is filtered out.
const SYSTEMD_MESSAGES_MAX: usize = 200;

/// Returns an excerpt of the output of one invocation of a unit. If there is no output, returns
/// systemd's own messages, which explain why no process started.
pub async fn last_lines(invocation: &str, lines: usize) -> Vec<String> {
    tokio::time::sleep(JOURNAL_LAG).await;
    sync().await;
    let output_filter = format!("_SYSTEMD_INVOCATION_ID={invocation}");
    let systemd_filter = format!("INVOCATION_ID={invocation}");
    let read_task = tokio::task::spawn_blocking(move || {
        let mut output = journalctl(&[&output_filter], excerpt::INPUT_LINES_MAX);
        output.extend(unattributed_lines(&systemd_filter, excerpt::INPUT_LINES_MAX));
        output.retain(|line| !is_podman_event(line) && !quotes_assignment(line));
        match excerpt::extract(output, lines) {
            output if output.is_empty() => systemd_messages(&systemd_filter, lines),
            output => output,
        }
    });
    read_task.await.unwrap_or_default()
}

/// Whether systemd has logged that an invocation has ended without a failure. The unit's own `Result`
/// is gone once it has been restarted.
pub async fn has_succeeded(invocation: &str) -> bool {
    const UNIT_SUCCESS: &str = "MESSAGE_ID=7ad2d189f7e94e70a38c781354912448";
    let filter = format!("INVOCATION_ID={invocation}");
    let read_task =
        tokio::task::spawn_blocking(move || journalctl(&[&filter, "_PID=1", UNIT_SUCCESS], 1));
    read_task.await.is_ok_and(|lines| !lines.is_empty())
}

/// Waits until the journal has stored what was sent to it. If that fails, the report uses the lines
/// that are already there.
async fn sync() {
    let mut command = tokio::process::Command::new("journalctl");
    command.arg("--sync").stdin(Stdio::null()).kill_on_drop(true);
    let _ = tokio::time::timeout(SYNC_TIMEOUT, command.output()).await;
}

/// Returns the lines that a unit has written since an invocation began, but that the journal has
/// attributed to no invocation. That happens if the journal reads them after the unit has exited,
/// for example when a service crashes at once on a busy machine.
fn unattributed_lines(invocation_filter: &str, lines: usize) -> Vec<String> {
    let systemd_entries = entries(&[invocation_filter, "_PID=1"], SYSTEMD_MESSAGES_MAX);
    let first_entry_field = |field: &str| systemd_entries.first()?.get(field)?.as_str();
    let time = first_entry_field("_SOURCE_REALTIME_TIMESTAMP")
        .and_then(|micros| micros.parse::<u64>().ok());
    let (Some(unit), Some(micros)) = (first_entry_field("UNIT"), time) else { return Vec::new() };
    let since = format!("--since=@{}", micros / 1_000_000);
    let mut unit_entries = entries(&[&since, &format!("_SYSTEMD_UNIT={unit}")], lines);
    unit_entries.retain(|entry| entry.get("_SYSTEMD_INVOCATION_ID").is_none());
    unit_entries.iter().filter_map(message).collect()
}

/// Returns systemd's own last messages about one invocation. A message that quotes an assignment
/// may span several lines, so whole messages are filtered instead of lines.
fn systemd_messages(invocation_filter: &str, lines: usize) -> Vec<String> {
    let entries = entries(&[invocation_filter, "_PID=1"], SYSTEMD_MESSAGES_MAX);
    let mut messages: Vec<_> = entries.iter().filter_map(message).collect();
    messages.retain(|message| !quotes_assignment(message));
    messages.split_off(messages.len().saturating_sub(lines))
}

/// Returns the last entries of the journal with all their fields, the oldest first.
fn entries(filters: &[&str], count: usize) -> Vec<Value> {
    let lines = journalctl(&[&["--output=json"], filters].concat(), count);
    lines.iter().filter_map(|line| serde_json::from_str(line).ok()).collect()
}

/// Returns the text of an entry. A message with binary data is not a JSON string, and is skipped
/// because it may quote anything.
fn message(entry: &Value) -> Option<String> {
    Some(entry.get("MESSAGE")?.as_str()?.to_owned())
}

/// Recognizes systemd's complaints about a line of an `EnvironmentFile`. They contain the value,
/// however short it is.
fn quotes_assignment(message: &str) -> bool {
    let message = message.to_lowercase();
    ["invalid environment assignment", "invalid utf-8 value for key", "invalid utf-8 in key"]
        .iter()
        .any(|complaint| message.contains(complaint))
}

/// Recognizes lines such as `2026-12-25 20:12:11.56 +0000 UTC m=+1.27 container died f7e2…
/// (image=…)`. podman writes them from inside the unit, and they are so long that they would push
/// the service's own error out of a report.
fn is_podman_event(line: &str) -> bool {
    let subject = line.split_once(" m=+").and_then(|(_, event)| event.split(' ').nth(1));
    matches!(subject, Some("container" | "image" | "volume"))
}

/// Returns the last lines that the processes of a unit have written since a time of the wall clock.
/// Does blocking I/O.
pub(crate) fn lines_since(unit: &str, since: Duration) -> Vec<String> {
    let since = format!("--since=@{}.{:06}", since.as_secs(), since.subsec_micros());
    journalctl(&[&since, &format!("_SYSTEMD_UNIT={unit}")], excerpt::INPUT_LINES_MAX)
}

pub(super) fn journalctl(filters: &[&str], lines: usize) -> Vec<String> {
    let lines = format!("--lines={lines}");
    let mut command = Command::new("journalctl");
    command.args(["--quiet", "--output=cat", &lines]).args(filters).stdin(Stdio::null());
    let output = command.output().map(|output| output.stdout).unwrap_or_default();
    String::from_utf8_lossy(&output).lines().map(str::to_owned).collect()
}

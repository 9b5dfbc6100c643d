//! Generates the unit lines that stop a service: first its main process, then the remaining
//! processes, and finally by force.
//!
//! No `KillMode` of systemd does this. `control-group` signals all processes at once, which aborts
//! the jobs that a main process would wait for. `mixed` kills the remaining processes as soon as
//! the main one has exited, which hits a server behind a wrapper script.

use std::time::Duration;

use baton_spec::service::ProcessSpec;

use baton_api::systemctl::quote_argument;

/// Script that sends the signal `$0` to the main process, and waits for its end. systemd then
/// signals the remaining processes. The script runs as the service's user, because the variables of
/// the release reach it.
const SCRIPT: &str = "exec 2>/dev/null; kill -$0 $MAINPID && kill -CONT $MAINPID; \
    while kill -0 $MAINPID; do /bin/sleep 0.05; done";

/// Header of the lines for an old process, which are at the end of a unit file. The invocation id
/// of that process follows it.
const OLD_PROCESS_HEADER: &str = "\n# Until it has ended, the process of the previous release keeps its own settings. Its start: ";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct StopSettings {
    signal: i32,
    timeout_ms: u128,
}

impl StopSettings {
    pub fn from_run(run: &ProcessSpec) -> Self {
        // To systemd, a timeout of 0 means that there is none.
        let timeout_ms = run.stop_timeout.max(Duration::from_millis(1)).as_millis();
        Self { signal: run.signal(), timeout_ms }
    }

    /// Returns the effective settings in the text of a unit file; `None` for a container, which has
    /// its own.
    fn from_unit_text(text: &str) -> Option<Self> {
        let last_value = |key| text.lines().rev().find_map(|line| line.strip_prefix(key));
        let signal = last_value("KillSignal=")?.parse().ok()?;
        Some(Self {
            signal,
            timeout_ms: last_value("TimeoutStopSec=")?.strip_suffix("ms")?.parse().ok()?,
        })
    }

    /// Returns the lines for the `[Service]` section. A main process that exceeds the timeout is
    /// not killed at once, because it may be a script that ignores the signal. Instead, all
    /// processes get the signal, and the timeout starts again.
    pub fn lines(self) -> String {
        let Self { signal, timeout_ms } = self;
        format!(
            "ExecStop=-:/bin/sh -c {} {signal}\nKillSignal={signal}\nTimeoutStopSec={timeout_ms}ms\n",
            quote_argument(SCRIPT)
        )
    }
}

/// Returns the stop timeout in the text of a container's unit. The container itself knows its
/// signal and its own timeout.
fn container_timeout(text: &str) -> Option<&str> {
    let mut lines = text.lines().rev();
    lines.find_map(|line| line.strip_prefix("TimeoutStopSec=").or(line.strip_prefix("TimeoutSec=")))
}

/// Returns the lines to append to the unit file `next_text`, so that the process of `invocation` is
/// still stopped with the settings in `current_text`. Otherwise systemd would apply the new
/// settings to it, even if it is already stopping.
pub fn for_old_process(current_text: &str, invocation: &str, next_text: &str) -> String {
    let current_text = without_old_process(current_text, Some(invocation)).unwrap_or(current_text);
    let lines = match StopSettings::from_unit_text(current_text) {
        Some(old_settings) if Some(old_settings) == StopSettings::from_unit_text(next_text) => None,
        Some(old_settings) => Some(format!("ExecStop=\n{}", old_settings.lines())),
        None => container_timeout(current_text)
            .filter(|old_timeout| Some(*old_timeout) != container_timeout(next_text))
            .map(|old_timeout| format!("TimeoutStopSec={old_timeout}\n")),
    };
    lines
        .map(|lines| format!("{OLD_PROCESS_HEADER}{invocation}\n[Service]\n{lines}"))
        .unwrap_or_default()
}

/// Whether the text of a unit has lines for an old process.
pub fn has_old_process(text: &str) -> bool {
    text.contains(OLD_PROCESS_HEADER)
}

/// Returns the text of a unit without the lines for an old process. Returns `None` if there are no
/// such lines, or if they belong to the unit's current `invocation`.
pub fn without_old_process<'a>(text: &'a str, invocation: Option<&str>) -> Option<&'a str> {
    let (base_text, old_process_lines) = text.split_once(OLD_PROCESS_HEADER)?;
    (old_process_lines.lines().next() != invocation).then_some(base_text)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_process_keeps_its_settings_however_often_the_unit_is_written() {
        let [old, new, newer] = [(3, 60_000), (15, 1_000), (2, 5)]
            .map(|(signal, timeout_ms)| StopSettings { signal, timeout_ms });
        let write = |current_text: &str, invocation, next: StopSettings| {
            next.lines() + &for_old_process(current_text, invocation, &next.lines())
        };
        assert_eq!(write(&old.lines(), "a", old), old.lines());
        let first = write(&old.lines(), "a", new);
        assert_eq!(StopSettings::from_unit_text(&first), Some(old));
        assert_eq!(StopSettings::from_unit_text(&write(&first, "a", newer)), Some(old));
        assert_eq!(StopSettings::from_unit_text(&write(&first, "b", newer)), Some(new));
        assert_eq!(without_old_process(&first, Some("a")), None);
        assert_eq!(without_old_process(&first, Some("b")), Some(new.lines().as_str()));
    }

    #[test]
    fn old_container_keeps_its_stop_timeout() {
        let (old, new) = ("TimeoutSec=660000ms\n", "TimeoutSec=70000ms\n");
        assert_eq!(for_old_process(old, "a", old), "");
        let first = new.to_owned() + &for_old_process(old, "a", new);
        insta::assert_snapshot!(first, @"
        TimeoutSec=70000ms

        # Until it has ended, the process of the previous release keeps its own settings. Its start: a
        [Service]
        TimeoutStopSec=660000ms
        ");
        assert_eq!(new.to_owned() + &for_old_process(&first, "a", new), first);
        assert_eq!(for_old_process(&first, "b", new), "");
    }
}

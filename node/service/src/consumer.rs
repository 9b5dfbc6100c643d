//! Watches the units of the *consumer*: the admin's own program, which reads a group's directory.
//!
//! `systemctl reload` usually sends a signal and succeeds, whatever the program then makes of the files.
//! So baton watches each service that the activation command reloads or restarts.

use std::path::Path;
use std::time::Duration;

use baton_api::wall_clock::unix_time;
use baton_host::config::GroupConfig;

use crate::excerpt;
use crate::systemd::{self, JOB_POLL_INTERVAL, Systemd, SystemdError, UnitState, journal};

const QUOTED_LINES: usize = 5;

/// journald may not have read a unit's last lines yet.
const JOURNAL_DELAY: Duration = Duration::from_millis(100);

/// Verbs that need a running unit, and those that also start one.
const RELOAD_VERBS: [&str; 6] =
    ["reload", "try-restart", "try-reload-or-restart", "force-reload", "condrestart", "kill"];
const RESTART_VERBS: [&str; 3] = ["restart", "reload-or-restart", "start"];

/// Options with which `systemctl` talks to another manager.
const FOREIGN_OPTIONS: [&str; 5] = ["--user", "-M", "--machine", "-H", "--host"];

#[derive(Debug, Default)]
pub(crate) struct ConsumerUnits {
    systemd: Systemd,
    units: Vec<WatchedUnit>,
    /// Whether the command does nothing but reload its one unit.
    only_reloads: bool,
    /// Time of the wall clock from which the units' output is quoted.
    activated_at: Duration,
}

#[derive(Debug, PartialEq, Eq)]
struct WatchedUnit {
    name: String,
    /// Whether the command fails, or does nothing, unless the unit runs.
    must_run: bool,
    /// How often systemd had restarted the unit when it was last seen to run. A unit of the type
    /// `oneshot` never is.
    restarts: Option<u32>,
}

/// Result of watching the units once.
pub(crate) enum UnitsState {
    Working,
    /// A unit is on its way, as one of the type `notify` while it loads.
    Starting(String),
    Failed(String),
}

impl ConsumerUnits {
    pub(crate) fn new(command: Option<&str>) -> Self {
        let Some(command) = command.filter(|_| systemd::runs_this_process()) else {
            return Self::default();
        };
        let units = named_units(command);
        let only_reloads = units.len() == 1 && !command.contains(SEPARATORS);
        Self { units, only_reloads, activated_at: unix_time(), ..Self::default() }
    }

    /// Starts the units that an earlier release has killed, because a reload fails for those. Returns
    /// whether the command must still run: a signal could kill a program that has only just started.
    pub(crate) async fn prepare(&mut self) -> Result<bool, SystemdError> {
        let mut needs_command = true;
        self.activated_at = unix_time();
        for unit in &mut self.units {
            unit.restarts = None;
            match self.systemd.state(&unit.name).await? {
                UnitState::Failed { .. } | UnitState::Ended { .. } if unit.must_run => {
                    self.systemd.restart(&unit.name).await?;
                    while self.systemd.has_job(&unit.name).await? {
                        tokio::time::sleep(JOB_POLL_INTERVAL).await;
                    }
                    needs_command = !self.only_reloads;
                }
                // Its earlier failures must not make systemd refuse the start.
                UnitState::Failed { .. } => self.systemd.reset_failed(&unit.name).await?,
                UnitState::Running { .. } if unit.must_run => {
                    unit.restarts = Some(self.systemd.restarts(&unit.name).await?)
                }
                _ => {}
            }
        }
        Ok(needs_command)
    }

    pub(crate) async fn poll(&mut self) -> Result<UnitsState, SystemdError> {
        let mut state = UnitsState::Working;
        for WatchedUnit { name, restarts, .. } in &mut self.units {
            let failure = match self.systemd.state(name).await? {
                UnitState::Running { .. } if self.systemd.is_oneshot(name).await? => continue,
                UnitState::Running { .. } => {
                    let count = self.systemd.restarts(name).await?;
                    match restarts.replace(count) {
                        Some(earlier_count) if count > earlier_count => {
                            "has crashed, and was started again".to_owned()
                        }
                        _ => continue,
                    }
                }
                UnitState::Starting if self.systemd.is_active(name).await? => continue,
                UnitState::Starting => {
                    state = UnitsState::Starting(format!("{name} is starting"));
                    continue;
                }
                UnitState::Inactive if restarts.is_none() => continue,
                UnitState::Inactive | UnitState::Ended { .. } => "has ended".to_owned(),
                UnitState::Failed { result, .. } => format!("has failed ({result})"),
            };
            tokio::time::sleep(JOURNAL_DELAY).await;
            let (unit, since) = (name.clone(), self.activated_at);
            let read = move || excerpt::extract(journal::lines_since(&unit, since), QUOTED_LINES);
            let lines = tokio::task::spawn_blocking(read).await.unwrap_or_default();
            let separator = if lines.is_empty() { "" } else { ": " };
            return Ok(UnitsState::Failed(format!(
                "{name} {failure}{separator}{}",
                lines.join(" | ")
            )));
        }
        Ok(state)
    }
}

/// Returns whether a failure of a group's consumer would show after its activation.
pub fn is_observed(group: &GroupConfig) -> bool {
    group.check.is_some() || !ConsumerUnits::new(group.activate.as_deref()).units.is_empty()
}

/// Characters that end a simple command of the shell.
const SEPARATORS: [char; 6] = [';', '&', '|', '(', ')', '\n'];

/// Returns the services that a command line reloads or restarts with `systemctl` or `service`.
fn named_units(line: &str) -> Vec<WatchedUnit> {
    let mut units: Vec<WatchedUnit> = Vec::new();
    for words in line.split(SEPARATORS).filter_map(shlex::split) {
        let program = |word: &String| {
            Path::new(word).file_name().and_then(|it| it.to_str()).map(str::to_owned)
        };
        let mut words = words
            .iter()
            .skip_while(|it| !matches!(program(it).as_deref(), Some("systemctl" | "service")));
        let is_systemctl = words.next().and_then(program).as_deref() == Some("systemctl");
        let args =
            Vec::from_iter(words.map(String::as_str).take_while(|it| !it.contains(['<', '>'])));
        let is_verb = |word: &&str| RELOAD_VERBS.contains(word) || RESTART_VERBS.contains(word);
        let is_foreign =
            args.iter().any(|arg| FOREIGN_OPTIONS.iter().any(|it| arg.starts_with(it)));
        let Some(position) = args.iter().position(is_verb).filter(|_| !is_foreign) else {
            continue;
        };
        let (before, [verb, after @ ..]) = args.split_at(position) else { continue };
        // The word after `-s` is a signal.
        let mut names = (if is_systemctl { after } else { before }).iter();
        while let Some(word) = names.next() {
            let name = match word.rsplit_once('.').map(|(_, suffix)| suffix) {
                _ if ["-s", "--signal"].contains(word) => names.next().and(None),
                _ if word.starts_with('-') || word.contains(['$', '*', '?', '[', '`', '/']) => None,
                Some("service") => Some((*word).to_owned()),
                Some("target" | "socket" | "timer" | "path" | "mount" | "slice" | "scope") => None,
                _ => Some(format!("{word}.service")),
            };
            if let Some(name) = name.filter(|name| units.iter().all(|unit| unit.name != *name)) {
                units.push(WatchedUnit {
                    name,
                    must_run: RELOAD_VERBS.contains(verb),
                    restarts: None,
                });
            }
        }
    }
    units
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn units_are_found_in_usual_command_lines() {
        for (line, expected) in [
            ("systemctl reload infer", "infer.service"),
            (
                "sudo /bin/systemctl --no-block restart a.service 'b@1' 2>/dev/null",
                "a.service b@1.service",
            ),
            (
                "cp a b && systemctl kill -s HUP php8.2-fpm; service b reload",
                "php8.2-fpm.service b.service",
            ),
            ("systemctl reload a || systemctl restart a", "a.service"),
            ("systemctl daemon-reload; systemctl status a; docker restart b", ""),
            ("systemctl --user restart a; systemctl restart b.target \"$UNIT\" 'c@*'", ""),
        ] {
            let names = Vec::from_iter(named_units(line).into_iter().map(|unit| unit.name));
            assert_eq!(names.join(" "), expected, "{line}");
        }
    }
}

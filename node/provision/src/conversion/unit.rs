//! Reads an adopted unit, and sorts its lines: those for `baton.toml`, those that stay on the
//! server, and those that are lost.

use std::collections::BTreeMap;
use std::path::Path;

use baton_base::collect::CollectTree as _;
use baton_host::config::UnitConfig;
use baton_service::conversion::FormerUnit;
use baton_service::systemd::inherited::UnitDirective;
use baton_service::systemd::{Systemd, drop_in};

use super::command;
use crate::provisioning::change::run_command;

/// Keys that baton's own unit replaces.
const REPLACED_KEYS: [&str; 19] = [
    "Description",
    "Documentation",
    "WantedBy",
    "Type",
    "NotifyAccess",
    "ExecStart",
    "User",
    "WorkingDirectory",
    "Restart",
    "RestartSec",
    "KillSignal",
    "KillMode",
    "TimeoutSec",
    "TimeoutStartSec",
    "TimeoutStopSec",
    "StartLimitInterval",
    "StartLimitIntervalSec",
    "StartLimitBurst",
    "PIDFile",
];

/// Stop timeout for a unit that has none.
const STOP_SECONDS_MAX: u64 = 3600;

pub(super) struct ParsedUnit {
    pub(super) former_unit: FormerUnit,
    pub(super) user: String,
    /// Lines that baton cannot carry over.
    pub(super) lost_lines: Vec<String>,
}

pub(super) fn property(unit: &str, name: &str) -> Result<String, String> {
    Ok(run_command(&["systemctl", "show", "--value", "--property", name, "--", unit])?
        .trim()
        .to_owned())
}

/// Reads a unit. `port` is empty for a worker.
pub(super) async fn read(
    unit: &UnitConfig,
    port: &str,
    group_units: &[String],
) -> Result<ParsedUnit, String> {
    let read_property = |name: &str| property(&unit.name, name);
    check_convertible(&unit.name, group_units)?;
    let mut directives = Vec::new();
    for file in format!("{} {}", read_property("FragmentPath")?, read_property("DropInPaths")?)
        .split_whitespace()
    {
        let text = std::fs::read_to_string(file).map_err(|error| format!("{file}: {error}"))?;
        if Path::new(file) != drop_in::path(unit) && !text.starts_with("# Written by baton") {
            directives.extend(UnitDirective::parse_all(&text, &unit.name));
        }
    }
    let exec_start =
        directives.iter().rfind(|line| line.key == "ExecStart").ok_or("it has no ExecStart")?;
    let mut command = command::from_exec_start(&exec_start.value, port)?;
    let directory = read_property("WorkingDirectory")?;
    let directory = Path::new("/").join(directory.trim_start_matches(['!', '-']));
    if directory != unit.directory {
        command.splice(..0, ["env".to_owned(), "-C".to_owned(), directory.display().to_string()]);
    }
    directives.retain(|line| {
        let is_usual_dependency = |name: &str| {
            name.starts_with("network")
                || name == "syslog.target"
                || group_units.iter().any(|unit| unit == name)
        };
        let has_only_usual_dependencies =
            line.section == "Unit" && line.value.split_whitespace().all(is_usual_dependency);
        !has_only_usual_dependencies && !REPLACED_KEYS.contains(&line.key.as_str())
    });
    // `LimitNOFILE` does not stay, because baton's unit sets that limit itself.
    let stays_on_server = |line: &UnitDirective| {
        (line.is_inheritable() && line.key != "LimitNOFILE")
            || line.key.starts_with("RuntimeDirectory")
    };
    let texts = |is_kept: bool| {
        Vec::from_iter(
            directives
                .iter()
                .filter(|line| stays_on_server(line) == is_kept)
                .map(|line| format!("{}={}", line.key, line.value)),
        )
    };
    let mut lines = texts(true);
    if directives.iter().any(|line| line.key == "RuntimeDirectory") {
        lines.push("RuntimeDirectoryPreserve=yes".to_owned()); // two instances and the tasks share it
    }
    let stop_timeout =
        Systemd::default().stop_timeout(&unit.name).await.map_err(|error| error.to_string())?;
    let former_unit = FormerUnit {
        unit: unit.name.clone(),
        was_enabled: read_property("UnitFileState")? == "enabled",
        command,
        env: port_variables(&directives, port),
        stop_signal: read_property("KillSignal")?
            .parse()
            .map_err(|_| "systemd names no signal that stops it")?,
        stop_seconds: stop_timeout.as_secs().clamp(1, STOP_SECONDS_MAX),
        lines,
    };
    Ok(ParsedUnit {
        former_unit,
        user: Some(read_property("User")?)
            .filter(|user| !user.is_empty())
            .unwrap_or_else(|| "root".to_owned()),
        lost_lines: texts(false),
    })
}

/// Rejects a unit whose service could not run in one of baton's units.
fn check_convertible(unit: &str, group_units: &[String]) -> Result<(), String> {
    let read_property = |name: &str| property(unit, name);
    if !["simple", "exec", "notify", "notify-reload", "idle"]
        .contains(&read_property("Type")?.as_str())
    {
        return Err(
            "its program does not stay in the foreground. Change that, and its Type".to_owned()
        );
    }
    if read_property("DynamicUser")? == "yes" {
        return Err(
            "with DynamicUser, its user and its data belong to this unit alone. Give it a User"
                .to_owned(),
        );
    }
    for relation in ["TriggeredBy", "RequiredBy", "BoundBy", "ConsistsOf"] {
        if let Some(dependent_unit) = read_property(relation)?
            .split_whitespace()
            .find(|name| group_units.iter().all(|unit| unit != name))
        {
            return Err(format!("{dependent_unit} depends on it ({relation}). End that first"));
        }
    }
    Ok(())
}

/// Returns the variables whose value is the port, or an address of this server with that port. Each
/// slot (instance of the service on this server) needs its own value.
fn port_variables(directives: &[UnitDirective], port: &str) -> BTreeMap<String, String> {
    let values = |key: &'static str| {
        directives.iter().filter(move |line| line.key == key).map(|line| &line.value)
    };
    let files = String::from_iter(values("EnvironmentFile").filter_map(|file| {
        Some(std::fs::read_to_string(file.trim_start_matches('-')).ok()? + "\n")
    }));
    let assignments = values("Environment")
        .filter_map(|line| shlex::split(line))
        .flatten()
        .chain(files.lines().map(str::to_owned));
    let mut variables = assignments
        .filter_map(|line| {
            let (name, value) = line.split_once('=')?;
            Some((name.trim().to_owned(), value.trim().trim_matches(['"', '\'']).to_owned()))
        })
        .collect_map();
    variables.retain(|name, value| {
        let host =
            value.strip_suffix(port).filter(|_| !port.is_empty() && !name.contains(['#', ' ']));
        host.is_some_and(|host| {
            (host.is_empty() && name.contains("PORT"))
                || [":", "0.0.0.0:", "[::]:", "*:", "+:"]
                    .contains(&host.trim_start_matches("http://"))
        })
    });
    variables
        .into_iter()
        .map(|(name, value)| (name, command::with_port_placeholder(&value, port)))
        .collect_map()
}

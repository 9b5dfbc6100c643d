//! Start of the services when the machine boots.
//!
//! Their units wait for `baton-boot.service`, which ends when the daemon deletes a file, or after 10 s. Before that, the daemon
//! marks the units of stale services, and systemd then skips these. All files lie in `/run`, so the next boot begins anew.

use std::fs;
use std::path::{Path, PathBuf};

use baton_base::id::GroupName;

use baton_api::systemctl::systemctl_output;
use baton_files::access::Access;
use baton_host::config::GroupConfig;

/// Directory of the marks, each named after its unit, with the name of the group in it.
const MARKS: &str = "/run/baton-boot";

/// File that exists while the units wait.
const WAITS: &str = "/run/baton-boot/waits";

/// Lines for the section `[Unit]` of each unit that runs a release. They do nothing without baton's package.
pub(crate) const UNIT_LINES: &str =
    "After=baton-boot.service\nConditionPathExists=!/run/baton-boot/%n\n";

/// Returns whether units wait for this daemon.
pub fn is_waiting() -> bool {
    Path::new(WAITS).exists()
}

/// Lets the units start, except those of the `stale` groups.
pub fn go_on<'a>(stale: impl Iterator<Item = (&'a GroupName, &'a GroupConfig)>) {
    for (group, config) in stale {
        tracing::info!(%group, "this server has missed a rollout, and starts the service only with the group's release");
        if let Err(error) = hold_back(group, config, &config.unit_names()) {
            tracing::error!(%group, error, "the service starts with the release that it has");
        }
    }
    let _ = fs::remove_file(WAITS); // the time may be up
}

/// Keeps the workers of a group from starting. Its maintenance may have begun while this server was off.
pub fn hold_workers(group: &GroupName, config: &GroupConfig) {
    if let Err(error) = hold_back(group, config, &config.workers) {
        tracing::error!(%group, error, "the workers run for a moment, in spite of the maintenance");
    }
}

/// Marks these units, and the workers that baton has written.
fn hold_back(group: &GroupName, config: &GroupConfig, units: &[String]) -> Result<(), String> {
    let is_own = |unit: &&str| {
        units.iter().any(|it| it == unit) || unit.starts_with(&config.unit.worker_prefix())
    };
    // A unit that a person has disabled has no job, and must stay free to be started by hand.
    let jobs = systemctl_output(&["list-jobs", "--no-legend", "--full"])?;
    let waiting = jobs.lines().filter_map(|line| line.split_whitespace().nth(1)).filter(is_own);
    waiting.map(mark).try_for_each(|mark| {
        Access::Public
            .write(&mark, group.as_str())
            .map_err(|error| format!("{}: {error}", mark.display()))
    })
}

fn mark(unit: &str) -> PathBuf {
    Path::new(MARKS).join(unit)
}

/// Returns whether a unit is inactive because baton has held it back, and not because a person has stopped it.
pub(crate) fn is_held_back(unit: &str) -> bool {
    mark(unit).exists()
}

/// Lets the units of a group start again, except `other_slot`, which stays as it is until its own start.
pub fn release(group: &GroupName, other_slot: Option<&str>) {
    for entry in fs::read_dir(MARKS).into_iter().flatten().flatten() {
        let is_own = fs::read_to_string(entry.path()).is_ok_and(|it| it == group.as_str());
        if is_own && entry.file_name().to_str() != other_slot {
            let _ = fs::remove_file(entry.path()); // a unit that is skipped makes the start fail
        }
    }
}

/// Lets one unit start again.
pub(crate) fn release_unit(unit: &str) {
    let _ = fs::remove_file(mark(unit)); // most have none
}

//! Keeps stale services from starting when the machine boots. A service is stale if this server has
//! missed a rollout.
//!
//! Service units wait for `baton-boot.service`, which finishes when the daemon deletes a file, or
//! after 10 s. Before that, the daemon writes a marker file for the unit of each stale service, and
//! systemd skips marked units. All files are in `/run`, so each boot starts clean.

use std::fs;
use std::path::{Path, PathBuf};

use baton_base::id::GroupName;

use baton_api::systemctl::systemctl_output;
use baton_files::access::FileAccess;
use baton_host::config::GroupConfig;

/// Each marker file is named after its unit, and contains the name of the group.
const MARKER_DIR: &str = "/run/baton-boot";

/// File that exists while the units wait.
const WAIT_FILE: &str = "/run/baton-boot/waits";

/// Lines for the `[Unit]` section of each unit that runs a release. They have no effect unless
/// baton's package is installed.
pub(crate) const UNIT_LINES: &str =
    "After=baton-boot.service\nConditionPathExists=!/run/baton-boot/%n\n";

/// Returns whether units wait for this daemon.
pub fn is_waiting() -> bool {
    Path::new(WAIT_FILE).exists()
}

/// Lets the units start, except those of `stale_groups`.
pub fn resume<'a>(stale_groups: impl Iterator<Item = (&'a GroupName, &'a GroupConfig)>) {
    for (group, config) in stale_groups {
        tracing::info!(%group, "this server has missed a rollout, and starts the service only with the group's release");
        if let Err(error) = hold_back(group, config, &config.unit_names()) {
            tracing::error!(%group, error, "the service starts with the release that it has");
        }
    }
    let _ = fs::remove_file(WAIT_FILE); // the time may be up
}

/// Keeps the workers of a group from starting. Its maintenance may have begun while this server was
/// off.
pub fn hold_workers(group: &GroupName, config: &GroupConfig) {
    if let Err(error) = hold_back(group, config, &config.workers) {
        tracing::error!(%group, error, "the workers run for a moment, in spite of the maintenance");
    }
}

/// Marks `units` and the worker units that baton has generated.
fn hold_back(group: &GroupName, config: &GroupConfig, units: &[String]) -> Result<(), String> {
    let belongs_to_group = |unit: &&str| {
        units.iter().any(|it| it == unit) || unit.starts_with(&config.unit.worker_prefix())
    };
    // Only units with a pending systemd job are marked. A unit that an admin has disabled has no
    // job, and it must remain possible to start it by hand.
    let jobs = systemctl_output(&["list-jobs", "--no-legend", "--full"])?;
    let waiting_units =
        jobs.lines().filter_map(|line| line.split_whitespace().nth(1)).filter(belongs_to_group);
    waiting_units.map(marker_path).try_for_each(|marker| {
        FileAccess::Public
            .write(&marker, group.as_str())
            .map_err(|error| format!("{}: {error}", marker.display()))
    })
}

fn marker_path(unit: &str) -> PathBuf {
    Path::new(MARKER_DIR).join(unit)
}

/// Returns whether a unit is inactive because baton has held it back, and not because an admin has
/// stopped it.
pub(crate) fn is_held_back(unit: &str) -> bool {
    marker_path(unit).exists()
}

/// Lets the units of a group start again. `other_slot` is the unit of the service's other instance,
/// which stays blocked until its own start.
pub fn unblock_group(group: &GroupName, other_slot: Option<&str>) {
    for entry in fs::read_dir(MARKER_DIR).into_iter().flatten().flatten() {
        let belongs_to_group =
            fs::read_to_string(entry.path()).is_ok_and(|it| it == group.as_str());
        if belongs_to_group && entry.file_name().to_str() != other_slot {
            let _ = fs::remove_file(entry.path()); // a unit that is skipped makes the start fail
        }
    }
}

pub(crate) fn unblock_unit(unit: &str) {
    let _ = fs::remove_file(marker_path(unit)); // most have none
}

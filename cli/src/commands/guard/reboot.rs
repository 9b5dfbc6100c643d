//! `baton guard --reboot`: checks whether a reboot is needed, and reboots this server while it is
//! out of service.

use std::path::Path;
use std::process::ExitCode;

use baton_api::exit::{CommandError, Exit};
use baton_api::view::MeshStatus;
use baton_base::id::MaintenanceId;
use baton_rollout::maintenance::state::WorkState;
use tokio::process::Command;

use crate::maintenance::permit::report_with_retry;
use crate::options::global::GlobalOptions;
use crate::terminal::output::{confirm_offer, eprint_line};

/// Marker files that signal a required reboot, on Debian and Ubuntu and on SUSE. Each is paired
/// with a file that shows whether its package manager is installed.
const REBOOT_MARKERS: [(&str, &str); 2] =
    [("/run/reboot-required", "/var/lib/dpkg/status"), ("/run/reboot-needed", "/usr/bin/zypper")];

/// Returns whether an update needs a reboot.
pub async fn is_required() -> Result<bool, CommandError> {
    if REBOOT_MARKERS.iter().any(|(marker, _)| Path::new(marker).exists()) {
        return Ok(true);
    }
    let result =
        Command::new("dnf").args(["needs-restarting", "-r"]).env("LC_ALL", "C").output().await;
    let reason = match result {
        Ok(output) if output.status.success() => return Ok(false),
        // dnf uses the same exit code for errors, so check its output.
        Ok(output) if String::from_utf8_lossy(&output.stdout).contains("Reboot is required") => {
            return Ok(true);
        }
        _ if REBOOT_MARKERS.iter().any(|(_, manager)| Path::new(manager).exists()) => {
            return Ok(false);
        }
        Ok(output) => format!(
            "dnf needs-restarting has failed: {}",
            String::from_utf8_lossy(&output.stderr).trim()
        ),
        Err(_) => "this system has neither apt, dnf nor zypper".to_owned(),
    };
    Err(CommandError::error(format!(
        "baton cannot tell whether an update needs a reboot: {reason}"
    )))
}

/// Refuses a reboot that takes a site down, which draining cannot prevent, unless the user agrees at a
/// terminal. Returns whether the user has agreed to that.
pub fn confirm(status: &MeshStatus, server: &str) -> Result<bool, CommandError> {
    let Some(outage) = status.outage_without(server) else { return Ok(false) };
    confirm_offer(&format!("{outage}\nReboot {server} nevertheless?")).then_some(true).ok_or_else(
        || {
            CommandError::refused(format!(
                "{server} is not rebooted: {outage}\nTo accept that, add --allow-downtime"
            ))
        },
    )
}

/// Starts the reboot. After the boot, the daemon returns the server to service.
pub async fn run(
    globals: &GlobalOptions,
    permit_id: MaintenanceId,
    server: &str,
) -> Result<ExitCode, CommandError> {
    let result = Command::new("systemctl").arg("reboot").output().await;
    let error = match result {
        Ok(output) if output.status.success() => {
            eprint_line(&format!("{server} reboots; it returns when all its services are ready"));
            return Ok(Exit::Done.into());
        }
        Ok(output) => String::from_utf8_lossy(&output.stderr).trim().to_owned(),
        Err(error) => error.to_string(),
    };
    report_with_retry(globals, permit_id, WorkState::Returned, server).await?;
    Err(CommandError::error(format!("{server} cannot be rebooted: {error}; it returns to service")))
}

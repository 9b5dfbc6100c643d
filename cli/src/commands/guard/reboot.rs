//! Reboot of this server while it is out of service.

use std::path::Path;
use std::process::ExitCode;

use baton_node::exit::{Exit, Failed};
use baton_protocol::fleet::maintenance::WorkState;
use baton_protocol::id::MaintenanceId;
use tokio::process::Command;

use crate::context::Shared;
use crate::maintenance::permit::report_surely;
use crate::output::{is_insisted_on, tell_line};

/// File that the packages of Debian and Ubuntu create if an update needs a reboot.
const REQUIRED: &str = "/run/reboot-required";

/// Returns whether an update needs a reboot.
pub fn is_required() -> bool {
    Path::new(REQUIRED).exists()
}

/// Warns if the reboot takes a site down, which no permit can prevent, and asks a person at a terminal.
pub async fn confirm(shared: &Shared, server: &str) -> Result<(), Failed> {
    let status = shared.client().status().await?;
    let Some(outage) = status.outage_without(server) else { return Ok(()) };
    tell_line(&format!("warning: {outage}"));
    match is_insisted_on(&format!("Reboot {server} nevertheless?")) {
        true => Ok(()),
        false => Err(Failed::refused(format!("{server} is not rebooted"))),
    }
}

/// Orders the reboot. The daemon returns the server after its next boot.
pub async fn run(shared: &Shared, id: MaintenanceId, server: &str) -> Result<ExitCode, Failed> {
    let ordered = Command::new("systemctl").arg("reboot").output().await;
    let error = match ordered {
        Ok(answer) if answer.status.success() => {
            tell_line(&format!("{server} reboots; it returns when all its services are ready"));
            return Ok(Exit::Done.into());
        }
        Ok(answer) => String::from_utf8_lossy(&answer.stderr).trim().to_owned(),
        Err(error) => error.to_string(),
    };
    report_surely(shared, id, WorkState::Returned, server).await?;
    Err(Failed::error(format!("{server} cannot be rebooted: {error}; it returns to service")))
}

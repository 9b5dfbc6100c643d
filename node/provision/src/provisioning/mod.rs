//! Provisions a server for a group: packages, nginx and PHP files, a unit, and entries in
//! `node.toml`.
//!
//! All of this gives power over the machine. So only a command that runs as root does it, after an
//! admin has seen the [`ProvisioningPlan`], and never the daemon.
//!
//! - `request` describes the desired state, and `machine` the observed one. `plan` is a pure function
//!   from both to a list of `change`s. This module carries it out, under the `lock`.
//! - `kind` plans a container engine or a [`file_site`], and `activation` a directory with its command.
//! - [`server_template`] plans a copy of another server's setup.
//! - [`frontend`] plans the domains of a balancer, and [`external_balancer`] the site behind an
//!   external balancer.
//! - [`snippets`] plans the user's config snippets, and `site_settings` the `[site]` table.
//! - [`apt`] installs packages, and `firewall` warns about ufw.
//! - [`undo`] reverses all of it for a removed group.
//!
//! After the admin has agreed, the server computes the plan again, and applies it only if its
//! changes read the same. Config snippets are written before a site opens, and `node.toml` changes
//! last, so the daemon never gets a group that cannot run. The work is done only when a new plan is
//! empty. After a failure, a new plan has only the remaining changes.

mod activation;
pub mod apt;
pub(crate) mod change;
pub mod external_balancer;
pub mod file_site;
mod firewall;
pub mod frontend;
mod kind;
mod local_machine;
pub(crate) mod lock;
mod machine;
mod plan;
mod request;
pub mod server_template;
mod site_settings;
pub mod snippets;
#[cfg(test)]
mod tests;
pub mod undo;
mod undo_plan;

use std::collections::BTreeSet;
use std::fs::File;
use std::path::Path;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use baton_api::systemctl::{DAEMON_UNIT, systemctl};
use baton_api::wait::{Unmet, block_until};
use baton_files::paths::DEFAULT_CONFIG;
use baton_host::config::{self, Config};
use baton_host::provisioning_records::{self as records, UnfinishedProvisioning};
use change::PlanStep;
use local_machine::LocalMachine;
pub use lock::{LOCK_TIMEOUT, PROGRESS_PREFIX};
use plan::{ProvisionAction, ProvisioningPlan};
pub use request::{GroupBlueprint, GroupRole, ProvisionRequest};

/// Time for nginx to open its ports, and for a container engine to respond.
const SETTLE_TIMEOUT: Duration = Duration::from_secs(15);

/// A plan as it is shown to the admin.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct PlanSummary {
    /// Changes, with the text of each file that has no secrets.
    pub changes: Vec<String>,
    /// Those of `changes` whose further lines are a file that baton has generated.
    #[serde(default)]
    pub generated_files: BTreeSet<String>,
    /// Warnings and hints.
    pub notes: Vec<String>,
    /// Hashes of the config snippets, the directory and the command among the changes.
    #[serde(rename = "lines", default)]
    pub snippet_hashes: BTreeSet<String>,
}

/// Compares this server with a request. Changes nothing, and blocks.
///
/// # Errors
/// The server cannot be provisioned. The message says why.
pub fn plan(request: &ProvisionRequest) -> Result<PlanSummary, String> {
    let _lock = lock::acquire()?;
    let mut summary = ProvisioningPlan::resuming(&LocalMachine, request)?.summary();
    summary.notes.extend(firewall::notes(request, &parse_config(&config_text()?)?));
    Ok(summary)
}

/// Applies the changes if they are still the ones in `shown_summary`, and checks the result.
/// Does blocking I/O.
///
/// # Errors
/// A change has failed, and the later ones were skipped. Or the server still differs from the
/// request.
pub fn apply(
    request: &ProvisionRequest,
    shown_summary: &PlanSummary,
    should_reload_daemon: bool,
) -> Result<(), String> {
    let (lock, record_path) = (lock::acquire()?, UnfinishedProvisioning::path(&request.group));
    let plan = ProvisioningPlan::resuming(&LocalMachine, request)?;
    if plan.summary().changes != shown_summary.changes {
        return Err("the server has changed since its plan was shown".to_owned());
    }
    plan.actions(should_reload_daemon).into_iter().try_for_each(|action| match action {
        ProvisionAction::Record(Some(record)) => records::store(&record_path, &record),
        ProvisionAction::Record(None) => change::delete(&record_path),
        ProvisionAction::Install(packages) => install(packages, plan.drops_welcome_page(), &lock),
        ProvisionAction::Change(change) => change.apply(),
        ProvisionAction::Verify => check_outcome(request),
        ProvisionAction::ReloadDaemon => reload_daemon(),
    })
}

fn install(
    packages: &BTreeSet<String>,
    drops_welcome_page: bool,
    lock: &File,
) -> Result<(), String> {
    lock::print_progress("installs packages");
    apt::install(packages, lock).or_else(|reason| {
        // The package starts nginx. Its welcome page makes that fail without IPv6, or if another
        // process has port 80.
        if !drops_welcome_page || !Path::new(change::DEFAULT_SITE).is_symlink() {
            return Err(reason);
        }
        PlanStep::DropDefaultSite.apply().and_then(|()| apt::install(packages, lock))
    })
}

fn reload_daemon() -> Result<(), String> {
    if systemctl(&["is-active", DAEMON_UNIT]).is_ok() {
        systemctl(&["reload", DAEMON_UNIT])
    } else {
        Ok(())
    }
}

/// Waits until a new plan is empty.
fn check_outcome(request: &ProvisionRequest) -> Result<(), String> {
    block_until(SETTLE_TIMEOUT, || {
        let outcome =
            ProvisioningPlan::new(&LocalMachine, request, None).and_then(|remaining_plan| {
                // A system may forbid packages to start their units, such as the timer of certbot.
                remaining_plan
                    .changes
                    .iter()
                    .filter(|change| matches!(change, PlanStep::Start(_)))
                    .try_for_each(PlanStep::apply)?;
                remaining_plan.summary().changes.first().map_or(Ok(()), |description| {
                    let first_line =
                        description.lines().next().unwrap_or_default().trim_end_matches(':');
                    Err(format!(
                        "this has had no effect: {first_line}. For the cause: journalctl -e"
                    ))
                })
            });
        outcome.map_err(Unmet::NotYet)
    })
}

pub(crate) fn config_text() -> Result<String, String> {
    let file = Path::new(DEFAULT_CONFIG);
    match file.exists() {
        true => config::read(file).map_err(|error| format!("{DEFAULT_CONFIG}: {error}")),
        false => Ok(String::new()),
    }
}

/// Returns the configuration that a daemon would have with this `node.toml`.
pub(crate) fn parse_config(text: &str) -> Result<Config, String> {
    Config::from_text(text)
        .map_err(|reason| format!("its node.toml would be invalid with the new keys: {reason}"))
}

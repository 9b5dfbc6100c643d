//! `baton guard --all`: runs `baton guard` on each server of a group, one at a time.
//!
//! It uses the admin's own `ssh` and `sudo`. The command to run is never sent through the mesh.

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::sync::Arc;
use std::time::Duration;

use baton_api::exit::{CommandError, CommandResult, Exit};
use baton_api::fix::Fix;
use baton_api::shell::suggest;
use baton_api::view::{MaintenanceState, MaintenanceView};
use baton_api::wait::{Unmet, block_until};
use serde_json::json;
use tokio::sync::Mutex;

use super::Arguments;
use super::outcome::GuardOutcome;
use super::progress::{GuardProgress, ServerProgress};
use crate::laptop::relay::RelayedCommand;
use crate::options::global::GlobalOptions;
use crate::options::group::GroupOption;
use crate::provision::queue::MaintenanceQueue;
use crate::ssh::{Input, SshSession, block_on, log_out};
use crate::terminal::output::{eprint_line, print_done, printable};
use crate::terminal::signals::before_interruption;

/// How long a server may take to boot and get its services ready.
const REBOOT_TIMEOUT: Duration = Duration::from_secs(900);

const READ_BOOT_ID: &str = "cat /proc/sys/kernel/random/boot_id";

/// The run of `baton guard` on one server.
struct GuardRun {
    name: String,
    server: SshSession,
    command_line: String,
    progress: Arc<Mutex<GuardProgress>>,
}

pub async fn run(globals: &GlobalOptions, arguments: &Arguments) -> CommandResult {
    let laptop = globals.laptop.as_ref().ok_or_else(|| CommandError::refused("--all works from a laptop, which has a login on each server: baton connect USER@SERVER"))?;
    let globals = &globals.connect()?;
    let status = globals.client().status().await?;
    let group = GroupOption { group: arguments.group.clone() }.select_deployed(&status.groups)?;
    let mut queue = MaintenanceQueue::for_group(globals, &status, &group).await?;
    let progress = GuardProgress::load(&format!(
        "{:?}{}",
        (&status.mesh, &laptop.directory, &group, arguments.if_required, &arguments.command),
        if arguments.upgrade { "--upgrade" } else { "" }
    ))?;
    queue.plan.order.retain(|server| progress.servers.get(server) != Some(&ServerProgress::Done));
    let total = queue.total;
    if queue.plan.order.len() < total {
        eprint_line(&format!(
            "the same command has done {} of {total} already, and goes on",
            total - queue.plan.order.len()
        ));
    }
    let (progress, mut runs) = (Arc::new(Mutex::new(progress)), BTreeMap::new());
    for name in &queue.plan.order {
        let allows_downtime = arguments.allow_downtime
            || (arguments.reboot && super::reboot::confirm(&status, name)?);
        let server = SshSession::open(laptop.login_for(name))?;
        server.sudo_password()?;
        let has_failed = status.maintenance.iter().any(|maintenance| {
            maintenance.node == *name && maintenance.state == MaintenanceState::Failed
        });
        if has_failed {
            eprint_line(&format!(
                "{name} is out of service after failed work. Only the same command goes on there; before another one: {}",
                suggest(Fix::return_server(name))
            ));
        }
        let flags = [
            ("--reboot", arguments.reboot),
            ("--if-required", arguments.if_required),
            ("--allow-downtime", allows_downtime),
            ("--resume", has_failed),
            ("--upgrade", arguments.upgrade),
            ("--", !arguments.command.is_empty()),
        ];
        let args = [
            "guard".to_owned(),
            "--output=json".to_owned(),
            "--report-outcome".to_owned(),
            format!("--group={group}"),
            format!("--timeout={}s", arguments.timeout.as_secs()),
        ];
        let args = args
            .map(OsString::from)
            .into_iter()
            .chain(flags.iter().filter(|(_, is_given)| *is_given).map(|(flag, _)| flag.into()));
        let line = format!(
            "exec {}",
            RelayedCommand::new(args.chain(arguments.command.clone())).shell_command()
        );
        runs.insert(
            name.clone(),
            GuardRun {
                name: name.clone(),
                server,
                command_line: line,
                progress: Arc::clone(&progress),
            },
        );
    }
    let (is_reboot, count) = (arguments.reboot, runs.len());
    before_interruption(|| {
        eprint_line(&format!(
            "baton: interrupted. A server whose turn has begun may stay out of service: {}. To go \
             on, repeat the command",
            suggest(Fix::status())
        ));
        log_out();
    })?;
    globals.print_progress(|| {
        format!(
            "{count} of {group} wait for their permits. To see what holds each one up: {}",
            suggest(Fix::status())
        )
    });
    queue
        .run(globals, |name| {
            let guard_run = runs
                .remove(name)
                .ok_or_else(|| CommandError::error(format!("{name} has had its turn")));
            async move {
                let mut guard_run = guard_run?;
                let message = if is_reboot {
                    guard_run.reboot().await?
                } else {
                    guard_run.run_command().await?
                };
                guard_run.progress.lock().await.record(&guard_run.name, ServerProgress::Done)?;
                Ok(message.to_owned())
            }
        })
        .await?;
    progress.lock().await.delete()?;
    print_done(
        globals.output,
        json!({"group": group, "servers": total}),
        &format!("done: {total} of {total} servers of {group}"),
    );
    Ok(Exit::Done)
}

impl GuardRun {
    /// Runs `baton guard` on the server. Returns its outcome unless it was cut off, and its output
    /// without the progress messages about the permit.
    fn run_guard(&self) -> Result<(Option<GuardOutcome>, String), CommandError> {
        let (result, back_message) = (
            self.server.run(&self.command_line, Input::Empty)?,
            format!("{} is back in service", self.name),
        );
        let errors = result.stderr.lines().filter(|line| {
            serde_json::from_slice::<MaintenanceView>(line.as_bytes()).is_err()
                && *line != back_message
        });
        let (stdout, outcome) = GuardOutcome::split_off(&result.stdout);
        let lines = stdout.lines().chain(errors);
        let output = Vec::from_iter(lines.map(|line| format!("{}: {line}", self.name)));
        // These are the codes of a baton that is too old for the options, or missing.
        let has_not_begun = matches!(result.status.code(), Some(2 | 127));
        Ok((outcome.or(has_not_begun.then_some(GuardOutcome::Failed)), output.join("\n")))
    }

    async fn run_command(&self) -> Result<&'static str, CommandError> {
        let (outcome, message) = self.run_guard()?;
        match outcome {
            Some(GuardOutcome::Succeeded | GuardOutcome::NoRebootNeeded) => {
                printable(&message).lines().for_each(eprint_line);
                return Ok("is back in service");
            }
            Some(GuardOutcome::NotBack) => {
                self.progress.lock().await.record(&self.name, ServerProgress::Done)?
            }
            Some(GuardOutcome::Failed) | None => {}
        }
        Err(CommandError { exit: Exit::Paused, message })
    }

    async fn reboot(&mut self) -> Result<&'static str, CommandError> {
        let current_boot_id = self.server.run(READ_BOOT_ID, Input::Empty)?.stdout;
        let initial_boot_id = match self.progress.lock().await.servers.get(&self.name) {
            Some(ServerProgress::Begun(boot_id)) => boot_id.clone(),
            _ => current_boot_id.clone(),
        };
        self.progress
            .lock()
            .await
            .record(&self.name, ServerProgress::Begun(initial_boot_id.clone()))?;
        let guard_result = if initial_boot_id == current_boot_id {
            self.run_guard()
        } else {
            Ok((Some(GuardOutcome::Succeeded), String::new()))
        };
        if let Ok((Some(GuardOutcome::Failed | GuardOutcome::NotBack), message)) = &guard_result {
            return Err(CommandError { exit: Exit::Paused, message: message.clone() });
        }
        if tokio::task::block_in_place(|| self.await_return())? != initial_boot_id {
            return Ok("has rebooted, and is back in service");
        }
        match guard_result? {
            (Some(GuardOutcome::NoRebootNeeded), _) => Ok("needs no reboot"),
            (_, output) => {
                Err(CommandError::error(format!("{output}\n{} has not rebooted", self.name)))
            }
        }
    }

    /// Waits until the leader no longer lists a maintenance for the server. Returns the server's
    /// boot id.
    fn await_return(&mut self) -> Result<String, CommandError> {
        block_until(REBOOT_TIMEOUT, || {
            let blocker = match block_on(self.server.client().status()) {
                Ok(status) => match status.maintenance.iter().find(|it| it.node == self.name) {
                    Some(maintenance) => maintenance.to_string(),
                    // Only the leader reports which servers are unreachable, so this status is the
                    // leader's.
                    None if status.silent.is_some() => {
                        return Ok(self.server.run(READ_BOOT_ID, Input::Empty)?.stdout);
                    }
                    None => "the leader does not answer".to_owned(),
                },
                Err(failed) => {
                    if self.server.run("true", Input::Empty).is_err()
                        && let Ok(server) = SshSession::open(self.server.login.clone())
                    {
                        self.server = server;
                    }
                    failed.message
                }
            };
            let message = format!("{} is not back after its reboot: {blocker}", self.name);
            Err(Unmet::NotYet(CommandError { exit: Exit::Paused, message }))
        })
    }
}

//! `baton guard`: runs a command, a package upgrade or a reboot while this server is out of
//! service.
//!
//! It first waits for a permit: the mesh's permission to take this server out of service.

mod all;
mod outcome;
mod progress;
mod reboot;

use std::ffi::OsString;
use std::os::unix::process::ExitStatusExt as _;
use std::process::{ExitCode, ExitStatus};
use std::time::Duration;

use baton_api::exit::{CommandError, Exit, shell_exit_code};
use baton_api::fix::Fix;
use baton_api::shell::suggest;
use baton_base::id::{GroupName, MaintenanceId};
use baton_base::text;
use baton_mesh::trust::certificate::MemberRole;
use baton_provision::provisioning::apt;
use baton_rollout::maintenance::state::WorkState;
use baton_service::adopted::changes;
use outcome::GuardOutcome;
use rustix::process::{Pid, Signal, kill_process};
use tokio::process::{Child, Command};
use tokio::task::block_in_place;

use crate::maintenance::MaintenanceWork;
use crate::maintenance::permit::{finish, report_with_retry, resume_or_take_permit, take_permit};
use crate::options::global::GlobalOptions;
use crate::options::value::parse_duration;
use crate::terminal::output::{eprint_line, print_line};
use crate::terminal::signals::Signals;

/// Limit for the command line that `baton status` shows as the reason for the maintenance.
const WORK_BYTES_MAX: usize = 200;

/// Run a command or reboot while this server is out of service, once the caps allow it.
///
/// Waits for a permit, takes the server out of its balancers, and runs the command. Then it waits until all services are
/// ready and in use again, and returns the permit. Rollouts, restarts and other maintenance share the caps. The server
/// counts in all its groups and, if it votes, among the voters.
///
///   baton guard --upgrade
///
///   baton guard -- systemctl restart postgresql
///
///   baton guard --reboot
///
///   baton guard --all -g web --reboot
///
/// If the command fails or is interrupted, the server stays out of service until `baton return`. Exit code: that of the
/// command if it failed (128 and the signal's number if a signal ended it), 0 if the server is back, 4 if its services do
/// not get ready, and 7 if the wait for the permit ended. With `--reboot`, it is 0 once the reboot is ordered. With
/// `--all`, a failed command gives 4.
#[derive(Debug, clap::Args)]
pub struct Arguments {
    /// On a laptop: do it on each server of the group in turn, by your ssh and sudo. It stops at the first failure, and a repeat goes on from there.
    #[arg(long)]
    pub all: bool,
    /// Go on under the permit of the same command, if that has failed. A laptop passes this with `--all`.
    #[arg(long, hide = true)]
    resume: bool,
    /// Print the outcome as a last line of JSON. A laptop passes this with `--all`.
    #[arg(long, hide = true)]
    report_outcome: bool,
    /// Refuse to run the command if this server is not in this group. With --all, the group whose servers are meant.
    #[arg(short, long)]
    group: Option<GroupName>,
    /// How long to wait for the permit. After this time, the request is withdrawn.
    #[arg(long, default_value = "1h", value_parser = parse_duration)]
    timeout: Duration,
    /// Reboot this server. It returns after its next boot, when all its services are ready. On the only load balancer of a group,
    /// this needs a yes at a terminal, or --allow-downtime.
    #[arg(long, conflicts_with = "command")]
    reboot: bool,
    /// Reboot the only load balancer of a group, too, although its site is down meanwhile.
    #[arg(long, requires = "reboot")]
    allow_downtime: bool,
    /// Do nothing if no installed update needs a reboot.
    #[arg(long, requires = "reboot")]
    if_required: bool,
    /// Install the updates of all packages with apt, without any question. Configuration files that you have edited stay.
    #[arg(long, conflicts_with_all = ["command", "reboot"])]
    upgrade: bool,
    /// Command to run, with its arguments.
    #[arg(required_unless_present_any = ["reboot", "upgrade"], last = true)]
    command: Vec<OsString>,
}

impl Arguments {
    fn maintenance_work(&self) -> MaintenanceWork {
        if self.reboot {
            return MaintenanceWork::Reboot;
        }
        if self.upgrade {
            return MaintenanceWork::Described("update of packages".to_owned());
        }
        let args: Vec<_> = self.command.iter().map(|arg| arg.to_string_lossy()).collect();
        MaintenanceWork::Described(text::shorten(&args.join(" "), WORK_BYTES_MAX))
    }
}

/// Runs the command, or reboots the server, under a permit.
///
/// # Errors
/// Either nothing was done, or the server is not back in service.
pub async fn run(globals: &GlobalOptions, arguments: Arguments) -> Result<ExitCode, CommandError> {
    if arguments.all {
        return all::run(globals, &arguments).await.map(Into::into);
    }
    let (outcome, result) = match guard(globals, &arguments).await {
        Ok(ending) => ending,
        Err(failed) => (GuardOutcome::Failed, Err(failed)),
    };
    if arguments.report_outcome {
        print_line(&outcome.to_report());
    }
    result
}

type Ending = (GuardOutcome, Result<ExitCode, CommandError>);

/// Returns the server to service after work that has succeeded.
async fn return_server(
    globals: &GlobalOptions,
    signals: &mut Signals,
    permit_id: MaintenanceId,
    server: &str,
) -> Ending {
    let result = finish(globals, signals, permit_id, server).await;
    let outcome = match result.as_ref().map_err(|failed| failed.exit) {
        Ok(_) => GuardOutcome::Succeeded,
        Err(Exit::Paused) => GuardOutcome::NotBack,
        Err(_) => GuardOutcome::Failed,
    };
    (outcome, result)
}

async fn guard(globals: &GlobalOptions, arguments: &Arguments) -> Result<Ending, CommandError> {
    if arguments.if_required && !reboot::is_required().await? {
        eprint_line("no update needs a reboot");
        return Ok((GuardOutcome::NoRebootNeeded, Ok(Exit::Done.into())));
    }
    let server_name = local_server_name(globals, arguments.group.as_ref()).await?;
    if arguments.reboot && !arguments.allow_downtime {
        reboot::confirm(&globals.client().status().await?, &server_name)?;
    }
    if arguments.upgrade {
        let download_warning =
            block_in_place(apt::download_upgrades).map_err(CommandError::refused)?;
        download_warning.iter().for_each(|warning| eprint_line(&format!("warning: {warning}")));
    }
    // Catch signals only after the prompt, so that Ctrl-C can cancel it.
    let mut signals = Signals::catch()?;
    changes::hidden_change_warnings(&globals.data_dir, arguments.group.as_ref())
        .iter()
        .for_each(|warning| eprint_line(warning));
    let (work, timeout) = (arguments.maintenance_work(), arguments.timeout);
    let permit_id = match arguments.resume || arguments.reboot {
        true => resume_or_take_permit(globals, &mut signals, &server_name, work, timeout).await?,
        false => take_permit(globals, &mut signals, &server_name, work, timeout).await?,
    };
    if arguments.reboot {
        let code = reboot::run(globals, permit_id, &server_name).await?;
        return Ok((GuardOutcome::Succeeded, Ok(code)));
    }
    if arguments.upgrade {
        return match block_in_place(apt::upgrade) {
            Ok(summary) => {
                print_line(&summary);
                Ok(return_server(globals, &mut signals, permit_id, &server_name).await)
            }
            Err(cause) => {
                let reason = "apt has failed".to_owned();
                report_with_retry(globals, permit_id, WorkState::Failed { reason }, &server_name)
                    .await?;
                Err(CommandError::error(format!(
                    "{cause}\n{server_name} stays out of service until: {}",
                    suggest(Fix::return_server(&server_name))
                )))
            }
        };
    }
    match run_user_command(&arguments.command, &mut signals).await {
        Ok(status) if status.success() => {
            Ok(return_server(globals, &mut signals, permit_id, &server_name).await)
        }
        Ok(status) => {
            report_with_retry(
                globals,
                permit_id,
                WorkState::Failed { reason: describe_status(status) },
                &server_name,
            )
            .await?;
            eprint_line(&format!(
                "baton: the command failed ({}); {server_name} stays out of service until: {}",
                describe_status(status),
                suggest(Fix::return_server(&server_name))
            ));
            Ok((GuardOutcome::Failed, Ok(shell_exit_code(status))))
        }
        Err(error) => {
            report_with_retry(globals, permit_id, WorkState::Returned, &server_name).await?;
            let first_arg = arguments.command.first().map(|it| it.to_string_lossy());
            let program = first_arg.unwrap_or_default();
            Err(CommandError::refused(format!(
                "cannot run {program}: {error}; {server_name} returns"
            )))
        }
    }
}

/// Returns the name of this server. Fails if the server is not in `group`.
async fn local_server_name(
    globals: &GlobalOptions,
    group: Option<&GroupName>,
) -> Result<String, CommandError> {
    let status = globals.client().status().await?;
    let name = status.node.ok_or_else(|| CommandError::refused("this server is in no mesh yet"))?;
    let nodes = globals.client().nodes().await?;
    let node = nodes.into_iter().find(|node| node.name == name);
    let (role, groups) =
        node.map_or((MemberRole::Member, Vec::new()), |node| (node.role, node.groups));
    match group {
        Some(group) if !groups.contains(&group.to_string()) => {
            return Err(CommandError::refused(format!(
                "{name} is not in group {group}. To see its groups: {}. To add a running service: {}",
                suggest(Fix::list_servers()),
                suggest(Fix::adopt("UNIT", group))
            )));
        }
        None if groups.is_empty() && role == MemberRole::Member => {
            eprint_line(&format!(
                "warning: baton knows no service on {name}, and drains nothing: {}",
                suggest(Fix::adopt("UNIT", "GROUP"))
            ));
        }
        _ => {}
    }
    Ok(name)
}

/// Runs the command with the terminal, environment and directory of this process. Signals are
/// forwarded to the command, so that this process survives to report the result.
async fn run_user_command(
    command: &[OsString],
    signals: &mut Signals,
) -> std::io::Result<ExitStatus> {
    let [program, arguments @ ..] = command else {
        return Err(std::io::ErrorKind::InvalidInput.into());
    };
    let mut child = Command::new(program).args(arguments).spawn()?;
    loop {
        tokio::select! {
            status = child.wait() => return status,
            signal = signals.next() => forward_signal(signal, &child),
        }
    }
}

/// Forwards a signal to the command, except SIGINT, which the terminal has already sent to it.
fn forward_signal(signal: Signal, child: &Child) {
    let pid = child.id().and_then(|raw_pid| i32::try_from(raw_pid).ok()).and_then(Pid::from_raw);
    if let Some(pid) = pid.filter(|_| signal != Signal::INT) {
        let _ = kill_process(pid, signal); // the command may have ended by now
    }
}

fn describe_status(status: ExitStatus) -> String {
    match status.signal() {
        Some(signal) => format!("ended by signal {signal}"),
        None => format!("exit code {}", status.code().unwrap_or_default()),
    }
}

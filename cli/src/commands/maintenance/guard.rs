//! `baton guard`: runs a command, or a reboot, while this server is out of service.

use std::ffi::OsString;
use std::os::unix::process::ExitStatusExt as _;
use std::process::{ExitCode, ExitStatus};
use std::time::{Duration, Instant};

use baton_node::api::view::{NodeView, Status};
use baton_protocol::fleet::maintenance::WorkState;
use baton_protocol::id::{GroupName, MaintenanceId};
use baton_protocol::text;
use baton_protocol::trust::certificate::MemberRole;
use rustix::process::{Pid, Signal, kill_process};
use tokio::process::{Child, Command};

use super::wait::{End, Goal, wait};
use super::{Work, check_services, reboot, report, request};
use crate::commands::adopt::changes;
use crate::context::Shared;
use crate::exit::{Exit, Failed, code_of};
use crate::output::tell_line;
use crate::signals::Signals;
use crate::value::parse_duration;

/// How long the services have to get ready after the command.
const READY_WITHIN: Duration = Duration::from_secs(300);

/// How long to repeat a report that does not reach the log. The command may have restarted the daemon.
const REPORT_WITHIN: Duration = Duration::from_secs(60);

/// Maximum bytes of the command in every status.
const WORK_BYTES_MAX: usize = 200;

/// Pause before a report is repeated.
const REPORT_AGAIN_AFTER: Duration = Duration::from_secs(1);

/// Run a command or reboot while this server is out of service, once the caps allow it.
///
/// Waits for a permit, takes the server out of its balancers, and runs the command. Then it waits until all services are
/// ready and in use again, and returns the permit. Rollouts, restarts and other maintenance share the caps. The server
/// counts in all its groups and, if it votes, among the voters.
///
///   baton guard -- apt-get -y install --only-upgrade nginx
///
///   baton guard --reboot
///
/// If the command fails or is interrupted, the server stays out of service until `baton return`. Exit code: that of the
/// command if it failed (128 and the signal's number if a signal ended it), 0 if the server is back, 4 if its services do
/// not get ready, and 7 if the wait for the permit ended. With `--reboot`, it is 0 once the reboot is ordered.
#[derive(Debug, clap::Args)]
pub struct Arguments {
    /// Refuse to run the command if this server is not in this group.
    #[arg(short, long)]
    group: Option<GroupName>,
    /// How long to wait for the permit. After this time, the request is withdrawn.
    #[arg(long, default_value = "1h", value_parser = parse_duration)]
    timeout: Duration,
    /// Reboot this server. It returns after its next boot, when all its services are ready. On the only load balancer of a group,
    /// this warns, and asks first if there is a terminal.
    #[arg(long, conflicts_with = "command")]
    reboot: bool,
    /// Do nothing if no installed update needs a reboot.
    #[arg(long, requires = "reboot")]
    if_required: bool,
    /// Command to run, with its arguments.
    #[arg(required_unless_present = "reboot", last = true)]
    command: Vec<OsString>,
}

impl Arguments {
    fn work(&self) -> Work {
        if self.reboot {
            return Work::Reboot;
        }
        let words: Vec<_> = self.command.iter().map(|word| word.to_string_lossy()).collect();
        Work::Described(text::shorten(&words.join(" "), WORK_BYTES_MAX))
    }
}

/// Runs the command, or reboots the server, under a permit.
///
/// # Errors
/// Nothing was done, or the server is not back.
pub async fn run(shared: &Shared, arguments: Arguments) -> Result<ExitCode, Failed> {
    if arguments.if_required && !reboot::is_required() {
        tell_line("no update needs a reboot");
        return Ok(Exit::Done.into());
    }
    let server = this_server(shared, arguments.group.as_ref()).await?;
    if arguments.reboot {
        reboot::confirm(shared, &server).await?;
    }
    // Only now, so that Ctrl-C ends the question.
    let mut signals = Signals::catch()?;
    changes::describe_hidden(shared, arguments.group.as_ref())
        .iter()
        .for_each(|warning| tell_line(warning));
    let id =
        take_permit(shared, &mut signals, &server, arguments.work(), arguments.timeout).await?;
    if arguments.reboot {
        return reboot::run(shared, id, &server).await;
    }
    match execute(&arguments.command, &mut signals).await {
        Ok(status) if status.success() => finish(shared, &mut signals, id, &server).await,
        Ok(status) => {
            report_surely(shared, id, WorkState::Failed { reason: reason(status) }, &server)
                .await?;
            tell_line(&format!(
                "baton: the command failed ({}); {server} stays out of service until: baton return {server}",
                reason(status)
            ));
            Ok(code_of(status))
        }
        Err(error) => {
            report_surely(shared, id, WorkState::Returned, &server).await?;
            let program = arguments.command.first().map(|it| it.to_string_lossy());
            let program = program.unwrap_or_default();
            Err(Failed::refused(format!("cannot run {program}: {error}; {server} returns")))
        }
    }
}

/// Requests maintenance of this server, and waits until the work may begin.
pub async fn take_permit(
    shared: &Shared,
    signals: &mut Signals,
    server: &str,
    work: Work,
    timeout: Duration,
) -> Result<MaintenanceId, Failed> {
    let not_done =
        if matches!(work, Work::Reboot) { "there is no reboot" } else { "the command was not run" };
    let id = request(&shared.client(), None, work).await?;
    await_permit(shared, signals, (server, id), not_done, timeout).await
}

/// Waits for the permit of a request, and withdraws the request if it does not come. `not_done` says what then fails to happen.
pub async fn await_permit(
    shared: &Shared,
    signals: &mut Signals,
    (server, id): (&str, MaintenanceId),
    not_done: &str,
    timeout: Duration,
) -> Result<MaintenanceId, Failed> {
    match wait(shared, signals, id, Goal::Out, timeout).await {
        Ok(End::Reached) => Ok(id),
        Ok(End::Returned) => {
            let text = format!("somebody has returned {server}; {not_done}");
            Err(Failed::error(text))
        }
        Ok(End::Interrupted(obstacle)) => {
            report_surely(shared, id, WorkState::Returned, server).await?;
            let obstacle = obstacle.map(|it| format!(" ({it})")).unwrap_or_default();
            let message = format!("{not_done}, and the request is withdrawn{obstacle}");
            Err(Failed { message, exit: Exit::TimedOut })
        }
        Err(failed) => {
            let message = format!(
                "{}; {not_done}, and the request stands; to withdraw it: baton return {server}",
                failed.message
            );
            Err(Failed { message, ..failed })
        }
    }
}

/// Returns the name of this server. Refuses a server that is not in the group.
async fn this_server(shared: &Shared, group: Option<&GroupName>) -> Result<String, Failed> {
    let status: Status = shared.client().get("/v1/status").await?;
    let name = status.node.ok_or_else(|| Failed::refused("this server is in no mesh yet"))?;
    let nodes: Vec<NodeView> = shared.client().get("/v1/nodes").await?;
    let node = nodes.into_iter().find(|node| node.name == name);
    let (role, groups) =
        node.map_or((MemberRole::Member, Vec::new()), |node| (node.role, node.groups));
    match group {
        Some(group) if !groups.contains(&group.to_string()) => {
            return Err(Failed::refused(format!(
                "{name} is not in group {group}. To see its groups: baton nodes. To add a running service: baton adopt UNIT -g {group}"
            )));
        }
        None if groups.is_empty() && role == MemberRole::Member => {
            tell_line(&format!(
                "warning: baton knows no service on {name}, and drains nothing: baton adopt UNIT -g GROUP"
            ));
        }
        _ => {}
    }
    Ok(name)
}

/// Runs the command with the terminal, environment and directory of this process. Signals reach the command, and this
/// process stays to report the end.
async fn execute(command: &[OsString], signals: &mut Signals) -> std::io::Result<ExitStatus> {
    let [program, arguments @ ..] = command else {
        return Err(std::io::ErrorKind::InvalidInput.into());
    };
    let mut child = Command::new(program).args(arguments).spawn()?;
    loop {
        tokio::select! {
            status = child.wait() => return status,
            signal = signals.next() => pass_on(signal, &child),
        }
    }
}

/// Sends a signal to the command. The terminal has already sent it Ctrl-C.
fn pass_on(signal: Signal, child: &Child) {
    let id = child.id().and_then(|id| i32::try_from(id).ok()).and_then(Pid::from_raw);
    if let Some(id) = id.filter(|_| signal != Signal::INT) {
        let _ = kill_process(id, signal); // the command may have ended by now
    }
}

/// Returns the services of the server after the command has succeeded.
pub async fn finish(
    shared: &Shared,
    signals: &mut Signals,
    id: MaintenanceId,
    server: &str,
) -> Result<ExitCode, Failed> {
    report_surely(shared, id, WorkState::Succeeded, server).await?;
    match wait(shared, signals, id, Goal::Over, READY_WITHIN).await? {
        End::Reached | End::Returned => {
            check_services(&shared.client(), server).await?;
            tell_line(&format!("{server} is back in service"));
            Ok(Exit::Done.into())
        }
        End::Interrupted(obstacle) => {
            let obstacle = obstacle.map(|it| format!(": {it}")).unwrap_or_default();
            let message = format!(
                "the command has succeeded, but {server} is not back{obstacle}. Its permit closes once all \
                 services are ready. To leave them to the next rollout: baton return {server}"
            );
            Err(Failed { message, exit: Exit::Paused })
        }
    }
}

/// Reports the state of the work, and repeats this while the log cannot be reached.
pub async fn report_surely(
    shared: &Shared,
    id: MaintenanceId,
    state: WorkState,
    server: &str,
) -> Result<(), Failed> {
    let since = Instant::now();
    loop {
        let Err(failed) = report(&shared.client(), None, Some(id), state.clone()).await else {
            return Ok(());
        };
        // Refused: the maintenance is over already.
        if failed.exit == Exit::Refused {
            return Ok(());
        }
        if since.elapsed() > REPORT_WITHIN {
            let message = format!(
                "{}; {server} stays out of service; when the work is over: baton return {server}",
                failed.message
            );
            return Err(Failed { message, ..failed });
        }
        tokio::time::sleep(REPORT_AGAIN_AFTER).await;
    }
}

fn reason(status: ExitStatus) -> String {
    match status.signal() {
        Some(signal) => format!("ended by signal {signal}"),
        None => format!("exit code {}", status.code().unwrap_or_default()),
    }
}

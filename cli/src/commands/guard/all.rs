//! `baton guard --all`: runs `baton guard` on each server of a group, by the person's own `ssh` and `sudo`. No order carries the command.

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::sync::Arc;
use std::time::{Duration, Instant};

use baton_api::exit::{CommandError, CommandResult, Exit};
use baton_api::view::{MaintenanceState, MaintenanceView, MeshStatus};
use serde_json::json;
use tokio::sync::Mutex;

use super::Arguments;
use super::progress::{Progress, Turn};
use crate::laptop::relay::Relay;
use crate::maintenance::turns::Turns;
use crate::maintenance::{PARTLY_BACK, SUCCEEDED};
use crate::options::group::GroupOption;
use crate::options::shared::Shared;
use crate::ssh::mesh::Mesh;
use crate::ssh::{Input, Remote};
use crate::terminal::output::{done, is_affirmed, printable, tell_line};

/// Time for a server to boot, and for its services to get ready.
const BACK_WITHIN: Duration = Duration::from_secs(900);

/// Pause between two looks at a server that reboots.
const LOOK_EVERY: Duration = Duration::from_secs(2);

const BOOT_ID: &str = "cat /proc/sys/kernel/random/boot_id";

/// Work on one server.
struct Visit {
    name: String,
    server: Remote,
    /// Command line of `baton guard` there.
    line: String,
    progress: Arc<Mutex<Progress>>,
}

pub async fn run(shared: &Shared, arguments: &Arguments) -> CommandResult {
    let laptop = shared.laptop.as_ref().ok_or_else(|| CommandError::refused("--all works from a laptop, which has a login on each server: baton connect USER@SERVER"))?;
    let mesh = Mesh::of(shared)?;
    let status = mesh.status().await?;
    let group = GroupOption { group: arguments.group.clone() }.among(&status.groups)?;
    let mut turns = Turns::of(&mesh, &status, &group).await?;
    let progress = Progress::of(&format!(
        "{:?}{}",
        (&status.mesh, &laptop.directory, &group, arguments.if_required, &arguments.command),
        if arguments.upgrade { "--upgrade" } else { "" }
    ))?;
    turns.left.retain(|server| progress.servers.get(server) != Some(&Turn::Done));
    let total = turns.total;
    if turns.left.len() < total {
        tell_line(&format!(
            "the same command has done {} of {total} already, and goes on",
            total - turns.left.len()
        ));
    }
    let (progress, mut visits) = (Arc::new(Mutex::new(progress)), BTreeMap::new());
    for name in &turns.left {
        if let Some(outage) = status.outage_without(name).filter(|_| arguments.reboot) {
            tell_line(&format!("warning: {outage}"));
            if std::io::IsTerminal::is_terminal(&std::io::stdin())
                && !is_affirmed(&format!("Reboot {name} nevertheless?"))
            {
                return Err(CommandError::refused("no server was rebooted"));
            }
        }
        let server = Remote::open(laptop.login_of(name))?;
        server.unlock()?;
        let has_failed = status
            .maintenance
            .iter()
            .any(|open| open.node == *name && open.state == MaintenanceState::Failed);
        if has_failed {
            tell_line(&format!(
                "{name} is out of service after failed work. Only the same command goes on there; before another one: baton return {name}"
            ));
        }
        let switches = [
            ("--reboot", arguments.reboot),
            ("--if-required", arguments.if_required),
            ("--resume", has_failed),
            ("--upgrade", arguments.upgrade),
            ("--", !arguments.command.is_empty()),
        ];
        let words = [
            "guard".to_owned(),
            "--output=json".to_owned(),
            format!("--group={group}"),
            format!("--timeout={}s", arguments.timeout.as_secs()),
        ];
        let words = words
            .map(OsString::from)
            .into_iter()
            .chain(switches.iter().filter(|(_, is_given)| *is_given).map(|(word, _)| word.into()));
        let line = format!("exec {}", Relay::new(words.chain(arguments.command.clone())).line());
        visits.insert(
            name.clone(),
            Visit { name: name.clone(), server, line, progress: Arc::clone(&progress) },
        );
    }
    let (reboots, count) = (arguments.reboot, visits.len());
    shared.tell(|| {
        format!("{count} of {group} take their turns. For what each one waits: baton status")
    });
    turns
        .take(shared, |name| {
            let visit = visits
                .remove(name)
                .ok_or_else(|| CommandError::error(format!("{name} has had its turn")));
            async move {
                let mut visit = visit?;
                let words =
                    if reboots { visit.reboot().await? } else { visit.run_command().await? };
                visit.progress.lock().await.note(&visit.name, Turn::Done)?;
                Ok(words.to_owned())
            }
        })
        .await?;
    progress.lock().await.end()?;
    done(
        shared.output,
        json!({"group": group, "servers": total}),
        &format!("done: {total} of {total} servers of {group}"),
    );
    Ok(Exit::Done)
}

impl Visit {
    /// Runs the line, and returns whether it has succeeded, with its output apart from the news about the permit.
    fn guard(&self) -> Result<(bool, String), CommandError> {
        let (ended, back) = (
            self.server.run(&self.line, Input::Nothing)?,
            format!("{} is back in service", self.name),
        );
        let errors = ended.stderr.lines().filter(|line| {
            serde_json::from_slice::<MaintenanceView>(line.as_bytes()).is_err() && *line != back
        });
        let lines = ended.stdout.lines().chain(errors).map(|line| format!("{}: {line}", self.name));
        Ok((ended.succeeded, Vec::from_iter(lines).join("\n")))
    }

    async fn run_command(&self) -> Result<&'static str, CommandError> {
        match self.guard()? {
            (true, said) => printable(&said).lines().for_each(tell_line),
            (false, message) => {
                // The command has succeeded if only the services are late, and must not run again.
                if [SUCCEEDED, PARTLY_BACK].iter().any(|words| message.contains(words)) {
                    self.progress.lock().await.note(&self.name, Turn::Done)?;
                }
                return Err(CommandError { exit: Exit::Paused, message });
            }
        }
        Ok("is back in service")
    }

    async fn reboot(&mut self) -> Result<&'static str, CommandError> {
        let present = self.server.run(BOOT_ID, Input::Nothing)?.stdout;
        let before = match self.progress.lock().await.servers.get(&self.name) {
            Some(Turn::Begun(boot)) => boot.clone(),
            _ => present.clone(),
        };
        self.progress.lock().await.note(&self.name, Turn::Begun(before.clone()))?;
        // The reboot may end the connection before the command has answered.
        let ordered = if before == present { self.guard() } else { Ok((true, String::new())) };
        if let Ok((false, message)) = &ordered
            && message.contains(": baton: ")
        {
            return Err(CommandError { exit: Exit::Paused, message: message.clone() });
        }
        if self.await_return().await? != before {
            return Ok("has rebooted, and is back in service");
        }
        match ordered? {
            (true, said) if said.ends_with(super::NOT_REQUIRED) => Ok("needs no reboot"),
            (_, said) => {
                Err(CommandError::error(format!("{said}\n{} has not rebooted", self.name)))
            }
        }
    }

    /// Waits until the leader knows of no maintenance of the server. Returns the id of its boot.
    async fn await_return(&mut self) -> Result<String, CommandError> {
        let began = Instant::now();
        loop {
            let obstacle = match self.server.ask::<MeshStatus>("status", Input::Nothing) {
                Ok(status) => match status.maintenance.iter().find(|open| open.node == self.name) {
                    Some(open) => open.to_string(),
                    None if status.silent.is_some() => {
                        return Ok(self.server.run(BOOT_ID, Input::Nothing)?.stdout);
                    }
                    None => "the leader does not answer".to_owned(),
                },
                Err(failed) => {
                    if self.server.run("true", Input::Nothing).is_err()
                        && let Ok(server) = Remote::open(self.server.login.clone())
                    {
                        self.server = server;
                    }
                    failed.message
                }
            };
            if began.elapsed() > BACK_WITHIN {
                return Err(CommandError {
                    exit: Exit::Paused,
                    message: format!("{} is not back after its reboot: {obstacle}", self.name),
                });
            }
            tokio::time::sleep(LOOK_EVERY).await;
        }
    }
}

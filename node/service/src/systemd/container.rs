//! Generates the unit for a container. Its main process is the engine's client, attached to the
//! container.
//!
//! The client runs as root, so no variable of a release may reach it. The engine reads the
//! variables from files instead.

use std::path::Path;
use std::time::Duration;

use baton_base::id::GroupName;
use baton_spec::service::ProcessSpec;

use super::environment;
use super::unit_file::{UnitSpec, render_template};
use crate::container::{Container, rescue};
use baton_api::systemctl::quote_argument;
use baton_files::engine::ContainerEngine;
use baton_host::config::UnitConfig;

/// Script that stops and removes the container `$1` with the client `$0`, and keeps its volumes. It
/// fails if the container remains, or if the engine does not respond within `$2` seconds.
///
/// The socket of a dead Docker still accepts requests, and never responds. But stopping or removing
/// a container may legitimately take long. So the script waits for these two requests only as long
/// as the engine responds to others.
///
/// If Docker dies while it starts a container, it believes afterward that the container never ran.
/// The processes would keep their port forever, so the script kills all that remain in the
/// container's control group.
///
/// If podman dies while it creates a container, it does not list the container, but its name stays
/// taken until `rm`. That `rm` is skipped for a name of only hex digits, which the engine would
/// treat as a prefix of another container's id.
const REMOVE_SCRIPT: &str = "name=$1 within=$2; \
    exists() { all=$(timeout $within $0 ps --all --no-trunc --format={{.Names}}={{.ID}}) || exit; \
    for one in $all; do id=${one##*=}; case ,${one%=*}, in *,$name,*) return 0;; esac; done; return 1; }; \
    request() { $0 $* >/dev/null & while timeout $within tail --pid=$! -s 0.02 -f /dev/null; [ $? = 124 ]; \
    do timeout $within $0 ps >/dev/null || exit; done; wait $!; }; \
    exists || { case $name in *[!0-9a-f]*) timeout $within $0 rm --force $name >/dev/null 2>&1;; esac; exit 0; }; \
    request stop $name; \
    for process in $(grep -lsF $id /proc/[0-9]*/cgroup | cut -d/ -f3); do kill -9 $process 2>/dev/null; done; \
    exists || exit 0; request rm --force $name || ! exists";

/// How long a stopping unit waits for the engine. It is short, because systemd restarts a crashed
/// Docker only after this unit has stopped.
const ENGINE_RESPONSE_TIMEOUT: Duration = Duration::from_secs(5);

/// Extra time for the engine, on top of the container's stop timeout.
const ENGINE_GRACE: Duration = Duration::from_secs(60);

/// Directory in which a container finds the credentials.
const CREDENTIALS_DIR: &str = "/run/credentials";

pub fn render(unit: &UnitConfig, spec: &UnitSpec<'_>, container: &Container) -> String {
    let lines = format!(
        "{}ExecStart={}\nExecStop=-{}\nTimeoutSec={}ms\n",
        settings(unit, container),
        command(unit, container, spec.run, spec.variables),
        removal_command(container),
        (spec.run.stop_timeout + ENGINE_GRACE).as_millis(),
    );
    render_template(unit, &spec.title, spec.data_dir, engine_unit(container.config.engine), &lines)
}

/// Adds a [`rescue`] step before each removal of the container in a unit's `text`, unless it has
/// those lines already. Fails if the path of baton's executable is unknown.
pub fn with_rescue(text: &str, group: &GroupName) -> Result<String, String> {
    let command = format!(" shim {} {group}", rescue::COMMAND);
    if text.contains(&command) {
        return Ok(text.to_owned());
    }
    let program = std::env::current_exe().map_err(|error| format!("the path of baton: {error}"))?;
    // During an upgrade, the package replaces the executable while this daemon is still running.
    let program =
        quote_argument(&format!("-:{}", program.to_string_lossy().trim_end_matches(" (deleted)")));
    let removal = exec_line(["/bin/sh", "-c", REMOVE_SCRIPT].map(String::from));
    let lines = text.lines().map(|line| match line.split_once(&removal) {
        Some((key, arguments)) => {
            format!("{}{program}{command}{arguments}\n{line}\n", key.trim_end_matches('-'))
        }
        None => format!("{line}\n"),
    });
    Ok(lines.collect())
}

/// Returns a unit that only watches an adopted container. The first deployment replaces both. Fails
/// if the engine is not installed.
pub fn render_watcher(
    unit: &UnitConfig,
    engine: ContainerEngine,
    name: &str,
    data_dir: &Path,
) -> Result<String, String> {
    let client = engine.executable()?.display().to_string();
    // Without this variable, podman moves the container's monitor out of the unit, where systemd
    // would kill it.
    let lines = format!(
        "UnsetEnvironment=INVOCATION_ID\nExecStartPre={client} start {name}\nExecStart={client} wait {name}\nExecStop=-{client} stop {name}\n"
    );
    Ok(render_template(unit, &format!("container {name}"), data_dir, engine_unit(engine), &lines))
}

/// Whether the text of a unit file runs or watches a container.
pub fn is_container_unit(text: &str) -> bool {
    text.contains("\nUnsetEnvironment=INVOCATION_ID\n")
}

fn engine_unit(engine: ContainerEngine) -> &'static str {
    match engine {
        ContainerEngine::Docker => "docker.service",
        ContainerEngine::Podman => "",
    }
}

/// Returns the lines that every container unit needs. A container survives a killed client, and a
/// power failure leaves a stopped container behind. So the container is removed both before the
/// client starts and after it exits.
pub fn settings(unit: &UnitConfig, container: &Container) -> String {
    let removal_before_start = removal_command_with_timeout(container, ENGINE_GRACE);
    let (removal, (env_file_lines, _)) =
        (removal_command(container), environment::for_engine(unit));
    format!(
        "UnsetEnvironment=INVOCATION_ID\n{env_file_lines}ExecStartPre={removal_before_start}\nExecStopPost=-{removal}\n"
    )
}

/// Returns the command that removes a container when its unit stops.
pub fn removal_command(container: &Container) -> String {
    removal_command_with_timeout(container, ENGINE_RESPONSE_TIMEOUT)
}

fn removal_command_with_timeout(container: &Container, timeout: Duration) -> String {
    let (client, seconds) = (container.client.to_string_lossy(), timeout.as_secs().to_string());
    exec_line(
        ["/bin/sh", "-c", REMOVE_SCRIPT, &client, &container.name, &seconds].map(String::from),
    )
}

/// Returns the value of `ExecStart`.
pub fn command(
    unit: &UnitConfig,
    container: &Container,
    run: &ProcessSpec,
    variables: &Path,
) -> String {
    exec_line(
        [
            client_args(unit, container, run, variables),
            vec![container.image.to_string()],
            run.command.clone(),
        ]
        .concat(),
    )
}

/// Returns the client's command line, including the options for the server's settings and secrets.
pub fn client_args(
    unit: &UnitConfig,
    container: &Container,
    run: &ProcessSpec,
    variables: &Path,
) -> Vec<String> {
    let (config, mut args) = (&unit.environment, container.run_command(run));
    let (_, copies) = environment::for_engine(unit);
    let files = [variables].into_iter().chain(copies.iter().map(AsRef::as_ref));
    args.extend(files.map(|file| format!("--env-file={}", file.display())));
    args.extend(config.credentials.iter().map(|(name, file)| {
        format!(
            "--mount=type=bind,source={},target={CREDENTIALS_DIR}/{name},readonly",
            file.display()
        )
    }));
    args.extend(
        (!config.credentials.is_empty())
            .then(|| format!("--env=CREDENTIALS_DIRECTORY={CREDENTIALS_DIR}")),
    );
    args
}

/// The format of `--env-file` has no quoting.
pub fn render_env_file<'a>(variables: impl Iterator<Item = (&'a str, &'a str)>) -> String {
    variables.map(|(name, value)| format!("{name}={value}\n")).collect()
}

/// Returns a command for a unit file. `:` keeps systemd from replacing variables.
fn exec_line(args: impl IntoIterator<Item = String>) -> String {
    let mut args = args.into_iter();
    let program = format!(":{}", args.next().unwrap_or_default());
    [program].into_iter().chain(args.map(|arg| quote_argument(&arg))).collect::<Vec<_>>().join(" ")
}

#[cfg(test)]
mod tests {
    use std::process::{Command, Stdio};

    use super::*;

    /// Fake client whose engine dies at the request `$DIES_AT`. From then on, each request hangs
    /// until the test is over.
    const CLIENT: &str = "[ $1 = $DIES_AT ] && touch dead
        while [ -e dead ]; do sleep 0.1; done
        echo shop=no-control-group-has-this-id";

    #[test]
    fn the_removal_does_not_wait_for_an_engine_that_has_died() {
        for request in ["ps", "stop", "rm"] {
            let dir = tempfile::tempdir().unwrap();
            std::fs::write(dir.path().join("client"), CLIENT).unwrap();
            let mut removal = Command::new("timeout");
            removal.args([
                "--signal=KILL",
                "30",
                "sh",
                "-c",
                REMOVE_SCRIPT,
                "sh client",
                "shop",
                "0.5",
            ]);
            removal.current_dir(&dir).env("DIES_AT", request).stderr(Stdio::null());
            assert_eq!(removal.status().unwrap().code(), Some(124), "{request}");
        }
    }
}

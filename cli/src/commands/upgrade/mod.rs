//! `baton upgrade`: installs a baton package on all servers, one at a time.
//!
//! This module orders the servers and logs in to them. On each server, the new binary then runs
//! `baton upgrade --here`.

mod local;

use std::collections::BTreeSet;
use std::future::ready;
use std::path::{Path, PathBuf};

use baton_api::context::user_name;
use baton_api::exit::{CommandError, CommandResult, Exit};
use baton_api::fix::Fix;
use baton_api::shell::suggest;
use baton_api::view::{LevelView, MeshStatus};
use baton_base::level::Level;
use baton_files::paths::DATA_DIR;
use baton_operations::workflow::turns::TurnPlan;
use serde::de::DeserializeOwned;
use serde_json::json;

use crate::options::global::GlobalOptions;
use crate::package::{Package, PackageSet, ServerPlatform};
use crate::provision::reloads;
use crate::ssh::{self, SshSession, parse_destination};
use crate::terminal::output::{eprint_line, print_done};
use crate::workflow::{self, StoppedWorkflow};

/// Script that runs the binary of an unpacked package on a server. A binary that does not work
/// there fails before anything has changed.
const UPGRADE_SCRIPT: &str = r#""$program" --version >/dev/null
"$program" upgrade --here "$file""#;

/// Install a package of baton on all servers, one after the other. The services keep running.
///
/// Each server needs a permit, so that the voters keep their majority and no rollout moves meanwhile. The leader goes last. A
/// server whose new daemon does not come back gets its old package again, and the upgrade stops. You can repeat the command: it
/// skips the servers that have this binary.
///
/// The other servers are reached over ssh, with your own keys, by their names in the mesh.
///
///   baton upgrade ./baton-0.8.0-linux-x86_64.tar.gz
///
/// You can go back until the features of the new version are turned on (see baton level), with the file that each server keeps. Without dpkg, its name is
/// previous-baton:
///
///   baton upgrade /var/lib/baton/previous.deb
#[derive(Debug, clap::Args)]
pub struct Arguments {
    /// New baton: a .deb, an .rpm, a .tar.gz, a directory with them, or the binary. Of several, each server gets the one for its system
    /// and CPU.
    #[arg(required = true)]
    package: Vec<PathBuf>,
    /// Upgrade only this server.
    #[arg(long, conflicts_with_all = ["only", "login"])]
    here: bool,
    /// Upgrade only these servers, for example to try the new version.
    #[arg(long = "server", value_name = "SERVER", value_delimiter = ',')]
    only: Vec<String>,
    /// Login for a server that ssh cannot reach by its name: web2=admin@10.0.0.2
    #[arg(long, value_name = "SERVER=[USER@]HOST", value_delimiter = ',', value_parser = parse_login)]
    login: Vec<(String, String)>,
}

fn parse_login(text: &str) -> Result<(String, String), String> {
    let (server, host) = text.split_once('=').ok_or("write SERVER=HOST or SERVER=USER@HOST")?;
    Ok((server.to_owned(), parse_destination(host)?))
}

pub async fn run(globals: &GlobalOptions, arguments: Arguments) -> CommandResult {
    let package_set = PackageSet::load(&arguments.package)?;
    if arguments.here && globals.laptop.is_some() {
        return Err(CommandError::refused(format!(
            "from a laptop, name the server: {}",
            suggest(Fix::upgrade().option("--server", "SERVER"))
        )));
    }
    let globals = &globals.connect()?;
    let status = fetch_status(globals).await?;
    check_upgradable(&status)?;
    check_idle(&status)?;
    if arguments.here {
        let platform = ServerPlatform::detect_local()?;
        let package = package_set.choose("this server", &platform)?;
        check_level(globals, &status, package, None)?;
        return local::run(globals, &platform, package).await;
    }
    let plan = upgrade_plan(globals, &status, &arguments.only).await?;
    let servers = connect_all(globals, &status, plan.order.clone(), &arguments)?;
    let mut packages: Vec<&Package> = Vec::new();
    for (name, remote) in &servers {
        let package = package_set.choose(
            name,
            &remote
                .as_ref()
                .map_or_else(ServerPlatform::detect_local, ServerPlatform::detect_remote)?,
        )?;
        // Check each distinct package only once.
        if !packages.iter().any(|it| std::ptr::eq(*it, package)) {
            check_level(globals, &status, package, remote.as_ref())?;
        }
        packages.push(package);
    }
    let (count, version) = (servers.len(), packages.first().map_or("", |it| &it.version));
    let upgrade = async |name: String| {
        let mut targets = (1..).zip(servers.iter().zip(&packages));
        let target = targets.find(|(_, ((server, _), _))| *server == name);
        let Some((number, ((_, remote), package))) = target else { return Ok(()) };
        eprint_line(&format!("{name} ({number} of {count})"));
        upgrade_server(globals, remote.as_ref(), package).map_err(|failed| CommandError {
            message: format!("{name}: {}", failed.message),
            ..failed
        })
    };
    // Each server takes a permit, and returns it only when its new daemon runs.
    workflow::execute(|progress| ready(Ok(plan.next_step(&progress, &BTreeSet::new()))), upgrade)
        .await
        .map_err(|StoppedWorkflow { error, .. }| CommandError {
            message: format!(
                "{}\nThe upgrade has stopped. To go on, repeat this command",
                error.message
            ),
            ..error
        })?;
    let level = fetch_status(globals).await?.level;
    let next_raise_hint =
        level.as_ref().and_then(LevelView::describe_next_raise).map(|it| format!("\n{it}"));
    let message = format!(
        "done: {count} of {} servers run baton {version}{}",
        status.members,
        next_raise_hint.unwrap_or_default()
    );
    print_done(
        globals.output,
        json!({"version": version, "servers": plan.order, "level": level}),
        &message,
    );
    Ok(Exit::Done)
}

async fn fetch_status(globals: &GlobalOptions) -> Result<MeshStatus, CommandError> {
    match &globals.server {
        Some(server) => run_json(server, "status"),
        None => globals.client().status().await,
    }
}

/// Runs a command that every released baton has. The server may be too old for `baton api-stdio`.
fn run_json<T: DeserializeOwned>(server: &SshSession, command: &str) -> Result<T, CommandError> {
    let output = server.run(&format!("exec baton {command} -o json"), ssh::Input::Empty)?;
    if !output.succeeded {
        return Err(output.to_error(&server.host));
    }
    serde_json::from_slice(output.stdout.as_bytes())
        .map_err(|error| CommandError::unreadable_answer(format!("{}: {error}", server.host)))
}

fn mesh_level(status: &MeshStatus) -> Level {
    status.level.as_ref().map(|level| Level(level.mesh)).unwrap_or_default()
}

/// Rejects a mesh whose rules this binary does not have. An older baton leaves each server's upgrade
/// to the new binary, so this also stops the upgrades that it runs.
fn check_upgradable(status: &MeshStatus) -> Result<(), CommandError> {
    let (level, previous) = (mesh_level(status), Level::PREVIOUS);
    if level >= previous || status.node.is_none() {
        return Ok(());
    }
    let advice = match status.level.as_ref().is_some_and(|it| it.highest >= previous.0) {
        true => format!("Raise it first: {}", suggest(Fix::raise_level())),
        false => format!(
            "On each server, install the package by hand, and run: {}",
            suggest(Fix::migrate())
        ),
    };
    Err(CommandError::refused(format!(
        "nothing was installed: the mesh is at level {level}, and this upgrade needs level {previous}. {advice}"
    )))
}

/// Rejects a package that is too old for the level (feature version) of the mesh, which would
/// reject its daemon.
fn check_level(
    globals: &GlobalOptions,
    status: &MeshStatus,
    package: &Package,
    server: Option<&SshSession>,
) -> Result<(), CommandError> {
    let mesh_level = mesh_level(status);
    // Avoid the temporary directory, which may be mounted `noexec`.
    let parent = if server.is_some() { Path::new("/var/lib") } else { &globals.data_dir };
    // A binary without this command is older than any mesh that can be upgraded.
    let query = r#""$program" --version >/dev/null; "$program" level highest || echo 0"#;
    let script = package.kind.unpack_script(&ssh::shell_quote(&parent.to_string_lossy()), query);
    // Run the binary on the server, because this machine may have another OS or CPU than the
    // package needs.
    let input = ssh::Input::File(package.open()?);
    let output = match server {
        Some(server) => server.run(&script, input)?,
        None => ssh::run_local(&script, input)?,
    };
    // If the binary does not run at all, the upgrade of the first server reports that with a better
    // error.
    match output.stdout.trim().parse::<Level>() {
        Ok(highest) if highest < mesh_level => Err(CommandError::refused(format!(
            "this package is too old: it understands level {highest}, and the mesh has risen to level {mesh_level}. Nothing was changed"
        ))),
        _ => Ok(()),
    }
}

/// Checks that the mesh has a leader, and that no rollout is under way.
fn check_idle(status: &MeshStatus) -> Result<(), CommandError> {
    if status.leader.is_none() {
        let message = format!(
            "there is no leader, so no server can get a permit: {}",
            suggest(Fix::doctor())
        );
        return Err(CommandError { message, exit: Exit::NoQuorum });
    }
    let mut groups = status.groups.iter();
    let Some(group) = groups.find(|group| group.rollout.is_some_and(|it| !it.is_finished())) else {
        return Ok(());
    };
    let name = &group.name;
    let message = format!(
        "a rollout of {name} is under way. Wait for its end: {}",
        suggest(Fix::wait_for_rollout(name))
    );
    Err(CommandError { message, exit: Exit::Conflict })
}

async fn upgrade_plan(
    globals: &GlobalOptions,
    status: &MeshStatus,
    selected_servers: &[String],
) -> Result<TurnPlan, CommandError> {
    let mut nodes = match &globals.server {
        Some(server) => run_json(server, "server list")?,
        None => globals.client().nodes().await?,
    };
    if let Some(name) =
        selected_servers.iter().find(|name| nodes.iter().all(|node| node.name != **name))
    {
        return Err(CommandError::refused(format!(
            "there is no server {name}; to list them: {}",
            suggest(Fix::list_servers())
        )));
    }
    nodes.retain(|node| selected_servers.is_empty() || selected_servers.contains(&node.name));
    Ok(reloads::daemon_plan(status, nodes))
}

/// A server's name and its ssh connection, which is `None` for the local server.
type UpgradeTarget = (String, Option<SshSession>);

/// Logs in to all other servers first, so that an upgrade that cannot finish does not start.
fn connect_all(
    globals: &GlobalOptions,
    status: &MeshStatus,
    names: Vec<String>,
    arguments: &Arguments,
) -> Result<Vec<UpgradeTarget>, CommandError> {
    let connect = |name: String| {
        let explicit_login = arguments
            .login
            .iter()
            .find(|(server, _)| *server == name)
            .map(|(_, host)| host.as_str());
        let remote = match &globals.laptop {
            _ if Some(&name) == status.node.as_ref() => globals.server.clone().map(Ok),
            Some(laptop) => Some(SshSession::open(
                explicit_login.map_or_else(|| laptop.login_for(&name), Into::into),
            )),
            None => Some(SshSession::connect_unattended(explicit_login.unwrap_or(&name))),
        };
        let remote = remote.transpose().map_err(|failed| CommandError {
            message: format!(
                "{}\nNothing was changed. For another login: --login {name}=USER@HOST. Without ssh, run on each server: baton \
                 upgrade --here FILE",
                failed.message
            ),
            ..failed
        })?;
        remote.as_ref().map(|it| it.sudo_password()).transpose()?;
        Ok((name, remote))
    };
    names.into_iter().map(connect).collect()
}

/// Upgrades `remote`, or the local server if it is `None`.
fn upgrade_server(
    globals: &GlobalOptions,
    remote: Option<&SshSession>,
    package: &Package,
) -> Result<(), CommandError> {
    let (input, script) = (package.open()?, package.kind.unpack_script(DATA_DIR, UPGRADE_SCRIPT));
    // Pass on the admin's name for the audit log. From a laptop, the ssh login already provides it.
    let script = match globals.laptop {
        Some(_) => script,
        None => format!("export SUDO_USER={}\n{script}", ssh::shell_quote(&user_name())),
    };
    let status = match remote {
        Some(remote) => remote.run_streaming(&script, input)?,
        None => ssh::run_local_streaming(&script, input)?,
    };
    let message = match status.code() {
        Some(0) => return Ok(()),
        None | Some(ssh::CONNECTION_FAILED_CODE) => {
            format!(
                "the connection was lost, and the server may go on by itself: {}",
                suggest(Fix::status())
            )
        }
        Some(_) => "the upgrade has failed, for the reason above".to_owned(),
    };
    Err(CommandError { message, exit: Exit::from_status(status) })
}

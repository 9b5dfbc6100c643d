//! Deploys from a laptop: chooses the server, uploads the files, and forwards Ctrl-C to the build
//! job on the server.

use std::os::unix::process::ExitStatusExt as _;

use baton_api::exit::{CommandError, CommandResult, Exit};
use baton_api::view::MeshStatus;
use baton_base::id::{ChunkHash, GroupName, ServiceName, Version};
use baton_deploy::input::Input;
use baton_mesh::trust::credential::{Rights, Scope};
use baton_source::monorepo::may_build;
use futures::TryFutureExt as _;
use rustix::process::Signal;

use super::upload;
use crate::laptop::relay::RelayedCommand;
use crate::laptop::{Laptop, site_check};
use crate::options::global::GlobalOptions;
use crate::options::group::GroupOption;
use crate::provision::root;
use crate::ssh::{SshSession, block_on};
use crate::terminal::output::eprint_line;
use crate::views::{commits, lost_commit};

/// A `baton deploy` or `baton plan` that a laptop relays to a server.
pub struct RelayedDeployment<'a> {
    pub input: &'a Input,
    pub group: GroupOption,
    pub service: Option<ServiceName>,
    pub version: Option<&'a Version>,
    /// Whether this really deploys, so that a `[build]` would run. `false` for a plan.
    pub is_deployment: bool,
}

/// Uploads the deployment's files, if it has any, and runs the user's command on a server.
pub async fn run(
    globals: &GlobalOptions,
    laptop: &Laptop,
    deployment: RelayedDeployment<'_>,
) -> CommandResult {
    let RelayedDeployment { input, group, service, version, is_deployment: is_real } = deployment;
    let started_at = std::time::Instant::now();
    let Input::Files(files) = input else {
        let server = laptop.connect()?;
        let exit = RelayedCommand::from_command_line()?.run(&server).await?;
        if is_real && exit == Exit::Done {
            check_public_site(globals, &server, &group, service.as_ref()).await;
        }
        return Ok(exit);
    };
    if let Some(url) = files.url() {
        return RelayedCommand::for_download(url)?.run(&laptop.connect()?).await;
    }
    let takes_plain = laptop.may_take_plain_release(&group, service.as_ref());
    let architecture = laptop.server_architecture(&group, service.as_ref());
    let source =
        files.for_upload(&globals.client_context(), version, takes_plain, architecture).await?;
    let (mut server, will_build) = (laptop.connect()?, is_real && may_build(&source));
    let checkout = input.directory().filter(|_| source.origin.is_some());
    let status = match will_build || checkout.is_some() {
        true => Some(server.client().status().await?),
        false => None,
    };
    // The relayed command reports a problem with the group itself.
    if let Some(status) = status
        && let Ok(group) = group.clone().select_for(&status.groups, service.as_ref())
    {
        if let Some(checkout) = checkout
            && let Ok(past_rollouts) = server.client().past_rollouts(&group).await
        {
            commits::print_deployment(&globals.client_context(), checkout, &past_rollouts);
            let finding = lost_commit::find(checkout, &past_rollouts).zip(status.group(&group));
            let problem =
                finding.and_then(|(problem, view)| lost_commit::unless_intended(problem, view));
            baton_api::problem::stop(&problem)?;
        }
        if will_build {
            server = connect_to_builder(globals, laptop, &status, &group)
                .filter(|builder| !builder.is_daemon_stopped)
                .unwrap_or(server);
        }
    }
    let other_servers = laptop.other_publishers(globals, &server);
    let mut relay = upload(globals, &mut server, other_servers, source)?;
    (relay.service, relay.upload_time) = (service.clone(), Some(started_at.elapsed()));
    let upload_to_build = relay.upload.filter(|_| will_build);
    let status = relay.status(&server).await?;
    // The server cannot tell an interrupted `ssh` from a lost connection, so the build must be
    // canceled explicitly.
    if let Some(upload) = upload_to_build.filter(|_| {
        status
            .signal()
            .is_some_and(|signal| [Signal::INT, Signal::TERM].map(Signal::as_raw).contains(&signal))
    }) {
        cancel_build(globals, &server, upload).await;
    }
    if is_real && status.success() {
        check_public_site(globals, &server, &group, service.as_ref()).await;
    }
    Ok(Exit::from_status(status))
}

/// Warns if the site is not reachable from this machine. The deployment counts as successful
/// anyway.
async fn check_public_site(
    globals: &GlobalOptions,
    server: &SshSession,
    group: &GroupOption,
    service: Option<&ServiceName>,
) {
    let Ok(status) = server.client().status().await else { return };
    let Ok(group) = group.clone().select_for(&status.groups, service) else { return };
    let Some(url) = site_check::group_public_url(&status, &group) else { return };
    let (step, check) =
        (format!("checking {url} from outside"), site_check::check(group.as_str(), &url));
    match globals.client_context().await_step(&step, check).await {
        site_check::SiteCheckResult::Reachable => {}
        site_check::SiteCheckResult::Broken(problem) => eprint_line(&format!(
            "warning: {}",
            problem.lines(baton_api::shell::context()).join("\n")
        )),
        site_check::SiteCheckResult::Unknown(hint) => eprint_line(&hint),
    }
}

/// Cancels the build job of an upload. Reconnects if necessary, because the signal may have killed
/// the shared ssh connection too.
async fn cancel_build(globals: &GlobalOptions, server: &SshSession, upload: ChunkHash) {
    let cancel = || async {
        root::cancel_build(&globals.on(&SshSession::open(server.login.clone())?), upload).await
    };
    if let Err(failed) = cancel().or_else(|_| cancel()).await {
        eprint_line(&format!("warning: the deployment may go on: {}", failed.message));
    }
}

fn can_sign_releases(globals: &GlobalOptions, server: &SshSession) -> bool {
    let key = block_on(root::own_key(&globals.on(server)));
    key.is_ok_and(|key| key.is_some_and(|(_, rights)| rights != Rights::for_commands(Scope::All)))
}

impl Laptop {
    /// Returns whether a group has a plain release, or none yet. The server makes the whole check.
    pub async fn may_take_plain_release(
        &self,
        group: &GroupOption,
        service: Option<&ServiceName>,
    ) -> Result<bool, CommandError> {
        let status = self.connect()?.client().status().await?;
        let view = status.group(&group.clone().select_for(&status.groups, service)?);
        Ok(view.is_some_and(|view| view.is_plain || view.version.is_none()))
    }

    /// Returns the CPU architecture that all servers of a group have.
    pub async fn server_architecture(
        &self,
        group: &GroupOption,
        service: Option<&ServiceName>,
    ) -> Result<Option<String>, CommandError> {
        let client = self.connect()?.client();
        let group = group.clone().resolve_for(&client, service).await?;
        baton_deploy::plan::server_architecture(&client, &group).await
    }

    /// Returns the servers besides `server` that can make a release. It connects to each only when
    /// the iterator reaches it.
    pub fn other_publishers<'a>(
        &'a self,
        globals: &'a GlobalOptions,
        server: &SshSession,
    ) -> impl Iterator<Item = SshSession> + use<'a> {
        let host = server.host.clone();
        let logins = self.entry_logins().iter().filter(move |login| login.host != host);
        let servers = logins.filter_map(|login| SshSession::open(login.clone()).ok());
        servers.filter(|server| !server.is_daemon_stopped && can_sign_releases(globals, server))
    }
}

/// Connects to another server that builds for the group and can sign releases. Returns `None` if
/// there is no such server with a working login. The sources then travel through the mesh.
fn connect_to_builder(
    globals: &GlobalOptions,
    laptop: &Laptop,
    status: &MeshStatus,
    group: &GroupName,
) -> Option<SshSession> {
    let (settings, current_server) = (&status.group(group)?.settings, status.node.as_ref()?);
    if let Some(builder) = &settings.builder {
        return (builder != current_server)
            .then(|| SshSession::open(laptop.login_for(builder)).ok())
            .flatten();
    }
    if laptop.is_explicit || settings.servers.contains(current_server) {
        return None;
    }
    let logins = settings.servers.iter().map(|name| laptop.login_for(name));
    logins
        .filter(|login| laptop.hosts().contains(&login.host.as_str()))
        .find_map(|login| SshSession::open(login).ok().filter(|it| can_sign_releases(globals, it)))
}

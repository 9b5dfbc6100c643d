//! Deployment from a laptop: chooses the server, uploads the files, and passes Ctrl-C on to the job there.

use std::os::unix::process::ExitStatusExt as _;

use baton_api::exit::{CommandResult, Exit};
use baton_api::view::{MeshStatus, PastRolloutView};
use baton_base::id::{ChunkHash, GroupName, ServiceName, Version};
use baton_deploy::input::Input;
use baton_mesh::trust::credential::{Rights, Scope};
use baton_source::monorepo::may_build;
use rustix::process::Signal;
use serde_json::{Value, json};

use super::relay::{self, Relay};
use super::transfer::upload;
use super::{Laptop, outside};
use crate::options::group::GroupOption;
use crate::options::shared::Shared;
use crate::ssh::mesh::Step;
use crate::ssh::{self, Remote};
use crate::terminal::output::tell_line;
use crate::views::lost_commit;

/// Deployment or plan that a laptop passes on.
pub struct Deployment<'a> {
    pub input: &'a Input,
    pub group: GroupOption,
    pub service: Option<ServiceName>,
    pub version: Option<&'a Version>,
    /// Whether a `[build]` would run.
    pub is_real: bool,
}

/// Runs the typed deployment on a server, after the upload of its files if it names any.
pub async fn run(shared: &Shared, laptop: &Laptop, deployment: Deployment<'_>) -> CommandResult {
    let Deployment { input, group, service, version, is_real } = deployment;
    let Input::Files(files) = input else {
        let server = laptop.enter()?;
        let exit = Relay::typed()?.run(&server).await?;
        if is_real && exit == Exit::Done {
            ask_from_outside(&server, &group, service.as_ref()).await;
        }
        return Ok(exit);
    };
    let source = files.for_upload(&shared.context(), version).await?;
    let (mut server, builds) = (laptop.enter()?, is_real && may_build(&source));
    let checkout = input.directory().filter(|_| source.origin.is_some());
    // The command itself says what is wrong with the daemon or with the group.
    if (builds || checkout.is_some())
        && let Ok(status) = server.ask::<MeshStatus>("status", ssh::Input::Nothing)
        && let Ok(group) = group.clone().among_for(&status.groups, service.as_ref())
    {
        if let Some(checkout) = checkout
            && let Ok(past) = server.ask::<Vec<PastRolloutView>>(
                &format!("rollout list -g {group}"),
                ssh::Input::Nothing,
            )
        {
            lost_commit::warn(checkout, &past);
        }
        if builds {
            server = builder_of(laptop, &status, &group)
                .filter(|builder| !builder.is_stopped)
                .unwrap_or(server);
        }
    }
    let mut relay = upload(shared, &server, source)?;
    relay.service.clone_from(&service);
    let built = relay.upload.filter(|_| builds);
    let status = relay.status(&server).await?;
    // To the server, the end of `ssh` looks like a lost connection.
    if let Some(upload) = built.filter(|_| {
        status
            .signal()
            .is_some_and(|signal| [Signal::INT, Signal::TERM].map(Signal::as_raw).contains(&signal))
    }) {
        cancel(&server, upload);
    }
    if is_real && status.success() {
        ask_from_outside(&server, &group, service.as_ref()).await;
    }
    Ok(Exit::from_status(status))
}

/// Warns if users do not get the site. The deployment is done all the same.
async fn ask_from_outside(server: &Remote, group: &GroupOption, service: Option<&ServiceName>) {
    let Ok(status) = server.ask::<MeshStatus>("status", ssh::Input::Nothing) else { return };
    let Ok(group) = group.clone().among_for(&status.groups, service) else { return };
    let Some(page) = outside::address_in(&status, &group) else { return };
    match outside::ask(group.as_str(), &page).await {
        outside::Outcome::Answered => {}
        outside::Outcome::Broken(finding) => {
            tell_line(&format!("warning: {}", finding.lines(relay::reader()).join("\n")))
        }
        outside::Outcome::Unknown(remark) => tell_line(&remark),
    }
}

/// Ends the job for an upload. The signal may have ended the shared connection, too.
fn cancel(server: &Remote, upload: ChunkHash) {
    let step = json!(Step::CancelBuild(upload)).to_string();
    let take = |server: &Remote| match server.ask::<()>("setup-step", ssh::Input::Text(&step)) {
        // An older baton knows no such step, and its build ends with the connection.
        Err(failed) if failed.exit != Exit::Refused => Err(failed),
        _ => Ok(()),
    };
    if let Err(failed) = take(server).or_else(|_| take(&Remote::open(server.login.clone())?)) {
        tell_line(&format!("warning: the deployment may go on: {}", failed.message));
    }
}

/// Logs in to another server that builds for a group, and can sign. Without such a login, the sources travel through the mesh.
fn builder_of(laptop: &Laptop, status: &MeshStatus, group: &GroupName) -> Option<Remote> {
    let (settings, here) = (&status.group(group)?.settings, status.node.as_ref()?);
    if let Some(builder) = &settings.builder {
        return (builder != here).then(|| Remote::open(laptop.login_of(builder)).ok()).flatten();
    }
    if laptop.is_named || settings.servers.contains(here) {
        return None;
    }
    let may_release = |server: &Remote| {
        let key = server.ask::<Option<(Value, Rights)>>(
            "setup-step",
            ssh::Input::Text(&json!(Step::OwnKey).to_string()),
        );
        key.is_ok_and(|key| {
            key.is_some_and(|(_, rights)| rights != Rights::for_commands(Scope::All))
        })
    };
    let logins = settings.servers.iter().map(|name| laptop.login_of(name));
    logins
        .filter(|login| laptop.project.hosts().contains(&login.host.as_str()))
        .find_map(|login| Remote::open(login).ok().filter(may_release))
}

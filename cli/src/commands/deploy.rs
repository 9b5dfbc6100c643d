//! `baton deploy` rolls out a release, and `baton plan` shows what that rollout would do. Both take
//! the same arguments.

use std::time::Duration;

use crate::scrub;
use baton_api::exit::{CommandError, CommandResult, Exit};
use baton_api::problem::{self, Problem, ProblemKind};
use baton_base::id::{ChunkHash, GroupName, ServiceName, Version};
use baton_deploy::input::Input;
use baton_deploy::{DeployOptions, going_back, job, plan};
use baton_rollout::rollout::state::RolloutDirection;
use baton_service::adopted::changes;
use baton_source::asset::AssetOptions;
use baton_source::definition::{current_project_has_build, service_of};
use baton_source::download::FileUrl;
use baton_source::git::Repository;
use baton_source::image::ImageOptions;

use crate::laptop::project_service;
use crate::laptop::site_check;
use crate::options::global::GlobalOptions;
use crate::options::group::GroupOption;
use crate::options::root_calls::root_calls;
use crate::options::source::{AssetArguments, ImageArguments};
use crate::options::value::{parse_canary, parse_duration};
use crate::provision::settings::fetch_group;
use crate::terminal::output::{eprint_line, show};
use crate::terminal::signals::{Signals, before_hangup};
use crate::transfer::deployment::{Destination, ServerInput};
use crate::views::rollout::follow;
use crate::views::{commits, lost_commit, phases};
use baton_api::request::Accepted;
use baton_api::view::{MeshStatus, RolloutPlan};
use rustix::process::Signal;

/// Roll out a project, a directory, a file, an image or a seeded version, and wait for the end.
///
/// Without arguments, deploys the project in the current directory, after the [build] of its baton.toml if it has one. Only new parts are
/// uploaded, and the build runs on a server. Ctrl-C ends a build. After a lost connection it goes on, and the same command finds it.
///
/// On a CI runner without ssh, name a server with --remote. The variable BATON_KEY then holds a key that
/// `baton key new` has made, and the server has `remote_listen` in its configuration.
///
/// Examples:
///
///   baton deploy
///
///   baton deploy ./build -g web --version v42
///
///   baton deploy --canary 5
///
///   baton deploy model.safetensors -g models --version v2
///
///   baton deploy https://models.example.org/model.safetensors -g models --sha256 HEX
///
///   baton deploy --image shop:v42 -g web
///
///   baton deploy github:acme/shop@v42 -g web
///
///   baton deploy github:acme/shop@v42 --asset shop.tar.gz -g web
///
///   baton --remote web1.example.org deploy
///
///   baton deploy . --build -g web
///
/// A project can name a command or a Dockerfile that builds the release first: see [build] in `baton config example baton.toml`.
#[derive(Debug, clap::Args)]
pub struct Arguments {
    /// Directory, file, URL of a file, version that was seeded before, or repository: github:OWNER/REPOSITORY@TAG, or git+URL#BRANCH [default: the project in the current directory].
    what: Option<String>,
    #[command(flatten)]
    group: GroupOption,
    /// Service of the release that is made from the directory, instead of the one in baton.toml.
    #[arg(long)]
    service: Option<ServiceName>,
    /// Version of the release that is made from the directory.
    #[arg(long, value_parser = Version::parse_lenient)]
    version: Option<Version>,
    /// Run the [build] of the directory's baton.toml first, in a copy with the files that git tracks or would add.
    #[arg(long, conflicts_with_all = ["image", "asset"])]
    build: bool,
    /// Like --build, but as on a new server: use no cache, and fetch the runtimes, the dependencies and the base images again.
    #[arg(long, conflicts_with_all = ["image", "asset"])]
    clean_build: bool,
    /// Give this release only so many percent of the users, until `baton rollout promote` or `baton rollback`. It replaces the group's stages this once.
    #[arg(long, value_name = "PERCENT", value_parser = parse_canary)]
    canary: Option<u8>,
    /// Deploy also in a freeze window. The audit log records this. Not with --remote.
    #[arg(long)]
    ignore_freeze: bool,
    /// Do not judge this release by its failed requests, for example because it is a maintenance page.
    #[arg(long)]
    no_error_guard: bool,
    /// Go on without dead servers, and restart the last serving one although all requests fail meanwhile. It holds for this deployment only, also if that is under way. Not with --remote.
    #[arg(long)]
    allow_downtime: bool,
    /// If another rollout is under way, wait for its end instead of ending with exit code 5. Waiting deployments keep their order. --timeout limits this wait, and then the rollout.
    #[arg(long)]
    queue: bool,
    /// Exit without waiting for the end of the rollout.
    #[arg(long)]
    no_wait: bool,
    /// How long to wait. The rollout continues after this time.
    #[arg(long, default_value = "1h", value_parser = parse_duration)]
    timeout: Duration,
    #[command(flatten)]
    asset: AssetArguments,
    #[command(flatten)]
    image: ImageArguments,
}

impl Arguments {
    fn source(&self) -> &str {
        self.what.as_deref().unwrap_or(".")
    }

    fn input(&self) -> Result<Input, CommandError> {
        let (asset, image): (AssetOptions, ImageOptions) =
            (self.asset.clone().into(), self.image.clone().into());
        let is_project = self.what.is_none() && image.image.is_none() && asset.asset.is_none();
        let needs_build =
            (is_project && current_project_has_build()?) || self.build || self.clean_build;
        let mut input = Input::parse(self.source(), asset, image, needs_build)?;
        if let Input::Files(files) = &mut input {
            files.is_named = !is_project;
        }
        Ok(input)
    }

    /// Returns the service name that selects the default group. For files, it comes from their own
    /// directory and not from the current project.
    fn service_for(&self, input: &Input) -> Option<ServiceName> {
        self.service.clone().or_else(|| match input {
            Input::Files(_) => service_of(input.directory()?),
            Input::Release(_) | Input::Upload(_) => project_service(),
        })
    }

    /// `status` spares a laptop the call for the groups.
    async fn request(
        &self,
        globals: &GlobalOptions,
        input: &Input,
        status: Option<&MeshStatus>,
    ) -> Result<DeployOptions, CommandError> {
        let Self { ignore_freeze, allow_downtime, no_error_guard, .. } = *self;
        globals.reject_with_remote(&[
            ("--ignore-freeze", ignore_freeze),
            ("--allow-downtime", allow_downtime),
        ])?;
        let (context, group, service) =
            (globals.client_context(), self.group.clone(), self.service_for(input));
        let group = match status {
            Some(status) => group.select_for(&status.groups, service.as_ref())?,
            None => {
                baton_deploy::await_group(&context, group.group.as_ref()).await;
                group.resolve_for(&context.client, service.as_ref()).await?
            }
        };
        Ok(DeployOptions {
            input_name: match FileUrl::parse(self.source()) {
                Some(url) => url?.to_string(),
                None => Repository::without_credentials(self.source()),
            },
            group,
            service: self.service.clone(),
            version: self.version.clone(),
            direction: if ignore_freeze {
                RolloutDirection::Urgent
            } else {
                RolloutDirection::Forward
            },
            is_clean: self.clean_build,
            no_error_guard,
            allow_downtime,
            canary: self.canary,
            queue_timeout: self.queue.then_some(self.timeout),
            expected_last_rollout: None,
        })
    }
}

/// A deployment that is ready to be planned or started.
struct Deployment {
    globals: GlobalOptions,
    input: Input,
    request: DeployOptions,
    /// Only a laptop has fetched this.
    status: Option<MeshStatus>,
}

impl Deployment {
    async fn new(globals: &GlobalOptions, arguments: &Arguments) -> Result<Self, CommandError> {
        let (input, globals) = (arguments.input()?, globals.connect()?);
        let status = match &globals.server {
            Some(server) => Some(server.client().status().await?),
            None => None,
        };
        let request = arguments.request(&globals, &input, status.as_ref()).await?;
        Ok(Self { globals, input, request, status })
    }

    /// On a laptop, brings the input to a server, on which the deployment then goes on.
    async fn send(&mut self, builds: bool) -> Result<Option<ServerInput>, CommandError> {
        let Some((laptop, status)) = self.globals.laptop.as_ref().zip(self.status.as_ref()) else {
            return Ok(None);
        };
        let (group, version) = (Ok(self.request.group.clone()), self.request.version.as_ref());
        let destination = Destination { status, group, version, builds };
        let (globals, input) = laptop.send(&self.globals, &self.input, destination).await?;
        self.globals = globals;
        Ok(Some(input))
    }

    /// Makes the release, and starts its rollout.
    async fn start(&mut self) -> Result<Accepted, CommandError> {
        let Some(input) = self.send(true).await? else {
            before_hangup(job::detach)?;
            return baton_deploy::deploy(
                &self.globals.client_context(),
                &self.input,
                &self.request,
            )
            .await;
        };
        let upload = if let ServerInput::Upload(upload) = input { Some(upload) } else { None };
        let mut signals = Signals::catch()?;
        let signal = tokio::select! {
            biased;
            signal = signals.next() => signal,
            accepted = start_deployment(&self.globals, input, self.request.clone()) => return accepted,
        };
        // The server cannot tell Ctrl-C from a lost connection, after which a build goes on.
        if let Some(upload) = upload.filter(|_| signal != Signal::HUP) {
            let cancel = |globals| async move { cancel_build(&globals, upload).await };
            if let Err(failed) = self.globals.after_interruption(cancel).await {
                eprint_line(&format!("warning: the deployment may go on: {}", failed.message));
            }
        }
        Err(job::canceled_error())
    }
}

pub async fn run(globals: &GlobalOptions, arguments: Arguments) -> CommandResult {
    phases::start();
    let mut deployment = Deployment::new(globals, &arguments).await?;
    let Deployment { globals, input, request, .. } = &deployment;
    let (group, Arguments { no_wait, timeout, .. }) = (&request.group.clone(), arguments);
    let follow = async |globals: &GlobalOptions, rollout| {
        let context = globals.client_context();
        globals.until_lost(follow(&context, globals.output, group, rollout, no_wait, timeout)).await
    };
    let rollout_back = async {
        let Input::Release(version) = input else { return Ok(None) };
        going_back::rollout_back_to(&globals.client_context(), group, version).await
    };
    let (rollout_back, lost_work, earlier_version) = tokio::join!(
        rollout_back,
        compare_checkout(globals, input, group),
        plain_version(globals, group)
    );
    if let Some(rollout) = rollout_back? {
        // Here a rollback is the requested result, not a failure.
        let exit = follow(globals, rollout).await?;
        return Ok(if exit == Exit::RolledBack { Exit::Done } else { exit });
    }
    problem::stop(&lost_work)?;
    let (earlier_version, rollout) = (earlier_version?, deployment.start().await?);
    let globals = &deployment.globals;
    let exit = follow(globals, rollout).await?;
    if exit != Exit::Done || no_wait {
        return Ok(exit);
    }
    // A rollout of the release in service touches no server, whatever has become of its files.
    if earlier_version.is_some() && plain_version(globals, group).await? == earlier_version {
        scrub::restore_edited_files(globals, group, timeout).await?;
    }
    if globals.laptop.is_some() {
        site_check::check_deployed(&globals.client_context(), group).await?;
    }
    Ok(exit)
}

root_calls! {
    /// Makes a release with the server's key, and starts its rollout.
    fn start_deployment(globals, input: ServerInput, request: DeployOptions) -> Accepted {
        deploy_until_disconnected(globals, input.try_into()?, request).await
    }

    fn plan_deployment(globals, input: ServerInput, request: DeployOptions) -> (RolloutPlan, Vec<String>) {
        plan_here(globals, &input.try_into()?, &request).await
    }

    fn cancel_build(globals, upload: ChunkHash) -> () {
        job::cancel(upload).await
    }
}

/// If the laptop disconnects, only a build goes on.
async fn deploy_until_disconnected(
    globals: &GlobalOptions,
    input: Input,
    request: DeployOptions,
) -> Result<Accepted, CommandError> {
    let context = globals.client_context();
    // The job must be detached before this is dropped.
    let mut deployment = std::pin::pin!(baton_deploy::deploy(&context, &input, &request));
    let Some(caller) = &globals.caller else { return deployment.await };
    tokio::select! {
        biased;
        () = caller.gone() => {
            job::detach();
            Err(job::canceled_error())
        }
        accepted = &mut deployment => accepted,
    }
}

/// Returns the version of the group's plain release. A key for CI may not scrub, and gets `None`.
async fn plain_version(
    globals: &GlobalOptions,
    group: &GroupName,
) -> Result<Option<String>, CommandError> {
    if globals.remote_client.is_some() {
        return Ok(None);
    }
    let mut groups = globals.client().groups().await?.into_iter();
    Ok(groups
        .find(|view| view.name == group.as_str() && view.is_plain)
        .and_then(|view| view.version))
}

/// Prints what the checkout changes, and finds work that it would undo. Errors are ignored, because
/// the deployment reports them.
async fn compare_checkout(
    globals: &GlobalOptions,
    input: &Input,
    group: &GroupName,
) -> Option<Problem> {
    let (directory, history) =
        (input.directory()?, globals.client().past_rollouts(group).await.ok()?);
    commits::print_deployment(&globals.client_context(), directory, &history);
    let problem =
        lost_commit::find(directory, &history).filter(|_| globals.remote_client.is_none())?;
    lost_commit::unless_intended(problem, &fetch_group(globals, group).await.ok()?)
}

/// Returns the plan, and warnings about changes on this server that a deployment would hide.
async fn plan_here(
    globals: &GlobalOptions,
    input: &Input,
    request: &DeployOptions,
) -> Result<(RolloutPlan, Vec<String>), CommandError> {
    let plan = plan::preview(&globals.client_context(), input, request).await?;
    Ok((plan, changes::hidden_change_warnings(&globals.data_dir, Some(&request.group))))
}

pub async fn run_plan(globals: &GlobalOptions, arguments: Arguments) -> CommandResult {
    let mut deployment = Deployment::new(globals, &arguments).await?;
    let sent_input = deployment.send(false).await?;
    let Deployment { globals, input, request, .. } = &deployment;
    let (mut plan, warnings) = match sent_input {
        Some(input) => plan_deployment(globals, input, request.clone()).await?,
        None => plan_here(globals, input, request).await?,
    };
    plan.problems.retain(|problem| problem.kind != ProblemKind::Freeze || !arguments.ignore_freeze);
    plan.problems.extend(compare_checkout(globals, input, &request.group).await);
    show(globals.output, &plan, plan::describe);
    for warning in warnings {
        globals.print_progress(|| warning);
    }
    let blockers = plan.problems.iter().filter(|problem| problem.blocks);
    match blockers.map(|problem| problem.kind == ProblemKind::Freeze).min() {
        Some(false) => Ok(Exit::Refused),
        Some(true) => Ok(Exit::Frozen),
        None => Ok(Exit::Done),
    }
}

//! `baton deploy` rolls out a release, and `baton plan` shows what that rollout would do. Both take
//! the same arguments.

use std::time::Duration;

use crate::scrub;
use baton_api::exit::{CommandError, CommandResult, Exit};
use baton_api::problem::{self, Problem, ProblemKind};
use baton_base::id::{GroupName, ServiceName, Version};
use baton_deploy::input::Input;
use baton_deploy::{DeployOptions, going_back, job, plan};
use baton_rollout::rollout::state::RolloutDirection;
use baton_service::adopted::changes;
use baton_source::asset::AssetOptions;
use baton_source::definition::{current_project_has_build, service_of};
use baton_source::download::FileUrl;
use baton_source::git::Repository;
use baton_source::image::ImageOptions;

use crate::laptop::relay;
use crate::options::global::GlobalOptions;
use crate::options::group::GroupOption;
use crate::options::source::{AssetArguments, ImageArguments};
use crate::options::value::{parse_canary, parse_duration};
use crate::provision::settings::fetch_group;
use crate::terminal::output::show;
use crate::terminal::signals::before_hangup;
use crate::transfer::deployment::{self, RelayedDeployment};
use crate::views::rollout::follow;
use crate::views::{commits, lost_commit, phases};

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
        // The laptop has already inspected its files, so a relayed command gets an upload, a URL or
        // the name of a release.
        if relay::is_relayed() && FileUrl::parse(self.source()).is_none() {
            return Ok(relay::upload_id()
                .map_or_else(|| Input::Release(self.source().to_owned()), Input::Upload));
        }
        let (asset, image): (AssetOptions, ImageOptions) =
            (self.asset.clone().into(), self.image.clone().into());
        let is_project = self.what.is_none() && image.image.is_none() && asset.asset.is_none();
        let needs_build =
            (is_project && current_project_has_build()?) || self.build || self.clean_build;
        let mut input =
            Input::parse(&relay::whole_source(self.source())?, asset, image, needs_build)?;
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
            Input::Release(_) | Input::Upload(_) => relay::project_service(),
        })
    }

    fn relayed_deployment<'a>(&'a self, input: &'a Input, is_real: bool) -> RelayedDeployment<'a> {
        RelayedDeployment {
            input,
            group: self.group.clone(),
            service: self.service_for(input),
            version: self.version.as_ref(),
            is_deployment: is_real,
        }
    }

    async fn request(
        &self,
        globals: &GlobalOptions,
        input: &Input,
    ) -> Result<DeployOptions, CommandError> {
        let Self { ignore_freeze, allow_downtime, no_error_guard, .. } = *self;
        globals.reject_with_remote(&[
            ("--ignore-freeze", ignore_freeze),
            ("--allow-downtime", allow_downtime),
        ])?;
        let context = globals.client_context();
        baton_deploy::await_group(&context, self.group.group.as_ref()).await;
        let group = self
            .group
            .clone()
            .resolve_for(&context.client, self.service_for(input).as_ref())
            .await?;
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

pub async fn run(globals: &GlobalOptions, arguments: Arguments) -> CommandResult {
    let input = arguments.input()?;
    if let Some(laptop) = &globals.laptop {
        return deployment::run(globals, laptop, arguments.relayed_deployment(&input, true)).await;
    }
    before_hangup(job::detach)?;
    phases::start(relay::upload_time());
    let (request, context) = (arguments.request(globals, &input).await?, globals.client_context());
    let (group, Arguments { no_wait, timeout, .. }) = (&request.group, arguments);
    if let Input::Release(version) = &input
        && let Some(rollout) = going_back::rollout_back_to(&context, group, version).await?
    {
        // Here a rollback is the requested result, not a failure.
        let exit = follow(&context, globals.output, group, rollout, no_wait, timeout).await?;
        return Ok(if exit == Exit::RolledBack { Exit::Done } else { exit });
    }
    problem::stop(&compare_checkout(globals, &input, group).await)?;
    let earlier_version = plain_version(globals, group).await?;
    let started_rollout = baton_deploy::deploy(&context, &input, &request).await?;
    let exit = follow(&context, globals.output, group, started_rollout, no_wait, timeout).await?;
    // A rollout of the release in service touches no server, whatever has become of its files.
    if (exit, no_wait) == (Exit::Done, false)
        && earlier_version.is_some()
        && plain_version(globals, group).await? == earlier_version
    {
        scrub::restore_edited_files(globals, group, timeout).await?;
    }
    Ok(exit)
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

pub async fn run_plan(globals: &GlobalOptions, arguments: Arguments) -> CommandResult {
    let input = arguments.input()?;
    if let Some(laptop) = &globals.laptop {
        return deployment::run(globals, laptop, arguments.relayed_deployment(&input, false)).await;
    }
    let (request, context) = (arguments.request(globals, &input).await?, globals.client_context());
    let mut plan = plan::preview(&context, &input, &request).await?;
    plan.problems.retain(|problem| problem.kind != ProblemKind::Freeze || !arguments.ignore_freeze);
    plan.problems.extend(compare_checkout(globals, &input, &request.group).await);
    show(globals.output, &plan, plan::describe);
    for warning in changes::hidden_change_warnings(&context.data_dir, Some(&request.group)) {
        globals.print_progress(|| warning);
    }
    let blockers = plan.problems.iter().filter(|problem| problem.blocks);
    match blockers.map(|problem| problem.kind == ProblemKind::Freeze).min() {
        Some(false) => Ok(Exit::Refused),
        Some(true) => Ok(Exit::Frozen),
        None => Ok(Exit::Done),
    }
}

//! The client side of a deployment, from a [source](baton_source) to the end of the rollout.
//!
//! Deployments over ssh, with `--remote` and by `follow` all go through [`deploy`]. They differ
//! only in the key that signs.
//!
//! - [`input`] parses what is deployed, and [`plan`] shows what the deployment would do.
//! - `release` makes the release, and [`seeding`] packs its files. [`plain`] recognizes files that
//!   need no `baton.toml`, and [`spread`] follows a release that is only seeded.
//! - [`commands`] starts and controls the rollout, and [`wait`] waits for its end.
//! - `checks` finds the problems that only the files of a source show.
//! - `release_lock` waits for other builds, `queue` waits for other rollouts, and
//!   `repeated_command` recognizes a repeated command. [`going_back`] declines a canary.
//! - [`build`] runs the `[build]` of a source. [`job`] runs it on the right server, in a process
//!   that outlives the command.
//! - [`remote`] uploads finished files from a machine outside the mesh, which has [`signed`] them
//!   itself.
//! - [`follow`] deploys each push to a repository.

pub mod build;
mod checks;
pub mod commands;
mod facts;
pub mod follow;
pub mod going_back;
pub mod input;
pub mod job;
pub mod plain;
pub mod plan;
mod queue;
mod release;
mod release_lock;
pub mod remote;
mod repeated_command;
pub mod seeding;
pub mod signed;
pub mod spread;
pub mod wait;

use std::fs::Metadata;
use std::time::Duration;

use baton_api::wait::observe_until;
use baton_base::id::{GroupName, NodeName, RolloutId, ServiceName, Version};
use baton_rollout::rollout::state::RolloutDirection;
use serde::{Deserialize, Serialize};

use crate::build::BuildTarget;
use crate::commands::SelectedRelease;
use crate::input::{FileInput, Input};
use crate::queue::QueuePlace;
use crate::release::ReleaseMaker;
use crate::repeated_command::DeployPreflight;
use baton_api::context::{ClientContext, user_name};
use baton_api::exit::CommandError;
use baton_api::problem::{self, ProblemKind};
use baton_api::request::{Accepted, DeployRequest, RestartRequest, RolloutQuery};
use baton_api::view::DeployPhase;
use baton_release::origin::Origin;
use baton_service::adopted::changes;
use baton_source::{ReleaseSource, artifact, ci, definition, monorepo};
use baton_upload::UploadReceiver;

/// Time that a daemon gets after its start to join the groups of its `node.toml`.
const JOIN_TIMEOUT: Duration = Duration::from_secs(15);

/// Waits until the mesh knows a group from this server's `node.toml`: the `wanted` one, or any. A
/// script may restart the daemon and deploy before the daemon has joined its groups. After a
/// timeout, the next request reports what is missing.
pub async fn await_group(context: &ClientContext, wanted: Option<&GroupName>) {
    let configured_groups =
        changes::local_config(&context.data_dir).map(|it| it.groups).unwrap_or_default();
    if !configured_groups.keys().any(|name| wanted.is_none_or(|it| it == name)) {
        return;
    }
    let is_wanted = |name: &str| wanted.is_none_or(|it| it.as_str() == name);
    let check = || async {
        let groups = context.client.groups().await;
        groups.is_ok_and(|groups| !groups.iter().any(|it| is_wanted(&it.name)))
    };
    observe_until(JOIN_TIMEOUT, check, |is_missing| !is_missing).await;
}

/// Options of a deployment.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct DeployOptions {
    /// Name of the [`Input`] in messages.
    #[serde(rename = "what")]
    pub input_name: String,
    /// Group to deploy to.
    pub group: GroupName,
    /// Service of a new release, instead of the one in `baton.toml`.
    pub service: Option<ServiceName>,
    /// Version of a new release.
    pub version: Option<Version>,
    /// Kind of the rollout.
    pub direction: RolloutDirection,
    /// Whether the build takes nothing from earlier ones.
    pub is_clean: bool,
    /// Whether the error guard, which stops a release that fails more requests than the old one, is
    /// off for this rollout.
    pub no_error_guard: bool,
    /// Whether this rollout goes on without dead servers, and may restart the last one that serves.
    pub allow_downtime: bool,
    /// Percentage of the users that the release gets until it is promoted.
    #[serde(default)]
    pub canary: Option<u8>,
    /// Longest wait for other rollouts of the group; `None` refuses the deployment if one is under
    /// way.
    #[serde(rename = "queue")]
    pub queue_timeout: Option<Duration>,
    /// Rollout that must still be the group's last one when the command is submitted.
    #[serde(rename = "after")]
    pub expected_last_rollout: Option<RolloutId>,
}

impl DeployOptions {
    pub fn new(input_name: String, group: GroupName) -> Self {
        Self {
            input_name,
            group,
            service: None,
            version: None,
            direction: RolloutDirection::Forward,
            is_clean: false,
            no_error_guard: false,
            allow_downtime: false,
            canary: None,
            queue_timeout: None,
            expected_last_rollout: None,
        }
    }

    fn build_target(&self) -> BuildTarget<'_> {
        let (service, version) = (self.service.as_ref(), self.version.as_ref());
        BuildTarget { group: &self.group, service, version, is_clean: self.is_clean, key: None }
    }
}

/// Makes the release if necessary, and starts its rollout.
pub async fn deploy(
    context: &ClientContext,
    input: &Input,
    options: &DeployOptions,
) -> Result<Accepted, CommandError> {
    let Some(timeout) = options.queue_timeout else {
        return deploy_now(context, input, options).await;
    };
    // Behind newer deployments, a repeated command would bring its release back.
    if repeats_running_rollout(context, input, options).await {
        return deploy_now(context, input, options).await;
    }
    let mut place = QueuePlace::join(&context.client, &options.group)?;
    context.console.enter_phase(DeployPhase::Queue);
    let result = match place.await_turn(context, timeout).await {
        Ok(time_left) => {
            let options = DeployOptions { queue_timeout: Some(time_left), ..options.clone() };
            deploy_now(context, input, &options).await
        }
        Err(error) => Err(error),
    };
    place.leave().await;
    result
}

async fn repeats_running_rollout(
    context: &ClientContext,
    input: &Input,
    options: &DeployOptions,
) -> bool {
    let version = match input {
        Input::Release(name) => Some(name.as_str()),
        Input::Files(_) | Input::Upload(_) => options.version.as_ref().map(Version::as_str),
    };
    let rollout = context.client.rollout(&options.group, &RolloutQuery::default()).await;
    rollout.ok().zip(version).is_some_and(|(rollout, version)| {
        !rollout.over && !rollout.back && going_back::is_named(&rollout.version, version)
    })
}

async fn deploy_now(
    context: &ClientContext,
    input: &Input,
    options: &DeployOptions,
) -> Result<Accepted, CommandError> {
    context.console.enter_phase(DeployPhase::Pack);
    let preflight = DeployPreflight::run(context, options).await?;
    let (source, upload) = match input {
        Input::Release(name) => {
            return roll_out(context, options, &SelectedRelease::named(name)).await;
        }
        Input::Files(files) => {
            files.url().map_or(Ok(()), |_| plain::check_url(context, &preflight.plan))?;
            (fetch_checked(context, files, options).await?, None)
        }
        Input::Upload(upload) => (
            context.run_step("unpacking the upload", || {
                let takes_plain = preflight.plan.plain_service.is_some();
                UploadReceiver::for_admins(&context.data_dir)?.open(*upload, takes_plain)
            })?,
            Some(*upload),
        ),
    };
    let (mut options, path) = (options.clone(), source.path.clone());
    let file_state =
        || path.metadata().ok().filter(Metadata::is_file).map(|it| (it.len(), it.modified().ok()));
    let state_before = file_state();
    let mut source = plain::select(context, source, &preflight.plan, &mut options.service)?;
    if context.client.remote().is_some() {
        // Without a version, the commit would be used as the version, and two directories from one
        // CI job would count as one release.
        let origin = source.origin.take().or_else(|| options.version.as_ref().and(ci::origin()));
        source.origin = origin.map(|origin| match preflight.plan.takes_subject {
            true => origin,
            false => Origin { subject: String::new(), ..origin },
        });
    }
    let options = &options;
    if preflight.version_in_progress.is_none() || preflight.plan.previous.is_none() {
        // No release changes these problems, so they need not wait for a build.
        let split_data = preflight
            .plan
            .problems_of(ProblemKind::SplitData)
            .filter(|_| !source.source_kind.is_plain());
        let facts = facts::collect(context, &options.group, &preflight.plan);
        let migrations = checks::migrations::check(&facts, &source.path);
        problem::stop(split_data.chain(&migrations))?;
    }
    let release = match context.client.remote() {
        Some(server) if monorepo::may_build(&source) => {
            context.console.enter_phase(DeployPhase::Upload);
            return job::deploy_from_outside(context, server.signer(), options, source).await;
        }
        Some(server) => {
            context.console.enter_phase(DeployPhase::Upload);
            remote::sign_and_upload(context, server, options, &source, &preflight).await?
        }
        None => {
            let source = ensure_service_file(context, options, source).await?;
            if definition::needs_build(&source)? {
                return job::deploy_with_local_key(context, options, source, upload).await;
            }
            SelectedRelease::named(
                &release::make(context, options, source, ReleaseMaker::Command(upload, preflight))
                    .await?
                    .finish()
                    .await,
            )
        }
    };
    // A writer may open the file anew for each part. A temporary file is gone by now.
    if file_state().is_some_and(|state| Some(state) != state_before) {
        problem::stop([&artifact::still_written(&path, "")])?;
    }
    roll_out(context, options, &release).await
}

/// Fetches and checks the files from which the release is made or built.
async fn fetch_checked(
    context: &ClientContext,
    files: &FileInput,
    options: &DeployOptions,
) -> Result<ReleaseSource, CommandError> {
    let (version, takes_plain) =
        (options.version.as_ref(), plain::is_taken_by(context, &options.group));
    let architecture = plan::server_architecture(&context.client, &options.group);
    let source = if context.client.remote().is_some() {
        files.for_upload(context, version, takes_plain, architecture).await?
    } else {
        let source = files.fetch(context, Some(&options.group), takes_plain, architecture).await?;
        source.check(context, version)?;
        source.with_build(context, files.runs_build, &files.asset)?
    };
    definition::copy_from_project(context, &source.path).map(|()| source)
}

/// Starts the rollout of a release. If the options allow queueing, waits for conflicting rollouts
/// first.
async fn roll_out(
    context: &ClientContext,
    options: &DeployOptions,
    release: &SelectedRelease,
) -> Result<Accepted, CommandError> {
    queue::retry_on_conflict(context, options, || plan_and_submit(context, options, release)).await
}

/// Prints the plan for a release of the mesh, and starts its rollout.
async fn plan_and_submit(
    context: &ClientContext,
    options: &DeployOptions,
    release: &SelectedRelease,
) -> Result<Accepted, CommandError> {
    context.console.enter_phase(DeployPhase::Pack);
    let (group, direction) = (&options.group, options.direction);
    let mut plan =
        plan::for_request(context, options, Some(&release.id)).await?.for_release(release.traits);
    let repeated_rollout = repeated_command::repeated_rollout(context, &plan)
        .await
        .filter(|_| direction != RolloutDirection::Once);
    if repeated_rollout.is_none() {
        // An urgent rollout ignores a freeze window.
        plan.problems
            .retain(|it| it.kind != ProblemKind::Freeze || direction != RolloutDirection::Urgent);
        plan::announce(context, &plan)?;
        changes::hidden_change_warnings(&context.data_dir, Some(group))
            .into_iter()
            .for_each(|warning| context.print_progress(|| warning));
    }
    let deploy_request = DeployRequest {
        group: group.clone(),
        release: release.id.clone(),
        direction,
        after: options.expected_last_rollout.map(|id| id.to_string()),
        no_error_guard: options.no_error_guard,
        allow_downtime: options.allow_downtime,
        canary: options.canary,
        person: user_name(),
    };
    let accepted = commands::deploy(&context.client, deploy_request, release).await?;
    repeated_command::report_repetition(context, repeated_rollout, &accepted).await;
    Ok(accepted)
}

/// Selects the source's `baton.toml` for the group. A source without one gets the file of the last
/// release.
async fn ensure_service_file(
    context: &ClientContext,
    options: &DeployOptions,
    mut source: ReleaseSource,
) -> Result<ReleaseSource, CommandError> {
    monorepo::select_member(context, &mut source, &options.group, options.service.as_ref()).await?;
    if source.path.is_dir()
        && !source.source_kind.is_plain()
        && let Some(previous_release) =
            definition::copy_from_current_release(context, &options.group, &source.path).await?
    {
        let input_name = &options.input_name;
        context.print_progress(|| {
            format!(
                "{input_name}: baton.toml was missing, and copied from release {previous_release}; add it to your sources"
            )
        });
    }
    Ok(source)
}

/// Starts a rollout of `release` on a group.
pub async fn start_rollout(
    context: &ClientContext,
    group: GroupName,
    release: String,
    direction: RolloutDirection,
    (allow_downtime, no_error_guard): (bool, bool),
) -> Result<Accepted, CommandError> {
    let selected_release = SelectedRelease::named(&release);
    let request = DeployRequest {
        allow_downtime,
        canary: None,
        group,
        release,
        direction,
        after: None,
        no_error_guard,
        person: user_name(),
    };
    commands::deploy(&context.client, request, &selected_release).await
}

/// Restarts the service of a group on all its servers, or only on `node`.
pub async fn restart(
    context: &ClientContext,
    group: &GroupName,
    node: Option<NodeName>,
) -> Result<Accepted, CommandError> {
    // The daemon refuses a restart that a problem stops, and reports an error of the plan, too.
    if let Ok(plan) = plan::fetch(&context.client, group, None).await {
        let kinds = [ProblemKind::Variables, ProblemKind::Persist, ProblemKind::Setting];
        let notable = plan.problems.iter().filter(|it| kinds.contains(&it.kind));
        for warning in notable.filter(|it| !(it.blocks && it.kind.concerns_restart())) {
            context.print_progress(|| format!("warning: {}", problem::describe(warning)));
        }
    }
    let request = RestartRequest { node, person: user_name() };
    context.client.restart(&group, &request).await.map_err(|error| error.in_group(group))
}

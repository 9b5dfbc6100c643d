//! Previews a deployment, prints its rollout plan, and rejects it if the plan has a blocker.

use crate::facts;
use baton_base::id::{GateName, GroupName, Version};
use baton_release::header::SourceKind;

use super::input::Input;
use super::{DeployOptions, checks, plain, remote};
use baton_api::client::ApiClient;
use baton_api::context::ClientContext;
use baton_api::exit::CommandError;
use baton_api::fix::Fix;
use baton_api::problem::{self, Problem, ProblemKind};
use baton_api::request::PlanRequest;
use baton_api::view::{ReleaseView, RolloutPlan};
use baton_files::runnable::SERVICE_FILE;
use baton_service::adopted::changes;
use baton_source::{ReleaseSource, definition, monorepo};
use baton_spec::service::ServiceFile;
use baton_upload::UploadReceiver;

/// Returns what a deployment would do. This fetches a repository, an asset or an image as the
/// deployment would, and builds nothing.
pub async fn preview(
    context: &ClientContext,
    input: &Input,
    options: &DeployOptions,
) -> Result<RolloutPlan, CommandError> {
    let DeployOptions { input_name: what, group, service, version, .. } = options;
    let mut plan_request = PlanRequest {
        service: service.clone(),
        allow_downtime: options.allow_downtime,
        canary: options.canary,
        ..PlanRequest::new(group.clone())
    };
    let (mut version, mut problems) = (version.clone(), Vec::new());
    // Dropping the source deletes its checkout, so it must live until the daemon has read it.
    let mut source = match input {
        Input::Release(name) => {
            plan_request.release = Some(name.clone());
            None
        }
        Input::Upload(upload) => {
            let takes_plain = plain::is_taken_by(context, group).await?;
            Some(UploadReceiver::for_admins(&context.data_dir)?.open(*upload, takes_plain)?)
        }
        Input::Files(files) if files.url().is_some() => {
            plain::check_url(context, &fetch(&context.client, group, None).await?)?;
            context.print_progress(|| {
                format!("baton deploy first downloads {what}; this plan does not know that file")
            });
            None
        }
        Input::Files(files) => {
            let source = files
                .fetch(
                    context,
                    Some(group),
                    plain::is_taken_by(context, group),
                    server_architecture(&context.client, group),
                )
                .await?;
            problems = source.problems(version.as_ref());
            Some(source.with_build(context, files.runs_build, &files.asset)?)
        }
    };
    let (remote, mut options) = (context.client.remote(), options.clone());
    let group_plan = match source.take() {
        Some(files) => {
            let group_plan = fetch(&context.client, group, None).await?;
            source = Some(plain::select(context, files, &group_plan, &mut options.service)?);
            Some(group_plan)
        }
        None => None,
    };
    let options = &options;
    if let Some((source, group_plan)) = source.as_mut().zip(group_plan) {
        let facts = facts::collect(context, group, &group_plan);
        problems.extend(checks::migrations::check(&facts, &source.path));
        if remote.is_none() {
            monorepo::select_member(context, source, group, service.as_ref()).await?;
        }
        version = version.or_else(|| source.version.clone());
        problems.extend(checks::of_sources(&facts, &source.path).await);
        let files = (source.path.as_path(), &*source.scan());
        facts::print_exclusions(context, files.1);
        problems.extend(checks::of_files(&facts, files, source.is_commit));
        match remote {
            Some(_) if monorepo::may_build(source) => {
                let builder = context.client.builder(group).await?.name;
                context.print_progress(|| format!("baton deploy first builds {what} on {builder}; this plan does not know the result"));
            }
            Some(server) => remote::check(context, server, options, source)?,
            None if source.source_kind.is_plain()
                || is_released_unchanged(context, options, source).await? =>
            {
                plan_request = PlanRequest {
                    directory: Some(source.path.clone()),
                    service: options.service.clone(),
                    version: version.clone(),
                    source_kind: source.source_kind,
                    upload: source.packed_upload,
                    ..plan_request
                }
            }
            None => {}
        }
    }
    let spec = match (&source, input) {
        (Some(source), _) if source.source_kind == SourceKind::Project => {
            definition::spec_of(&source.path)
        }
        (_, Input::Release(_)) => None,
        _ => ServiceFile::for_plain_files().spec,
    };
    let mut plan = context
        .client
        .plan(&plan_request)
        .await?
        .for_release(spec.as_ref().map(baton_api::view::ReleaseTraits::from_spec));
    let adoption_blocker = changes::first_deploy_blocker(&context.data_dir, group, what);
    problems.extend(adoption_blocker.map(|text| ProblemKind::Adoption.blocker(text)));
    // Otherwise the daemon has compared the files with those of that version.
    let is_undecided = plan.version.is_none() && !plan.has_problem(ProblemKind::Rejected);
    if let Some(version) = version.as_ref().filter(|_| remote.is_none() && is_undecided) {
        problems.extend(version_conflicts(&context.client, version).await?);
    }
    problems.extend(missing_servers(&plan));
    plan.problems.extend(problems);
    Ok(plan)
}

/// Returns whether the files would be released as they are. Otherwise prints what a deployment
/// would add, and the caller plans for an unspecified new release.
async fn is_released_unchanged(
    context: &ClientContext,
    DeployOptions { input_name: what, group, .. }: &DeployOptions,
    source: &ReleaseSource,
) -> Result<bool, CommandError> {
    if definition::needs_build(source)? {
        context.print_progress(|| format!("{what} has a [build], which baton deploy runs first; this plan does not know its result"));
        return Ok(false);
    }
    if definition::would_copy_from_project(context, &source.path) {
        return Ok(false);
    }
    if source.path.is_dir()
        && !source.path.join(SERVICE_FILE).exists()
        && let Some(previous_release) = fetch(&context.client, group, None).await?.previous
    {
        context.print_progress(|| {
            format!(
                "{what} has no baton.toml; baton deploy copies that of release {previous_release}"
            )
        });
        return Ok(false);
    }
    Ok(true)
}

/// Returns a warning for each release that has this version already.
async fn version_conflicts(
    client: &ApiClient,
    version: &Version,
) -> Result<Vec<Problem>, CommandError> {
    let releases = client.releases().await?;
    let same_version_releases = releases.iter().filter(|it| it.version == version.as_str());
    let format_warning = |release: &ReleaseView| {
        let text = format!(
            "{0} {version} exists; other files of {0} need another --version",
            release.service
        );
        ProblemKind::Release.with_message(text)
    };
    Ok(same_version_releases.map(format_warning).collect())
}

/// Requests the plan for a release, or for an unspecified new release if `release` is `None`.
pub async fn fetch(
    client: &ApiClient,
    group: &GroupName,
    release: Option<&str>,
) -> Result<RolloutPlan, CommandError> {
    client.plan(&new_plan_request(group, release)).await
}

/// Like [`fetch`], but honors the options `allow_downtime` and `canary`.
pub(super) async fn for_request(
    context: &ClientContext,
    options: &DeployOptions,
    release: Option<&str>,
) -> Result<RolloutPlan, CommandError> {
    let DeployOptions { allow_downtime, canary, .. } = *options;
    let request =
        PlanRequest { allow_downtime, canary, ..new_plan_request(&options.group, release) };
    context.await_step("waiting for the servers' checks", context.client.plan(&request)).await
}

fn new_plan_request(group: &GroupName, release: Option<&str>) -> PlanRequest {
    PlanRequest { release: release.map(str::to_owned), ..PlanRequest::new(group.clone()) }
}

fn missing_servers(plan: &RolloutPlan) -> Option<Problem> {
    [&plan.installs, &plan.restarts, &plan.current].into_iter().all(Vec::is_empty).then(|| {
        ProblemKind::Rejected
            .blocker(format!("{} has no server that can take a release", plan.group))
            .with_fix(Fix::add_server_to("HOST", &plan.group).hint("to add one"))
    })
}

/// Rejects a deployment that would be blocked regardless of its release.
pub fn check_plan(plan: &RolloutPlan, options: &DeployOptions) -> Result<(), CommandError> {
    if options.queue_timeout.is_none() {
        problem::stop(plan.problems_of(ProblemKind::Conflict))?;
    }
    if options.canary.is_some() {
        problem::stop(plan.problems_of(ProblemKind::Canary))?;
    }
    if let Some(problem) = missing_servers(plan) {
        return Err(CommandError::refused(problem::describe(&problem)));
    }
    match (plan.limit, plan.describe_blockers()) {
        (None, Some(reason)) => Err(CommandError::refused(reason)),
        _ => Ok(()),
    }
}

/// Prints the plan for a release that is about to be rolled out, or refuses the release.
pub fn announce(context: &ClientContext, plan: &RolloutPlan) -> Result<(), CommandError> {
    problem::stop(&plan.problems)?;
    context.print_progress(|| describe(plan));
    Ok(())
}

pub fn describe(plan: &RolloutPlan) -> String {
    let mut lines = Vec::new();
    let installed_count = plan.restarts.len() + plan.current.len();
    let server_count = installed_count + plan.installs.len();
    if !plan.installs.is_empty() {
        lines.push(format!("installs on {} (not in service yet)", plan.installs.join(", ")));
    }
    let restarted_in_place: Vec<_> =
        plan.restarts.iter().filter(|it| !plan.side_by_side.contains(it)).cloned().collect();
    if !restarted_in_place.is_empty() {
        let action = match (plan.is_files, plan.activates) {
            (true, true) => "activates the files on",
            (true, false) => "switches the files on",
            (false, _) => "restarts",
        };
        lines.push(format!("{action} {}", restarted_in_place.join(", ")));
    }
    if !plan.side_by_side.is_empty() {
        lines.push(format!("runs beside the present release on {}", plan.side_by_side.join(", ")));
    }
    if let Some(seconds) = plan.keep_seconds {
        lines.push(format!(
            "switches all servers at once, and keeps the present release running for {seconds} s"
        ));
    }
    if !plan.current.is_empty() {
        lines.push(format!("already on this release: {}", plan.current.join(", ")));
    }
    for task in &plan.tasks {
        let frequency = if task.each_server { "on each server" } else { "once" };
        lines.push(format!("runs the task {} {frequency}, {} the rollout", task.name, task.when));
    }
    for (number, stage) in (1..).zip(&plan.stages) {
        let user_share = stage.share_of_users.map(|share| format!("{share} % of the users on "));
        let has_soak = number < plan.stages.len() && plan.soak_seconds > 0;
        let soak = has_soak.then(|| format!(", for {} s", plan.soak_seconds));
        let (users, soak) = (user_share.unwrap_or_default(), soak.unwrap_or_default());
        lines.push(format!(
            "stage {number}: {users}{} of {server_count} servers{soak}",
            stage.servers
        ));
    }
    if !plan.gates.is_empty() {
        let gates: Vec<_> = plan.gates.iter().map(GateName::as_str).collect();
        let step = if plan.keep_seconds.is_some() { "the switch" } else { "each next stage" };
        lines.push(format!("the release must pass before {step}: {}", gates.join(", ")));
    }
    if let Some(limit) = plan.limit {
        let state = if plan.is_files && plan.activates {
            "are activated at once"
        } else if plan.is_files {
            "switch at once"
        } else if restarted_in_place.is_empty() && !plan.restarts.is_empty() {
            "start at once"
        } else {
            "down"
        };
        lines.push(format!(
            "at most {limit} of {server_count} {state} (max_unavailable {})",
            plan.max_unavailable
        ));
    }
    if let (Some(shortest), Some(longest)) =
        (plan.took_seconds.iter().min(), plan.took_seconds.iter().max())
    {
        let range = if shortest == longest {
            format!("{longest} s")
        } else {
            format!("{shortest} to {longest} s")
        };
        lines.push(format!("the last rollouts took {range}"));
    }
    if !plan.starting.is_empty() {
        lines.push(format!("still proving to be ready: {}", plan.starting.join(", ")));
    }
    let unavailable = plan.unavailable.iter().flatten().filter(|it| !plan.starting.contains(it));
    let unavailable = Vec::from_iter(unavailable.map(String::as_str)).join(", ");
    if !unavailable.is_empty() {
        let suffix = if plan.is_files && !plan.activates { "" } else { ", and counted as down" };
        lines.push(format!("not proven to serve at the moment{suffix}: {unavailable}"));
    }
    for (blocks, label) in [(false, "warning"), (true, "blocked")] {
        let problems = plan.problems.iter().filter(|problem| problem.blocks == blocks);
        lines.extend(problems.map(|it| format!("{label}: {}", problem::describe(it))));
    }
    lines.join("\n")
}

/// Returns the CPU architecture that all servers of a group have.
pub async fn server_architecture(
    client: &ApiClient,
    group: &GroupName,
) -> Result<Option<String>, CommandError> {
    Ok(fetch(client, group, None).await?.architecture)
}

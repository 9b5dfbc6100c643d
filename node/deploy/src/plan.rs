//! Plans: what a deployment would do, and what forbids it.

use baton_base::id::{GateName, GroupName, Version};

use super::input::Input;
use super::{Request, job, omissions, remote};
use baton_api::caller::Caller;
use baton_api::client::Client;
use baton_api::exit::{Exit, Failed};
use baton_api::request::PlanRequest;
use baton_api::view::{Plan, ReleaseView};
use baton_files::runnable::SERVICE_FILE;
use baton_service::adopted::changes;
use baton_source::upload::cache::Cache;
use baton_source::{Source, contents, definition, member};

/// Returns what a deployment would do. This fetches a repository, an asset or an image as the deployment would, and builds nothing.
pub async fn preview(caller: &Caller, input: &Input, request: &Request) -> Result<Plan, Failed> {
    let Request { what, group, service, version, .. } = request;
    let mut question = PlanRequest {
        group: group.clone(),
        release: None,
        directory: None,
        service: service.clone(),
        allow_downtime: request.allow_downtime,
    };
    let (mut version, mut contents) = (version.clone(), Ok(Vec::new()));
    // A checkout vanishes with this value, and the daemon is still to read it.
    let mut source = match input {
        Input::Release(name) => {
            question.release = Some(name.clone());
            None
        }
        Input::Upload(upload) => Some(Cache::here()?.assemble(*upload)?),
        Input::Files(files) => {
            let source = files.fetch(caller, Some(group)).await?.with_build(
                caller,
                files.builds,
                &files.asset,
            )?;
            if source.path.is_dir() && !source.is_commit {
                contents = contents::check(&source.path);
            }
            Some(source)
        }
    };
    let remote = caller.client.remote();
    if let Some(source) = &mut source {
        if remote.is_none() {
            member::choose(caller, source, group, service.as_ref()).await?;
        }
        version = version.or_else(|| source.version.clone());
        omissions::tell(caller, group, &source.path, source.is_commit);
        match remote {
            Some(_) if member::may_build(source) => {
                let builder = job::find_builder(caller, group).await?.name;
                caller.tell(|| format!("baton deploy first builds {what} on {builder}; this plan does not know the result"));
            }
            Some(server) => remote::check(caller, server, request, source)?,
            None => {
                question.directory =
                    is_complete(caller, request, source).await?.then(|| source.path.clone())
            }
        }
    }
    let spec = source.as_ref().and_then(|it| definition::spec_of(&it.path));
    let mut plan = caller
        .client
        .plan(&question)
        .await?
        .for_release(spec.as_ref().map(baton_api::view::ReleaseTraits::of));
    plan.blocked = plan.blocked.or_else(|| changes::obstacle(&caller.data_dir, group, what));
    match contents {
        Ok(warnings) => plan.warnings.extend(warnings),
        Err(failed) => plan.blocked = plan.blocked.or(Some(failed.message)),
    }
    if let Some(version) = version.as_ref().filter(|_| remote.is_none()) {
        plan.warnings.extend(taken(&caller.client, version).await?);
    }
    Ok(plan)
}

/// Returns whether the files would be released as they are. Otherwise says what a deployment would add, and the plan is for any new
/// release.
async fn is_complete(
    caller: &Caller,
    Request { what, group, .. }: &Request,
    source: &Source,
) -> Result<bool, Failed> {
    if definition::needs_build(source)? {
        caller.tell(|| format!("{what} has a [build], which baton deploy runs first; this plan does not know its result"));
        return Ok(false);
    }
    if definition::would_take_from_project(caller, &source.path) {
        return Ok(false);
    }
    if source.path.is_dir()
        && !source.path.join(SERVICE_FILE).exists()
        && let Some(from) = planned(&caller.client, group, None).await?.previous
    {
        caller.tell(|| {
            format!("{what} has no baton.toml; baton deploy copies that of release {from}")
        });
        return Ok(false);
    }
    Ok(true)
}

/// Returns a warning for each release that has this version already.
async fn taken(client: &Client, version: &Version) -> Result<Vec<String>, Failed> {
    let releases = client.releases().await?;
    let same = releases.iter().filter(|it| it.version == version.as_str());
    let warning = |it: &ReleaseView| {
        format!("{0} {version} exists; other files of {0} need another --version", it.service)
    };
    Ok(same.map(warning).collect())
}

/// Returns the plan for a release; without one, for any new release.
pub async fn planned(
    client: &Client,
    group: &GroupName,
    release: Option<&str>,
) -> Result<Plan, Failed> {
    client.plan(&question(group, release)).await
}

/// Like [`planned`], with the consent of a request.
pub(super) async fn for_request(
    caller: &Caller,
    request: &Request,
    release: Option<&str>,
) -> Result<Plan, Failed> {
    let allow_downtime = request.allow_downtime;
    caller.client.plan(&PlanRequest { allow_downtime, ..question(&request.group, release) }).await
}

fn question(group: &GroupName, release: Option<&str>) -> PlanRequest {
    let (group, release) = (group.clone(), release.map(str::to_owned));
    PlanRequest { group, release, directory: None, service: None, allow_downtime: false }
}

/// Refuses a rollout that no release could have.
pub fn check_plan(plan: &Plan, request: &Request) -> Result<(), Failed> {
    if request.queue.is_none() {
        check_conflict(plan)?;
    }
    match (plan.limit, &plan.blocked) {
        (None, Some(why)) => Err(Failed::refused(why)),
        _ => Ok(()),
    }
}

/// Prints the plan for a release that is about to be rolled out, or refuses the release.
pub fn announce(caller: &Caller, plan: &Plan) -> Result<(), Failed> {
    check_conflict(plan)?;
    check_freeze(plan)?;
    check_fitness(plan)?;
    let downtime = plan.blocked.as_ref().filter(|_| plan.only_switches && plan.limit.is_none());
    if let Some(obstacle) = plan.deleted.as_ref().or(plan.share_obstacle.as_ref()).or(downtime) {
        return Err(Failed::refused(obstacle));
    }
    caller.tell(|| in_words(plan));
    Ok(())
}

/// Refuses a release that would not start on some server.
pub fn check_fitness(plan: &Plan) -> Result<(), Failed> {
    plan.unfitness().map_or(Ok(()), |why| Err(Failed::refused(why)))
}

pub(super) fn check_conflict(plan: &Plan) -> Result<(), Failed> {
    plan.conflict.clone().map_or(Ok(()), |message| Err(Failed { message, exit: Exit::Conflict }))
}

/// Refuses a release that a freeze window holds back.
pub fn check_freeze(plan: &Plan) -> Result<(), Failed> {
    plan.frozen.clone().map_or(Ok(()), |message| Err(Failed { message, exit: Exit::Frozen }))
}

/// Describes a plan, line by line.
pub fn in_words(plan: &Plan) -> String {
    let mut lines = Vec::new();
    let moving = plan.restarts.len() + plan.current.len();
    let total = moving + plan.installs.len();
    if !plan.installs.is_empty() {
        lines.push(format!("installs on {} (not in service yet)", plan.installs.join(", ")));
    }
    let in_place: Vec<_> =
        plan.restarts.iter().filter(|it| !plan.side_by_side.contains(it)).cloned().collect();
    if !in_place.is_empty() {
        let action = if plan.is_files { "switches the files on" } else { "restarts" };
        lines.push(format!("{action} {}", in_place.join(", ")));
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
        let times = if task.each_server { "on each server" } else { "once" };
        lines.push(format!("runs the task {} {times}, {} the rollout", task.name, task.when));
    }
    if !plan.own_files.is_empty() {
        lines.push(format!(
            "each server has its own {}: what users write there on one server, the others do not see, unless you mount shared storage",
            plan.own_files.join(", ").escape_debug()
        ));
    }
    for (number, stage) in (1..).zip(&plan.stages) {
        let users = stage.share_of_users.map(|share| format!("{share} % of the users on "));
        let soaks = number < plan.stages.len() && plan.soak_seconds > 0;
        let soak = soaks.then(|| format!(", for {} s", plan.soak_seconds));
        let (users, soak) = (users.unwrap_or_default(), soak.unwrap_or_default());
        lines.push(format!("stage {number}: {users}{} of {total} servers{soak}", stage.servers));
    }
    if !plan.gates.is_empty() {
        let gates: Vec<_> = plan.gates.iter().map(GateName::as_str).collect();
        let step = if plan.keep_seconds.is_some() { "the switch" } else { "each next stage" };
        lines.push(format!("the release must pass before {step}: {}", gates.join(", ")));
    }
    if let Some(limit) = plan.limit {
        let state = if plan.is_files {
            "switch at once"
        } else if in_place.is_empty() && !plan.restarts.is_empty() {
            "start at once"
        } else {
            "down"
        };
        lines.push(format!(
            "at most {limit} of {total} {state} (max_unavailable {})",
            plan.max_unavailable
        ));
    }
    if let (Some(least), Some(most)) =
        (plan.took_seconds.iter().min(), plan.took_seconds.iter().max())
    {
        let range =
            if least == most { format!("{most} s") } else { format!("{least} to {most} s") };
        lines.push(format!("the last rollouts took {range}"));
    }
    if !plan.starting.is_empty() {
        lines.push(format!("still proving to be ready: {}", plan.starting.join(", ")));
    }
    let out = plan.unavailable.iter().flatten().filter(|it| !plan.starting.contains(it));
    let out = Vec::from_iter(out.map(String::as_str)).join(", ");
    if !out.is_empty() {
        let counted = if plan.is_files { "" } else { ", and counted as down" };
        lines.push(format!("not proven to serve at the moment{counted}: {out}"));
    }
    lines.extend(
        plan.warnings
            .iter()
            .chain(&plan.variables)
            .chain(&plan.lost_data)
            .chain(&plan.without_effect)
            .chain(&plan.tasks_since)
            .map(|warning| format!("warning: {warning}")),
    );
    lines.extend(plan.blocked.iter().chain(&plan.frozen).map(|why| format!("blocked: {why}")));
    lines.join("\n")
}

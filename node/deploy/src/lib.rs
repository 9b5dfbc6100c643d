//! Deployments, as the command of a person sees them: from a [source](baton_source) to the end of the rollout.
//!
//! ssh, `--remote` and `follow` all take the way of [`begin`]. They differ only in the key that signs.
//!
//! * [`input`]: what is deployed; [`plan`]: what that would do; `release`: makes the release, by [`seeding`]; [`orders`]: start and steer the rollout; [`wait`]: follows it
//! * `checks`: what would fail in a release; `omissions`: files of the source that the service will not see; `turn`, `queue`: wait for other builds, and for other rollouts; `repetition`: recognizes a repeated command
//! * [`build`]: runs the `[build]` of a source; [`job`]: lets that outlast the command, on the right server
//! * [`remote`]: finished files from a machine outside the mesh, which has [`signed`] them itself; [`follow`]: deploys each push

pub mod build;
mod checks;
mod exposure;
pub mod follow;
pub mod input;
pub mod job;
mod omissions;
pub mod orders;
pub mod plan;
mod queue;
mod release;
pub mod remote;
mod repetition;
pub mod seeding;
pub mod signed;
mod turn;
pub mod wait;

use std::time::Duration;

use baton_base::id::{GroupName, NodeName, RolloutId, ServiceName, Version};
use baton_rollout::cluster::command::RolloutDirection;
use serde::{Deserialize, Serialize};

use crate::build::Wanted;
use crate::input::{Files, Input};
use crate::orders::Chosen;
use crate::release::Maker;
use crate::repetition::Preflight;
use baton_api::caller::{Caller, person};
use baton_api::exit::Failed;
use baton_api::request::{Accepted, DeployRequest, RestartRequest};
use baton_service::adopted::changes;
use baton_source::upload::cache::Cache;
use baton_source::{Source, definition, member};

/// Time that a daemon gets after its start to join the groups of its `node.toml`.
const JOINED_WITHIN: Duration = Duration::from_secs(15);

/// Waits until the mesh knows a group that this server's `node.toml` names: the `wanted` one, or any. A script that has just restarted
/// the daemon is faster than that. If the time runs out, the next request says what is missing.
pub async fn await_group(caller: &Caller, wanted: Option<&GroupName>) {
    let named = changes::config_here(&caller.data_dir).map(|it| it.groups).unwrap_or_default();
    if !named.keys().any(|name| wanted.is_none_or(|it| it == name)) {
        return;
    }
    let is_known = |name: &str| wanted.is_none_or(|it| it.as_str() == name);
    let appears = async {
        while caller.client.groups().await.is_ok_and(|all| !all.iter().any(|it| is_known(&it.name)))
        {
            tokio::time::sleep(Duration::from_millis(200)).await;
        }
    };
    let _ = tokio::time::timeout(JOINED_WITHIN, appears).await;
}

/// Options of a deployment.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Request {
    /// Name of the [`Input`] in messages.
    pub what: String,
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
    /// Whether the error guard leaves this rollout alone.
    pub no_error_guard: bool,
    /// Whether this rollout goes on without dead servers, and may restart the last one that serves.
    pub allow_downtime: bool,
    /// Longest wait for other rollouts of the group; `None` refuses the deployment if one is under way.
    pub queue: Option<Duration>,
    /// Rollout that must still be the group's last one when the order is given.
    pub after: Option<RolloutId>,
}

impl Request {
    /// Returns the request for a deployment without options.
    pub fn of(what: String, group: GroupName) -> Self {
        Self {
            what,
            group,
            service: None,
            version: None,
            direction: RolloutDirection::Forward,
            is_clean: false,
            no_error_guard: false,
            allow_downtime: false,
            queue: None,
            after: None,
        }
    }

    fn wanted(&self) -> Wanted<'_> {
        let (service, version) = (self.service.as_ref(), self.version.as_ref());
        Wanted { group: &self.group, service, version, is_clean: self.is_clean, key: None }
    }
}

/// Makes the release if necessary, and starts its rollout.
pub async fn begin(caller: &Caller, input: &Input, request: &Request) -> Result<Accepted, Failed> {
    let preflight = Preflight::of(caller, request).await?;
    let (source, upload) = match input {
        Input::Release(name) => return roll_out(caller, request, &Chosen::named(name)).await,
        Input::Files(files) => (checked(caller, files, request).await?, None),
        Input::Upload(upload) => (
            caller.step("unpacking the upload", || Cache::here()?.assemble(*upload))?,
            Some(*upload),
        ),
    };
    let release = match caller.client.remote() {
        Some(server) if member::may_build(&source) => {
            return job::from_outside(caller, server.signer(), request, source).await;
        }
        Some(server) => remote::release(caller, server, request, &source, &preflight).await?,
        None => {
            let source = complete(caller, request, source).await?;
            if definition::needs_build(&source)? {
                return job::on_this_server(caller, request, source, upload).await;
            }
            Chosen::named(
                &release::make(caller, request, source, Maker::Command(upload, preflight))
                    .await?
                    .finish()
                    .await,
            )
        }
    };
    roll_out(caller, request, &release).await
}

/// Returns the files from which the release is made, or built.
async fn checked(caller: &Caller, files: &Files, request: &Request) -> Result<Source, Failed> {
    let version = request.version.as_ref();
    let source = if caller.client.remote().is_some() {
        files.for_upload(caller, version).await?
    } else {
        let source = files.fetch(caller, Some(&request.group)).await?;
        source.check(caller, version)?;
        source.with_build(caller, files.builds, &files.asset)?
    };
    definition::take_from_project(caller, &source.path).map(|()| source)
}

/// Starts the rollout of a release, once it has its turn.
async fn roll_out(
    caller: &Caller,
    request: &Request,
    release: &Chosen,
) -> Result<Accepted, Failed> {
    queue::in_turn(caller, request, || order(caller, request, release)).await
}

/// Prints the plan for a release of the mesh, and starts its rollout.
async fn order(caller: &Caller, request: &Request, release: &Chosen) -> Result<Accepted, Failed> {
    let (group, direction) = (&request.group, request.direction);
    let mut plan =
        plan::for_request(caller, request, Some(&release.id)).await?.for_release(release.traits);
    let repeated =
        repetition::rollout_of(caller, &plan).await.filter(|_| direction != RolloutDirection::Once);
    repetition::check_retry(repeated.as_ref(), &plan)?;
    if repeated.is_none() {
        plan.frozen.take_if(|_| direction == RolloutDirection::Urgent);
        plan::announce(caller, &plan)?;
        changes::describe_hidden(&caller.data_dir, Some(group))
            .into_iter()
            .for_each(|warning| caller.tell(|| warning));
    }
    let order = DeployRequest {
        group: group.clone(),
        release: release.id.clone(),
        direction,
        after: request.after.map(|id| id.to_string()),
        no_error_guard: request.no_error_guard,
        allow_downtime: request.allow_downtime,
        person: person(),
    };
    let accepted = orders::deploy(&caller.client, order, release).await?;
    repetition::tell(caller, repeated, &accepted).await;
    Ok(accepted)
}

/// Gives a source the `baton.toml` for the group, which is that of the last release if it has none.
async fn complete(
    caller: &Caller,
    request: &Request,
    mut source: Source,
) -> Result<Source, Failed> {
    member::choose(caller, &mut source, &request.group, request.service.as_ref()).await?;
    if source.path.is_dir()
        && let Some(from) = definition::complete(caller, &request.group, &source.path).await?
    {
        let what = &request.what;
        caller.tell(|| {
            format!(
                "{what}: baton.toml was missing, and copied from release {from}; add it to your sources"
            )
        });
    }
    Ok(source)
}

/// Starts a rollout of `release` on a group.
pub async fn start(
    caller: &Caller,
    group: GroupName,
    release: String,
    direction: RolloutDirection,
    allow_downtime: bool,
) -> Result<Accepted, Failed> {
    let chosen = Chosen::named(&release);
    let request = DeployRequest {
        allow_downtime,
        group,
        release,
        direction,
        after: None,
        no_error_guard: false,
        person: person(),
    };
    orders::deploy(&caller.client, request, &chosen).await
}

/// Restarts the services of a group, or only that on one server.
pub async fn restart(
    caller: &Caller,
    group: &GroupName,
    node: Option<NodeName>,
) -> Result<Accepted, Failed> {
    // Without a plan, the restart is refused, too, and says why.
    if let Ok(mut plan) = plan::planned(&caller.client, group, None).await
        && plan.conflict.is_none()
    {
        plan.unfit.retain(|name, _| node.as_ref().is_none_or(|only| only.as_str() == name));
        plan::check_fitness(&plan)?;
        plan.variables
            .iter()
            .chain(&plan.lost_data)
            .chain(&plan.without_effect)
            .for_each(|it| caller.tell(|| format!("warning: {it}")));
    }
    let request = RestartRequest { node, person: person() };
    caller.client.restart(&group, &request).await.map_err(|failed| failed.in_group(group))
}

//! The paths of the API.

use std::path::PathBuf;
use std::time::Duration;

use axum::Json;
use axum::extract::{FromRequest, FromRequestParts, Path, State};
use baton_protocol::fleet::group::Group;
use baton_protocol::id::{GateName, GroupName, KeyId, NodeName, PermitId, RolloutId};
use baton_protocol::node::{self, Answer, Failure, Operation};
use baton_protocol::time::Instant;
use schemars::JsonSchema;
use serde::Deserialize;

use super::openapi::Api;
use super::problem::{Problem, ProblemKind};
use super::request::{
    Accepted, ActionRequest, ByPerson, CredentialRequest, DeployRequest, GroupRequest,
    MaintenanceRequest, OrderRequest, OverrideRequest, PlanRequest, QuarantineRequest,
    RestartRequest, RightsRequest, SeedRequest, TakeoverRequest, TaskRequest, TokenRequest,
    WorkReport,
};
use super::{Question, events, overview, view};
use crate::driver::{NodeHandle, Seed, SeedError, ServiceEnvironment};
use crate::notifications::Trial;
use crate::runtime::systemd;
use crate::store;
use crate::web::Link;

/// Lines of output that one request may ask for.
const LINES_MAX: u32 = 10_000;

/// Times that a rollout is ordered while its group keeps changing.
const ORDERS_MAX: usize = 4;

/// Time for an election and the first reports of the servers.
const SETTLES_WITHIN: Duration = Duration::from_secs(5);

/// Pause before a provisional plan is made again.
const PLAN_AGAIN_AFTER: Duration = Duration::from_millis(250);

pub(super) fn all() -> Api {
    Api::new()
        .get("/v1/openapi.json", "Describe this API", async || Json(all().document()))
        .get("/v1/status", "Show the mesh and its groups", async |State(node): Node| {
            overview::status(&node).await.map(Json)
        })
        .get(
            "/v1/overview",
            "Show the mesh with all servers and its recent past",
            async |State(node): Node| overview::overview(&node).await.map(Json),
        )
        .get("/v1/events", "List the latest events", events::list)
        .get("/v1/events/stream", "Follow the events", events::stream)
        .get("/v1/nodes", "List the members", async |State(node): Node| {
            look(&node, |it, _| view::nodes(it)).await
        })
        .get("/v1/groups", "List the groups", async |State(node): Node| {
            overview::status(&node).await.map(|it| Json(it.groups))
        })
        .get("/v1/releases", "List the releases", async |State(node): Node| {
            look(&node, |it, _| view::releases(it)).await
        })
        .get("/v1/permits", "List the open permits", async |State(node): Node| {
            look(&node, |it, _| view::permits(it)).await
        })
        .get("/v1/transfers", "Show how much of each release is here", async |State(node): Node| {
            look(&node, |it, _| view::transfers(it)).await
        })
        .get("/v1/audit", "Show the audit log", async |State(node): Node| {
            look(&node, |it, _| view::audit(it)).await
        })
        .get("/v1/health", "Ask all servers for a self-check", async |State(node): Node| {
            Json(node.check_health().await)
        })
        .get("/v1/balancers/{group}", "Show a group as its balancer needs it", balancer)
        .get("/v1/rollouts/{group}", "Show a rollout", rollout)
        .post("/v1/rollouts/{group}/orders", "Steer the rollout under way", order)
        .post("/v1/rollouts/{group}/actions", "Give an order that a rollout offers", act)
        .post("/v1/rollouts/{group}/tasks/{task}", "Settle a task", settle_task)
        .post("/v1/rollouts", "Start a rollout", deploy)
        .post("/v1/plan", "Preview a rollout", plan)
        .post("/v1/seed", "Make a release", seed)
        .get("/v1/seeds", "Show the releases in the making", async |State(node): Node| {
            Json(view::seeds(node.packing()))
        })
        .post("/v1/groups/{group}", "Change a policy", set_group)
        .get("/v1/groups/{group}/rollouts", "List past rollouts", past_rollouts)
        .post("/v1/groups/{group}/restart", "Restart the services", restart)
        .post("/v1/groups/{group}/leave", "Take this server out of a group", leave)
        .post("/v1/groups/{group}/gates/{gate}", "Measure a gate once", measure_gate)
        .get("/v1/credentials", "List the signing keys", async |State(node): Node| {
            look(&node, |it, _| view::credentials(it)).await
        })
        .post("/v1/credentials", "Add or revoke a signing key", set_credential)
        .get("/v1/tokens", "List the join tokens", async |State(node): Node| {
            look(&node, |it, _| view::join_tokens(it)).await
        })
        .post("/v1/tokens", "Announce a join token", announce_token)
        .delete("/v1/tokens/{token}", "Withdraw a join token", withdraw_token)
        .post("/v1/takeover", "Go on as the only voter", take_over)
        .post("/v1/permits/{permit}/override", "Close a permit by hand", override_permit)
        .get("/v1/maintenance", "List all maintenance", maintenance)
        .post("/v1/maintenance", "Request maintenance", maintain)
        .post("/v1/maintenance/report", "Report about maintenance", report_work)
        .post("/v1/nodes/{name}/quarantine", "Begin or end a quarantine", quarantine)
        .delete("/v1/nodes/{name}", "Remove a server", remove)
        .post("/v1/nodes/{name}/rights", "Allow a server more groups", extend_rights)
        .get("/v1/logs/{group}", "Show the last lines of a service", logs)
        .get("/v1/environments/{group}", "Show the environment of a service", environment)
        .get("/v1/build-directories/{group}", "Show where releases are built", build_directory)
        .post("/v1/web/links", "Make a link that signs in to the web page", make_link)
        .post("/v1/notifications/trials", "Send a test to each destination", try_notifications)
}

pub(crate) type Node = State<NodeHandle>;
pub(crate) type Reply<T> = Result<Json<T>, Problem>;

/// JSON body of a request. Errors in it are reported as a [`Problem`].
#[derive(FromRequest)]
#[from_request(via(Json), rejection(Problem))]
pub(crate) struct Body<T>(pub(crate) T);

/// Query string of a request.
#[derive(FromRequestParts)]
#[from_request(via(axum::extract::Query), rejection(Problem))]
pub(crate) struct Query<T>(pub(crate) T);

pub(crate) async fn look<T: Send + 'static>(
    node: &NodeHandle,
    view: impl FnOnce(&node::Node, Instant) -> T + Send + 'static,
) -> Reply<T> {
    node.look(view).await.map(Json).ok_or_else(|| Problem::busy("the node is shutting down"))
}

pub(crate) fn parsed<T: std::str::FromStr<Err: ToString>>(text: &str) -> Result<T, Problem> {
    text.parse().map_err(|error: T::Err| Problem::refused(error.to_string()))
}

pub(crate) async fn operate(node: &NodeHandle, operation: Operation) -> Reply<Accepted> {
    let mut accepted = Accepted::default();
    match node.operate(operation).await? {
        Answer::Done => {}
        Answer::Rollout(rollout) => accepted.rollout = Some(rollout.to_string()),
        Answer::Maintenance(maintenance) => accepted.maintenance = Some(maintenance),
        Answer::CutOff => accepted.waits_for_quorum = true,
    }
    Ok(Json(accepted))
}

#[derive(Deserialize, JsonSchema)]
pub(crate) struct Which {
    /// Id of the rollout. Without it the latest one is meant.
    id: Option<String>,
}

pub(crate) async fn rollout(
    State(node): Node,
    Path(group): Path<String>,
    Query(which): Query<Which>,
) -> Reply<view::RolloutView> {
    let name: GroupName = parsed(&group)?;
    let id = which.id.as_deref().map(parsed::<RolloutId>).transpose()?;
    let question = Question::Rollout(name.clone(), id);
    if let Some(Some(view)) = node.ask_leader::<Option<view::RolloutView>>(&question).await {
        return Ok(Json(view));
    }
    let Json(found) = look(&node, move |this, now| view::rollout(this, now, &name, id)).await?;
    let none = || match id {
        Some(id) => Problem::unknown(format!("there is no rollout {id} on {group}")),
        None => Problem::unknown(format!("there was no rollout on {group} yet")),
    };
    found.map(Json).ok_or_else(none)
}

async fn past_rollouts(
    State(node): Node,
    Path(group): Path<String>,
) -> Reply<Vec<view::PastRollout>> {
    let name: GroupName = parsed(&group)?;
    let found = look(&node, move |this, _| view::past_rollouts(this, &name)).await?.0;
    found.map(Json).ok_or_else(|| Problem::unknown(format!("there is no group {group}")))
}

async fn balancer(State(node): Node, Path(group): Path<String>) -> Reply<view::BalancerView> {
    let name: GroupName = parsed(&group)?;
    let state_file = crate::balancer::state_file_path(&node.haproxy_socket, &name);
    let viewed = look(&node, move |this, now| view::balancer(this, now, &name, state_file));
    let found = viewed.await?.0;
    found.map(Json).ok_or_else(|| Problem::unknown(format!("there is no group {group}")))
}

async fn order(
    State(node): Node,
    Path(group): Path<String>,
    Body(body): Body<OrderRequest>,
) -> Reply<Accepted> {
    let OrderRequest { order, person } = body;
    operate(&node, Operation::Steer { group: parsed(&group)?, order, person }).await
}

async fn act(
    State(node): Node,
    Path(group): Path<String>,
    Body(body): Body<ActionRequest>,
) -> Reply<Accepted> {
    overview::act(&node, parsed(&group)?, body).await.map(Json)
}

async fn make_link(State(node): Node, Body(body): Body<ByPerson>) -> Reply<Link> {
    node.web.link(body.person).map(Json)
}

async fn try_notifications(State(node): Node, Body(body): Body<ByPerson>) -> Json<Vec<Trial>> {
    Json(node.notifier.try_all(&node, &body.person).await)
}

async fn settle_task(
    State(node): Node,
    Path((group, task)): Path<(String, String)>,
    Body(body): Body<TaskRequest>,
) -> Reply<Accepted> {
    let (group, task) = (parsed(&group)?, parsed(&task)?);
    let TaskRequest { is_done, person } = body;
    operate(&node, Operation::SettleTask { group, task, is_done, person }).await
}

async fn deploy(State(node): Node, Body(body): Body<DeployRequest>) -> Reply<Accepted> {
    let DeployRequest { group, release: text, direction, person } = body;
    let (name, wanted) = (group.clone(), text.clone());
    let Json(found) = look(&node, move |this, _| view::find_release(this, &name, &wanted)).await?;
    let release = found.ok_or_else(|| {
        Problem::refused(format!(
            "{group} has no release {text}; to list those that it has: baton releases"
        ))
    })?;
    let deploy = Operation::Deploy { group: group.clone(), release, direction, person };
    start_rollout(&node, &group, deploy).await
}

/// Orders a rollout. The order names the group's generation, so it fails if a new server gets ready at the same moment. The
/// order is then repeated, unless another rollout has come first.
pub(super) async fn start_rollout(
    node: &NodeHandle,
    group: &GroupName,
    order: Operation,
) -> Reply<Accepted> {
    let state = async || {
        let name = group.clone();
        let of = |group: &Group| {
            group.active().is_none().then(|| (group.generation, group.last_rollout()))
        };
        node.look(move |this, _| of(this.fleet().groups().get(&name)?)).await.flatten()
    };
    for _ in 1..ORDERS_MAX {
        let before = state().await;
        let answer = operate(node, order.clone()).await;
        let is_conflict = answer.as_ref().is_err_and(|it| it.kind == ProblemKind::Conflict);
        let is_overtaken = |(old, new): ((_, _), (_, _))| old.0 != new.0 && old.1 == new.1;
        if !is_conflict || !before.zip(state().await).is_some_and(is_overtaken) {
            return answer;
        }
    }
    operate(node, order).await
}

async fn restart(
    State(node): Node,
    Path(group): Path<String>,
    Body(body): Body<RestartRequest>,
) -> Reply<Accepted> {
    let RestartRequest { node: only, person } = body;
    let group: GroupName = parsed(&group)?;
    start_rollout(&node, &group, Operation::Restart { group: group.clone(), node: only, person })
        .await
}

async fn leave(
    State(node): Node,
    Path(group): Path<String>,
    Body(body): Body<ByPerson>,
) -> Reply<Accepted> {
    operate(&node, Operation::LeaveGroup { group: parsed(&group)?, person: body.person }).await
}

async fn measure_gate(
    State(node): Node,
    Path((group, gate)): Path<(String, String)>,
) -> Reply<view::GateView> {
    let (group, gate): (GroupName, GateName) = (parsed(&group)?, parsed(&gate)?);
    let here = look(&node, |this, _| this.config().name.to_string()).await?.0;
    let result = node.measure(group, &gate).await.map_err(Problem::refused)?;
    Ok(Json(view::GateView::new(&gate, here, Some(&result))))
}

async fn plan(State(node): Node, Body(body): Body<PlanRequest>) -> Reply<view::Plan> {
    let PlanRequest { group, release, directory } = body;
    let mut obstacles = Vec::new();
    let planned = match (release, directory) {
        (Some(release), _) => view::Planned::Release(release),
        (None, None) => view::Planned::Nothing,
        (None, Some(directory)) => {
            if !node.publishes() {
                obstacles.push(SeedError::NotAPublisher.to_string());
            }
            let inspected = tokio::task::spawn_blocking(move || store::inspect(&directory)).await;
            match inspected.map_err(Problem::busy)? {
                Ok((service, tasks)) => view::Planned::New(service, tasks),
                Err(error) => {
                    obstacles.push(error.to_string());
                    view::Planned::Nothing
                }
            }
        }
    };
    let orders = {
        let group = group.clone();
        look(&node, move |this, _| this.check_orders(&group).err().map(|it| it.to_string()))
    };
    obstacles.extend(orders.await?.0);
    let mut plan = plan_of(&node, group, planned).await?;
    obstacles.extend(plan.blocked.take());
    plan.blocked = (!obstacles.is_empty()).then(|| obstacles.join("; "));
    Ok(Json(plan))
}

/// Returns the plan for a release. Right after a restart of daemons or an election, it would name obstacles that are about to
/// vanish, so the mesh gets time to settle.
pub(crate) async fn plan_of(
    node: &NodeHandle,
    group: GroupName,
    planned: view::Planned,
) -> Result<view::Plan, Problem> {
    let until = tokio::time::Instant::now() + SETTLES_WITHIN;
    loop {
        let name = group.clone();
        let is_joining = look(node, move |this, _| view::is_joining(this, &name)).await?.0;
        let plan = present_plan(node, group.clone(), planned.clone()).await;
        let is_provisional = is_joining || plan.as_ref().is_ok_and(|plan| plan.is_provisional);
        if !is_provisional || tokio::time::Instant::now() >= until {
            return plan;
        }
        tokio::time::sleep(PLAN_AGAIN_AFTER).await;
    }
}

/// Returns the plan of the leader, or that of this node if no other node leads.
async fn present_plan(
    node: &NodeHandle,
    group: GroupName,
    planned: view::Planned,
) -> Result<view::Plan, Problem> {
    let question = Question::Plan(group.clone(), planned.clone());
    if let Some(plan) = node.ask_leader::<view::Plan>(&question).await {
        return Ok(plan);
    }
    let plan = look(node, move |this, now| view::plan(this, now, &group, &planned));
    plan.await?.0.map_err(Problem::refused)
}

async fn seed(State(node): Node, Body(body): Body<SeedRequest>) -> Reply<view::SeededView> {
    let SeedRequest { source, service, version, origin } = body;
    seed_and_register(&node, Seed { source, service, version, origin }).await
}

/// Makes a release, and registers it in the mesh.
pub(crate) async fn seed_and_register(node: &NodeHandle, seed: Seed) -> Reply<view::SeededView> {
    let seeded = node.seed(seed).await.map_err(|error| match error {
        SeedError::Ending => Problem::busy(error),
        SeedError::Incomplete(_) => Problem::new(ProblemKind::Conflict, error),
        _ => Problem::refused(error),
    })?;
    let header = seeded.header.header().map_err(Problem::refused)?;
    let registered = node.operate(Operation::Register { header: seeded.header.clone() }).await;
    let obstacle = match registered {
        Ok(_) => None,
        Err(Failure::NoQuorum(why)) => Some(format!("no quorum: {why}")),
        Err(other) => return Err(other.into()),
    };
    Ok(Json(view::SeededView {
        release: seeded.header.id().to_string(),
        service: header.service.to_string(),
        version: header.version.to_string(),
        size_bytes: header.size_bytes,
        files: header.files,
        known: seeded.known,
        registered: obstacle.is_none(),
        obstacle,
    }))
}

async fn set_group(
    State(node): Node,
    Path(group): Path<String>,
    Body(body): Body<GroupRequest>,
) -> Reply<Accepted> {
    let (group, GroupRequest { change, person }) = (parsed(&group)?, body);
    operate(&node, Operation::SetGroup { group, change, person }).await
}

async fn set_credential(State(node): Node, Body(body): Body<CredentialRequest>) -> Reply<Accepted> {
    let CredentialRequest { credential, person } = body;
    operate(&node, Operation::SetCredential { credential, person }).await
}

async fn announce_token(State(node): Node, Body(body): Body<TokenRequest>) -> Reply<Accepted> {
    let TokenRequest { grant, person } = body;
    operate(&node, Operation::AnnounceToken { grant, person }).await
}

async fn withdraw_token(
    State(node): Node,
    Path(token): Path<String>,
    Body(body): Body<ByPerson>,
) -> Reply<Accepted> {
    let token: KeyId = parsed(&token)?;
    operate(&node, Operation::WithdrawToken { token, person: body.person }).await
}

async fn extend_rights(
    State(handle): Node,
    Path(name): Path<String>,
    Body(body): Body<RightsRequest>,
) -> Reply<Accepted> {
    let (node, RightsRequest { rights, person }): (NodeName, _) = (parsed(&name)?, body);
    operate(&handle, Operation::ExtendRights { node, rights, person }).await
}

async fn take_over(State(node): Node, Body(body): Body<TakeoverRequest>) -> Reply<Accepted> {
    let TakeoverRequest { takeover, as_is, person } = body;
    operate(&node, Operation::TakeOver { takeover, as_is, person }).await
}

async fn override_permit(
    State(node): Node,
    Path(permit): Path<String>,
    Body(body): Body<OverrideRequest>,
) -> Reply<Accepted> {
    let permit: PermitId = parsed(&permit)?;
    let OverrideRequest { fenced, reason, person } = body;
    operate(&node, Operation::Override { permit, fenced, reason, person }).await
}

/// Returns all maintenance, as the leader sees it.
async fn maintenance(State(node): Node) -> Reply<Vec<view::MaintenanceView>> {
    match node.ask_leader(&Question::Maintenance).await {
        Some(views) => Ok(Json(views)),
        None => look(&node, view::maintenance).await,
    }
}

async fn maintain(State(node): Node, Body(body): Body<MaintenanceRequest>) -> Reply<Accepted> {
    let MaintenanceRequest { node: server, work, reboots, person } = body;
    operate(&node, Operation::Maintain { node: server, work, person, reboots }).await
}

async fn report_work(State(node): Node, Body(body): Body<WorkReport>) -> Reply<Accepted> {
    let WorkReport { node: server, maintenance, state, person } = body;
    operate(&node, Operation::ReportWork { node: server, maintenance, state, person }).await
}

async fn quarantine(
    State(handle): Node,
    Path(name): Path<String>,
    Body(body): Body<QuarantineRequest>,
) -> Reply<Accepted> {
    let (node, QuarantineRequest { group, on, person }): (NodeName, _) = (parsed(&name)?, body);
    operate(&handle, Operation::Quarantine { group, node, on, person }).await
}

async fn remove(
    State(handle): Node,
    Path(name): Path<String>,
    Body(body): Body<ByPerson>,
) -> Reply<Accepted> {
    let node: NodeName = parsed(&name)?;
    operate(&handle, Operation::Remove { node, person: body.person }).await
}

#[derive(Deserialize, JsonSchema)]
struct Lines {
    /// Number of lines; by default 50.
    lines: Option<u32>,
}

async fn environment(State(node): Node, Path(group): Path<String>) -> Reply<ServiceEnvironment> {
    node.environment(parsed(&group)?).await.map(Json).map_err(Problem::refused)
}

/// Returns the directory at which releases for a group are built. It is that of the service, because builds write their own path
/// into files, such as those of a virtual environment.
async fn build_directory(State(node): Node, Path(group): Path<String>) -> Reply<PathBuf> {
    let group: GroupName = parsed(&group)?;
    if !node.publishes() {
        return Err(Problem::refused(SeedError::NotAPublisher));
    }
    if let Some(unit) = node.unit(&group) {
        return Ok(Json(unit.directory.clone()));
    }
    if !systemd::runs_this_process() {
        let text = "the [build] in its baton.toml needs systemd, which has not started baton here. Build the files first, and \
                    deploy their directory";
        return Err(Problem::refused(text));
    }
    let name = group.to_string();
    let others = look(&node, move |this, _| {
        let own = this.id().to_string();
        let others = view::nodes(this).into_iter();
        let others = others.filter(|it| it.id != own && it.groups.contains(&name));
        others.map(|it| it.name).collect::<Vec<_>>()
    });
    Err(Problem::refused(format!(
        "the [build] in its baton.toml runs where the service will find its files, and this server does not run {group}. Run \
         this command on another one: {}",
        others.await?.0.join(", ")
    )))
}

async fn logs(
    State(node): Node,
    Path(group): Path<String>,
    Query(query): Query<Lines>,
) -> Reply<Vec<String>> {
    let group: GroupName = parsed(&group)?;
    let lines = query.lines.unwrap_or(50).min(LINES_MAX);
    let read = tokio::task::spawn_blocking(move || node.tail(&group, lines)).await;
    read.map(Json).map_err(Problem::busy)
}

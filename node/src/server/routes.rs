//! Table of the calls of the API.

use axum::Json;
use axum::extract::State;

use super::handlers::{
    Monitored, Node, events, groups, look, members, monitoring, plans, releases, rollouts,
    transfers,
};
use super::openapi::Api;
use crate::api::export::Export;
use crate::api::view;
use crate::monitor::overview;

pub(super) fn all() -> Api {
    Api::new()
        .get("/v1/openapi.json", "Describe this API", async || Json(all().document()))
        .get("/v1/status", "Show the mesh and its groups", async |State(monitor): Monitored| {
            overview::status(&monitor).await.map(Json)
        })
        .get(
            "/v1/overview",
            "Show the mesh with all servers and its recent past",
            async |State(monitor): Monitored| overview::overview(&monitor).await.map(Json),
        )
        .get("/v1/events", "List the latest events", events::list)
        .get("/v1/events/stream", "Follow the events", events::stream)
        .get("/v1/nodes", "List the members", async |State(node): Node| {
            look(&node, |it, _| view::nodes(it)).await
        })
        .get("/v1/groups", "List the groups", async |State(monitor): Monitored| {
            overview::status(&monitor).await.map(|it| Json(it.groups))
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
        .post("/v1/transfers", "Fetch a release to this server", transfers::fetch)
        .post("/v1/scrub", "Begin to check and repair the releases here", transfers::scrub)
        .get("/v1/audit", "Show the audit log", async |State(node): Node| {
            look(&node, |it, _| view::audit(it)).await
        })
        .get("/v1/export", "Show the mesh as an archive has it", async |State(node): Node| {
            look(&node, Export::of).await
        })
        .get("/v1/health", "Ask all servers for a self-check", async |State(monitor): Monitored| {
            Json(monitor.check_health().await)
        })
        .get("/v1/balancers/{group}", "Show a group as its balancer needs it", groups::balancer)
        .get("/v1/rollouts/{group}", "Show a rollout", rollouts::rollout)
        .post("/v1/rollouts/{group}/orders", "Steer the rollout under way", rollouts::order)
        .post("/v1/rollouts/{group}/actions", "Give an order that a rollout offers", rollouts::act)
        .post("/v1/rollouts/{group}/tasks/{task}", "Settle a task", rollouts::settle_task)
        .post("/v1/rollouts", "Start a rollout", rollouts::deploy)
        .post("/v1/plan", "Preview a rollout", plans::plan)
        .post("/v1/seed", "Make a release", releases::seed)
        .get("/v1/seeds", "Show the releases in the making", releases::seeds)
        .post("/v1/groups/{group}", "Change a policy", groups::set_group)
        .get("/v1/groups/{group}/rollouts", "List past rollouts", rollouts::past_rollouts)
        .post("/v1/groups/{group}/restart", "Restart the services", rollouts::restart)
        .post("/v1/groups/{group}/leave", "Take this server out of a group", groups::leave)
        .post("/v1/groups/{group}/gates/{gate}", "Measure a gate once", groups::measure_gate)
        .get("/v1/credentials", "List the signing keys", async |State(node): Node| {
            look(&node, |it, _| view::credentials(it)).await
        })
        .post("/v1/credentials", "Add or revoke a signing key", members::set_credential)
        .get("/v1/tokens", "List the join tokens", async |State(node): Node| {
            look(&node, |it, _| view::join_tokens(it)).await
        })
        .post("/v1/tokens", "Announce a join token", members::announce_token)
        .delete("/v1/tokens/{token}", "Withdraw a join token", members::withdraw_token)
        .post("/v1/level", "Raise the level of the mesh", members::raise_level)
        .post("/v1/takeover", "Go on as the only voter", members::take_over)
        .post("/v1/permits/{permit}/override", "Close a permit by hand", rollouts::override_permit)
        .get("/v1/maintenance", "List all maintenance", members::maintenance)
        .post("/v1/maintenance", "Request maintenance", members::maintain)
        .post("/v1/maintenance/report", "Report about maintenance", members::report_work)
        .post("/v1/nodes/{name}/quarantine", "Begin or end a quarantine", members::quarantine)
        .delete("/v1/nodes/{name}", "Remove a server", members::remove)
        .post("/v1/nodes/{name}/rights", "Allow a server more groups", members::extend_rights)
        .get("/v1/logs/{group}", "Show the last lines of a service", groups::logs)
        .get("/v1/environments/{group}", "Show the environment of a service", groups::environment)
        .get(
            "/v1/build-directories/{group}",
            "Show where releases are built",
            releases::build_directory,
        )
        .post("/v1/web/links", "Make a link that signs in to the web page", monitoring::make_link)
        .post(
            "/v1/notifications/trials",
            "Send a test to each destination",
            monitoring::try_notifications,
        )
}

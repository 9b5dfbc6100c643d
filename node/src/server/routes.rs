//! Maps each endpoint of the API to its handler. The compiler checks the handler's types against
//! the [route table](baton_api::routes).

use axum::Json;
use axum::extract::State;

use super::ApiState;
use super::endpoints::RecordingRouter;
use super::handlers::{
    MonitorExtractor, NodeExtractor, builds, documents, events, groups, inspect, members,
    monitoring, plans, releases, rollouts, settings, snippets, transfers,
};
#[cfg(test)]
use super::openapi::{DescribeFn, DescribedHandler};
use super::signature::{Returns, Signature, Takes};
use crate::monitor::{deployers, overview};
use axum::handler::Handler;
use baton_api::export::Export;
use baton_api::routes::ApiRoute;
use baton_api::{routes, view};

/// The published OpenAPI document. A test in `openapi` compares it with the handlers.
const OPENAPI: &str = include_str!("../../../docs/openapi.json");

pub(super) struct ApiRouter {
    pub(super) endpoints: RecordingRouter<ApiState>,
    #[cfg(test)]
    pub(super) descriptions: Vec<(&'static str, DescribeFn)>,
}

/// Outside of tests, a handler needs no description.
#[cfg(not(test))]
trait DescribedHandler<Arguments> {}
#[cfg(not(test))]
impl<H, Arguments> DescribedHandler<Arguments> for H {}

impl ApiRouter {
    fn new() -> Self {
        Self {
            endpoints: RecordingRouter::new(),
            #[cfg(test)]
            descriptions: Vec::new(),
        }
    }

    /// Adds an endpoint. Its handler must take and return the types of the route.
    fn add<H, T, Arguments, I, A>(mut self, route: ApiRoute<I, A>, handler: H) -> Self
    where
        H: Handler<T, ApiState>
            + Signature<Arguments, Output: Returns<A>>
            + DescribedHandler<Arguments>,
        T: 'static,
        Arguments: Takes<I>,
    {
        #[cfg(test)]
        self.descriptions.push((route.summary, H::DESCRIBE));
        self.endpoints = self.endpoints.add(route, handler);
        self
    }
}

pub(super) fn all() -> ApiRouter {
    ApiRouter::new()
        .add(routes::openapi(), async || {
            Json(serde_json::from_str(OPENAPI).unwrap_or(serde_json::Value::Null))
        })
        .add(routes::status(), async |State(monitor): MonitorExtractor| {
            overview::status(&monitor).await.map(Json)
        })
        .add(routes::overview(), async |State(monitor): MonitorExtractor| {
            overview::overview(&monitor).await.map(Json)
        })
        .add(routes::events(), events::list)
        .add(routes::event_stream(), events::stream)
        .add(routes::nodes(), async |State(node): NodeExtractor| {
            inspect(&node, |it, _| view::nodes(it)).await
        })
        .add(routes::groups(), async |State(monitor): MonitorExtractor| {
            overview::status(&monitor).await.map(|it| Json(it.groups))
        })
        .add(routes::releases(), async |State(node): NodeExtractor| {
            inspect(&node, |it, _| view::releases(it)).await
        })
        .add(routes::jobs(), groups::jobs)
        .add(routes::permits(), async |State(node): NodeExtractor| {
            inspect(&node, |it, _| view::permits(it)).await
        })
        .add(routes::transfers(), async |State(node): NodeExtractor| {
            inspect(&node, |it, _| view::transfers(it)).await
        })
        .add(routes::fetch(), transfers::fetch)
        .add(routes::prefetch(), transfers::prefetch)
        .add(routes::remove_release(), transfers::remove_release)
        .add(routes::queue(), rollouts::queue)
        .add(routes::release_servers(), transfers::servers)
        .add(routes::scrub(), transfers::scrub)
        .add(routes::scrub_servers(), transfers::scrub_servers)
        .add(routes::audit(), async |State(node): NodeExtractor| {
            inspect(&node, |it, _| view::audit(it)).await
        })
        .add(routes::export(), async |State(node): NodeExtractor| {
            inspect(&node, Export::from_node).await
        })
        .add(routes::health(), async |State(monitor): MonitorExtractor| {
            Json(monitor.check_health().await)
        })
        .add(routes::deployers(), async |State(node): NodeExtractor| {
            Json(deployers::fetch(&node).await)
        })
        .add(routes::balancer(), groups::balancer)
        .add(routes::rollout(), rollouts::rollout)
        .add(routes::steer(), rollouts::steer)
        .add(routes::limit_rollback(), rollouts::limit_rollback)
        .add(routes::act(), rollouts::act)
        .add(routes::settle_task(), rollouts::settle_task)
        .add(routes::deploy(), rollouts::deploy)
        .add(routes::plan(), plans::plan)
        .add(routes::needs(), plans::unmet_requirements)
        .add(routes::seed(), releases::seed)
        .add(routes::seeds(), releases::seeds)
        .add(routes::set_group(), documents::change_policy)
        .add(routes::remove_group(), groups::remove)
        .add(routes::document(), documents::show)
        .add(routes::replace_document(), documents::replace)
        .add(routes::define_group(), documents::add_settings)
        .add(routes::set_up_balancer(), settings::set_up_balancer)
        .add(routes::set_lines(), snippets::set)
        .add(routes::lines_file(), snippets::write_handoff_file)
        .add(routes::waive_parity(), snippets::waive_consistency_check)
        .add(routes::change_settings(), settings::change)
        .add(routes::variables(), settings::variables)
        .add(routes::build_variables(), settings::build_variables)
        .add(routes::service_variables(), settings::service_variables)
        .add(routes::builds(), settings::builds)
        .add(routes::effects(), super::handlers::effects::effects)
        .add(routes::server_data(), members::server_data)
        .add(routes::reload(), settings::reload)
        .add(routes::past_rollouts(), rollouts::past_rollouts)
        .add(routes::sites(), rollouts::sites)
        .add(routes::restart(), rollouts::restart)
        .add(routes::leave_group(), groups::leave)
        .add(routes::measure_gate(), groups::measure_gate)
        .add(routes::credentials(), async |State(node): NodeExtractor| {
            inspect(&node, |it, _| view::credentials(it)).await
        })
        .add(routes::set_credential(), members::set_credential)
        .add(routes::tokens(), async |State(node): NodeExtractor| {
            inspect(&node, |it, _| view::join_tokens(it)).await
        })
        .add(routes::announce_token(), members::announce_token)
        .add(routes::withdraw_token(), members::withdraw_token)
        .add(routes::raise_level(), members::raise_level)
        .add(routes::take_over(), members::take_over)
        .add(routes::override_permit(), rollouts::override_permit)
        .add(routes::maintenance(), members::maintenance)
        .add(routes::maintain(), members::maintain)
        .add(routes::report_work(), members::report_work)
        .add(routes::quarantine(), members::quarantine)
        .add(routes::balancer_off(), members::balancer_off)
        .add(routes::roles(), members::roles)
        .add(routes::suspend(), groups::suspend)
        .add(routes::forget_balancers(), members::forget_balancers)
        .add(routes::remove_node(), members::remove)
        .add(routes::dismiss_node(), members::dismiss)
        .add(routes::leave(), members::leave)
        .add(routes::extend_rights(), members::extend_rights)
        .add(routes::logs(), groups::logs)
        .add(routes::output(), groups::log_page)
        .add(routes::environment(), groups::environment)
        .add(routes::build_directory(), builds::build_directory)
        .add(routes::builder(), builds::find_builder)
        .add(routes::call_builder(), builds::call_builder)
        .add(routes::upload_sources(), builds::upload_sources)
        .add(routes::make_link(), monitoring::create_link)
        .add(routes::try_notifications(), monitoring::send_test_notifications)
}

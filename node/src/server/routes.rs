//! Handler of each call of the API. The compiler compares its types with those in the [table](baton_api::routes).

use axum::Json;
use axum::extract::State;

use super::Served;
use super::calls::Calls;
use super::handlers::{
    Monitored, Node, builds, documents, events, groups, lines, look, members, monitoring, plans,
    releases, rollouts, settings, transfers,
};
#[cfg(test)]
use super::openapi::{Describe, Described};
use super::signature::{Returns, Signature, Takes};
use crate::monitor::{deployers, overview};
use axum::handler::Handler;
use baton_api::export::Export;
use baton_api::routes::Route;
use baton_api::{routes, view};

/// Published description of the API. A test in `openapi` compares it with the handlers.
const OPENAPI: &str = include_str!("../../../docs/openapi.json");

/// Calls of the API.
pub(super) struct Api {
    pub(super) calls: Calls<Served>,
    #[cfg(test)]
    pub(super) descriptions: Vec<(&'static str, Describe)>,
}

/// Outside of tests, a handler needs no description.
#[cfg(not(test))]
trait Described<Arguments> {}
#[cfg(not(test))]
impl<H, Arguments> Described<Arguments> for H {}

impl Api {
    fn new() -> Self {
        Self {
            calls: Calls::new(),
            #[cfg(test)]
            descriptions: Vec::new(),
        }
    }

    /// Adds a call. Its handler must take and return the types of the route.
    fn add<H, T, Arguments, I, A>(mut self, route: Route<I, A>, handler: H) -> Self
    where
        H: Handler<T, Served> + Signature<Arguments, Output: Returns<A>> + Described<Arguments>,
        T: 'static,
        Arguments: Takes<I>,
    {
        #[cfg(test)]
        self.descriptions.push((route.summary, H::DESCRIBE));
        self.calls = self.calls.add(route, handler);
        self
    }
}

pub(super) fn all() -> Api {
    Api::new()
        .add(routes::openapi(), async || {
            Json(serde_json::from_str(OPENAPI).unwrap_or(serde_json::Value::Null))
        })
        .add(routes::status(), async |State(monitor): Monitored| {
            overview::status(&monitor).await.map(Json)
        })
        .add(routes::overview(), async |State(monitor): Monitored| {
            overview::overview(&monitor).await.map(Json)
        })
        .add(routes::events(), events::list)
        .add(routes::event_stream(), events::stream)
        .add(routes::nodes(), async |State(node): Node| look(&node, |it, _| view::nodes(it)).await)
        .add(routes::groups(), async |State(monitor): Monitored| {
            overview::status(&monitor).await.map(|it| Json(it.groups))
        })
        .add(routes::releases(), async |State(node): Node| {
            look(&node, |it, _| view::releases(it)).await
        })
        .add(routes::jobs(), async |State(node): Node| {
            look(&node, |it, _| view::jobs(it.cluster(), baton_host::clock::wall())).await
        })
        .add(routes::permits(), async |State(node): Node| {
            look(&node, |it, _| view::permits(it)).await
        })
        .add(routes::transfers(), async |State(node): Node| {
            look(&node, |it, _| view::transfers(it)).await
        })
        .add(routes::fetch(), transfers::fetch)
        .add(routes::scrub(), transfers::scrub)
        .add(routes::audit(), async |State(node): Node| look(&node, |it, _| view::audit(it)).await)
        .add(routes::export(), async |State(node): Node| look(&node, Export::of).await)
        .add(routes::health(), async |State(monitor): Monitored| Json(monitor.check_health().await))
        .add(routes::deployers(), async |State(node): Node| Json(deployers::of(&node).await))
        .add(routes::balancer(), groups::balancer)
        .add(routes::rollout(), rollouts::rollout)
        .add(routes::steer(), rollouts::order)
        .add(routes::limit_rollback(), rollouts::limit_rollback)
        .add(routes::act(), rollouts::act)
        .add(routes::settle_task(), rollouts::settle_task)
        .add(routes::deploy(), rollouts::deploy)
        .add(routes::plan(), plans::plan)
        .add(routes::needs(), plans::lacking)
        .add(routes::seed(), releases::seed)
        .add(routes::seeds(), releases::seeds)
        .add(routes::set_group(), groups::set_group)
        .add(routes::remove_group(), groups::remove)
        .add(routes::document(), documents::show)
        .add(routes::replace_document(), documents::replace)
        .add(routes::define_group(), settings::define)
        .add(routes::set_up_balancer(), settings::set_up_balancer)
        .add(routes::set_lines(), lines::set)
        .add(routes::lines_file(), lines::file)
        .add(routes::waive_parity(), lines::waive)
        .add(routes::change_settings(), settings::change)
        .add(routes::variables(), settings::variables)
        .add(routes::build_variables(), settings::build_variables)
        .add(routes::service_variables(), settings::service_variables)
        .add(routes::builds(), settings::builds)
        .add(routes::effects(), settings::effects)
        .add(routes::server_data(), members::data)
        .add(routes::reload(), settings::reload)
        .add(routes::past_rollouts(), rollouts::past_rollouts)
        .add(routes::sites(), rollouts::sites)
        .add(routes::restart(), rollouts::restart)
        .add(routes::leave_group(), groups::leave)
        .add(routes::measure_gate(), groups::measure_gate)
        .add(routes::credentials(), async |State(node): Node| {
            look(&node, |it, _| view::credentials(it)).await
        })
        .add(routes::set_credential(), members::set_credential)
        .add(routes::tokens(), async |State(node): Node| {
            look(&node, |it, _| view::join_tokens(it)).await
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
        .add(routes::output(), groups::output)
        .add(routes::environment(), groups::environment)
        .add(routes::build_directory(), builds::directory)
        .add(routes::builder(), builds::find)
        .add(routes::call_builder(), builds::call)
        .add(routes::make_link(), monitoring::make_link)
        .add(routes::try_notifications(), monitoring::try_notifications)
}

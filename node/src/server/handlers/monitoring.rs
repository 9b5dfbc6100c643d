//! Calls for the web page and for notifications.

use axum::Json;
use axum::extract::State;

use super::{Body, Monitored, Reply};
use crate::server::access::Access;
use baton_api::monitoring::{Link, Trial};
use baton_api::request::ByPerson;

pub(crate) async fn make_link(
    State(access): State<Access>,
    Body(body): Body<ByPerson>,
) -> Reply<Link> {
    access.link(body.person).map(Json)
}

pub(crate) async fn try_notifications(
    State(monitor): Monitored,
    Body(body): Body<ByPerson>,
) -> Json<Vec<Trial>> {
    Json(monitor.notifier.try_all(&monitor, &body.person).await)
}

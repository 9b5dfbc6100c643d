//! Calls for the web page and for notifications.

use axum::Json;
use axum::extract::State;

use super::{Body, Node, Reply};
use crate::api::request::ByPerson;
use crate::monitor::notifications::Trial;
use crate::server::access::Link;

pub(crate) async fn make_link(State(node): Node, Body(body): Body<ByPerson>) -> Reply<Link> {
    node.web.link(body.person).map(Json)
}

pub(crate) async fn try_notifications(
    State(node): Node,
    Body(body): Body<ByPerson>,
) -> Json<Vec<Trial>> {
    Json(node.notifier.try_all(&node, &body.person).await)
}

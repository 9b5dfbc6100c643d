//! Handlers that create sign-in links for the web page, and send test notifications.

use axum::Json;
use axum::extract::State;

use super::{Body, MonitorExtractor, Reply};
use crate::server::web_auth::WebAuth;
use baton_api::monitoring::{NotificationTestResult, SignInLink};
use baton_api::request::AdminRequest;

pub(crate) async fn create_link(
    State(auth): State<WebAuth>,
    Body(body): Body<AdminRequest>,
) -> Reply<SignInLink> {
    auth.create_link(body.person).map(Json)
}

pub(crate) async fn send_test_notifications(
    State(monitor): MonitorExtractor,
    Body(body): Body<AdminRequest>,
) -> Json<Vec<NotificationTestResult>> {
    Json(monitor.notifier.send_test(&monitor, &body.person).await)
}

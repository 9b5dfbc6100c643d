//! The node's web page. It is rendered on the server, and kept up to date by server-sent events.
//! Without a sign-in it accepts no commands, and by default shows nothing.
//!
//! `page.js` and `page.css` are embedded in the binary, and need no build step.

mod live;
mod pages;
mod security;

use std::sync::Arc;

use axum::extract::{DefaultBodyLimit, Path, State};
use axum::http::header::{AUTHORIZATION, CONTENT_TYPE};
use axum::http::{HeaderMap, StatusCode, Uri};
use axum::response::{Html, IntoResponse, Response};
use axum::routing::{get, post};
use axum::{Json, Router, middleware};
use baton_base::id::GroupName;
use futures::future::BoxFuture;
use serde::Deserialize;
use tokio::net::TcpListener;

use crate::monitor::{Monitor, overview};
use crate::server::handlers::rollouts::submit_confirmed_action;
use crate::server::handlers::{Body, Reply, parse_param};
use crate::server::web_auth::{WebAuth, WebSession};
use baton_api::error::ApiError;
use baton_api::request::{Accepted, ActionRequest};
use baton_api::view::Overview;
use live::OverviewCache;
use pages::Page;

const BODY_BYTES_MAX: usize = 4 * 1024;

/// The mesh that the page shows: the daemon's, or a simulated one.
pub trait WebBackend: Send + Sync {
    fn overview(&self) -> BoxFuture<'_, Result<Overview, ApiError>>;

    /// Submits an action that an admin has confirmed.
    fn act(
        &self,
        group: GroupName,
        request: ActionRequest,
    ) -> BoxFuture<'_, Result<Accepted, ApiError>>;
}

impl WebBackend for Monitor {
    fn overview(&self) -> BoxFuture<'_, Result<Overview, ApiError>> {
        Box::pin(overview::overview(self))
    }

    fn act(
        &self,
        group: GroupName,
        request: ActionRequest,
    ) -> BoxFuture<'_, Result<Accepted, ApiError>> {
        Box::pin(submit_confirmed_action(&self.node, group, request))
    }
}

/// All pages of one node. Cheap to clone.
#[derive(Clone)]
pub struct WebUi {
    backend: Arc<dyn WebBackend>,
    cache: Arc<OverviewCache>,
    auth: WebAuth,
    host_names: Arc<[String]>,
    needs_sign_in: bool,
}

impl WebUi {
    /// Browsers may request the page as localhost, by IP address, or under one of `names`.
    pub fn new(backend: Arc<dyn WebBackend>, auth: WebAuth, names: Vec<String>) -> Self {
        let cache = Arc::new(OverviewCache::new(Arc::clone(&backend)));
        Self { backend, cache, auth, host_names: names.into(), needs_sign_in: false }
    }

    /// Sets whether the mesh is shown only to admins who have signed in.
    #[must_use]
    pub fn with_sign_in_required(self, needs_sign_in: bool) -> Self {
        Self { needs_sign_in, ..self }
    }

    /// Rejects a browser that may not see the mesh.
    fn authorize(&self, headers: &HeaderMap) -> Result<(), ApiError> {
        if self.needs_sign_in {
            self.auth.session_user(session_token(headers)).map(drop)
        } else {
            Ok(())
        }
    }

    /// Serves the page. `extra_routes` has additional routes for the same port.
    pub async fn serve(self, listener: TcpListener, extra_routes: Router) {
        let static_file = |content_type: &'static str, text: &'static str| {
            get(async move || ([(CONTENT_TYPE, content_type)], text))
        };
        let router = Router::new()
            .route("/page.css", static_file("text/css; charset=utf-8", include_str!("page.css")))
            .route(
                "/page.js",
                static_file("text/javascript; charset=utf-8", include_str!("page.js")),
            )
            .route("/icon.svg", static_file("image/svg+xml", include_str!("icon.svg")))
            .route("/live", get(live::stream))
            .route("/session", post(sign_in).delete(sign_out))
            .route("/actions/{group}", post(act))
            .fallback(get(page))
            .with_state(self.clone())
            .merge(extra_routes)
            .layer(DefaultBodyLimit::max(BODY_BYTES_MAX))
            .layer(middleware::from_fn_with_state(self.host_names, security::check));
        crate::http::serve(listener, router).await;
    }
}

async fn page(State(ui): State<WebUi>, uri: Uri) -> Result<Response, ApiError> {
    // A browser cannot send the token with a page load, so this returns an empty frame that the
    // script fills.
    if ui.needs_sign_in {
        return Ok(Html(Page::from_path(uri.path()).document(None).into_string()).into_response());
    }
    let (page, overview) = (Page::from_path(uri.path()), ui.cache.get().await?);
    let status = if page.exists(&overview) { StatusCode::OK } else { StatusCode::NOT_FOUND };
    Ok((status, Html(page.document(Some(&overview)).into_string())).into_response())
}

#[derive(Deserialize)]
struct SignInRequest {
    code: String,
}

async fn sign_in(State(ui): State<WebUi>, Body(body): Body<SignInRequest>) -> Reply<WebSession> {
    ui.auth.sign_in(&body.code).map(Json)
}

async fn sign_out(State(ui): State<WebUi>, headers: HeaderMap) -> Json<()> {
    ui.auth.sign_out(session_token(&headers));
    Json(())
}

async fn act(
    State(ui): State<WebUi>,
    Path(group): Path<String>,
    headers: HeaderMap,
    Body(request): Body<ActionRequest>,
) -> Reply<Accepted> {
    let person = format!("{} (web page)", ui.auth.session_user(session_token(&headers))?);
    ui.backend.act(parse_param(&group)?, ActionRequest { person, ..request }).await.map(Json)
}

/// The token is not a cookie, because a browser would also send a cookie to all other ports of
/// localhost.
fn session_token(headers: &HeaderMap) -> &str {
    let value = headers.get(AUTHORIZATION).and_then(|value| value.to_str().ok());
    value.and_then(|value| value.strip_prefix("Bearer ")).unwrap_or_default()
}

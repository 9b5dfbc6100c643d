//! Web page of a node: rendered here, and kept current by server-sent events. Without a sign-in, it gives no orders,
//! and by default shows nothing.
//!
//! * `pages`: HTML of each view; `live`: changes for the browsers that have a page open
//! * `guard`: protection against other sites in the same browser
//! * `page.js`, `page.css`: the only other files. They are part of the program, and need no build

mod guard;
mod live;
mod pages;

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
use crate::server::access::{Access, Session};
use crate::server::handlers::rollouts::give_offered_order;
use crate::server::handlers::{Body, Reply, parsed};
use baton_api::problem::Problem;
use baton_api::request::{Accepted, ActionRequest};
use baton_api::view::Overview;
use live::Latest;
use pages::Page;

/// Bytes of a request's body.
const BODY_BYTES_MAX: usize = 4 * 1024;

/// Mesh that a page shows: that of the daemon, or a simulated one.
pub trait Source: Send + Sync {
    /// Returns the present state.
    fn overview(&self) -> BoxFuture<'_, Result<Overview, Problem>>;

    /// Gives an order that a person has confirmed.
    fn act(
        &self,
        group: GroupName,
        request: ActionRequest,
    ) -> BoxFuture<'_, Result<Accepted, Problem>>;
}

impl Source for Monitor {
    fn overview(&self) -> BoxFuture<'_, Result<Overview, Problem>> {
        Box::pin(overview::overview(self))
    }

    fn act(
        &self,
        group: GroupName,
        request: ActionRequest,
    ) -> BoxFuture<'_, Result<Accepted, Problem>> {
        Box::pin(give_offered_order(&self.node, group, request))
    }
}

/// All pages of one node. Cheap to clone.
#[derive(Clone)]
pub struct Site {
    source: Arc<dyn Source>,
    latest: Arc<Latest>,
    access: Access,
    names: Arc<[String]>,
    needs_sign_in: bool,
}

impl Site {
    /// Creates the site. Browsers may ask for it under `names`, as localhost, and by an IP address.
    pub fn new(source: Arc<dyn Source>, access: Access, names: Vec<String>) -> Self {
        let latest = Arc::new(Latest::new(Arc::clone(&source)));
        Self { source, latest, access, names: names.into(), needs_sign_in: false }
    }

    /// Returns the site that shows the mesh only to people who have signed in, or to all.
    #[must_use]
    pub fn needing_sign_in(self, needs_sign_in: bool) -> Self {
        Self { needs_sign_in, ..self }
    }

    /// Refuses a browser that may not see the mesh.
    fn admit(&self, headers: &HeaderMap) -> Result<(), Problem> {
        if self.needs_sign_in { self.access.person(token(headers)).map(drop) } else { Ok(()) }
    }

    /// Answers browsers while the returned future is polled. `others` has further paths for the same port.
    pub async fn serve(self, listener: TcpListener, others: Router) {
        let file = |kind: &'static str, text: &'static str| {
            get(async move || ([(CONTENT_TYPE, kind)], text))
        };
        let router = Router::new()
            .route("/page.css", file("text/css; charset=utf-8", include_str!("page.css")))
            .route("/page.js", file("text/javascript; charset=utf-8", include_str!("page.js")))
            .route("/icon.svg", file("image/svg+xml", include_str!("icon.svg")))
            .route("/live", get(live::stream))
            .route("/session", post(sign_in).delete(sign_out))
            .route("/actions/{group}", post(act))
            .fallback(get(page))
            .with_state(self.clone())
            .merge(others)
            .layer(DefaultBodyLimit::max(BODY_BYTES_MAX))
            .layer(middleware::from_fn_with_state(self.names, guard::check));
        crate::http::serve(listener, router).await;
    }
}

async fn page(State(site): State<Site>, uri: Uri) -> Result<Response, Problem> {
    // A browser cannot send the token with this request. The script fills the frame.
    if site.needs_sign_in {
        return Ok(Html(Page::at(uri.path()).document(None).into_string()).into_response());
    }
    let (page, overview) = (Page::at(uri.path()), site.latest.get().await?);
    let status = if page.exists(&overview) { StatusCode::OK } else { StatusCode::NOT_FOUND };
    Ok((status, Html(page.document(Some(&overview)).into_string())).into_response())
}

#[derive(Deserialize)]
struct SignIn {
    code: String,
}

async fn sign_in(State(site): State<Site>, Body(body): Body<SignIn>) -> Reply<Session> {
    site.access.sign_in(&body.code).map(Json)
}

async fn sign_out(State(site): State<Site>, headers: HeaderMap) -> Json<()> {
    site.access.sign_out(token(&headers));
    Json(())
}

async fn act(
    State(site): State<Site>,
    Path(group): Path<String>,
    headers: HeaderMap,
    Body(request): Body<ActionRequest>,
) -> Reply<Accepted> {
    let person = format!("{} (web page)", site.access.person(token(&headers))?);
    site.source.act(parsed(&group)?, ActionRequest { person, ..request }).await.map(Json)
}

/// Returns the token of a session. It is no cookie, because a browser would also send that to all other ports of localhost.
fn token(headers: &HeaderMap) -> &str {
    let value = headers.get(AUTHORIZATION).and_then(|value| value.to_str().ok());
    value.and_then(|value| value.strip_prefix("Bearer ")).unwrap_or_default()
}

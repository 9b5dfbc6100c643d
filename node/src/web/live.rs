//! Live updates of a page, as server-sent events. Each event carries only the sections that have
//! changed.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use axum::extract::State;
use axum::http::HeaderMap;
use axum::response::IntoResponse;
use axum::response::sse::{Event, Sse};
use futures::StreamExt as _;
use serde::{Deserialize, Serialize};
use tokio::sync::Mutex;
use tokio::time::{Instant, sleep};

use super::pages::Page;
use super::{WebBackend, WebUi};
use crate::server::handlers::Query;
use baton_api::error::ApiError;
use baton_api::view::Overview;

/// Above this number of servers, updates are less frequent, because each one renders and sends the
/// table of all servers.
const MANY_SERVERS: usize = 100;

/// Changes between two updates are merged, so their number does not matter.
fn update_interval(overview: &Overview) -> Duration {
    Duration::from_millis(if overview.servers.len() > MANY_SERVERS { 1_000 } else { 500 })
}

/// The latest overview, shared by all browsers. Nothing is computed while no browser is connected.
pub(super) struct OverviewCache {
    backend: Arc<dyn WebBackend>,
    cached: Mutex<Option<(Instant, Arc<Overview>)>>,
}

impl OverviewCache {
    pub(super) fn new(backend: Arc<dyn WebBackend>) -> Self {
        Self { backend, cached: Mutex::default() }
    }

    pub(super) async fn get(&self) -> Result<Arc<Overview>, ApiError> {
        let mut cached = self.cached.lock().await;
        if let Some((_, overview)) =
            cached.as_ref().filter(|(at, it)| at.elapsed() < update_interval(it))
        {
            return Ok(Arc::clone(overview));
        }
        let overview = Arc::new(self.backend.overview().await?);
        *cached = Some((Instant::now(), Arc::clone(&overview)));
        Ok(overview)
    }
}

#[derive(Deserialize)]
pub(super) struct StreamQuery {
    page: String,
}

/// An update without changes serves as a keep-alive.
#[derive(Serialize)]
struct PageUpdate {
    title: String,
    /// Names for the header. A private page has them only after a sign-in.
    mesh: Option<String>,
    node: Option<String>,
    /// Ids of all sections, in order.
    order: Vec<String>,
    /// HTML of the sections that have changed, by id.
    changed: BTreeMap<String, String>,
}

/// A page that is open in one browser.
struct Viewer {
    cache: Arc<OverviewCache>,
    page: Page,
    section_hashes: BTreeMap<String, blake3::Hash>,
    interval: Duration,
}

impl Viewer {
    async fn next_update(&mut self) -> Option<PageUpdate> {
        sleep(self.interval).await;
        let overview = self.cache.get().await.ok()?;
        self.interval = update_interval(&overview);
        let old_hashes = std::mem::take(&mut self.section_hashes);
        let mut update = PageUpdate {
            title: self.page.title(&overview),
            mesh: overview.status.mesh.clone(),
            node: overview.status.node.clone(),
            order: Vec::new(),
            changed: BTreeMap::new(),
        };
        for section in self.page.sections(&overview) {
            let (id, html) = (section.id.clone(), section.html().into_string());
            let hash = blake3::hash(html.as_bytes());
            if old_hashes.get(&id) != Some(&hash) {
                update.changed.insert(id.clone(), html);
            }
            self.section_hashes.insert(id.clone(), hash);
            update.order.push(id);
        }
        Some(update)
    }
}

pub(super) async fn stream(
    State(ui): State<WebUi>,
    headers: HeaderMap,
    Query(query): Query<StreamQuery>,
) -> Result<impl IntoResponse, ApiError> {
    ui.authorize(&headers)?;
    let viewer = Viewer {
        cache: Arc::clone(&ui.cache),
        page: Page::from_path(&query.page),
        section_hashes: BTreeMap::new(),
        interval: Duration::ZERO,
    };
    let updates = futures::stream::unfold(viewer, async |mut viewer| {
        Some((Event::default().json_data(viewer.next_update().await?), viewer))
    });
    let updates = updates.take_while(move |_| std::future::ready(ui.authorize(&headers).is_ok()));
    // Without this header, an nginx in front of the page would buffer the events.
    Ok(([("x-accel-buffering", "no")], Sse::new(updates)))
}

//! Changes of a page, as server-sent events. Each event has the sections that differ from the last one.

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
use super::{Site, Source};
use crate::server::handlers::Query;
use baton_api::problem::Problem;
use baton_api::view::Overview;

/// Number of servers above which updates come less often, because each one renders and sends the table of all servers.
const MANY_SERVERS: usize = 100;

/// Returns the pause between two updates. Changes in between are joined, so their number does not matter.
fn pause_after(overview: &Overview) -> Duration {
    Duration::from_millis(if overview.servers.len() > MANY_SERVERS { 1_000 } else { 500 })
}

/// Latest overview, which all browsers share. Without a browser, nothing is computed.
pub(super) struct Latest {
    source: Arc<dyn Source>,
    last: Mutex<Option<(Instant, Arc<Overview>)>>,
}

impl Latest {
    pub(super) fn new(source: Arc<dyn Source>) -> Self {
        Self { source, last: Mutex::default() }
    }

    pub(super) async fn get(&self) -> Result<Arc<Overview>, Problem> {
        let mut last = self.last.lock().await;
        if let Some((_, overview)) = last.as_ref().filter(|(at, it)| at.elapsed() < pause_after(it))
        {
            return Ok(Arc::clone(overview));
        }
        let overview = Arc::new(self.source.overview().await?);
        *last = Some((Instant::now(), Arc::clone(&overview)));
        Ok(overview)
    }
}

#[derive(Deserialize)]
pub(super) struct Wanted {
    page: String,
}

/// Event for the browser. One without changes shows that the connection works.
#[derive(Serialize)]
struct Update {
    title: String,
    /// Ids of all sections, in order.
    order: Vec<String>,
    /// HTML of those that have changed.
    changed: BTreeMap<String, String>,
}

/// Page that is open in one browser.
struct Viewer {
    latest: Arc<Latest>,
    page: Page,
    shown: BTreeMap<String, blake3::Hash>,
    pause: Duration,
}

impl Viewer {
    async fn next(&mut self) -> Option<Update> {
        sleep(self.pause).await;
        let overview = self.latest.get().await.ok()?;
        self.pause = pause_after(&overview);
        let before = std::mem::take(&mut self.shown);
        let mut update = Update {
            title: self.page.title(&overview),
            order: Vec::new(),
            changed: BTreeMap::new(),
        };
        for section in self.page.sections(&overview) {
            let (id, html) = (section.id.clone(), section.html().into_string());
            let hash = blake3::hash(html.as_bytes());
            if before.get(&id) != Some(&hash) {
                update.changed.insert(id.clone(), html);
            }
            self.shown.insert(id.clone(), hash);
            update.order.push(id);
        }
        Some(update)
    }
}

pub(super) async fn stream(
    State(site): State<Site>,
    headers: HeaderMap,
    Query(wanted): Query<Wanted>,
) -> Result<impl IntoResponse, Problem> {
    site.admit(&headers)?;
    let viewer = Viewer {
        latest: Arc::clone(&site.latest),
        page: Page::at(&wanted.page),
        shown: BTreeMap::new(),
        pause: Duration::ZERO,
    };
    let updates = futures::stream::unfold(viewer, async |mut viewer| {
        Some((Event::default().json_data(viewer.next().await?), viewer))
    });
    let updates = updates.take_while(move |_| std::future::ready(site.admit(&headers).is_ok()));
    // Without this header, nginx in front of the page would hold the events back.
    Ok(([("x-accel-buffering", "no")], Sse::new(updates)))
}

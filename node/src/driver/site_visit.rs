//! Visits the live site through its balancer during a rollout, in the background.
//!
//! The balancer chooses the server, so the front page is requested until both the old and the new
//! release have responded. A tour is one pass over the page and its files, and a stop is one
//! request in a tour.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::time::Duration;

use baton_base::collect::CollectTree as _;
use baton_base::id::GroupName;
use baton_protocol::node::Input;
use baton_rollout::agent::visit::real_site::{
    FILES_MAX, SITE_VISIT_TIMEOUT, ServingRelease, SiteVisitRequest, SiteVisitResult,
};
use baton_rollout::agent::visit::{ResourceKind, VisitResponse, VisitResult, VisitedResource};

use super::Driver;
use crate::site_visitor::visitor;
use baton_balancer::nginx::VisitLog;
use baton_balancer::site_frontend::{self, FrontendLookup, SiteFrontend, VisitTracking};
use baton_service::visit::VisitClient;

/// Limits on the front page requests that try to reach both releases.
const ATTEMPTS_PER_INSTANCE: usize = 4;
const ATTEMPTS_MAX: usize = 40;

/// Number of tours if the visit cannot tell which release has responded.
const BLIND_TOURS: usize = 4;

/// Time that nginx gets to log a request after responding.
const ACCESS_LOG_DELAY: Duration = Duration::from_millis(40);

struct SiteVisitTask {
    frontend: SiteFrontend,
    visitor: VisitClient,
    request: SiteVisitRequest,
}

impl Driver {
    pub(super) fn visit_site(&self, group: GroupName, request: SiteVisitRequest) {
        let (data_dir, name, gate_tx) =
            (self.config.data_dir.clone(), group.clone(), self.gate_tx.clone());
        tokio::spawn(async move {
            let mut visit = SiteVisitResult { id: request.id, ..SiteVisitResult::default() };
            let work = async {
                if let Ok(FrontendLookup::Found(entrance)) =
                    tokio::task::spawn_blocking(move || site_frontend::find(&data_dir, &name)).await
                {
                    SiteVisitTask { visitor: visitor(&entrance).1, frontend: entrance, request }
                        .run(&mut visit)
                        .await;
                }
            };
            let is_whole = tokio::time::timeout(SITE_VISIT_TIMEOUT, work).await.is_ok();
            let pages = Vec::from_iter(
                visit
                    .tours
                    .iter()
                    .filter_map(|(side, tour)| Some((side, &tour.stops.first()?.answer))),
            );
            tracing::info!(%group, ?pages, is_whole, "visited the real site");
            let _ = gate_tx.send(Input::SiteVisited(group, visit)).await;
        });
    }
}

fn tour(stops: Vec<VisitedResource>) -> VisitResult {
    VisitResult { stops, ..VisitResult::default() }
}

impl SiteVisitTask {
    async fn run(self, visit: &mut SiteVisitResult) {
        let (is_logged, pages) = (
            matches!(self.frontend.tracking, VisitTracking::Logged(_)),
            [self.frontend.path.clone()],
        );
        for path in self
            .request
            .files
            .iter()
            .take(FILES_MAX)
            .filter(|path| is_logged && path.starts_with('/'))
        {
            // A cache may still have the file of the old release.
            let uncached = format!("{path}?baton={}", self.request.id.1);
            let (file, responders) =
                self.traced(self.visitor.open(ResourceKind::Style, &uncached)).await;
            if file.resource.answer.works()
                && responders.is_some_and(|responders| responders.is_empty())
            {
                visit.own_files.insert(path.clone());
            }
        }
        match Vec::from_iter(self.request.sides.keys())[..] {
            [] => return,
            [side] => visit.tours.push((*side, tour(self.visitor.visit(&pages).await))),
            _ if is_logged => self.visit_both_releases(visit).await,
            _ => {}
        }
        if visit.tours.is_empty() && self.request.takes_any {
            for number in 0..BLIND_TOURS {
                // The balancer rotates through its servers, so tours of equal length could all
                // start at the same server.
                if number % 2 == 1 {
                    self.visitor.open(ResourceKind::Page, &self.frontend.path).await;
                }
                visit.tours.push((ServingRelease::Unknown, tour(self.visitor.visit(&pages).await)));
            }
        }
        if self.frontend.tracking == VisitTracking::Counted {
            let served = visit
                .tours
                .iter()
                .flat_map(|(_, tour)| &tour.stops)
                .filter(|stop| !stop.answer.is_broken());
            visit.counted = served.map(|stop| 1 + u64::from(stop.led_to.is_some())).sum();
        }
    }

    async fn visit_both_releases(&self, visit: &mut SiteVisitResult) {
        let instances: usize = self.request.sides.values().map(BTreeSet::len).sum();
        for _ in 0..(ATTEMPTS_PER_INSTANCE * instances).min(ATTEMPTS_MAX) {
            let (page, responders) =
                self.traced(self.visitor.open(ResourceKind::Page, &self.frontend.path)).await;
            let Some(responders) = responders else { continue };
            let is_new = |side: &ServingRelease| visit.tours.iter().all(|(known, _)| known != side);
            // nginx may have tried both releases, and a redirect loop may have reached both.
            let Some(side) = self.side_of(responders.iter()).filter(is_new) else {
                if matches!(page.resource.answer, VisitResponse::Silence(_))
                    && responders.is_empty()
                {
                    return;
                }
                continue;
            };
            let (mut stops, responders) = self.traced(self.visitor.fetch_assets(vec![page])).await;
            let Some(responders) = responders else { continue };
            // The other release may not have this release's files, so ignore the files that it
            // served.
            stops.retain(|stop| {
                stop.kind == ResourceKind::Page
                    || self
                        .side_of(responders.iter().filter(|(path, _)| stop.path.starts_with(path)))
                        .is_none_or(|asked| asked == side)
            });
            visit.tours.push((side, tour(stops)));
            if visit.tours.len() > 1 {
                return;
            }
        }
    }

    /// Returns the release that has served all of these requests, if a single one has.
    fn side_of<'a>(
        &self,
        responders: impl Iterator<Item = &'a (String, SocketAddr)>,
    ) -> Option<ServingRelease> {
        let servers = responders.map(|(_, server)| *server).collect_set();
        self.request
            .sides
            .iter()
            .find(|(_, own)| !servers.is_empty() && servers.is_subset(own))
            .map(|(side, _)| *side)
    }

    /// Runs `requests`, and also returns which servers responded to them, if nginx's log shows
    /// that.
    async fn traced<T>(
        &self,
        requests: impl Future<Output = T>,
    ) -> (T, Option<Vec<(String, SocketAddr)>>) {
        let log = if let VisitTracking::Logged(path) = &self.frontend.tracking {
            VisitLog::mark(path)
        } else {
            None
        };
        let result = requests.await;
        tokio::time::sleep(ACCESS_LOG_DELAY).await;
        (result, tokio::task::spawn_blocking(move || log?.read_attempts()).await.ok().flatten())
    }
}

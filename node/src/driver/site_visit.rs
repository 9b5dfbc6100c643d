//! Visits the live site (sends baton's own test requests) through its balancer during a rollout, in
//! the background.
//!
//! The balancer chooses the server, so the front page is requested until both the old and the new
//! release (the two *sides*) have responded. A *tour* is one pass over the page and its files, and
//! a *stop* is one request in a tour.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::time::Duration;

use baton_base::collect::CollectTree as _;
use baton_base::id::GroupName;
use baton_protocol::node::Input;
use baton_traffic::balancer::local::BalancerEvent;
use baton_traffic::visit::real_site::{
    FILES_MAX, SITE_VISIT_TIMEOUT, ServingRelease, SiteVisitRequest, SiteVisitResult,
};
use baton_traffic::visit::{ResourceKind, VisitResponse, VisitResult, VisitedResource};

use super::Driver;
use crate::site_visitor::front_page_client;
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
                if let Ok(FrontendLookup::Found(frontend)) =
                    tokio::task::spawn_blocking(move || site_frontend::find(&data_dir, &name)).await
                {
                    SiteVisitTask { visitor: front_page_client(&frontend).1, frontend, request }
                        .run(&mut visit)
                        .await;
                }
            };
            let is_whole = tokio::time::timeout(SITE_VISIT_TIMEOUT, work).await.is_ok();
            let pages = Vec::from_iter(
                visit
                    .results
                    .iter()
                    .filter_map(|(side, tour)| Some((side, &tour.resources.first()?.response))),
            );
            tracing::info!(%group, ?pages, is_whole, "visited the real site");
            let _ = gate_tx.send(Input::Balancer(group, BalancerEvent::Visited(visit))).await;
        });
    }
}

fn tour(stops: Vec<VisitedResource>) -> VisitResult {
    VisitResult { resources: stops, ..VisitResult::default() }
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
            let uncached_path = format!("{path}?baton={}", self.request.id.1);
            let (file, responders) =
                self.with_responders(self.visitor.open(ResourceKind::Style, &uncached_path)).await;
            // No server has seen the request, so nginx serves this file itself.
            if file.resource.response.works()
                && responders.is_some_and(|responders| responders.is_empty())
            {
                visit.files_served_by_site.insert(path.clone());
            }
        }
        match Vec::from_iter(self.request.addresses_by_release.keys())[..] {
            [] => return,
            [side] => visit.results.push((*side, tour(self.visitor.visit(&pages).await))),
            _ if is_logged => self.visit_both_releases(visit).await,
            _ => {}
        }
        if visit.results.is_empty() && self.request.accepts_unknown_release {
            for number in 0..BLIND_TOURS {
                // The balancer rotates through its servers, so tours of equal length could all
                // start at the same server.
                if number % 2 == 1 {
                    self.visitor.open(ResourceKind::Page, &self.frontend.path).await;
                }
                visit
                    .results
                    .push((ServingRelease::Unknown, tour(self.visitor.visit(&pages).await)));
            }
        }
        // The balancer counts these requests like those of users, so report their number. A
        // redirect adds one.
        if self.frontend.tracking == VisitTracking::Counted {
            let served_stops = visit
                .results
                .iter()
                .flat_map(|(_, tour)| &tour.resources)
                .filter(|stop| !stop.response.is_broken());
            visit.counted_requests =
                served_stops.map(|stop| 1 + u64::from(stop.redirect_target.is_some())).sum();
        }
    }

    async fn visit_both_releases(&self, visit: &mut SiteVisitResult) {
        let instances: usize = self.request.addresses_by_release.values().map(BTreeSet::len).sum();
        for _ in 0..(ATTEMPTS_PER_INSTANCE * instances).min(ATTEMPTS_MAX) {
            let (page, responders) = self
                .with_responders(self.visitor.open(ResourceKind::Page, &self.frontend.path))
                .await;
            let Some(responders) = responders else { continue };
            let is_new = |side: &ServingRelease| {
                visit.results.iter().all(|(visited_side, _)| visited_side != side)
            };
            // nginx may have tried both releases, and a redirect loop may have reached both.
            let Some(side) = self.side_of(responders.iter()).filter(is_new) else {
                if matches!(page.resource.response, VisitResponse::Silence(_))
                    && responders.is_empty()
                {
                    return;
                }
                continue;
            };
            let (mut stops, responders) =
                self.with_responders(self.visitor.fetch_assets(vec![page])).await;
            let Some(responders) = responders else { continue };
            // The other release may not have this release's files, so ignore the files that it
            // served.
            stops.retain(|stop| {
                stop.kind == ResourceKind::Page
                    || self
                        .side_of(responders.iter().filter(|(path, _)| stop.path.starts_with(path)))
                        .is_none_or(|responding_side| responding_side == side)
            });
            visit.results.push((side, tour(stops)));
            if visit.results.len() > 1 {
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
            .addresses_by_release
            .iter()
            .find(|(_, side_servers)| !servers.is_empty() && servers.is_subset(side_servers))
            .map(|(side, _)| *side)
    }

    /// Runs `requests`, and also returns which servers responded to them, if nginx's log shows
    /// that.
    async fn with_responders<T>(
        &self,
        requests: impl Future<Output = T>,
    ) -> (T, Option<Vec<(String, SocketAddr)>>) {
        let log = if let VisitTracking::Logged(path) = &self.frontend.tracking {
            VisitLog::open_at_end(path)
        } else {
            None
        };
        let result = requests.await;
        tokio::time::sleep(ACCESS_LOG_DELAY).await;
        (result, tokio::task::spawn_blocking(move || log?.read_attempts()).await.ok().flatten())
    }
}

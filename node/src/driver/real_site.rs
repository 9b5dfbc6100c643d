//! Visits of the real site in a rollout, in the background. The balancer chooses the server, so the front page is asked for until each
//! release has answered.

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
use baton_balancer::entrance::{self, Entrance, Found, Trace};
use baton_balancer::nginx::VisitLog;
use baton_service::visit::Visitor;

/// Requests for the front page in search of both releases: for each instance, and in all.
const TRIES_EACH: usize = 4;
const TRIES_MAX: usize = 40;

/// Tours of a visit that cannot tell the releases apart.
const BLIND_TOURS: usize = 4;

/// Time that nginx gets to log a request after its answer.
const LOGGED_WITHIN: Duration = Duration::from_millis(40);

struct Errand {
    entrance: Entrance,
    visitor: Visitor,
    order: SiteVisitRequest,
}

impl Driver {
    /// Visits the site in front of a group.
    pub(super) fn visit_site(&self, group: GroupName, order: SiteVisitRequest) {
        let (data_dir, name, tell) =
            (self.config.data_dir.clone(), group.clone(), self.tell_gate.clone());
        tokio::spawn(async move {
            let mut visit = SiteVisitResult { id: order.id, ..SiteVisitResult::default() };
            let work = async {
                if let Ok(Found::At(entrance)) =
                    tokio::task::spawn_blocking(move || entrance::find(&data_dir, &name)).await
                {
                    Errand { visitor: visitor(&entrance).1, entrance, order }.run(&mut visit).await;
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
            let _ = tell.send(Input::SiteVisited(group, visit)).await;
        });
    }
}

fn tour(stops: Vec<VisitedResource>) -> VisitResult {
    VisitResult { stops, ..VisitResult::default() }
}

impl Errand {
    async fn run(self, visit: &mut SiteVisitResult) {
        let (is_logged, pages) =
            (matches!(self.entrance.trace, Trace::Logged(_)), [self.entrance.path.clone()]);
        for path in self
            .order
            .files
            .iter()
            .take(FILES_MAX)
            .filter(|path| is_logged && path.starts_with('/'))
        {
            // A cache may still have the file of the old release.
            let uncached = format!("{path}?baton={}", self.order.id.1);
            let (file, answers) =
                self.traced(self.visitor.open(ResourceKind::Style, &uncached)).await;
            if file.stop.answer.works() && answers.is_some_and(|answers| answers.is_empty()) {
                visit.own_files.insert(path.clone());
            }
        }
        match Vec::from_iter(self.order.sides.keys())[..] {
            [] => return,
            [side] => visit.tours.push((*side, tour(self.visitor.visit(&pages).await))),
            _ if is_logged => self.seek_both(visit).await,
            _ => {}
        }
        if visit.tours.is_empty() && self.order.takes_any {
            for number in 0..BLIND_TOURS {
                // Servers take turns, so tours of equal length could all begin at the same one.
                if number % 2 == 1 {
                    self.visitor.open(ResourceKind::Page, &self.entrance.path).await;
                }
                visit.tours.push((ServingRelease::Unknown, tour(self.visitor.visit(&pages).await)));
            }
        }
        if self.entrance.trace == Trace::Counted {
            let served = visit
                .tours
                .iter()
                .flat_map(|(_, tour)| &tour.stops)
                .filter(|stop| !stop.answer.is_broken());
            visit.counted = served.map(|stop| 1 + u64::from(stop.led_to.is_some())).sum();
        }
    }

    async fn seek_both(&self, visit: &mut SiteVisitResult) {
        let instances: usize = self.order.sides.values().map(BTreeSet::len).sum();
        for _ in 0..(TRIES_EACH * instances).min(TRIES_MAX) {
            let (page, answers) =
                self.traced(self.visitor.open(ResourceKind::Page, &self.entrance.path)).await;
            let Some(answers) = answers else { continue };
            let is_new = |side: &ServingRelease| visit.tours.iter().all(|(known, _)| known != side);
            // nginx may have tried both releases. Redirects that end in a loop may have met both.
            let Some(side) = self.side_of(answers.iter()).filter(is_new) else {
                if matches!(page.stop.answer, VisitResponse::Silence(_)) && answers.is_empty() {
                    return;
                }
                continue;
            };
            let (mut stops, answers) = self.traced(self.visitor.with_files(vec![page])).await;
            let Some(answers) = answers else { continue };
            // The other release need not have the files of this one.
            stops.retain(|stop| {
                stop.kind == ResourceKind::Page
                    || self
                        .side_of(answers.iter().filter(|(path, _)| stop.path.starts_with(path)))
                        .is_none_or(|asked| asked == side)
            });
            visit.tours.push((side, tour(stops)));
            if visit.tours.len() > 1 {
                return;
            }
        }
    }

    /// Returns the release that has given all these answers.
    fn side_of<'a>(
        &self,
        answers: impl Iterator<Item = &'a (String, SocketAddr)>,
    ) -> Option<ServingRelease> {
        let servers = answers.map(|(_, server)| *server).collect_set();
        self.order
            .sides
            .iter()
            .find(|(_, own)| !servers.is_empty() && servers.is_subset(own))
            .map(|(side, _)| *side)
    }

    /// Makes requests, and also returns which servers have answered them, if the log tells.
    async fn traced<T>(
        &self,
        requests: impl Future<Output = T>,
    ) -> (T, Option<Vec<(String, SocketAddr)>>) {
        let log = if let Trace::Logged(path) = &self.entrance.trace {
            VisitLog::mark(path)
        } else {
            None
        };
        let result = requests.await;
        tokio::time::sleep(LOGGED_WITHIN).await;
        (result, tokio::task::spawn_blocking(move || log?.answers()).await.ok().flatten())
    }
}

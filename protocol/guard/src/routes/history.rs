//! Recent results of each route of a group, per deployment. A new leader starts with an empty
//! history.

use core::cmp::Reverse;
use std::collections::BTreeMap;

use super::judgment::{CERTAIN_ALONE_STREAK_MIN, SUSPECT_STREAK_MIN};
use super::streak::{Refusals, RequestTally, RouteRecord, RouteSample};
use crate::Deployment;
use crate::requests::history::{HISTORY_SECONDS, Second};
use crate::routes::counts::{ROUTE_BYTES_MAX, RequestOutcome, RouteCount, RouteTable};
use baton_base::id::NodeId;

/// Seconds after which a route without requests is forgotten. A deployment that is made in the
/// evening may get its first users in the morning.
const ROUTE_RETENTION_SECONDS: u64 = 24 * 60 * 60;

/// Maximum number of deployments for which a route keeps records.
const DEPLOYMENTS_MAX: usize = 4;

/// Successes that a route needs before it is judged.
pub(super) const KNOWN_SUCCESSES_MIN: u32 = 2;
/// Successes that a route needs before it is listed as not yet served by a deployment.
const COMMON_SUCCESSES_MIN: u32 = 5;

/// A message names at most this many routes: those with the most failures in the last
/// `FAILING_SECONDS`.
const FAILING_MAX: usize = 3;
const FAILING_SECONDS: u64 = 60;

/// Route that a deployment no longer has.
#[derive(Clone, Copy, Debug)]
pub struct MissingRoute<'a> {
    pub route: &'a str,
    pub count: u32,
    pub status: u16,
    pub last_at: Second,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RoutePast {
    /// This leader has seen no request of the deployment.
    Unknown,
    /// The deployment has had no success on the route, or more than a tenth of failures.
    NotServed,
    Served {
        count: u32,
        has_failed_since: bool,
    },
}

#[derive(Debug, Default)]
pub(super) struct RouteEntry(Vec<(Deployment, RouteRecord)>);

/// Routes of one group.
#[derive(Debug, Default)]
pub struct RouteHistory {
    pub(super) routes: RouteTable<RouteEntry>,
    /// Requests to all known routes together.
    pub(super) known_route_totals: BTreeMap<(Second, NodeId), RequestTally>,
}

impl RouteEntry {
    /// Returns the requests with each deployment, up to its last success.
    pub(super) fn while_working(&self) -> RequestTally {
        self.0
            .iter()
            .map(|(_, record)| record.while_working)
            .fold(RequestTally::default(), RequestTally::plus)
    }

    pub(super) fn record_for(&self, deployment: Deployment) -> Option<&RouteRecord> {
        self.0
            .iter()
            .find(|(record_deployment, _)| *record_deployment == deployment)
            .map(|(_, record)| record)
    }

    /// Returns the requests on all other deployments. A deployment that has never served the route
    /// is no baseline, and is left out.
    pub(super) fn total_of_other_deployments(&self, deployment: Deployment) -> RequestTally {
        let other_records = self.0.iter().filter(|(record_deployment, record)| {
            *record_deployment != deployment && record.total.served > 0
        });
        other_records
            .map(|(_, record)| record.total)
            .fold(RequestTally::default(), RequestTally::plus)
    }
}

impl RouteHistory {
    /// Adds requests of an instance. A 4xx status is no failure of a route.
    pub fn add(
        &mut self,
        now: Second,
        (node, deployment): (NodeId, Deployment),
        route_count: &RouteCount,
    ) {
        let tally = match route_count.outcome {
            _ if !(1..=ROUTE_BYTES_MAX).contains(&route_count.route.len())
                || route_count.count == 0 =>
            {
                return;
            }
            RequestOutcome::Served | RequestOutcome::CookieRedirect => {
                RequestTally { served: route_count.count, failed: 0 }
            }
            RequestOutcome::Error(500..) | RequestOutcome::Hung => {
                RequestTally { served: 0, failed: route_count.count }
            }
            RequestOutcome::Error(404 | 405) if self.has_worked(&route_count.route) => {
                RequestTally::default()
            }
            RequestOutcome::Error(_) => return,
        };
        let RouteEntry(records) = self.routes.touch(&route_count.route, tally.served > 0);
        if records.iter().any(|(_, record)| record.total.served > 0) {
            let sum = self.known_route_totals.entry((now, node)).or_default();
            *sum = sum.plus(tally);
        }
        let position =
            records.iter().position(|(record_deployment, _)| *record_deployment == deployment);
        let mut record = position.map(|at| records.remove(at).1).unwrap_or_default();
        match route_count.outcome {
            RequestOutcome::Error(status @ ..500) => {
                record.refusals.add(now, status, route_count.count)
            }
            outcome => {
                record.add(RouteSample {
                    at: now,
                    tally,
                    node,
                    has_hung: outcome == RequestOutcome::Hung,
                });
            }
        }
        records.drain(..records.len().saturating_sub(DEPLOYMENTS_MAX - 1));
        records.push((deployment, record));
    }

    /// Whether any deployment has served a route lately.
    pub fn has_worked(&self, route: &str) -> bool {
        self.routes.uses(route) > 0
    }

    pub fn forget(&mut self, deployment: Deployment) {
        self.routes.retain(|RouteEntry(records)| {
            records.retain(|(it, _)| *it != deployment);
            true
        });
    }

    pub fn prune(&mut self, now: Second) {
        self.known_route_totals = self
            .known_route_totals
            .split_off(&(now.saturating_sub(HISTORY_SECONDS), NodeId([0; 32])));
        self.routes.retain(|RouteEntry(records)| {
            records.retain(|(_, record)| record.last_used_at() + ROUTE_RETENTION_SECONDS >= now);
            !records.is_empty()
        });
    }

    /// Returns the common routes that `deployment` has not served, the most important first.
    pub fn unserved(&self, deployment: Deployment) -> Vec<&str> {
        let is_unserved = |route: &RouteEntry| {
            route.total_of_other_deployments(deployment).served >= COMMON_SUCCESSES_MIN
                && route.record_for(deployment).is_none_or(|record| record.total.served == 0)
        };
        let mut names = Vec::from_iter(
            self.routes.iter().filter(|(_, route)| is_unserved(route)).map(|(name, _)| name),
        );
        names.sort_by_cached_key(|name| self.routes.rank(name));
        names
    }

    /// Returns the routes that other deployments have always served, and that `deployment` only
    /// answers with 404 or 405.
    pub fn missing(&self, deployment: Deployment) -> impl Iterator<Item = MissingRoute<'_>> {
        self.routes.iter().filter_map(move |(route, entry)| {
            let refusals = entry.record_for(deployment).filter(|it| it.total.served == 0)?.refusals;
            let served = entry.total_of_other_deployments(deployment).served;
            let serving_records = entry.0.iter().filter(|(_, record)| record.total.served > 0);
            let was_refused =
                serving_records.into_iter().any(|(_, it)| it.refusals.count > it.total.served / 20);
            // One deleted record can explain a few refusals of a route with ids.
            let seconds_min =
                if route.contains(":id") { CERTAIN_ALONE_STREAK_MIN } else { SUSPECT_STREAK_MIN };
            let is_missing = refusals.seconds as usize >= seconds_min
                && served >= COMMON_SUCCESSES_MIN
                && !was_refused
                && !is_static_file(route);
            let Refusals { count, last_at, last_status: status, .. } = refusals;
            is_missing.then_some(MissingRoute { route, count, status, last_at })
        })
    }

    /// Whether `deployment` serves a route, and has done so from the second `from` on.
    pub fn is_served_since(&self, route: &str, deployment: Deployment, from: Second) -> bool {
        let tally = self.record(route, deployment).map(|it| it.tally_since(from));
        tally.is_some_and(|it| it.served > 0 && it.failed == 0)
    }

    /// Returns how `deployment` has done on a route, up to its last success there.
    pub fn past_of(&self, route: &str, deployment: Deployment) -> RoutePast {
        match self.record(route, deployment) {
            Some(record)
                if record.while_working.served > 0
                    && record.while_working.failure_rate() <= 0.1 =>
            {
                RoutePast::Served {
                    count: record.while_working.served,
                    has_failed_since: record.streak(0).nth(1).is_some(),
                }
            }
            _ if self.routes.iter().any(|(_, it)| it.record_for(deployment).is_some()) => {
                RoutePast::NotServed
            }
            _ => RoutePast::Unknown,
        }
    }

    fn record(&self, route: &str, deployment: Deployment) -> Option<&RouteRecord> {
        self.routes.get(route)?.record_for(deployment)
    }

    /// Returns a message suffix such as ". Most often: POST /cart, GET /" for `deployment`, or for
    /// all deployments. It is empty if no route has failed recently.
    pub fn describe_most_failing(&self, now: Second, deployment: Option<Deployment>) -> String {
        let names = self.most_failing(now, deployment);
        if names.is_empty() { String::new() } else { format!(". Most often: {}", names.join(", ")) }
    }

    /// Returns the few routes with the most failures in the last minute, the worst first.
    pub fn most_failing(&self, now: Second, deployment: Option<Deployment>) -> Vec<&str> {
        let failures = |RouteEntry(records): &RouteEntry| {
            let matching_records = records.iter().filter(|(record_deployment, _)| {
                deployment.is_none_or(|wanted| wanted == *record_deployment)
            });
            matching_records
                .map(|(_, record)| record.tally_since(now.saturating_sub(FAILING_SECONDS)))
                .fold(RequestTally::default(), RequestTally::plus)
                .failed
        };
        let mut failing_routes = Vec::from_iter(
            self.routes
                .iter()
                .map(|(name, route)| (Reverse(failures(route)), name))
                .filter(|(failed, _)| failed.0 > 0),
        );
        failing_routes.sort_unstable();
        failing_routes.into_iter().take(FAILING_MAX).map(|(_, name)| name).collect()
    }
}

/// Each build renames scripts and styles, and browsers ask for the old names for a while.
fn is_static_file(route: &str) -> bool {
    let extension = route.rsplit('/').next().and_then(|name| name.rsplit_once('.')).map(|it| it.1);
    route.starts_with("GET ") && extension.is_some_and(|it| !["php", "html"].contains(&it))
}

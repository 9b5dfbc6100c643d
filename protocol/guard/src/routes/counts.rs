//! Request counts per route. A route is an HTTP method and a path whose ids are replaced by `:id`.
//!
//! Any client can choose paths, so routes are sanitized, and limited in length and number.

use core::cmp::Reverse;
use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use baton_spec::route::{METHODS, normalize_path};

pub const ROUTE_BYTES_MAX: usize = 110;

/// Maximum number of routes in a table. A full table evicts its least used quarter.
const ROUTES_MAX: usize = 1_024;

/// Maximum number of route counts in one balancer reading, shared among its servers. Each server
/// gets at least `COUNTS_PER_SERVER_MIN`.
const COUNTS_MAX: usize = 512;
const COUNTS_PER_SERVER_MIN: usize = 16;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum RequestOutcome {
    /// The status was below 400.
    Served,
    /// The response was a redirect that sets a cookie.
    CookieRedirect,
    /// The status was 400 or higher. A broken connection counts as 502.
    Error(u16),
    /// The client has given up after a second or more.
    Hung,
}

/// Number of requests with the same route and outcome.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RouteCount {
    /// Route, such as `POST /orders/:id`. The empty route sums up all routes that do not fit into
    /// the reading.
    pub route: String,
    pub outcome: RequestOutcome,
    pub count: u32,
}

/// Returns the route of a request such as `GET /orders/17`, or an empty string if the text has
/// another form.
pub fn normalize(request: &str) -> String {
    let method_and_path = request
        .split_once(' ')
        .filter(|(method, path)| METHODS.contains(method) && path.starts_with('/'));
    let mut route = method_and_path
        .map(|(method, path)| format!("{method} {}", normalize_path(path)))
        .unwrap_or_default();
    route.truncate(ROUTE_BYTES_MAX);
    route
}

/// Bounded map from each route to its number of successful uses and a value. Routes that fail or
/// occur only once cannot evict routes that succeed repeatedly.
#[derive(Debug, Default)]
pub struct RouteTable<V>(BTreeMap<String, (u32, V)>);

impl<V: Default> RouteTable<V> {
    /// Returns the value of a route that has just had requests.
    pub fn touch(&mut self, route: &str, has_succeeded: bool) -> &mut V {
        if self.0.len() >= ROUTES_MAX && !self.0.contains_key(route) {
            let mut entries = Vec::from_iter(core::mem::take(&mut self.0));
            entries.sort_by_cached_key(|(route, (uses, _))| rank(route, *uses));
            self.0.extend(entries.into_iter().take(ROUTES_MAX / 4 * 3));
        }
        let (uses, value) = self.0.entry(route.to_owned()).or_default();
        *uses = uses.saturating_add(has_succeeded.into());
        value
    }

    /// Returns a key by which the most important route comes first.
    pub fn rank(&self, route: &str) -> Reverse<u32> {
        rank(route, self.uses(route))
    }

    /// Returns the number of readings in which a route has worked.
    pub fn uses(&self, route: &str) -> u32 {
        self.0.get(route).map_or(0, |(uses, _)| *uses)
    }

    pub fn get(&self, route: &str) -> Option<&V> {
        self.0.get(route).map(|(_, value)| value)
    }

    pub fn iter(&self) -> impl Iterator<Item = (&str, &V)> {
        self.0.iter().map(|(route, (_, value))| (route.as_str(), value))
    }

    /// Changes all values, and forgets the routes for which `keep` returns false.
    pub fn retain(&mut self, mut keep: impl FnMut(&mut V) -> bool) {
        self.0.retain(|_, (_, value)| keep(value));
    }

    /// Turns one server's finished requests into route counts that fit into a reading with
    /// `server_count` servers.
    pub fn summarize(
        &mut self,
        finished_requests: BTreeMap<(String, RequestOutcome), u32>,
        server_count: usize,
    ) -> Vec<RouteCount> {
        let mut counts = Vec::from_iter(
            finished_requests.into_iter().map(|((route, outcome), count)| RouteCount {
                route,
                outcome,
                count,
            }),
        );
        for served in counts
            .iter()
            .filter(|route_count| route_count.outcome <= RequestOutcome::CookieRedirect)
        {
            self.touch(&served.route, true);
        }
        counts.sort_by_cached_key(|route_count| self.rank(&route_count.route));
        let (routes_max, mut overflow_counts) =
            ((COUNTS_MAX / server_count.max(1)).max(COUNTS_PER_SERVER_MIN), BTreeMap::new());
        for RouteCount { outcome, count, .. } in counts.drain(routes_max.min(counts.len())..) {
            *overflow_counts.entry(outcome).or_default() += count;
        }
        counts.extend(overflow_counts.into_iter().map(|(outcome, count)| RouteCount {
            route: String::new(),
            outcome,
            count,
        }));
        counts
    }
}

/// Routes with write methods weigh more, because they are rare compared to the pages of a large
/// site.
fn rank(route: &str, uses: u32) -> Reverse<u32> {
    // The first three `METHODS` only read.
    let is_write = uses > 1 && METHODS.iter().skip(3).any(|method| route.starts_with(method));
    Reverse(uses.saturating_mul(if is_write { 8 } else { 1 }))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ids_secrets_and_symbols_are_replaced_and_names_stay() {
        for (request, route) in [
            ("GET /", "GET /"),
            ("POST /api/v2/orders/7/add-to-cart/?a=1", "POST /api/v2/orders/:id/add-to-cart/"),
            ("GET /u/0b9e4a52-6f0c-4d0e-9a57-3f1f4c2b7d11.json", "GET /u/:id.json"),
            ("GET /blog/why-we-like-rust", "GET /blog/:id"),
            ("GET /reset/kQzXbTfRwYnLpA", "GET /reset/:id"),
            ("GET /assets/app.3fa81c.woff2", "GET /assets/:id.woff2"),
            ("POST /wp-login.php", "POST /wp-login.php"),
            ("GET /<!here> `x`/größe.ö", "GET /:id/:id"),
            ("`id` /", ""),
        ] {
            assert_eq!(normalize(request), route);
        }
    }

    #[test]
    fn scanner_never_evicts_a_known_route() {
        let mut table = RouteTable::<()>::default();
        let known = |outcome| (("GET /z".to_owned(), outcome), 1);
        (0..2).for_each(|_| drop(table.summarize([known(RequestOutcome::Served)].into(), 2)));
        for (round, outcome) in
            [RequestOutcome::Served, RequestOutcome::Error(404), RequestOutcome::Error(500)]
                .into_iter()
                .enumerate()
        {
            let scan = (0..5_000).map(|path| ((format!("GET /{round}/{path}"), outcome), 1));
            let counts = table.summarize(scan.chain([known(RequestOutcome::Hung)]).collect(), 2);
            assert_eq!((counts[0].route.as_str(), counts.len()), ("GET /z", COUNTS_MAX / 2 + 1));
            assert_eq!(counts.iter().map(|ended| ended.count).sum::<u32>(), 5_001);
            assert!(table.iter().count() <= ROUTES_MAX);
        }
    }
}

//! Responses that look like failures but do not count as failures:
//! - statuses that `baton.toml` declares as intended
//! - rate limits (429)
//! - 4xx responses for routes that have never worked
//! - redirects that set a cookie

use crate::request_counts::RequestCount;
use crate::routes::counts::{RequestOutcome, RouteCount};
use crate::routes::history::RouteHistory;
use baton_spec::intended::IntendedResponses;

/// What is known about the responding release, to decide which responses are exempt.
#[derive(Clone, Copy, Debug)]
pub(super) struct Exemptions<'a> {
    pub(super) intended: Option<&'a IntendedResponses>,
    /// Whether a visit (baton's own test requests) reaches the page. A visit is slow and keeps its
    /// cookies, so rate limits and cookie redirects should not stop it.
    pub(super) reaches_page: bool,
    pub(super) route_history: &'a RouteHistory,
}

impl Exemptions<'_> {
    pub(super) fn covers(self, route_count: &RouteCount) -> bool {
        match route_count.outcome {
            RequestOutcome::CookieRedirect | RequestOutcome::Error(429) if self.reaches_page => {
                true
            }
            RequestOutcome::Error(..500) if !self.route_history.has_worked(&route_count.route) => {
                true
            }
            RequestOutcome::Error(status) => {
                self.intended.is_some_and(|intended| intended.covers(&route_count.route, status))
            }
            _ => false,
        }
    }

    /// Returns `count` with the exempt requests counted as served. Without `routes`, only a whole
    /// status class can be exempt.
    pub(super) fn apply(
        self,
        mut count: RequestCount,
        routes: Option<&[RouteCount]>,
    ) -> RequestCount {
        let exempt_counts = routes
            .into_iter()
            .flatten()
            .filter(|route_count| self.covers(route_count))
            .map(|route_count| (route_count.outcome, u64::from(route_count.count)));
        let exempt_classes = [4, 5].into_iter().filter(|class| {
            routes.is_none() && self.intended.is_some_and(|intended| intended.covers_class(*class))
        });
        for (outcome, exempt_count) in exempt_counts
            .chain(exempt_classes.map(|class| (RequestOutcome::Error(class * 100), u64::MAX)))
        {
            let counter = match outcome {
                RequestOutcome::Error(500..) => {
                    count.served = count.served.saturating_add(exempt_count.min(count.failed));
                    &mut count.failed
                }
                RequestOutcome::Error(_) => &mut count.refused,
                _ => &mut count.details.redirected,
            };
            *counter = counter.saturating_sub(exempt_count);
        }
        count
    }
}

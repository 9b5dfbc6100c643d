//! Answers that look like failures and are none: those that `baton.toml` names, limits of rates, refusals of unknown paths, and redirects that set a cookie.

use crate::agent::requests::RequestCount;
use crate::agent::routes::{Outcome, RouteCount};
use crate::coordinator::routes::history::RouteHistory;
use baton_spec::intended::Intended;

/// Facts about the release that has answered.
#[derive(Clone, Copy, Debug)]
pub(super) struct Excuses<'a> {
    pub(super) intended: Option<&'a Intended>,
    /// Whether a visit, which is slow and keeps its cookies, gets through.
    pub(super) reaches_page: bool,
    pub(super) past: &'a RouteHistory,
}

impl Excuses<'_> {
    pub(super) fn cover(self, ended: &RouteCount) -> bool {
        match ended.outcome {
            Outcome::CookieRedirect | Outcome::Error(429) if self.reaches_page => true,
            Outcome::Error(..500) if !self.past.has_worked(&ended.route) => true,
            Outcome::Error(status) => {
                self.intended.is_some_and(|intended| intended.covers(&ended.route, status))
            }
            _ => false,
        }
    }

    /// Returns requests with the excused ones as served. Without their `routes`, only a whole class of statuses can be excused.
    pub(super) fn apply(
        self,
        mut count: RequestCount,
        routes: Option<&[RouteCount]>,
    ) -> RequestCount {
        let excused = routes
            .into_iter()
            .flatten()
            .filter(|ended| self.cover(ended))
            .map(|ended| (ended.outcome, u64::from(ended.count)));
        let classes = [4, 5].into_iter().filter(|class| {
            routes.is_none() && self.intended.is_some_and(|intended| intended.covers_class(*class))
        });
        for (outcome, number) in
            excused.chain(classes.map(|class| (Outcome::Error(class * 100), u64::MAX)))
        {
            let lessened = match outcome {
                Outcome::Error(500..) => {
                    count.served = count.served.saturating_add(number.min(count.failed));
                    &mut count.failed
                }
                Outcome::Error(_) => &mut count.refused,
                _ => &mut count.details.redirected,
            };
            *lessened = lessened.saturating_sub(number);
        }
        count
    }
}

//! What the leader has observed of a group's service over time. The guard judges it.

use baton_base::time::Instant;
use baton_guard::probes::Outage;
use baton_guard::requests::history::{RequestHistory, Second, second};
use baton_guard::verdict::Evidence;
use baton_traffic::visit::site_results::SiteVisitResults;

#[derive(Debug, Default)]
pub struct Observations {
    /// `None` without a watched balancer.
    pub requests: Option<RequestHistory>,
    pub outage: Outage,
    /// A page that fails on a new instance, and on all servers that have repeated the visit.
    pub shared_page: Option<Evidence>,
    /// Last time at which there was such a page.
    pub page_shared_at: Option<Instant>,
    /// Visits through the balancer in the running rollout.
    pub site: Option<SiteVisitResults>,
    /// Whether the next step of the rollout waits for such a visit.
    pub awaits_visit: bool,
}

/// Returns the first second whose requests count after a shared failure, with a margin.
pub fn first_second_after(shared_at: Option<Instant>) -> Second {
    shared_at.map_or(0, |at| second(at) + 2)
}

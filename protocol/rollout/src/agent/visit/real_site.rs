//! Visits of the real site, which the leader orders from the node beside a balancer (rule Real site of `docs/safety.md`).

use core::net::SocketAddr;
use core::time::Duration;
use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use super::VisitResult;
use baton_base::collect::CollectTree as _;
use baton_base::id::{GroupName, Term};
use baton_base::time::Instant;

/// Time within which the runtime answers an order.
pub const SITE_VISIT_TIMEOUT: Duration = Duration::from_secs(40);

/// Time for which a result is reported after the leader has last asked for it.
const RESULT_RETENTION: Duration = Duration::from_secs(2);

/// Files that one order names.
pub const FILES_MAX: usize = 32;

/// Order for one visit.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct SiteVisitRequest {
    /// Id that the result repeats.
    pub id: (Term, u64),
    /// Addresses to which the balancer sends, by the release that answers there.
    pub sides: BTreeMap<ServingRelease, BTreeSet<SocketAddr>>,
    /// Whether tours are wanted even if nobody knows which release has answered them.
    pub takes_any: bool,
    /// Files that a new instance lacks.
    pub files: BTreeSet<String>,
}

/// Release that has answered a visit.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum ServingRelease {
    /// The release that the rollout replaces.
    Old,
    /// The release of the rollout.
    New,
    /// Any of the two.
    Unknown,
}

/// Result of an order.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct SiteVisitResult {
    /// Id of the order.
    pub id: (Term, u64),
    /// Front page and its files, as each release has answered.
    pub tours: Vec<(ServingRelease, VisitResult)>,
    /// Files of the order that the site serves without the group.
    pub own_files: BTreeSet<String>,
    /// Requests of the visit that the balancer has counted among those of users.
    pub counted: u64,
}

#[derive(Debug)]
enum State {
    Running,
    Reported(Instant, SiteVisitResult),
}

/// Visits of this node, one at a time for each group.
#[derive(Debug, Default)]
pub(in crate::agent) struct SiteVisits(BTreeMap<GroupName, State>);

impl SiteVisits {
    /// Takes an order, which the leader repeats until it has the result. Returns whether a visit begins.
    pub(in crate::agent) fn try_begin(
        &mut self,
        now: Instant,
        group: &GroupName,
        request: &SiteVisitRequest,
    ) -> bool {
        match self.0.get_mut(group) {
            Some(State::Running) => {}
            Some(State::Reported(since, visit)) if visit.id == request.id => *since = now,
            _ => {
                self.0.insert(group.clone(), State::Running);
                return true;
            }
        }
        false
    }

    pub(in crate::agent) fn on_ended(
        &mut self,
        now: Instant,
        group: GroupName,
        visit: SiteVisitResult,
    ) {
        self.0.insert(group, State::Reported(now, visit));
    }

    pub(in crate::agent) fn report(&self, now: Instant) -> BTreeMap<GroupName, SiteVisitResult> {
        let fresh = self.0.iter().filter_map(|(group, state)| match state {
            State::Reported(since, visit) if now.since(*since) < RESULT_RETENTION => {
                Some((group.clone(), visit.clone()))
            }
            _ => None,
        });
        fresh.collect_map()
    }
}

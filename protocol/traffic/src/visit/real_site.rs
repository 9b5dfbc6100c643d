//! Visits of the real site: at the leader's request, the node on a balancer's machine requests the
//! site through the balancer, as a user would (rule Real site of `docs/safety.md`).

use core::net::SocketAddr;
use core::time::Duration;
use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use super::VisitResult;
use baton_base::collect::CollectTree as _;
use baton_base::id::{GroupName, Term};
use baton_base::time::Instant;

/// The runtime responds to a request within this time.
pub const SITE_VISIT_TIMEOUT: Duration = Duration::from_secs(40);

/// Time for which a result is reported after the leader has last asked for it.
const RESULT_RETENTION: Duration = Duration::from_secs(2);

/// Maximum number of files in one request.
pub const FILES_MAX: usize = 32;

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct SiteVisitRequest {
    /// Id that the result repeats.
    pub id: (Term, u64),
    /// Addresses to which the balancer sends, by the release that answers there.
    #[serde(rename = "sides")]
    pub addresses_by_release: BTreeMap<ServingRelease, BTreeSet<SocketAddr>>,
    /// Whether results are wanted even if it is unknown which release served them.
    #[serde(rename = "takes_any")]
    pub accepts_unknown_release: bool,
    /// Files that a new instance lacks.
    pub files: BTreeSet<String>,
}

/// The release that served a visit.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum ServingRelease {
    /// The release that the rollout replaces.
    Old,
    /// The release of the rollout.
    New,
    /// Either of the two.
    Unknown,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct SiteVisitResult {
    /// Id of the request.
    pub id: (Term, u64),
    /// The front page and its files, as each release served them.
    #[serde(rename = "tours")]
    pub results: Vec<(ServingRelease, VisitResult)>,
    /// Requested files that the site serves by itself, without the group.
    #[serde(rename = "own_files")]
    pub files_served_by_site: BTreeSet<String>,
    /// Requests of the visit that the balancer has counted as user requests.
    #[serde(rename = "counted")]
    pub counted_requests: u64,
}

#[derive(Debug)]
enum State {
    Running,
    Reported(Instant, SiteVisitResult),
}

/// Visits of this node, one at a time for each group.
#[derive(Debug, Default)]
pub struct SiteVisits(BTreeMap<GroupName, State>);

impl SiteVisits {
    /// Handles a request, which the leader repeats until it has the result. Returns whether a new
    /// visit begins.
    pub fn try_begin(
        &mut self,
        now: Instant,
        group: &GroupName,
        request: &SiteVisitRequest,
    ) -> bool {
        match self.0.get_mut(group) {
            Some(State::Running) => {}
            Some(State::Reported(requested_at, visit)) if visit.id == request.id => {
                *requested_at = now
            }
            _ => {
                self.0.insert(group.clone(), State::Running);
                return true;
            }
        }
        false
    }

    pub fn on_ended(&mut self, now: Instant, group: GroupName, visit: SiteVisitResult) {
        self.0.insert(group, State::Reported(now, visit));
    }

    pub fn report(&self, now: Instant) -> BTreeMap<GroupName, SiteVisitResult> {
        let recent_results = self.0.iter().filter_map(|(group, state)| match state {
            State::Reported(requested_at, visit) if now.since(*requested_at) < RESULT_RETENTION => {
                Some((group.clone(), visit.clone()))
            }
            _ => None,
        });
        recent_results.collect_map()
    }
}

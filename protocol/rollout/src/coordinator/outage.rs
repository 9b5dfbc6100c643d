//! Failed probes in a group, and whether the failing servers stay in the balancers (rules Shared failure and Last server of `docs/safety.md`).

use core::time::Duration;
use std::collections::{BTreeMap, BTreeSet};

use crate::agent::report::{FailureExtent, ServiceCondition, ServiceReport};
use crate::cluster::group::Group;
use crate::cluster::health::AlarmKind;
use baton_base::collect::CollectTree as _;
use baton_base::id::NodeId;
use baton_base::mutant::{self, Mutant};
use baton_base::time::Instant;

/// Time after a shared failure in which services may still fail because of it.
const AFTERMATH_DURATION: Duration = Duration::from_secs(10);

/// Failed probes of one group.
#[derive(Clone, Debug, Default)]
pub struct Outage {
    /// Servers that fail their probe, and since when.
    pub failing: BTreeMap<NodeId, Instant>,
    /// Failing servers that may still serve some pages.
    pub running: BTreeSet<NodeId>,
    /// Whether the failure is shared, so that these stay in the balancers.
    pub is_shared: bool,
    /// Last time at which a failure was shared.
    pub shared_at: Option<Instant>,
    /// Whether no other server has users, so that the running ones stay in the balancers for that reason.
    pub is_last_resort: bool,
}

impl Outage {
    /// Returns the state with which a new leader begins.
    pub(super) fn from_log(group: &Group) -> Self {
        Self {
            is_shared: group.health.alarms.contains_key(&AlarmKind::SharedFailure),
            ..Self::default()
        }
    }

    /// Follows the fresh reports of the servers that count. `is_complete` says that all have had time to report.
    pub(super) fn update(
        &mut self,
        now: Instant,
        group: &Group,
        services: &[(NodeId, &ServiceReport)],
        is_complete: bool,
    ) {
        let failing = || services.iter().filter(|(_, it)| it.failing.is_some());
        self.failing = failing()
            .map(|(node, _)| (*node, self.failing.get(node).copied().unwrap_or(now)))
            .collect_map();
        self.running = failing()
            .filter(|(_, it)| it.failing == Some(FailureExtent::Partly))
            .map(|(node, _)| *node)
            .collect_set();
        self.is_shared = if self.is_shared {
            // Otherwise the first server that recovers would get all users.
            let ready = services.iter().filter(|(_, it)| passes_probe(it)).count();
            !is_complete || (!self.running.is_empty() && 2 * ready < services.len())
        } else {
            // A server that is being restarted has no probe that could fail. Of two servers, the other one must not leave for that.
            let is_away = |service: &ServiceReport| {
                matches!(service.condition, ServiceCondition::Moving { .. })
                    && service.failing.is_none()
            };
            let (counted, away) =
                (group.counted().count(), services.iter().filter(|(_, it)| is_away(it)).count());
            let is_last = away > 0
                && self.failing.len() + away == counted
                && !mutant::active(Mutant::MovingServerCounted);
            !self.running.is_empty()
                && (is_last || (self.failing.len() >= 2 && 2 * self.failing.len() > counted))
                && !is_proven_release_healthy(group, services)
        };
        if self.is_shared {
            self.shared_at = Some(now);
        }
    }

    /// Returns whether a failure is shared, or was a moment ago.
    pub fn is_recent(&self, now: Instant) -> bool {
        self.shared_at.is_some_and(|at| now.since(at) < AFTERMATH_DURATION)
    }

    /// Returns whether a server stays in the balancers although it fails its probe.
    pub fn keeps_in_balancer(&self, node: NodeId) -> bool {
        self.keeps_failing_servers() && self.running.contains(&node)
    }

    /// Returns whether the servers that fail their probe and take connections stay in the balancers.
    pub fn keeps_failing_servers(&self) -> bool {
        self.is_shared || self.is_last_resort
    }
}

pub(super) fn passes_probe(service: &ServiceReport) -> bool {
    matches!(
        service.condition,
        ServiceCondition::Available | ServiceCondition::Settling | ServiceCondition::AwaitsBalancer
    )
}

/// Returns whether most servers do well that run the release which the group comes from, or goes back to. The other release is
/// then the cause.
fn is_proven_release_healthy(group: &Group, services: &[(NodeId, &ServiceReport)]) -> bool {
    let proven = group.returns_to().or(group.stable);
    let on_proven = || services.iter().map(|(_, it)| *it).filter(|it| it.release == proven);
    on_proven().filter(|it| passes_probe(it)).count()
        > on_proven().filter(|it| it.failing.is_some()).count()
        && !mutant::active(Mutant::ReleaseFailureShared)
}

//! Tracks the failing probes of a group, and decides whether the failing servers stay in the
//! balancers.
//!
//! They stay in a shared failure, in which most servers fail at once (rule Shared failure of
//! `docs/safety.md`). They also stay if no other server has traffic (rule Last server).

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
    /// Whether the failure is shared, so that the `running` servers stay in the balancers.
    pub is_shared: bool,
    /// Last time at which a failure was shared.
    pub shared_at: Option<Instant>,
    /// Whether no other server has traffic, which also keeps the `running` servers in the
    /// balancers.
    pub is_last_resort: bool,
}

impl Outage {
    /// Returns the initial state of a new leader, from the alarms in the log.
    pub(super) fn from_log(group: &Group) -> Self {
        Self {
            is_shared: group.health.alarms.contains_key(&AlarmKind::SharedFailure),
            ..Self::default()
        }
    }

    /// Updates the state from the fresh reports of the counted servers. `is_complete` means that
    /// all servers have had time to report.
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
            // The failure stays shared until half of the servers are ready. Otherwise the first
            // server that recovers would get all traffic.
            let ready = services.iter().filter(|(_, it)| passes_probe(it)).count();
            !is_complete || (!self.running.is_empty() && 2 * ready < services.len())
        } else {
            // A restarting server has no probe that could fail. In a group of two, that must not
            // take the other server out of the balancers.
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

    /// Returns whether the servers that fail their probe and take connections stay in the
    /// balancers.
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

/// Whether most servers on the proven release pass their probe. In that case the other release
/// causes the failures. The proven release is the one that the group comes from, or rolls back to.
fn is_proven_release_healthy(group: &Group, services: &[(NodeId, &ServiceReport)]) -> bool {
    let proven = group.returns_to().or(group.stable);
    let on_proven = || services.iter().map(|(_, it)| *it).filter(|it| it.release == proven);
    on_proven().filter(|it| passes_probe(it)).count()
        > on_proven().filter(|it| it.failing.is_some()).count()
        && !mutant::active(Mutant::ReleaseFailureShared)
}

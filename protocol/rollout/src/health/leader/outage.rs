//! Tracks the failing probes of a group, and decides whether the failing servers stay in the
//! balancers.
//!
//! They stay in a shared failure, in which most servers fail at once (rule Shared failure of
//! `docs/safety.md`). They also stay if no other server has traffic (rule Last server).

use core::time::Duration;
use std::collections::{BTreeMap, BTreeSet};

use crate::group::state::Group;
use crate::health::report::{FailureExtent, ServiceCondition, ServiceReport};
use crate::health::state::AlarmKind;
use baton_base::collect::CollectTree as _;
use baton_base::id::NodeId;
use baton_base::mutant;
use baton_base::mutant::Mutant;
use baton_base::time::Instant;

/// Time after a shared failure in which services may still fail because of it.
const AFTERMATH_DURATION: Duration = Duration::from_secs(10);

/// Failed probes of one group.
#[derive(Clone, Debug, Default)]
pub struct Outage {
    /// Servers that fail their probe, and since when.
    pub failing_since: BTreeMap<NodeId, Instant>,
    /// Failing servers that may still serve some pages.
    pub partly_failing: BTreeSet<NodeId>,
    /// Whether the failure is shared, so that the servers in `partly_failing` stay in the
    /// balancers.
    pub is_shared: bool,
    /// Last time at which a failure was shared.
    pub shared_at: Option<Instant>,
    /// Whether no other server has traffic, which also keeps the servers in `partly_failing` in the
    /// balancers.
    pub is_last_resort: bool,
}

impl Outage {
    /// Returns the initial state of a new leader, from the alarms in the log.
    pub(crate) fn from_log(group: &Group) -> Self {
        Self {
            is_shared: group.health.alarms.contains_key(&AlarmKind::SharedFailure),
            ..Self::default()
        }
    }

    /// Updates the state from the fresh reports of the group's servers. `is_complete` means that
    /// all servers have had time to report.
    pub(crate) fn update(
        &mut self,
        now: Instant,
        group: &Group,
        services: &[(NodeId, &ServiceReport)],
        is_complete: bool,
    ) {
        let failing_services = || services.iter().filter(|(_, it)| it.failure_extent.is_some());
        self.failing_since = failing_services()
            .map(|(node, _)| (*node, self.failing_since.get(node).copied().unwrap_or(now)))
            .collect_map();
        self.partly_failing = failing_services()
            .filter(|(_, service)| service.failure_extent == Some(FailureExtent::Partly))
            .map(|(node, _)| *node)
            .collect_set();
        self.is_shared = if self.is_shared {
            // The failure stays shared until half of the servers are ready. Otherwise the first
            // server that recovers would get all traffic.
            let ready_count = services.iter().filter(|(_, it)| passes_probe(it)).count();
            !is_complete || (!self.partly_failing.is_empty() && 2 * ready_count < services.len())
        } else {
            // A restarting server has no probe that could fail. If all the others fail, the failure
            // is shared all the same, so that the release of the restarting server is not blamed.
            let (server_count, restarting_count) = (
                group.counted_members().count(),
                services.iter().filter(|(_, it)| is_restarting(it)).count(),
            );
            let are_all_others_failing = restarting_count > 0
                && self.failing_since.len() + restarting_count == server_count
                && !mutant::active(Mutant::MovingServerCounted);
            !self.partly_failing.is_empty()
                && (are_all_others_failing
                    || (self.failing_since.len() >= 2
                        && 2 * self.failing_since.len() > server_count))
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
        self.keeps_failing_servers() && self.partly_failing.contains(&node)
    }

    /// Returns whether the servers that fail their probe and take connections stay in the
    /// balancers.
    pub fn keeps_failing_servers(&self) -> bool {
        self.is_shared || self.is_last_resort
    }
}

pub(crate) fn is_restarting(service: &ServiceReport) -> bool {
    matches!(service.condition, ServiceCondition::Moving { .. }) && service.failure_extent.is_none()
}

pub(crate) fn passes_probe(service: &ServiceReport) -> bool {
    matches!(
        service.condition,
        ServiceCondition::Available | ServiceCondition::Settling | ServiceCondition::AwaitsBalancer
    )
}

/// Whether most servers on the proven release pass their probe. In that case the other release
/// causes the failures. The proven release is the one that the group comes from, or rolls back to.
fn is_proven_release_healthy(group: &Group, services: &[(NodeId, &ServiceReport)]) -> bool {
    let proven_release = group.active_rollback_target().or(group.stable);
    let proven_services =
        || services.iter().map(|(_, it)| *it).filter(|it| it.release == proven_release);
    proven_services().filter(|it| passes_probe(it)).count()
        > proven_services().filter(|it| it.failure_extent.is_some()).count()
        && !mutant::active(Mutant::ReleaseFailureShared)
}

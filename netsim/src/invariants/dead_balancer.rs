//! Invariant: while the node on the balancer's host is down, only a rollback takes servers out of
//! service, until an admin declares that the balancer is off (rule Dead balancer). The declaration
//! ends when the node returns. `rollback` checks that the rollback does make progress.
//!
//! That node is the balancer's watcher: it reports the balancer's status to the leader.

use core::time::Duration;

use baton_base::id::LogIndex;
use baton_base::time::Instant;
use baton_rollout::group::state::Group;
use baton_rollout::permit::state::{Permit, PermitKind};

use super::rollback::is_rolling_back;
use crate::engine::world::World;
use crate::host::simulated_host::SimulatedHost;
use crate::run::mesh::group;

/// Age from which the last balancer status is too old for any decision that enters the log.
const STATUS_AGE_MAX: Duration = Duration::from_secs(8);

/// Time for which a server with a permit may still act on the message that a rollback proceeds
/// without the balancer.
const BYPASS_GRACE_PERIOD: Duration = Duration::from_secs(20);

/// Recent outages of the node on the balancer's host.
#[derive(Debug, Default)]
pub(crate) struct BalancerOutage {
    /// Time since which the node is down.
    down_since: Option<Instant>,
    /// Last log entry that a balancer status, a rollback or an admin's declaration can justify.
    last_justified_index: LogIndex,
    /// Last time at which a rollback had no balancer status.
    bypassed_at: Option<Instant>,
}

impl BalancerOutage {
    /// Records whether a leader bypasses the balancer. A server can learn of this before the next
    /// tick of the balancer.
    pub(super) fn record_bypass(&mut self, now: Instant, hosts: &[SimulatedHost]) {
        let is_missing_status = |machine: &SimulatedHost| {
            let now = machine.local_time(now);
            let status = machine.daemon.as_ref().and_then(|it| it.group_status(now, &group()));
            status.is_some_and(|it| {
                is_rolling_back(it.cluster) && !it.traffic().ignored_watchers().is_empty()
            })
        };
        if hosts.iter().any(is_missing_status) {
            self.bypassed_at = Some(now);
        }
    }

    /// Whether a server may close its permit although the balancer has not sent traffic to it.
    pub(super) fn was_bypassed_recently(&self, now: Instant) -> bool {
        self.bypassed_at.is_some_and(|it| now.since(it) <= BYPASS_GRACE_PERIOD)
    }
}

/// Tracks whether the node on the balancer's host is down. Called at each tick of the balancer.
pub(crate) fn track_outage(world: &mut World) {
    let (now, group_name) = (world.now, group());
    let Some(machine) = world.shape.balancer.as_ref().map(|it| &world.hosts[it.host]) else {
        return;
    };
    let (cluster, outage) = (&world.checker.newest_state, &mut world.checker.balancer_outage);
    outage.down_since = machine.daemon.is_none().then(|| outage.down_since.unwrap_or(now));
    let is_watched = cluster
        .groups()
        .get(&group_name)
        .is_some_and(|group| group.watchers.contains(&machine.config.node));
    if !is_watched
        || is_rolling_back(cluster)
        || outage.down_since.is_none_or(|it| now.since(it) < STATUS_AGE_MAX)
    {
        outage.last_justified_index = cluster.applied();
    }
    outage.record_bypass(now, &world.hosts);
}

/// Whether a server has a restart permit that nothing justifies. A cap that admits all servers at
/// once needs no balancer status.
pub(super) fn has_unjustified_permit(world: &World, group: &Group) -> bool {
    let is_unjustified = |permit: &Permit| {
        permit.id.granted_at > world.checker.balancer_outage.last_justified_index
            && permit.step().is_some_and(|it| it.kind == PermitKind::Restart)
    };
    let cluster = world.checker.newest_state();
    world
        .checker
        .balancer_outage
        .down_since
        .is_some_and(|down_at| world.now.since(down_at) > STATUS_AGE_MAX + Duration::from_secs(1))
        && !is_rolling_back(cluster)
        && group.limit().is_ok_and(|cap| (cap as usize) < group.counted_members().count())
        && cluster
            .permits()
            .values()
            .filter(|it| super::site::is_for_service(it))
            .any(is_unjustified)
}

/// Whether the balancer still counts as off although the node on its host runs.
pub(crate) fn stays_off(world: &World) -> bool {
    let nodes_declared_off =
        world.checker.newest_state().groups().get(&group()).map(|it| &it.balancers.off);
    world.hosts.iter().any(|machine| {
        machine.daemon.is_some()
            && nodes_declared_off.is_some_and(|off| off.contains(&machine.config.node))
    })
}

//! Rule Dead balancer: while the node beside the balancer is down, only a rollback takes servers out, until a person says that the
//! balancer is off. That word ends when the node returns. `way_back` checks that the rollback does go on.

use core::time::Duration;

use baton_base::id::LogIndex;
use baton_base::time::Instant;
use baton_rollout::cluster::group::Group;
use baton_rollout::cluster::permit::{Permit, PermitKind};

use super::way_back::goes_back;
use crate::engine::world::World;
use crate::host::simulated_host::SimulatedHost;
use crate::run::mesh::group;

/// Time after which the last reading is too old for any decision that enters the log.
const KNOWN_AFTER: Duration = Duration::from_secs(8);

/// Time for which a holder may act on the word that a rollback goes on without the balancer.
const ACTS_WITHIN: Duration = Duration::from_secs(20);

/// Past of the node beside the balancer.
#[derive(Debug, Default)]
pub(crate) struct Silence {
    /// Time since which the node is down.
    since: Option<Instant>,
    /// Last entry that a reading, a rollback or a person's word can justify.
    justified: LogIndex,
    /// Last time at which a rollback had no reading.
    passed_over: Option<Instant>,
}

impl Silence {
    /// Notes whether a leader passes the balancer over. A server can hear of that before the next tick of the balancer.
    pub(super) fn follow_leaders(&mut self, now: Instant, hosts: &[SimulatedHost]) {
        let lacks_reading = |it: &SimulatedHost| {
            let leader = it
                .daemon
                .as_ref()
                .and_then(|node| Some((node.coordinator()?.reports(), node.cluster())));
            leader.is_some_and(|(evidence, cluster)| {
                goes_back(cluster)
                    && !evidence.ignored_watchers(it.local(now), cluster, &group()).is_empty()
            })
        };
        if hosts.iter().any(lacks_reading) {
            self.passed_over = Some(now);
        }
    }

    /// Whether a holder may close its permit although the balancer has not sent to it.
    pub(super) fn excuses(&self, now: Instant) -> bool {
        self.passed_over.is_some_and(|it| now.since(it) <= ACTS_WITHIN)
    }
}

/// Follows the node beside the balancer. Called at each tick of the balancer.
pub(crate) fn follow(world: &mut World) {
    let (now, name) = (world.now, group());
    let Some(machine) = world.shape.balancer.as_ref().map(|it| &world.hosts[it.host]) else {
        return;
    };
    let (cluster, silence) = (&world.judge.newest, &mut world.judge.silence);
    silence.since = machine.daemon.is_none().then(|| silence.since.unwrap_or(now));
    let is_watched =
        cluster.groups().get(&name).is_some_and(|it| it.watchers.contains(&machine.config.node));
    if !is_watched
        || goes_back(cluster)
        || silence.since.is_none_or(|it| now.since(it) < KNOWN_AFTER)
    {
        silence.justified = cluster.applied();
    }
    silence.follow_leaders(now, &world.hosts);
}

/// Whether a server has got a permit for a restart that nothing justifies. A cap that admits all servers at once needs no reading.
pub(super) fn is_passed(world: &World, group: &Group) -> bool {
    let is_new = |it: &Permit| {
        it.id.granted_at > world.judge.silence.justified
            && it.step().is_some_and(|it| it.kind == PermitKind::Restart)
    };
    let cluster = world.judge.newest();
    world
        .judge
        .silence
        .since
        .is_some_and(|it| world.now.since(it) > KNOWN_AFTER + Duration::from_secs(1))
        && !goes_back(cluster)
        && group.limit(cluster.level()).is_ok_and(|it| (it as usize) < group.counted().count())
        && cluster.permits().values().filter(|it| super::site::is_for_service(it)).any(is_new)
}

/// Whether the node beside the balancer runs, and its balancer still counts as off.
pub(crate) fn stays_off(world: &World) -> bool {
    let off = world.judge.newest().groups().get(&group()).map(|it| &it.balancers.off);
    world
        .hosts
        .iter()
        .any(|it| it.daemon.is_some() && off.is_some_and(|off| off.contains(&it.config.node)))
}

//! Invariants about what the users of the site experience. `FORBIDDEN_STATES` lists them: each
//! names a state that must not last longer than a given time. They apply only while no fault keeps
//! the mesh from observing and acting.
//!
//! The error guard stops a release that fails more requests than the old one. A visit is baton's
//! own test request for the front page. A permit is the leader's permission for a server to
//! restart.

use core::time::Duration;
use std::collections::{BTreeMap, BTreeSet, VecDeque};

use baton_agent::controller::{BalancerInstruction, ServiceAction};
use baton_base::id::{NodeId, RolloutId};
use baton_base::level::Level;
use baton_base::time::Instant;
use baton_document::policy::OnFailure;
use baton_guard::record::GuardResult;
use baton_rollout::group::state::Group;
use baton_rollout::rollout::state::RolloutPhase;

use super::rollback;
use crate::engine::event::Host;
use crate::engine::world::World;
use crate::host::service::{AgentResponse, ServiceInstance};
use crate::host::simulated_host::SimulatedHost;
use crate::host::store::ReleaseBehavior;
use crate::host::users::{BrokenPart, RequestResult};
use crate::run::mesh::group;

/// Time for which requests are remembered.
const REQUEST_RETENTION: Duration = Duration::from_secs(5);
/// Minimum number of recent requests for the mesh to be expected to notice their errors.
const REQUESTS_MIN: usize = 100;

/// Forbidden state: its description, the seconds for which it is tolerated, and the function that
/// finds it.
type ForbiddenState = (&'static str, u64, fn(&World, &Group) -> bool);

const FORBIDDEN_STATES: [ForbiddenState; 17] = [
    ("rule Parity: a new server asks for users although its front page fails", 0, |world, _| {
        let server = world.shape.broken_new_server.map(|host| &world.hosts[host]);
        server.is_some_and(|it| {
            it.service.agent_response == AgentResponse::Up && it.service.release().is_some()
        })
    }),
    (
        "rule No way back: an automatic rollback moves the users to a release that fails clearly more",
        0,
        returns_to_broken_release,
    ),
    (
        "rule Judged rollback: the group has gone back to a release that it had seen fail since a task",
        0,
        has_completed_broken_rollback,
    ),
    (
        "rule Routes: a rollout is done although its release fails a frequent route",
        0,
        |world, group| completed_broken_release(world, group, BrokenPart::FirstRoute),
    ),
    (
        "rule Real site: a rollout is done although its release fails through the balancer",
        0,
        |world, group| completed_broken_release(world, group, BrokenPart::RealSite),
    ),
    (
        "rule Control: a rollout pauses with all users on a suspect release",
        0,
        pauses_without_old_server,
    ),
    (
        "rule Error guard: the last old server leaves for a release that has served nobody",
        0,
        leaves_for_dead_release,
    ),
    (
        "rule Visit: a server asks for users with a release whose front page fails",
        0,
        serves_broken_page,
    ),
    (
        "rule Visit: a good release is taken back for a page that fails everywhere",
        0,
        blames_for_shared_page,
    ),
    (
        "rule Error guard: a rollout goes on while its release fails many requests",
        20,
        spreads_errors,
    ),
    ("rule Error guard: a good release is taken back for its errors", 0, blames_good_release),
    (
        "rule Shared failure: a server leaves the balancer because the database is down",
        0,
        takes_out_for_database,
    ),
    (
        "rule Shared failure: a server that hangs on a new release stays in the balancer",
        8,
        keeps_hanging_server_in_balancer,
    ),
    (
        "rule Last server: the balancer is empty although a server takes connections",
        15,
        empties_balancer,
    ),
    ("rule Way back: no server goes back although several serve", 30, rollback::is_stuck),
    (
        "rule Dead balancer: a new release spreads while the balancer's node is silent",
        0,
        super::dead_balancer::has_unjustified_permit,
    ),
    (
        "rule All is well: the leader sees no trouble, and a third of the requests fail",
        20,
        overlooks_errors,
    ),
];

/// Recent requests, and the forbidden states that have begun.
#[derive(Debug, Default)]
pub(crate) struct UserExperience {
    recent_requests: VecDeque<(Instant, RequestResult)>,
    forbidden_since: BTreeMap<&'static str, Instant>,
    /// Servers that have had a permit for a new release.
    pub(crate) reached_servers: BTreeSet<NodeId>,
    /// Last rollout that the error guard has stopped.
    last_stopped_rollout: Option<RolloutId>,
}

impl UserExperience {
    pub(crate) fn record(&mut self, now: Instant, result: RequestResult) {
        self.recent_requests.push_back((now, result));
        self.recent_requests.drain(
            ..self.recent_requests.partition_point(|(at, _)| now.since(*at) > REQUEST_RETENTION),
        );
    }

    /// Whether more than one in `n` of the recent requests matches the predicate.
    fn exceeds_one_in(&self, n: usize, predicate: fn(RequestResult) -> bool) -> bool {
        self.recent_requests.len() >= REQUESTS_MIN
            && n * self.recent_requests.iter().filter(|(_, it)| predicate(*it)).count()
                > self.recent_requests.len()
    }
}

/// Checks the rules. `is_calm` says that no fault hinders the mesh.
pub(crate) fn check(world: &mut World, is_calm: bool) {
    let cluster = &world.checker.newest_state;
    let Some(group) = cluster.groups().get(&group()).filter(|it| it.stable.is_some()) else {
        return;
    };
    let has_request_counts = world.shape.balancer.as_ref().is_some_and(|it| it.load.is_some())
        && !group.watchers.is_empty();
    let applies = is_calm && has_request_counts && world.leader().is_some();
    let rule_states = FORBIDDEN_STATES
        .map(|(rule, seconds, holds)| (rule, seconds, applies && holds(world, group)));
    let forward_permits =
        cluster.permits().values().filter(|it| super::site::is_for_service(it)).filter(|permit| {
            permit.step().is_some_and(|it| !group.completed.contains(&it.release))
        });
    world.checker.users.reached_servers.extend(forward_permits.map(|it| it.node));
    let stopped_rollout = group.active_rollout().filter(|rollout| {
        rollout.observations.error_record.is_some_and(|it| it.result == GuardResult::Failed)
    });
    if let Some(rollout) = stopped_rollout.filter(|rollout| {
        world.checker.users.last_stopped_rollout.replace(rollout.id) != Some(rollout.id)
    }) {
        world.tally.record(if rollout.is_rolling_back() { TURNED_BACK } else { PAUSED });
    }
    for (rule, seconds, holds) in rule_states {
        let forbidden_since = &mut world.checker.users.forbidden_since;
        if !holds {
            forbidden_since.remove(rule);
        } else if world.now.since(*forbidden_since.entry(rule).or_insert(world.now)).as_secs()
            >= seconds
        {
            world.checker.fail(rule);
        }
    }
}

/// Names under which the verdicts of the error guard are counted.
pub(crate) const TURNED_BACK: &str = "turned back by the error guard";
pub(crate) const PAUSED: &str = "paused by the error guard";

/// Checks that no balancer is told to send to a process that has never been ready.
pub(super) fn check_action(
    host: Host,
    service: &ServiceInstance,
    action: &ServiceAction,
) -> Result<(), String> {
    let returns_to_balancer = *action == ServiceAction::Balance(BalancerInstruction::Up)
        && service.agent_response == AgentResponse::Down;
    match returns_to_balancer && !service.was_ready {
        true => Err(format!(
            "rule Shared failure: host {host} asks for users, and has never been ready"
        )),
        false => Ok(()),
    }
}

/// Whether the failing release lets its requests hang. Hanging requests count only after 20 s,
/// because a new instance may be cold.
fn requests_hang(world: &World) -> bool {
    world.load().is_some_and(|it| it.hangs)
}

fn active_release_is(world: &World, group: &Group, behavior: ReleaseBehavior) -> bool {
    group
        .active_rollout()
        .and_then(|it| world.catalog.get(&it.release))
        .is_some_and(|it| it.behavior == behavior)
}

/// Whether the rollout has reached the last server although the release fails every request.
/// Applies only to scenarios in which users arrived before the rollout, and none of their requests
/// had failed.
fn leaves_for_dead_release(world: &World, group: &Group) -> bool {
    let load = world.load();
    let is_clear_case = load.is_some_and(|load| {
        load.release_errors == 1_000 && load.errors == 0 && !load.before.is_zero()
    });
    let has_reached_all_servers =
        world.checker.users.reached_servers.len() == group.counted_members().count();
    is_clear_case
        && load.is_some_and(|load| load.breaks == BrokenPart::Everything && !load.is_late)
        && has_reached_all_servers
        && active_release_is(world, group, ReleaseBehavior::Errs)
        && group
            .active_rollout()
            .is_some_and(|rollout| !rollout.is_rolling_back() && !rollout.skips_error_guard)
}

/// Whether the group has completed a release that breaks this part of the site.
fn completed_broken_release(world: &World, group: &Group, part: BrokenPart) -> bool {
    let stable = group.stable.and_then(|release| world.catalog.get(&release));
    // After a migration, an admin may prefer the release to the old one.
    world.load().is_some_and(|load| load.breaks == part && load.migration_errors == 0)
        && stable.is_some_and(|release_model| release_model.behavior == ReleaseBehavior::Errs)
}

/// Only a rollback for failed requests counts: a release that does not start serves nobody.
fn returns_to_broken_release(world: &World, group: &Group) -> bool {
    let is_migrated = |release| {
        let sequence = crate::host::users::sequence_of(&world.catalog, release);
        sequence.is_some() && sequence == world.conditions.migrated_to
    };
    let is_blamed = group.active_rollout().is_some_and(|rollout| {
        rollout.is_rolling_back()
            && is_migrated(rollout.release)
            && rollout.observations.error_record.is_some_and(|it| it.result == GuardResult::Failed)
            && rollout.rollback_reason().is_some_and(|it| !it.contains("ordered by"))
    });
    is_blamed
        && world.load().is_some_and(|load| {
            load.migration_errors
                > 2 * load.release_errors.min(
                    if load.routes > 0 && load.breaks == BrokenPart::FirstRoute {
                        1_000 / load.routes
                    } else {
                        1_000
                    },
                )
        })
}

fn has_completed_broken_rollback(world: &World, group: &Group) -> bool {
    let [.., migration, rollback] = group.rollouts.as_slice() else { return false };
    world.checker.newest_state.level() >= Level::EIGHTH
        && migration.phase == RolloutPhase::Done
        && migration.observations.broken_previous.is_some()
        && migration.previous == Some(rollback.release)
        && rollback.phase == RolloutPhase::Done
}

fn pauses_without_old_server(world: &World, group: &Group) -> bool {
    world.load().is_some_and(|load| load.is_late)
        && group.document.policy.on_failure == OnFailure::Rollback
        && group.active_rollout().is_some_and(|rollout| {
            matches!(rollout.phase, RolloutPhase::Paused { is_manual: false, .. })
        })
        && world.serves_only_failing_release()
}

fn serves_broken_page(world: &World, _: &Group) -> bool {
    let is_broken = |instance: &ServiceInstance| {
        let release_model = instance.release().and_then(|release| world.catalog.get(&release));
        instance.agent_response == AgentResponse::Up
            && release_model.is_some_and(|it| it.behavior == ReleaseBehavior::Broken)
    };
    world.hosts.iter().any(|host| host.slots().any(|slot| is_broken(host.instance(slot))))
}

fn blames_for_shared_page(world: &World, group: &Group) -> bool {
    let reason = group.active_rollout().and_then(|it| it.rollback_reason());
    world.now < world.conditions.burst.1
        && reason.is_some_and(|it| it.contains("/ answers 500"))
        && active_release_is(world, group, ReleaseBehavior::Good)
}

fn spreads_errors(world: &World, group: &Group) -> bool {
    let is_good = |release| {
        world.catalog.get(&release).is_some_and(|it| it.behavior != ReleaseBehavior::Errs)
    };
    let is_guarded = group.active_rollout().is_some_and(|rollout| {
        rollout.phase == RolloutPhase::Forward
            && !rollout.skips_error_guard
            && rollout.previous.is_some_and(is_good)
    });
    is_guarded
        && !requests_hang(world)
        && !rollback::is_rolling_back(&world.checker.newest_state)
        && active_release_is(world, group, ReleaseBehavior::Errs)
        && world.checker.users.exceeds_one_in(10, |it| it == RequestResult::FailedByRelease)
}

/// Under faults, a good release may really fail on the servers that run it. This check therefore
/// applies only during a burst that hits all servers.
fn blames_good_release(world: &World, group: &Group) -> bool {
    let is_blamed = group.active_rollout().is_some_and(|rollout| {
        rollout.is_rolling_back()
            && rollout.observations.error_record.is_some_and(|it| it.result == GuardResult::Failed)
    });
    is_blamed
        && world.now < world.conditions.burst.1
        && active_release_is(world, group, ReleaseBehavior::Good)
}

fn takes_out_for_database(world: &World, _: &Group) -> bool {
    let is_out = |machine: &SimulatedHost| {
        machine.service.listens()
            && machine.service.agent_response == AgentResponse::Down
            && super::site::service_permit(&world.checker.newest_state, machine.config.node)
                .is_none()
    };
    world.now < world.conditions.database_down_until && world.hosts.iter().any(is_out)
}

fn keeps_hanging_server_in_balancer(world: &World, group: &Group) -> bool {
    let is_unready_but_up = |machine: &SimulatedHost| {
        machine.service.listens()
            && !machine.service.is_ready()
            && machine.service.agent_response == AgentResponse::Up
    };
    active_release_is(world, group, ReleaseBehavior::Hangs)
        && world.hosts.iter().any(is_unready_but_up)
        && world.hosts.iter().any(|host| host.service.serves())
}

fn empties_balancer(world: &World, group: &Group) -> bool {
    let is_in_balancer = |service: &ServiceInstance| {
        service.listens() && service.agent_response == AgentResponse::Up
    };
    let could_stay = |host: &SimulatedHost| {
        host.daemon.is_some()
            && group.counts(host.config.node)
            && host.service.listens()
            && !host.service.is_ready()
            && super::site::service_permit(&world.checker.newest_state, host.config.node).is_none()
    };
    !world.hosts.iter().any(|host| host.slots().any(|slot| is_in_balancer(host.instance(slot))))
        && world.hosts.iter().any(could_stay)
}

/// `baton status` says "All is well" only if `GroupStatus::trouble` finds none.
fn overlooks_errors(world: &World, _: &Group) -> bool {
    let sees_no_trouble = || {
        let machine = &world.hosts[world.leader()?];
        let (daemon, now, name) =
            (machine.daemon.as_ref()?, machine.local_time(world.now), group());
        Some(daemon.group_status(now, &name)?.trouble().is_none())
    };
    !requests_hang(world)
        && world.checker.users.exceeds_one_in(3, |it| it != RequestResult::Succeeded)
        && sees_no_trouble() == Some(true)
}

//! Simulated operators. Apart from the planned deployments, they repeat requests, and resume or
//! abort rollouts. After the faults, they start nodes, remove lost ones, and end quarantines.

use core::time::Duration;
use std::collections::BTreeSet;

use baton_base::collect::CollectTree as _;
use baton_base::id::GroupName;
use baton_base::id::{NodeId, NodeName, ReleaseId, RolloutId};
use baton_document::policy::RolloutStrategy;
use baton_document::policy::cap::Cap;
use baton_document::stored_v7::PolicyChange;
use baton_protocol::node::Operation;
use baton_rollout::group::state::MemberState;
use baton_rollout::log::command::RolloutOperation;
use baton_rollout::permit::state::{Permit, RolloutStep};
use baton_rollout::rollout::state::{RollbackLimits, RolloutDirection, RolloutPhase};

use crate::engine::event::{Event, Host};
use crate::engine::world::World;
use crate::host::store::ReleaseBehavior;
use crate::invariants::freeze;
use crate::run::driver::RunDriver;
use crate::run::mesh::group;

/// Interval at which operators look for something to repair.
const REPAIR_INTERVAL: Duration = Duration::from_secs(5);

/// Pauses of one rollout after which operators abort it instead of resuming it.
const RESUMES_MAX: u32 = 5;

impl RunDriver {
    /// Requests the newest release once the faults are over.
    pub(crate) fn drive_newest_release(&mut self, world: &mut World) {
        if world.now > self.plan.ends_at
            && let Some(release) = self.releases.last().copied()
        {
            self.drive_rollout(world, release);
        }
    }

    /// Keeps the rollout of `release` going: repeats a request that was rejected because of a
    /// conflict, or resumes a paused rollout.
    pub(crate) fn drive_rollout(&mut self, world: &mut World, release: ReleaseId) {
        // Act only right after a repair, so at most once in `REPAIR_INTERVAL`.
        if world.now != self.repaired_at {
            return;
        }
        let host = self.random_operator_host(world);
        let active =
            world.checker.newest_state().groups().get(&group()).and_then(|it| it.active_rollout());
        match active.map(|active| (active.id, active.phase.clone())) {
            None => {
                let signed_header = world.catalog.get(&release).map(|built| built.signed.clone());
                if let Some(header) = signed_header {
                    submit(world, host, Operation::Register { header });
                }
                submit(world, host, deploy_forward(release));
            }
            Some(_) if self.shape.is_unattended() => {}
            Some((_, RolloutPhase::Paused { reason, .. })) if reason.contains(freeze::WINDOW) => {
                world.tally.record("stage held by a freeze window");
                let operation = if world.rng.chance(1, 3) {
                    RolloutOperation::Promote
                } else {
                    RolloutOperation::Resume
                };
                submit(
                    world,
                    host,
                    Operation::Steer { group: group(), operation, person: "ann".to_owned() },
                );
            }
            Some((id, RolloutPhase::Paused { rollback_reason, .. })) => {
                if rollback_reason.is_none() && self.settle_task(world, host) {
                    return;
                }
                let operation = self.resume_or_abort(world, id, release);
                // An incomplete stage rejects a promotion, so the last attempt before an abort is
                // always to resume.
                let may_promote = rollback_reason.is_none()
                    && self.resume_count.1 % RESUMES_MAX != RESUMES_MAX - 1;
                let operation = match operation {
                    RolloutOperation::Resume if may_promote && world.rng.chance(1, 5) => {
                        RolloutOperation::Promote
                    }
                    operation => operation,
                };
                let (group, admin) = (group(), "ann".to_owned());
                submit(world, host, Operation::Steer { group, operation, person: admin });
            }
            // The operator brings the unreachable server back, or removes it.
            Some((_, RolloutPhase::Blocked { reason, .. }))
                if reason.contains("for this deployment") => {}
            Some((_, RolloutPhase::Blocked { reason, .. }))
                if reason.ends_with("--allow-downtime") =>
            {
                let limits = RollbackLimits { max_unavailable: None, allow_downtime: true };
                submit(
                    world,
                    host,
                    Operation::LimitRollback { group: group(), limits, person: "ann".to_owned() },
                );
            }
            Some(_) => {}
        }
    }

    /// Settles a task that has failed or was interrupted, and returns whether there is one.
    fn settle_task(&self, world: &mut World, host: Host) -> bool {
        let active =
            world.checker.newest_state().groups().get(&group()).and_then(|it| it.active_rollout());
        let unsettled_task =
            active.and_then(|rollout| rollout.tasks.iter().find(|task| task.is_unsettled()));
        let Some(task) = unsettled_task.map(|task| task.summary.name.clone()) else { return false };
        let is_done = world.rng.chance(1, 3);
        world.tally.record(if is_done { "task said to be done" } else { "task ordered again" });
        let (group, admin) = (group(), "ann".to_owned());
        submit(world, host, Operation::SettleTask { group, task, is_done, person: admin });
        true
    }

    /// Decides whether to resume or abort a paused rollout. Liveness: a good release never needs an
    /// abort.
    fn resume_or_abort(
        &mut self,
        world: &mut World,
        id: RolloutId,
        release: ReleaseId,
    ) -> RolloutOperation {
        if self.resume_count.0 != id {
            self.resume_count = (id, 0);
        }
        self.resume_count.1 += 1;
        if !self.resume_count.1.is_multiple_of(RESUMES_MAX) {
            return RolloutOperation::Resume;
        }
        let built = world.catalog.get(&release);
        if built.is_some_and(|built| built.behavior == ReleaseBehavior::Good)
            && !super::settings::has_fatal_value(world)
        {
            let rollout = world
                .checker
                .newest_state()
                .groups()
                .get(&group())
                .and_then(|it| it.active_rollout());
            let text = format!("progress: a good release pauses time and again: {rollout:?}");
            world.checker.fail(&text);
        }
        RolloutOperation::Abort
    }

    /// Repairs the mesh after the faults: starts stopped nodes, removes lost ones, ends
    /// quarantines, and changes settings that block a rollout.
    pub(crate) fn repair(&mut self, world: &mut World) {
        if world.now.since(self.repaired_at) < REPAIR_INTERVAL {
            return;
        }
        self.repaired_at = world.now;
        world.triggered_actions.clear();
        for host in 0..self.options.hosts {
            world.upgrade_if_too_old(host);
            world.start(host);
        }
        world.repair_disks(false);
        self.remove_lost_nodes(world);
        self.repair_settings(world);
        self.restore_document(world);
        if self.shape.is_unattended() {
            return self.seed_again(world);
        }
        self.return_servers(world);
        for host in 0..self.options.hosts {
            self.end_quarantine(world, host);
        }
        self.raise_cap(world);
        self.give_up_canaries(world);
        self.seed_again(world);
        if self.outstanding_release(world).is_none() {
            self.roll_back_if_stuck(world);
        }
    }

    /// Seeds a release again if others wait for it, and the last node that had all of it is lost.
    /// The mesh itself must preserve a release that no fault has touched.
    fn seed_again(&self, world: &mut World) {
        let stores = world.alive().into_iter().map(|host| &world.hosts[host].store);
        let (incomplete_by_host, intact_by_host): (Vec<_>, Vec<_>) =
            stores.map(|store| (store.unsealed(), store.intact())).unzip();
        let intact_releases: BTreeSet<ReleaseId> =
            intact_by_host.into_iter().flatten().collect_set();
        let awaited_releases: BTreeSet<ReleaseId> =
            incomplete_by_host.into_iter().flatten().collect_set();
        let lost_releases = awaited_releases
            .difference(&intact_releases)
            .filter(|it| world.damaged_releases.contains(it));
        for release in lost_releases.copied().collect::<Vec<_>>() {
            if let Some(simulated_release) = world.catalog.get(&release).cloned() {
                let host = self.random_operator_host(world);
                world.seed(host, simulated_release);
            }
        }
    }

    /// Rolls back if an aborted rollout has left servers on a bad release, where they would stay
    /// until the next rollout. A good release must get ready without help.
    fn roll_back_if_stuck(&self, world: &mut World) {
        let cluster = world.checker.newest_state();
        let Some(group_state) = cluster.groups().get(&group()) else { return };
        let is_bad = |release: &ReleaseId| {
            world.catalog.get(release).is_none_or(|it| it.behavior != ReleaseBehavior::Good)
        };
        let is_stuck_step = |step: &RolloutStep| {
            step.group == group() && step.failure.is_some() && is_bad(&step.release)
        };
        let is_stuck = cluster.permits().values().filter_map(Permit::step).any(is_stuck_step);
        let (Some(release), None, true) =
            (group_state.stable, group_state.active_rollout(), is_stuck)
        else {
            return;
        };
        let (host, admin) = (self.random_operator_host(world), "ann".to_owned());
        submit(
            world,
            host,
            Operation::Deploy {
                group: group(),
                release,
                direction: RolloutDirection::Back,
                expected_last_rollout: None,
                person: admin,
                skips_guard: false,
                allow_downtime: false,
                canary: None,
            },
        );
    }

    /// Raises the cap (the number of servers that may be down at once) if it allows no restart
    /// because members have left, and so blocks the rollout. If only one member is left, the
    /// operator accepts the downtime.
    fn raise_cap(&self, world: &mut World) {
        let cluster = world.checker.newest_state();
        let group_state = cluster.groups().get(&group());
        let limit = group_state.map(|group| group.planned_limit());
        if let Some(Err(_)) = limit {
            let cap = Cap { count: Some(1), allow_half: true, ..Cap::default() };
            let max_unavailable = Some(cap);
            let host = self.random_operator_host(world);
            let change = PolicyChange {
                max_unavailable,
                allow_downtime: Some(true),
                ..PolicyChange::default()
            };
            submit(world, host, change_policy(world, &group(), change));
        }
    }

    /// Switches to a rolling strategy if the node on the balancer's host is gone, or only one
    /// server is left.
    fn give_up_canaries(&self, world: &mut World) {
        let Some(group) = world.checker.newest_state().groups().get(&group()) else { return };
        let is_impossible = group.watchers.is_empty() || group.counted_members().count() < 2;
        if is_impossible && group.canary_stage().is_some() {
            let change = PolicyChange {
                strategy: Some(RolloutStrategy::Rolling),
                ..PolicyChange::default()
            };
            let host = self.random_operator_host(world);
            submit(world, host, change_policy(world, &self::group(), change));
        }
    }

    /// Powers off nodes that are lost or were removed, overrides their permits to go down with the
    /// statement that they are fenced, and removes them from the mesh. Some machines return as new
    /// nodes.
    fn remove_lost_nodes(&self, world: &mut World) {
        if self.shape.churn.is_some() {
            world.repoint_bootstrap_name();
        }
        for host in 0..self.options.hosts {
            let node = world.hosts[host].config.node;
            let is_removed = world.checker.newest_state().removed().contains_key(&node);
            let (returns_as_new_node, is_already_lost) =
                (host % 2 == 1, world.lost_nodes.contains_key(&node));
            if is_removed && !is_already_lost && returns_as_new_node {
                world.wipe(host, Duration::from_secs(1));
            } else if is_removed && !is_already_lost {
                world.lose(host);
            }
        }
        for (node, name) in world.lost_nodes.clone() {
            self.replace_voter(world, node);
            self.fence(world, node, name);
        }
    }

    /// Adds a new machine if a voter is lost and all members already vote, because only another
    /// member can replace a voter.
    fn replace_voter(&self, world: &mut World, node: NodeId) {
        let cluster = world.checker.newest_state();
        let is_voter = cluster.is_voter(node);
        let is_non_voting_member = |host: &Host| {
            let node = world.hosts[*host].config.node;
            cluster.members().contains_key(&node) && !cluster.is_voter(node)
        };
        let has_replacement = world.alive().iter().any(is_non_voting_member);
        let lost_host =
            world.hosts.iter().position(|machine| machine.is_lost && machine.config.node == node);
        if let Some(host) = lost_host.filter(|_| is_voter && !has_replacement) {
            world.schedule_in(Duration::from_secs(1), Event::RejoinAsNewNode { host });
        }
    }

    fn fence(&self, world: &mut World, node: NodeId, name: NodeName) {
        let operator_host = self.random_operator_host(world);
        let admin = "ann".to_owned();
        let cluster = world.checker.newest_state();
        let permit = cluster.permit_of(node).map(|permit| permit.id);
        let should_remove = cluster.members().contains_key(&node) && !self.shape.is_unattended();
        // Some operators remove the node first, others override its permit first.
        let remove_first = node.0[0].is_multiple_of(2);
        if should_remove && (permit.is_none() || remove_first) {
            submit(world, operator_host, Operation::Remove { node: name, person: admin.clone() });
        }
        if let Some(permit) = permit.filter(|_| !should_remove || !remove_first) {
            let reason = "powered off".to_owned();
            submit(
                world,
                operator_host,
                Operation::Override { permit, fenced: true, reason, person: admin },
            );
        }
    }

    fn end_quarantine(&mut self, world: &mut World, host: Host) {
        let node = world.hosts[host].config.node;
        let group_state = world.checker.newest_state().groups().get(&group());
        let member = group_state.and_then(|it| it.members.get(&node));
        if member.is_some_and(|it| it.state == MemberState::Quarantined) {
            let (node, operator_host) =
                (world.hosts[host].config.name.clone(), self.random_operator_host(world));
            let (group, admin) = (group(), "ann".to_owned());
            submit(
                world,
                operator_host,
                Operation::Quarantine { group, node, is_quarantined: false, person: admin },
            );
        }
    }

    pub(crate) fn is_repaired(&self, world: &World) -> bool {
        let cluster = world.checker.newest_state();
        let is_to_remove =
            |node| cluster.members().contains_key(node) && !self.shape.is_unattended();
        let needs_repair = |node| is_to_remove(node) || cluster.permit_of(*node).is_some();
        !world.lost_nodes.keys().any(needs_repair)
    }
}

pub(crate) fn submit(world: &mut World, host: Host, operation: Operation) {
    let event = Event::OperatorRequest { host, operation: Box::new(operation), tries: 0 };
    world.schedule_in(Duration::from_millis(1), event);
}

/// Returns the operation that applies `change` to the newest document of a group.
#[allow(clippy::expect_used)] // the document names only servers of the same state
pub(crate) fn change_policy(world: &World, group: &GroupName, change: PolicyChange) -> Operation {
    let cluster = world.checker.newest_state();
    let mut document = cluster.document(group);
    document.policy = change.applied_to(document.policy);
    let (generation, zone) = (document.generation.take(), document.policy.time_zone.clone());
    let document = (&document, generation.unwrap_or_default());
    let command = cluster.replace_command(document, |_| Ok(zone), "ann".to_owned());
    Operation::EditGroup(Box::new(command.expect("the document has only known servers").into()))
}

pub(crate) fn deploy_forward(release: ReleaseId) -> Operation {
    deployment(release, RolloutDirection::Forward, false)
}

pub(crate) fn deployment(
    release: ReleaseId,
    direction: RolloutDirection,
    allow_downtime: bool,
) -> Operation {
    let (group, admin) = (group(), "ann".to_owned());
    Operation::Deploy {
        group,
        release,
        direction,
        expected_last_rollout: None,
        person: admin,
        skips_guard: false,
        allow_downtime,
        canary: None,
    }
}

//! Simulated owners of the static site. They keep deploying the site, whatever happens to the
//! service on the same hosts.

use core::time::Duration;

use baton_base::id::ReleaseId;
use baton_base::time::Instant;
use baton_document::stored_v7::PolicyChange;
use baton_protocol::node::Operation;
use baton_rollout::log::command::RolloutOperation;
use baton_rollout::rollout::state::{RolloutDirection, RolloutPhase};
use baton_spec::task::{TaskSummary, TaskTime};

use crate::engine::world::World;
use crate::host::store::ReleaseBehavior;
use crate::run::driver::{RunDriver, RunStage};
use crate::run::mesh::{name, site};
use crate::run::operators::submit;

/// Interval at which the owners look after their site.
const POLL_INTERVAL: Duration = Duration::from_secs(6);
/// Longest time for which a maintenance page fails all probes.
const MAINTENANCE_PAGE_DURATION_MAX: Duration = Duration::from_secs(40);

#[derive(Debug, Default)]
pub(crate) struct SiteOwners {
    /// Whether the site fails all probes until the rollouts of the service are over. Those rollouts
    /// must finish anyway.
    pub(crate) are_negligent: bool,
    next_poll_at: Instant,
    sequence: u64,
    /// Release that the owners have built, and that has had no rollout yet.
    pending_release: Option<ReleaseId>,
}

impl RunDriver {
    /// Lets the owners take their next step.
    pub(crate) fn advance_site(&mut self, world: &mut World) {
        if !self.shape.has_site
            || self.stage == RunStage::Joining
            || world.now < self.site_owners.next_poll_at
        {
            return;
        }
        self.site_owners.next_poll_at = world.now.after(POLL_INTERVAL);
        if self.site_owners.are_negligent && self.stage == RunStage::Later {
            world.site_down_until = world.now.after(2 * POLL_INTERVAL);
        } else if self.stage == RunStage::Later && world.rng.chance(1, 30) {
            world.tally.record("maintenance page");
            world.site_down_until =
                world.now.after(world.random_up_to(MAINTENANCE_PAGE_DURATION_MAX));
        }
        let host = self.random_operator_host(world);
        let Some(site_group) = world.checker.newest_state().groups().get(&site()) else { return };
        self.site_owners
            .pending_release
            .take_if(|release| site_group.rollouts.iter().any(|it| it.release == *release));
        let (group, owner) = (site(), "bob".to_owned());
        let operation = match (site_group.active_rollout(), self.site_owners.pending_release) {
            (Some(rollout), _) => {
                match (&rollout.phase, rollout.tasks.iter().find(|it| it.is_unsettled())) {
                    (RolloutPhase::Paused { rollback_reason: None, .. }, Some(task)) => {
                        Operation::SettleTask {
                            group,
                            task: task.summary.name.clone(),
                            is_done: false,
                            person: owner,
                        }
                    }
                    (RolloutPhase::Paused { .. }, _) => Operation::Steer {
                        group,
                        operation: RolloutOperation::Resume,
                        person: owner,
                    },
                    _ => return,
                }
            }
            (None, _) if site_group.document.policy.min_healthy > POLL_INTERVAL => {
                let change = PolicyChange {
                    min_healthy: Some(POLL_INTERVAL / 3),
                    ..PolicyChange::default()
                };
                super::operators::change_policy(world, &group, change)
            }
            (None, Some(release))
                if world.checker.newest_state().releases().contains_key(&release) =>
            {
                Operation::Deploy {
                    group,
                    release,
                    direction: RolloutDirection::Forward,
                    expected_last_rollout: None,
                    person: owner,
                    skips_guard: false,
                    allow_downtime: false,
                    canary: None,
                }
            }
            (None, _) if self.stage == RunStage::Settling => return,
            (None, _) => {
                let is_bad = site_group.stable.is_some() && world.rng.chance(1, 4);
                self.seed_site_release(world, host, is_bad)
            }
        };
        submit(world, host, operation);
    }

    /// Seeds the next release of the site, and returns the request that registers it. One in three
    /// has a task for each server.
    fn seed_site_release(&mut self, world: &mut World, host: usize, is_bad: bool) -> Operation {
        self.site_owners.sequence += 1;
        let task = TaskSummary { name: name("migrate"), when: TaskTime::Before, each_server: true };
        let tasks = world.rng.chance(1, 3).then_some(task).into_iter().collect();
        let behavior = if is_bad { ReleaseBehavior::NeverReady } else { ReleaseBehavior::Good };
        let release = world.mesh.site_release(self.site_owners.sequence, behavior, tasks);
        let header = release.signed.clone();
        self.site_owners.pending_release = Some(header.id());
        world.seed(host, release);
        Operation::Register { header }
    }
}

/// Returns why the site has not settled: every server must be a full member, and serve the stable
/// release of the group.
pub(super) fn unsettled_reason(world: &World) -> Option<String> {
    let group = world.checker.newest_state().groups().get(&site())?;
    if let Some(rollout) = group.active_rollout() {
        return Some(format!("the site has the rollout {rollout:?}"));
    }
    let mut servers = (0..)
        .zip(&world.hosts)
        .filter(|(host, machine)| !machine.is_lost && !world.shape.is_witness(*host));
    let (host, machine) = servers.find(|(_, machine)| {
        machine.site != group.stable
            || (machine.site.is_some() && !group.counts(machine.config.node))
    })?;
    Some(format!("host {host} shows {:?} of the site, which has {:?}", machine.site, group.stable))
}

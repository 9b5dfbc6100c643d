//! Simulated operators who change a secret of the group, and admit servers to the group's secrets.
//! Each server joins the group by itself, and is admitted later.

use core::time::Duration;
use std::collections::BTreeMap;

use baton_mesh::trust::certificate::ServerRights;
use baton_mesh::trust::credential::Scope;
use baton_mesh::trust::key::SecretKey;
use baton_protocol::node::Operation;
use baton_protocol::node::settings::DecryptedRevision;
use baton_rollout::cluster::settings::consistency::{Consistency, ConsistencyReport};
use baton_rollout::cluster::settings::edit::SettingsEdit;
use baton_rollout::cluster::settings::keys::Secret;
use baton_rollout::cluster::settings::revision::SettingsActivation;
use baton_rollout::cluster::settings::snippets::ConfigSnippets;

use crate::engine::event::{Event, Host};
use crate::engine::world::World;
use crate::run::driver::RunDriver;
use crate::run::mesh::{group, secret};
use crate::run::operators::submit;

/// Name of the variable, and the value with which a service dies.
const VARIABLE_NAME: &str = "KEY";
const FATAL_VALUE: &str = "fatal";

/// Host whose key may submit operator commands, but may release nothing.
const RESTRICTED_HOST: Host = 1;

/// Returns whether a service cannot start with these settings.
pub(crate) fn is_fatal(revision: &DecryptedRevision) -> bool {
    revision.variables.values().any(|value| value.as_ref().is_none_or(|it| it.0 == FATAL_VALUE))
}

/// Returns whether the group has a fatal value, in force or pending.
pub(crate) fn has_fatal_value(world: &World) -> bool {
    let (cluster, name) = (world.checker.newest(), group());
    let Some((vault, state)) = cluster.vault(&name).zip(cluster.groups().get(&name)) else {
        return false;
    };
    let values = vault.open(
        state.settings.keys(),
        &state.settings.revision(state.settings.newest),
        &[world.mesh.root()],
    );
    values.values().any(|it| it.0 == FATAL_VALUE)
}

/// Submits a new value after `delay`.
fn submit_secret(
    world: &mut World,
    (delay, host): (Duration, Host),
    value: String,
    activation: SettingsActivation,
) {
    let variables = [(VARIABLE_NAME.to_owned(), Some(Secret(value)))].into();
    let edit = SettingsEdit {
        group: group(),
        vars: BTreeMap::new(),
        variables,
        scope: None,
        activation,
        person: "ann".to_owned(),
    };
    let key = SecretKey::from_seed(secret(&mut world.rng));
    if let Ok(change) = world.checker.newest().seal(&edit, &key) {
        world.schedule_in(
            delay,
            Event::Operate {
                host,
                operation: Box::new(Operation::ChangeSettings(change)),
                tries: 0,
            },
        );
    }
}

fn good_value(world: &mut World) -> String {
    world.rng.next_u64().to_string()
}

impl RunDriver {
    /// Hands out the keys, before any daemon starts.
    pub(super) fn hand_out_keys(&self, world: &mut World) {
        if let Some(host) =
            self.options.scenario.as_ref().and_then(|story| story.origin.filter(|_| story.ci_key))
        {
            world.hosts[host].config.operator = Some(world.mesh.ci_key());
        }
        if self.options.settings {
            world.hosts[0].config.recovery = Some(world.mesh.root().clone());
            world.hosts[RESTRICTED_HOST].config.operator =
                Some(world.mesh.operator_without_releases());
        }
    }

    /// Sets the first value, before any server is admitted.
    pub(super) fn set_first_secret(&self, world: &mut World) {
        for host in [RESTRICTED_HOST, 0].into_iter().filter(|_| self.options.settings) {
            let value = good_value(world);
            submit_secret(world, (Duration::ZERO, host), value, SettingsActivation::Now);
            let lines = ConfigSnippets(
                [("site/own.conf".to_owned(), Secret("deny all;".to_owned()))].into(),
            );
            let key = SecretKey::from_seed(secret(&mut world.rng));
            if let Ok(order) = world.checker.newest().seal_snippets(
                &group(),
                &lines,
                (&key, world.hosts[host].config.node),
                "ann".to_owned(),
            ) {
                world.schedule_in(
                    Duration::ZERO,
                    Event::Operate {
                        host,
                        operation: Box::new(Operation::SetSnippets(order)),
                        tries: 0,
                    },
                );
            }
        }
    }

    /// Changes the value three times in a round.
    pub(super) fn change_secrets(&mut self, world: &mut World) {
        for _ in 0..if self.options.settings { 3 } else { 0 } {
            let (delay, host) =
                (world.random_up_to(Duration::from_secs(150)), self.random_operator_host(world));
            let (value, activation) = match world.rng.below(4) {
                0 => (good_value(world), SettingsActivation::Deferred),
                1 => (FATAL_VALUE.to_owned(), SettingsActivation::Now),
                _ => (good_value(world), SettingsActivation::Now),
            };
            self.plan.ends_at =
                self.plan.ends_at.max(world.now.after(delay + Duration::from_secs(5)));
            submit_secret(world, (delay, host), value, activation);
        }
    }

    /// Changes the value once, as a scenario says.
    pub(super) fn change_secret_after(&mut self, world: &mut World, delay: Duration) {
        if self.options.settings {
            let value = good_value(world);
            self.plan.ends_at =
                self.plan.ends_at.max(world.now.after(delay + Duration::from_secs(5)));
            submit_secret(world, (delay, 0), value, SettingsActivation::Now);
        }
    }

    /// Admits the servers of the group, and corrects a fatal value that no rollback has taken back.
    pub(super) fn repair_settings(&self, world: &mut World) {
        if !self.options.settings {
            return;
        }
        let cluster = world.checker.newest();
        let Some(current) = cluster.groups().get(&group()).filter(|it| !it.rollouts.is_empty())
        else {
            return;
        };
        let unadmitted = cluster.members().iter().filter(|(node, member)| {
            current.members.contains_key(node) && !member.is_admitted_to(&group())
        });
        let unadmitted = Vec::from_iter(unadmitted.map(|(node, it)| (*node, it.name.clone())));
        let may_correct = current.active().is_none() || cluster.awaits_fix(current);
        let is_stuck = cluster.permits().values().any(|it| it.failure().is_some())
            && current.active().is_none();
        let lines = current.settings.lines.as_ref().map(|lines| lines.key);
        let nodes = world.hosts.iter().map(|machine| machine.config.node).enumerate();
        for (own, node) in Vec::from_iter(
            nodes.filter(|(_, node)| cluster.inconsistency(current, *node).is_some()),
        ) {
            world.checker.provisioned.insert(node);
            let (host, parity) = if own % 2 == 0 {
                (own, Consistency::Equal)
            } else {
                (self.random_operator_host(world), Consistency::Waived)
            };
            let report =
                ConsistencyReport { group: group(), node, lines, parity, person: "ann".to_owned() };
            submit(world, host, Operation::ReportConsistency(report));
        }
        for (id, node) in unadmitted {
            world.checker.admitted.insert(id);
            let (rights, host) = (
                ServerRights { groups: Scope::Only([group()].into()), balancers: Scope::nothing() },
                self.random_operator_host(world),
            );
            submit(world, host, Operation::ExtendRights { node, rights, person: "ann".to_owned() });
        }
        if may_correct && has_fatal_value(world) {
            let (value, host) = (good_value(world), self.random_operator_host(world));
            let activation = if is_stuck || world.rng.chance(3, 4) {
                SettingsActivation::Now
            } else {
                SettingsActivation::Deferred
            };
            submit_secret(world, (Duration::ZERO, host), value, activation);
        }
    }
}

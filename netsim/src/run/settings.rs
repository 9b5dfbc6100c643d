//! Simulated operators who change a secret of the group, and admit servers to the group's secrets.
//! Each server joins the group by itself, and is admitted later.

use core::time::Duration;
use std::collections::BTreeMap;

use baton_base::secret::Secret;
use baton_mesh::trust::certificate::ServerRights;
use baton_mesh::trust::credential::Scope;
use baton_mesh::trust::key::SecretKey;
use baton_protocol::node::Operation;
use baton_protocol::node::settings::DecryptedRevision;
use baton_rollout::settings::command::SettingsActivation;
use baton_rollout::settings::consistency::ConsistencyReport;
use baton_rollout::settings::edit::SettingsEdit;
use baton_rollout::settings::state::Consistency;
use baton_traffic::site::snippets::ConfigSnippets;

use crate::engine::event::{Event, Host};
use crate::engine::world::World;
use crate::run::driver::RunDriver;
use crate::run::mesh::{group, random_secret};
use crate::run::operators::submit;

/// Name of the secret variable.
const VARIABLE_NAME: &str = "KEY";
/// Value with which a service dies.
const FATAL_VALUE: &str = "fatal";

/// Host whose key may submit operator commands, but may release nothing.
const RESTRICTED_HOST: Host = 1;

/// Returns whether a service cannot start with these settings.
pub(crate) fn is_fatal(revision: &DecryptedRevision) -> bool {
    revision.variables.values().any(|value| value.as_ref().is_none_or(|it| it.0 == FATAL_VALUE))
}

/// Returns whether the group has a fatal value, in force or pending.
pub(crate) fn has_fatal_value(world: &World) -> bool {
    let (cluster, name) = (world.checker.newest_state(), group());
    let Some((vault, state)) = cluster.vault(&name).zip(cluster.groups().get(&name)) else {
        return false;
    };
    let values = vault.open(
        state.settings.keys(),
        &state.settings.revision(state.settings.newest),
        &[world.mesh.root_key()],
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
        for_builds: Default::default(),
        group: group(),
        vars: BTreeMap::new(),
        variables,
        scope: None,
        activation,
        person: "ann".to_owned(),
    };
    let key = SecretKey::from_seed(random_secret(&mut world.rng));
    if let Ok(change) = world.checker.newest_state().seal(&edit, &key) {
        world.schedule_in(
            delay,
            Event::OperatorRequest {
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
        if let Some(host) = self
            .options
            .scenario
            .as_ref()
            .and_then(|scenario_file| scenario_file.seed_host.filter(|_| scenario_file.ci_key))
        {
            world.hosts[host].config.operator = Some(world.mesh.ci_key());
        }
        if self.options.settings {
            world.hosts[0].config.recovery_key = Some(world.mesh.root_key().clone());
            world.hosts[RESTRICTED_HOST].config.operator =
                Some(world.mesh.operator_without_releases());
        }
    }

    /// Sets the first value, before any server is admitted.
    pub(super) fn set_first_secret(&self, world: &mut World) {
        for host in [RESTRICTED_HOST, 0].into_iter().filter(|_| self.options.settings) {
            let value = good_value(world);
            submit_secret(world, (Duration::ZERO, host), value, SettingsActivation::Now);
            let snippets = ConfigSnippets(
                [("site/own.conf".to_owned(), Secret("deny all;".to_owned()))].into(),
            );
            let key = SecretKey::from_seed(random_secret(&mut world.rng));
            if let Ok(change) = world.checker.newest_state().seal_snippets(
                &group(),
                &snippets,
                (&key, world.hosts[host].config.node),
                "ann".to_owned(),
            ) {
                world.schedule_in(
                    Duration::ZERO,
                    Event::OperatorRequest {
                        host,
                        operation: Box::new(Operation::SetSnippets(change)),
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
        let cluster = world.checker.newest_state();
        let Some(group_state) = cluster.groups().get(&group()).filter(|it| !it.rollouts.is_empty())
        else {
            return;
        };
        let unadmitted_members = cluster.members().iter().filter(|(node, member)| {
            group_state.members.contains_key(node) && !member.is_admitted_to(&group())
        });
        let servers_to_admit =
            Vec::from_iter(unadmitted_members.map(|(node, it)| (*node, it.name.clone())));
        let may_correct = group_state.active_rollout().is_none() || cluster.awaits_fix(group_state);
        let is_stuck = cluster.permits().values().any(|it| it.failure().is_some())
            && group_state.active_rollout().is_none();
        let snippets_key = group_state.settings.snippets.as_ref().map(|lines| lines.key);
        let nodes = world.hosts.iter().map(|machine| machine.config.node).enumerate();
        for (server_host, node) in Vec::from_iter(
            nodes.filter(|(_, node)| cluster.inconsistency(group_state, *node).is_some()),
        ) {
            world.checker.provisioned_nodes.insert(node);
            // Half of the servers report that they match the group. For the others, an operator
            // waives the check.
            let (host, consistency) = if server_host % 2 == 0 {
                (server_host, Consistency::Equal)
            } else {
                (self.random_operator_host(world), Consistency::Waived)
            };
            let report = ConsistencyReport {
                group: group(),
                node,
                snippets_key,
                consistency,
                person: "ann".to_owned(),
            };
            submit(world, host, Operation::ReportConsistency(report));
        }
        for (id, node) in servers_to_admit {
            world.checker.admitted_to_secrets.insert(id);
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

//! Operators who change a secret of the group, and admit servers to it. Each server joins the group by itself, and is admitted later.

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
use crate::run::mesh::{group, secret};
use crate::run::operators::ask;
use crate::run::stages::Director;

/// Name of the variable, and the value with which a service dies.
const NAME: &str = "KEY";
const FATAL: &str = "fatal";

/// Host whose key may give orders, and may release nothing.
const WITHOUT_RIGHT: Host = 1;

/// Returns whether a service cannot start with these settings.
pub(crate) fn is_fatal(revision: &DecryptedRevision) -> bool {
    revision.variables.values().any(|value| value.as_ref().is_none_or(|it| it.0 == FATAL))
}

/// Returns whether the group has a fatal value, in force or pending.
pub(crate) fn has_fatal_value(world: &World) -> bool {
    let (cluster, name) = (world.judge.newest(), group());
    let Some((vault, it)) = cluster.vault(&name).zip(cluster.groups().get(&name)) else {
        return false;
    };
    let values = vault.open(
        it.settings.keys(),
        &it.settings.revision(it.settings.newest),
        &[world.mesh.root()],
    );
    values.values().any(|it| it.0 == FATAL)
}

/// Orders a new value after `delay`.
fn change(
    world: &mut World,
    (delay, host): (Duration, Host),
    value: String,
    activation: SettingsActivation,
) {
    let variables = [(NAME.to_owned(), Some(Secret(value)))].into();
    let edit = SettingsEdit {
        group: group(),
        vars: BTreeMap::new(),
        variables,
        scope: None,
        activation,
        person: "ann".to_owned(),
    };
    let key = SecretKey::from_seed(secret(&mut world.rng));
    if let Ok(change) = world.judge.newest().seal(&edit, &key) {
        world.after(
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

impl Director {
    /// Hands out the keys, before any daemon starts.
    pub(super) fn hand_out_keys(&self, world: &mut World) {
        if let Some(host) =
            self.options.story.as_ref().and_then(|story| story.origin.filter(|_| story.ci_key))
        {
            world.hosts[host].config.operator = Some(world.mesh.ci_key());
        }
        if self.options.settings {
            world.hosts[0].config.recovery = Some(world.mesh.root().clone());
            world.hosts[WITHOUT_RIGHT].config.operator =
                Some(world.mesh.operator_without_releases());
        }
    }

    /// Sets the first value, before any server is admitted.
    pub(super) fn set_first_secret(&self, world: &mut World) {
        for host in [WITHOUT_RIGHT, 0].into_iter().filter(|_| self.options.settings) {
            let value = good_value(world);
            change(world, (Duration::ZERO, host), value, SettingsActivation::Now);
            let lines = ConfigSnippets(
                [("site/own.conf".to_owned(), Secret("deny all;".to_owned()))].into(),
            );
            let key = SecretKey::from_seed(secret(&mut world.rng));
            if let Ok(order) = world.judge.newest().seal_snippets(
                &group(),
                &lines,
                (&key, world.hosts[host].config.node),
                "ann".to_owned(),
            ) {
                world.after(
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

    /// Changes the value some times in a round.
    pub(super) fn change_secrets(&mut self, world: &mut World) {
        for _ in 0..if self.options.settings { 3 } else { 0 } {
            let (delay, host) = (world.within(Duration::from_secs(150)), self.anybody(world));
            let (value, activation) = match world.rng.below(4) {
                0 => (good_value(world), SettingsActivation::Deferred),
                1 => (FATAL.to_owned(), SettingsActivation::Now),
                _ => (good_value(world), SettingsActivation::Now),
            };
            self.plan.last = self.plan.last.max(world.now.after(delay + Duration::from_secs(5)));
            change(world, (delay, host), value, activation);
        }
    }

    /// Changes the value once, as a scenario says.
    pub(super) fn change_secret_after(&mut self, world: &mut World, delay: Duration) {
        if self.options.settings {
            let value = good_value(world);
            self.plan.last = self.plan.last.max(world.now.after(delay + Duration::from_secs(5)));
            change(world, (delay, 0), value, SettingsActivation::Now);
        }
    }

    /// Admits the servers of the group, and corrects a fatal value that no rollback has taken back.
    pub(super) fn mend_settings(&self, world: &mut World) {
        if !self.options.settings {
            return;
        }
        let cluster = world.judge.newest();
        let Some(present) = cluster.groups().get(&group()).filter(|it| !it.rollouts.is_empty())
        else {
            return;
        };
        let strangers = cluster.members().iter().filter(|(node, it)| {
            present.members.contains_key(node) && !it.is_admitted_to(&group())
        });
        let strangers = Vec::from_iter(strangers.map(|(node, it)| (*node, it.name.clone())));
        let may_correct = present.active().is_none() || cluster.awaits_fix(present);
        let is_stuck = cluster.permits().values().any(|it| it.failure().is_some())
            && present.active().is_none();
        let lines = present.settings.lines.as_ref().map(|lines| lines.key);
        let nodes = world.hosts.iter().map(|machine| machine.config.node).enumerate();
        for (own, node) in Vec::from_iter(
            nodes.filter(|(_, node)| cluster.inconsistency(present, *node).is_some()),
        ) {
            world.judge.prepared.insert(node);
            let (host, parity) = if own % 2 == 0 {
                (own, Consistency::Equal)
            } else {
                (self.anybody(world), Consistency::Waived)
            };
            let report =
                ConsistencyReport { group: group(), node, lines, parity, person: "ann".to_owned() };
            ask(world, host, Operation::ReportConsistency(report));
        }
        for (id, node) in strangers {
            world.judge.admitted.insert(id);
            let (rights, host) = (
                ServerRights { groups: Scope::Only([group()].into()), balancers: Scope::nothing() },
                self.anybody(world),
            );
            ask(world, host, Operation::ExtendRights { node, rights, person: "ann".to_owned() });
        }
        if may_correct && has_fatal_value(world) {
            let (value, host) = (good_value(world), self.anybody(world));
            let activation = if is_stuck || world.rng.chance(3, 4) {
                SettingsActivation::Now
            } else {
                SettingsActivation::Deferred
            };
            change(world, (Duration::ZERO, host), value, activation);
        }
    }
}

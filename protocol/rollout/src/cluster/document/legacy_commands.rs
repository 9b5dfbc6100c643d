//! Applies a document to a mesh below level 6, which has no command for that. The document is
//! translated into older commands, which can only add to a definition. Level 6 needs one of them,
//! too, to let the balancers check their certificates.

use super::replacement::ReplaceDocument;
use crate::cluster::ClusterState;
use crate::cluster::command::ClusterCommand;
use crate::cluster::event::CommandRejection;
use crate::cluster::policy::{Policy, PolicyChange};
use crate::cluster::settings::SettingsCommand;
use crate::cluster::settings::definition::{DefineGroup, GroupDefinition, ServiceLayout};
use baton_base::codec;
use baton_base::level::Level;

fn value_if_changed<T: PartialEq + Clone>(old: &T, new: &T) -> Option<T> {
    (old != new).then(|| new.clone())
}

impl GroupDefinition {
    /// Returns the parts that `old` does not have.
    pub(super) fn additions_to(&self, old: &Self) -> Self {
        Self {
            layout: ServiceLayout {
                persist: &self.layout.persist - &old.layout.persist,
                ..self.layout.clone()
            },
            servers: &self.servers - &old.servers,
            balancers: &self.balancers - &old.balancers,
            builder: value_if_changed(&old.builder, &self.builder).flatten(),
            domains: value_if_changed(&old.domains, &self.domains).flatten(),
            ..self.clone()
        }
    }
}

fn policy_change(old: &Policy, new: &Policy) -> PolicyChange {
    let millis = |time: core::time::Duration| u64::try_from(time.as_millis()).unwrap_or(u64::MAX);
    let cap = value_if_changed(&old.max_unavailable, &new.max_unavailable);
    PolicyChange {
        max_unavailable: cap,
        allow_half: cap.map(|cap| cap.allow_half),
        allow_downtime: cap.map(|cap| cap.allow_downtime),
        min_healthy: value_if_changed(&old.min_healthy, &new.min_healthy),
        allow_unproven: value_if_changed(&old.allow_unproven, &new.allow_unproven),
        strategy: value_if_changed(&old.strategy, &new.strategy),
        stages: value_if_changed(&old.stages, &new.stages),
        soak: value_if_changed(&old.soak, &new.soak),
        keep: value_if_changed(&old.keep_blue, &new.keep_blue),
        gates: value_if_changed(&old.gates, &new.gates),
        on_failure: value_if_changed(&old.on_failure, &new.on_failure),
        freeze: value_if_changed(&old.freeze, &new.freeze),
        time_zone: value_if_changed(&old.time_zone, &new.time_zone),
        jobs: value_if_changed(&!old.jobs_off, &!new.jobs_off),
        service: None,
        error_guard: value_if_changed(&!old.error_guard_off, &!new.error_guard_off),
        watch_ms: value_if_changed(&old.watch_period, &new.watch_period).map(millis),
        absent_after_ms: value_if_changed(&old.absent_after, &new.absent_after)
            .map(|absent_after| absent_after.duration().map_or(0, millis)),
        zones: value_if_changed(&old.zones, &new.zones),
    }
}

impl ClusterState {
    /// Returns the commands that apply a document at the level of this mesh.
    ///
    /// # Errors
    /// The level is too low for the change, or one of the commands would be rejected.
    pub fn commands_for(
        &self,
        replacement: &ReplaceDocument,
    ) -> Result<Vec<ClusterCommand>, CommandRejection> {
        if self.level < Level::SEVENTH && replacement.checks_certificates {
            let change = ReplaceDocument { checks_certificates: false, ..replacement.clone() };
            let mut commands = self.commands_for(&change)?;
            let ReplaceDocument { group, definition, person, .. } = change;
            let added = GroupDefinition { domains: definition.domains, ..Default::default() };
            commands.push(ClusterCommand::Settings(SettingsCommand::Define(DefineGroup {
                group,
                added,
                person,
            })));
            return Ok(commands);
        }
        if self.level >= Level::SIXTH {
            return Ok(vec![ClusterCommand::Settings(SettingsCommand::Replace(Box::new(
                replacement.clone(),
            )))]);
        }
        self.check_change(replacement)?;
        let ReplaceDocument { group, definition, policy, person, .. } = replacement.clone();
        let (current_group, mut commands) = (self.group_or_default(&group), Vec::new());
        if policy != current_group.policy || !self.groups.contains_key(&group) {
            commands.push(ClusterCommand::SetGroup {
                group: group.clone(),
                change: policy_change(&current_group.policy, &policy),
                person: person.clone(),
            });
        }
        if definition != current_group.desired_definition() {
            let addition = DefineGroup {
                group,
                added: definition.additions_to(&current_group.desired_definition()),
                person,
            };
            // Try the addition on a copy: if it does not produce the document, the change needs
            // level 6.
            let mut trial_state = self.clone();
            if trial_state.define(&addition).is_err()
                || trial_state.group(&replacement.group)?.desired_definition() != definition
            {
                return Err(CommandRejection::NeedsLevel {
                    needed: Level::SIXTH,
                    current: self.level,
                });
            }
            commands.push(ClusterCommand::Settings(SettingsCommand::Define(addition)));
        }
        commands.iter().try_for_each(|command| {
            self.check_level(Level::for_frame(&codec::encode(command)), command)
        })?;
        Ok(commands)
    }
}

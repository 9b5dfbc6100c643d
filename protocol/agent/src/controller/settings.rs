//! Tracks which revision of the group's settings each process runs with (rule Settings of
//! `docs/safety.md`).
//!
//! The runtime starts each process with the revision that the log asks for, and reports which
//! revision that was. A process with another revision is replaced like a process of another
//! release.

use super::ServiceController;
use super::assignment::VariableAccess;
use super::instance::Instance;
use crate::service::{InstanceProcess, ServiceEvent};
use baton_base::id::{ReleaseId, RevisionId};
use baton_base::mutant::{self, Mutant};
use baton_base::slot::Slot;
use baton_problem::fix::Fix;
use baton_rollout::health::report::{ServiceCondition, SettingsReport};

impl ServiceController {
    /// Applies a settings event that arrived before the controller existed.
    pub(crate) fn replay_settings_event(&mut self, slot: Slot, event: &ServiceEvent) {
        let instance = if slot == self.active.slot { &mut self.active } else { &mut self.spare };
        instance.observe_settings(event);
    }

    /// Whether an instance was last started with settings that differ from those that `release`
    /// should have.
    pub(super) fn has_other_settings(&self, instance: &Instance, release: ReleaseId) -> bool {
        instance.revision != self.assignment.settings.for_release(release)
    }

    /// Whether an instance runs with other settings than it would start with now.
    pub(super) fn runs_other_settings(&self, instance: &Instance) -> bool {
        matches!(instance.process, InstanceProcess::Running { release, .. } if self.has_other_settings(instance, release))
    }

    /// Whether the service has missed a change of the settings, and could start with the current
    /// ones.
    pub(super) fn has_missed_settings(&self, release: ReleaseId) -> bool {
        self.has_other_settings(&self.active, release)
            && self.assignment.access == VariableAccess::Open
            && !mutant::active(Mutant::StaleSettingsStay)
    }

    /// Makes `release` the target, with the settings that it should have now.
    pub(super) fn set_target(&mut self, release: Option<ReleaseId>) {
        self.target = release;
        self.target_settings =
            release.map_or(RevisionId::default(), |it| self.assignment.settings.for_release(it));
    }

    /// Returns the status of a service that has never run, and cannot read the group's variables.
    pub(super) fn missing_access_condition(&self) -> Option<ServiceCondition> {
        let reason = match &self.assignment.access {
            _ if self.journal.installed.is_some() => return None,
            VariableAccess::Open => return None,
            VariableAccess::Blocked(inconsistency) => inconsistency.describe(),
            VariableAccess::Awaited => {
                "waiting for the secrets of the group, which another of its servers or the \
                 holder of the recovery key passes on"
                    .to_owned()
            }
            VariableAccess::Denied => format!(
                "without the secrets of the group, because no command or token has named it for \
                 this server: {}",
                Fix::admit("SERVER", &self.group)
            ),
        };
        Some(ServiceCondition::Unready { reason })
    }

    pub(super) fn settings_report(&self) -> SettingsReport {
        SettingsReport { revision: self.active.revision, overrides: self.active.overrides.clone() }
    }
}

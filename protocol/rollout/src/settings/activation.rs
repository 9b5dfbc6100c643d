//! How a new settings revision reaches the servers: in a rollout of its own, or together with a
//! release.
//!
//! A revision is on trial while a rollout has brought it to some servers, and in force once the
//! rollout completes.

use super::command::{SealedChange, SettingsActivation, SettingsCommand};
use super::revision::join_names;
use super::state::SettingsTransition;
use crate::group::state::{Group, GroupMember, MemberState};
use crate::log::command::{ClusterCommand, NewRollout};
use crate::log::event::{ClusterEvent, CommandRejection};
use crate::log::signed_command::VerifiedCommand;
use crate::rollout::state::{Rollout, RolloutDirection};
use crate::state::ClusterState;
use baton_base::id::{GroupName, LogIndex, NodeId, ReleaseId, RevisionId};
use baton_base::mutant::{self, Mutant};
use baton_guard::Deployment;

/// Revisions with which the processes of one server start.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct DesiredSettings {
    /// Revision in force.
    pub in_force: RevisionId,
    /// Release that gets another revision, and that revision.
    pub on_trial: Option<(ReleaseId, RevisionId)>,
}

impl DesiredSettings {
    /// Returns the revision for a process of `release`.
    pub fn for_release(self, release: ReleaseId) -> RevisionId {
        self.on_trial
            .filter(|(trial_release, _)| *trial_release == release)
            .map_or(self.in_force, |(_, id)| id)
    }
}

impl Rollout {
    /// Returns whether the rollout changes only settings.
    pub fn is_settings_only(&self) -> bool {
        self.is_restart && self.settings.is_some()
    }

    /// Returns whether each server restarts, whatever it runs.
    pub fn restarts_all(&self) -> bool {
        self.is_restart && !self.is_rolling_back()
    }
}

impl Group {
    /// Returns `release` with the settings that are in force.
    pub fn deployment(&self, release: ReleaseId) -> Deployment {
        Deployment { release, revision: self.settings.in_force }
    }

    /// Returns what the group's last rollout brings, or has brought.
    pub fn candidate(&self, rollout: &Rollout) -> Deployment {
        let revision = rollout.settings.as_ref().map_or(self.settings.in_force, |it| it.revision);
        Deployment { release: rollout.release, revision }
    }

    /// Returns the deployment of an instance of `release` on a server that reports `revision`. The
    /// report only decides where both deployments have the same release.
    pub fn deployment_on_server(&self, release: ReleaseId, revision: RevisionId) -> Deployment {
        let in_force = self.deployment(release);
        let Some(rollout) = self.unsettled_rollout().filter(|it| it.release == release) else {
            return in_force;
        };
        match self.candidate(rollout) {
            candidate if !rollout.is_settings_only() || candidate.revision == revision => candidate,
            // The rollout takes back settings that never came into force, and this server has them.
            candidate if candidate == in_force => Deployment { release, revision },
            _ => in_force,
        }
    }

    /// Returns the last rollout, if it is under way or was aborted.
    pub fn unsettled_rollout(&self) -> Option<&Rollout> {
        self.rollouts.last().filter(|rollout| !rollout.is_settled())
    }

    /// Returns the revision that the last rollout has brought to some servers, and has neither
    /// completed nor taken back.
    fn on_trial(&self) -> Option<(ReleaseId, RevisionId)> {
        let last_rollout = self.unsettled_rollout()?;
        let transition = last_rollout.settings.as_ref().filter(|transition| {
            !transition.is_reverted || mutant::active(Mutant::FailedSettingsStay)
        })?;
        Some((last_rollout.release, transition.revision))
    }

    /// Returns the revision on trial, or else the one in force.
    pub(crate) fn last_settings(&self) -> RevisionId {
        self.on_trial().map_or(self.settings.in_force, |(_, id)| id)
    }

    /// Returns whether some server may not have the newest settings, so that a rollout is needed.
    pub fn needs_new_settings(&self) -> bool {
        self.settings.is_pending() || self.settings.newest != self.last_settings()
    }

    pub(crate) fn prune_settings(&mut self) {
        self.settings.prune(self.on_trial().map(|(_, id)| id).unwrap_or_default());
    }

    /// Returns whether a member that is not absent runs a release other than the stable one.
    pub fn runs_several_releases(&self) -> bool {
        let runs_other_release =
            |member: &GroupMember| member.running.is_some() && member.running != self.stable;
        self.members.values().filter(|it| it.state != MemberState::Absent).any(runs_other_release)
    }

    /// Attaches the pending changes to the rollout that `command` has just created. A rollback
    /// takes none, because it must not fail. An earlier rollout may have left `last_revision`
    /// on some servers.
    pub(crate) fn attach_pending_settings(
        &mut self,
        command: &ClusterCommand,
        last_revision: RevisionId,
    ) {
        let Some(release) = self.active_rollout().map(|it| it.release) else { return };
        let is_stable = self.stable == Some(release);
        let brings_settings = match command {
            ClusterCommand::CreateRollout(new_rollout) if is_stable => {
                new_rollout.direction != RolloutDirection::Back && !self.runs_several_releases()
            }
            ClusterCommand::CreateRollout(_) => !self.completed.contains(&release),
            ClusterCommand::Restart { only_node: only, .. } => only.is_none(),
            other => matches!(other, ClusterCommand::Settings(SettingsCommand::Change(_))),
        };
        if brings_settings && (self.settings.is_pending() || self.settings.newest != last_revision)
        {
            self.attach_newest_settings(release, last_revision);
        }
        self.prune_settings();
    }

    /// Makes the rollout of `release` bring the newest revision, also to servers that already run
    /// the release with the revision `last_revision`.
    fn attach_newest_settings(&mut self, release: ReleaseId, last_revision: RevisionId) {
        let is_stable = self.stable == Some(release);
        let (newest_id, revision) = (self.settings.newest, |id| self.settings.revision(id));
        let names = [self.settings.in_force, last_revision]
            .map(|id| revision(id).differences(&revision(newest_id)));
        let transition = SettingsTransition {
            revision: newest_id,
            names: join_names(&(&names[0] | &names[1])),
            is_reverted: false,
        };
        if let Some(rollout) = self.active_rollout_mut() {
            rollout.settings = Some(transition);
            if is_stable {
                (rollout.is_restart, rollout.previous) = (true, Some(release));
            }
        }
        self.restartable_members().for_each(|member| {
            member.running = member.running.filter(|running| *running != release)
        });
    }

    /// Returns whether an undo was requested and has not reached all servers yet. Another undo
    /// would reverse or repeat it.
    pub fn is_undoing(&self) -> bool {
        match self.settings.is_pending() {
            true => self.settings.undo_revision == Some(self.settings.newest),
            false => {
                self.needs_new_settings()
                    || self.active_rollout().is_some_and(Rollout::is_settings_only)
            }
        }
    }

    fn restartable_members(&mut self) -> impl Iterator<Item = &mut GroupMember> {
        self.members_mut()
            .values_mut()
            .filter(|member| matches!(member.state, MemberState::Counted | MemberState::Absent))
    }

    /// Reverts the settings change of a rollout that has just started to roll back. The updated
    /// servers become outdated, and the others up to date.
    ///
    /// Changes that came with a release stay pending: the release is the more likely cause, and the
    /// next release needs them.
    pub(crate) fn revert_settings(&mut self) {
        if let Some(transition) = self.active_rollout_mut().and_then(|it| it.settings.as_mut()) {
            transition.is_reverted = true;
        }
        let Some(release) =
            self.active_rollout().filter(|it| it.is_settings_only()).map(|it| it.release)
        else {
            return;
        };
        self.settings.newest = self.settings.in_force;
        for member in self
            .restartable_members()
            .filter(|candidate| candidate.running.is_none_or(|running| running == release))
        {
            // Swap: a server with the new settings must restart, and one that had not restarted yet
            // is up to date.
            member.running = member.running.xor(Some(release));
        }
        self.prune_settings();
    }

    /// Puts the revision of the rollout under way into force.
    pub(crate) fn complete_settings(&mut self) {
        if let Some((_, id)) = self.on_trial().filter(|(_, id)| *id != self.settings.in_force) {
            let can_be_undone = self.settings.undo_revision != Some(id);
            self.settings.undo_revision = can_be_undone.then_some(self.settings.in_force);
            self.settings.in_force = id;
        }
        self.prune_settings();
    }
}

impl ClusterState {
    /// Returns whether a change should wait for the next attempt at a new release whose rollout has
    /// failed. The change is probably the fix.
    pub fn keeps_settings_for_retry(&self, group: &Group) -> bool {
        self.awaits_fix(group)
            && group
                .active_rollout()
                .is_some_and(|rollout| !group.completed.contains(&rollout.release))
    }

    /// When an admin continues the failed rollout of a new release, attaches the settings changes
    /// made since the failure.
    pub(crate) fn refresh_rollout_settings(&mut self, name: &GroupName) {
        let Some(group) = self.groups.get_mut(name) else {
            return;
        };
        // After a switch to green, only a new rollout starts instances.
        let can_take_settings = |rollout: &&Rollout| {
            !rollout.is_rolling_back()
                && !group.completed.contains(&rollout.release)
                && (rollout.switch.is_none() || rollout.is_preparing())
        };
        let last_revision = group.last_settings();
        if let Some(release) =
            group.active_rollout().filter(can_take_settings).map(|rollout| rollout.release)
            && group.settings.newest != last_revision
        {
            group.attach_newest_settings(release, last_revision);
            group.clear_prepared();
            group.prune_settings();
        }
    }

    /// Starts the rollout of a change.
    pub(crate) fn start_settings_rollout(
        &mut self,
        index: LogIndex,
        verified: &VerifiedCommand,
        change: &SealedChange,
    ) -> Result<Vec<ClusterEvent>, CommandRejection> {
        let (name, group) = (&change.group, self.group(&change.group)?);
        let Some(release) = group.stable else { return Ok(Vec::new()) };
        if let Some(active) = group.active_rollout().filter(|it| it.release != release) {
            return Err(active.conflict());
        }
        if group.runs_several_releases() && group.active_rollout().is_none_or(|it| !it.is_catch_up)
        {
            return Err(CommandRejection::InvalidState(format!(
                "{name} runs more than one release. Add --no-restart, and deploy one of them \
                 everywhere"
            )));
        }
        let new_rollout = NewRollout {
            group: name.clone(),
            release,
            expected_generation: group.generation,
            direction: RolloutDirection::Back,
            skips_error_guard: change.activation == SettingsActivation::Unguarded,
            allow_downtime: false,
            person: change.person.clone(),
            canary: None,
        };
        self.create_rollout(index, verified, &new_rollout)
    }

    /// Returns the revisions with which `node` starts the group's processes. A change of settings
    /// alone reaches a server only once that server has a permit to restart.
    pub fn desired_settings(&self, name: &GroupName, node: NodeId) -> DesiredSettings {
        let Some(group) = self.groups.get(name) else { return DesiredSettings::default() };
        let applies_to_node = |(release, _): &(ReleaseId, RevisionId)| {
            group.stable != Some(*release)
                || self
                    .permit_in(name, node)
                    .is_some_and(|it| it.is_for_group(name) && it.has_begun())
                || (group.counts(node)
                    && group.members.get(&node).is_some_and(|it| it.running == Some(*release)))
        };
        DesiredSettings {
            in_force: group.settings.in_force,
            on_trial: group.on_trial().filter(applies_to_node),
        }
    }
}

//! Rollouts that bring a new revision to the servers, alone or with a release.

use serde::{Deserialize, Serialize};

use super::SettingsCommand;
use super::revision::{Activation, Change, listed};
use crate::fleet::Fleet;
use crate::fleet::command::{Command, Direction, NewRollout};
use crate::fleet::event::{Event, Refusal};
use crate::fleet::group::{Group, GroupMember, Standing};
use crate::fleet::rollout::Rollout;
use crate::fleet::signed_command::VerifiedCommand;
use baton_base::id::{GroupName, LogIndex, NodeId, ReleaseId, RevisionId};
use baton_base::level::Level;
use baton_base::mutant::{self, Mutant};

/// Revision that a rollout brings.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SettingsStep {
    /// New revision.
    pub to: RevisionId,
    /// Names of the settings that change, for people.
    pub names: String,
    /// Whether the rollout has turned back. Its phase no longer tells once it is aborted.
    pub is_taken_back: bool,
}

/// Revisions with which the processes of one server start.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct WantedSettings {
    /// Revision in force.
    pub usual: RevisionId,
    /// Release that gets another revision, and that revision.
    pub on_trial: Option<(ReleaseId, RevisionId)>,
}

impl WantedSettings {
    /// Returns the revision for a process of `release`.
    pub fn of(self, release: ReleaseId) -> RevisionId {
        self.on_trial.filter(|(tried, _)| *tried == release).map_or(self.usual, |(_, id)| id)
    }
}

impl Rollout {
    /// Returns whether the rollout changes only settings.
    pub fn is_of_settings(&self) -> bool {
        self.restart && self.settings.is_some()
    }

    /// Returns whether each server restarts, whatever it runs.
    pub fn renews(&self) -> bool {
        self.restart && !self.is_back()
    }

    /// Returns the id under which the error guard counts the requests of the updated servers.
    pub fn counted_as(&self) -> ReleaseId {
        match self.settings.as_ref().filter(|_| self.restart) {
            Some(step) => {
                ReleaseId(*blake3::keyed_hash(&self.release.0, &step.to.0.to_le_bytes()).as_bytes())
            }
            None => self.release,
        }
    }
}

impl Group {
    /// Returns the last rollout, if it is under way or was aborted.
    pub fn unsettled(&self) -> Option<&Rollout> {
        self.rollouts.last().filter(|rollout| !rollout.is_settled())
    }

    /// Returns the revision that the last rollout has brought to some servers, and has neither completed nor taken back.
    fn on_trial(&self) -> Option<(ReleaseId, RevisionId)> {
        let last = self.unsettled()?;
        let step = last
            .settings
            .as_ref()
            .filter(|it| !it.is_taken_back || mutant::active(Mutant::FailedSettingsStay))?;
        Some((last.release, step.to))
    }

    /// Returns the revision of the last rollout, as far as it has come.
    pub(in crate::fleet) fn last_settings(&self) -> RevisionId {
        self.on_trial().map_or(self.settings.in_force, |(_, id)| id)
    }

    /// Returns whether any server may lack the newest settings, so that a rollout has something to bring.
    pub fn needs_new_settings(&self) -> bool {
        self.settings.is_pending() || self.settings.newest != self.last_settings()
    }

    pub(super) fn tidy_settings(&mut self) {
        self.settings.tidy(self.on_trial().map(|(_, id)| id).unwrap_or_default());
    }

    /// Returns whether a present member runs another release than the stable one.
    pub(in crate::fleet) fn runs_several_releases(&self) -> bool {
        let is_other = |it: &GroupMember| it.running.is_some() && it.running != self.stable;
        self.members.values().filter(|it| it.standing != Standing::Absent).any(is_other)
    }

    /// Gives the pending changes to the rollout that `command` has just created. A way back takes none, as it must not fail.
    /// An earlier rollout may have left the revision `last` on some servers.
    pub(in crate::fleet) fn carry_settings(&mut self, command: &Command, last: RevisionId) {
        let Some(release) = self.active().map(|it| it.release) else { return };
        let is_stable = self.stable == Some(release);
        let carries = match command {
            Command::CreateRollout(new) if is_stable => {
                new.direction != Direction::Back && !self.runs_several_releases()
            }
            Command::CreateRollout(_) => !self.completed.contains(&release),
            Command::Restart { only, .. } => only.is_none(),
            other => matches!(other, Command::Settings(SettingsCommand::Change(_))),
        };
        if carries && (self.settings.is_pending() || self.settings.newest != last) {
            self.give_newest_settings(release, last);
        }
        self.tidy_settings();
    }

    /// Lets the rollout of `release` bring the newest revision, also to the servers that have the release with the revision `last`.
    fn give_newest_settings(&mut self, release: ReleaseId, last: RevisionId) {
        let is_stable = self.stable == Some(release);
        let (to, revision) = (self.settings.newest, |id| self.settings.revision(id));
        let names =
            [self.settings.in_force, last].map(|id| revision(id).differences(&revision(to)));
        let step =
            SettingsStep { to, names: listed(&(&names[0] | &names[1])), is_taken_back: false };
        if let Some(rollout) = self.active_mut() {
            rollout.settings = Some(step);
            if is_stable {
                (rollout.restart, rollout.previous) = (true, Some(release));
            }
        }
        self.restarting().for_each(|it| it.running = it.running.filter(|it| *it != release));
    }

    /// Returns whether an undo has been ordered, and has not reached all servers yet. A further one would reverse or double it.
    pub fn is_undoing(&self) -> bool {
        match self.settings.is_pending() {
            true => self.settings.before == Some(self.settings.newest),
            false => {
                self.needs_new_settings() || self.active().is_some_and(Rollout::is_of_settings)
            }
        }
    }

    fn restarting(&mut self) -> impl Iterator<Item = &mut GroupMember> {
        self.members_mut()
            .values_mut()
            .filter(|it| matches!(it.standing, Standing::Counted | Standing::Absent))
    }

    /// Takes back the change of a rollout that has just turned back. Its updated servers are behind now, and the others are not.
    /// Changes that came with a release stay pending: the release is more likely the cause, and the next one needs them.
    pub(in crate::fleet) fn take_settings_back(&mut self) {
        if let Some(step) = self.active_mut().and_then(|it| it.settings.as_mut()) {
            step.is_taken_back = true;
        }
        let Some(release) = self.active().filter(|it| it.is_of_settings()).map(|it| it.release)
        else {
            return;
        };
        self.settings.newest = self.settings.in_force;
        for member in self.restarting().filter(|it| it.running.is_none_or(|it| it == release)) {
            member.running = member.running.xor(Some(release));
        }
        self.tidy_settings();
    }

    /// Puts the revision of the rollout under way into force.
    pub(in crate::fleet) fn complete_settings(&mut self, level: Level) {
        if let Some((_, id)) = self.on_trial().filter(|(_, id)| *id != self.settings.in_force) {
            let can_be_undone = level >= Level::FIFTH && self.settings.before != Some(id);
            self.settings.before = can_be_undone.then_some(self.settings.in_force);
            self.settings.in_force = id;
        }
        self.tidy_settings();
    }
}

impl Fleet {
    /// Returns whether a change waits for the next attempt at a new release whose rollout has failed. It is likely the correction.
    pub fn keeps_settings_for_retry(&self, group: &Group) -> bool {
        self.awaits_correction(group)
            && group.active().is_some_and(|rollout| !group.completed.contains(&rollout.release))
    }

    /// Gives the changes since its failure to the rollout of a new release, which a person lets go on.
    pub(in crate::fleet) fn take_present_settings(&mut self, name: &GroupName) {
        let Some(group) = self.groups.get_mut(name).filter(|_| self.level >= Level::SIXTH) else {
            return;
        };
        // After a switch to green, only a new rollout starts instances.
        let can_take = |rollout: &&Rollout| {
            !rollout.is_back()
                && !group.completed.contains(&rollout.release)
                && (rollout.switch.is_none() || rollout.prepares())
        };
        let last = group.last_settings();
        if let Some(release) = group.active().filter(can_take).map(|rollout| rollout.release)
            && group.settings.newest != last
        {
            group.give_newest_settings(release, last);
            group.forget_prepared();
            group.tidy_settings();
        }
    }

    /// Starts the rollout of a change.
    pub(super) fn activate(
        &mut self,
        index: LogIndex,
        verified: &VerifiedCommand,
        change: &Change,
    ) -> Result<Vec<Event>, Refusal> {
        let (name, group) = (&change.group, self.group(&change.group)?);
        let Some(release) = group.stable else { return Ok(Vec::new()) };
        if let Some(active) = group.active().filter(|it| it.release != release) {
            return Err(active.conflict());
        }
        if group.runs_several_releases() && group.active().is_none_or(|it| !it.catches_up) {
            return Err(Refusal::Order(format!(
                "{name} runs more than one release. Add --no-restart, and deploy one of them everywhere"
            )));
        }
        let new = NewRollout {
            group: name.clone(),
            release,
            expected: group.generation,
            direction: Direction::Back,
            skips_guard: change.activation == Activation::Unguarded,
            allow_downtime: false,
            person: change.person.clone(),
        };
        self.create_rollout(index, verified, &new)
    }

    /// Returns the revisions with which `node` starts processes of a group. New settings alone reach a server only under its permit.
    pub fn wanted_settings(&self, name: &GroupName, node: NodeId) -> WantedSettings {
        let Some(group) = self.groups.get(name) else { return WantedSettings::default() };
        let has_its_turn = |(release, _): &(ReleaseId, RevisionId)| {
            group.stable != Some(*release)
                || self.permit_in(name, node).is_some_and(|it| it.is_for(name) && it.has_begun())
                || (group.counts(node)
                    && group.members.get(&node).is_some_and(|it| it.running == Some(*release)))
        };
        WantedSettings {
            usual: group.settings.in_force,
            on_trial: group.on_trial().filter(has_its_turn),
        }
    }
}

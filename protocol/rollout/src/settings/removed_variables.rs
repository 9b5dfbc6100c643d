//! The variables of removed groups. No command shows a value, so the mesh may have the only copy of
//! a secret. They stay encrypted in the log, until an undo in a new group of the same name takes
//! them.

use std::sync::Arc;

use super::state::ReplicatedSettings;
use crate::log::event::CommandRejection;
use crate::state::ClusterState;
use baton_base::id::{GroupName, RevisionId};
use baton_base::level::Level;

/// Number of removed groups whose variables are kept.
pub const REMOVED_VARIABLES_MAX: usize = 16;

impl ReplicatedSettings {
    /// Returns whether there is a variable, for the service or for builds.
    pub fn has_variables(&self) -> bool {
        !self.newest_with_build_only().variables.is_empty()
    }
}

impl ClusterState {
    /// Returns the last settings of a removed group that had variables.
    pub fn removed_variables(&self, name: &GroupName) -> Option<&ReplicatedSettings> {
        self.removed_variables.iter().find(|(group, _)| group == name).map(|(_, settings)| settings)
    }

    /// Returns the settings that an undo restores in a group that has had none of its own yet.
    pub fn restorable_variables(&self, name: &GroupName) -> Option<&ReplicatedSettings> {
        let settings = &self.groups.get(name)?.settings;
        self.removed_variables(name)
            .filter(|_| !settings.has_variables() && settings.undo_target().is_none())
    }

    pub(crate) fn keep_variables(&mut self, name: &GroupName, old: &ReplicatedSettings) {
        if self.level < Level::EIGHTH || !old.has_variables() {
            return;
        }
        let mut kept = ReplicatedSettings {
            in_force: old.newest,
            newest: old.newest,
            revisions: old.revisions.clone(),
            keys: Arc::clone(&old.keys),
            build_only: old.build_only.clone(),
            ..ReplicatedSettings::default()
        };
        kept.prune(old.newest);
        self.removed_variables.retain(|(group, _)| group != name);
        self.removed_variables.push((name.clone(), kept));
        let excess = self.removed_variables.len().saturating_sub(REMOVED_VARIABLES_MAX);
        self.removed_variables.drain(..excess);
    }

    /// Gives a group the variables of its removed namesake, as the revision `id`.
    pub(crate) fn restore_variables(
        &mut self,
        name: &GroupName,
        mut kept: ReplicatedSettings,
        id: RevisionId,
    ) -> Result<(), CommandRejection> {
        self.check_all_can_read(name, &kept.newest_with_build_only())?;
        let readers = self.readers(name);
        for copies in Arc::make_mut(&mut kept.keys).values_mut() {
            copies.servers.retain(|node, _| readers.contains(node));
            // One reader is enough, because it passes the key on.
            if copies.servers.is_empty() && !readers.is_empty() {
                return Err(CommandRejection::InvalidState(format!(
                    "no server of {name} was in the removed group, so only the recovery key can \
                     read its variables: baton export FILE, and then baton env import -g {name} \
                     --archive FILE"
                )));
            }
        }
        let group = self.group_mut(name)?;
        let (is_new, settings) = (group.stable.is_none(), &mut group.settings);
        let mut revision = Arc::unwrap_or_clone(kept.revision(kept.newest));
        revision.vars.extend(settings.revision(settings.newest).vars.clone());
        settings.revisions.insert(id, Arc::new(revision));
        Arc::make_mut(&mut settings.keys).extend(Arc::unwrap_or_clone(kept.keys));
        (settings.newest, settings.build_only) = (id, kept.build_only);
        if is_new {
            settings.in_force = id;
        }
        Ok(())
    }
}

//! Revisions of a group's `vars` (plain placeholder values) and variables (encrypted environment
//! variables), and the command that changes them.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use super::command::{SealedChange, SettingsActivation};
use super::state::{KeyCopies, ReplicatedSettings, Revision, Variable};
use crate::group::state::Group;
use crate::log::event::{ClusterEvent, CommandRejection};
use crate::log::signed_command::VerifiedCommand;
use crate::state::ClusterState;
use baton_base::collect::CollectTree as _;
use baton_base::id::{GroupName, KeyId, LogIndex, NodeId, RevisionId};
use baton_base::limits::{
    REASON_BYTES_MAX, SETTINGS_BYTES_MAX, VARIABLE_NAME_BYTES_MAX, VARIABLES_MAX,
};
use baton_base::text;
use baton_base::time::UnixTime;

/// Checks the name of a variable. The error message does not quote the name, which may be a secret
/// typed in the wrong place.
pub fn check_name(name: &str) -> Result<(), String> {
    let is_valid = name.starts_with(|it: char| !it.is_ascii_digit())
        && name.len() <= VARIABLE_NAME_BYTES_MAX
        && name.chars().all(|it| it.is_ascii_alphanumeric() || it == '_');
    is_valid.then_some(()).ok_or_else(|| {
        format!("the name of a variable has up to {VARIABLE_NAME_BYTES_MAX} letters, digits and _, and does not begin with a digit")
    })
}

/// Returns the rejection for settings that exceed their limits.
pub(crate) fn too_large() -> CommandRejection {
    CommandRejection::Limit(format!(
        "a group has at most {VARIABLES_MAX} variables, with {} KiB in all",
        SETTINGS_BYTES_MAX / 1024
    ))
}

/// Joins names with commas, and truncates the result.
pub(crate) fn join_names<'a>(names: impl IntoIterator<Item = &'a String>) -> String {
    let names = Vec::from_iter(names.into_iter().map(String::as_str));
    text::shorten(&names.join(", "), REASON_BYTES_MAX / 4)
}

impl Revision {
    /// Returns the names of the `vars` and variables that differ in `other`.
    pub fn differences(&self, other: &Self) -> BTreeSet<String> {
        fn differing<'a, T: PartialEq>(
            a: &'a BTreeMap<String, T>,
            b: &'a BTreeMap<String, T>,
        ) -> impl Iterator<Item = &'a String> {
            a.keys().chain(b.keys()).filter(|name| a.get(*name) != b.get(*name))
        }
        differing(&self.vars, &other.vars)
            .chain(differing(&self.variables, &other.variables))
            .cloned()
            .collect_set()
    }

    /// Returns the revision after a change.
    ///
    /// # Errors
    /// A name is not valid, or the settings get too large.
    pub fn with_change(
        &self,
        change: &SealedChange,
        now: UnixTime,
    ) -> Result<Self, CommandRejection> {
        let mut next_revision = self.clone();
        for (name, value) in &change.vars {
            check_name(name).map_err(CommandRejection::InvalidState)?;
            if name == "port" || value.as_ref().is_some_and(|it| it.contains(char::is_control)) {
                let text = "a value of vars is one line of text, and the port is set by --port";
                return Err(CommandRejection::InvalidState(text.to_owned()));
            }
            next_revision.vars.remove(name);
            next_revision.vars.extend(value.clone().map(|value| (name.clone(), value)));
        }
        for (name, new_value) in &change.variables {
            check_name(name).map_err(CommandRejection::InvalidState)?;
            let variable = |(value, for_builds)| Variable {
                key: change.key.0,
                value,
                for_builds,
                set_at: now,
            };
            next_revision.variables.remove(name);
            next_revision
                .variables
                .extend(new_value.clone().map(|new| (name.clone(), variable(new))));
        }
        let var_sizes = next_revision.vars.iter().map(|(name, value)| name.len() + value.len());
        let bytes: usize = var_sizes
            .chain(next_revision.variables.iter().map(|(name, it)| name.len() + it.value.0.len()))
            .sum();
        let counts = [
            next_revision.vars.len(),
            next_revision.variables.len(),
            change.vars.len(),
            change.variables.len(),
        ];
        if bytes > SETTINGS_BYTES_MAX || counts.iter().any(|it| *it > VARIABLES_MAX) {
            return Err(too_large());
        }
        Ok(next_revision)
    }
}

impl SealedChange {
    /// Describes the change without its values.
    pub(crate) fn describe(&self) -> String {
        let vars = self.vars.iter().map(|(name, it)| (name, it.is_some()));
        let changes = vars.chain(self.variables.iter().map(|(name, it)| (name, it.is_some())));
        let (set, unset): (Vec<_>, Vec<_>) = changes.partition(|(_, is_set)| *is_set);
        let part = |(verb, names): (&str, Vec<(&String, bool)>)| {
            (!names.is_empty())
                .then(|| format!("{verb} {}", join_names(names.into_iter().map(|(name, _)| name))))
        };
        let parts = Vec::from_iter([("set", set), ("unset", unset)].into_iter().filter_map(part));
        match parts.is_empty() {
            _ if self.restores.is_some() => {
                format!("undo the last change of the settings of {}", self.group)
            }
            true => format!("apply the settings of {}", self.group),
            false => format!("{} for {}", parts.join(" and "), self.group),
        }
    }
}

impl ClusterState {
    pub(crate) fn change_settings(
        &mut self,
        index: LogIndex,
        verified: &VerifiedCommand,
        change: &SealedChange,
    ) -> Result<Vec<ClusterEvent>, CommandRejection> {
        let name = &change.group;
        let group_before = self.group(name)?.clone();
        // The change would build on values that may be rolled back in a moment.
        if let Some(active) = group_before
            .active_rollout()
            .filter(|rollout| rollout.is_settings_only() && !self.awaits_fix(&group_before))
        {
            return Err(active.conflict());
        }
        let kept = self.restorable_variables(name).filter(|it| change.restores == Some(it.newest));
        let restores_removed = kept.is_some();
        if let Some(kept) = kept.cloned() {
            self.restore_variables(name, kept, RevisionId(index.0))?;
        } else if let Some(id) = change.restores {
            self.check_undo(name, id)?;
            self.group_mut(name)?.settings.newest = id;
        } else {
            let full_revision =
                group_before.settings.newest_with_build_only().with_change(change, verified.at)?;
            let copies = self.checked_copies(name, &change.key)?;
            self.check_all_can_read(name, &full_revision)?;
            let group = self.group_mut(name)?;
            let service_revision =
                group.settings.split_off_build_only(full_revision, change, &copies);
            group.add_revision(RevisionId(index.0), service_revision, (change.key.0, copies));
        }
        let mut events = vec![ClusterEvent::GroupChanged(name.clone())];
        if self.group(name)?.needs_new_settings()
            && change.activation != SettingsActivation::Deferred
        {
            match self.start_settings_rollout(index, verified, change) {
                Ok(rollout_events) => events = [rollout_events, events].concat(),
                Err(rejection) => {
                    self.groups.insert(name.clone(), group_before); // a refused entry changes nothing
                    return Err(rejection);
                }
            }
        }
        self.removed_variables.retain(|(group, _)| !restores_removed || group != name);
        self.group_mut(name)?.prune_settings();
        Ok(events)
    }

    /// Rejects an undo to any revision but the one before the last change, or to one that a server
    /// cannot decrypt.
    fn check_undo(&self, name: &GroupName, id: RevisionId) -> Result<(), CommandRejection> {
        let group = self.group(name)?;
        if group.settings.undo_target() != Some(id) {
            return Err(CommandRejection::InvalidState(format!(
                "the settings of {name} have changed meanwhile"
            )));
        }
        let revision = group.settings.revision(id);
        let is_missing_key = |node: &NodeId| {
            let mut copies = revision.variables.values().map(|it| group.settings.keys.get(&it.key));
            copies
                .any(|entry| entry.is_none_or(|key_copies| !key_copies.servers.contains_key(node)))
        };
        group.counted_members().find(is_missing_key).map_or(Ok(()), |node| {
            Err(CommandRejection::InvalidState(format!(
                "{} cannot read the previous values. Set them again: baton env set NAME -g {name}",
                self.node_name(node)
            )))
        })
    }
}

impl ReplicatedSettings {
    /// Moves the build-only variables from `revision` to `self`. Returns the rest, which the
    /// services get.
    fn split_off_build_only(
        &mut self,
        mut revision: Revision,
        change: &SealedChange,
        copies: &KeyCopies,
    ) -> Revision {
        let is_build_only = |name: &String| match change.variables.contains_key(name) {
            true => change.build_only.contains(name),
            false => self.build_only.contains_key(name),
        };
        let build_only: BTreeMap<_, _>;
        (build_only, revision.variables) =
            revision.variables.into_iter().partition(|(name, _)| is_build_only(name));
        self.build_only = build_only;
        if !change.build_only.is_empty() {
            Arc::make_mut(&mut self.keys).insert(change.key.0, copies.clone());
        }
        revision
    }
}

impl Group {
    fn add_revision(
        &mut self,
        id: RevisionId,
        revision: Revision,
        (key, copies): (KeyId, KeyCopies),
    ) {
        let settings = &mut self.settings;
        if revision == *settings.revision(settings.in_force) {
            settings.newest = settings.in_force;
        } else if revision != *settings.revision(settings.newest) {
            settings.revisions.insert(id, Arc::new(revision));
            Arc::make_mut(&mut settings.keys).insert(key, copies);
            settings.newest = id;
        }
        // Before the first release, there is nothing to go back to.
        if self.stable.is_none() {
            settings.in_force = settings.newest;
        }
    }
}

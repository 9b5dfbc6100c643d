//! The replicated settings of a group (rules Settings and Secrets of `docs/safety.md`).
//!
//! `vars` are plain values for the `${name}` placeholders in `baton.toml`. Variables are the
//! service's environment variables, which are stored encrypted. A revision is one state of both.
//!
//! - [`definition`]: servers, ports and `persist`, as the log stores them
//! - [`revision`]: revisions; `activation`: the rollout that brings one to the servers
//! - [`keys`]: who can decrypt the variables; [`edit`]: an admin's change before it is encrypted
//! - `builds`: the variables of a build, and whether an earlier build had the same values
//! - [`snippets`]: config snippets for nginx and PHP; [`consistency`]: whether a new server is
//!   consistent with the others

mod activation;
mod builds;
pub mod consistency;
pub mod definition;
pub mod edit;
pub mod keys;
pub mod removed_variables;
pub mod revision;
pub mod snippets;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use crate::cluster::ClusterState;
use crate::cluster::document::replacement::{DocumentEdits, ReplaceDocument};
use crate::cluster::event::{ClusterEvent, CommandRejection};
use crate::cluster::signed_command::VerifiedCommand;
use crate::cluster::singleton_lease::{LeaseChange, SingletonLease};
use crate::cluster::suspension::{Suspension, SuspensionCommand, SuspensionKind};
use baton_base::codec::{Field, Variant};
use baton_base::collect::CollectTree as _;
use baton_base::id::{GroupName, KeyId, LogIndex, NodeId, RevisionId};

pub use activation::{DesiredSettings, SettingsTransition};
pub use builds::{BuildComparison, BuildVariables};
use consistency::{Consistency, ConsistencyReport};
use definition::{DefineGroup, GroupDefinition};
use edit::VariableScope;
use keys::{KeyCopies, SharedKey};
use revision::{Revision, SealedChange, Variable};
use snippets::{SealedSnippets, SnippetsCommand};

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReplicatedSettings {
    /// The group's definition, or `None` if only the `node.toml` files of its servers describe it.
    pub definition: Option<GroupDefinition>,
    /// Revision that the last rollout has completed.
    pub in_force: RevisionId,
    /// Revision with all changes, including those that wait for a rollout.
    pub newest: RevisionId,
    /// The revisions that may still be needed: `in_force`, `newest`, `before`, and that of the last
    /// rollout.
    revisions: BTreeMap<RevisionId, Arc<Revision>>,
    /// Encryption keys of the variables in these revisions.
    keys: Arc<BTreeMap<KeyId, KeyCopies>>,
    /// Variables that only builds get. They are in no revision, so a change takes effect at once
    /// and restarts nothing.
    #[serde(with = "Field::<5>")]
    build_only: BTreeMap<String, Variable>,
    /// Revision that was in force before the current one, for an undo. `None` if the current one is
    /// itself the result of an undo.
    #[serde(rename = "before", with = "Field::<5>")]
    pub undo_revision: Option<RevisionId>,
    /// The admin's config snippets for nginx and PHP, encrypted.
    #[serde(rename = "lines", with = "Field::<6>")]
    pub snippets: Option<Arc<SealedSnippets>>,
    /// Result of the consistency check of each server, from when the server was new.
    #[serde(rename = "parity", with = "Field::<6>")]
    consistency: BTreeMap<NodeId, Consistency>,
    /// Bookkeeping about the changes to the group's document.
    #[serde(with = "Field::<6>")]
    pub edits: DocumentEdits,
    /// Maintenance and freeze, while they last.
    #[serde(with = "Field::<6>")]
    pub suspensions: BTreeMap<SuspensionKind, Suspension>,
    /// The singleton lease: which server may run the `once` workers.
    #[serde(rename = "seat", with = "Field::<6>")]
    pub singleton_lease: Option<SingletonLease>,
}

/// Command about the settings of a group.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum SettingsCommand {
    /// Defines a group, or adds to its definition.
    Define(DefineGroup),
    /// Changes `vars` and variables.
    Change(SealedChange),
    /// Passes encryption keys on to servers that joined later.
    Share(GroupName, Vec<SharedKey>),
    /// Replaces the config snippets.
    Lines(#[serde(with = "Variant::<6>")] SnippetsCommand),
    /// Reports the consistency check of a new server, which decides whether it may start.
    Parity(#[serde(with = "Variant::<6>")] ConsistencyReport),
    /// Replaces the document of a group.
    Replace(#[serde(with = "Variant::<6>")] Box<ReplaceDocument>),
    /// Begins or ends the maintenance of a group, or its freeze.
    Suspend(#[serde(with = "Variant::<6>")] SuspensionCommand),
    /// Grants, recalls or frees the singleton lease of a group.
    Seat(#[serde(with = "Variant::<6>")] (GroupName, LeaseChange)),
}

impl ReplicatedSettings {
    /// Returns a revision. An unknown id gives the empty revision, like the one before the first
    /// change.
    pub fn revision(&self, id: RevisionId) -> Arc<Revision> {
        self.revisions.get(&id).cloned().unwrap_or_default()
    }

    /// Returns the newest revision together with the build-only variables.
    pub fn newest_with_build_only(&self) -> Revision {
        let mut revision = Arc::unwrap_or_clone(self.revision(self.newest));
        revision.variables.extend(self.build_only.clone());
        revision
    }

    /// Returns who gets a variable after all changes; `None` if there is no such variable.
    pub fn variable_scope(&self, name: &str) -> Option<VariableScope> {
        if self.build_only.contains_key(name) {
            return Some(VariableScope::Builds);
        }
        let for_builds = self.revision(self.newest).variables.get(name)?.for_builds;
        Some(if for_builds { VariableScope::Both } else { VariableScope::Service })
    }

    /// Returns the encryption keys of the variables.
    pub fn keys(&self) -> &BTreeMap<KeyId, KeyCopies> {
        &self.keys
    }

    /// Returns whether changes wait for a rollout.
    pub fn is_pending(&self) -> bool {
        self.newest != self.in_force
    }

    /// Returns the revision that an undo brings back: the one in force if changes wait, or else the
    /// one before it.
    pub fn undo_target(&self) -> Option<RevisionId> {
        if self.is_pending() { Some(self.in_force) } else { self.undo_revision }
    }

    /// Drops the revisions that no server can start with anymore, and their keys. `on_trial` is the
    /// revision of the last rollout.
    fn prune(&mut self, on_trial: RevisionId) {
        let needed_ids = [self.in_force, self.newest, on_trial];
        self.revisions.retain(|id, _| needed_ids.contains(id) || self.undo_revision == Some(*id));
        let revision_variables = || self.revisions.values().flat_map(|it| it.variables.values());
        let variables = || revision_variables().chain(self.build_only.values());
        let snippets_key = self.snippets.as_ref().map(|snippets| snippets.key);
        Arc::make_mut(&mut self.keys)
            .retain(|key, _| snippets_key == Some(*key) || variables().any(|it| it.key == *key));
    }

    /// Returns the settings for a mesh with a new root key. The variables are dropped, because
    /// nobody there could decrypt them.
    pub(super) fn for_new_mesh(&self) -> Self {
        let vars = self.revision(self.in_force).vars.clone();
        let revision = Arc::new(Revision { vars, variables: BTreeMap::new() });
        Self {
            definition: self.definition.as_ref().map(GroupDefinition::without_servers),
            in_force: self.in_force,
            newest: self.in_force,
            revisions: (!revision.vars.is_empty())
                .then_some((self.in_force, revision))
                .into_iter()
                .collect_map(),
            keys: Arc::default(),
            build_only: BTreeMap::new(),
            undo_revision: None,
            // Nobody can decrypt the snippets there, so new servers wait until an admin supplies
            // them again.
            snippets: self.snippets.clone(),
            consistency: BTreeMap::new(),
            edits: DocumentEdits::default(),
            suspensions: self.suspensions.clone(),
            // The holder of the lease may still be running the workers.
            singleton_lease: self.singleton_lease,
        }
    }
}

impl ClusterState {
    pub(super) fn apply_settings(
        &mut self,
        index: LogIndex,
        verified: &VerifiedCommand,
        command: &SettingsCommand,
    ) -> Result<Vec<ClusterEvent>, CommandRejection> {
        match command {
            SettingsCommand::Define(request) => {
                self.edit_document(&request.group, None, |cluster| cluster.define(request))
            }
            SettingsCommand::Replace(request) => self.replace_document(request),
            SettingsCommand::Change(change) => self.change_settings(index, verified, change),
            SettingsCommand::Share(group, keys) => self.share_keys(group, keys),
            SettingsCommand::Lines(request) => self.set_snippets(request),
            SettingsCommand::Parity(report) => self.record_consistency(report),
            SettingsCommand::Suspend(request) => self.suspend((index, verified.at), request),
            SettingsCommand::Seat((group, change)) => self.change_lease(index, group, *change),
        }
    }
}

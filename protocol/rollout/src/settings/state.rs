//! What the log stores of a group's settings.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use crate::worker::state::SingletonLease;
use baton_base::codec::{Field, Variant};
use baton_base::collect::CollectTree as _;
use baton_base::id::{KeyId, LogIndex, NodeId, RevisionId};
use baton_base::time::UnixTime;

use baton_mesh::trust::sealing::SealedBox;
use baton_traffic::site::snippets::{SNIPPETS_NOUN, SnippetTarget};

/// Bookkeeping about the changes to a group's document.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct DocumentEdits {
    /// Number of changes.
    pub generation: u64,
    /// The generation in the file that made the last change, and the admin who applied it. That
    /// admin's file is still up to date.
    #[serde(rename = "last_file")]
    pub last_applied_file: Option<(u64, String)>,
    /// Servers that were removed from the document, and keep serving until they are drained.
    pub leaving: BTreeSet<NodeId>,
    /// Servers that have left this way. Their `node.toml` does not bring them back.
    pub dismissed: BTreeSet<NodeId>,
    /// Ports that the servers had before the last change of a port.
    pub former_ports: BTreeSet<u16>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReplicatedSettings {
    /// Has a value only while the group is [encoded or decoded](crate::group::stored_v7).
    pub(crate) definition_v7: Option<baton_document::stored_v7::GroupDefinition>,
    /// Revision that the last rollout has completed.
    pub in_force: RevisionId,
    /// Revision with all changes, including those that wait for a rollout.
    pub newest: RevisionId,
    /// The revisions that may still be needed: `in_force`, `newest`, `undo_revision`, and that of
    /// the last rollout.
    pub(crate) revisions: BTreeMap<RevisionId, Arc<Revision>>,
    /// Encryption keys of the variables in these revisions.
    pub(crate) keys: Arc<BTreeMap<KeyId, KeyCopies>>,
    /// Variables that only builds get. They are in no revision, so a change takes effect at once
    /// and restarts nothing.
    #[serde(with = "Field::<5>")]
    pub(crate) build_only: BTreeMap<String, Variable>,
    /// Revision that was in force before the current one, for an undo. `None` if the current one is
    /// itself the result of an undo.
    #[serde(rename = "before", with = "Field::<5>")]
    pub undo_revision: Option<RevisionId>,
    /// The admin's config snippets, encrypted.
    #[serde(rename = "lines", with = "Field::<6>")]
    pub snippets: Option<Arc<SealedSnippets>>,
    /// Result of the consistency check of each server, from when the server was new.
    #[serde(rename = "parity", with = "Field::<6>")]
    pub(crate) consistency: BTreeMap<NodeId, Consistency>,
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
    pub(crate) fn prune(&mut self, on_trial: RevisionId) {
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
    pub(crate) fn for_new_mesh(&self) -> Self {
        let vars = self.revision(self.in_force).vars.clone();
        let revision = Arc::new(Revision { vars, variables: BTreeMap::new() });
        Self {
            definition_v7: None,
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

/// Revision that a rollout brings.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SettingsTransition {
    /// New revision.
    #[serde(rename = "to")]
    pub revision: RevisionId,
    /// Names of the settings that change, for display.
    pub names: String,
    /// Whether the rollout has started to roll back. Stored here because the phase does not show
    /// that after an abort.
    #[serde(rename = "is_taken_back")]
    pub is_reverted: bool,
}

/// Result of comparing a new server with the rest of its group.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Consistency {
    /// The server has everything.
    Equal,
    /// An admin lets the server serve as it is.
    Waived,
    /// The server is missing something, and must wait.
    Lacks(Inconsistency),
    /// The leader knows of no other server that is serving. This one starts without the group's
    /// files, unless it can itself reach the group's service.
    Needed(#[serde(with = "Variant::<7>")] ()),
}

/// Reason why a new server waits.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
#[serde(rename_all = "lowercase")]
#[cfg_attr(feature = "schemas", schemars(rename = "Lack"))]
pub enum Inconsistency {
    /// The server has not been compared yet.
    Comparison,
    /// The server's files differ from the group's own lines.
    Lines,
    /// The other servers share the storage at this place.
    Storage(String),
    /// The only server in service has data at this place, and does not share it.
    Files(
        #[serde(with = "Variant::<7>")]
        #[cfg_attr(feature = "schemas", schemars(with = "String"))]
        String,
    ),
}

impl Inconsistency {
    /// Returns a phrase that completes "the server is ...".
    pub fn describe(&self) -> String {
        match self {
            Self::Comparison => "being compared with the other servers".to_owned(),
            Self::Lines => format!("without the group's {SNIPPETS_NOUN}"),
            Self::Storage(path) => {
                format!("without the storage that the other servers share at {path}")
            }
            Self::Files(path) => {
                format!("without the files that the group's only server has at {path}")
            }
        }
    }
}

/// Processes that get a variable.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum VariableScope {
    /// The service, with its workers, tasks and jobs.
    #[default]
    Service,
    /// The service and the builds.
    Both,
    /// Only the builds.
    Builds,
}

/// Encrypted copies of a change's key, one for each reader.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct KeyCopies {
    /// Copy for the mesh's root key.
    pub recovery: SealedBox,
    /// Copy for each server.
    pub servers: BTreeMap<NodeId, SealedBox>,
}

/// One state of a group's `vars` and variables.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Revision {
    /// Values of the `${name}` placeholders in `baton.toml`. They are not secret.
    pub vars: BTreeMap<String, String>,
    /// Environment variables of the service.
    pub variables: BTreeMap<String, Variable>,
}

/// Environment variable.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Variable {
    /// Key of the change that has set the value.
    pub key: KeyId,
    /// Value, sealed to that key.
    pub value: SealedBox,
    /// Whether builds get the variable, too.
    pub for_builds: bool,
    /// Time of that change.
    pub set_at: UnixTime,
}

/// Encrypted config snippets, as the log stores them.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SealedSnippets {
    /// Key that `text` is sealed to. Each change has a new one.
    pub key: KeyId,
    /// Targets that have a file.
    #[serde(rename = "parts")]
    pub targets: BTreeSet<SnippetTarget>,
    /// All files.
    pub text: SealedBox,
}

/// Kind of a suspension.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
#[serde(rename_all = "kebab-case")]
pub enum SuspensionKind {
    /// Users get a page with 503, and neither workers nor jobs run.
    Maintenance,
    /// The group takes no new release.
    Freeze,
}

/// An active suspension.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Suspension {
    /// Log entry that started the suspension.
    pub id: LogIndex,
    /// Time of that entry.
    pub since: UnixTime,
    /// Admin who gave the reason.
    pub person: String,
    /// Reason, for other admins. Visitors never see it.
    pub reason: String,
}

impl SuspensionKind {
    /// Returns the name that messages use, which is also that of the CLI command.
    pub fn name(self) -> &'static str {
        match self {
            Self::Maintenance => "maintenance",
            Self::Freeze => "freeze",
        }
    }
}

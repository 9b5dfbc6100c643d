//! The commands that change a group's settings.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use super::consistency::ConsistencyReport;
use super::keys::SharedKey;
use super::snippets::SnippetsCommand;
use super::state::KeyCopies;
use crate::group::stored_v7::DefineGroup;
use crate::group::suspension::SuspensionCommand;
use crate::worker::apply::LeaseChange;
use baton_base::codec::{Field, Variant};
use baton_base::id::{GroupName, KeyId, RevisionId, ServiceName};

use baton_document::stored::StoredDocument;
use baton_document::stored_v7;
use baton_mesh::trust::sealing::SealedBox;

/// Command that replaces a group's document. Server names are resolved to ids, and the time zone to
/// its rule.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReplaceDocument {
    /// Group to create or change.
    pub group: GroupName,
    /// Generation that the new document was compared with, for compare-and-set.
    #[serde(rename = "expected")]
    pub expected_generation: u64,
    /// The `generation` in the admin's file: the one at which the file was printed.
    #[serde(rename = "printed_at")]
    pub printed_generation: Option<u64>,
    #[serde(with = "stored_v7::document")]
    pub document: StoredDocument,
    pub person: String,
    /// Whether each balancer checks its domains again, as after a correction of DNS.
    #[serde(with = "baton_base::codec::Field::<7>")]
    pub checks_certificates: bool,
    /// Service whose releases the group takes from now on. It is no key of the document, because
    /// the first rollout sets it, too.
    #[serde(with = "Field::<8>")]
    pub service: Option<ServiceName>,
}

/// Command about the settings of a group.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum SettingsCommand {
    DefineV7(DefineGroup),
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

/// When a change reaches the services.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum SettingsActivation {
    /// A rollout restarts the services now.
    Now,
    /// Like `Now`, without the error guard.
    Unguarded,
    /// The next deployment or restart of the group brings the change.
    Deferred,
}

/// Command that changes `vars` and variables. The variables are already encrypted.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SealedChange {
    pub group: GroupName,
    /// New `vars`; `None` removes one.
    pub vars: BTreeMap<String, Option<String>>,
    /// New variables, each with whether builds get it; `None` removes one.
    pub variables: BTreeMap<String, Option<(SealedBox, bool)>>,
    /// Key to which these values are sealed, with its copies.
    pub key: (KeyId, KeyCopies),
    pub activation: SettingsActivation,
    pub person: String,
    /// Names of the new variables that only builds get.
    #[serde(with = "Field::<5>")]
    pub build_only: BTreeSet<String>,
    /// Revision to bring back, in place of any new values.
    #[serde(with = "Field::<5>")]
    pub restores: Option<RevisionId>,
}

//! The replicated state, on which all nodes of the mesh agree. Each subject adds its own methods.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use crate::group::state::Group;
use crate::log::state::{AuditLog, CommandHistory};
use crate::maintenance::state::Maintenance;
use crate::member::state::{KnownToken, Member};
use crate::permit::state::Permit;
use crate::release::state::RegisteredRelease;
use crate::settings::state::ReplicatedSettings;
use baton_base::codec::{self, Field};
use baton_base::id::{
    GroupName, KeyId, LogIndex, MeshId, MeshName, NodeId, PermitId, ReleaseId, Term,
};
use baton_base::level::Level;
use baton_mesh::consensus::VoterSet;
use baton_mesh::trust::credential::KnownCredentials;

/// State that all nodes of the mesh agree on.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ClusterState {
    #[serde(with = "codec::mesh_level")]
    pub(crate) level: Level,
    pub(crate) applied_index: LogIndex,
    pub(crate) mesh: Option<(MeshId, MeshName)>,
    pub(crate) tokens: BTreeMap<KeyId, KnownToken>,
    /// Large maps are behind an `Arc`, so clones of the state share them (copy on write).
    pub(crate) members: Arc<BTreeMap<NodeId, Member>>,
    pub(crate) removed_members: BTreeMap<NodeId, Member>,
    pub(crate) voters: VoterSet,
    pub(crate) groups: BTreeMap<GroupName, Group>,
    /// Removed groups, each with the servers that have not stopped its service yet.
    #[serde(with = "Field::<4>")]
    pub(crate) removed_groups: BTreeMap<GroupName, BTreeSet<NodeId>>,
    pub(crate) releases: BTreeMap<ReleaseId, RegisteredRelease>,
    pub(crate) credentials: KnownCredentials,
    pub(crate) permits: BTreeMap<PermitId, Permit>,
    /// Maintenance requests that have no permit yet.
    pub(crate) waiting_maintenance: BTreeMap<NodeId, Maintenance>,
    /// Last entry that closed a permit without proof that its holder is serving. Grants decided
    /// before this entry are rejected.
    pub(crate) unproven_close_index: LogIndex,
    pub(crate) command_history: CommandHistory,
    pub(crate) audit: AuditLog,
    /// The latest releases that were removed together with their groups. The servers delete their
    /// copies.
    #[serde(with = "Field::<6>")]
    pub(crate) abandoned_releases: Vec<ReleaseId>,
    /// Variables of the groups that were removed last, the oldest first.
    #[serde(with = "Field::<8>")]
    pub(crate) removed_variables: Vec<(GroupName, ReplicatedSettings)>,
    /// Set from a server's migration until a new log begins: the term of its old log's last entry.
    #[serde(with = "Field::<8>")]
    pub(crate) migrated_term: Option<Term>,
}

impl ClusterState {
    /// Returns the index of the last applied entry.
    pub fn applied(&self) -> LogIndex {
        self.applied_index
    }

    /// Returns the id and the name of the mesh, once it is founded.
    pub fn mesh(&self) -> Option<(MeshId, &MeshName)> {
        self.mesh.as_ref().map(|(id, name)| (*id, name))
    }

    pub fn members(&self) -> &BTreeMap<NodeId, Member> {
        &self.members
    }

    /// Returns the former members. One that held a permit counts as out of service (see
    /// `permit::cap`) until an admin confirms that it is fenced: powered off, or removed from the
    /// balancer.
    pub fn removed(&self) -> &BTreeMap<NodeId, Member> {
        &self.removed_members
    }

    /// Returns the voters of the consensus, as the log last set them.
    pub fn voters(&self) -> &VoterSet {
        &self.voters
    }

    pub fn groups(&self) -> &BTreeMap<GroupName, Group> {
        &self.groups
    }

    /// Returns the releases that can be rolled out.
    pub fn releases(&self) -> &BTreeMap<ReleaseId, RegisteredRelease> {
        &self.releases
    }

    /// Returns the credentials of the keys that have signed releases, and of those that were
    /// announced.
    pub fn credentials(&self) -> &KnownCredentials {
        &self.credentials
    }

    /// Returns the open permits.
    pub fn permits(&self) -> &BTreeMap<PermitId, Permit> {
        &self.permits
    }

    pub fn audit(&self) -> &AuditLog {
        &self.audit
    }
}

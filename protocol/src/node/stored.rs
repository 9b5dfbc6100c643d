//! Loads the state that a node finds on its disk when it starts.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use crate::node::removals::RemovalCommands;
use crate::state::ReplicatedState;
use baton_base::codec::{self, DecodeError};
use baton_base::disk::{DiskKey, DiskValue};
use baton_base::id::{GroupName, Incarnation, LogIndex, NodeId, PermitId};
use baton_base::level::Level;
use baton_mesh::consensus::RestoreError;
use baton_mesh::trust::takeover::SignedTakeover;
use baton_rollout::permit::journal::Journal;
use baton_rollout::state::ClusterState;

/// Reason why the disk cannot be used. Nothing was changed on it.
#[derive(Debug, thiserror::Error)]
pub enum StartError {
    /// Value that this version cannot read.
    #[error("the state on disk cannot be read ({key:?}): {error}")]
    Value { key: DiskKey, error: DecodeError },
    /// State whose rules this version does not have.
    #[error(
        "this server's data has format {0}, which needs a migration. Nothing was changed, and \
         the services keep running. Run: baton migrate"
    )]
    NeedsMigration(Level),
    /// Log from which the consensus cannot continue.
    #[error("the log on disk cannot be used: {0}")]
    Log(#[from] RestoreError),
}

/// Everything on the disk except the state of the consensus.
#[derive(Debug, Default)]
pub(super) struct StoredNode {
    pub(super) incarnation: Incarnation,
    pub(super) state: Arc<ReplicatedState>,
    pub(super) journals: BTreeMap<GroupName, Journal>,
    pub(super) maintenance_permit: Option<PermitId>,
    pub(super) address_book: Option<Vec<u8>>,
    pub(super) entry_indexes: BTreeSet<LogIndex>,
    pub(super) removals: RemovalCommands,
    pub(super) takeover: Option<SignedTakeover>,
    pub(super) removed_as: Option<NodeId>,
}

impl StoredNode {
    pub(super) fn read(disk: &BTreeMap<DiskKey, DiskValue>) -> Result<Self, StartError> {
        let mut stored = Self::default();
        for (key, bytes) in disk {
            let value_error = |error| StartError::Value { key: key.clone(), error };
            match key {
                DiskKey::Incarnation => {
                    stored.incarnation = codec::decode(bytes).map_err(value_error)?;
                }
                DiskKey::ClusterState => {
                    let cluster: ClusterState = codec::decode_large(bytes).map_err(value_error)?;
                    if cluster.needs_migration() {
                        return Err(StartError::NeedsMigration(cluster.level()));
                    }
                    stored.state = Arc::new(cluster.into());
                }
                DiskKey::Journal(group) => {
                    let journal = codec::decode(bytes).map_err(value_error)?;
                    stored.journals.insert(group.clone(), journal);
                }
                DiskKey::Maintenance => {
                    stored.maintenance_permit = codec::decode(bytes).map_err(value_error)?;
                }
                DiskKey::AddressBook => stored.address_book = Some(bytes.to_vec()),
                DiskKey::Entry(index) => {
                    stored.entry_indexes.insert(*index);
                }
                DiskKey::Removals => stored.removals = codec::decode(bytes).map_err(value_error)?,
                DiskKey::Takeover => {
                    stored.takeover = Some(codec::decode(bytes).map_err(value_error)?)
                }
                DiskKey::Removed => {
                    stored.removed_as = Some(codec::decode(bytes).map_err(value_error)?)
                }
                DiskKey::HardState | DiskKey::Snapshot | DiskKey::Voter => {}
            }
        }
        Ok(stored)
    }
}

//! Loads the verified state at a start, and replaces a damaged one with that of the mesh.
//!
//! A node without a state does not know whom to trust, so the file `voters` keeps that apart from
//! the state. The node then starts as from an old disk: it fetches the log, and votes again only
//! under a new id.

use std::collections::BTreeMap;
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};

use baton_base::codec;
use baton_base::collect::CollectTree as _;
use baton_base::disk::{DiskKey, DiskValue};
use baton_base::id::{Incarnation, MeshId, NodeName};
use baton_host::keys;
use baton_host::store::write_atomically;
use baton_mesh::trust::token::MeshContacts;
use baton_problem::fix::{Explanation, Fix, explain};
use baton_protocol::node::Node;
use baton_rollout::member::state::Member;
use serde::{Deserialize, Serialize};
use tokio::sync::watch;

use super::NodeError;
use super::identity::NodeIdentity;
use crate::state_db::{self, STATE_FILE, StateDbError};

const VOTERS_FILE: &str = "voters";

/// The last state that was set aside.
const DAMAGED_STATE_FILE: &str = "state.redb.damaged";

/// Content of the file `voters`.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
struct VotersRecord {
    mesh: MeshId,
    contacts: MeshContacts,
    /// This node's incarnation in the log. One that began again at zero would look like a clone.
    incarnation: Incarnation,
    /// This server and another member, which can take over from the only voter.
    successor: Option<[NodeName; 2]>,
}

impl VotersRecord {
    fn from_node(node: &Node) -> Option<Self> {
        let members = node.cluster().members();
        let Member { name: local_name, incarnation, .. } = members.get(&node.id())?;
        let other_name = members.values().map(|it| &it.name).find(|name| *name != local_name);
        let successor = other_name.map(|other| [local_name.clone(), other.clone()]);
        let (mesh, contacts) = (node.config().mesh, node.voter_contacts());
        Some(Self { mesh, contacts, incarnation: *incarnation, successor })
    }

    /// Reads the record of `mesh`. The daemon writes an unreadable one anew.
    fn load(data_dir: &Path, mesh: MeshId) -> Option<Self> {
        let path = data_dir.join(VOTERS_FILE);
        let read = || -> io::Result<Self> { Ok(serde_json::from_slice(&std::fs::read(&path)?)?) };
        let record = read().inspect_err(|error| {
            if error.kind() != ErrorKind::NotFound {
                tracing::warn!(%error, path = %path.display(), "cannot read the last voters");
            }
        });
        record.ok().filter(|it| it.mesh == mesh)
    }

    /// Whether this record is of a later log entry than `earlier`, and says something else.
    fn supersedes(&self, earlier: &Self) -> bool {
        let [new, old] = [self, earlier].map(|it| &it.contacts);
        new.voters.as_of > old.voters.as_of
            && (new.voters.nodes != old.voters.nodes
                || new.addresses != old.addresses
                || self.incarnation != earlier.incarnation
                || self.successor != earlier.successor)
    }
}

/// Keeps the file `voters` current, without letting the node's loop wait for the disk.
pub(super) struct VotersFile(watch::Sender<Option<VotersRecord>>);

impl VotersFile {
    pub(super) fn start(data_dir: &Path, mesh: MeshId) -> Self {
        let (sender, records) = watch::channel(VotersRecord::load(data_dir, mesh));
        tokio::spawn(store_records(data_dir.join(VOTERS_FILE), records));
        Self(sender)
    }

    pub(super) fn update(&self, node: &Node) {
        let Some(record) = VotersRecord::from_node(node) else { return };
        if self.0.borrow().as_ref().is_none_or(|stored| record.supersedes(stored)) {
            self.0.send_replace(Some(record));
        }
    }
}

async fn store_records(path: PathBuf, mut records: watch::Receiver<Option<VotersRecord>>) {
    while records.changed().await.is_ok() {
        let (path, record) = (path.clone(), records.borrow_and_update().clone());
        let write = move || {
            write_atomically(&path, &serde_json::to_vec(&record)?).map_err(io::Error::other)
        };
        if let Ok(Err(error)) = tokio::task::spawn_blocking(write).await {
            tracing::warn!(%error, "cannot record the voters");
            tokio::time::sleep(super::housekeeping::WARNING_INTERVAL).await;
            records.mark_changed();
        }
    }
}

/// Returns the stored state, or a nearly empty one if the mesh must send it. Gives `identity` the
/// contacts that this takes. Changes nothing if it fails.
pub(super) fn load_state(
    data_dir: &Path,
    identity: &mut NodeIdentity,
) -> Result<BTreeMap<DiskKey, DiskValue>, NodeError> {
    let (path, record) =
        (data_dir.join(STATE_FILE), VotersRecord::load(data_dir, identity.mesh.mesh));
    let (entries, damage) = match path.try_exists()?.then(|| state_db::read_copy(&path)) {
        None => Default::default(),
        Some(Err(error @ StateDbError::Damaged { .. })) => (BTreeMap::new(), Some(error)),
        Some(entries) => (entries?, None),
    };
    Node::check_disk(&entries)?;
    if entries.contains_key(&DiskKey::Voter) {
        return Ok(entries);
    }
    let has_run = record.is_some() || keys::has_founded(data_dir)?;
    let is_lost = damage.is_some() || (has_run && !entries.contains_key(&DiskKey::Incarnation));
    let contacts = &mut identity.mesh.contacts;
    if let Some(record) =
        record.as_ref().filter(|it| it.contacts.voters.as_of > contacts.voters.as_of)
    {
        contacts.voters.clone_from(&record.contacts.voters);
        contacts.addresses.splice(..0, record.contacts.addresses.iter().cloned());
    }
    if !is_lost {
        return Ok(entries);
    }
    let loss = damage.map_or_else(
        || format!("the state in {} is missing", path.display()),
        |error| error.to_string(),
    );
    if contacts.voters.nodes.iter().all(|voter| *voter == identity.node) {
        let advice = advice(data_dir, record.and_then(|it| it.successor));
        return Err(NodeError::StateLost { loss, advice });
    }
    tracing::warn!("{loss}; this server fetches it again from the voters");
    match std::fs::rename(&path, data_dir.join(DAMAGED_STATE_FILE)) {
        Err(error) if error.kind() != ErrorKind::NotFound => Err(error.into()),
        _ => {
            let incarnation = record.map(|it| codec::encode(&it.incarnation).into());
            Ok(incarnation.map(|it| (DiskKey::Incarnation, it)).into_iter().collect_map())
        }
    }
}

/// Says how the mesh goes on after its only voter has lost its state.
fn advice(data_dir: &Path, successor: Option<[NodeName; 2]>) -> Explanation {
    match successor {
        Some([local, other]) => {
            explain(format!("To go on from the copy that {other} has, run there"))
                .suggest(": ", Fix::recover_without(local))
                .append(format!(
                    ". Then delete {} here, and add this server anew",
                    data_dir.display()
                ))
                .suggest(": ", Fix::add_server())
        }
        None => {
            explain(format!("Put {STATE_FILE} back from a backup, or go on from the last export"))
                .suggest(": ", Fix::import_archive())
        }
    }
}

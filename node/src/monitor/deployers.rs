//! Query for the servers that can deploy. The log lists the signing keys, but not which server
//! holds them.

use std::path::Path;
use std::time::Duration;

use crate::monitor::query::NodeQuery;
use baton_api::view::Deployers;
use baton_base::id::KeyId;
use baton_host::keys::{self, MeshFile};
use baton_mesh::trust::certificate::MemberRole;
use futures::future::join_all;

use crate::driver::NodeHandle;

/// Short, because `baton status` waits for the responses.
const QUERY_TIMEOUT: Duration = Duration::from_millis(500);

/// Returns the id of this server's key, if the key may sign releases. Does blocking I/O.
pub(super) fn release_key_id(data_dir: &Path) -> Option<KeyId> {
    let signer = keys::load_signer(data_dir, MeshFile::read_mesh_id(data_dir).ok()??).ok()??;
    let credential = signer.credential();
    (!credential.rights.services.is_empty()).then_some(credential.key)
}

/// Queries the servers to which this one is connected.
pub(crate) async fn fetch(node: &NodeHandle) -> Deployers {
    let snapshot = node.inspect(|state, _| {
        let (cluster, now) = (state.cluster(), baton_host::clock::wall());
        let is_reachable = |id| id == state.id() || state.connected().any(|it| it == id);
        let servers = cluster.members().iter().filter(|(_, it)| !it.has_left);
        let servers = servers.map(|(id, member)| {
            (is_reachable(*id).then_some(*id), member.name.to_string(), member.role)
        });
        let invalid_keys =
            cluster.credentials().iter().filter(|it| it.is_revoked() || it.is_expired_at(now));
        (Vec::from_iter(servers), Vec::from_iter(invalid_keys.map(|it| it.key)))
    });
    let (servers, invalid_keys) = snapshot.await.unwrap_or_default();
    let responses = servers.iter().map(|it| it.0).map(|id| async move {
        let response = node.query_node(id?, NodeQuery::ReleaseKey.encode(), QUERY_TIMEOUT).await?;
        serde_json::from_slice::<Option<KeyId>>(&response).ok()
    });
    let mut deployers = Deployers::default();
    for (response, (_, name, role)) in
        join_all(Vec::from_iter(responses)).await.into_iter().zip(servers)
    {
        match response {
            Some(Some(key)) if !invalid_keys.contains(&key) => deployers.with_key.insert(name),
            _ if role == MemberRole::Witness => continue,
            Some(_) => deployers.without_key.insert(name),
            None => deployers.unknown.insert(name),
        };
    }
    deployers
}

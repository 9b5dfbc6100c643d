//! Question which servers can deploy. The log has the keys, but does not say where they are.

use std::path::Path;
use std::time::Duration;

use crate::monitor::query::Query;
use baton_api::view::Deployers;
use baton_base::id::KeyId;
use baton_host::keys::{self, MeshFile};
use baton_mesh::trust::certificate::MemberRole;
use futures::future::join_all;

use crate::driver::NodeHandle;

/// Time limit for an answer. `baton status` waits for it.
const ANSWERS_WITHIN: Duration = Duration::from_millis(500);

/// Returns the id of this server's key, if that signs releases. Blocks.
pub(super) fn key_in(data_dir: &Path) -> Option<KeyId> {
    let signer = keys::load_signer(data_dir, MeshFile::mesh_in(data_dir).ok()??).ok()??;
    let credential = signer.credential();
    (!credential.rights.services.is_empty()).then_some(credential.key)
}

/// Asks the servers to which this one is connected.
pub(crate) async fn of(node: &NodeHandle) -> Deployers {
    let known = node.look(|this, _| {
        let (cluster, now) = (this.cluster(), baton_host::clock::wall());
        let is_near = |id| id == this.id() || this.connected().any(|it| it == id);
        let servers = cluster.members().iter().filter(|(_, it)| !it.has_left);
        let servers =
            servers.map(|(id, it)| (is_near(*id).then_some(*id), it.name.to_string(), it.role));
        let void =
            cluster.credentials().iter().filter(|it| it.is_revoked() || it.is_expired_at(now));
        (Vec::from_iter(servers), Vec::from_iter(void.map(|it| it.key)))
    });
    let (servers, void) = known.await.unwrap_or_default();
    let answers = servers.iter().map(|it| it.0).map(|id| async move {
        let answer = node.ask(id?, Query::Key.encode(), ANSWERS_WITHIN).await?;
        serde_json::from_slice::<Option<KeyId>>(&answer).ok()
    });
    let mut found = Deployers::default();
    for (answer, (_, name, role)) in
        join_all(Vec::from_iter(answers)).await.into_iter().zip(servers)
    {
        match answer {
            Some(Some(key)) if !void.contains(&key) => found.with_key.insert(name),
            _ if role == MemberRole::Witness => continue,
            Some(_) => found.without_key.insert(name),
            None => found.unknown.insert(name),
        };
    }
    found
}

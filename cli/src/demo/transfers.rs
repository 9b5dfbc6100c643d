//! Progress of a release's transfer, from the nodes' APIs.

use std::time::Duration;

use baton_api::client::ApiClient;
use baton_api::view::ReleaseTransferView;
use tokio::time::timeout;

use super::plan::Node;

/// Time limit for an answer. The caller asks again later.
const WITHIN: Duration = Duration::from_secs(2);

/// Returns a node's transfer of a version; `None` if the node does not report one.
pub async fn of(node: &Node, version: &str) -> Option<ReleaseTransferView> {
    let all = timeout(WITHIN, ApiClient::Local(node.socket()).transfers()).await.ok()?.ok()?;
    all.into_iter().find(|transfer| transfer.version.as_deref() == Some(version))
}

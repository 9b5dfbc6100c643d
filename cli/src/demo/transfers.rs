//! Queries a demo node's API for the transfer progress of a release.

use std::time::Duration;

use baton_api::client::ApiClient;
use baton_api::view::ReleaseTransferView;
use tokio::time::timeout;

use super::layout::DemoNode;

/// The caller retries after a timeout.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(2);

/// Returns a node's transfer of a version; `None` if the node does not report one.
pub async fn query(node: &DemoNode, version: &str) -> Option<ReleaseTransferView> {
    let transfers = timeout(REQUEST_TIMEOUT, ApiClient::Local(node.socket_path()).transfers())
        .await
        .ok()?
        .ok()?;
    transfers.into_iter().find(|transfer| transfer.version.as_deref() == Some(version))
}

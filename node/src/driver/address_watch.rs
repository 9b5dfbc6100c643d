//! Tracks this machine's addresses while the daemon runs, and detects other machines that use this
//! node's key (twins).
//!
//! A disk that appears at a new address was either moved or copied. It is a copy if the key still
//! responds at the old address. The copy then exits, so that the original stays in the mesh.

use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::time::Duration;

use baton_base::id::NodeId;
use baton_mesh::membership::NodeAddress;
use baton_protocol::node::Input;
use futures::future::join_all;
use tokio::sync::watch;
use tokio::time::{Instant, sleep};

use super::{Driver, NodeError, local_addresses};
use baton_host::connection::probe;
use baton_host::store::write_atomically;

/// File in the data directory with this node's last addresses, one per line. Older daemons ignore
/// it.
const ADDRESSES_FILE: &str = "addresses";

/// How often this machine's addresses are read, and its former addresses are probed.
pub(super) const POLL_INTERVAL: Duration = Duration::from_secs(3);

/// How long a node probes its former addresses. The original may have been off while its disk was
/// copied.
const FORMER_ADDRESS_RETENTION: Duration = Duration::from_secs(600);

/// Addresses at which an earlier daemon of this data directory has run.
pub(super) struct AddressHistory {
    file: PathBuf,
    node: NodeId,
    former_addresses: Vec<NodeAddress>,
}

impl AddressHistory {
    /// Reads the former addresses and probes them. This node must not be listening yet, or it would
    /// find itself.
    ///
    /// # Errors
    /// This disk is a copy, and its original is running.
    pub(super) async fn load(data_dir: &Path, node: NodeId) -> Result<Self, NodeError> {
        let file = data_dir.join(ADDRESSES_FILE);
        let text = std::fs::read_to_string(&file).unwrap_or_default();
        let former_addresses = Vec::from_iter(text.lines().filter_map(|line| line.parse().ok()));
        match find_twin(node, &former_addresses, &[]).await {
            Some(original) => Err(NodeError::CopiedDataDir { original }),
            None => Ok(Self { file, node, former_addresses }),
        }
    }

    /// Keeps the file up to date. Returns only if the original comes back at a former address.
    pub(super) async fn watch(
        mut self,
        current_rx: watch::Receiver<Vec<NodeAddress>>,
        listen_addresses: Vec<SocketAddr>,
    ) -> NodeError {
        let (started, mut written_addresses) = (Instant::now(), self.former_addresses.clone());
        loop {
            let current = current_rx.borrow().clone();
            self.former_addresses.retain(|address| {
                !current.contains(address) && started.elapsed() < FORMER_ADDRESS_RETENTION
            });
            let all_addresses = [current, self.former_addresses.clone()].concat();
            if all_addresses != written_addresses && self.write(&all_addresses) {
                written_addresses = all_addresses;
            }
            if let Some(original) =
                find_twin(self.node, &self.former_addresses, &listen_addresses).await
            {
                return NodeError::CopiedDataDir { original };
            }
            sleep(POLL_INTERVAL).await;
        }
    }

    fn write(&self, addresses: &[NodeAddress]) -> bool {
        let text = String::from_iter(addresses.iter().map(|it| format!("{it}\n")));
        write_atomically(&self.file, text.as_bytes()).is_ok() // a full disk has its own message
    }
}

/// Returns the first of these addresses at which a daemon on another machine, or at another port,
/// proves the key of `node`.
async fn find_twin(
    node: NodeId,
    addresses: &[NodeAddress],
    listen_addresses: &[SocketAddr],
) -> Option<NodeAddress> {
    let probes = join_all(addresses.iter().map(|address| async move {
        let response = probe(address.as_str()).await.ok()?;
        (response.node == node && !local_addresses::is_local(&response, listen_addresses))
            .then(|| address.clone())
    }));
    probes.await.into_iter().flatten().next()
}

impl Driver {
    /// Notifies the node if this machine's addresses have changed.
    pub(super) fn update_addresses(&mut self) {
        let config = self.node.config();
        let addresses = local_addresses::discover(
            self.resources.net.listen_addresses(),
            &config.bootstrap_addresses,
            &self.config.data_dir,
        );
        // Without any network, the last addresses are the best guess.
        let is_offline = addresses.iter().all(local_addresses::is_loopback);
        if self.config.advertise.is_empty() && addresses != config.addresses && !is_offline {
            let reached_at = Vec::from_iter(addresses.iter().map(NodeAddress::as_str)).join(" ");
            tracing::info!(reached_at, "this server has other addresses now");
            self.addresses.send_replace(addresses.clone());
            self.feed(Input::Addresses(addresses));
        }
    }

    /// Looks for another daemon with the key of this node.
    pub(super) fn start_twin_search(&self, addresses: Vec<NodeAddress>) {
        let (node, result_tx) = (self.node.id(), self.result_tx.clone());
        let listen_addresses = self.resources.net.listen_addresses().to_vec();
        tokio::spawn(async move {
            let twin = find_twin(node, &addresses, &listen_addresses).await;
            if let Some(twin) = &twin {
                tracing::error!(
                    "a copy of this server runs at {twin}, and the mesh takes it for this one. On the copy: systemctl disable --now baton"
                );
            }
            let _ = result_tx.send(Input::TwinSearchDone { is_found: twin.is_some() }).await;
        });
    }
}

//! The handle through which the rest of the daemon, mainly its API, talks to the running node.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use baton_base::id::{GateName, GroupName, LogIndex, NodeId, ReleaseId, ServiceName, Version};
use baton_base::time::Instant;
use baton_guard::gates::GateResult;
use baton_mesh::signed_header::SignedHeader;
use baton_protocol::node::{Input, Node, Operation, OperationError, OperationResponse};
use baton_release::build::BuildRecord;
use baton_release::header::SourceKind;
use baton_release::origin::Origin;
use serde::Serialize;
use serde::de::DeserializeOwned;
use tokio::sync::{mpsc, oneshot, watch};

use super::connectivity::Connectivity;
use super::pack_progress::PackTracker;
use crate::gates::{self, GateTarget};
use baton_host::build_job::BuildJob;
use baton_host::config::{GateConfig, UnitConfig};
use baton_host::shutdown;
use baton_host::store::{PackProgress, Store};
use baton_service::environment::ServiceEnvironment;
use baton_service::services::Services;

/// An admin waits for the response, so this allows only a few round trips on a slow link.
pub(crate) const LEADER_QUERY_TIMEOUT: Duration = Duration::from_secs(1);

/// Time window of the data when an admin measures a gate by hand. In a rollout, the window is the
/// age of the stage.
const MANUAL_GATE_WINDOW: Duration = Duration::from_secs(60);

/// Function that reads the node's state between two of its inputs.
pub(super) type Inspector = Box<dyn FnOnce(&Node, Instant) + Send>;

/// Request to the node's loop from inside the daemon.
pub(super) enum DriverRequest {
    Operate(Operation, oneshot::Sender<Result<OperationResponse, OperationError>>),
    Feed(Input),
    Reload,
    Inspect(Inspector),
    QueryLeader(Vec<u8>, oneshot::Sender<Vec<u8>>),
    QueryNode(NodeId, Vec<u8>, oneshot::Sender<Vec<u8>>),
    Seed(SeedSpec, oneshot::Sender<Result<SeededRelease, SeedError>>),
}

/// Request to make a release from a directory, or to import a release file.
#[derive(Clone, Debug)]
pub struct SeedSpec {
    /// Path on this machine.
    pub source: PathBuf,
    /// Defaults to the service that `baton.toml` names.
    pub service: Option<ServiceName>,
    /// Defaults to a version derived from the current time.
    pub version: Option<Version>,
    /// Commit from which the directory comes, if known.
    pub origin: Option<Origin>,
    /// Inputs of the build that produced the directory, if any.
    pub build: Option<BuildRecord>,
    /// Job whose key signs the release, instead of the key of this server.
    pub job: Option<BuildJob>,
    pub source_kind: SourceKind,
    /// If there is one, `source` only names it in messages.
    pub upload: Option<SeededUpload>,
}

#[derive(Clone, Debug)]
pub enum SeededUpload {
    Release(Arc<UploadedRelease>),
    /// Plain files from an admin, by the hash of their list. This server signs their release.
    Files(baton_base::id::ChunkHash),
}

#[derive(Debug)]
pub struct UploadedRelease {
    /// Head of its release file.
    pub head: Vec<u8>,
    pub chunks: baton_upload::UploadedChunks,
}

#[derive(Clone, Debug)]
pub struct SeededRelease {
    pub header: SignedHeader,
    /// Whether the identical release was already on this host, so nothing was done.
    pub already_staged: bool,
}

/// Reason why a directory did not become a release. Nothing was changed.
#[derive(Debug, thiserror::Error)]
pub enum SeedError {
    /// The directory or its `baton.toml` cannot be released.
    #[error("{0}")]
    Source(String),
    /// The disk has no room for the release.
    #[error("{reason}; make room there, and seed it again")]
    NoRoom {
        /// Missing bytes, as far as known.
        missing: u64,
        /// Message of the store.
        reason: String,
    },
    /// An upload omits chunks that it expected in an older release, and this host does not have
    /// them.
    #[error("{0}")]
    Incomplete(String),
    /// This host has no key to sign releases.
    #[error("{}", baton_host::keys::not_a_publisher())]
    NotAPublisher,
    /// The command that started the job has gone away without signing the release.
    #[error("the command was not there to sign the release")]
    Unsigned,
    #[error("the daemon is shutting down")]
    ShuttingDown,
}

/// Handle of a running node. Cheap to clone.
#[derive(Clone)]
pub struct NodeHandle {
    pub(super) requests: mpsc::Sender<DriverRequest>,
    /// Last log entry that the node has applied, or `None` while its log may be outdated.
    pub(crate) applied: watch::Receiver<Option<LogIndex>>,
    pub(crate) data_dir: PathBuf,
    pub(crate) services: Arc<Services>,
    pub(super) packing: PackTracker,
    pub(super) connectivity: Connectivity,
    pub(crate) scrub: super::ScrubHandle,
    pub(super) can_publish: bool,
    pub(super) store: Arc<Store>,
    pub(super) gates: Arc<BTreeMap<GateName, GateConfig>>,
    /// Configuration of the balancer beside this node.
    pub(crate) balancer: Arc<baton_host::config::BalancerConfig>,
    /// The last plan, if no check has stopped it.
    pub(crate) passed_plan: watch::Sender<Option<(GroupName, ReleaseId, tokio::time::Instant)>>,
}

impl NodeHandle {
    /// Drains and stops all services if the machine is shutting down. Otherwise they keep running
    /// without the daemon.
    pub async fn stop_services_at_shutdown(&self) {
        if shutdown::is_in_progress().await {
            self.services.shutdown.stop_services().await;
        }
    }

    /// Submits an operation, and waits until it is in the log.
    pub async fn submit(&self, operation: Operation) -> Result<OperationResponse, OperationError> {
        let (reply_tx, reply_rx) = oneshot::channel();
        let shutting_down = || OperationError::NoQuorum("the daemon is shutting down".to_owned());
        let sent = self.requests.send(DriverRequest::Operate(operation, reply_tx)).await;
        sent.map_err(|_| shutting_down())?;
        reply_rx.await.unwrap_or_else(|_| Err(shutting_down()))
    }

    /// Sends the node an input that has no response. A later [`Self::inspect`] sees its effect.
    pub(crate) async fn feed(&self, input: Input) {
        let _ = self.requests.send(DriverRequest::Feed(input)).await;
    }

    /// Stops the node, so that the daemon restarts with the configuration on disk. Operations and
    /// seeds in progress finish first.
    pub(crate) async fn reload(&self) {
        let _ = self.requests.send(DriverRequest::Reload).await;
    }

    /// Runs `read_state` on the node's state between two inputs. Returns `None` if the node is
    /// shutting down.
    pub async fn inspect<T: Send + 'static>(
        &self,
        read_state: impl FnOnce(&Node, Instant) -> T + Send + 'static,
    ) -> Option<T> {
        let (reply_tx, reply_rx) = oneshot::channel();
        let inspector: Inspector = Box::new(move |node, now| {
            let _ = reply_tx.send(read_state(node, now));
        });
        self.requests.send(DriverRequest::Inspect(inspector)).await.ok()?;
        reply_rx.await.ok()
    }

    /// Returns `None` if no other node is the leader, or if the leader does not respond in time.
    pub async fn query_leader<T: DeserializeOwned>(&self, query: &impl Serialize) -> Option<T> {
        let query = serde_json::to_vec(query).ok()?;
        let response = self.send_query(
            |reply_tx| DriverRequest::QueryLeader(query, reply_tx),
            LEADER_QUERY_TIMEOUT,
        );
        serde_json::from_slice(&response.await?).ok()
    }

    /// Queries a node, which may be this one. Returns `None` if that node is not connected or does
    /// not respond in time.
    pub(crate) async fn query_node(
        &self,
        node: NodeId,
        query: Vec<u8>,
        timeout: Duration,
    ) -> Option<Vec<u8>> {
        self.send_query(|reply_tx| DriverRequest::QueryNode(node, query, reply_tx), timeout).await
    }

    async fn send_query(
        &self,
        request: impl FnOnce(oneshot::Sender<Vec<u8>>) -> DriverRequest,
        timeout: Duration,
    ) -> Option<Vec<u8>> {
        let (reply_tx, reply_rx) = oneshot::channel();
        self.requests.send(request(reply_tx)).await.ok()?;
        tokio::time::timeout(timeout, reply_rx).await.ok()?.ok()
    }

    /// *Seeds* a release: makes it from a directory, or imports a release file, and announces it to
    /// the mesh.
    pub async fn seed(&self, seed: SeedSpec) -> Result<SeededRelease, SeedError> {
        let (reply_tx, reply_rx) = oneshot::channel();
        let sent = self.requests.send(DriverRequest::Seed(seed, reply_tx)).await;
        sent.map_err(|_| SeedError::ShuttingDown)?;
        reply_rx.await.unwrap_or(Err(SeedError::ShuttingDown))
    }

    /// Returns the environment of a group's service on this node.
    ///
    /// # Errors
    /// There is no such service here, or its environment cannot be determined.
    pub async fn environment(&self, group: GroupName) -> Result<ServiceEnvironment, String> {
        let instance =
            self.inspect(move |node, now| super::active_slot(node, now, &group).with_name(&group));
        self.services.environment(&instance.await.ok_or("the daemon is shutting down")?).await
    }

    /// Measures a gate of this node once.
    ///
    /// # Errors
    /// The node has no such gate, or there is no such group.
    pub async fn measure(&self, group: GroupName, gate: &GateName) -> Result<GateResult, String> {
        let config = self.gates.get(gate).ok_or_else(|| {
            let gate_names: Vec<_> = self.gates.keys().map(GateName::as_str).collect();
            let gate_list = if gate_names.is_empty() { "none".to_owned() } else { gate_names.join(", ") };
            format!(
                "this server has no gate {gate} (it has {gate_list}): run this command on the server that has it, or describe it in \
                 /etc/baton/node.toml, as [gates.{gate}], and run: baton config reload"
            )
        })?;
        let unknown_group_error =
            format!("there is no group {group}; to list the groups: baton group list");
        let target = self.inspect(move |node, _| {
            let is_known = node.cluster().groups().contains_key(&group);
            is_known.then(|| GateTarget::for_group(node.cluster(), &group, MANUAL_GATE_WINDOW))
        });
        let target =
            target.await.ok_or("the daemon is shutting down")?.ok_or(unknown_group_error)?;
        Ok(gates::measure(config, &target).await)
    }

    pub(crate) fn store(&self) -> Arc<Store> {
        Arc::clone(&self.store)
    }

    /// Returns whether releases can be seeded on this host.
    pub fn can_publish(&self) -> bool {
        self.can_publish
    }

    /// Returns the directories that are being made into releases, with their progress.
    pub fn packing(&self) -> Vec<(PathBuf, PackProgress)> {
        self.packing.list()
    }

    pub fn connectivity(&self) -> &Connectivity {
        &self.connectivity
    }

    /// Returns the last lines of a service's output on this node. Does blocking I/O.
    pub fn tail(&self, group: &GroupName, lines: u32) -> Vec<String> {
        self.services.tail(group, lines as usize)
    }

    /// Returns the unit that runs a group's service on this node; `None` if systemd runs no such
    /// service here.
    pub fn unit(&self, group: &GroupName) -> Option<&UnitConfig> {
        self.services.unit(group)
    }
}

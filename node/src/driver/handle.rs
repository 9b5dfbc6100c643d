//! Handle by which the rest of the daemon, mainly its API, talks to the running node.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use baton_base::id::{GateName, GroupName, LogIndex, NodeId, ServiceName, Version};
use baton_base::time::Instant;
use baton_mesh::signed_header::SignedHeader;
use baton_protocol::node::{Input, Node, Operation, OperationError, OperationResponse};
use baton_release::build::BuildRecord;
use baton_release::origin::Origin;
use baton_rollout::agent::gates::GateResult;
use serde::Serialize;
use serde::de::DeserializeOwned;
use tokio::sync::{mpsc, oneshot, watch};

use super::contact::Contact;
use super::packing::Packing;
use crate::gates::{self, Subject};
use baton_host::build_job::Job;
use baton_host::config::{GateConfig, UnitConfig};
use baton_host::shutdown;
use baton_host::store::{PackProgress, Store};
use baton_service::environment::ServiceEnvironment;
use baton_service::services::Services;

/// Timeout for an answer of the leader that a person waits for: some round trips on a long link.
pub(crate) const LEADER_ANSWERS_WITHIN: Duration = Duration::from_secs(1);

/// Age of the data that a person's measurement of a gate takes into account. In a rollout, it is that of the stage.
const TRIAL_WINDOW: Duration = Duration::from_secs(60);

/// Function that reads the node's state between two of its inputs.
pub(super) type View = Box<dyn FnOnce(&Node, Instant) + Send>;

/// Request to the node's loop from inside the daemon.
pub(super) enum Request {
    Operate(Operation, oneshot::Sender<Result<OperationResponse, OperationError>>),
    Feed(Input),
    Reload,
    Look(View),
    Query(Vec<u8>, oneshot::Sender<Vec<u8>>),
    Ask(NodeId, Vec<u8>, oneshot::Sender<Vec<u8>>),
    Seed(Seed, oneshot::Sender<Result<Seeded, SeedError>>),
}

/// Directory that is to become a release, or release file.
#[derive(Clone, Debug)]
pub struct Seed {
    /// Path on this machine.
    pub source: PathBuf,
    /// Service of the release; without it the one that `baton.toml` names.
    pub service: Option<ServiceName>,
    /// Version of the release; without it one is made from the time.
    pub version: Option<Version>,
    /// Commit from which the directory comes, if known.
    pub origin: Option<Origin>,
    /// Inputs of the build that has made the directory, if any.
    pub build: Option<BuildRecord>,
    /// Job whose key signs the release, instead of the key of this server.
    pub job: Option<Job>,
}

/// Release that was seeded.
#[derive(Clone, Debug)]
pub struct Seeded {
    /// Signed header of the release.
    pub header: SignedHeader,
    /// Whether this very release was already here, so that nothing was done.
    pub known: bool,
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
    /// An upload leaves out chunks that this host no longer has in an older release.
    #[error("{0}")]
    Incomplete(String),
    /// This host has no key to sign releases.
    #[error("{}", baton_host::keys::NOT_A_PUBLISHER)]
    NotAPublisher,
    /// The command of a job is gone.
    #[error("the command was not there to sign the release")]
    Unsigned,
    /// The node is shutting down.
    #[error("the node is shutting down")]
    Ending,
}

/// Handle of a running node. Cheap to clone.
#[derive(Clone)]
pub struct NodeHandle {
    pub(super) requests: mpsc::Sender<Request>,
    /// Last entry of the log that the node has applied; `None` while its log may be old.
    pub(crate) applied: watch::Receiver<Option<LogIndex>>,
    pub(crate) data_dir: PathBuf,
    pub(super) services: Arc<Services>,
    pub(super) packing: Packing,
    pub(super) contact: Contact,
    /// Whether the disk has room for the state.
    pub(crate) room: crate::disk::Room,
    pub(crate) scrub: super::Scrub,
    pub(super) publishes: bool,
    pub(super) store: Arc<Store>,
    pub(super) gates: Arc<BTreeMap<GateName, GateConfig>>,
    /// HAProxy beside this node.
    pub(crate) balancer: Arc<baton_host::config::BalancerConfig>,
}

impl NodeHandle {
    /// Drains and stops all services, if the machine is shutting down. Otherwise they go on without the daemon.
    pub async fn end_services_at_shutdown(&self) {
        if shutdown::has_begun().await {
            self.services.shutdown.end_services().await;
        }
    }

    /// Carries out an operation of a person, and waits until the log has it.
    ///
    /// # Errors
    /// See [`OperationError`].
    pub async fn operate(&self, operation: Operation) -> Result<OperationResponse, OperationError> {
        let (tell, told) = oneshot::channel();
        let ending = || OperationError::NoQuorum("the node is shutting down".to_owned());
        let sent = self.requests.send(Request::Operate(operation, tell)).await;
        sent.map_err(|_| ending())?;
        told.await.unwrap_or_else(|_| Err(ending()))
    }

    /// Gives the node an input that has no answer. A later [`Self::look`] sees its effect.
    pub(crate) async fn feed(&self, input: Input) {
        let _ = self.requests.send(Request::Feed(input)).await;
    }

    /// Ends the node, so that the daemon starts again with its present configuration. Orders and seeds under way end first.
    pub(crate) async fn reload(&self) {
        let _ = self.requests.send(Request::Reload).await;
    }

    /// Runs `view` between two inputs of the node; `None` when it shuts down.
    pub async fn look<T: Send + 'static>(
        &self,
        view: impl FnOnce(&Node, Instant) -> T + Send + 'static,
    ) -> Option<T> {
        let (tell, told) = oneshot::channel();
        let view: View = Box::new(move |this, now| {
            let _ = tell.send(view(this, now));
        });
        self.requests.send(Request::Look(view)).await.ok()?;
        told.await.ok()
    }

    /// Asks the leader. Returns `None` if no other node leads or the leader does not answer in time.
    pub async fn ask_leader<T: DeserializeOwned>(&self, question: &impl Serialize) -> Option<T> {
        let question = serde_json::to_vec(question).ok()?;
        let answer = self.query(|tell| Request::Query(question, tell), LEADER_ANSWERS_WITHIN);
        serde_json::from_slice(&answer.await?).ok()
    }

    /// Asks a node, which may be this one. Returns `None` if that node is not connected, or does not answer `within` this time.
    pub(crate) async fn ask(
        &self,
        node: NodeId,
        question: Vec<u8>,
        within: Duration,
    ) -> Option<Vec<u8>> {
        self.query(|tell| Request::Ask(node, question, tell), within).await
    }

    async fn query(
        &self,
        request: impl FnOnce(oneshot::Sender<Vec<u8>>) -> Request,
        within: Duration,
    ) -> Option<Vec<u8>> {
        let (tell, told) = oneshot::channel();
        self.requests.send(request(tell)).await.ok()?;
        tokio::time::timeout(within, told).await.ok()?.ok()
    }

    /// Makes a release of a directory, or reads one from its file, and announces it to the mesh.
    ///
    /// # Errors
    /// See [`SeedError`].
    pub async fn seed(&self, seed: Seed) -> Result<Seeded, SeedError> {
        let (tell, told) = oneshot::channel();
        let sent = self.requests.send(Request::Seed(seed, tell)).await;
        sent.map_err(|_| SeedError::Ending)?;
        told.await.unwrap_or(Err(SeedError::Ending))
    }

    /// Returns the environment of a group's service on this node.
    ///
    /// # Errors
    /// There is no such service here, or its environment cannot be found out.
    pub async fn environment(&self, group: GroupName) -> Result<ServiceEnvironment, String> {
        let instance =
            self.look(move |this, now| super::active_slot(this, now, &group).with_name(&group));
        self.services.environment(&instance.await.ok_or("the node is shutting down")?).await
    }

    /// Measures a gate of this node once.
    ///
    /// # Errors
    /// The node has no such gate, or there is no such group.
    pub async fn measure(&self, group: GroupName, gate: &GateName) -> Result<GateResult, String> {
        let config = self.gates.get(gate).ok_or_else(|| {
            let known: Vec<_> = self.gates.keys().map(GateName::as_str).collect();
            let known = if known.is_empty() { "none".to_owned() } else { known.join(", ") };
            format!(
                "this server has no gate {gate} (it has {known}): run this command on the server that has it, or describe it in \
                 /etc/baton/node.toml, as [gates.{gate}], and run: baton config reload"
            )
        })?;
        let unknown = format!("there is no group {group}; to list the groups: baton group list");
        let subject = self.look(move |this, _| {
            let is_known = this.cluster().groups().contains_key(&group);
            is_known.then(|| Subject::of(this.cluster(), &group, TRIAL_WINDOW))
        });
        let subject = subject.await.ok_or("the node is shutting down")?.ok_or(unknown)?;
        Ok(gates::measure(config, &subject).await)
    }

    /// Returns the releases on this host's disk.
    pub(crate) fn store(&self) -> Arc<Store> {
        Arc::clone(&self.store)
    }

    /// Returns whether releases can be seeded on this host.
    pub fn publishes(&self) -> bool {
        self.publishes
    }

    /// Returns the directories that are being made into releases, with their progress.
    pub fn packing(&self) -> Vec<(PathBuf, PackProgress)> {
        self.packing.list()
    }

    /// Returns why the node has no contact with the mesh.
    pub fn contact(&self) -> &Contact {
        &self.contact
    }

    /// Returns the last lines of a service's output on this node. Blocks.
    pub fn tail(&self, group: &GroupName, lines: u32) -> Vec<String> {
        self.services.tail(group, lines as usize)
    }

    /// Returns the unit that runs a group's service on this node; `None` if systemd runs no such service here.
    pub fn unit(&self, group: &GroupName) -> Option<&UnitConfig> {
        self.services.unit(group)
    }
}

//! The queries that nodes send to each other, and their wire format. The format must stay
//! compatible with every released daemon.

use std::collections::BTreeMap;
use std::time::Duration;

use baton_base::collect::CollectTree as _;
use baton_base::id::{GroupName, NodeId, ReleaseId};
use baton_operations::deploy_queue::QueueTicket;
use baton_operations::monitor::claims::NotificationClaim;
use futures::{StreamExt as _, stream};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use super::health::DialTargets;
use super::preflight::{containers, definition, requirements, shared_storage};
use super::repairs::ScrubQuery;
use super::{build_inputs, service_logs, site_check};
use crate::driver::{LEADER_QUERY_TIMEOUT, NodeHandle};
use baton_api::LeaderQuery;
use baton_balancer::remote_setup::BalancerSetupRequest;

const BUILD_PREFIX: &[u8] = b"build ";
const DATA_PATHS_QUERY: &[u8] = b"data of users";
const FETCH_PREFIX: &[u8] = b"fetch ";
const RELEASE_PREFLIGHT_PREFIX: &[u8] = b"fitness ";
const HEALTH_QUERY: &[u8] = b"health";
const RELEASE_KEY_QUERY: &[u8] = b"key for releases";
const SITE_PREFIX: &[u8] = b"site ";

const CONCURRENT_QUERIES_MAX: usize = 64;

/// A node that does not know a query sends an empty response.
///
/// Released daemons expect JSON without a tag, so a new query needs a field that no other one has.
/// The skipped variants travel as short texts.
#[derive(Serialize, Deserialize)]
#[serde(untagged)]
pub(crate) enum NodeQuery {
    Leader(LeaderQuery),
    DefinitionPreflight(Box<definition::DefinitionPreflightQuery>),
    Survey(SurveyQuery),
    Claim(NotificationClaim),
    Storage(shared_storage::StorageQuery),
    ServiceLog(service_logs::ServiceLogQuery),
    BuildInputs(build_inputs::BuildInputsQuery),
    Requirements(requirements::RequirementsQuery),
    Containers(containers::ContainersQuery),
    BalancerSetup(BalancerSetupRequest),
    Marker(site_check::MarkerQuery),
    Queue {
        queue_of: GroupName,
        ticket: QueueTicket,
    },
    Scrub(ScrubQuery),
    /// An encoded call about a build job.
    #[serde(skip)]
    Build(Vec<u8>),
    /// Paths that hold user data.
    #[serde(skip)]
    DataPaths,
    /// Progress of a release on the node.
    #[serde(skip)]
    Fetch(ReleaseId),
    #[serde(skip)]
    ReleasePreflight(GroupName),
    /// A self-check that an admin has requested. It tries to connect to every member.
    #[serde(skip)]
    Health,
    /// Id of the key with which the node signs releases.
    #[serde(skip)]
    ReleaseKey,
    #[serde(skip)]
    Site(GroupName),
}

/// Queries from which the list of problems is built.
#[derive(Serialize, Deserialize)]
pub(crate) enum SurveyQuery {
    /// The periodic self-check.
    SelfCheck(DialTargets),
    /// Result of the leader's last survey, in which it collects the self-checks of all servers.
    LastSurvey,
}

impl NodeQuery {
    pub(crate) fn encode(&self) -> Vec<u8> {
        match self {
            Self::Build(frame) => [BUILD_PREFIX, frame].concat(),
            Self::DataPaths => DATA_PATHS_QUERY.to_vec(),
            Self::ReleasePreflight(group) => {
                [RELEASE_PREFLIGHT_PREFIX, group.as_str().as_bytes()].concat()
            }
            Self::Fetch(release) => [FETCH_PREFIX, release.to_string().as_bytes()].concat(),
            Self::Health => HEALTH_QUERY.to_vec(),
            Self::ReleaseKey => RELEASE_KEY_QUERY.to_vec(),
            Self::Site(group) => [SITE_PREFIX, group.as_str().as_bytes()].concat(),
            query => serde_json::to_vec(query)
                .inspect_err(|error| tracing::warn!(%error, "cannot encode a query"))
                .unwrap_or_default(),
        }
    }

    pub(super) fn decode(bytes: &[u8]) -> Option<Self> {
        let text_after = |prefix: &[u8]| str::from_utf8(bytes.strip_prefix(prefix)?).ok();
        match bytes {
            DATA_PATHS_QUERY => Some(Self::DataPaths),
            HEALTH_QUERY => Some(Self::Health),
            RELEASE_KEY_QUERY => Some(Self::ReleaseKey),
            [b'{' | b'"', ..] => serde_json::from_slice(bytes).ok(),
            _ => (bytes.strip_prefix(BUILD_PREFIX).map(|frame| Self::Build(frame.to_vec())))
                .or_else(|| {
                    text_after(RELEASE_PREFLIGHT_PREFIX)?.parse().ok().map(Self::ReleasePreflight)
                })
                .or_else(|| text_after(FETCH_PREFIX)?.parse().ok().map(Self::Fetch))
                .or_else(|| text_after(SITE_PREFIX)?.parse().ok().map(Self::Site)),
        }
    }
}

impl NodeHandle {
    /// Queries a node, which may be this one. Returns `None` if that node is not connected, does not
    /// respond in time, or runs a baton that does not know the query.
    pub(crate) async fn ask<T: DeserializeOwned>(
        &self,
        node: NodeId,
        query: &NodeQuery,
        timeout: Duration,
    ) -> Option<T> {
        serde_json::from_slice(&self.query_node(node, query.encode(), timeout).await?).ok()
    }

    /// Like [`Self::ask`], for the leader.
    pub(crate) async fn ask_leader<T: DeserializeOwned>(&self, query: &NodeQuery) -> Option<T> {
        let leader =
            self.inspect(|node, _| if node.is_leader() { Some(node.id()) } else { node.leader() });
        self.ask(leader.await??, query, LEADER_QUERY_TIMEOUT).await
    }

    /// Like [`Self::ask`], for several servers with their names. Those without a response have no entry.
    pub(crate) async fn ask_all<T: DeserializeOwned>(
        &self,
        servers: Vec<(NodeId, String)>,
        query: &NodeQuery,
        timeout: Duration,
    ) -> BTreeMap<String, T> {
        let responses = stream::iter(servers)
            .map(|(node, name)| async move { Some((name, self.ask(node, query, timeout).await?)) });
        let responses: Vec<_> = responses.buffer_unordered(CONCURRENT_QUERIES_MAX).collect().await;
        responses.into_iter().flatten().collect_map()
    }
}

//! Query with which one server reads the log output of a service on another server, one page at a
//! time.

use std::sync::Arc;
use std::time::Duration;

use baton_base::id::{GroupName, NodeId, NodeName};
use baton_protocol::node::Node;
use baton_rollout::group::log_access::LogAccessPass;
use serde::{Deserialize, Serialize};
use tokio::sync::Semaphore;

use crate::driver::{NodeHandle, QueryReply};
use crate::monitor::query::NodeQuery;
use baton_api::error::{ApiError, ApiErrorKind};
use baton_api::output::{OutputPage, OutputQuery};
use baton_host::clock;
use baton_host::config::Config;
use baton_service::output;

pub(super) const CONCURRENT_READS_MAX: usize = 8;

/// Longer than the time limit for reading a page on the other server.
const QUERY_TIMEOUT: Duration = Duration::from_secs(8);

#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct ServiceLogQuery {
    #[serde(rename = "output_of")]
    group: GroupName,
    query: OutputQuery,
    /// Signed permission to read the group's logs.
    pass: Option<LogAccessPass>,
}

#[derive(Serialize, Deserialize)]
enum ServiceLogResponse {
    Page(OutputPage),
    Forbidden(String),
    Failed(String),
    Busy,
}

impl ServiceLogQuery {
    /// Responds to the server `from`. A local request needs no pass: whoever can use a server's
    /// socket may read that server's services.
    pub(super) fn respond(
        self,
        from: NodeId,
        node: &Node,
        config: Arc<Config>,
        read_permits: &Arc<Semaphore>,
    ) -> QueryReply {
        let Self { group, query, pass } = self;
        let encode =
            |response: ServiceLogResponse| serde_json::to_vec(&response).unwrap_or_default();
        if from != node.id()
            && let Err(rejection) =
                node.cluster().check_log_access(clock::wall(), from, &group, pass.as_ref())
        {
            return QueryReply::Now(encode(ServiceLogResponse::Forbidden(
                baton_api::with_current_names(rejection),
            )));
        }
        let Ok(permit) = Arc::clone(read_permits).try_acquire_owned() else {
            return QueryReply::Now(encode(ServiceLogResponse::Busy));
        };
        let read = tokio::task::spawn_blocking(move || {
            let _permit = permit;
            encode(
                output::read(&config, &group, &query)
                    .map_or_else(ServiceLogResponse::Failed, ServiceLogResponse::Page),
            )
        });
        QueryReply::Later(Box::pin(async move { read.await.unwrap_or_default() }))
    }
}

/// Fetches a page from a server, which may be this one. If no key from outside the mesh has
/// provided a `pass`, this server's key signs one.
pub(crate) async fn fetch_page(
    handle: &NodeHandle,
    server: NodeName,
    group: GroupName,
    query: OutputQuery,
    pass: Option<LogAccessPass>,
) -> Result<OutputPage, ApiError> {
    output::validate(&query).map_err(ApiError::refused)?;
    let name = server.clone();
    let lookup = handle.inspect(move |node, _| {
        let (id, _) = node.cluster().members().iter().find(|(_, it)| it.name == name)?;
        let sign_pass =
            || Some(LogAccessPass::sign(node.config().operator.as_ref()?, node.id(), &group));
        let pass = pass.or_else(sign_pass);
        Some((*id, ServiceLogQuery { group, query, pass }))
    });
    let lookup = lookup.await.ok_or_else(|| ApiError::busy("the daemon is shutting down"))?;
    let (node, log_query) =
        lookup.ok_or_else(|| ApiError::unknown(format!("there is no server {server}")))?;
    let log_query = NodeQuery::ServiceLog(log_query).encode();
    let response = handle.query_node(node, log_query, QUERY_TIMEOUT).await;
    let response = response.ok_or_else(|| ApiError::busy(format!("{server} does not answer")))?;
    match serde_json::from_slice(&response) {
        Ok(ServiceLogResponse::Page(page)) => Ok(page),
        Ok(ServiceLogResponse::Forbidden(reason)) => Err(ApiError::new(
            ApiErrorKind::Forbidden,
            format!("{server} shows its lines only to a key that may manage the group: {reason}"),
        )),
        Ok(ServiceLogResponse::Failed(reason)) => {
            Err(ApiError::refused(format!("{server}: {reason}")))
        }
        Ok(ServiceLogResponse::Busy) => Err(ApiError::busy(format!(
            "{server} has {CONCURRENT_READS_MAX} readers at the moment"
        ))),
        Err(error) => {
            Err(ApiError::refused(format!("cannot read the answer of {server}: {error}")))
        }
    }
}

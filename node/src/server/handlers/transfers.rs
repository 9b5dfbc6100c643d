//! Handlers that fetch releases, show how far the servers are, and scrub this server's copies (check
//! them for corruption).

use std::collections::BTreeMap;
use std::time::Duration;

use axum::Json;
use axum::extract::{Path, State};
use baton_base::id::{GroupName, NodeId, ReleaseId};
use baton_protocol::node::{self, Input, Operation};
use baton_release::header::Header;
use baton_rollout::cluster::prefetch::PrefetchCommand;
use futures::{StreamExt as _, stream};

use super::{Body, NodeExtractor, Reply, inspect, parse_param, submit};
use crate::monitor::query::NodeQuery;
use baton_api::error::ApiError;
use baton_api::fix::Fix;
use baton_api::request::{Accepted, FetchRequest, PrefetchRequest};
use baton_api::view::{self, FetchProgress, ReleaseTransferView, ServerFetch};

const QUERY_TIMEOUT: Duration = Duration::from_secs(2);
const CONCURRENT_QUERIES_MAX: usize = 32;

pub(crate) async fn fetch(
    State(node): NodeExtractor,
    Body(body): Body<FetchRequest>,
) -> Reply<FetchProgress> {
    let release =
        inspect(&node, move |node_state, _| resolve_release(node_state, &body.release)).await?.0?;
    node.feed(Input::Fetch(release)).await;
    let transfers = inspect(&node, |node_state, _| view::transfers(node_state)).await?.0;
    let transfer = transfers.into_iter().find(|it| it.release == release.to_string());
    let transfer = transfer
        .ok_or_else(|| ApiError::busy("this server has as many releases as it may keep"))?;
    let directory = node.store().tree(release).ok().filter(|_| transfer.staged);
    Ok(Json(FetchProgress { transfer, directory }))
}

pub(crate) async fn prefetch(
    State(node): NodeExtractor,
    Path(group): Path<String>,
    Body(PrefetchRequest { release, person }): Body<PrefetchRequest>,
) -> Reply<Accepted> {
    let (group, release) = (parse_param(&group)?, parse_param(&release)?);
    submit(&node, Operation::Prefetch(PrefetchCommand { group, release, person })).await
}

pub(crate) async fn servers(
    State(node): NodeExtractor,
    Path(release): Path<String>,
) -> Reply<Vec<ServerFetch>> {
    let release: ReleaseId = parse_param(&release)?;
    let receivers = inspect(&node, move |node_state, _| {
        let cluster = node_state.cluster();
        let mut receivers = BTreeMap::<(String, NodeId), Vec<GroupName>>::new();
        for (name, group) in
            cluster.groups().iter().filter(|(name, _)| cluster.is_fetched_by(name, release))
        {
            for member in group.present_members() {
                receivers
                    .entry((cluster.node_name(member), member))
                    .or_default()
                    .push(name.clone());
            }
        }
        receivers
    });
    let (node, query) = (&node, &NodeQuery::Fetch(release).encode());
    let responses = stream::iter(receivers.await?.0).map(|((server, id), groups)| async move {
        let response = node.query_node(id, query.clone(), QUERY_TIMEOUT).await;
        let fetch = response.and_then(|response| serde_json::from_slice(&response).ok());
        ServerFetch { server, groups, ..fetch.unwrap_or_default() }
    });
    Ok(Json(responses.buffered(CONCURRENT_QUERIES_MAX).collect().await))
}

pub(crate) async fn scrub(State(node): NodeExtractor) -> Reply<Vec<ReleaseTransferView>> {
    node.feed(Input::Scrub).await;
    // Only the scrub thread checks the copies in the groups' directories.
    node.scrub.request_pass();
    inspect(&node, |node_state, _| view::transfers(node_state)).await
}

/// Resolves a release from its name, version or id, if this server is allowed to have it.
fn resolve_release(node_state: &node::Node, text: &str) -> Result<ReleaseId, ApiError> {
    let name = |header: &Header| format!("{}@{}", header.service, header.version);
    let releases =
        node_state.cluster().releases().iter().map(|(id, release)| (*id, &release.header));
    let is_match = |(id, header): &(ReleaseId, &Header)| {
        [name(header), header.version.to_string(), id.to_string(), id.short()]
            .iter()
            .any(|it| it == text)
    };
    match releases.filter(is_match).collect::<Vec<_>>().as_slice() {
        [] => Err(ApiError::unknown(format!("there is no release {text}"))
            .suggest("; to list the releases: ", Fix::list_releases())),
        [(id, header)]
            if node_state.cluster().may_have_service(node_state.id(), Some(&header.service)) =>
        {
            Ok(*id)
        }
        [(_, header)] => Err(ApiError::refused(format!(
            "this server has no right to the releases of {}: run this command on a server of that group",
            header.service
        ))),
        matches => {
            let names: Vec<_> = matches.iter().map(|(_, header)| name(header)).collect();
            Err(ApiError::refused(format!("name one of these releases: {}", names.join(", "))))
        }
    }
}

//! Handlers that fetch releases, show how far the servers are, and scrub their copies (check
//! them for corruption).

use std::collections::BTreeMap;
use std::time::Duration;

use axum::Json;
use axum::extract::{Path, State};
use baton_base::id::{GroupName, NodeId, ReleaseId, Version};
use baton_host::clock;
use baton_protocol::node::{self, Input, Operation};
use baton_release::header::Header;
use baton_rollout::group::log_access::LogAccessPass;
use baton_rollout::release::prefetch::ReleaseCommand;
use futures::{StreamExt as _, stream};

use super::{Body, NodeExtractor, Reply, inspect, parse_param, submit};
use crate::monitor::query::NodeQuery;
use crate::monitor::repairs::ScrubQuery;
use baton_api::error::ApiError;
use baton_api::fix::Fix;
use baton_api::request::{Accepted, AdminRequest, FetchRequest, PrefetchRequest, ScrubRequest};
use baton_api::view::{self, FetchProgress, ReleaseTransferView, ServerFetch, ServerScrub};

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
    submit(&node, Operation::Prefetch(ReleaseCommand { group, release, person })).await
}

pub(crate) async fn remove_release(
    State(node): NodeExtractor,
    Path((group, version)): Path<(String, String)>,
    Body(AdminRequest { person }): Body<AdminRequest>,
) -> Reply<Accepted> {
    let (group, version): (GroupName, Version) = (parse_param(&group)?, parse_param(&version)?);
    let find = inspect(&node, move |node_state, _| {
        let cluster = node_state.cluster();
        let service = cluster.expected_service(&group);
        match service.and_then(|service| cluster.find_release(&service, &version)) {
            Some(release) => Ok(ReleaseCommand { group, release, person }),
            None => Err(ApiError::unknown(format!("{group} has no release {version}"))
                .suggest("; to list the releases: ", Fix::list_releases())),
        }
    });
    submit(&node, Operation::RemoveRelease(find.await?.0?)).await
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

pub(crate) async fn scrub_servers(
    State(node): NodeExtractor,
    Body(request): Body<ScrubRequest>,
) -> Reply<Vec<ServerScrub>> {
    let queries =
        inspect(&node, move |node_state, _| scrub_queries(node_state, &request)).await?.0?;
    let node = &node;
    let responses = stream::iter(queries).map(|((server, id), query)| async move {
        let response = node.ask(id, &NodeQuery::Scrub(query), QUERY_TIMEOUT).await;
        ServerScrub { server, ..response.unwrap_or_default() }
    });
    Ok(Json(responses.buffered(CONCURRENT_QUERIES_MAX).collect().await))
}

/// Returns the query for each server. Without a group, those are this server, and the members of all
/// groups that its key may manage.
fn scrub_queries(
    node_state: &node::Node,
    ScrubRequest { group: named_group, step, only_edits }: &ScrubRequest,
) -> Result<BTreeMap<(String, NodeId), ScrubQuery>, ApiError> {
    let (cluster, own_id, is_for_all) =
        (node_state.cluster(), node_state.id(), named_group.is_none());
    if let Some(name) = named_group.as_ref().filter(|name| !cluster.groups().contains_key(name)) {
        return Err(ApiError::unknown(format!("there is no group {name}")));
    }
    let new_query = || ScrubQuery {
        step: *step,
        scrubbed_groups: BTreeMap::new(),
        is_for_all,
        only_edits: *only_edits,
    };
    let mut queries = BTreeMap::new();
    queries.extend(is_for_all.then(|| ((cluster.node_name(own_id), own_id), new_query())));
    for (name, group) in
        cluster.groups().iter().filter(|(name, _)| is_for_all || named_group.as_ref() == Some(name))
    {
        let pass =
            node_state.config().operator.as_ref().map(|key| LogAccessPass::sign(key, own_id, name));
        let pass = pass.filter(|pass| cluster.may_manage_with(clock::wall(), own_id, name, pass));
        if pass.is_none() && !is_for_all {
            return Err(ApiError::refused(format!(
                "this server has no key that may manage {name}. Without -g, it scrubs its own files"
            )));
        }
        for member in
            group.members.keys().copied().filter(|member| pass.is_some() || *member == own_id)
        {
            let query =
                queries.entry((cluster.node_name(member), member)).or_insert_with(new_query);
            query.scrubbed_groups.insert(name.clone(), pass.clone());
        }
    }
    Ok(queries)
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

//! Handlers that fetch this server's copies of releases, and scrub them (check them for
//! corruption).

use axum::Json;
use axum::extract::State;
use baton_base::id::ReleaseId;
use baton_protocol::node::{self, Input};
use baton_release::header::Header;

use super::{Body, NodeExtractor, Reply, inspect};
use baton_api::error::ApiError;
use baton_api::request::FetchRequest;
use baton_api::view::{self, FetchProgress, ReleaseTransferView};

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
        [] => Err(ApiError::unknown(format!(
            "there is no release {text}; to list the releases: baton release list"
        ))),
        [(id, header)] if node_state.may_have_service(node_state.id(), Some(&header.service)) => {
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

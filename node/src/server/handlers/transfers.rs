//! Calls about the copies of releases on this server.

use axum::Json;
use axum::extract::State;
use baton_base::id::ReleaseId;
use baton_protocol::node::{self, Input};
use baton_release::header::Header;

use super::{Body, Node, Reply, look};
use baton_api::problem::Problem;
use baton_api::request::FetchRequest;
use baton_api::view::{self, Fetch, Transfer};

pub(crate) async fn fetch(State(node): Node, Body(body): Body<FetchRequest>) -> Reply<Fetch> {
    let release = look(&node, move |this, _| find(this, &body.release)).await?.0?;
    node.feed(Input::Fetch(release)).await;
    let transfers = look(&node, |this, _| view::transfers(this)).await?.0;
    let transfer = transfers.into_iter().find(|it| it.release == release.to_string());
    let transfer =
        transfer.ok_or_else(|| Problem::busy("this server has as many releases as it may keep"))?;
    let directory = node.store().tree(release).ok().filter(|_| transfer.staged);
    Ok(Json(Fetch { transfer, directory }))
}

pub(crate) async fn scrub(State(node): Node) -> Reply<Vec<Transfer>> {
    node.feed(Input::Scrub).await;
    // Only that pass reads the copies in the groups' directories.
    node.scrub.begin_pass();
    look(&node, |this, _| view::transfers(this)).await
}

/// Finds the release that a person means, if this server may have it.
fn find(this: &node::Node, text: &str) -> Result<ReleaseId, Problem> {
    let name = |header: &Header| format!("{}@{}", header.service, header.version);
    let all = this.cluster().releases().iter().map(|(id, release)| (*id, &release.header));
    let fits = |(id, header): &(ReleaseId, &Header)| {
        [name(header), header.version.to_string(), id.to_string(), id.short()]
            .iter()
            .any(|it| it == text)
    };
    match all.filter(fits).collect::<Vec<_>>().as_slice() {
        [] => Err(Problem::unknown(format!(
            "there is no release {text}; to list the releases: baton release list"
        ))),
        [(id, header)] if this.may_have_service(this.id(), Some(&header.service)) => Ok(*id),
        [(_, header)] => Err(Problem::refused(format!(
            "this server has no right to the releases of {}: run this command on a server of that group",
            header.service
        ))),
        several => {
            let names: Vec<_> = several.iter().map(|(_, header)| name(header)).collect();
            Err(Problem::refused(format!("name one of these releases: {}", names.join(", "))))
        }
    }
}

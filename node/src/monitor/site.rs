//! Question what a user gets from a group: the node beside each balancer asks for the front page through its own site.

use std::path::PathBuf;
use std::time::{Duration, Instant};

use baton_base::id::GroupName;
use baton_rollout::agent::visit::{ResourceKind, VisitResponse};
use baton_spec::intended::IntendedResponses;
use futures::future::join_all;

use crate::driver::NodeHandle;
use crate::monitor::query::Query;
use crate::site_visitor::visitor;
use baton_api::view::SiteView;
use baton_balancer::entrance::{self, Entrance, Found};

/// Time limit for an answer: that of the page, that of its files, and a reading of the configuration.
const ANSWERS_WITHIN: Duration = Duration::from_secs(35);

/// Missing files that are named.
const MISSING_MAX: usize = 5;

/// Asks the nodes beside the balancers of a group. One that is not connected, has an older baton, or knows no address says nothing.
pub(crate) async fn of(node: &NodeHandle, group: GroupName) -> Vec<SiteView> {
    let question = Query::Site(group.clone()).encode();
    let watchers = node.look(move |this, _| {
        let group =
            this.cluster().groups().get(&group).filter(|group| group.maintenance().is_none());
        let all = group.into_iter().flat_map(|it| &it.watchers);
        let near =
            all.filter(|it| **it == this.id() || this.connected().any(|other| other == **it));
        // The own nginx of all servers have the same site.
        let is_inner = group.is_some_and(|it| it.external_balancer().is_some());
        let near = near.filter(|id| !is_inner || this.cluster().maintenance_of(**id).is_none());
        let near = near.take(if is_inner { 1 } else { usize::MAX });
        Vec::from_iter(near.map(|it| (*it, this.cluster().node_name(*it), is_inner)))
    });
    let answers =
        watchers.await.unwrap_or_default().into_iter().map(async |(id, balancer, is_inner)| {
            let answer = node.ask(id, question.clone(), ANSWERS_WITHIN).await?;
            Some(SiteView {
                balancer,
                is_inner,
                ..serde_json::from_slice::<Option<SiteView>>(&answer).ok()??
            })
        });
    join_all(answers).await.into_iter().flatten().collect()
}

/// Answers the question. `is_http` says that the balancer is seen to reach the group by HTTP.
pub(super) async fn answer(
    data_dir: PathBuf,
    group: GroupName,
    is_http: bool,
    intended: IntendedResponses,
) -> Option<SiteView> {
    match tokio::task::spawn_blocking(move || entrance::find(&data_dir, &group)).await.ok()? {
        Found::At(entrance) if is_http => Some(visit(entrance, &intended).await),
        Found::Missing(fix) => Some(SiteView { problem: Some(fix), ..SiteView::default() }),
        Found::At(_) | Found::Unknown => None,
    }
}

async fn visit(entrance: Entrance, intended: &IntendedResponses) -> SiteView {
    let ((url, visitor), began) = (visitor(&entrance), Instant::now());
    let mut stops = visitor.visit(&[entrance.path]).await;
    stops.retain(|stop| stop.kind == ResourceKind::Page || !stop.is_intended(intended));
    let is_intended = stops.first().is_some_and(|page| page.is_intended(intended));
    let (page, files) = stops.split_first().map_or((None, &[][..]), |(it, rest)| (Some(it), rest));
    let missing = files.iter().filter(|it| !it.answer.works()).take(MISSING_MAX);
    SiteView {
        balancer: String::new(),
        is_inner: false,
        is_intended,
        broken_file: files
            .iter()
            .find(|file| {
                file.kind != ResourceKind::Image
                    && matches!(
                        file.answer,
                        VisitResponse::Status(404 | 500..) | VisitResponse::Page
                    )
            })
            .map(ToString::to_string),
        status: page.and_then(|it| {
            if let VisitResponse::Status(status) = it.answer { Some(status) } else { None }
        }),
        problem: page
            .filter(|it| it.answer.is_broken() && !is_intended)
            .map(|it| format!("{url} {}", it.answer)),
        address: Some(url),
        milliseconds: u64::try_from(began.elapsed().as_millis()).unwrap_or(u64::MAX),
        files: files.len(),
        missing: missing.map(ToString::to_string).collect(),
    }
}

//! Query for what a group's users see: the node beside each balancer requests the front page
//! through that balancer.

use std::path::PathBuf;
use std::time::{Duration, Instant};

use baton_balancer::domains::{SiteGrant, challenge};
use baton_base::id::GroupName;
use baton_spec::intended::IntendedResponses;
use baton_traffic::visit::{ResourceKind, VisitResponse};
use futures::future::join_all;

use crate::driver::NodeHandle;
use crate::monitor::query::NodeQuery;
use crate::site_visitor::front_page_client;
use baton_api::view::SiteView;
use baton_balancer::site_frontend::{self, FrontendLookup, SiteFrontend};

/// Covers the page, its files, and reading the balancer's configuration.
const QUERY_TIMEOUT: Duration = Duration::from_secs(35);

const MARKER_QUERY_TIMEOUT: Duration = Duration::from_secs(2);
const MARKER_LIFETIME: Duration = Duration::from_secs(60);
pub(super) const MARKERS_MAX: usize = 64;

const MISSING_FILES_MAX: usize = 5;

/// Queries the nodes beside a group's balancers. Skips a node that is not connected, runs an older
/// baton, or knows no address for the site.
pub(crate) async fn fetch(node: &NodeHandle, group: GroupName) -> Vec<SiteView> {
    let query = &NodeQuery::Site(group.clone());
    let balancer_nodes = node.inspect(move |state, _| {
        let group =
            state.cluster().groups().get(&group).filter(|group| group.maintenance().is_none());
        let watcher_ids = group.into_iter().flat_map(|it| &it.watchers);
        let reachable = watcher_ids.filter(|watcher| {
            **watcher == state.id() || state.connected().any(|other| other == **watcher)
        });
        // Behind an external balancer, the local nginx of every server has the same site, so one is
        // enough.
        let is_inner = group.is_some_and(|it| it.has_external_balancer());
        let reachable =
            reachable.filter(|id| !is_inner || state.cluster().maintenance_of(**id).is_none());
        let reachable = reachable.take(if is_inner { 1 } else { usize::MAX });
        Vec::from_iter(
            reachable.map(|watcher| (*watcher, state.cluster().node_name(*watcher), is_inner)),
        )
    });
    let responses = balancer_nodes.await.unwrap_or_default().into_iter().map(
        async |(id, balancer, is_inner)| {
            let view = node.ask::<Option<SiteView>>(id, query, QUERY_TIMEOUT).await??;
            Some(SiteView { balancer, is_inner, ..view })
        },
    );
    join_all(responses).await.into_iter().flatten().collect()
}

/// Like [`fetch`], with the address of a marker by which a laptop can tell that the site's public name
/// leads to one of the balancers.
pub(crate) async fn fetch_with_marker(node: &NodeHandle, group: GroupName) -> Vec<SiteView> {
    let mut views = fetch(node, group.clone()).await;
    for view in views.iter_mut().filter(|view| !view.is_inner).take(1) {
        let name = view.balancer.clone();
        let balancer = node.inspect(move |state, _| {
            state
                .cluster()
                .members()
                .iter()
                .find(|(_, it)| it.name.as_str() == name)
                .map(|it| *it.0)
        });
        if let Some(balancer) = balancer.await.flatten() {
            let query = NodeQuery::Marker(MarkerQuery { marker_for: group.clone() });
            view.marker = node.ask(balancer, &query, MARKER_QUERY_TIMEOUT).await.flatten();
        }
    }
    views
}

#[derive(serde::Serialize, serde::Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct MarkerQuery {
    marker_for: GroupName,
}

impl MarkerQuery {
    /// Publishes a marker if baton's own site serves the group here. `permit` is held until the marker
    /// is deleted, which limits their number.
    pub(super) fn respond(self, permit: tokio::sync::OwnedSemaphorePermit) -> Option<String> {
        let grant = SiteGrant::load(&self.marker_for).ok()??;
        let domain = grant.domains.names.first()?;
        let (file, name) = challenge::publish_marker().ok()?;
        tokio::spawn(async move {
            tokio::time::sleep(MARKER_LIFETIME).await;
            drop((file, permit));
        });
        Some(format!("http://{domain}/{}/{name}", challenge::CHALLENGE_PATH))
    }
}

/// `is_http` says whether the balancer is known to reach the group over HTTP.
pub(super) async fn respond(
    data_dir: PathBuf,
    group: GroupName,
    is_http: bool,
    intended: IntendedResponses,
) -> Option<SiteView> {
    match tokio::task::spawn_blocking(move || site_frontend::find(&data_dir, &group)).await.ok()? {
        FrontendLookup::Found(frontend) if is_http => Some(visit(frontend, &intended).await),
        FrontendLookup::Missing(fix) => {
            Some(SiteView { problem: Some(fix), ..SiteView::default() })
        }
        FrontendLookup::Found(_) | FrontendLookup::Unknown => None,
    }
}

/// Requests the front page and its files. `intended` has the responses that the release declares as
/// expected.
async fn visit(frontend: SiteFrontend, intended: &IntendedResponses) -> SiteView {
    let ((url, visitor), started) = (front_page_client(&frontend), Instant::now());
    let mut resources = visitor.visit(&[frontend.path]).await;
    resources
        .retain(|resource| resource.kind == ResourceKind::Page || !resource.is_intended(intended));
    let is_intended = resources.first().is_some_and(|page| page.is_intended(intended));
    let (page, files) =
        resources.split_first().map_or((None, &[][..]), |(it, rest)| (Some(it), rest));
    let missing_files = files.iter().filter(|it| !it.response.works()).take(MISSING_FILES_MAX);
    SiteView {
        balancer: String::new(),
        is_inner: false,
        marker: None,
        is_intended,
        broken_file: files
            .iter()
            .find(|file| {
                file.kind != ResourceKind::Image
                    && matches!(
                        file.response,
                        VisitResponse::Status(404 | 500..) | VisitResponse::Page
                    )
            })
            .map(ToString::to_string),
        status: page.and_then(|resource| {
            if let VisitResponse::Status(status) = resource.response { Some(status) } else { None }
        }),
        problem: page
            .filter(|it| it.response.is_broken() && !is_intended)
            .map(|it| format!("{url} {}", it.response)),
        address: Some(url),
        milliseconds: u64::try_from(started.elapsed().as_millis()).unwrap_or(u64::MAX),
        files: files.len(),
        missing: missing_files.map(ToString::to_string).collect(),
    }
}

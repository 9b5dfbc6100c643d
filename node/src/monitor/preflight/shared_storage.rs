//! Checks whether the servers of a group share the directories in `persist`: one server writes a
//! marker file there, and the others look for it. [`shared_storage`] judges what they see.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use baton_base::id::{GroupName, NodeId};
use baton_operations::shared_storage::{self, MarkerTrial, PathSharing, PersistPathStatus};
use baton_rollout::settings::state::Consistency;
use futures::future::join_all;
use serde::{Deserialize, Serialize};
use tokio::runtime::Handle;
use tokio::sync::Semaphore;

use crate::driver::{NodeHandle, QueryReply};
use crate::monitor::query::NodeQuery;
use baton_api::wall_clock::unix_time;
use baton_host::config::Config;
use baton_service::shared_storage::{CheckedPaths, StorageMarker};
use baton_service::user_data::volumes_have_data;

/// These queries have their own limit, so that storage that hangs blocks no other queries.
pub(in crate::monitor) const CONCURRENT_CHECKS_MAX: usize = 64;

const QUERY_TIMEOUT: Duration = Duration::from_secs(2);

/// A marker is removed after this time, even if nobody requests that.
const MARKER_TTL: Duration = Duration::from_secs(6);

/// Every response lists all of the server's directories, whatever the step is.
#[derive(Clone, Serialize, Deserialize)]
pub(crate) struct StorageQuery {
    #[serde(rename = "storage_of")]
    group: GroupName,
    marker: StorageMarker,
    step: MarkerStep,
    #[serde(default)]
    paths: CheckedPaths,
}

#[derive(Clone, Serialize, Deserialize)]
enum MarkerStep {
    Put(PathBuf),
    Look,
    Remove(PathBuf),
}

impl StorageQuery {
    fn new(group: &GroupName) -> Self {
        let marker = StorageMarker(u64::try_from(unix_time().as_nanos()).unwrap_or_default());
        Self {
            group: group.clone(),
            marker,
            step: MarkerStep::Look,
            paths: CheckedPaths::Directories,
        }
    }

    pub(in crate::monitor) fn respond(
        self,
        config: &Config,
        permits: &Arc<Semaphore>,
    ) -> QueryReply {
        let Self { group: storage_of, marker, step, paths } = self;
        let (Ok(permit), Some(settings)) =
            (Arc::clone(permits).try_acquire_owned(), config.groups.get(&storage_of).cloned())
        else {
            return QueryReply::Now(Vec::new());
        };
        let (reply_tx, reply_rx) = tokio::sync::oneshot::channel();
        tokio::task::spawn_blocking(move || {
            match &step {
                MarkerStep::Put(path) => marker.create(&settings, path),
                MarkerStep::Look => {}
                MarkerStep::Remove(path) => marker.remove(&settings, path),
            }
            let mut statuses = marker.inspect(&settings, paths);
            if paths == CheckedPaths::All && statuses.iter().any(|dir| dir.mount_path.is_none()) {
                let has_data =
                    Handle::current().block_on(volumes_have_data(&storage_of, &settings));
                statuses
                    .iter_mut()
                    .filter(|dir| dir.mount_path.is_none())
                    .for_each(|dir| dir.has_data = has_data);
            }
            let _ = reply_tx.send(serde_json::to_vec(&statuses).unwrap_or_default());
            if let MarkerStep::Put(path) = step {
                std::thread::sleep(MARKER_TTL);
                marker.remove(&settings, &path);
            }
            drop(permit);
        });
        QueryReply::Later(Box::pin(async move { reply_rx.await.unwrap_or_default() }))
    }

    async fn send(
        &self,
        node: &NodeHandle,
        server: NodeId,
        step: MarkerStep,
    ) -> Option<Vec<PersistPathStatus>> {
        node.ask(server, &NodeQuery::Storage(Self { step, ..self.clone() }), QUERY_TIMEOUT).await
    }

    /// Returns, for each directory, the servers that have it and what they see there.
    async fn collect_views(
        &self,
        node: &NodeHandle,
        servers: &[(NodeId, String)],
    ) -> BTreeMap<PathBuf, Vec<ServerView>> {
        let responses = join_all(Vec::from_iter(
            servers.iter().map(|(id, _)| self.send(node, *id, MarkerStep::Look)),
        ))
        .await;
        let mut views_by_path: BTreeMap<_, Vec<_>> = BTreeMap::new();
        for ((id, name), response) in servers.iter().zip(responses) {
            for dir in response.unwrap_or_default() {
                views_by_path.entry(dir.path.clone()).or_default().push(ServerView {
                    id: *id,
                    name: name.clone(),
                    dir,
                });
            }
        }
        views_by_path
    }
}

/// What one server sees at one directory.
struct ServerView {
    id: NodeId,
    name: String,
    dir: PersistPathStatus,
}

/// Result for each directory that several servers have. A directory in which no marker can be
/// written has no entry. The second value is where an admin would mount shared storage.
pub(crate) type SharingResults = BTreeMap<PathBuf, (PathSharing, Option<PathBuf>)>;

/// Finds out which directories the servers share. No marker is written where no server has mounted
/// anything.
pub(crate) async fn check(
    node: &NodeHandle,
    group: &GroupName,
    servers: &[(NodeId, String)],
) -> SharingResults {
    let (query, mut results) = (StorageQuery::new(group), SharingResults::default());
    if servers.len() < 2 {
        return results;
    }
    for (path, views) in query.collect_views(node, servers).await {
        let mount_point = match views.as_slice() {
            [first, _, ..] => first.dir.mount_path.clone(),
            _ => continue,
        };
        let Some(writer) = views.iter().find(|it| it.dir.is_mounted).map(|it| it.id) else {
            results.insert(path, (PathSharing::Separate(Vec::new()), mount_point));
            continue;
        };
        let responding = Vec::from_iter(views.iter().map(|it| (it.id, it.name.clone())));
        query.send(node, writer, MarkerStep::Put(path.clone())).await;
        let views = query.collect_views(node, &responding).await.remove(&path).unwrap_or_default();
        query.send(node, writer, MarkerStep::Remove(path.clone())).await;
        let markers = views.into_iter().map(|it| (it.name, it.dir.has_marker));
        results.extend(
            PathSharing::from_marker(markers.collect()).map(|it| (path, (it, mount_point))),
        );
    }
    results
}

/// Checks whether `new_server` has the storage that the `others` share. Returns `None` if the
/// responses are inconclusive.
pub(super) async fn compare(
    node: &NodeHandle,
    group: &GroupName,
    new_server: NodeId,
    others: &[NodeId],
) -> Option<Consistency> {
    let query = StorageQuery::new(group);
    let look_at_others = async || {
        let responses = join_all(Vec::from_iter(
            others.iter().map(|other| query.send(node, *other, MarkerStep::Look)),
        ))
        .await;
        Vec::from_iter(
            others
                .iter()
                .copied()
                .zip(responses)
                .filter_map(|(other, response)| Some((other, response?))),
        )
    };
    let (first_responses, mut mounted_dirs) = (look_at_others().await, BTreeMap::new());
    let (responding_servers, mut trials) = (first_responses.len(), Vec::new());
    for (other, dirs) in first_responses {
        mounted_dirs.extend(
            dirs.into_iter()
                .filter(|dir| dir.is_mounted)
                .map(|dir| (dir.path.clone(), (other, dir))),
        );
    }
    for (path, (writer, writer_dir)) in mounted_dirs {
        query.send(node, writer, MarkerStep::Put(path.clone())).await;
        let (other_responses, new_server_dirs) =
            tokio::join!(look_at_others(), query.send(node, new_server, MarkerStep::Look));
        query.send(node, writer, MarkerStep::Remove(path.clone())).await;
        let has_marker =
            |dirs: &[PersistPathStatus]| dirs.iter().any(|dir| dir.path == path && dir.has_marker);
        trials.push(MarkerTrial {
            writer: writer_dir,
            new_server: new_server_dirs
                .unwrap_or_default()
                .into_iter()
                .find(|dir| dir.path == path),
            in_service: other_responses.iter().map(|(_, dirs)| has_marker(dirs)).collect(),
        });
    }
    shared_storage::compare_with_group(&trials, others.len(), responding_servers)
}

/// Returns the paths in `persist` at which a server has data, or `None` if it does not respond.
pub(crate) async fn paths_with_data(
    node: &NodeHandle,
    group: &GroupName,
    server: NodeId,
) -> Option<Vec<PersistPathStatus>> {
    let query = StorageQuery { paths: CheckedPaths::All, ..StorageQuery::new(group) };
    let mut statuses = query.send(node, server, MarkerStep::Look).await?;
    statuses.retain(|dir| dir.has_data);
    Some(statuses)
}

/// Checks whether `new_server` sees all data of `only_server`, the only server in service.
/// Returns `None` if the responses are inconclusive.
pub(super) async fn compare_with_only_server(
    node: &NodeHandle,
    group: &GroupName,
    new_server: NodeId,
    only_server: NodeId,
) -> Option<Consistency> {
    let query = StorageQuery { paths: CheckedPaths::All, ..StorageQuery::new(group) };
    let dir_on_new_server = async |path: &Path| {
        let dirs = query.send(node, new_server, MarkerStep::Look).await?;
        Some(dirs.into_iter().find(|dir| dir.path == path))
    };
    let mut trials = Vec::new();
    for existing_dir in paths_with_data(node, group, only_server).await? {
        let mut new_server_dir = dir_on_new_server(&existing_dir.path).await?;
        // Either server may export its directory, in which case the other one has mounted it.
        if existing_dir.is_mounted || new_server_dir.as_ref().is_some_and(|dir| dir.is_mounted) {
            query.send(node, only_server, MarkerStep::Put(existing_dir.path.clone())).await?;
            let dir_after_marking = dir_on_new_server(&existing_dir.path).await;
            query.send(node, only_server, MarkerStep::Remove(existing_dir.path.clone())).await;
            new_server_dir = dir_after_marking?;
        }
        trials.push(MarkerTrial {
            writer: existing_dir,
            new_server: new_server_dir,
            in_service: Vec::new(),
        });
    }
    Some(shared_storage::compare_with_only_server(&trials))
}

//! Checks whether the servers of a group share the directories in `persist`: one server writes a
//! marker file there, and the others look for it.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use baton_base::id::{GroupName, NodeId};
use baton_rollout::cluster::settings::consistency::{Consistency, Inconsistency};
use futures::future::join_all;
use serde::{Deserialize, Serialize};
use tokio::runtime::Handle;
use tokio::sync::Semaphore;

use crate::driver::{NodeHandle, QueryReply};
use crate::monitor::query::NodeQuery;
use baton_api::text::list_paths;
use baton_api::wall_clock::unix_time;
use baton_host::config::Config;
use baton_service::shared_storage::{CheckedPaths, PersistPathStatus, StorageMarker};
use baton_service::user_data::volumes_have_data;

/// These queries have their own limit, so that storage that hangs blocks no other queries.
pub(super) const CONCURRENT_CHECKS_MAX: usize = 64;

const QUERY_TIMEOUT: Duration = Duration::from_secs(2);

/// A marker is removed after this time, even if nobody requests that.
const MARKER_TTL: Duration = Duration::from_secs(6);

/// Every response lists all of the server's directories, whatever the step is.
#[derive(Clone, Serialize, Deserialize)]
pub(crate) struct StorageQuery {
    storage_of: GroupName,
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
            storage_of: group.clone(),
            marker,
            step: MarkerStep::Look,
            paths: CheckedPaths::Directories,
        }
    }

    pub(super) fn respond(self, config: &Config, checks: &Arc<Semaphore>) -> QueryReply {
        let Self { storage_of, marker, step, paths } = self;
        let (Ok(permit), Some(settings)) =
            (Arc::clone(checks).try_acquire_owned(), config.groups.get(&storage_of).cloned())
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
            let mut found = marker.inspect(&settings, paths);
            if paths == CheckedPaths::All && found.iter().any(|dir| dir.place.is_none()) {
                let has_data =
                    Handle::current().block_on(volumes_have_data(&storage_of, &settings));
                found
                    .iter_mut()
                    .filter(|dir| dir.place.is_none())
                    .for_each(|dir| dir.has_data = has_data);
            }
            let _ = reply_tx.send(serde_json::to_vec(&found).unwrap_or_default());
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
        let query = NodeQuery::Storage(Self { step, ..self.clone() }).encode();
        serde_json::from_slice(&node.query_node(server, query, QUERY_TIMEOUT).await?).ok()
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
        let mut seen: BTreeMap<_, Vec<_>> = BTreeMap::new();
        for ((id, name), answer) in servers.iter().zip(responses) {
            for dir in answer.unwrap_or_default() {
                seen.entry(dir.path.clone()).or_default().push(ServerView {
                    id: *id,
                    name: name.clone(),
                    dir,
                });
            }
        }
        seen
    }
}

struct ServerView {
    id: NodeId,
    name: String,
    dir: PersistPathStatus,
}

enum Sharing {
    Shared,
    /// These servers do not see the files of the others, which have mounted storage at `place`.
    Separate {
        servers: Vec<String>,
        mount_point: Option<PathBuf>,
    },
}

/// Result for each directory that several servers have. A directory in which no marker can be
/// written has no entry.
#[derive(Default)]
pub(super) struct SharingResults(BTreeMap<PathBuf, Sharing>);

/// Finds out which directories the servers share. No marker is written where no server has mounted
/// anything.
pub(super) async fn check(
    node: &NodeHandle,
    group: &GroupName,
    servers: &[(NodeId, String)],
) -> SharingResults {
    let (query, mut results) = (StorageQuery::new(group), SharingResults::default());
    if servers.len() < 2 {
        return results;
    }
    for (path, seen) in query.collect_views(node, servers).await {
        let place = match seen.as_slice() {
            [first, _, ..] => first.dir.place.clone(),
            _ => continue,
        };
        let Some(writer) = seen.iter().find(|it| it.dir.is_mounted).map(|it| it.id) else {
            results.0.insert(path, Sharing::Separate { servers: Vec::new(), mount_point: place });
            continue;
        };
        let responding = Vec::from_iter(seen.iter().map(|it| (it.id, it.name.clone())));
        query.send(node, writer, MarkerStep::Put(path.clone())).await;
        let seen = query.collect_views(node, &responding).await.remove(&path).unwrap_or_default();
        query.send(node, writer, MarkerStep::Remove(path.clone())).await;
        let (sharing, others): (Vec<_>, Vec<_>) =
            seen.into_iter().partition(|it| it.dir.has_marker);
        let servers = Vec::from_iter(others.into_iter().map(|it| it.name));
        let sharing_result = match sharing.len() {
            0 => continue,
            _ if servers.is_empty() => Sharing::Shared,
            1 => Sharing::Separate { servers: Vec::new(), mount_point: place },
            _ => Sharing::Separate { servers, mount_point: place },
        };
        results.0.insert(path, sharing_result);
    }
    results
}

/// Checks whether a `new` server has the storage that the `others` share. Returns `None` if the
/// responses are inconclusive.
pub(super) async fn compare(
    node: &NodeHandle,
    group: &GroupName,
    new: NodeId,
    others: &[NodeId],
) -> Option<Consistency> {
    let query = StorageQuery::new(group);
    let look = async || {
        let responses = join_all(Vec::from_iter(
            others.iter().map(|other| query.send(node, *other, MarkerStep::Look)),
        ))
        .await;
        Vec::from_iter(
            others
                .iter()
                .copied()
                .zip(responses)
                .filter_map(|(other, answer)| Some((other, answer?))),
        )
    };
    let (first, mut mounted) = (look().await, BTreeMap::new());
    let enough = others.len().min(2);
    let mut is_certain =
        first.len() >= enough || first.iter().flat_map(|(_, all)| all).any(|dir| dir.is_mounted);
    for (other, all) in first {
        mounted.extend(
            all.into_iter()
                .filter(|dir| dir.is_mounted)
                .map(|dir| (dir.path.clone(), (other, dir))),
        );
    }
    for (path, (writer, theirs)) in mounted {
        query.send(node, writer, MarkerStep::Put(path.clone())).await;
        let (seen, local) = tokio::join!(look(), query.send(node, new, MarkerStep::Look));
        query.send(node, writer, MarkerStep::Remove(path.clone())).await;
        let sharing = seen
            .iter()
            .flat_map(|(_, all)| all)
            .filter(|dir| dir.path == path && dir.has_marker)
            .count();
        let local = local.unwrap_or_default().into_iter().find(|dir| dir.path == path);
        if local.as_ref().is_some_and(|dir| dir.has_marker) {
            continue;
        }
        // If only one of two servers is left, it has nobody to share with, so its type of file
        // system decides.
        if sharing > usize::from(!theirs.is_remote) {
            let place = local.and_then(|dir| dir.place).or(theirs.place).unwrap_or(path);
            return Some(Consistency::Lacks(Inconsistency::Storage(place.display().to_string())));
        }
        is_certain &= sharing > 0 && seen.len() >= enough;
    }
    is_certain.then_some(Consistency::Equal)
}

/// Returns the paths in `persist` at which a server has data, or `None` if it does not respond.
pub(super) async fn paths_with_data(
    node: &NodeHandle,
    group: &GroupName,
    server: NodeId,
) -> Option<Vec<PersistPathStatus>> {
    let query = StorageQuery { paths: CheckedPaths::All, ..StorageQuery::new(group) };
    let mut found = query.send(node, server, MarkerStep::Look).await?;
    found.retain(|dir| dir.has_data);
    Some(found)
}

/// Checks whether a `new` server sees all data of the `only` server in service. Returns `None` if
/// the responses are inconclusive.
pub(super) async fn compare_with_only_server(
    node: &NodeHandle,
    group: &GroupName,
    new: NodeId,
    only: NodeId,
) -> Option<Consistency> {
    let query = StorageQuery { paths: CheckedPaths::All, ..StorageQuery::new(group) };
    let local = async |path: &Path| {
        let all = query.send(node, new, MarkerStep::Look).await?;
        Some(all.into_iter().find(|dir| dir.path == path))
    };
    for theirs in paths_with_data(node, group, only).await? {
        let mut seen = local(&theirs.path).await?;
        // Either server may export its directory, in which case the other one has mounted it.
        if theirs.is_mounted || seen.as_ref().is_some_and(|dir| dir.is_mounted) {
            query.send(node, only, MarkerStep::Put(theirs.path.clone())).await?;
            let marked = local(&theirs.path).await;
            query.send(node, only, MarkerStep::Remove(theirs.path.clone())).await;
            seen = marked?;
        }
        if !seen.as_ref().is_some_and(|dir| dir.has_marker) {
            let place = seen.and_then(|dir| dir.place).or(theirs.place).unwrap_or(theirs.path);
            return Some(Consistency::Lacks(Inconsistency::Files(place.display().to_string())));
        }
    }
    Some(Consistency::Equal)
}

impl SharingResults {
    pub(super) fn is_shared(&self, path: &str) -> bool {
        matches!(self.0.get(Path::new(path)), Some(Sharing::Shared))
    }

    /// Describes which files users will miss, and how to fix that.
    pub(super) fn describe(&self, group: &GroupName) -> Option<String> {
        let separate = Vec::from_iter(self.0.iter().filter_map(|(path, sharing)| match sharing {
            Sharing::Shared => None,
            Sharing::Separate { servers, mount_point: place } => Some((path, servers, place)),
        }));
        let paths = list_paths(&Vec::from_iter(separate.iter().map(|(path, ..)| (*path).clone())));
        let (_, servers, place) = separate.first()?;
        let whose = match servers.as_slice() {
            some @ [_, ..] if separate.iter().all(|(_, it, _)| it == servers) => {
                format!("{paths} is not shared with {}", some.join(", "))
            }
            _ => format!("each server has its own {paths}"),
        };
        let mount = match place {
            Some(place) => format!(
                "Mount shared storage at {} on each server",
                list_paths(std::slice::from_ref(place))
            ),
            None => format!(
                "Name shared storage in `volumes` of [groups.{group}.container] on each server"
            ),
        };
        Some(format!(
            "{whose}, so users will miss files that were written on another server. {mount}, keep the files in an object store, or use \
             one server (a process then needs --second-port). If separate files are intended: baton group set {group} --separate-files"
        ))
    }
}

//! Question whether the servers of a group share the directories of `persist`: one of them puts a marker there, and the others look for it.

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
use crate::monitor::query::Query;
use baton_api::text::named;
use baton_api::wall_clock::since_1970;
use baton_host::config::Config;
use baton_service::data::volumes_have_data;
use baton_service::storage::{Kept, Marker, Paths};

/// Questions that a server works on at once. Storage that hangs holds up these alone.
pub(super) const CHECKS_MAX: usize = 64;

/// Time limit for an answer.
const ANSWERS_WITHIN: Duration = Duration::from_secs(2);

/// Time after which a marker goes although nobody has said so.
const MARKED_FOR: Duration = Duration::from_secs(6);

/// Question to one server. Each answer has all its directories.
#[derive(Clone, Serialize, Deserialize)]
pub(crate) struct Question {
    storage_of: GroupName,
    marker: Marker,
    step: Step,
    #[serde(default)]
    paths: Paths,
}

#[derive(Clone, Serialize, Deserialize)]
enum Step {
    Put(PathBuf),
    Look,
    Remove(PathBuf),
}

impl Question {
    fn about(group: &GroupName) -> Self {
        let marker = Marker(u64::try_from(since_1970().as_nanos()).unwrap_or_default());
        Self { storage_of: group.clone(), marker, step: Step::Look, paths: Paths::Directories }
    }

    pub(super) fn answer(self, config: &Config, checks: &Arc<Semaphore>) -> QueryReply {
        let Self { storage_of, marker, step, paths } = self;
        let (Ok(place), Some(settings)) =
            (Arc::clone(checks).try_acquire_owned(), config.groups.get(&storage_of).cloned())
        else {
            return QueryReply::Now(Vec::new());
        };
        let (answer, answered) = tokio::sync::oneshot::channel();
        tokio::task::spawn_blocking(move || {
            match &step {
                Step::Put(path) => marker.put(&settings, path),
                Step::Look => {}
                Step::Remove(path) => marker.remove(&settings, path),
            }
            let mut found = marker.look(&settings, paths);
            if paths == Paths::All && found.iter().any(|kept| kept.place.is_none()) {
                let has_data =
                    Handle::current().block_on(volumes_have_data(&storage_of, &settings));
                found
                    .iter_mut()
                    .filter(|kept| kept.place.is_none())
                    .for_each(|kept| kept.has_data = has_data);
            }
            let _ = answer.send(serde_json::to_vec(&found).unwrap_or_default());
            if let Step::Put(path) = step {
                std::thread::sleep(MARKED_FOR);
                marker.remove(&settings, &path);
            }
            drop(place);
        });
        QueryReply::Later(Box::pin(async move { answered.await.unwrap_or_default() }))
    }

    async fn ask(&self, node: &NodeHandle, server: NodeId, step: Step) -> Option<Vec<Kept>> {
        let question = Query::Storage(Self { step, ..self.clone() }).encode();
        serde_json::from_slice(&node.ask(server, question, ANSWERS_WITHIN).await?).ok()
    }

    /// Returns the servers that have each directory, and what they see there.
    async fn look(
        &self,
        node: &NodeHandle,
        servers: &[(NodeId, String)],
    ) -> BTreeMap<PathBuf, Vec<Seen>> {
        let answers =
            join_all(Vec::from_iter(servers.iter().map(|(id, _)| self.ask(node, *id, Step::Look))))
                .await;
        let mut seen: BTreeMap<_, Vec<_>> = BTreeMap::new();
        for ((id, name), answer) in servers.iter().zip(answers) {
            for kept in answer.unwrap_or_default() {
                seen.entry(kept.path.clone()).or_default().push(Seen {
                    id: *id,
                    name: name.clone(),
                    kept,
                });
            }
        }
        seen
    }
}

struct Seen {
    id: NodeId,
    name: String,
    kept: Kept,
}

enum Finding {
    Shared,
    /// These servers lack the files of the others, who have mounted storage at this place.
    Separate {
        servers: Vec<String>,
        place: Option<PathBuf>,
    },
}

/// Finding for each directory of several servers. One that takes no marker has none.
#[derive(Default)]
pub(super) struct Findings(BTreeMap<PathBuf, Finding>);

/// Finds out which directories the servers share. No marker is written where no server has mounted anything.
pub(super) async fn check(
    node: &NodeHandle,
    group: &GroupName,
    servers: &[(NodeId, String)],
) -> Findings {
    let (question, mut findings) = (Question::about(group), Findings::default());
    if servers.len() < 2 {
        return findings;
    }
    for (path, seen) in question.look(node, servers).await {
        let place = match seen.as_slice() {
            [first, _, ..] => first.kept.place.clone(),
            _ => continue,
        };
        let Some(writer) = seen.iter().find(|it| it.kept.is_mounted).map(|it| it.id) else {
            findings.0.insert(path, Finding::Separate { servers: Vec::new(), place });
            continue;
        };
        let answering = Vec::from_iter(seen.iter().map(|it| (it.id, it.name.clone())));
        question.ask(node, writer, Step::Put(path.clone())).await;
        let seen = question.look(node, &answering).await.remove(&path).unwrap_or_default();
        question.ask(node, writer, Step::Remove(path.clone())).await;
        let (sharing, others): (Vec<_>, Vec<_>) =
            seen.into_iter().partition(|it| it.kept.has_marker);
        let servers = Vec::from_iter(others.into_iter().map(|it| it.name));
        let finding = match sharing.len() {
            0 => continue,
            _ if servers.is_empty() => Finding::Shared,
            1 => Finding::Separate { servers: Vec::new(), place },
            _ => Finding::Separate { servers, place },
        };
        findings.0.insert(path, finding);
    }
    findings
}

/// Finds out whether a `new` server has the storage that the `others` share; `None` if the answers do not tell.
pub(super) async fn compare(
    node: &NodeHandle,
    group: &GroupName,
    new: NodeId,
    others: &[NodeId],
) -> Option<Consistency> {
    let question = Question::about(group);
    let look = async || {
        let answers = join_all(Vec::from_iter(
            others.iter().map(|other| question.ask(node, *other, Step::Look)),
        ))
        .await;
        Vec::from_iter(
            others
                .iter()
                .copied()
                .zip(answers)
                .filter_map(|(other, answer)| Some((other, answer?))),
        )
    };
    let (first, mut mounted) = (look().await, BTreeMap::new());
    let enough = others.len().min(2);
    let mut is_certain =
        first.len() >= enough || first.iter().flat_map(|(_, all)| all).any(|kept| kept.is_mounted);
    for (other, all) in first {
        mounted.extend(
            all.into_iter()
                .filter(|kept| kept.is_mounted)
                .map(|kept| (kept.path.clone(), (other, kept))),
        );
    }
    for (path, (writer, theirs)) in mounted {
        question.ask(node, writer, Step::Put(path.clone())).await;
        let (seen, own) = tokio::join!(look(), question.ask(node, new, Step::Look));
        question.ask(node, writer, Step::Remove(path.clone())).await;
        let sharing = seen
            .iter()
            .flat_map(|(_, all)| all)
            .filter(|kept| kept.path == path && kept.has_marker)
            .count();
        let own = own.unwrap_or_default().into_iter().find(|kept| kept.path == path);
        if own.as_ref().is_some_and(|kept| kept.has_marker) {
            continue;
        }
        // The last of two servers has nobody to share with, so its file system tells.
        if sharing > usize::from(!theirs.is_remote) {
            let place = own.and_then(|kept| kept.place).or(theirs.place).unwrap_or(path);
            return Some(Consistency::Lacks(Inconsistency::Storage(place.display().to_string())));
        }
        is_certain &= sharing > 0 && seen.len() >= enough;
    }
    is_certain.then_some(Consistency::Equal)
}

/// Returns the paths of `persist` at which a server has data; `None` if it does not answer.
pub(super) async fn with_data(
    node: &NodeHandle,
    group: &GroupName,
    server: NodeId,
) -> Option<Vec<Kept>> {
    let question = Question { paths: Paths::All, ..Question::about(group) };
    let mut found = question.ask(node, server, Step::Look).await?;
    found.retain(|kept| kept.has_data);
    Some(found)
}

/// Finds out whether a `new` server sees all data of the `only` one in service; `None` if the answers do not tell.
pub(super) async fn compare_with_only(
    node: &NodeHandle,
    group: &GroupName,
    new: NodeId,
    only: NodeId,
) -> Option<Consistency> {
    let question = Question { paths: Paths::All, ..Question::about(group) };
    let own = async |path: &Path| {
        let all = question.ask(node, new, Step::Look).await?;
        Some(all.into_iter().find(|kept| kept.path == path))
    };
    for theirs in with_data(node, group, only).await? {
        let mut seen = own(&theirs.path).await?;
        // Either server may export its directory, and the other one has then mounted it.
        if theirs.is_mounted || seen.as_ref().is_some_and(|kept| kept.is_mounted) {
            question.ask(node, only, Step::Put(theirs.path.clone())).await?;
            let marked = own(&theirs.path).await;
            question.ask(node, only, Step::Remove(theirs.path.clone())).await;
            seen = marked?;
        }
        if !seen.as_ref().is_some_and(|kept| kept.has_marker) {
            let place = seen.and_then(|kept| kept.place).or(theirs.place).unwrap_or(theirs.path);
            return Some(Consistency::Lacks(Inconsistency::Files(place.display().to_string())));
        }
    }
    Some(Consistency::Equal)
}

impl Findings {
    pub(super) fn is_shared(&self, path: &str) -> bool {
        matches!(self.0.get(Path::new(path)), Some(Finding::Shared))
    }

    /// Says which files users will miss, and names the ways out.
    pub(super) fn in_words(&self, group: &GroupName) -> Option<String> {
        let separate = Vec::from_iter(self.0.iter().filter_map(|(path, it)| match it {
            Finding::Shared => None,
            Finding::Separate { servers, place } => Some((path, servers, place)),
        }));
        let paths = named(&Vec::from_iter(separate.iter().map(|(path, ..)| (*path).clone())));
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
                named(std::slice::from_ref(place))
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

//! Collects the facts by which the [checks](crate::checks) judge a change: those of the release, from
//! the log and the store, and those of each server, by queries.

mod source;

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::time::Duration;

use baton_api::view::{ReleaseTraits, RolloutPlan};
use baton_base::collect::CollectTree as _;
use baton_base::id::{GroupName, NodeId, ReleaseId, ServiceName, Version};
use baton_host::store::Store;
use baton_protocol::node::Node;
use baton_release::header::SourceKind;
use baton_release::manifest::{EntryKind, ManifestEntry};
use baton_service::preflight::{PreflightFacts, PreflightRequirements};
use baton_service::requirements::missing::RequirementsReport;
use baton_service::settings_support::{LocalGroupSettings, RequestedSettings};
use baton_source::definition;
use baton_spec::task::TaskSummary;

use crate::driver::NodeHandle;
use crate::monitor::preflight::containers::{self, ContainerReport};
use crate::monitor::preflight::requirements;
use crate::monitor::preflight::shared_storage::{self, SharingResults};
use crate::monitor::query::NodeQuery;
pub(crate) use source::PlannedSource;

/// The server only has to read a few small files.
const QUERY_TIMEOUT: Duration = Duration::from_secs(2);

/// Number of emptied files that are named.
const EMPTIED_FILES_MAX: usize = 10;

/// How a rollout relates to what the group has had.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum ChangeKind {
    /// The group has never completed the release.
    #[default]
    Deployment,
    /// The group runs the release.
    Restart,
    /// The group has run the release earlier.
    Rollback,
}

/// What this node knows about a planned release.
#[derive(Debug, Default)]
pub(crate) struct ReleaseFacts {
    pub(crate) change: ChangeKind,
    /// Planned files may have none yet.
    pub(crate) version: Option<String>,
    /// `None` if this node lacks the release's files.
    pub(crate) traits: Option<ReleaseTraits>,
    pub(crate) requirements: PreflightRequirements,
    pub(crate) source_kind: SourceKind,
    /// Whether all its files together have no byte.
    pub(crate) is_empty: bool,
    /// Empty files of a plain release, each with its size in the release in service.
    pub(crate) emptied_files: BTreeMap<String, u64>,
    /// Group for which it was built, and the variables in which that build differs from one for the
    /// planned group.
    pub(crate) build_values: Option<(GroupName, BTreeSet<String>)>,
    pub(crate) tasks: Vec<TaskSummary>,
}

/// What a change would meet in a group.
pub(crate) struct Facts {
    pub(crate) group: GroupName,
    pub(crate) settings: RequestedSettings,
    /// Service of a plain release, if the log allows one.
    pub(crate) plain_service: Option<ServiceName>,
    /// Members that take part in rollouts.
    pub(crate) members: Vec<(NodeId, String)>,
    pub(crate) release: ReleaseFacts,
    /// Servers that would start the release.
    pub(crate) starting: BTreeSet<String>,
    /// Responses of those servers. One that does not answer has no entry.
    pub(crate) servers: BTreeMap<String, PreflightFacts>,
    pub(crate) requirements: BTreeMap<String, RequirementsReport>,
    /// Reports of the servers whose containers would be replaced.
    pub(crate) containers: BTreeMap<String, ContainerReport>,
    pub(crate) sharing: SharingResults,
}

impl ReleaseFacts {
    /// Returns the facts of files that are to become a release, or why they cannot. `stable` is the
    /// release in service. Does blocking I/O.
    pub(crate) fn for_source(
        source: &PlannedSource,
        store: &Store,
        stable: Option<ReleaseId>,
    ) -> Result<Self, String> {
        if !source.kind.is_plain() {
            let spec = definition::spec_of(&source.path);
            let requirements = spec.map(|it| PreflightRequirements::for_release(&it, &source.path));
            return Ok(Self { requirements: requirements.unwrap_or_default(), ..Self::default() });
        }
        let entries = source.entries(store)?;
        Ok(Self {
            version: source.version.as_ref().map(Version::to_string),
            source_kind: source.kind,
            is_empty: entries.iter().filter_map(file_size).all(|size| size == 0),
            emptied_files: emptied_files(&entries, store, stable),
            ..Self::default()
        })
    }

    /// Returns the facts of a registered release, or `None` if the group or the release is unknown.
    pub(crate) async fn load(node: &NodeHandle, group: GroupName, id: ReleaseId) -> Option<Self> {
        let (facts, stable) =
            node.inspect(move |state, _| Self::from_log(state, &group, id)).await??;
        let store = node.store();
        tokio::task::spawn_blocking(move || facts.with_files(&store, id, stable)).await.ok()
    }

    fn from_log(
        state: &Node,
        name: &GroupName,
        id: ReleaseId,
    ) -> Option<(Self, Option<ReleaseId>)> {
        let group = state.cluster().groups().get(name)?;
        let header = &state.cluster().releases().get(&id)?.header;
        let facts = Self {
            change: match group.completed.contains(&id) {
                _ if group.stable == Some(id) => ChangeKind::Restart,
                true => ChangeKind::Rollback,
                false => ChangeKind::Deployment,
            },
            version: Some(header.version.to_string()),
            source_kind: header.source_kind,
            is_empty: header.size_bytes == 0,
            // This node compares the values, because the leader's responses would let any server
            // guess those of other groups.
            build_values: header.build.as_ref().map(|build| {
                let names = state.compare_builds(name).changed_variables(header);
                (build.group.clone(), names.into_iter().collect_set())
            }),
            ..Self::default()
        };
        Some((facts, group.stable))
    }

    /// Adds what only the release's files show. Does blocking I/O.
    fn with_files(mut self, store: &Store, id: ReleaseId, stable: Option<ReleaseId>) -> Self {
        let Ok(manifest) = store.manifest(id) else { return self };
        // A release that has served has shown that it meets its requirements.
        let is_new = self.change == ChangeKind::Deployment;
        self.traits = manifest.service().map(ReleaseTraits::from_spec);
        if let Some((spec, tree)) = manifest.service().zip(store.tree(id).ok()).filter(|_| is_new) {
            self.requirements = PreflightRequirements::for_release(spec, &tree);
        }
        if self.source_kind.is_plain() && is_new {
            self.emptied_files = emptied_files(manifest.entries(), store, stable);
        }
        self
    }
}

fn file_size(entry: &ManifestEntry) -> Option<u64> {
    match entry.kind {
        EntryKind::File { size, .. } => Some(size),
        _ => None,
    }
}

/// Returns the empty files that have content in the release `stable`, each with that size.
fn emptied_files(
    entries: &[ManifestEntry],
    store: &Store,
    stable: Option<ReleaseId>,
) -> BTreeMap<String, u64> {
    let old = std::cell::LazyCell::new(|| store.manifest(stable?).ok());
    let empty_files = entries.iter().filter(|entry| file_size(entry) == Some(0));
    let with_old_size = empty_files.filter_map(|entry| {
        let old_size = file_size(old.as_ref()?.get(entry.path.as_str())?)?;
        (old_size > 0).then(|| (entry.path.as_str().to_owned(), old_size))
    });
    with_old_size.take(EMPTIED_FILES_MAX).collect_map()
}

impl Facts {
    /// Asks the servers that a plan would start.
    pub(crate) async fn for_plan(
        node: &NodeHandle,
        plan: &RolloutPlan,
        release: ReleaseFacts,
    ) -> Option<Self> {
        let mut facts = Self::from_log(node, plan.group.parse().ok()?).await?;
        facts.starting = plan.installs.iter().chain(&plan.restarts).cloned().collect_set();
        facts.release = ReleaseFacts { tasks: plan.tasks.clone(), ..release };
        facts.ask_servers(node).await;
        let replaces_container = |(_, name): &&(NodeId, String)| {
            let settings = facts.servers.get(name).and_then(|it| it.local_settings.as_ref());
            plan.restarts.contains(name) && settings.is_some_and(LocalGroupSettings::has_engine)
        };
        let servers = facts.members.iter().filter(replaces_container).cloned().collect();
        let disposable = facts.settings.document.disposable.iter().map(PathBuf::from);
        facts.containers = containers::ask(node, &facts.group, servers, disposable.collect()).await;
        Some(facts)
    }

    /// Asks all servers of a group, without a change.
    pub(crate) async fn for_group(node: &NodeHandle, group: GroupName) -> Option<Self> {
        let mut facts = Self::from_log(node, group).await?;
        facts.starting = facts.members.iter().map(|(_, name)| name.clone()).collect_set();
        facts.ask_servers(node).await;
        Some(facts)
    }

    pub(crate) fn new(group: GroupName) -> Self {
        Self {
            group,
            settings: RequestedSettings::default(),
            plain_service: None,
            members: Vec::new(),
            release: ReleaseFacts::default(),
            starting: BTreeSet::new(),
            servers: BTreeMap::new(),
            requirements: BTreeMap::new(),
            containers: BTreeMap::new(),
            sharing: SharingResults::new(),
        }
    }

    async fn from_log(node: &NodeHandle, name: GroupName) -> Option<Self> {
        let facts = node.inspect(move |state, _| {
            let (cluster, group) = (state.cluster(), state.cluster().groups().get(&name)?);
            Some(Self {
                settings: RequestedSettings::from_group(group),
                plain_service: (cluster.expected_service(&name))
                    .filter(|_| cluster.allows_plain_release(group)),
                members: group.present_members().map(|id| (id, cluster.node_name(id))).collect(),
                ..Self::new(name)
            })
        });
        facts.await?
    }

    async fn ask_servers(&mut self, node: &NodeHandle) {
        let group = &self.group;
        let starting = self.members.iter().filter(|(_, name)| self.starting.contains(name));
        let query = NodeQuery::ReleasePreflight(group.clone());
        let host_requirements = self.release.requirements.host_requirements.clone();
        let sharers = if self.has_separate_files() { &[] } else { self.members.as_slice() };
        (self.servers, self.requirements, self.sharing) = tokio::join!(
            node.ask_all(starting.cloned().collect(), &query, QUERY_TIMEOUT),
            requirements::ask(node, group.clone(), self.starting.clone(), host_requirements),
            shared_storage::check(node, group, sharers),
        );
    }

    pub(crate) fn has_separate_files(&self) -> bool {
        self.settings.document.separate_files
    }

    /// Returns the group's name and its `intended` entries, for `Problem::unless_intended`.
    pub(crate) fn intentions(&self) -> (&GroupName, &BTreeSet<String>) {
        (&self.group, &self.settings.document.intended)
    }

    /// Returns what the `node.toml` of each server that has answered says about the group.
    pub(crate) fn local_settings(&self) -> impl Iterator<Item = (&String, &LocalGroupSettings)> {
        self.servers.iter().filter_map(|(name, it)| Some((name, it.local_settings.as_ref()?)))
    }
}

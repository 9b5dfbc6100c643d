//! Preflight query for a release: whether the servers of a group can run it, and which of the
//! group's settings take effect there.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use baton_base::collect::CollectTree as _;
use baton_base::id::{GroupName, NodeId, NodeName, ReleaseId, ServiceName};
use baton_base::level::Level;

use super::{databases, shared_storage};
use crate::driver::NodeHandle;
use crate::monitor::query::NodeQuery;
use baton_api::fix::Fix;
use baton_api::settings::{AdoptedLayout, SettingsEffects};
use baton_api::shell::suggest;
use baton_api::text::{list_paths, override_warning};
use baton_api::view::RolloutPlan;
use baton_service::home;
use baton_service::preflight::{PreflightFacts, PreflightRequirements};
use baton_service::settings_support::{ReleaseFeatures, RequestedSettings};

/// The server only has to read a few small files.
const QUERY_TIMEOUT: Duration = Duration::from_secs(2);

/// The group as this node knows it.
struct GroupSnapshot {
    name: GroupName,
    level: Level,
    settings: RequestedSettings,
    release: Option<ReleaseId>,
    servers: Vec<(NodeId, String)>,
    balancers: BTreeSet<NodeName>,
    /// Set if exactly one server is in service, and a second server would need its files.
    only_server: Option<NodeId>,
    /// Service of a plain release, if the log allows one.
    plain_service: Option<ServiceName>,
}

/// Responses by server name. A server that is unreachable or runs an older baton has no entry.
type Responses = BTreeMap<String, PreflightFacts>;

impl GroupSnapshot {
    async fn load(node: &NodeHandle, name: GroupName) -> Option<Self> {
        let snapshot = node.inspect(move |state, _| {
            let (cluster, group) = (state.cluster(), state.cluster().groups().get(&name)?);
            let servers = group.members.keys().map(|id| (*id, cluster.node_name(*id))).collect();
            let only_server = group
                .counted_members()
                .next()
                .filter(|_| group.counted_members().count() == 1 && group.may_share_storage());
            Some(Self {
                only_server,
                balancers: group
                    .shared_watchers()
                    .filter_map(|id| cluster.node_name(id).parse().ok())
                    .collect(),
                plain_service: cluster
                    .expected_service(&name)
                    .filter(|_| cluster.allows_plain_release(group)),
                name,
                level: cluster.level(),
                settings: RequestedSettings::from_group(group),
                release: group.stable,
                servers,
            })
        });
        snapshot.await?
    }

    async fn query_servers(
        &self,
        node: &NodeHandle,
        include: impl Fn(&String) -> bool,
    ) -> Responses {
        let servers = self.servers.iter().filter(|(_, name)| include(name)).cloned().collect();
        node.ask_all(servers, &NodeQuery::ReleasePreflight(self.name.clone()), QUERY_TIMEOUT).await
    }

    fn lost_data(
        &self,
        responses: &Responses,
        requirements: &PreflightRequirements,
    ) -> Vec<String> {
        group_by_text(responses, |response| {
            Vec::from_iter(response.data_loss_warning(requirements, self.name.as_str(), self.level))
        })
    }

    fn ineffective_settings(
        &self,
        responses: &Responses,
        release: Option<&ReleaseFeatures>,
    ) -> Vec<String> {
        group_by_text(responses, |response| {
            let local_settings = response.local_settings.iter();
            local_settings
                .flat_map(|local| {
                    local.ineffective_settings(self.name.as_str(), &self.settings, release)
                })
                .collect()
        })
    }

    async fn check_storage(&self, node: &NodeHandle) -> shared_storage::SharingResults {
        shared_storage::check(node, &self.name, &self.servers).await
    }

    /// Returns a warning if the service keeps data in its home directory, which is separate on each
    /// server.
    fn unshared_homes(&self, responses: &Responses) -> Option<String> {
        let descriptions = group_by_text(responses, |preflight| {
            let paths = Vec::from_iter(
                preflight
                    .data_outside_persist
                    .iter()
                    .filter(|path| home::is_managed(path))
                    .cloned(),
            );
            Vec::from_iter((!paths.is_empty()).then(|| list_paths(&paths)))
        });
        (self.servers.len() > 1 && !self.has_separate_files() && !descriptions.is_empty()).then(|| {
            format!(
                "the service keeps data in its HOME, which baton copies to no other server ({}). Let it use a database or shared storage, \
                 or use one server. If separate files are intended: {}",
                descriptions.join("; "),
                suggest(Fix::separate_files(&self.name))
            )
        })
    }

    /// Returns a warning if the variables name a SQLite database that the group cannot keep.
    fn database_warning(&self, responses: &Responses) -> Option<String> {
        let mut files = responses.values().filter_map(|it| it.database_file.as_ref());
        let file = files.clone().find(|it| it.is_unkept).or_else(|| files.next())?;
        let (mut problems, mut fix) = (Vec::new(), Fix::set_group(&self.name));
        if file.is_unkept {
            problems.push("it is not in persist, so each write fails".to_owned());
            fix = fix.option("--persist", "PATH");
        }
        if let [(_, first_server), _, ..] = self.servers.as_slice()
            && !self.has_separate_files()
        {
            problems.push(format!("each of the {} servers would have its own", self.servers.len()));
            fix = fix.option("--servers", first_server);
        }
        (!problems.is_empty()).then(|| {
            format!(
                "{} names a SQLite file, and {}. Use a database server, or: {}",
                file.variable,
                problems.join(", and "),
                suggest(fix)
            )
        })
    }

    fn has_separate_files(&self) -> bool {
        self.settings.layout.separate_files == Some(true)
    }
}

fn group_by_text(
    responses: &Responses,
    texts_of: impl Fn(&PreflightFacts) -> Vec<String>,
) -> Vec<String> {
    let texts_by_server = Vec::from_iter(responses.iter().map(|(name, it)| (name, texts_of(it))));
    RolloutPlan::group_by_text(
        texts_by_server.iter().flat_map(|(name, texts)| texts.iter().map(move |it| (*name, it))),
    )
}

/// Asks all servers of a group which effects its settings have. Returns `None` if there is no such
/// group.
pub(crate) async fn fetch_effects(node: &NodeHandle, group: &GroupName) -> Option<SettingsEffects> {
    let snapshot = GroupSnapshot::load(node, group.clone()).await?;
    let unshared = async {
        match snapshot.has_separate_files() {
            true => None,
            false => snapshot.check_storage(node).await.describe(group),
        }
    };
    let local_data = async {
        let data_paths =
            shared_storage::paths_with_data(node, group, snapshot.only_server?).await?;
        let local = data_paths.into_iter().filter(|status| !status.is_remote);
        Some(local.map(|status| status.path.display().to_string()).collect())
    };
    let (responses, unshared, local_data) =
        tokio::join!(snapshot.query_servers(node, |_| true), unshared, local_data);
    let (requirements, store, release) =
        (PreflightRequirements::default(), node.store(), snapshot.release);
    let read_features = tokio::task::spawn_blocking(move || {
        Some(ReleaseFeatures::from_spec(store.manifest(release?).ok()?.service()?))
    });
    let features = read_features.await.ok().flatten();
    let own_values = group_by_text(&responses, |response| {
        let keys = response
            .local_settings
            .iter()
            .flat_map(|it| &it.keys)
            .map(|(key, value)| format!("{key} = {value}"));
        Vec::from_iter(keys.reduce(|all, next| format!("{all}; {next}")))
    });
    let without_effect = [
        snapshot.lost_data(&responses, &requirements),
        snapshot.ineffective_settings(&responses, features.as_ref()),
    ];
    let other_data = group_by_text(&responses, |preflight| {
        Vec::from_iter(
            (!preflight.data_outside_persist.is_empty())
                .then(|| list_paths(&preflight.data_outside_persist)),
        )
    });
    let unshared = unshared
        .into_iter()
        .chain(snapshot.unshared_homes(&responses))
        .reduce(|all, next| format!("{all}\n{next}"));
    let overriding = snapshot.settings.overriding_variables(features.as_ref());
    Some(SettingsEffects {
        own_values,
        without_effect: without_effect.concat(),
        unshared,
        other_data,
        overriding,
        local_data: local_data.unwrap_or_default(),
        adopted: adopted_layout(&snapshot, &responses),
    })
}

fn adopted_layout(snapshot: &GroupSnapshot, responses: &Responses) -> Option<AdoptedLayout> {
    let tables =
        Vec::from_iter(responses.values().filter_map(|it| Some(&it.local_settings.as_ref()?.keys)));
    let common = |key: &str| {
        let value = tables.first()?.get(key)?;
        tables.iter().all(|table| table.get(key) == Some(value)).then_some(value)
    };
    let is_adopted =
        |table: &&BTreeMap<_, _>| ["units", "converted"].iter().any(|key| table.contains_key(*key));
    (!tables.is_empty() && tables.iter().all(is_adopted)).then(|| AdoptedLayout {
        servers: snapshot.servers.iter().filter_map(|(_, name)| name.parse().ok()).collect(),
        balancers: snapshot.balancers.clone(),
        port: common("port").and_then(|port| port.parse().ok()),
        second_port: common("second_port").and_then(|port| port.parse().ok()),
        persist: common("persist")
            .into_iter()
            .flat_map(|it| it.split(','))
            .map(str::to_owned)
            .collect(),
    })
}

/// Adds to a plan the preflight results of the servers that would start the release.
pub(crate) async fn add_to_plan(
    plan: &mut RolloutPlan,
    node: &NodeHandle,
    requirements: &PreflightRequirements,
) {
    let Ok(group) = plan.group.parse() else { return };
    let Some(snapshot) = GroupSnapshot::load(node, group).await else { return };
    let names = [plan.installs.clone(), plan.restarts.clone()].concat();
    let unmet_requirements = super::requirements::check_servers(
        node,
        snapshot.name.clone(),
        names.iter().cloned().collect_set(),
        requirements.host_requirements.clone(),
    );
    let (responses, unmet_requirements) = tokio::join!(
        snapshot.query_servers(node, move |name| names.contains(name)),
        unmet_requirements
    );
    let local_settings = || responses.values().filter_map(|it| it.local_settings.as_ref());
    let has_directory = snapshot.settings.activation.directory.is_some()
        || local_settings().any(|settings| settings.has_plain_directory);
    plan.plain_service = snapshot.plain_service.clone().filter(|_| has_directory);
    plan.activates = local_settings().any(|settings| settings.checks_files);
    if snapshot.has_separate_files() {
        plan.own_files.clear();
    } else if !plan.own_files.is_empty() {
        let sharing = snapshot.check_storage(node).await;
        plan.own_files.retain(|it| !sharing.is_shared(it));
    }
    plan.lost_data = snapshot.lost_data(&responses, requirements);
    plan.database = snapshot.database_warning(&responses);
    let replaces_container = |(_, name): &&(NodeId, String)| {
        plan.restarts.contains(name)
            && responses
                .get(name)
                .and_then(|preflight| preflight.local_settings.as_ref())
                .is_some_and(|local_settings| local_settings.has_engine())
    };
    let servers = Vec::from_iter(snapshot.servers.iter().filter(replaces_container).cloned());
    databases::add_to_plan(plan, node, &snapshot.name, servers, requirements).await;
    plan.warnings.extend(override_warning(
        snapshot.name.as_str(),
        &snapshot.settings.overriding_variables(requirements.features.as_ref()),
    ));
    plan.without_effect = snapshot.ineffective_settings(&responses, requirements.features.as_ref());
    let blocker = |preflight: &PreflightFacts| {
        let site_blocker = || {
            preflight
                .local_settings
                .as_ref()?
                .site_blocker(snapshot.name.as_str(), requirements.features.as_ref()?)
        };
        let activation_blocker = || {
            let settings =
                preflight.local_settings.as_ref().filter(|_| !requirements.is_rollback)?;
            settings.activation_blocker(snapshot.name.as_str(), &snapshot.settings.activation)
        };
        preflight.blocker(requirements).or_else(site_blocker).or_else(activation_blocker)
    };
    plan.unfit =
        responses.iter().filter_map(|(name, it)| Some((name.clone(), blocker(it)?))).collect_map();
    let problems = responses.iter().flat_map(|(name, response)| {
        response.variable_problems.iter().map(move |it| (name, &it.text))
    });
    plan.variables = RolloutPlan::group_by_text(
        problems.filter(|(name, text)| plan.unfit.get(*name) != Some(*text)),
    );
    plan.warnings.extend(unmet_requirements.doubts);
    for (name, missing) in unmet_requirements.missing {
        plan.unfit.entry(name).and_modify(|it| *it += &format!("; {missing}")).or_insert(missing);
    }
}

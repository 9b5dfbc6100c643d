//! Handler that shows which effects a group's settings have on its servers.

use std::collections::{BTreeMap, BTreeSet};

use axum::Json;
use axum::extract::{Path, State};
use baton_api::problem::{self, Problem};
use baton_api::settings::{AdoptedLayout, SettingsEffects};
use baton_api::text::list_paths;
use baton_base::id::{GroupName, NodeName};
use baton_service::settings_support::ReleaseFeatures;

use super::settings::unknown_group_error;
use super::{NodeExtractor, Reply, inspect, parse_param};
use crate::checks::{self, list_by_server};
use crate::facts::Facts;
use crate::monitor::preflight::shared_storage;

pub(crate) async fn effects(
    State(node): NodeExtractor,
    Path(group): Path<String>,
) -> Reply<SettingsEffects> {
    let group: GroupName = parse_param(&group)?;
    let name = group.clone();
    let snapshot = inspect(&node, move |state, _| {
        let (cluster, group) = (state.cluster(), state.cluster().groups().get(&name)?);
        // A second server would need the files of the only one.
        let only_server = (group.counted_members().next())
            .filter(|_| group.counted_members().count() == 1 && group.may_share_storage());
        let balancers = group.shared_watchers().filter_map(|id| cluster.node_name(id).parse().ok());
        Some((group.stable, only_server, balancers.collect()))
    });
    let (release, only_server, balancers) =
        snapshot.await?.0.ok_or_else(|| unknown_group_error(&group))?;
    let local_data = async {
        let paths = shared_storage::paths_with_data(&node, &group, only_server?).await?;
        let local = paths.into_iter().filter(|status| !status.is_remote);
        Some(local.map(|status| status.path.display().to_string()).collect())
    };
    let store = node.store();
    let features = tokio::task::spawn_blocking(move || {
        Some(ReleaseFeatures::from_spec(store.manifest(release?).ok()?.service()?))
    });
    let (facts, local_data, features) =
        tokio::join!(Facts::for_group(&node, group.clone()), local_data, features);
    let mut facts = facts.ok_or_else(|| unknown_group_error(&group))?;
    facts.release.requirements.features = features.ok().flatten();
    let describe =
        |problems| Vec::from_iter(Problem::merge_servers(problems).iter().map(problem::describe));
    let own_values = facts.local_settings().filter_map(|(name, server)| {
        let keys = server.keys.iter().map(|(key, value)| format!("{key} = {value}"));
        Some((name, keys.reduce(|all, next| format!("{all}; {next}"))?))
    });
    let other_data = (facts.servers.iter())
        .filter(|(_, server)| !server.data_outside_persist.is_empty())
        .map(|(name, server)| (name, list_paths(&server.data_outside_persist)));
    let unshared = describe(checks::split_data::unshared_paths(&facts));
    Ok(Json(SettingsEffects {
        own_values: list_by_server(own_values),
        without_effect: describe(
            [checks::persist::unkept_paths(&facts), checks::settings::without_effect(&facts)]
                .concat(),
        ),
        unshared: (!unshared.is_empty()).then(|| unshared.join("\n")),
        other_data: list_by_server(other_data),
        overriding: facts
            .settings
            .overriding_variables(facts.release.requirements.features.as_ref()),
        local_data: local_data.unwrap_or_default(),
        adopted: adopted_layout(&facts, balancers),
    }))
}

fn adopted_layout(facts: &Facts, balancers: BTreeSet<NodeName>) -> Option<AdoptedLayout> {
    let tables = Vec::from_iter(facts.local_settings().map(|(_, server)| &server.keys));
    let common = |key: &str| {
        let value = tables.first()?.get(key)?;
        tables.iter().all(|table| table.get(key) == Some(value)).then_some(value)
    };
    let is_adopted =
        |table: &&BTreeMap<_, _>| ["units", "converted"].iter().any(|key| table.contains_key(*key));
    (!tables.is_empty() && tables.iter().all(is_adopted)).then(|| AdoptedLayout {
        servers: facts.members.iter().filter_map(|(_, name)| name.parse().ok()).collect(),
        balancers,
        port: common("port").and_then(|port| port.parse().ok()),
        second_port: common("second_port").and_then(|port| port.parse().ok()),
        persist: common("persist")
            .into_iter()
            .flat_map(|it| it.split(','))
            .map(str::to_owned)
            .collect(),
    })
}

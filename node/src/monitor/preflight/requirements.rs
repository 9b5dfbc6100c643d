//! Query that checks whether servers meet the requirements of a release, such as installed
//! binaries.

use std::collections::BTreeSet;
use std::time::Duration;

use baton_base::collect::CollectTree as _;
use baton_base::id::{GroupName, NodeId};
use serde::{Deserialize, Serialize};

use crate::driver::NodeHandle;
use crate::monitor::query::NodeQuery;
use baton_api::requirements::{MissingRequirements, ReleaseRequirements};
use baton_api::view::RolloutPlan;
use baton_service::requirements::detection;
use baton_service::requirements::missing::RequirementsReport;

/// The server has to run a few commands.
const QUERY_TIMEOUT: Duration = Duration::from_secs(8);

#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct RequirementsQuery {
    needs: ReleaseRequirements,
}

impl RequirementsQuery {
    pub(in crate::monitor) async fn respond(self) -> Vec<u8> {
        serde_json::to_vec(&RequirementsReport::check("the release", &self.needs).await)
            .unwrap_or_default()
    }
}

/// Returns the requirements of the release that a group runs, or `None` if this node lacks its
/// files.
pub(crate) async fn for_group(node: &NodeHandle, group: GroupName) -> Option<ReleaseRequirements> {
    let release =
        node.inspect(move |state, _| state.cluster().groups().get(&group)?.stable).await??;
    let store = node.store();
    let read_requirements = move || {
        Some(detection::for_release(
            store.manifest(release).ok()?.service()?,
            &store.tree(release).ok()?,
        ))
    };
    tokio::task::spawn_blocking(read_requirements).await.ok()?
}

/// Checks the servers in `names`. The group's other servers are queried too, but only to compare
/// the versions of their binaries.
pub(crate) async fn check_servers(
    node: &NodeHandle,
    group: GroupName,
    names: BTreeSet<String>,
    requirements: ReleaseRequirements,
) -> MissingRequirements {
    let requested = names.clone();
    let servers = node.inspect(move |state, _| {
        let is_group_member = |id: &NodeId| {
            state.cluster().groups().get(&group).is_some_and(|it| it.members.contains_key(id))
        };
        let members = state.cluster().members().iter().map(|(id, it)| (*id, it.name.to_string()));
        Vec::from_iter(members.filter(|(id, name)| requested.contains(name) || is_group_member(id)))
    });
    let servers = servers
        .await
        .filter(|_| requirements != ReleaseRequirements::default())
        .unwrap_or_default();
    let query = NodeQuery::Requirements(RequirementsQuery { needs: requirements });
    let responses = node.ask_all::<RequirementsReport>(servers, &query, QUERY_TIMEOUT).await;
    let requested_responses = || responses.iter().filter(|(name, _)| names.contains(*name));
    let mut doubts = RolloutPlan::group_by_text(
        requested_responses()
            .flat_map(|(name, response)| response.warnings.iter().map(move |it| (name, it))),
    );
    for binary in responses.values().flat_map(|it| it.versions.keys()).collect_set() {
        let versions = RolloutPlan::group_by_text(
            responses.iter().filter_map(|(name, it)| Some((name, it.versions.get(binary)?))),
        );
        doubts.extend((versions.len() > 1).then(|| {
            format!("the servers have different versions of {binary} ({})", versions.join("; "))
        }));
    }
    MissingRequirements {
        missing: requested_responses()
            .filter_map(|(name, response)| Some((name.clone(), response.missing_message.clone()?)))
            .collect_map(),
        doubts,
    }
}

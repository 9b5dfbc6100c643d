//! Query that checks whether servers meet the requirements of a release, such as installed
//! binaries.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use baton_base::id::{GroupName, NodeId};
use serde::{Deserialize, Serialize};

use crate::driver::NodeHandle;
use crate::monitor::query::NodeQuery;
use baton_api::requirements::ReleaseRequirements;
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

/// Asks the servers in `names`. The group's other servers are asked too, to compare the versions of
/// their binaries.
pub(crate) async fn ask(
    node: &NodeHandle,
    group: GroupName,
    names: BTreeSet<String>,
    requirements: ReleaseRequirements,
) -> BTreeMap<String, RequirementsReport> {
    let servers = node.inspect(move |state, _| {
        let is_group_member = |id: &NodeId| {
            state.cluster().groups().get(&group).is_some_and(|it| it.members.contains_key(id))
        };
        let members = state.cluster().members().iter().map(|(id, it)| (*id, it.name.to_string()));
        Vec::from_iter(members.filter(|(id, name)| names.contains(name) || is_group_member(id)))
    });
    let servers = servers
        .await
        .filter(|_| requirements != ReleaseRequirements::default())
        .unwrap_or_default();
    let query = NodeQuery::Requirements(RequirementsQuery { needs: requirements });
    node.ask_all(servers, &query, QUERY_TIMEOUT).await
}

//! Query with which a group's build server fetches the build inputs from the group's servers. Only
//! those servers have the keys to the group's variables.

use std::path::PathBuf;
use std::time::Duration;

use baton_base::id::{GroupName, NodeId};
use baton_protocol::node::Node;
use baton_rollout::release::build_request::BuildRejection;
use baton_rollout::settings::builds::BuildVariables;
use serde::{Deserialize, Serialize};

use crate::driver::NodeHandle;
use crate::monitor::query::NodeQuery;
use baton_api::error::ApiError;
use baton_api::fix::Fix;
use baton_api::shell::suggest;
use baton_host::config::Config;

/// Applies to each server. A server that is not connected is skipped at once.
const QUERY_TIMEOUT: Duration = Duration::from_secs(2);

#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct BuildInputsQuery {
    #[serde(rename = "build_for")]
    group: GroupName,
}

/// Inputs of a build that only a server of the group knows.
#[derive(Serialize, Deserialize)]
pub(crate) struct GroupBuildInputs {
    /// Directory in which the service will find its files.
    pub(crate) directory: PathBuf,
    pub(crate) variables: BuildVariables,
}

impl BuildInputsQuery {
    /// Responds to the server `from`, which the encrypted connection has authenticated.
    pub(super) fn respond(&self, from: NodeId, state: &Node, config: &Config) -> Option<Vec<u8>> {
        let variables = state.variables_for_builder(&self.group, from)?;
        let directory = config.groups.get(&self.group)?.unit.directory.clone();
        serde_json::to_vec(&GroupBuildInputs { directory, variables }).ok()
    }
}

/// Returns the build inputs if this server is the group's builder, or `None` if the group has no
/// builder.
pub(crate) async fn fetch(
    node: &NodeHandle,
    group: &GroupName,
) -> Result<Option<GroupBuildInputs>, ApiError> {
    let name = group.clone();
    let snapshot = node.inspect(move |state, _| {
        let cluster = state.cluster();
        let builder = cluster.builder_of(&name)?;
        let servers = Vec::from_iter(cluster.groups().get(&name)?.members.keys().copied());
        Some((builder != state.id(), servers, state.build_variables(&name)))
    });
    let Some((is_built_elsewhere, servers, local_variables)) = snapshot.await.flatten() else {
        return Ok(None);
    };
    if is_built_elsewhere {
        return Err(ApiError::refused(BuildRejection::OtherServer(group.clone())));
    }
    // A server may not have the latest change yet, or may lack the key for it.
    let is_current = |GroupBuildInputs { variables, .. }: &GroupBuildInputs| {
        let readable = variables.iter().filter(|(_, (_, value))| value.is_some());
        readable
            .map(|(name, (key, _))| (name, key))
            .eq(local_variables.iter().map(|(name, (key, _))| (name, key)))
    };
    let query = BuildInputsQuery { group: group.clone() };
    let query = NodeQuery::BuildInputs(query).encode();
    for server in servers {
        let response = node.query_node(server, query.clone(), QUERY_TIMEOUT).await;
        if let Some(inputs) =
            response.and_then(|it| serde_json::from_slice(&it).ok()).filter(is_current)
        {
            return Ok(Some(inputs));
        }
    }
    Err(ApiError::busy(format!(
        "this server builds for {group}, and no server of that group gives it the variables: {}",
        suggest(Fix::status())
    )))
}

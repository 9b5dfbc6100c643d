//! Question of a group's builder to the servers of that group, which alone have the keys of its variables.

use std::path::PathBuf;
use std::time::Duration;

use baton_base::id::{GroupName, NodeId};
use baton_protocol::node::Node;
use baton_rollout::cluster::build_request::BuildRejection;
use baton_rollout::cluster::settings::BuildVariables;
use serde::{Deserialize, Serialize};

use crate::driver::NodeHandle;
use crate::monitor::query::Query;
use baton_api::problem::Problem;
use baton_host::config::Config;

/// Time limit for one answer. A server that is not connected is passed over at once.
const ANSWERS_WITHIN: Duration = Duration::from_secs(2);

/// Question for the inputs of a build.
#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Question {
    build_for: GroupName,
}

/// Inputs of a build that only a server of the group knows.
#[derive(Serialize, Deserialize)]
pub(crate) struct Inputs {
    /// Place at which the service will find its files.
    pub(crate) directory: PathBuf,
    pub(crate) variables: BuildVariables,
}

impl Question {
    /// Answers the server `from`, which has proved its key to the encrypted connection.
    pub(super) fn answer(&self, from: NodeId, this: &Node, config: &Config) -> Option<Vec<u8>> {
        let variables = this.variables_for_builder(&self.build_for, from)?;
        let directory = config.groups.get(&self.build_for)?.unit.directory.clone();
        serde_json::to_vec(&Inputs { directory, variables }).ok()
    }
}

/// Returns the inputs of a build if this server is the group's builder, and `None` if the group has none.
pub(crate) async fn inputs(
    node: &NodeHandle,
    group: &GroupName,
) -> Result<Option<Inputs>, Problem> {
    let name = group.clone();
    let known = node.look(move |this, _| {
        let cluster = this.cluster();
        let builder = cluster.builder_of(&name)?;
        let servers = Vec::from_iter(cluster.groups().get(&name)?.members.keys().copied());
        Some((builder != this.id(), servers, this.build_variables(&name)))
    });
    let Some((is_other, servers, own)) = known.await.flatten() else { return Ok(None) };
    if is_other {
        return Err(Problem::refused(BuildRejection::OtherServer(group.clone())));
    }
    // A server may not have the last change yet, or not its key.
    let is_current = |Inputs { variables, .. }: &Inputs| {
        let readable = variables.iter().filter(|(_, (_, value))| value.is_some());
        readable
            .map(|(name, (key, _))| (name, key))
            .eq(own.iter().map(|(name, (key, _))| (name, key)))
    };
    let question = Question { build_for: group.clone() };
    let question = Query::BuildInputs(question).encode();
    for server in servers {
        let answer = node.ask(server, question.clone(), ANSWERS_WITHIN).await;
        if let Some(inputs) =
            answer.and_then(|it| serde_json::from_slice(&it).ok()).filter(is_current)
        {
            return Ok(Some(inputs));
        }
    }
    Err(Problem::busy(format!(
        "this server builds for {group}, and no server of that group gives it the variables: baton status"
    )))
}

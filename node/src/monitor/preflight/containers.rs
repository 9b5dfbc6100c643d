//! Query for the data that a group's containers keep outside their volumes. A rollout replaces the
//! containers, and would lose that data.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::time::Duration;

use baton_base::id::{GroupName, NodeId};
use serde::{Deserialize, Serialize};

use crate::driver::NodeHandle;
use crate::monitor::query::NodeQuery;
use baton_host::config::Config;
use baton_service::container::stray::{self, InspectionError, StrayFile};

/// Without overlayfs, a container engine compares the whole container with its image, which is
/// slow.
const QUERY_TIMEOUT: Duration = Duration::from_secs(20);

pub(crate) type ContainerReport = Result<Vec<StrayFile>, InspectionError>;

#[derive(Clone, Serialize, Deserialize)]
pub(crate) struct ContainersQuery {
    #[serde(rename = "databases_of")]
    group: GroupName,
    /// Paths that are left out of the response, which has a limited size.
    disposable: Vec<PathBuf>,
}

impl ContainersQuery {
    pub(in crate::monitor) async fn respond(self, config: &Config) -> Vec<u8> {
        let response: ContainerReport = match config.groups.get(&self.group) {
            Some(settings) => stray::find(settings, &self.disposable).await,
            None => Ok(Vec::new()),
        };
        serde_json::to_vec(&response).unwrap_or_default()
    }
}

/// Returns a report for each of the servers.
pub(crate) async fn ask(
    node: &NodeHandle,
    group: &GroupName,
    servers: Vec<(NodeId, String)>,
    disposable: Vec<PathBuf>,
) -> BTreeMap<String, ContainerReport> {
    let query = NodeQuery::Containers(ContainersQuery { group: group.clone(), disposable });
    let mut reports = node.ask_all(servers.clone(), &query, QUERY_TIMEOUT).await;
    for (_, name) in servers {
        reports.entry(name).or_insert_with(|| Err("no answer in time".to_owned().into()));
    }
    reports
}

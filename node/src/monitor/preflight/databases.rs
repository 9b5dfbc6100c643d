//! Query for databases that a group's containers keep outside their volumes. A rollout replaces the
//! containers, and would lose that data.

use std::collections::BTreeSet;
use std::path::PathBuf;
use std::time::Duration;

use baton_base::collect::CollectTree as _;
use baton_base::id::{GroupName, NodeId};
use baton_rollout::cluster::settings::definition::GroupKind;
use serde::{Deserialize, Serialize};

use crate::driver::NodeHandle;
use crate::monitor::query::NodeQuery;
use baton_api::fix::Fix;
use baton_api::shell::suggest;
use baton_api::text::list_paths;
use baton_api::view::RolloutPlan;
use baton_host::config::Config;
use baton_service::container::rescue;
use baton_service::container::stray::{self, InspectionError, StrayDatabase};
use baton_service::preflight::PreflightRequirements;

/// Without overlayfs, a container engine compares the whole container with its image, which is
/// slow.
const QUERY_TIMEOUT: Duration = Duration::from_secs(20);

/// Limit on the paths in a suggested command.
const SUGGESTED_PATHS_MAX: usize = 10;

type DatabasesResponse = Result<Vec<StrayDatabase>, InspectionError>;

#[derive(Clone, Serialize, Deserialize)]
pub(crate) struct DatabasesQuery {
    #[serde(rename = "databases_of")]
    group: GroupName,
    /// Paths whose databases are left out of the response, which has a limited size.
    disposable: Vec<PathBuf>,
}

impl DatabasesQuery {
    pub(in crate::monitor) async fn respond(self, config: &Config) -> Vec<u8> {
        let response: DatabasesResponse = match config.groups.get(&self.group) {
            Some(settings) => stray::databases(settings, &self.disposable).await,
            None => Ok(Vec::new()),
        };
        serde_json::to_vec(&response).unwrap_or_default()
    }
}

/// Adds to a plan the databases that these servers would discard. They block the rollout if the
/// group protects its databases, and are a warning otherwise.
pub(super) async fn add_to_plan(
    plan: &mut RolloutPlan,
    node: &NodeHandle,
    group: &GroupName,
    servers: Vec<(NodeId, String)>,
    requirements: &PreflightRequirements,
) {
    let name = group.clone();
    let snapshot = node.inspect(move |state, _| {
        let group = state.cluster().groups().get(&name)?;
        Some((group.protects_databases, group.settings.definition.clone().unwrap_or_default()))
    });
    let Some((protects_databases, definition)) = snapshot.await.flatten() else { return };
    let is_lost = |database: &StrayDatabase| {
        let is_in_volume = database.is_in_service_container
            && requirements.volumes.iter().any(|volume| database.path.starts_with(volume));
        !(database.is_in_persist || is_in_volume)
    };
    let disposable = definition.disposable_paths.iter().flatten().map(PathBuf::from).collect();
    let query = NodeQuery::Databases(DatabasesQuery { group: group.clone(), disposable });
    let mut responses =
        node.ask_all::<DatabasesResponse>(servers.clone(), &query, QUERY_TIMEOUT).await;
    let (mut lost_databases, mut affected_servers, mut texts) =
        (Vec::new(), BTreeSet::new(), Vec::new());
    for (_, server) in servers {
        let no_response =
            || Err("the server does not answer, or has an older baton".to_owned().into());
        match responses.remove(&server).unwrap_or_else(no_response) {
            Ok(databases) if databases.iter().any(is_lost) => {
                lost_databases.extend(databases.into_iter().filter(is_lost));
                affected_servers.insert(server);
            }
            Ok(_) => {}
            Err(InspectionError { reason: why, unsaved_container: unsaved }) => {
                let text = format!(
                    "on {server}: baton cannot look for databases outside the container's volumes: {why}"
                );
                match unsaved {
                    Some(unsaved_container) => texts.push(format!(
                        "{text}. The stopped container {unsaved_container} stays there for its data, so the present one cannot stay, too. Take the files that you need out of {unsaved_container}, and remove it"
                    )),
                    None => plan.warnings.push(text),
                }
            }
        }
    }
    if !lost_databases.is_empty() {
        texts.push(describe_loss(group, definition.layout.kind, &lost_databases, affected_servers));
    }
    match protects_databases && !requirements.is_rollback && !texts.is_empty() {
        true => plan.discarded = Some(texts.join("\n")),
        false => plan.lost_data.extend(texts),
    }
}

/// Describes databases that the next containers would not get.
fn describe_loss(
    group: &GroupName,
    kind: Option<GroupKind>,
    lost_databases: &[StrayDatabase],
    affected_servers: BTreeSet<String>,
) -> String {
    let paths =
        Vec::from_iter(lost_databases.iter().map(|database| database.path.clone()).collect_set());
    let summary = format!(
        "on {}: a container has the SQLite database {} outside its volumes, so the next container does not get that data",
        Vec::from_iter(affected_servers).join(", "),
        list_paths(&paths)
    );
    let (fixes, rescue_directory) =
        (describe_fixes(group, kind, lost_databases, &paths), rescue::directory(group));
    format!(
        "{summary}.\n{fixes}\nWhen a container stops, baton keeps a copy of such a database in {}, if it has at most 1 GiB and the disk has room",
        rescue_directory.display()
    )
}

fn describe_fixes(
    group: &GroupName,
    kind: Option<GroupKind>,
    lost_databases: &[StrayDatabase],
    paths: &[PathBuf],
) -> String {
    // A container chooses these names and an admin pastes the command, so they must be quoted.
    let join_paths = |values: Vec<String>| {
        Vec::from_iter(values.into_iter().take(SUGGESTED_PATHS_MAX))
            .join(",")
            .replace(char::is_control, "?")
    };
    let directories = lost_databases
        .iter()
        .filter_map(|database| database.persist_argument(kind))
        .map(str::to_owned)
        .collect_set();
    let mut lines = Vec::new();
    if !directories.is_empty() {
        lines.push(format!(
            "To keep the data: {}",
            suggest(
                Fix::set_group(group)
                    .option("--persist", join_paths(directories.into_iter().collect()))
            )
        ));
    }
    let unpersistable_paths = lost_databases
        .iter()
        .filter(|database| database.persist_argument(kind).is_none())
        .map(|database| database.path.clone())
        .collect_set();
    if !unpersistable_paths.is_empty() {
        lines.push(format!(
            "To keep {}, move it to a directory that has no files of the image, and make that a VOLUME. The steps are in baton's docs/reference/containers.md",
            list_paths(&Vec::from_iter(unpersistable_paths))
        ));
    }
    let paths = join_paths(paths.iter().map(|path| path.display().to_string()).collect());
    lines.push(format!(
        "If the service can do without the data: {}",
        suggest(Fix::set_group(group).option("--disposable", &paths))
    ));
    lines.join("\n")
}

//! Builds the mesh status that admins see, from what the leader knows and what only this node
//! knows.

use super::Monitor;
use super::query::SurveyQuery;
use super::survey::Survey;
use baton_api::LeaderQuery;
use baton_api::error::ApiError;
use baton_api::view::{self, MeshStatus, Overview};
use baton_host::follower_state;

/// Returns the mesh as this node sees it, with the groups as the leader sees them.
pub(crate) async fn status(monitor: &Monitor) -> Result<MeshStatus, ApiError> {
    let local = monitor.inspect(view::status).await?;
    let (leader_status, survey) =
        tokio::join!(monitor.node.query_leader(&LeaderQuery::Status), latest_survey(monitor));
    Ok(survey.add_problems(merge_status(monitor, local, leader_status).await?))
}

/// Returns the status with all servers and the recent past.
pub(crate) async fn overview(monitor: &Monitor) -> Result<Overview, ApiError> {
    let local = monitor.inspect(view::overview).await?;
    let (response, survey) =
        tokio::join!(monitor.node.query_leader(&LeaderQuery::Servers), latest_survey(monitor));
    let (leader_status, servers) = response.unzip();
    let status = survey.add_problems(merge_status(monitor, local.status, leader_status).await?);
    let mut servers: Vec<view::ServerView> = servers.unwrap_or(local.servers);
    for health in survey.health.nodes {
        let server = servers.iter_mut().find(|server| server.name == health.node);
        for service in server.into_iter().flat_map(|server| &mut server.services) {
            let mut directories = health.directories.iter();
            let directory = directories.find(|(group, _)| group.as_str() == service.group);
            service.directory = directory.map(|(_, view)| view.clone());
        }
    }
    Ok(Overview { status, servers, ..local })
}

/// Returns the last survey (the self-checks that the leader has collected from all servers),
/// updated with this node's current notification errors.
async fn latest_survey(monitor: &Monitor) -> Survey {
    let leader_survey = monitor.node.query_leader(&SurveyQuery::LastSurvey).await;
    let mut survey: Survey = leader_survey.unwrap_or_else(|| monitor.state.survey.borrow().clone());
    let local_name = monitor.node.inspect(|node, _| node.cluster().node_name(node.id())).await;
    if let Some(local_health) =
        survey.health.nodes.iter_mut().find(|node| Some(&node.node) == local_name.as_ref())
    {
        (local_health.undelivered, local_health.notification_errors) =
            (monitor.notifier.failures(), monitor.notifier.errors());
    }
    survey
}

/// Merges the leader's status into the local one. Problems and notices are added later.
pub(super) async fn merge_status(
    monitor: &Monitor,
    local: MeshStatus,
    leader_status: Option<MeshStatus>,
) -> Result<MeshStatus, ApiError> {
    let mut status = match leader_status {
        Some(MeshStatus {
            groups,
            there_twice,
            silent,
            spreading,
            maintenance,
            level,
            node,
            voters_to_spare,
            missing_links,
            mut write_faults,
            ..
        }) => {
            write_faults.extend(local.write_faults);
            let level =
                local.level.map(|local| local.with_leader(node.as_ref(), level, silent.as_deref()));
            MeshStatus {
                groups,
                there_twice,
                silent,
                spreading,
                maintenance,
                level,
                voters_to_spare,
                missing_links,
                write_faults,
                ..local
            }
        }
        None => local,
    };
    let failed_dials = monitor.node.connectivity().unreachable_addresses();
    status.unreachable =
        monitor.inspect(|node, _| view::unreachable_addresses(node, failed_dials)).await?;
    status.refused = monitor.node.connectivity().rejection().map(baton_api::with_current_names);
    let groups: Vec<_> = status.groups.iter().filter_map(|group| group.name.parse().ok()).collect();
    status.followers = follower_state::load(&monitor.node.data_dir, &groups);
    status.undelivered = monitor.notifier.failures();
    Ok(status)
}

//! State of the mesh for people: what the leader knows, together with what only this node knows.

use super::Monitor;
use super::query::SurveyQuery;
use super::survey::Survey;
use baton_api::Question;
use baton_api::problem::Problem;
use baton_api::view::{self, Overview, Status};
use baton_host::follower_state;

/// Returns the mesh as this node sees it, with the groups as the leader sees them.
pub(crate) async fn status(monitor: &Monitor) -> Result<Status, Problem> {
    let own = monitor.look(view::status).await?;
    let (leader, survey) =
        tokio::join!(monitor.node.ask_leader(&Question::Status), survey(monitor));
    Ok(survey.judge(complete(monitor, own, leader).await?))
}

/// Returns the status with all servers and the recent past.
pub(crate) async fn overview(monitor: &Monitor) -> Result<Overview, Problem> {
    let own = monitor.look(view::overview).await?;
    let (answer, survey) =
        tokio::join!(monitor.node.ask_leader(&Question::Servers), survey(monitor));
    let (leader, servers) = answer.unzip();
    let status = survey.judge(complete(monitor, own.status, leader).await?);
    Ok(Overview { status, servers: servers.unwrap_or(own.servers), ..own })
}

/// Returns the last survey, with the newest facts of this node's notifications.
async fn survey(monitor: &Monitor) -> Survey {
    let of_leader = monitor.node.ask_leader(&SurveyQuery::LastSurvey).await;
    let mut survey: Survey = of_leader.unwrap_or_else(|| monitor.board.survey.borrow().clone());
    let here = monitor.node.look(|this, _| this.cluster().node_name(this.id())).await;
    if let Some(own) = survey.health.nodes.iter_mut().find(|node| Some(&node.node) == here.as_ref())
    {
        (own.undelivered, own.notification_errors) =
            (monitor.notifier.failures(), monitor.notifier.errors());
    }
    survey
}

/// Returns the status without its problems and notices.
pub(super) async fn complete(
    monitor: &Monitor,
    own: Status,
    leader: Option<Status>,
) -> Result<Status, Problem> {
    let mut status = match leader {
        Some(Status {
            groups, there_twice, silent, spreading, maintenance, level, node, ..
        }) => {
            let level =
                own.level.map(|own| own.with_leader(node.as_ref(), level, silent.as_deref()));
            Status { groups, there_twice, silent, spreading, maintenance, level, ..own }
        }
        None => own,
    };
    let failed = monitor.node.contact().unreachable();
    status.unreachable = monitor.look(|this, _| view::unreachable(this, failed)).await?;
    status.refused = monitor.node.contact().refusal().map(baton_api::with_todays_names);
    let groups: Vec<_> = status.groups.iter().filter_map(|group| group.name.parse().ok()).collect();
    status.followers = follower_state::load(&monitor.node.data_dir, &groups);
    status.undelivered = monitor.notifier.failures();
    status.full_disk = monitor.node.room.shortage();
    Ok(status)
}

//! Takes servers out of service for maintenance. As in a rollout, a server first needs a permit,
//! which the mesh grants only while not too many servers are unavailable. Shared by `baton guard`,
//! `baton drain` and `baton upgrade`.
//!
//! - [`permit`]: gets and returns the permit for work on this server
//! - [`wait`]: polls a maintenance until it reaches a state

pub mod permit;
pub mod wait;

use std::time::Duration;

use baton_api::client::ApiClient;
use baton_api::context::user_name;
use baton_api::exit::{CommandError, Exit};
use baton_api::fix::Fix;
use baton_api::request::{MaintenanceRequest, WorkReport};
use baton_api::shell::suggest;
use baton_api::view::MaintenanceState;
use baton_api::wait::observe_until;
use baton_base::id::{MaintenanceId, NodeName};
use baton_base::limits::HEALTH_REPORT_AGE_MAX;
use baton_document::policy::cap::Cap;
use baton_rollout::maintenance::state::{MaintenanceKind, WorkState};

use crate::terminal::output::eprint_line;

/// How long to wait for the leader to get a health report from after the maintenance. The permit
/// can close before a restarted daemon has sent its first report.
const HEALTH_REPORT_TIMEOUT: Duration = HEALTH_REPORT_AGE_MAX.saturating_mul(2);

/// How long a request waits for the end of the last maintenance. A service that does not get ready
/// holds that up for a minute after `baton return`.
const RETURN_TIMEOUT: Duration = Duration::from_secs(90);

/// Work for which a server needs a permit.
pub enum MaintenanceWork {
    /// A command line, or a reason that the admin gave.
    Described(String),
    Reboot,
    /// Upgrade of baton to this version.
    Upgrade(String),
}

impl MaintenanceWork {
    /// Returns the description that is stored in the log.
    fn description(&self) -> String {
        match self {
            Self::Described(text) => text.clone(),
            Self::Reboot => "reboot".to_owned(),
            // The daemon that is being replaced may recognize an upgrade only by this text.
            Self::Upgrade(version) => format!("upgrade of baton to {version}"),
        }
    }
}

/// Requests maintenance of `node`. `None` means the server of the daemon that `client` talks to.
pub async fn request(
    client: &ApiClient,
    node: Option<NodeName>,
    work: MaintenanceWork,
) -> Result<MaintenanceId, CommandError> {
    let reboots = matches!(work, MaintenanceWork::Reboot);
    let kind = if matches!(work, MaintenanceWork::Upgrade(_)) {
        MaintenanceKind::Upgrade
    } else {
        MaintenanceKind::Work
    };
    let request = MaintenanceRequest {
        node,
        work: work.description(),
        kind: Some(kind),
        reboots,
        person: user_name(),
    };
    let mut response = client.maintain(&request).await;
    if response.as_ref().is_err_and(|failed| failed.exit == Exit::Conflict) {
        await_return(client, request.node.as_ref()).await?;
        response = client.maintain(&request).await;
    }
    if response.as_ref().is_err_and(|failed| failed.exit == Exit::Refused)
        && let Some(server) =
            request.node.map(|name| name.to_string()).or(client.status().await?.node)
        && let Some(group) = group_relying_on(client, &server).await?
    {
        // The daemon's message suggests a second port, which helps only a rollout.
        return Err(CommandError::refused(format!(
            "{server} is the only server of {group}, so no other one can take its users. To accept that, do the work without baton, or allow it for good: {}",
            suggest(Fix::allow_downtime(&group))
        )));
    }
    let accepted = response.map_err(|failed| match failed.exit {
        // The request may still be committed later, when no command is waiting for it.
        Exit::NoQuorum => CommandError {
            message: format!(
                "{}; the request may still come through later: then baton status shows it, and baton return withdraws it",
                failed.message
            ),
            ..failed
        },
        _ => failed,
    })?;
    accepted.maintenance.ok_or_else(|| CommandError::error("the daemon names no maintenance"))
}

/// Waits while a server returns from its last maintenance, as it does after an interrupted command.
/// That ends by itself, and until then the log takes no new request.
async fn await_return(client: &ApiClient, node: Option<&NodeName>) -> Result<(), CommandError> {
    let server = node.map(ToString::to_string).or(client.status().await?.node);
    let is_returning = || async {
        let mut maintenances = client.maintenance().await?.into_iter();
        Ok(maintenances
            .any(|it| Some(it.node) == server && it.state == MaintenanceState::Returning))
    };
    if is_returning().await? {
        eprint_line("waiting until the server is back from its last maintenance");
    }
    observe_until(RETURN_TIMEOUT, is_returning, |it| !matches!(it, Ok(true))).await.map(drop)
}

/// Returns a group that has `server` as its only server and allows no downtime. Such a server gets
/// no permit for maintenance.
pub async fn group_relying_on(
    client: &ApiClient,
    server: &str,
) -> Result<Option<String>, CommandError> {
    let (nodes, mut groups) = (client.nodes().await?, client.status().await?.groups);
    groups.retain(|group| {
        nodes.iter().any(|node| node.name == server && node.groups.contains(&group.name))
    });
    groups.retain(|group| {
        let allow_downtime = group.policy.allow_downtime;
        Cap { allow_downtime, ..Cap::default() }.keeps_only_server(group.counted)
    });
    Ok(groups.pop().map(|group| group.name))
}

/// Checks that all services of a server are in use after its maintenance. The permit may have
/// closed without them.
pub async fn check_services(client: &ApiClient, server: &str) -> Result<(), CommandError> {
    observe_until(HEALTH_REPORT_TIMEOUT, || check_last_report(client, server), Result::is_ok).await
}

async fn check_last_report(client: &ApiClient, server: &str) -> Result<(), CommandError> {
    let status = client.status().await?;
    let unavailable = status
        .groups
        .iter()
        .filter_map(|group| Some(format!("{}: {}", group.name, group.unavailable.get(server)?)));
    let unavailable: Vec<_> = unavailable.collect();
    // A rollout may have taken a new permit for this server right away.
    let permits = client.permits().await?;
    if unavailable.is_empty() || permits.iter().any(|permit| permit.node == server) {
        return Ok(());
    }
    let message = format!(
        "the maintenance of {server} is over, but not all of its services are in use: {}. The next \
         rollout can repair them",
        unavailable.join("; ")
    );
    Err(CommandError { message, exit: Exit::Paused })
}

/// Reports the state of the work on a server.
pub async fn report(
    client: &ApiClient,
    node: Option<NodeName>,
    maintenance: Option<MaintenanceId>,
    state: WorkState,
) -> Result<MaintenanceId, CommandError> {
    let report = WorkReport { node, maintenance, state, person: user_name() };
    let accepted = client.report_work(&report).await?;
    accepted.maintenance.ok_or_else(|| CommandError::error("the daemon names no maintenance"))
}

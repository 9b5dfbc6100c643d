//! `baton drain` and `baton return`: take a server out of service by hand, and bring it back.

use std::time::Duration;

use baton_api::context::user_name;
use baton_api::exit::{CommandError, CommandResult, Exit};
use baton_api::fix::Fix;
use baton_api::shell::suggest;
use baton_api::view::MaintenanceState;
use baton_base::id::NodeName;
use baton_rollout::maintenance::state::WorkState;
use serde_json::json;

use crate::maintenance::wait::{MaintenanceGoal, WaitOutcome, wait};
use crate::maintenance::{MaintenanceWork, check_services, report, request};
use crate::options::global::GlobalOptions;
use crate::options::value::parse_duration;
use crate::terminal::output::print_done;
use crate::terminal::signals::Signals;

/// Take a server out of service by hand, once the caps allow it.
///
/// Waits until all groups of the server can do without it, and its balancers send no more requests. No rollout or other
/// maintenance takes a server too many out of service meanwhile. Ctrl-C withdraws the request.
///
///   baton drain web2
///
///   baton return web2
#[derive(Debug, clap::Args)]
pub struct DrainArguments {
    /// Server to take out of service.
    #[arg(value_name = "SERVER")]
    node: NodeName,
    /// Reason, which every status shows.
    #[arg(long, default_value = "work by hand")]
    reason: String,
    /// How long to wait. After this time, the request is withdrawn.
    #[arg(long, default_value = "1h", value_parser = parse_duration)]
    timeout: Duration,
}

/// Bring a server back into service after its maintenance, or withdraw its request.
///
/// Waits until the services are ready and the balancers send requests again. A service that does not get ready within a
/// minute is left to the next rollout, with exit code 4.
///
///   baton return web2
#[derive(Debug, clap::Args)]
pub struct ReturnArguments {
    /// Server to bring back.
    #[arg(value_name = "SERVER")]
    node: NodeName,
    /// How long to wait. The server returns also after this time.
    #[arg(long, default_value = "5m", value_parser = parse_duration)]
    timeout: Duration,
}

pub async fn run(globals: &GlobalOptions, arguments: DrainArguments) -> CommandResult {
    let DrainArguments { node, reason, timeout } = arguments;
    let mut signals = Signals::catch()?;
    let request_result =
        request(&globals.client(), Some(node.clone()), MaintenanceWork::Described(reason.clone()))
            .await;
    let (maintenance_id, is_repeated) = match request_result {
        Err(failed) if failed.exit == Exit::Conflict => {
            // Reuse only this user's own request. Another admin may return the server at any time,
            // so their drain cannot be relied on.
            let earlier_request =
                globals.client().status().await?.maintenance.into_iter().find(|maintenance| {
                    (maintenance.node.as_str(), &maintenance.work, &maintenance.person)
                        == (node.as_str(), &reason, &user_name())
                        && !matches!(
                            maintenance.state,
                            MaintenanceState::Failed | MaintenanceState::Returning
                        )
                });
            (earlier_request.ok_or(failed)?.id, true)
        }
        requested => (requested?, false),
    };
    match wait(globals, &mut signals, maintenance_id, MaintenanceGoal::OutOfService, timeout)
        .await?
    {
        WaitOutcome::Reached => {
            let summary = format!(
                "{node} is out of service; when the work is over: {}",
                suggest(Fix::return_server(&node))
            );
            print_done(globals.output, json!({"node": node, "in_service": false}), &summary);
            Ok(Exit::Done)
        }
        WaitOutcome::Returned => {
            Err(CommandError::error(format!("somebody has returned {node} meanwhile")))
        }
        WaitOutcome::Interrupted(..) if is_repeated => {
            let message = format!(
                "{node} is not drained yet, and the earlier request stands. To withdraw it: {}",
                suggest(Fix::return_server(&node))
            );
            Err(CommandError { message, exit: Exit::TimedOut })
        }
        WaitOutcome::Interrupted(_, blocker) => {
            let withdraw = |globals: GlobalOptions| {
                let node = Some(node.clone());
                async move {
                    report(&globals.client(), node, Some(maintenance_id), WorkState::Returned).await
                }
            };
            globals.after_interruption(withdraw).await?;
            let blocker = blocker.map(|it| format!(" ({it})")).unwrap_or_default();
            let message = format!("{node} stays in service; the request is withdrawn{blocker}");
            Err(CommandError { message, exit: Exit::TimedOut })
        }
    }
}

pub async fn run_return(globals: &GlobalOptions, arguments: ReturnArguments) -> CommandResult {
    let ReturnArguments { node, timeout } = arguments;
    let mut signals = Signals::catch()?;
    let maintenance_id =
        report(&globals.client(), Some(node.clone()), None, WorkState::Returned).await?;
    match wait(globals, &mut signals, maintenance_id, MaintenanceGoal::Finished, timeout).await? {
        WaitOutcome::Reached | WaitOutcome::Returned => {
            check_services(&globals.client(), node.as_str()).await?;
            let summary = format!("{node} is back in service");
            print_done(globals.output, json!({"node": node, "in_service": true}), &summary);
            Ok(Exit::Done)
        }
        WaitOutcome::Interrupted(_, blocker) => {
            let blocker = blocker.map(|it| format!(" ({it})")).unwrap_or_default();
            let message =
                format!("{node} is still returning{blocker}; see {}", suggest(Fix::status()));
            Err(CommandError { message, exit: Exit::TimedOut })
        }
    }
}

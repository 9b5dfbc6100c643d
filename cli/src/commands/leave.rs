//! `baton leave`: drains this server, and takes it out of the mesh.

use std::time::Duration;

use baton_api::context::user_name;
use baton_api::exit::{CommandError, CommandResult, Exit};
use baton_api::request::AdminRequest;
use baton_api::view::MaintenanceState;
use baton_host::keys;
use baton_provision::admission::token;
use baton_rollout::maintenance::state::WorkState;
use serde_json::json;

use crate::maintenance::permit::{await_permit, report_with_retry};
use crate::maintenance::{MaintenanceWork, request};
use crate::options::global::GlobalOptions;
use crate::options::value::parse_duration;
use crate::terminal::output::print_done;
use crate::terminal::signals::Signals;
use crate::views::leftover_data::warning;

/// Reason for the maintenance, as `baton status` shows it.
const MAINTENANCE_REASON: &str = "leaves the mesh";

/// Attempts to commit the leave command. If this server is the leader, another one must take over
/// first, which can take longer than one attempt.
const ATTEMPTS_MAX: usize = 3;

/// Drain this server and take it out of the mesh, before its machine is deleted.
///
/// Waits until its groups can do without it, and its balancers send no more requests. Its join token stays valid for other servers.
/// `baton server add` brings it back as a new server.
///
/// Example:  baton leave
#[derive(Debug, clap::Args)]
pub struct Arguments {
    /// How long to wait for the drain. After this time, the server stays in service.
    #[arg(long, default_value = "1h", value_parser = parse_duration)]
    timeout: Duration,
}

pub async fn run(globals: &GlobalOptions, Arguments { timeout }: Arguments) -> CommandResult {
    let client = globals.client();
    let status = client.status().await?;
    let server =
        status.node.clone().ok_or_else(|| CommandError::refused(status.describe_pending_join()))?;
    if token::can_issue(&globals.client_context()) {
        return Err(CommandError::refused(format!(
            "{server} has the mesh's key, without which nobody can make a token or a signing key. Move {} to the data directory of \
             a server that stays, and repeat this command",
            globals.data_dir.join("root.key").display()
        )));
    }
    let mut signals = Signals::catch()?;
    // Reuse the maintenance request of an earlier `baton leave` that was killed.
    let earlier_request = status
        .maintenance
        .iter()
        .filter(|request| request.state != MaintenanceState::Returning)
        .find(|request| request.node == server && request.work == MAINTENANCE_REASON);
    let maintenance_id = match earlier_request {
        Some(maintenance) => maintenance.id,
        None => {
            request(&client, None, MaintenanceWork::Described(MAINTENANCE_REASON.to_owned()))
                .await?
        }
    };
    await_permit(globals, &mut signals, (&server, maintenance_id), "the server stays", timeout)
        .await?;
    let user_data = client.server_data(&server).await;
    let mut leave_result = client.leave(&AdminRequest { person: user_name() }).await;
    for _ in 1..ATTEMPTS_MAX {
        if leave_result.as_ref().is_err_and(|it| it.exit == Exit::NoQuorum) {
            leave_result = client.leave(&AdminRequest { person: user_name() }).await;
        }
    }
    if let Err(failed) = leave_result {
        report_with_retry(globals, maintenance_id, WorkState::Returned, &server).await?;
        return Err(CommandError {
            message: format!("{server} has not left: {}", failed.message),
            ..failed
        });
    }
    let advice = match &user_data {
        Ok(data) if data.places.is_empty() && data.has_answered => ". Its machine can be deleted".to_owned(),
        Ok(data) if !data.places.is_empty() => warning(&server, data).unwrap_or_default(),
        _ => ". It has not said whether it holds data of users: check its paths of `persist` before you delete the machine".to_owned(),
    };
    let key_warning = keys::local_signer(&globals.client_context()).ok().flatten().map(|signer| {
        format!("\nIts key {} is still valid. If others may get its disk, read: baton key remove --help", signer.credential().key)
    });
    let advice = advice + &key_warning.unwrap_or_default();
    let paths = user_data.map(|it| it.places).unwrap_or_default();
    print_done(
        globals.output,
        json!({"left": server, "data": paths}),
        &format!("{server} has left the mesh, and gets no users{advice}"),
    );
    Ok(Exit::Done)
}

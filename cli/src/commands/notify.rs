//! `baton notify`: sends a test message to each notification destination.

use baton_api::context::user_name;
use baton_api::exit::{CommandError, CommandResult, Exit};
use baton_api::fix::Fix;
use baton_api::monitoring::NotificationTestResult;
use baton_api::request::AdminRequest;
use baton_api::shell::suggest;

use crate::options::global::GlobalOptions;
use crate::terminal::output::show;

/// Send a test message to each destination of notifications on this server.
///
/// Destinations are tables of /etc/baton/node.toml, which baton reads when it starts:
///
///   [notifications.chat]
///
///   slack = "https://hooks.slack.com/services/T000/B000/XXXX"
#[derive(Debug, clap::Args)]
pub struct Arguments {}

pub async fn run(globals: &GlobalOptions) -> CommandResult {
    let request = AdminRequest { person: user_name() };
    let results = globals.client().try_notifications(&request).await?;
    if results.is_empty() {
        return Err(CommandError::refused(format!(
            "{} has no destination: add [notifications.NAME] to /etc/baton/node.toml (see baton config \
             example node.toml), then: {}",
            globals.server_name(),
            suggest(Fix::reload_config())
        )));
    }
    let line = |NotificationTestResult { destination, error }: &NotificationTestResult| match error
    {
        None => format!("{destination}: sent\n"),
        Some(error) => format!("{destination}: failed: {error}\n"),
    };
    show(globals.output, &results, |results| results.iter().map(line).collect());
    Ok(if results.iter().all(|it| it.error.is_none()) { Exit::Done } else { Exit::Error })
}

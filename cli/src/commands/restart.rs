//! `baton restart`: restarts a group's services, so that a changed configuration takes effect.

use std::time::Duration;

use baton_api::exit::CommandResult;
use baton_base::id::NodeName;

use crate::options::global::GlobalOptions;
use crate::options::group::GroupOption;
use crate::options::value::parse_duration;
use crate::views::rollout::follow;

/// Restart a group's services, so that a changed configuration takes effect.
///
/// The version stays the same. The first server restarts alone, then as many at once as the group allows. If a
/// service does not become ready, the remaining servers are not restarted.
///
/// It also brings the changes that `--no-restart` has deferred. If the service fails with them, the old values return.
///
/// Run it after you have changed an env_file, or node.toml and reloaded the daemons:
///
///   baton restart -g web
#[derive(Debug, clap::Args)]
pub struct Arguments {
    #[command(flatten)]
    group: GroupOption,
    /// Restart the service on this server alone.
    #[arg(long = "server", value_name = "SERVER")]
    node: Option<NodeName>,
    /// Exit without waiting for the end of the restart.
    #[arg(long)]
    no_wait: bool,
    /// How long to wait. The restart continues after this time.
    #[arg(long, default_value = "1h", value_parser = parse_duration)]
    timeout: Duration,
}

/// Requests the restart, and waits for its end.
pub async fn run(globals: &GlobalOptions, arguments: Arguments) -> CommandResult {
    let (context, group) =
        (globals.client_context(), &arguments.group.resolve_own_deployed(&globals.client()).await?);
    let started_rollout = baton_deploy::restart(&context, group, arguments.node).await?;
    follow(&context, globals.output, group, started_rollout, arguments.no_wait, arguments.timeout)
        .await
}

//! `baton permit`: lists the open permits.

use baton_api::exit::{CommandResult, Exit};
use baton_api::view::{PermitView, PurposeView};

use crate::options::shared::Shared;
use crate::terminal::output::{or_dash, show, table, yes};

/// List the open permits: which services may be down now.
///
/// To close the permit of a server that never comes back, see `baton rollout override`.
///
/// Example:  baton permit list
#[derive(Debug, clap::Args)]
pub struct Arguments {
    #[command(subcommand)]
    command: Option<Command>,
}

#[derive(Debug, clap::Subcommand)]
enum Command {
    /// List the open permits.
    List,
}

pub async fn run(shared: &Shared, arguments: Arguments) -> CommandResult {
    let (None | Some(Command::List)) = arguments.command;
    let permits = shared.client().permits().await?;
    show(shared.output, &permits, |permits| {
        let row = |it: &PermitView| {
            let dash = || "-".to_owned();
            let (group, version, kind, state) = match &it.purpose {
                PurposeView::Rollout { group, version, kind, is_switch } => {
                    let kind = if *is_switch { "switch".to_owned() } else { kind.to_string() };
                    (group.clone(), version.clone(), kind, or_dash(it.failure.as_ref()))
                }
                PurposeView::Task { group, version, task } => {
                    (group.clone(), version.clone(), format!("task {task}"), dash())
                }
                PurposeView::Maintenance { state, .. } => {
                    (dash(), dash(), "maintenance".to_owned(), state.clone())
                }
            };
            vec![it.id.clone(), it.node.clone(), group, version, kind, yes(it.begun), state]
        };
        let rows: Vec<_> = permits.iter().map(row).collect();
        table(&["PERMIT", "NODE", "GROUP", "VERSION", "KIND", "BEGUN", "STATE"], &rows)
    });
    Ok(Exit::Done)
}

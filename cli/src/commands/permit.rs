//! `baton permit`: lists the open permits. A permit is the mesh's permission for one server to take
//! a service down or to run a task.

use baton_api::exit::{CommandResult, Exit};
use baton_api::view::{PermitView, PurposeView};

use crate::options::global::GlobalOptions;
use crate::terminal::output::{or_dash, show, table, yes_or_no};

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

pub async fn run(globals: &GlobalOptions, arguments: Arguments) -> CommandResult {
    let (None | Some(Command::List)) = arguments.command;
    let permits = globals.client().permits().await?;
    show(globals.output, &permits, |permits| {
        let row = |permit: &PermitView| {
            let dash = || "-".to_owned();
            let (group, version, kind, state) = match &permit.purpose {
                PurposeView::Rollout { group, version, kind, is_switch } => {
                    let kind = if *is_switch { "switch".to_owned() } else { kind.to_string() };
                    (group.clone(), version.clone(), kind, or_dash(permit.failure.as_ref()))
                }
                PurposeView::Task { group, version, task } => {
                    (group.clone(), version.clone(), format!("task {task}"), dash())
                }
                PurposeView::Maintenance { state, .. } => {
                    (dash(), dash(), "maintenance".to_owned(), state.clone())
                }
            };
            vec![
                permit.id.clone(),
                permit.node.clone(),
                group,
                version,
                kind,
                yes_or_no(permit.begun),
                state,
            ]
        };
        let rows: Vec<_> = permits.iter().map(row).collect();
        table(&["PERMIT", "NODE", "GROUP", "VERSION", "KIND", "BEGUN", "STATE"], &rows)
    });
    Ok(Exit::Done)
}

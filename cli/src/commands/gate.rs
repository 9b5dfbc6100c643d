//! `baton gate`: measures a gate (a check that a release must pass between the stages of a rollout)
//! once, so that its configuration can be tested without a rollout.

use baton_api::exit::{CommandResult, Exit};
use baton_api::view::GateState;
use baton_base::id::GateName;

use crate::options::global::GlobalOptions;
use crate::options::group::GroupOption;
use crate::terminal::output::show;
use crate::views::format_gate;

/// Measure a gate of this server now, as after a stage of a rollout.
///
/// Without a rollout, the first server of the group stands for those with the new release. Ends with exit code 0 if the
/// release would pass, 3 if it would fail, and 4 if there is no result.
///
/// Example:  baton gate errors -g web
#[derive(Debug, clap::Args)]
pub struct Arguments {
    /// Name of the gate, as in /etc/baton/node.toml.
    gate: GateName,
    #[command(flatten)]
    group: GroupOption,
}

pub async fn run(globals: &GlobalOptions, arguments: Arguments) -> CommandResult {
    let Arguments { gate, group } = arguments;
    let group = group.resolve(&globals.client()).await?;
    let view = globals.client().measure_gate(&group, &gate).await?;
    show(globals.output, &view, format_gate);
    Ok(match view.state {
        GateState::Passed => Exit::Done,
        GateState::Failed => Exit::RolledBack,
        GateState::Inconclusive | GateState::Measuring => Exit::Paused,
    })
}

//! `baton group`: creates, shows, changes and removes groups.
//!
//! `create`, `set` and `apply` differ only in how they get the new document. `change` has their common course: `consent`, the preparation
//! of `servers`, the `order`, and the `turns` of the servers.

mod apply;
mod builder;
mod change;
mod consent;
mod convert;
mod create;
mod options;
mod order;
mod remove;
mod servers;
mod set;
mod show;
mod suspend;
mod turns;

use baton_api::exit::{CommandResult, Exit};
use baton_base::id::GroupName;
use baton_rollout::cluster::suspension::SuspensionKind;

use crate::options::shared::Shared;
use crate::terminal::output;
use crate::views::groups::groups_table;

/// Subcommands of `baton group`.
#[derive(Debug, clap::Subcommand)]
pub enum Command {
    Create(Box<create::Arguments>),
    Set(Box<set::SetArguments>),
    Apply(apply::Arguments),
    /// List the groups.
    List,
    /// Print a group as the file that baton group apply takes. Comments have its state, and where this server keeps its users' data.
    Show {
        /// Group to show [default: the only group of the mesh].
        group: Option<GroupName>,
    },
    /// Show users a page with 503, and stop the workers and jobs of a group, as for moving its database.
    ///
    /// The command waits until all servers have followed, and ends with exit code 4 if a user or a worker may still get through. baton deploy and baton run go on working.
    ///
    /// Example:  baton group maintenance web --reason "the database moves"
    Maintenance(suspend::Arguments),
    /// Let a group take no new release from now on. Rollbacks and restarts go on working.
    ///
    /// Example:  baton group freeze web --reason "sale until Monday"
    Freeze(suspend::Arguments),
    Convert(convert::Arguments),
    Remove(remove::Arguments),
}

pub async fn run(shared: &Shared, command: Command) -> CommandResult {
    match command {
        Command::Create(arguments) => create::run(shared, *arguments).await,
        Command::Set(arguments) => set::run(shared, *arguments).await,
        Command::Apply(arguments) => apply::run(shared, arguments).await,
        Command::Show { group } => show::run(shared, group).await,
        Command::Remove(arguments) => remove::run(shared, arguments).await,
        Command::Maintenance(arguments) => {
            suspend::run(shared, SuspensionKind::Maintenance, arguments).await
        }
        Command::Freeze(arguments) => suspend::run(shared, SuspensionKind::Freeze, arguments).await,
        Command::Convert(arguments) => convert::run(shared, arguments).await,
        Command::List => {
            output::show(shared.output, &shared.client().groups().await?, |groups| {
                groups_table(groups)
            });
            Ok(Exit::Done)
        }
    }
}

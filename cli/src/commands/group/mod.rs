//! `baton group`: creates, shows, changes and removes groups.
//!
//! `create`, `set` and `apply` differ only in how they get the new document. `change` has their common course: `consent`, the preparation
//! of `servers`, the `order`, and the `turns` of the servers.

mod apply;
mod builder;
mod change;
mod consent;
mod create;
mod options;
mod order;
mod remove;
mod servers;
mod set;
mod show;
mod turns;

use baton_api::exit::{Exit, Outcome};
use baton_protocol::id::GroupName;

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
    Remove(remove::Arguments),
}

pub async fn run(shared: &Shared, command: Command) -> Outcome {
    match command {
        Command::Create(arguments) => create::run(shared, *arguments).await,
        Command::Set(arguments) => set::run(shared, *arguments).await,
        Command::Apply(arguments) => apply::run(shared, arguments).await,
        Command::Show { group } => show::run(shared, group).await,
        Command::Remove(arguments) => remove::run(shared, arguments).await,
        Command::List => {
            output::show(shared.output, &shared.client().groups().await?, |groups| {
                groups_table(groups)
            });
            Ok(Exit::Done)
        }
    }
}

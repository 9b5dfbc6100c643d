//! `baton group`: creates, shows, changes and removes groups.
//!
//! A group's document holds its settings, as `baton group show` prints them. `create`, `set` and
//! `apply` differ only in how they build the new document. They then share the same steps: ask for
//! consent, provision the servers, submit the document, and restart the servers that need it, one
//! at a time.

mod apply;
mod builder;
mod change;
mod consent;
mod convert;
mod create;
mod file_terms;
mod options;
mod policy_options;
mod provisioning;
mod remove;
mod restarts;
mod set;
pub mod show;
mod submit;
mod suspend;

use baton_api::exit::{CommandResult, Exit};
use baton_base::id::GroupName;
use baton_rollout::settings::state::SuspensionKind;

use crate::options::global::GlobalOptions;
use crate::terminal::output;
use crate::views::groups::groups_table;

/// Subcommands of `baton group`.
#[derive(Debug, clap::Subcommand)]
pub enum GroupSubcommand {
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

pub async fn run(globals: &GlobalOptions, command: GroupSubcommand) -> CommandResult {
    match command {
        GroupSubcommand::Create(arguments) => create::run(globals, *arguments).await,
        GroupSubcommand::Set(arguments) => set::run(globals, *arguments).await,
        GroupSubcommand::Apply(arguments) => apply::run(globals, arguments).await,
        GroupSubcommand::Show { group } => show::run(globals, group).await,
        GroupSubcommand::Remove(arguments) => remove::run(globals, arguments).await,
        GroupSubcommand::Maintenance(arguments) => {
            suspend::run(globals, SuspensionKind::Maintenance, arguments).await
        }
        GroupSubcommand::Freeze(arguments) => {
            suspend::run(globals, SuspensionKind::Freeze, arguments).await
        }
        GroupSubcommand::Convert(arguments) => convert::run(globals, arguments).await,
        GroupSubcommand::List => {
            output::show(globals.output, &globals.client().groups().await?, |groups| {
                groups_table(groups)
            });
            Ok(Exit::Done)
        }
    }
}

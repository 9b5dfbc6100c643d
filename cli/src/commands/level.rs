//! `baton level`: shows or raises the level of the mesh, which is the version of the formats and
//! rules that all its servers use.

use baton_api::context::user_name;
use baton_api::exit::{CommandError, CommandResult, Exit};
use baton_api::fix::Fix;
use baton_api::request::AdminRequest;
use baton_api::shell::suggest;
use baton_api::view::LevelView;
use baton_base::level::Level;

use crate::options::global::GlobalOptions;
use crate::terminal::output::{print_line, show};

/// Show or raise the level of the mesh: the formats and rules that all of its servers use.
///
/// After an upgrade of baton, the mesh keeps its level, so that you can go back to the old package. The level rises by itself
/// seven days after the last server was upgraded. New features may need the new level. To end that time now:
///
///   baton level raise
#[derive(Debug, clap::Args)]
pub struct Arguments {
    #[command(subcommand)]
    pub command: Option<LevelSubcommand>,
}

#[derive(Debug, clap::Subcommand)]
pub enum LevelSubcommand {
    /// Show the level, and when it will rise. `baton level` alone does the same.
    Show,
    /// Raise the level to that of this server's daemon. This cannot be undone: older daemons are refused from then on.
    Raise,
    /// Print the highest level that this program understands. `baton upgrade` asks the program in a package for it.
    #[command(hide = true)]
    Highest,
}

pub async fn run(globals: &GlobalOptions, arguments: Arguments) -> CommandResult {
    match arguments.command {
        None | Some(LevelSubcommand::Show) => {}
        Some(LevelSubcommand::Raise) => {
            current_level(globals).await?;
            globals.client().raise_level(&AdminRequest { person: user_name() }).await?;
        }
        Some(LevelSubcommand::Highest) => {
            print_line(&Level::HIGHEST.to_string());
            return Ok(Exit::Done);
        }
    }
    show(globals.output, &current_level(globals).await?, format_level);
    Ok(Exit::Done)
}

async fn current_level(globals: &GlobalOptions) -> Result<LevelView, CommandError> {
    let level = globals.client().status().await?.level;
    level.ok_or_else(|| {
        CommandError::refused(format!(
            "the daemon of {} is older than this command: {}",
            globals.server_name(),
            suggest(Fix::upgrade())
        ))
    })
}

fn format_level(level: &LevelView) -> String {
    let describe_highest =
        || format!("the mesh is at level {}, the highest that this baton has", level.mesh);
    let lines = std::iter::once(level.describe_next_raise().unwrap_or_else(describe_highest))
        .chain(level.problems());
    lines.collect::<Vec<_>>().join("\n")
}

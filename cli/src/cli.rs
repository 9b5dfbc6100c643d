//! Command line: defines the commands, and runs them.

use std::path::PathBuf;
use std::process::ExitCode;
use std::time::Duration;

use baton_node::exit::{Exit, Failed, Outcome};
use clap::{CommandFactory as _, Parser, Subcommand};

use crate::commands::{
    self, adopt, credential, deploy, doctor, drain, events, export, follow, gate, get, group,
    guard, import, init, join, lb, level, migrate, node, notify, recover, restart, rollout, run,
    scrub, sign, status, task, token, top, upgrade, web,
};
use crate::context::Shared;
use crate::demo;
use crate::output::printable;

/// Deploys to your own servers, with no moment of downtime and no cluster manager.
///
/// Servers form a mesh. A release that is seeded on one of them spreads to all. Then a quorum lets them activate it
/// in stages, so that never more than a set number of them is down at once.
///
/// See it work on this machine alone:  baton demo
#[derive(Debug, Parser)]
#[command(name = "baton", version, max_term_width = 100)]
pub struct Cli {
    #[command(flatten)]
    pub shared: Shared,
    #[command(subcommand)]
    command: Command,
}

/// Time in which the daemon's background tasks must end.
const SHUTDOWN_WITHIN: Duration = Duration::from_secs(1);

#[derive(Debug, Subcommand)]
enum Command {
    Init(init::Arguments),
    Recover(recover::Arguments),
    Token(token::Arguments),
    Join(join::Arguments),
    Node(Box<node::Arguments>),
    /// Show or set the rollout policy of groups.
    #[command(subcommand)]
    Group(group::Command),
    /// Configure the load balancer in front of a group.
    #[command(subcommand)]
    Lb(lb::Command),
    /// Create a release from a directory or an image, or read it from its file, and spread it without activating it.
    Seed(deploy::SeedArguments),
    Sign(sign::Arguments),
    /// Make, list or revoke keys that sign releases and orders.
    #[command(subcommand)]
    Credential(credential::Command),
    /// Show what a deployment would do, without changing anything.
    Plan(deploy::PlanArguments),
    Deploy(deploy::Arguments),
    Follow(follow::Arguments),
    Unfollow(follow::UnfollowArguments),
    /// Show or control a rollout.
    #[command(subcommand)]
    Rollout(rollout::Command),
    /// Settle a task of a release, such as a migration, that has failed or was interrupted.
    #[command(subcommand)]
    Task(task::Command),
    Gate(gate::Arguments),
    Restart(restart::Arguments),
    Run(run::Arguments),
    Guard(guard::Arguments),
    Drain(drain::DrainArguments),
    Return(drain::ReturnArguments),
    Adopt(adopt::Arguments),
    Unadopt(adopt::UnadoptArguments),
    Upgrade(upgrade::Arguments),
    Level(level::Arguments),
    Export(export::Arguments),
    Import(import::Arguments),
    Migrate(migrate::Arguments),
    /// Show whether all is well, what runs where, what is happening, and what to do.
    Status,
    Top(top::Arguments),
    Web(web::Arguments),
    Events(events::Arguments),
    Notify(notify::Arguments),
    /// Find common mistakes, each with the command that corrects it.
    ///
    /// Checks ports, clocks, disks, services, the load balancer and the quorum. Ends with exit code 0 if all is well,
    /// and 4 if a person should act.
    Doctor,
    /// List the members, or replace, remove or quarantine one.
    Nodes(commands::nodes::Arguments),
    /// List the releases that the mesh knows.
    Releases,
    Get(get::Arguments),
    Scrub(scrub::Arguments),
    /// List the open permits: which services may be down now.
    Permits,
    /// Show the last lines that a service on this node has written.
    Logs(commands::show::LogArguments),
    /// Show the audit log: who did what.
    Audit,
    /// Try baton on this machine alone, with twenty nodes and a load balancer.
    Demo(demo::Args),
    /// Print completions for a shell.
    Completions {
        /// Name of the shell.
        shell: clap_complete::Shell,
    },
    /// Print the manual page.
    Man {
        /// Write a page for each command into this directory instead.
        #[arg(long)]
        directory: Option<PathBuf>,
    },
    #[command(hide = true, name = "demo-service")]
    DemoService(demo::service::Args),
    #[command(hide = true, name = "demo-reaper")]
    DemoReaper(demo::reaper::Args),
}

impl Command {
    /// Returns whether the command needs the node of this machine.
    fn needs_node(&self) -> bool {
        let is_free = matches!(
            self,
            Self::Deploy(_)
                | Self::Sign(_)
                | Self::Completions { .. }
                | Self::Man { .. }
                | Self::Demo(_)
                | Self::DemoService(_)
                | Self::DemoReaper(_)
        );
        !is_free
    }
}

/// Parses the command line, and runs the command.
pub fn run() -> ExitCode {
    let cli = Cli::parse();
    let runtime = match tokio::runtime::Builder::new_multi_thread().enable_all().build() {
        Ok(runtime) => runtime,
        Err(error) => return ended(Err(Failed::error(error))),
    };
    let is_daemon = matches!(cli.command, Command::Node(_));
    // Run on a worker: between this thread and a worker, each message would cost a context switch.
    let done = runtime.block_on(runtime.spawn(act_or_demonstrate(cli)));
    let code = done.unwrap_or_else(|panic| ended(Err(Failed::error(panic))));
    // Tasks that still block must not keep the program from ending. The daemon also kills the commands that it runs.
    runtime.shutdown_timeout(if is_daemon { SHUTDOWN_WITHIN } else { Duration::ZERO });
    code
}

/// Runs a command. The demo has exit codes of its own, as it checks whether baton keeps its promises. `guard` and `run` end
/// with the exit code of their command.
async fn act_or_demonstrate(cli: Cli) -> ExitCode {
    if !cli.shared.remote.is_empty() && cli.command.needs_node() {
        let text = "from outside the mesh, a key can only deploy: --remote and BATON_REMOTE work with baton deploy alone. Run this \
                    command on a server";
        return ended(Err(Failed::refused(text)));
    }
    match cli.command {
        Command::Demo(arguments) => demo::run(arguments, cli.shared.output).await,
        Command::DemoService(arguments) => demo::service::run(arguments).await,
        Command::DemoReaper(arguments) => demo::reaper::run(&arguments),
        Command::Guard(arguments) => {
            guard::run(&cli.shared, arguments).await.unwrap_or_else(|failed| ended(Err(failed)))
        }
        Command::Run(arguments) => {
            run::run(&cli.shared, arguments).await.unwrap_or_else(|failed| ended(Err(failed)))
        }
        command => ended(act(cli.shared, command).await),
    }
}

fn ended(outcome: Outcome) -> ExitCode {
    match outcome {
        Ok(exit) => exit.into(),
        Err(failed) => {
            use std::io::Write as _;
            let _ = writeln!(std::io::stderr(), "baton: {}", printable(&failed.message));
            failed.exit.into()
        }
    }
}

async fn act(shared: Shared, command: Command) -> Outcome {
    match command {
        Command::Init(arguments) => init::run(&shared, arguments).await,
        Command::Recover(arguments) => recover::run(&shared, &arguments).await,
        Command::Token(arguments) => token::run(&shared, arguments).await,
        Command::Join(arguments) => join::run(&shared, arguments).await,
        Command::Node(arguments) => node::run(&shared, *arguments).await,
        Command::Group(command) => group::run(&shared, command).await,
        Command::Lb(command) => lb::run(&shared, command).await,
        Command::Seed(arguments) => deploy::seed(&shared, arguments).await,
        Command::Sign(arguments) => sign::run(&shared, arguments).await,
        Command::Credential(command) => credential::run(&shared, command).await,
        Command::Plan(arguments) => deploy::plan(&shared, arguments).await,
        Command::Deploy(arguments) => deploy::run(&shared, arguments).await,
        Command::Follow(arguments) => follow::run(&shared, arguments).await,
        Command::Unfollow(arguments) => follow::unfollow(&shared, &arguments),
        Command::Rollout(command) => rollout::run(&shared, command).await,
        Command::Task(command) => task::run(&shared, command).await,
        Command::Gate(arguments) => gate::run(&shared, arguments).await,
        Command::Restart(arguments) => restart::run(&shared, arguments).await,
        Command::Drain(arguments) => drain::run(&shared, arguments).await,
        Command::Return(arguments) => drain::bring_back(&shared, arguments).await,
        Command::Adopt(arguments) => adopt::run(&shared, arguments).await,
        Command::Unadopt(arguments) => adopt::unadopt(&shared, arguments).await,
        Command::Upgrade(arguments) => upgrade::run(&shared, arguments).await,
        Command::Level(arguments) => level::run(&shared, arguments).await,
        Command::Export(arguments) => export::run(&shared, arguments).await,
        Command::Import(arguments) => import::run(&shared, arguments).await,
        Command::Migrate(arguments) => migrate::run(&shared, arguments).await,
        Command::Status => status::run(&shared).await,
        Command::Top(_) => top::run(&shared).await,
        Command::Web(_) => web::run(&shared).await,
        Command::Events(arguments) => events::run(&shared, arguments).await,
        Command::Notify(_) => notify::run(&shared).await,
        Command::Doctor => doctor::run(&shared).await,
        Command::Nodes(arguments) => commands::nodes::run(&shared, arguments).await,
        Command::Releases => commands::show::releases(&shared).await,
        Command::Get(arguments) => get::run(&shared, arguments).await,
        Command::Scrub(arguments) => scrub::run(&shared, arguments).await,
        Command::Permits => commands::show::permits(&shared).await,
        Command::Logs(arguments) => commands::show::logs(&shared, arguments).await,
        Command::Audit => commands::show::audit(&shared).await,
        Command::Demo(_)
        | Command::DemoService(_)
        | Command::DemoReaper(_)
        | Command::Guard(_)
        | Command::Run(_) => Ok(Exit::Done),
        Command::Completions { shell } => {
            clap_complete::generate(shell, &mut Cli::command(), "baton", &mut std::io::stdout());
            Ok(Exit::Done)
        }
        Command::Man { directory } => {
            let written = match directory {
                Some(directory) => clap_mangen::generate_to(Cli::command(), directory),
                None => clap_mangen::Man::new(Cli::command()).render(&mut std::io::stdout()),
            };
            written.map_err(Failed::error)?;
            Ok(Exit::Done)
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_command_line_is_sound() {
        Cli::command().debug_assert();
    }
}

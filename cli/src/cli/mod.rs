//! Defines the commands, and dispatches each one: locally, or from a laptop to a server over ssh.

mod help;
mod location;
mod summary;

use std::path::PathBuf;
use std::process::ExitCode;
use std::time::Duration;

use baton_api::exit::{CommandError, Exit, shell_exit_code};
use clap::{CommandFactory as _, FromArgMatches as _, Parser, Subcommand};

use crate::commands::{
    adopt, api_stdio, audit, config, connect, daemon, deploy, doctor, drain, env, events, export,
    follow, gate, group, guard, import, init, install, job, join, key, lb, leave, level, logs,
    migrate, new, notify, permit, recover, release, restart, rollout, run, server, status, task,
    token, top, upgrade, web,
};
use crate::demo;
use crate::laptop::Laptop;
use crate::laptop::relay::{self, RelayInput, RelayedCommand};
use crate::options::global::GlobalOptions;
use crate::options::root_calls::RootCalls;
use crate::ssh::log_out;
use crate::terminal::output::eprint_line;
use crate::terminal::signals::before_interruption;
use location::{Access, CommandLocation};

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
    pub shared: GlobalOptions,
    #[command(subcommand)]
    command: Command,
}

/// Time that the daemon's background tasks get to finish.
const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(1);

#[derive(Debug, Subcommand)]
enum Command {
    Deploy(deploy::Arguments),
    Rollback(rollout::rollback::Arguments),
    /// Show what a deployment would do, without changing anything.
    ///
    /// Takes everything that `baton deploy` takes. Ends with exit code 2 if the deployment would be refused.
    /// A laptop uploads the files for it, and the deployment need not send them again.
    ///
    /// Example:  baton plan ./build -g web
    Plan(deploy::Arguments),
    /// Show whether all is well, what runs where, what is happening, and what to do.
    Status {
        /// End with exit code 4 if there is a problem. One that has just begun gets some seconds to pass.
        #[arg(long)]
        check: bool,
    },
    Logs(logs::Arguments),
    Restart(restart::Arguments),
    /// Set, import or list the variables and secrets of a group.
    #[command(subcommand)]
    Env(env::EnvSubcommand),
    Run(run::Arguments),
    Guard(guard::Arguments),
    Drain(drain::DrainArguments),
    Return(drain::ReturnArguments),
    /// Find common mistakes, each with the command that corrects it.
    ///
    /// Runs all checks of `baton status` again. On a laptop, it also requests each site by its public name. Ends with exit code 0 if all
    /// is well, and 4 if you need to act.
    Doctor,
    Top(top::Arguments),

    /// Show or control a rollout.
    #[command(subcommand)]
    Rollout(rollout::RolloutSubcommand),
    /// List, make, fetch or repair releases.
    #[command(subcommand)]
    Release(release::ReleaseSubcommand),
    /// Create, show, set or remove groups.
    #[command(subcommand)]
    Group(group::GroupSubcommand),
    // `baton upgrade` of the previous release calls it by this name.
    #[command(alias = "nodes")]
    Server(server::Arguments),
    /// Make, list or remove keys with which CI systems and servers deploy.
    #[command(subcommand)]
    Key(key::KeySubcommand),
    Token(token::Arguments),
    Follow(follow::Arguments),
    /// Rerun a failed or interrupted task, such as a migration, or mark it as done.
    #[command(subcommand)]
    Task(task::TaskSubcommand),
    /// Show scheduled jobs, and what became of their runs.
    #[command(subcommand)]
    Job(job::JobSubcommand),
    Gate(gate::Arguments),
    Permit(permit::Arguments),
    /// Configure the load balancer in front of a group.
    #[command(subcommand)]
    Lb(lb::LbSubcommand),

    Web(web::Arguments),
    Events(events::Arguments),
    Notify(notify::Arguments),
    /// Show the audit log: who did what.
    Audit,

    Init(init::Arguments),
    Install(install::Arguments),
    Connect(connect::Arguments),
    Join(join::Arguments),
    Leave(leave::Arguments),
    New(new::Arguments),
    Adopt(adopt::Arguments),
    Unadopt(adopt::UnadoptArguments),
    /// Explain node.toml and baton.toml, or change the node.toml of a server.
    #[command(subcommand)]
    Config(config::ConfigSubcommand),
    Daemon(Box<daemon::Arguments>),
    /// Try baton on this machine alone, with twenty nodes and a load balancer.
    Demo(demo::Arguments),

    Upgrade(upgrade::Arguments),
    Level(level::Arguments),
    Export(export::Arguments),
    Import(import::Arguments),
    Recover(recover::Arguments),
    Migrate(migrate::Arguments),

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

    #[command(hide = true)]
    ApiStdio,
    #[command(hide = true)]
    PlanProvisioning,
    #[command(hide = true)]
    BuildJob {
        id: u64,
    },
    #[command(hide = true)]
    Package(install::PackageArguments),

    #[command(hide = true, name = "demo-service")]
    DemoService(demo::service::Arguments),
    #[command(hide = true, name = "demo-reaper")]
    DemoReaper(demo::reaper::Arguments),
}

const ROOT_CALLS: &[RootCalls] = &[
    crate::provision::root::ROOT_CALLS,
    deploy::ROOT_CALLS,
    doctor::ROOT_CALLS,
    env::ROOT_CALLS,
    group::show::ROOT_CALLS,
    key::ROOT_CALLS,
    logs::ROOT_CALLS,
    release::seed::ROOT_CALLS,
    status::ROOT_CALLS,
];

/// Parses the command line, and runs the command.
pub fn run() -> ExitCode {
    if let Some(help_result) = help::show_all(Cli::command) {
        return help_result.map_or_else(report_failure, Into::into);
    }
    if let Err(failed) = relay::reject_outdated_laptop() {
        return report_failure(failed);
    }
    let mut parser = help::with_short_help(Cli::command());
    if std::env::args_os().any(|arg| arg == "-h") {
        parser = summary::with_summaries(parser);
    }
    let matches = parser.get_matches();
    let cli = Cli::from_arg_matches(&matches).unwrap_or_else(|error| error.exit());
    let runtime = match tokio::runtime::Builder::new_multi_thread().enable_all().build() {
        Ok(runtime) => runtime,
        Err(error) => return report_failure(CommandError::error(error)),
    };
    let is_daemon = matches!(cli.command, Command::Daemon(_));
    // Run on a worker: between this thread and a worker, each message would cost a context switch.
    let task_result = runtime.block_on(runtime.spawn(dispatch(cli)));
    let code = task_result
        .unwrap_or_else(|panic| Err(CommandError::error(panic)))
        .unwrap_or_else(report_failure);
    log_out();
    // Blocked tasks must not keep the process from exiting. In the daemon, the shutdown also kills
    // the commands that it runs.
    runtime.shutdown_timeout(if is_daemon { SHUTDOWN_TIMEOUT } else { Duration::ZERO });
    code
}

fn report_failure(failed: CommandError) -> ExitCode {
    // A message may quote a report of the daemon, such as the blocker in a plan.
    eprint_line(&format!(
        "baton: {}",
        baton_api::shell::adapt(&baton_api::with_current_names(&failed.message), &[])
    ));
    failed.exit.into()
}

/// Runs the command on this machine, or relays it to a server.
async fn dispatch(Cli { mut shared, command }: Cli) -> Result<ExitCode, CommandError> {
    // The gateway notices a lost connection itself, and finishes its calls.
    if !matches!(command, Command::ApiStdio | Command::BuildJob { .. }) {
        tokio::spawn(relay::exit_on_disconnect());
    }
    if let Command::Env(command) = &command {
        command.check_arguments()?;
    }
    let location = command.location();
    if !matches!(location, CommandLocation::Here(Access::Nothing | Access::LocalNode)) {
        shared.laptop = shared.find_laptop()?;
    }
    if command.uses_key(&shared) {
        (shared.remote_client, shared.laptop) =
            (Some(baton_deploy::remote::client(&shared.remote)?), None);
    }
    if !baton_host::kernel::CAN_SERVE {
        command.check_without_daemon(&shared)?;
    }
    if let Some(laptop) = &shared.laptop {
        baton_api::shell::set_context(laptop.shell_context(shared.mesh.as_ref()));
        match location {
            CommandLocation::OnServer(stdin) => {
                return run_on_server(laptop, &command, stdin).await;
            }
            // These must stop at a defined point, and handle the signals themselves.
            _ if matches!(command, Command::Guard(_) | Command::Upgrade(_)) => {}
            CommandLocation::Here(access) => {
                before_interruption(log_out)?;
                if access == Access::Api {
                    shared = shared.connect()?;
                }
            }
        }
    }
    // Reject `--remote` for a command that needs a daemon, and can use neither ssh nor the key.
    if !shared.remote.is_empty()
        && shared.laptop.is_none()
        && shared.remote_client.is_none()
        && command.needs_node()
    {
        return Err(CommandError::refused(
            "from outside the mesh, a key can only deploy, and finish that work: --remote and BATON_REMOTE are for deploy, plan, rollback, logs, \
             and rollout show, list, promote and abort. \
             Run this command on a server, or over ssh: baton connect USER@SERVER",
        ));
    }
    shared.until_lost(run_here(&shared, command)).await
}

async fn run_on_server(
    laptop: &Laptop,
    command: &Command,
    stdin: RelayInput,
) -> Result<ExitCode, CommandError> {
    let relay = RelayedCommand::from_command_line()?.with_input(stdin);
    let server = match command {
        Command::Recover(_) => laptop.connect(crate::ssh::Purpose::Scripts)?,
        _ => laptop.connect_explicit()?,
    };
    let status = relay.status(&server).await?;
    match command {
        _ if !status.success() => {}
        Command::Leave(_) => laptop.update_project(|project| project.forget(&server.host))?,
        // Only this server can admit new members now, so commands must try it first.
        Command::Recover(_) => {
            laptop.update_project(|project| project.insert_entry(0, server.login.clone()))?
        }
        _ => {}
    }
    Ok(shell_exit_code(status))
}

async fn run_here(globals: &GlobalOptions, command: Command) -> Result<ExitCode, CommandError> {
    let outcome = match command {
        // The demo has its own exit codes, because it checks whether baton's guarantees hold.
        Command::Demo(arguments) => return Ok(demo::run(arguments, globals.output).await),
        Command::DemoService(arguments) => return Ok(demo::service::run(arguments).await),
        Command::DemoReaper(arguments) => return Ok(demo::reaper::run(&arguments)),
        // These two exit with the code of the user's command.
        Command::Guard(arguments) => return guard::run(globals, arguments).await,
        Command::Run(arguments) => return run::run(globals, arguments).await,
        Command::Deploy(arguments) => deploy::run(globals, arguments).await,
        Command::Rollback(arguments) => rollout::rollback::run(globals, arguments).await,
        Command::Plan(arguments) => deploy::run_plan(globals, arguments).await,
        Command::Logs(arguments) => logs::run(globals, arguments).await,
        Command::Env(command) => env::run(globals, command).await,
        Command::Restart(arguments) => restart::run(globals, arguments).await,
        Command::Rollout(arguments) => rollout::run(globals, arguments).await,
        Command::Release(arguments) => release::run(globals, arguments).await,
        Command::Group(arguments) => group::run(globals, arguments).await,
        Command::Server(arguments) => server::run(globals, arguments).await,
        Command::Key(arguments) => key::run(globals, arguments).await,
        Command::Token(arguments) => token::run(globals, arguments).await,
        Command::Follow(arguments) => follow::run(globals, arguments).await,
        Command::Task(arguments) => task::run(globals, arguments).await,
        Command::Job(arguments) => job::run(globals, arguments).await,
        Command::Gate(arguments) => gate::run(globals, arguments).await,
        Command::Permit(arguments) => permit::run(globals, arguments).await,
        Command::Lb(arguments) => lb::run(globals, arguments).await,
        Command::Events(arguments) => events::run(globals, arguments).await,
        Command::Init(arguments) => init::run(globals, arguments).await,
        Command::Join(arguments) => join::run(globals, arguments).await,
        Command::Leave(arguments) => leave::run(globals, arguments).await,
        Command::Adopt(arguments) => adopt::run(globals, arguments).await,
        Command::Unadopt(arguments) => adopt::unadopt(globals, arguments).await,
        Command::Upgrade(arguments) => upgrade::run(globals, arguments).await,
        Command::Level(arguments) => level::run(globals, arguments).await,
        Command::Export(arguments) => export::run(globals, arguments).await,
        Command::Import(arguments) => import::run(globals, arguments).await,
        Command::Migrate(arguments) => migrate::run(globals, arguments).await,
        Command::Drain(arguments) => drain::run(globals, arguments).await,
        Command::Return(arguments) => drain::run_return(globals, arguments).await,
        Command::Recover(arguments) => recover::run(globals, &arguments).await,
        Command::Daemon(arguments) => daemon::run(globals, *arguments).await,
        Command::Config(command) => config::run(globals, command).await,
        Command::New(arguments) => new::run(globals, arguments).await,
        Command::Install(_) => install::run(globals, Cli::command()).await,
        Command::Package(arguments) => install::package(&arguments, &Cli::command()),
        Command::Connect(arguments) => connect::run(globals, arguments),
        Command::ApiStdio => api_stdio::run(globals, ROOT_CALLS).await,
        Command::PlanProvisioning => api_stdio::plan_provisioning(),
        Command::BuildJob { id } => {
            baton_deploy::job::work(globals.client_context(), id).await.map(|()| Exit::Done)
        }
        Command::Status { check } => status::run(globals, check).await,
        Command::Doctor => doctor::run(globals).await,
        Command::Audit => audit::run(globals).await,
        Command::Top(_) => top::run(globals).await,
        Command::Web(_) => web::run(globals).await,
        Command::Notify(_) => notify::run(globals).await,
        Command::Completions { shell } => {
            clap_complete::generate(shell, &mut Cli::command(), "baton", &mut std::io::stdout());
            Ok(Exit::Done)
        }
        Command::Man { directory } => {
            let write_result = match directory {
                Some(directory) => clap_mangen::generate_to(Cli::command(), directory),
                None => clap_mangen::Man::new(Cli::command()).render(&mut std::io::stdout()),
            };
            write_result.map(|()| Exit::Done).map_err(CommandError::error)
        }
    };
    outcome.map(Into::into)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn clap_definition_is_valid() {
        help::with_short_help(Cli::command()).debug_assert();
    }

    #[test]
    fn each_visible_command_is_listed_under_one_heading() {
        let command = Cli::command();
        let shown = command.get_subcommands().filter(|it| !it.is_hide_set());
        let mut shown: Vec<_> = shown.map(clap::Command::get_name).collect();
        let mut listed: Vec<_> =
            help::HEADINGS.iter().flat_map(|(_, names)| names.split(' ')).collect();
        shown.sort_unstable();
        listed.sort_unstable();
        assert_eq!(shown, listed);
    }
}

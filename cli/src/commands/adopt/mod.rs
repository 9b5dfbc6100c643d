//! `baton adopt` and `baton unadopt`: bring an already running service under baton's control, and
//! hand it back.

mod remote_servers;

use std::path::PathBuf;

use baton_api::exit::{CommandResult, Exit};
use baton_base::id::GroupName;
use baton_files::engine::ContainerEngine;
use baton_files::paths::DEFAULT_CONFIG;
use baton_provision::adoption::{self, AdoptOptions, unadopt};

use crate::laptop::relay::RelayedCommand;
use crate::options::global::GlobalOptions;
use crate::options::group::GroupOption;
use crate::ssh::parse_destination;
use remote_servers::RemoteServers;

/// Adopt a service that runs under systemd or in a container, without a restart.
///
/// The files of the service become the first release of the group. The unit keeps its user, limits, environment and
/// log, and from now on `baton deploy` replaces the files. The other servers of the group need the same command:
/// --with runs it there over ssh. On a laptop, --with names all servers, and is by default all but the witnesses.
/// --balancer lets nginx or HAProxy drain the servers before each restart.
///
/// The image of a container becomes the first release. Later containers get its name, volumes, ports and variables.
///
/// Examples:
///
///   baton adopt shop.service -g web --with web2 --balancer lb1
///
///   baton adopt --container shop -g web --with web2 --balancer lb1
#[derive(Debug, clap::Args)]
pub struct Arguments {
    /// Unit of the service, and then the units of workers that use the same files.
    #[arg(value_name = "UNIT", required_unless_present = "container")]
    units: Vec<String>,
    /// Further units that get requests. They restart together with the service, while the server is drained.
    #[arg(long, value_name = "UNIT", value_delimiter = ',', conflicts_with = "container")]
    together: Vec<String>,
    /// Container to adopt instead of a unit.
    #[arg(long, value_name = "NAME", conflicts_with_all = ["units", "directory", "persist"])]
    container: Option<String>,
    /// Engine that runs the container, if both have one of this name: docker or podman.
    #[arg(long, requires = "container")]
    engine: Option<ContainerEngine>,
    /// Group of the servers that run this service.
    #[arg(short, long)]
    group: GroupName,
    /// Directory with the files of the service [default: the unit's WorkingDirectory].
    #[arg(long)]
    directory: Option<String>,
    /// Files and directories that belong to the server and not to a release, such as uploads.
    #[arg(long, value_name = "PATH", value_delimiter = ',')]
    persist: Vec<String>,
    /// Port of the service [default: the port at which it listens].
    #[arg(long)]
    port: Option<u16>,
    /// HTTP path that answers with status 200 while the service is ready [default: /ready, /health, /healthz or /].
    #[arg(long, value_name = "PATH")]
    ready: Option<String>,
    /// Name of the site, if the service refuses a health check of 127.0.0.1, or a web server has several sites.
    #[arg(long, value_name = "NAME", conflicts_with = "container")]
    host: Option<String>,
    /// If the files differ from the group's release, replace them by a restart under a permit.
    #[arg(long)]
    replace: bool,
    /// Server on which to adopt the same service over ssh; separate several by commas.
    #[arg(long, value_name = "HOST", value_delimiter = ',', value_parser = parse_destination)]
    with: Vec<String>,
    /// Server with the nginx or HAProxy in front of the group, to be configured over ssh.
    #[arg(long, value_name = "HOST", value_parser = parse_destination)]
    balancer: Option<String>,
    /// Print what would be written, and change nothing.
    #[arg(long)]
    dry_run: bool,
    /// Config file of this server.
    #[arg(long, default_value = DEFAULT_CONFIG)]
    config: PathBuf,
}

/// Give an adopted service back to its unit, or make the directory of a site a plain one.
///
/// The files of the current release go to the directory of the service. After one restart under a permit, the service
/// runs without baton. A container needs no restart: it runs on in the unit that baton has written. Neither does a
/// release with files only: its directory keeps the release and the paths of `persist`.
///
/// Example:  baton unadopt -g web
#[derive(Debug, clap::Args)]
pub struct UnadoptArguments {
    #[command(flatten)]
    group: GroupOption,
    /// Restart the service although this is the last server of the group. Make sure that the balancer sends requests
    /// to the servers that were given back before.
    #[arg(long)]
    last: bool,
    /// Config file of this server.
    #[arg(long, default_value = DEFAULT_CONFIG)]
    config: PathBuf,
}

/// Adopts the service, here and on the other servers.
pub async fn run(globals: &GlobalOptions, arguments: Arguments) -> CommandResult {
    let (first_server, other_servers) = match &globals.laptop {
        // With `--ssh`, the named server logs in to the other servers itself.
        Some(laptop) if laptop.is_explicit => {
            return RelayedCommand::from_command_line()?.run(&laptop.connect_explicit()?).await;
        }
        Some(laptop) => RemoteServers::connect_from_laptop(laptop, &arguments)
            .map(|(first, others)| (Some(first), others))?,
        None => (None, RemoteServers::connect(&arguments)?),
    };
    let Arguments {
        units,
        together,
        container,
        engine,
        group,
        directory,
        persist,
        port,
        ready,
        host,
        replace,
        dry_run,
        config,
        ..
    } = arguments;
    let request = AdoptOptions {
        units,
        together,
        container,
        engine,
        group,
        directory,
        persist,
        port,
        ready,
        host,
        replace,
        dry_run,
        config,
    };
    let exit = match first_server {
        Some(server) => {
            RelayedCommand::new(remote_servers::adopt_args(&request)).run(&server).await?
        }
        None => adoption::run(&globals.client_context(), &request).await?,
    };
    if exit == Exit::Done && !dry_run {
        other_servers.adopt(&request)?;
    }
    Ok(exit)
}

pub async fn unadopt(globals: &GlobalOptions, arguments: UnadoptArguments) -> CommandResult {
    let UnadoptArguments { group, last, config } = arguments;
    let group = group.resolve(&globals.client()).await?;
    unadopt::run(&globals.client_context(), &group, last, &config).await
}

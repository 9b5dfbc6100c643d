//! `baton lb`: prints, compares or applies the load balancer configuration for a group.

use std::path::PathBuf;

use baton_api::exit::{CommandResult, Exit};
use baton_balancer::haproxy_config::{
    self, BalancerApplyReport, DEFAULT_RELOAD_COMMAND, HaProxyRequest,
};
use baton_balancer::nginx;
use serde_json::json;

use crate::options::global::GlobalOptions;
use crate::options::group::GroupOption;
use crate::terminal::output::{print_done, print_line};

/// Supported load balancers.
#[derive(Debug, clap::Subcommand)]
pub enum LbSubcommand {
    /// Print a group's backend for HAProxy, or write it into HAProxy's configuration.
    ///
    /// Run it on the machine of the balancer:
    ///
    ///   baton lb haproxy -g web --apply /etc/haproxy/haproxy.cfg
    Haproxy(HaproxyArguments),
    /// Give a group's servers to nginx, or show how that would change its files.
    ///
    /// Run it on the machine of the balancer. From then on, the daemon there drains servers, gives
    /// canaries their share, and counts failed requests. A location of your site needs one line,
    /// which the command prints.
    ///
    ///   baton lb nginx -g web --apply
    Nginx(NginxArguments),
}

/// Arguments of `baton lb nginx`.
#[derive(Debug, clap::Args)]
pub struct NginxArguments {
    #[command(flatten)]
    group: GroupOption,
    /// Upstream to take over [default: the one that has the group's servers, or else a new one].
    #[arg(long)]
    upstream: Option<String>,
    /// Set no cookie while two releases serve. Each request may then reach either version.
    #[arg(long)]
    no_cookie: bool,
    /// Also add includes to your own sites: the log for the error guard, the cookie, and the page for maintenance.
    #[arg(long)]
    sites: bool,
    /// Write the files. nginx tests them before they are kept, and then loads them.
    #[arg(long)]
    apply: bool,
}

/// Arguments of `baton lb haproxy`.
#[derive(Debug, clap::Args)]
pub struct HaproxyArguments {
    #[command(flatten)]
    group: GroupOption,
    /// Name of the backend [default: the backend that has the group's servers, or else the name of the group].
    #[arg(long)]
    backend: Option<String>,
    /// Path, or method and path, for an HTTP check in a backend that baton writes [default: the check that the backend has.
    /// In a new one, HAProxy only tries to connect, and baton's agent says whether the service is ready].
    #[arg(long)]
    httpchk: Option<String>,
    /// Speak HTTP/2 without TLS to the servers, in a backend that baton writes [default: if the group's release has `grpc` under
    /// [ready], or the backend has `proto h2` already].
    #[arg(long)]
    http2: bool,
    /// Set no cookie while two releases serve. Each request may then reach either version.
    #[arg(long)]
    no_cookie: bool,
    /// Show how this configuration file would change, without changing it.
    #[arg(long, value_name = "FILE")]
    diff: Option<PathBuf>,
    /// Write the backend into this configuration file. HAProxy checks the file before it is replaced, and then
    /// loads it. If its checks then take a healthy server down, the old file is restored. From then on, this server is connected to HAProxy.
    #[arg(long, value_name = "FILE", conflicts_with = "diff")]
    apply: Option<PathBuf>,
    /// Command that makes HAProxy load its configuration.
    #[arg(long, env = "BATON_HAPROXY_RELOAD", default_value = DEFAULT_RELOAD_COMMAND)]
    reload: String,
}

pub async fn run(globals: &GlobalOptions, command: LbSubcommand) -> CommandResult {
    match command {
        LbSubcommand::Haproxy(arguments) => run_haproxy(globals, arguments).await,
        LbSubcommand::Nginx(arguments) => run_nginx(globals, arguments).await,
    }
}

async fn run_nginx(
    globals: &GlobalOptions,
    NginxArguments { group, upstream, no_cookie, sites, apply }: NginxArguments,
) -> CommandResult {
    let request = nginx::NginxRequest {
        group: group.resolve(&globals.client()).await?,
        upstream,
        no_cookie,
        edits_sites: sites,
    };
    match apply {
        true => print_result(globals, nginx::apply(&globals.client_context(), &request).await?),
        false => print_line(&nginx::diff(&globals.client_context(), &request).await?),
    }
    Ok(Exit::Done)
}

fn print_result(
    globals: &GlobalOptions,
    BalancerApplyReport { backend, changed, used, warnings, message: summary }: BalancerApplyReport,
) {
    let result =
        json!({"backend": backend, "changed": changed, "used": used, "warnings": warnings});
    print_done(globals.output, result, &summary);
}

async fn run_haproxy(globals: &GlobalOptions, arguments: HaproxyArguments) -> CommandResult {
    let HaproxyArguments { group, backend, httpchk, http2, no_cookie, diff, apply, reload } =
        arguments;
    let group = group.resolve(&globals.client()).await?;
    let reload = apply.is_some().then_some(reload);
    let (context, request) = (
        globals.client_context(),
        HaProxyRequest { group, backend, httpchk, http2, no_cookie, reload },
    );
    match (apply, diff) {
        (Some(file), _) => {
            print_result(globals, haproxy_config::apply(&context, &request, &file).await?)
        }
        (None, Some(file)) => print_line(&haproxy_config::diff(&context, &request, &file).await?),
        (None, None) => print_line(&haproxy_config::render_backend(&context, &request).await?),
    }
    Ok(Exit::Done)
}

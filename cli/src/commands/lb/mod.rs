//! `baton lb`: the configuration of the load balancer in front of a group, as the mesh knows it.

mod apply;
mod backend;
mod canary;
mod existing;
mod section;

use std::path::{Path, PathBuf};

use baton_node::api::view::BalancerView;
use baton_protocol::id::GroupName;

use crate::context::Shared;
use crate::exit::{Exit, Failed, Outcome};
use crate::output::{done, print_line};

/// Supported load balancers.
#[derive(Debug, clap::Subcommand)]
pub enum Command {
    /// Print a group's backend for HAProxy, or write it into HAProxy's configuration.
    ///
    /// Run it on the machine of the balancer:
    ///
    ///   baton lb haproxy -g web --apply /etc/haproxy/haproxy.cfg
    Haproxy(Arguments),
}

/// Arguments of `baton lb haproxy`.
#[derive(Debug, clap::Args)]
pub struct Arguments {
    /// Group whose servers the backend contains.
    #[arg(short, long)]
    group: GroupName,
    /// Name of the backend [default: the name of the group].
    #[arg(long)]
    backend: Option<String>,
    /// Path, or method and path, of HAProxy's health check [default: the release's `ready.http`; without it,
    /// HAProxy only tries to connect].
    #[arg(long)]
    httpchk: Option<String>,
    /// Set no cookie in a group with canaries. Each request may then reach either version.
    #[arg(long)]
    no_cookie: bool,
    /// Show how this configuration file would change, without changing it.
    #[arg(long, value_name = "FILE")]
    diff: Option<PathBuf>,
    /// Write the backend into this configuration file. HAProxy checks the file before it is replaced, and then
    /// loads it. The node on this machine reads HAProxy from then on.
    #[arg(long, value_name = "FILE", conflicts_with = "diff")]
    apply: Option<PathBuf>,
    /// Command that makes HAProxy load its configuration.
    #[arg(
        long,
        env = "BATON_HAPROXY_RELOAD",
        default_value = "systemctl reload-or-restart haproxy"
    )]
    reload: String,
}

/// Prints, compares or applies the backend.
pub async fn run(shared: &Shared, command: Command) -> Outcome {
    let Command::Haproxy(arguments) = command;
    let client = shared.client();
    let path = format!("/v1/balancers/{}", arguments.group);
    let mut view: BalancerView = client.get(&path).await?;
    view.watched |= arguments.apply.is_some() && apply::can_let_node_read(shared);
    let name = arguments.backend.as_deref().unwrap_or(arguments.group.as_str());
    let check_path = arguments.httpchk.as_deref().or(view.check_path.as_deref());
    let text = backend::text(name, &view, check_path).map_err(Failed::refused)?;
    let Some(file) = arguments.diff.as_ref().or(arguments.apply.as_ref()) else {
        print_line(canary::placed(&text, name, &view, !arguments.no_cookie).trim_end());
        return Ok(Exit::Done);
    };
    let before = read(file)?;
    // A backend that somebody else wrote keeps everything that it has.
    let existing = existing::with_agents(&before, arguments.backend.as_deref(), &view);
    let (name, after) = match existing.map_err(Failed::refused)? {
        Some((name, after)) => (name, after),
        None => {
            let after = section::placed(&before, name, &text).map_err(Failed::refused)?;
            (name.to_owned(), after)
        }
    };
    let after = canary::placed(&after, &name, &view, !arguments.no_cookie);
    if arguments.diff.is_some() {
        print_line(&section::difference(&before, &after));
        return Ok(Exit::Done);
    }
    if before != after {
        apply::write(file, &after)?;
        apply::reload(&arguments.reload)?;
    }
    let reads = view.read_here || apply::let_node_read(shared, &arguments.group, &name).await?;
    if reads {
        apply::wait_until_seen(&client, &path).await?;
        apply::wait_until_reported(&client, &arguments.group).await?;
    }
    let mut words = match before == after {
        true => "is unchanged".to_owned(),
        false => "was written and loaded".to_owned(),
    };
    if reads && !view.read_here {
        words += "; from now on, baton reads this HAProxy ([balancer] in /etc/baton/node.toml)";
    }
    let told = serde_json::json!({"backend": name, "changed": before != after});
    done(shared.output, told, &format!("{}: backend {name} {words}", file.display()));
    Ok(Exit::Done)
}

fn read(file: &Path) -> Result<String, Failed> {
    let failed = |error| Failed::refused(format!("{} cannot be read: {error}", file.display()));
    std::fs::read_to_string(file).map_err(failed)
}

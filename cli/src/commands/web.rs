//! `baton web`: prints a link that signs in to the web page.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, TcpListener};

use crate::terminal::signals::Signals;
use baton_api::context::user_name;
use baton_api::exit::{CommandError, CommandResult, Exit};
use baton_api::monitoring::SignInLink;
use baton_api::request::AdminRequest;
use serde_json::json;

use crate::options::global::GlobalOptions;
use crate::ssh::SshSession;
use crate::terminal::output::print_done;

/// Print a link to the web page of this server, which signs you in.
///
/// The page shows the servers, rollouts, history and audit log, live. With this link, you can
/// pause, resume, promote, abort and roll back for an hour.
///
/// By default, only the server itself reaches the page. On a laptop, the command also opens a tunnel to it, until Ctrl-C.
///
/// Example:  baton web
#[derive(Debug, clap::Args)]
pub struct Arguments {}

pub async fn run(globals: &GlobalOptions) -> CommandResult {
    let request = AdminRequest { person: user_name() };
    let SignInLink { address, code, seconds } = globals.client().make_link(&request).await?;
    // Avoid `localhost`: it also resolves to ::1, where another process could listen and steal the
    // sign-in code.
    let address = match address.ip() {
        IpAddr::V4(ip) if ip.is_unspecified() => (Ipv4Addr::LOCALHOST, address.port()).into(),
        IpAddr::V6(ip) if ip.is_unspecified() => (Ipv6Addr::LOCALHOST, address.port()).into(),
        _ => address,
    };
    let address = globals.server.as_ref().map_or(Ok(address), |it| open_tunnel(it, address))?;
    let link = format!("http://{address}/#sign-in={code}");
    let mut message = format!(
        "{link}\nThis link signs you in as {}. It works once, within {} minutes.",
        request.person,
        seconds / 60
    );
    if let Some(server) = &globals.server {
        message += &format!("\nThe tunnel to {} stays open until Ctrl-C.", server.host);
        let mut signals = Signals::catch()?;
        print_done(globals.output, json!({"link": link, "seconds": seconds}), &message);
        signals.next().await;
        return Ok(Exit::Done);
    }
    if address.ip().is_loopback() {
        let status = globals.client().status().await?;
        message += &tunnel_hint(address, &status.node.unwrap_or_default());
    }
    print_done(globals.output, json!({"link": link, "seconds": seconds}), &message);
    Ok(Exit::Done)
}

/// Opens an ssh tunnel to the web page of `server`, and returns its address on this machine.
fn open_tunnel(server: &SshSession, page: SocketAddr) -> Result<SocketAddr, CommandError> {
    let try_bind =
        |port| TcpListener::bind((Ipv4Addr::LOCALHOST, port)).and_then(|it| it.local_addr()).ok();
    // Prefer the server's port number, so that bookmarks keep working.
    let mut candidates = [page.port(), 0].into_iter().filter_map(try_bind);
    let local_address = candidates.find(|candidate| server.forward(*candidate, page));
    local_address.ok_or_else(|| CommandError::error("ssh opens no tunnel"))
}

fn tunnel_hint(address: SocketAddr, server: &str) -> String {
    let port = address.port();
    format!(
        "\nTo reach the page from your own machine, run there: ssh -N -L {port}:{address} {server}"
    )
}

//! `baton web`: prints a link that signs in to the web page.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, TcpListener};
use std::os::fd::OwnedFd;

use baton_api::context::user_name;
use baton_api::exit::{CommandError, CommandResult, Exit};
use baton_api::monitoring::SignInLink;
use baton_api::request::AdminRequest;
use serde_json::{Value, json};

use crate::laptop::relay;
use crate::options::global::GlobalOptions;
use crate::ssh::{Input, SshSession};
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
    if let Some(laptop) = &globals.laptop {
        return run_with_tunnel(globals, &laptop.connect()?).await;
    }
    let request = AdminRequest { person: user_name() };
    let SignInLink { address, code, seconds } = globals.client().make_link(&request).await?;
    // Avoid `localhost`: it also resolves to ::1, where another process could listen and steal the
    // sign-in code.
    let address = match address.ip() {
        IpAddr::V4(ip) if ip.is_unspecified() => (Ipv4Addr::LOCALHOST, address.port()).into(),
        IpAddr::V6(ip) if ip.is_unspecified() => (Ipv6Addr::LOCALHOST, address.port()).into(),
        _ => address,
    };
    let link = format!("http://{address}/#sign-in={code}");
    let mut message = format!(
        "{link}\nThis link signs you in as {}. It works once, within {} minutes.",
        request.person,
        seconds / 60
    );
    if address.ip().is_loopback() {
        let status = globals.client().status().await?;
        message += &tunnel_hint(address, &status.node.unwrap_or_default());
    }
    print_done(globals.output, json!({"link": link, "seconds": seconds}), &message);
    Ok(Exit::Done)
}

/// Opens an ssh tunnel to the web page of `server`, and prints a sign-in link that uses the tunnel.
async fn run_with_tunnel(globals: &GlobalOptions, server: &SshSession) -> CommandResult {
    let response: Value = server.run_json("web", Input::Empty)?;
    let parts =
        response["link"].as_str().and_then(|url| url.strip_prefix("http://")?.split_once('/'));
    let parts = parts.and_then(|(address, sign_in_fragment)| {
        Some((address.parse::<SocketAddr>().ok()?, sign_in_fragment))
    });
    let (remote_address, sign_in_fragment) = parts
        .ok_or_else(|| CommandError::error(format!("{}: its link cannot be read", server.host)))?;
    // Prefer the server's port number, so that bookmarks keep working.
    let try_bind =
        |port| TcpListener::bind((Ipv4Addr::LOCALHOST, port)).and_then(|it| it.local_addr()).ok();
    let local_address = [remote_address.port(), 0]
        .into_iter()
        .filter_map(try_bind)
        .find(|local_address| server.forward(*local_address, remote_address));
    let link = format!(
        "http://{}/{sign_in_fragment}",
        local_address.ok_or_else(|| CommandError::error("ssh opens no tunnel"))?
    );
    let message = format!(
        "{link}\nThis link works once. The tunnel to {} stays open until Ctrl-C.",
        server.host
    );
    print_done(globals.output, json!({"link": link, "seconds": response["seconds"]}), &message);
    // Keeps the tunnel open: the remote `cat` only exits when the connection closes its input.
    let (input, _write_end) = std::io::pipe().map_err(CommandError::error)?;
    let remote_cat = server.start("exec cat", Input::File(OwnedFd::from(input).into()))?;
    relay::wait(server, remote_cat).await.map(|_| Exit::Done)
}

fn tunnel_hint(address: SocketAddr, server: &str) -> String {
    let port = address.port();
    format!(
        "\nTo reach the page from your own machine, run there: ssh -N -L {port}:{address} {server}"
    )
}

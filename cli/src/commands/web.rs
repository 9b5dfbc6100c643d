//! `baton web`: prints a link that signs in to the web page.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};

use baton_node::api::monitoring::Link;
use baton_node::api::request::ByPerson;
use baton_node::caller::person;
use baton_node::exit::{Exit, Outcome};
use serde_json::json;

use crate::context::Shared;
use crate::output::done;

/// Print a link to the web page of this server, which signs you in.
///
/// The page shows the servers, rollouts, history and audit log, live. Without this link it is read-only. With it, you can
/// pause, resume, promote, abort and roll back for an hour.
///
/// By default, only this server reaches the page. From your own machine, this opens a tunnel and prints the link:
///
///   ssh -L 7403:127.0.0.1:7403 web1 'sudo baton web; sleep 1h'
#[derive(Debug, clap::Args)]
pub struct Arguments {}

pub async fn run(shared: &Shared) -> Outcome {
    let request = ByPerson { person: person() };
    let Link { address, code, seconds } = shared.client().make_link(&request).await?;
    // Not `localhost`: that name also stands for ::1, where another program could listen and take the code.
    let address = match address.ip() {
        IpAddr::V4(ip) if ip.is_unspecified() => (Ipv4Addr::LOCALHOST, address.port()).into(),
        IpAddr::V6(ip) if ip.is_unspecified() => (Ipv6Addr::LOCALHOST, address.port()).into(),
        _ => address,
    };
    let link = format!("http://{address}/#sign-in={code}");
    let mut words = format!(
        "{link}\nThis link signs you in as {}. It works once, within {} minutes.",
        request.person,
        seconds / 60
    );
    if address.ip().is_loopback() {
        let status = shared.client().status().await?;
        words += &tunnel(address, &status.node.unwrap_or_default());
    }
    done(shared.output, json!({"link": link, "seconds": seconds}), &words);
    Ok(Exit::Done)
}

fn tunnel(address: SocketAddr, server: &str) -> String {
    let port = address.port();
    format!(
        "\nTo reach the page from your own machine, run there: ssh -N -L {port}:{address} {server}"
    )
}

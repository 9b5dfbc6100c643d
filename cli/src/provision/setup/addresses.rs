//! Gives servers behind NAT the address at which ssh has reached them, so that they announce it
//! beside the addresses of their interfaces.

use std::net::{IpAddr, SocketAddr};
use std::path::Path;
use std::time::Duration;

use baton_api::exit::CommandError;
use baton_api::wait::observe_until;
use baton_files::paths::DEFAULT_CONFIG;
use baton_host::config::Config;
use baton_host::external_address;

use crate::options::global::GlobalOptions;
use crate::provision::root;
use crate::ssh::SshSession;

/// How long a running daemon may take to read the address and to get it into the log.
const ANNOUNCE_TIMEOUT: Duration = Duration::from_secs(10);

/// Lets a server announce the address at which ssh has reached it. Returns whether that is new.
pub(super) async fn keep_for_server(
    globals: &GlobalOptions,
    server: &SshSession,
) -> Result<bool, CommandError> {
    let Some(ip) = server.external_addresses()?.server else { return Ok(false) };
    Ok(keep(&globals.on(server), &server.host, ip).await)
}

/// Does the same for the server that issues the tokens, because they carry its addresses. If that is
/// this machine, a new server says where it sees the connection come from.
pub(super) async fn keep_for_founder(
    globals: &GlobalOptions,
    new_server: &SshSession,
) -> Result<bool, CommandError> {
    match &globals.server {
        Some(founder) => keep_for_server(globals, founder).await,
        None => match new_server.external_addresses()?.client {
            Some(ip) => Ok(keep(globals, "this server", ip).await),
            None => Ok(false),
        },
    }
}

async fn keep(globals: &GlobalOptions, host: &str, ip: IpAddr) -> bool {
    let result = root::keep_address(globals, ip).await;
    match &result {
        Ok(false) => {}
        Ok(true) => {
            super::print_status(globals, host, &format!("is behind NAT, and also announces {ip}"))
        }
        // Servers in one network do not need the address.
        Err(failed) => super::print_status(
            globals,
            host,
            &format!(
                "is behind NAT, and cannot announce {ip} ({}). If others need that address, set `advertise` there",
                failed.message
            ),
        ),
    }
    result.unwrap_or(false)
}

/// Stores the address on this machine, and waits until the mesh knows it. Returns whether the daemon
/// announces it, and did not before.
pub async fn keep_local(globals: &GlobalOptions, ip: IpAddr) -> Result<bool, CommandError> {
    let file = Some(Path::new(DEFAULT_CONFIG)).filter(|it| it.exists());
    let config = Config::load(file, |_| None, |_| None).map_err(CommandError::error)?;
    let is_chosen_by_admin = !config.advertise.is_empty() || !config.listen.ip().is_unspecified();
    let is_local = if_addrs::get_if_addrs().unwrap_or_default().iter().any(|it| it.ip() == ip);
    if is_chosen_by_admin || is_local || external_address::load(&globals.data_dir) == Some(ip) {
        return Ok(false);
    }
    external_address::store(&globals.data_dir, ip).map_err(CommandError::error)?;
    let is_kept = |address: &String| address.parse().is_ok_and(|it: SocketAddr| it.ip() == ip);
    let is_awaited = || async {
        let nodes = globals.client().nodes().await.unwrap_or_default();
        !nodes.is_empty() && !nodes.iter().flat_map(|it| &it.addresses).any(is_kept)
    };
    observe_until(ANNOUNCE_TIMEOUT, is_awaited, |is_awaited| !is_awaited).await;
    Ok(true)
}

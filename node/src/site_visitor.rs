//! Visitor that comes in through the balancer of this server, as a user does.

use std::net::IpAddr;

use baton_balancer::domains::challenge::own_address;
use baton_balancer::entrance::Entrance;
use baton_rollout::agent::visit::NEW_RESPONSE_TIMEOUT;
use baton_service::visit::Visitor;
use baton_spec::http_probe::HttpProbeOptions;

/// Returns the address of a site's front page, and a visitor that comes in there.
pub(crate) fn visitor(Entrance { address, site, path, .. }: &Entrance) -> (String, Visitor) {
    let (scheme, usual_port) = if site.is_https { ("https", 443) } else { ("http", 80) };
    let mut host = site.host.clone().unwrap_or_else(|| name_of(address.ip()));
    if address.port() != usual_port {
        host += &format!(":{}", address.port());
    }
    let (url, headers) = (format!("{scheme}://{host}{path}"), [("host".to_owned(), host)].into());
    let question =
        HttpProbeOptions { headers, has_tls: site.is_https, ..HttpProbeOptions::default() };
    (
        url,
        Visitor {
            authority: address.to_string(),
            question,
            site: None,
            user: None,
            within: NEW_RESPONSE_TIMEOUT,
        },
    )
}

/// Returns the address by which others know a site without a name, which this machine reaches at `local`.
fn name_of(local: IpAddr) -> String {
    match own_address().filter(|_| local.is_loopback()).unwrap_or(local) {
        IpAddr::V4(ip) => ip.to_string(),
        IpAddr::V6(ip) => format!("[{ip}]"),
    }
}

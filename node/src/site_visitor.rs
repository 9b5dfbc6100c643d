//! Builds an HTTP client that reaches a site through this server's balancer, as the site's users
//! do.

use std::net::IpAddr;

use baton_balancer::domains::challenge::likely_public_address;
use baton_balancer::site_frontend::SiteFrontend;
use baton_service::visit::VisitClient;
use baton_spec::http_probe::HttpProbeOptions;
use baton_traffic::visit::NEW_RESPONSE_TIMEOUT;

/// Returns the URL of a site's front page, and a client that sends baton's test requests to it
/// through the balancer.
pub(crate) fn front_page_client(
    SiteFrontend { address, site, path, .. }: &SiteFrontend,
) -> (String, VisitClient) {
    let (scheme, default_port) = if site.is_https { ("https", 443) } else { ("http", 80) };
    let mut host = site.host.clone().unwrap_or_else(|| public_host(address.ip()));
    if address.port() != default_port {
        host += &format!(":{}", address.port());
    }
    let (url, headers) = (format!("{scheme}://{host}{path}"), [("host".to_owned(), host)].into());
    let probe_options =
        HttpProbeOptions { headers, has_tls: site.is_https, ..HttpProbeOptions::default() };
    (
        url,
        VisitClient {
            authority: address.to_string(),
            options: probe_options,
            site: None,
            user: None,
            timeout: NEW_RESPONSE_TIMEOUT,
        },
    )
}

/// Returns the host by which others reach a site that has no domain. This machine reaches the site
/// at `local_ip`.
fn public_host(local_ip: IpAddr) -> String {
    match likely_public_address().filter(|_| local_ip.is_loopback()).unwrap_or(local_ip) {
        IpAddr::V4(ip) => ip.to_string(),
        IpAddr::V6(ip) => format!("[{ip}]"),
    }
}

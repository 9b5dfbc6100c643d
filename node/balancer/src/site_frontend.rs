//! Finds a group's frontend: the address at which the local balancer accepts the requests that it
//! sends to the group.
//!
//! A visit (baton's own test requests to a site) can use it to take the same path as real users.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::path::{Path, PathBuf};

use baton_base::id::GroupName;
use baton_traffic::visit::BalancerSite;

use crate::haproxy_config::frontend;
use crate::haproxy_config::managed_upstream::ManagedUpstream;
use crate::nginx;
use baton_host::config::BalancerKind;

const HOST_NAME_BYTES_MAX: usize = 253;

/// Address, host name and path by which this machine reaches a group through its balancer.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SiteFrontend {
    /// Address on which the balancer listens.
    pub address: SocketAddr,
    /// Name and scheme of the site.
    pub site: BalancerSite,
    /// Path prefix of the requests that go to the group.
    pub path: String,
    pub tracking: VisitTracking,
}

/// How baton learns what became of a visit's requests.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum VisitTracking {
    /// The requests are counted like those of users.
    Counted,
    /// This log shows which server responded.
    Logged(PathBuf),
    /// Nothing is recorded for baton.
    Untracked,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum FrontendLookup {
    Found(SiteFrontend),
    /// No site leads to the group. The message says what to add.
    Missing(String),
    /// The configuration does not show the frontend, or the group gets no HTTP requests.
    Unknown,
}

/// Searches the balancer's configuration for the frontend of a group. Does blocking I/O.
pub fn find(data_dir: &Path, group: &GroupName) -> FrontendLookup {
    let Ok(Some(managed)) = ManagedUpstream::load(data_dir, group) else {
        return FrontendLookup::Unknown;
    };
    match managed.balancer {
        BalancerKind::Nginx => nginx::find_frontend(group),
        BalancerKind::Haproxy => std::fs::read_to_string(&managed.file)
            .map_or(FrontendLookup::Unknown, |text| {
                frontend::find(&text, &managed.backend, &managed.file)
            }),
    }
}

/// Returns the frontend that most users are likely to use. It prefers the shortest path, then
/// HTTPS, then a host name, then IPv4.
pub(crate) fn preferred_frontend(
    frontends: impl Iterator<Item = SiteFrontend>,
) -> Option<SiteFrontend> {
    frontends.min_by_key(|candidate| {
        (
            candidate.path.len(),
            !candidate.site.is_https,
            candidate.site.host.is_none(),
            candidate.address.is_ipv6(),
        )
    })
}

/// Parses `80`, `*:80`, `10.0.0.1:80` or `[::]:80`, and returns the address at which this machine
/// reaches it.
pub(crate) fn local_address(text: &str) -> Option<SocketAddr> {
    let (host, port) = match text.rsplit_once(':').filter(|_| !text.ends_with(']')) {
        Some(host_and_port) => host_and_port,
        None if text.contains(['.', ':']) => (text, "80"),
        None => ("", text),
    };
    let ip = match host.trim_matches(['[', ']']) {
        "" | "*" | "0.0.0.0" | "localhost" => IpAddr::from(Ipv4Addr::LOCALHOST),
        "::" => Ipv6Addr::LOCALHOST.into(),
        ip => ip.parse().ok()?,
    };
    Some(SocketAddr::new(ip, port.parse().ok()?))
}

/// Returns the name of a site, unless it is a pattern or a placeholder such as `_`.
pub(crate) fn literal_host_name(name: &str) -> Option<String> {
    let name = name.trim_start_matches('.');
    let is_plain = name.chars().all(|c| c.is_ascii_alphanumeric() || matches!(c, '.' | '-'));
    (is_plain && (1..=HOST_NAME_BYTES_MAX).contains(&name.len())).then(|| name.to_lowercase())
}

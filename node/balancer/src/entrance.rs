//! Entrance of a site: the address at which the balancer on this machine takes the requests that it sends to a group.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::path::{Path, PathBuf};

use baton_base::id::GroupName;
use baton_rollout::agent::visit::BalancerSite;

use crate::configuration::frontend;
use crate::configuration::mandate::Mandate;
use crate::nginx;
use baton_host::config::BalancerKind;

/// Bytes of a site's name.
const NAME_BYTES_MAX: usize = 253;

/// Way from this machine into a site.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Entrance {
    /// Address on which the balancer listens.
    pub address: SocketAddr,
    /// Name and scheme of the site.
    pub site: BalancerSite,
    /// Path from which on requests go to the group.
    pub path: String,
    /// Way in which the balancer records a visit.
    pub trace: Trace,
}

/// Trace that a visit leaves in a balancer.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Trace {
    /// The requests are counted like those of users.
    Counted,
    /// This log tells which server has answered.
    Logged(PathBuf),
    /// Nothing is recorded for baton.
    Absent,
}

/// Result of the search for an entrance.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Found {
    /// Users come in here.
    At(Entrance),
    /// No site leads to the group. The text says what to add.
    Missing(String),
    /// The configuration does not tell, or the group does not get requests by HTTP.
    Unknown,
}

/// Looks for the entrance to a group in the configuration that its mandate names. Blocks.
pub fn find(data_dir: &Path, group: &GroupName) -> Found {
    let Ok(Some(mandate)) = Mandate::load(data_dir, group) else { return Found::Unknown };
    match mandate.balancer {
        BalancerKind::Nginx => nginx::find_entrance(group),
        BalancerKind::Haproxy => std::fs::read_to_string(&mandate.file)
            .map_or(Found::Unknown, |text| {
                frontend::entrance(&text, &mandate.backend, &mandate.file)
            }),
    }
}

/// Returns the entrance that most users take: one with a name, with HTTPS, and for the whole site.
pub(crate) fn best(all: impl Iterator<Item = Entrance>) -> Option<Entrance> {
    all.min_by_key(|it| {
        (it.path.len(), !it.site.is_https, it.site.host.is_none(), it.address.is_ipv6())
    })
}

/// Parses `80`, `*:80`, `10.0.0.1:80` or `[::]:80`, and returns the address at which this machine reaches it.
pub(crate) fn local_address(text: &str) -> Option<SocketAddr> {
    let (host, port) = match text.rsplit_once(':').filter(|_| !text.ends_with(']')) {
        Some(both) => both,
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
pub(crate) fn plain_name(name: &str) -> Option<String> {
    let name = name.trim_start_matches('.');
    let is_plain = name.chars().all(|it| it.is_ascii_alphanumeric() || matches!(it, '.' | '-'));
    (is_plain && (1..=NAME_BYTES_MAX).contains(&name.len())).then(|| name.to_lowercase())
}

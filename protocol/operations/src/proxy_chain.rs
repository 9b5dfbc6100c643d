//! The proxies that a request passes on its way to a group's service. Any of them can be absent:
//!
//! ```text
//! client → CDN → load balancer → nginx on the server → service
//! ```
//!
//! A [`ProxyChain`] says which nginx sites a server needs, whose forwarded headers each of them
//! believes, and who must get through the server's firewall.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use baton_document::domains::GroupDomains;
use baton_document::kind::GroupKind;
use baton_document::stored::StoredDocument;
use baton_traffic::balancer::external::{ExternalBalancer, IpNetwork};

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ProxyChain {
    /// Networks of the CDN, if there is one.
    pub cdn: BTreeSet<IpNetwork>,
    pub balancer: ChainBalancer,
    pub kind: Option<GroupKind>,
    /// Port of the service, or of the site that serves its files.
    pub port: Option<u16>,
}

/// The load balancer in a [`ProxyChain`].
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum ChainBalancer {
    /// None, or one whose frontend an admin writes.
    #[default]
    Custom,
    /// nginx with baton's site for any name, without HTTPS.
    DefaultSite,
    /// nginx with baton's site for the group's domains.
    Domains,
    /// A balancer outside the mesh. It sends to an nginx on each server.
    External(ExternalBalancer),
}

/// An nginx site that baton writes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum NginxHop {
    /// The site on a load balancer.
    #[serde(rename = "Domain")]
    Balancer,
    /// The site between an external balancer and the service.
    #[serde(rename = "Behind")]
    Server,
    /// The site that serves the files of a release.
    #[serde(rename = "Site")]
    Files {
        kind: GroupKind,
        /// Whether no other site of baton stands before it.
        is_first: bool,
    },
}

/// What a server does in a chain.
#[derive(Clone, Copy, Debug, Default)]
pub struct ChainRole {
    pub serves: bool,
    pub balances: bool,
}

/// A port that a server's firewall must leave open.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct IngressRule {
    pub port: u16,
    pub source: IngressSource,
}

/// The hop that connects to a port.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum IngressSource {
    Clients,
    Cdn,
    Balancers,
    ExternalBalancer(BTreeSet<IpNetwork>),
}

impl ChainBalancer {
    pub fn new(
        external: Option<&ExternalBalancer>,
        domains: Option<&GroupDomains>,
        is_default_server: bool,
    ) -> Self {
        match external {
            _ if domains.is_some_and(|domains| !domains.names.is_empty()) => Self::Domains,
            Some(external) => Self::External(external.clone()),
            None if is_default_server => Self::DefaultSite,
            None => Self::Custom,
        }
    }
}

impl NginxHop {
    /// Returns whether the CDN's requests reach this site before any other of baton's. The first
    /// site replaces the forwarded headers, so the later ones need to trust only that site.
    pub fn trusts_cdn(self) -> bool {
        !matches!(self, Self::Files { is_first: false, .. })
    }
}

impl ProxyChain {
    /// Returns the sites that a server in this role needs, in the order of a request.
    pub fn hops(&self, role: ChainRole) -> Vec<NginxHop> {
        let proxy = match self.balancer {
            ChainBalancer::Custom => None,
            ChainBalancer::DefaultSite | ChainBalancer::Domains => {
                role.balances.then_some(NginxHop::Balancer)
            }
            ChainBalancer::External(_) => role.serves.then_some(NginxHop::Server),
        };
        let is_first = self.balancer == ChainBalancer::Custom;
        let kind = self.kind.filter(|kind| role.serves && kind.is_site());
        proxy.into_iter().chain(kind.map(|kind| NginxHop::Files { kind, is_first })).collect()
    }

    /// Returns the ports of a server in this role to which other machines connect.
    pub fn ingress(&self, role: ChainRole) -> Vec<IngressRule> {
        let public = |port| IngressRule {
            port,
            source: if self.cdn.is_empty() { IngressSource::Clients } else { IngressSource::Cdn },
        };
        let balancer_ports: &[u16] = match self.balancer {
            ChainBalancer::Domains if role.balances => &[80, 443],
            ChainBalancer::DefaultSite if role.balances => &[80],
            _ => &[],
        };
        let server_rule = match (&self.balancer, self.port) {
            (ChainBalancer::External(ExternalBalancer { networks, port }), _) => {
                Some(IngressRule {
                    port: *port,
                    source: IngressSource::ExternalBalancer(networks.clone()),
                })
            }
            (ChainBalancer::Custom, Some(port @ (80 | 443))) => Some(public(port)),
            (_, port) => port.map(|port| IngressRule { port, source: IngressSource::Balancers }),
        };
        let server_rule = server_rule.filter(|_| role.serves);
        balancer_ports.iter().copied().map(public).chain(server_rule).collect()
    }
}

impl From<&StoredDocument> for ProxyChain {
    fn from(document: &StoredDocument) -> Self {
        Self {
            cdn: document.site.cdn.clone(),
            balancer: ChainBalancer::new(
                document.external_balancer().as_ref(),
                Some(&document.served_domains()),
                document.site.default_server,
            ),
            kind: document.kind,
            port: document.port,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const BOTH: ChainRole = ChainRole { serves: true, balances: true };

    fn php(balancer: ChainBalancer) -> ProxyChain {
        let (kind, port) = (Some(GroupKind::Php), Some(8000));
        ProxyChain { balancer, kind, port, ..ProxyChain::default() }
    }

    #[test]
    fn only_the_first_site_trusts_the_cdn() {
        let trust =
            |balancer| Vec::from_iter(php(balancer).hops(BOTH).iter().map(|hop| hop.trusts_cdn()));
        assert_eq!(trust(ChainBalancer::Custom), [true]);
        assert_eq!(trust(ChainBalancer::DefaultSite), [true, false]);
        assert_eq!(trust(ChainBalancer::Domains), [true, false]);
    }

    #[test]
    fn hops_keep_the_names_that_older_servers_read() {
        let hops = [php(ChainBalancer::Domains).hops(BOTH), vec![NginxHop::Server]].concat();
        assert_eq!(
            serde_json::to_string(&hops).unwrap(),
            r#"["Domain",{"Site":{"kind":"php","is_first":false}},"Behind"]"#
        );
    }

    #[test]
    fn each_port_is_open_to_the_hop_before_it() {
        let rules = |chain: &ProxyChain| {
            Vec::from_iter(chain.ingress(BOTH).into_iter().map(|rule| (rule.port, rule.source)))
        };
        let networks = BTreeSet::from(["10.0.0.0/16".parse().unwrap()]);
        let mut chain = php(ChainBalancer::DefaultSite);
        assert_eq!(rules(&chain), [(80, IngressSource::Clients), (8000, IngressSource::Balancers)]);
        chain.cdn = networks.clone();
        assert_eq!(rules(&chain), [(80, IngressSource::Cdn), (8000, IngressSource::Balancers)]);
        chain.balancer =
            ChainBalancer::External(ExternalBalancer { networks: networks.clone(), port: 80 });
        assert_eq!(rules(&chain), [(80, IngressSource::ExternalBalancer(networks))]);
    }
}

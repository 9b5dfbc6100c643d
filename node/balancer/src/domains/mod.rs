//! Domains for which baton writes the whole nginx site and obtains TLS certificates.
//!
//! A [`SiteGrant`] is a file by which root allows the node to serve a group's domains. The node
//! derives a [`ManagedSite`] from the grant and from the certificates on disk, and writes it like
//! its other nginx files. Each balancer has its own keys.
//!
//! certbot's own timer decides when a certificate is renewed, so renewal works even while baton is
//! down. [`manager`] runs certbot only for a certificate that is missing, or that the timer has
//! failed to renew.

pub mod certbot;
pub mod certificate;
pub mod challenge;
pub mod manager;

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::{IpAddr, Ipv6Addr, TcpListener};
use std::path::PathBuf;

use baton_base::id::{GroupName, NodeId};
use baton_document::domains::GroupDomains;
use baton_files::remove::remove_file_if_exists;
use baton_traffic::balancer::external::{ExternalBalancer, IpNetwork};
use baton_traffic::site::domain::Domain;
use serde::{Deserialize, Serialize};

pub use baton_host::snippet_files::balancer_snippets_directory as own_lines;
use certificate::SiteCertificate;

/// Directory with the grants, and with the certificates that admins have supplied.
const DIRECTORY: &str = "/etc/baton/domains";

/// Only the previous release reads this. Without it, that release would write an older site.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum CurrentEdition {
    #[default]
    Second,
}

/// Root's permission for the node to serve a group's domains and request certificates for them, or
/// to serve an external balancer.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SiteGrant {
    pub domains: GroupDomains,
    /// nginx file that holds the site.
    pub file: PathBuf,
    /// External balancer whose requests nginx passes to this server's slots.
    #[serde(rename = "behind", default)]
    pub external_balancer: Option<ExternalBalancer>,
    /// Networks of the CDN, whose `X-Forwarded-Proto` the site believes.
    #[serde(default)]
    pub cdn: BTreeSet<IpNetwork>,
    /// Whether the site gets all requests at port 80 that match no other site.
    #[serde(default)]
    pub is_default_server: bool,
    #[serde(skip_deserializing)]
    pub edition: CurrentEdition,
}

impl SiteGrant {
    pub fn path(group: &GroupName) -> PathBuf {
        format!("{DIRECTORY}/{group}.json").into()
    }

    pub fn load(group: &GroupName) -> Result<Option<Self>, String> {
        let path = Self::path(group);
        let grant = match std::fs::read(&path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
            read => read.and_then(|it| Ok(serde_json::from_slice(&it)?)),
        };
        grant.map(Some).map_err(|error| format!("{}: {error}", path.display()))
    }

    /// Deletes the grant for a group, which removes its site.
    pub fn remove(group: &GroupName) -> Result<(), String> {
        let path = Self::path(group);
        remove_file_if_exists(&path).map_err(|error| format!("{}: {error}", path.display()))
    }

    /// Returns the groups that have a grant.
    pub fn groups() -> Vec<GroupName> {
        let files = std::fs::read_dir(DIRECTORY).into_iter().flatten().flatten();
        files
            .filter_map(|entry| entry.file_name().to_str()?.strip_suffix(".json")?.parse().ok())
            .collect()
    }

    /// Returns the grants of all groups except `group`.
    pub fn load_others(group: &GroupName) -> Vec<Self> {
        Self::groups()
            .iter()
            .filter(|other| *other != group)
            .filter_map(|other| Self::load(other).ok()?)
            .collect()
    }

    /// Returns whether the site's file currently contains `domain`.
    pub fn is_serving(&self, domain: &Domain) -> bool {
        std::fs::read_to_string(&self.file)
            .is_ok_and(|text| text.contains(&format!("server_name {domain};")))
    }

    /// Returns the files of a domain's custom certificate and of its certbot certificate. The
    /// configured kind comes first.
    pub fn certificate_files(&self, group: &GroupName, domain: &Domain) -> [CertificateFiles; 2] {
        let custom = CertificateFiles {
            chain: custom_certificate_path(group),
            key: custom_certificate_path(group),
        };
        match self.domains.has_own_certificate {
            true => [custom, certbot::certificate_files(domain)],
            false => [certbot::certificate_files(domain), custom],
        }
    }
}

/// Returns the file with the certificate and key that an admin has supplied for a group.
pub fn custom_certificate_path(group: &GroupName) -> PathBuf {
    format!("{DIRECTORY}/{group}.pem").into()
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CertificateFiles {
    /// Certificate with its chain.
    pub chain: PathBuf,
    /// Private key.
    pub key: PathBuf,
}

impl CertificateFiles {
    /// Returns the certificate, if nginx can serve `domain` with these files.
    pub fn read_for(&self, domain: &Domain) -> Option<SiteCertificate> {
        SiteCertificate::read(&self.chain).ok().filter(|it| it.covers(domain) && self.key.is_file())
    }
}

/// Inputs from which baton renders a group's nginx site.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ManagedSite {
    /// nginx file that holds the site.
    pub file: PathBuf,
    /// Domains, each with its certificate files and their checksum. A new checksum makes the node
    /// reload nginx.
    pub domains: Vec<(Domain, Option<(CertificateFiles, String)>)>,
    /// Addresses of the group's other balancers, which may have the response to an ACME challenge.
    #[serde(rename = "others")]
    pub other_balancers: BTreeMap<NodeId, Vec<IpAddr>>,
    /// Whether the machine can listen on IPv6.
    pub has_ipv6: bool,
    /// Whether nginx has the `http2` directive. Such versions warn about `http2` in `listen`.
    pub has_http2_directive: bool,
    /// External balancer. If set, nginx serves only the local server.
    #[serde(rename = "behind", default)]
    pub external_balancer: Option<ExternalBalancer>,
    /// Networks of the CDN, whose `X-Forwarded-Proto` the site believes.
    #[serde(default)]
    pub cdn: BTreeSet<IpNetwork>,
    /// Whether the site gets all requests at port 80 that match no other site.
    #[serde(default)]
    pub is_default_server: bool,
    #[serde(skip_deserializing)]
    pub edition: CurrentEdition,
}

impl ManagedSite {
    /// Returns whether any request can reach the group through this site.
    pub fn serves_requests(&self) -> bool {
        self.external_balancer.is_some() || self.is_default_server || !self.domains.is_empty()
    }

    /// Returns the networks of the proxies before the site, whose forwarded headers it believes.
    pub fn trusted_networks(&self) -> impl Iterator<Item = &IpNetwork> {
        let balancer = self.external_balancer.iter().flat_map(|balancer| &balancer.networks);
        balancer
            .clone()
            .chain(self.cdn.iter().filter(move |cdn| balancer.clone().all(|it| it != *cdn)))
    }

    /// Returns the site for a grant, without domains and other balancers.
    pub fn empty(grant: &SiteGrant) -> Self {
        Self {
            file: grant.file.clone(),
            domains: Vec::new(),
            other_balancers: BTreeMap::new(),
            has_ipv6: TcpListener::bind((Ipv6Addr::LOCALHOST, 0)).is_ok(),
            has_http2_directive: crate::nginx::has_http2_directive(),
            external_balancer: None,
            cdn: BTreeSet::new(),
            is_default_server: false,
            edition: grant.edition,
        }
    }

    /// Returns the site with the grant's domains and the certificates that are on disk. After a
    /// switch between a custom certificate and certbot, the old certificate stays in use until the
    /// new one exists.
    pub fn with_grant(self, group: &GroupName, grant: &SiteGrant) -> Self {
        let with_certificate = |domain: &Domain| {
            let with_checksum_if_usable =
                |files: CertificateFiles| files.read_for(domain).map(|it| (files, it.checksum));
            (
                domain.clone(),
                grant
                    .certificate_files(group, domain)
                    .into_iter()
                    .find_map(with_checksum_if_usable),
            )
        };
        Self {
            file: grant.file.clone(),
            domains: grant.domains.names.iter().map(with_certificate).collect(),
            external_balancer: grant.external_balancer.clone(),
            cdn: grant.cdn.clone(),
            is_default_server: grant.is_default_server,
            ..self
        }
    }
}

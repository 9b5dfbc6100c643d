//! Domains for which baton writes the whole site of nginx.
//!
//! Root leaves a [`SiteGrant`] on the balancer. From that and the certificates on the disk follows the [`ManagedSite`], which the node writes
//! like its other files. Each balancer has keys of its own, and certbot renews them also while baton is down.
//!
//! * [`certificate`]: reading certificates; [`certbot`]: getting them; [`challenge`]: whether a domain leads here;
//!   [`manager`]: the node's steps for one group

pub mod certbot;
pub mod certificate;
pub mod challenge;
pub mod manager;

use std::collections::BTreeMap;
use std::io;
use std::net::{IpAddr, Ipv6Addr, TcpListener};
use std::path::PathBuf;

use baton_base::id::{GroupName, NodeId};
use baton_host::site::SiteEdition;
use baton_rollout::cluster::settings::definition::GroupDomains;
use baton_rollout::domain::Domain;
use baton_rollout::external_balancer::ExternalBalancer;
use serde::{Deserialize, Serialize};

pub use baton_host::snippet_files::domain_directory as own_lines;
use certificate::SiteCertificate;

/// Directory with the grants, and with the certificates that people have given.
const DIRECTORY: &str = "/etc/baton/domains";

/// Consent of root that the node serves domains for a group, and asks the authority for their certificates; or that it serves
/// an outer balancer.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SiteGrant {
    /// Domains to serve.
    pub domains: GroupDomains,
    /// File of nginx for the site.
    pub file: PathBuf,
    /// Outer balancer whose requests nginx passes to this server's own slots.
    #[serde(default)]
    pub behind: Option<ExternalBalancer>,
    /// Whether the site gets each request at port 80 for which nginx has no other one.
    #[serde(default)]
    pub is_default_server: bool,
    /// Form of the site that root has seen.
    #[serde(default)]
    pub edition: SiteEdition,
}

impl SiteGrant {
    /// Returns the file with the grant for a group.
    pub fn path(group: &GroupName) -> PathBuf {
        format!("{DIRECTORY}/{group}.json").into()
    }

    /// Returns the grant for a group, if there is one.
    pub fn load(group: &GroupName) -> Result<Option<Self>, String> {
        let path = Self::path(group);
        let read = match std::fs::read(&path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
            read => read.and_then(|it| Ok(serde_json::from_slice(&it)?)),
        };
        read.map(Some).map_err(|error| format!("{}: {error}", path.display()))
    }

    /// Ends the grant for a group, whose site then goes.
    pub fn remove(group: &GroupName) -> Result<(), String> {
        let path = Self::path(group);
        match std::fs::remove_file(&path) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => {
                Err(format!("{}: {error}", path.display()))
            }
            _ => Ok(()),
        }
    }

    /// Returns the groups that have a grant.
    pub fn groups() -> Vec<GroupName> {
        let files = std::fs::read_dir(DIRECTORY).into_iter().flatten().flatten();
        files
            .filter_map(|entry| entry.file_name().to_str()?.strip_suffix(".json")?.parse().ok())
            .collect()
    }

    /// Returns the grants of all groups but one.
    pub fn load_others(group: &GroupName) -> Vec<Self> {
        Self::groups()
            .iter()
            .filter(|other| *other != group)
            .filter_map(|other| Self::load(other).ok()?)
            .collect()
    }

    /// Returns whether the file of the site has a domain at present.
    pub fn is_serving(&self, domain: &Domain) -> bool {
        std::fs::read_to_string(&self.file)
            .is_ok_and(|text| text.contains(&format!("server_name {domain};")))
    }

    /// Returns the files of a domain's certificate: those that are meant, and those of the other kind.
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

/// Returns the file with the certificate that a person has given to a group, and its key.
pub fn custom_certificate_path(group: &GroupName) -> PathBuf {
    format!("{DIRECTORY}/{group}.pem").into()
}

/// Files of a certificate.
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

/// Facts that decide the text of a site.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ManagedSite {
    /// File of nginx.
    pub file: PathBuf,
    /// Domains, each with its certificate and that one's checksum. A new one makes the node reload nginx.
    pub domains: Vec<(Domain, Option<(CertificateFiles, String)>)>,
    /// Addresses of the group's other balancers, which may have the answer to a challenge.
    pub others: BTreeMap<NodeId, Vec<IpAddr>>,
    /// Whether the machine can listen on IPv6.
    pub has_ipv6: bool,
    /// Whether nginx has the directive `http2`, and warns of that word in `listen`.
    pub has_http2_directive: bool,
    /// Outer balancer, if nginx serves only its own server.
    #[serde(default)]
    pub behind: Option<ExternalBalancer>,
    /// Whether the site gets each request at port 80 for which nginx has no other one.
    #[serde(default)]
    pub is_default_server: bool,
    /// Form of the site.
    #[serde(default)]
    pub edition: SiteEdition,
}

impl ManagedSite {
    /// Returns whether any request leads through the site to its group.
    pub fn serves_requests(&self) -> bool {
        self.behind.is_some() || self.is_default_server || !self.domains.is_empty()
    }

    /// Returns the site for a grant, without domains and other balancers.
    pub fn empty(grant: &SiteGrant) -> Self {
        Self {
            file: grant.file.clone(),
            domains: Vec::new(),
            others: BTreeMap::new(),
            has_ipv6: TcpListener::bind((Ipv6Addr::LOCALHOST, 0)).is_ok(),
            has_http2_directive: crate::nginx::has_http2_directive(),
            behind: None,
            is_default_server: false,
            edition: grant.edition,
        }
    }

    /// Returns the site with the domains of a grant, and the certificates that are on the disk now. After a change of the kind of
    /// certificate, the earlier one serves until the other one is there.
    pub fn with_grant(self, group: &GroupName, grant: &SiteGrant) -> Self {
        let with_certificate = |domain: &Domain| {
            let usable =
                |pair: CertificateFiles| pair.read_for(domain).map(|it| (pair, it.checksum));
            (domain.clone(), grant.certificate_files(group, domain).into_iter().find_map(usable))
        };
        Self {
            file: grant.file.clone(),
            domains: grant.domains.names.iter().map(with_certificate).collect(),
            behind: grant.behind.clone(),
            is_default_server: grant.is_default_server,
            edition: grant.edition,
            ..self
        }
    }
}

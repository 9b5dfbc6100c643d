//! A group's document: its whole configuration as one TOML file, which admins read, edit and apply
//! (rule Document of `docs/safety.md`). Nothing here knows the cluster state.
//!
//! - [`policy`] and [`site`]: its tables; [`activation`]: its directory and command
//! - [`values`]: parsing of their values; `text`: TOML and diffs
//! - [`stored`]: the document in the log; [`stored_v7`]: its bytes; [`checks`]: which keys fit
//!   together

pub mod activation;
pub mod checks;
pub mod domains;
pub mod kind;
pub mod policy;
pub mod ports;
mod serde_readable;
pub mod site;
pub mod stored;
pub mod stored_v7;
pub mod text;
pub mod values;

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use crate::activation::Activation;
use crate::domains::GroupDomains;
use crate::kind::GroupKind;
use crate::policy::Policy;
use crate::site::SiteSettings;
use crate::stored::StoredDocument;
use crate::values::{ConfigValue, list, one, optional};
use baton_base::id::{GroupName, NodeName};
use baton_traffic::balancer::external::{ExternalBalancer, IpNetwork};
use baton_traffic::site::domain::Domain;

/// Default port of the nginx that each server runs behind an external balancer.
pub const DEFAULT_FRONT_PORT: u16 = 80;

/// Settings of a group. A key that is left out has its default.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
#[serde(
    deny_unknown_fields,
    bound(deserialize = "Server: ConfigValue + Deserialize<'de>, Name: Deserialize<'de>")
)]
#[cfg_attr(feature = "schemas", schemars(rename = "Document"))]
#[cfg_attr(
    feature = "schemas",
    schemars(bound = "Server: schemars::JsonSchema + Serialize, Name: schemars::JsonSchema")
)]
pub struct GroupDocument<Server: Ord = NodeName, Name = GroupName> {
    /// Name of the group.
    pub name: Name,
    /// Number of the group's changes when this text was printed. With it, `--yes` overwrites nobody's later change.
    pub generation: Option<u64>,
    /// Servers that run the service, besides those that have joined by a token or by their `node.toml`.
    #[serde(default, deserialize_with = "list")]
    pub servers: BTreeSet<Server>,
    /// Servers whose nginx or HAProxy sends users to the group.
    #[serde(default, deserialize_with = "list")]
    pub balancers: BTreeSet<Server>,
    /// Server that builds the releases.
    #[serde(default, deserialize_with = "optional")]
    pub builder: Option<Server>,
    /// Programs that run the releases, unless these are plain processes.
    #[serde(default, deserialize_with = "optional")]
    pub kind: Option<GroupKind>,
    /// Port of the service, which `baton.toml` has as `${port}`.
    #[serde(default, deserialize_with = "optional")]
    pub port: Option<u16>,
    /// Port on which a new release starts beside the old one.
    #[serde(default, deserialize_with = "optional")]
    pub second_port: Option<u16>,
    /// Directory in which each server shows a release of files.
    #[serde(
        default,
        deserialize_with = "values::directory",
        skip_serializing_if = "Option::is_none"
    )]
    pub directory: Option<String>,
    /// Shell command that each server runs as root after each switch of that directory.
    #[serde(default, deserialize_with = "optional", skip_serializing_if = "Option::is_none")]
    pub activate: Option<String>,
    /// URL, or shell command for root, that tells whether the program works with these files.
    #[serde(default, deserialize_with = "optional", skip_serializing_if = "Option::is_none")]
    pub check: Option<String>,
    /// Name or number of the only user who may read these files.
    #[serde(default, deserialize_with = "optional", skip_serializing_if = "Option::is_none")]
    pub owner: Option<String>,
    /// Paths that outlast a release.
    #[serde(default, deserialize_with = "values::kept_paths")]
    pub persist: BTreeSet<String>,
    /// Whether each server is meant to have its own files in these paths.
    #[serde(default, deserialize_with = "one")]
    pub separate_files: bool,
    /// Paths in a container whose data a deployment may discard.
    #[serde(default, deserialize_with = "list")]
    pub disposable: BTreeSet<String>,
    /// Problems that stop no deployment, each as `KIND:SUBJECT`.
    #[serde(default, deserialize_with = "list", skip_serializing_if = "BTreeSet::is_empty")]
    pub intended: BTreeSet<String>,
    /// Domains that nginx on the balancers serves with HTTPS, the main one first.
    #[serde(default, deserialize_with = "list")]
    pub domains: Vec<Domain>,
    /// Whether they have a certificate from `--certificate`, and none from certbot.
    #[serde(default, deserialize_with = "one")]
    pub own_certificate: bool,
    /// Networks from which a cloud's balancer connects. Each server then has its own nginx.
    #[serde(default, deserialize_with = "list")]
    pub behind: BTreeSet<IpNetwork>,
    /// Port of that nginx; 80 by default.
    #[serde(default, deserialize_with = "optional")]
    pub front_port: Option<u16>,
    /// Settings for each nginx that baton sets up.
    #[serde(default)]
    pub site: SiteSettings,
    /// Rules for rollouts.
    #[serde(default)]
    pub policy: Policy,
}

impl GroupDocument {
    /// Returns a document with all defaults.
    pub fn new(name: &GroupName) -> Self {
        Self { generation: Some(0), ..StoredDocument::default().to_named(name, |_| None) }
    }
}

impl<Server: Ord, Name> GroupDocument<Server, Name> {
    /// Returns the document with other names. It leaves out a server for which `rename` has none.
    pub fn map<S: Ord, N>(
        self,
        name: N,
        rename: impl Fn(&Server) -> Option<S>,
    ) -> GroupDocument<S, N> {
        macro_rules! with_keys {
            ($($key:ident)+) => {
                GroupDocument {
                    name,
                    servers: self.servers.iter().filter_map(&rename).collect(),
                    balancers: self.balancers.iter().filter_map(&rename).collect(),
                    builder: self.builder.as_ref().and_then(&rename),
                    $($key: self.$key),+
                }
            };
        }
        with_keys!(generation kind port second_port directory activate check owner persist
            separate_files disposable intended domains own_certificate behind front_port site policy)
    }

    pub fn has_external_balancer(&self) -> bool {
        !self.behind.is_empty()
    }

    /// Returns the external balancer, if there is one.
    pub fn external_balancer(&self) -> Option<ExternalBalancer> {
        self.has_external_balancer().then(|| ExternalBalancer {
            networks: self.behind.clone(),
            port: self.front_port.unwrap_or(DEFAULT_FRONT_PORT),
        })
    }

    pub fn set_external_balancer(&mut self, balancer: Option<ExternalBalancer>) {
        self.front_port = balancer.as_ref().map(|behind| behind.port);
        self.behind = balancer.map(|behind| behind.networks).unwrap_or_default();
    }

    /// Returns whether root must prepare a server before it can run the group's releases.
    pub fn needs_provisioning(&self) -> bool {
        self.kind.is_some() || !self.behind.is_empty() || self.directory.is_some()
    }

    pub fn activation(&self) -> Activation {
        Activation {
            directory: self.directory.clone(),
            command: self.activate.clone(),
            check: self.check.clone(),
            owner: self.owner.clone(),
        }
    }

    /// Refuses a path of `persist` that `before` does not have, and that a shell would expand. It
    /// would keep nothing.
    ///
    /// # Errors
    /// There is such a path.
    pub fn check_new_persist_paths(&self, before: &Self) -> Result<(), String> {
        self.persist.difference(&before.persist).try_for_each(|path| match path {
            _ if path.contains(['*', '?']) => Err(format!(
                "persist has no patterns, so {path} would keep nothing. Name the directory instead"
            )),
            _ if path.starts_with('~') => Err(format!(
                "persist has paths inside the release, so {path} would keep nothing of a home. \
                 The service's HOME outlasts each release"
            )),
            _ => Ok(()),
        })
    }

    /// Returns whether baton writes the whole site on the balancers.
    pub fn has_balancer_site(&self) -> bool {
        self.site.default_server || !self.domains.is_empty()
    }

    /// Returns the domains with the kind of their certificate.
    pub fn served_domains(&self) -> GroupDomains {
        GroupDomains {
            names: self.domains.clone(),
            has_own_certificate: self.own_certificate && !self.domains.is_empty(),
        }
    }
}

//! The desired state of a server, derived from the definition of a group and the server's role in
//! it.

use std::collections::BTreeSet;

use baton_api::settings::SettingsView;
use baton_balancer::domains::certificate::CertificateBundle;
use baton_base::id::GroupName;
use baton_document::activation::Activation;
use baton_document::kind::GroupKind;
use baton_document::site::SiteSettings;
use baton_operations::proxy_chain::{ChainRole, IngressRule, NginxHop};
use baton_traffic::balancer::external::IpNetwork;
use baton_traffic::site::snippets::{ConfigSnippets, SnippetTarget};
use serde::{Deserialize, Serialize};

use super::external_balancer::ExternalBalancerSite;
use super::frontend::FrontendSite;
use super::server_template::ServerTemplate;
use super::snippets::DesiredSnippets;

/// Desired state of a group.
#[derive(Clone, Debug, Default)]
pub struct GroupBlueprint {
    /// Definition, with the changes of the command.
    pub settings: SettingsView,
    /// Config snippets for nginx and PHP. `None` leaves those of each server alone.
    pub snippets: Option<ConfigSnippets>,
    /// New custom certificate.
    pub certificate: Option<CertificateBundle>,
    /// Server whose setup is copied.
    pub template: Option<ServerTemplate>,
    /// Groups of the mesh, if they are known.
    pub groups: Option<BTreeSet<GroupName>>,
    /// Whether the admin has agreed to move domains here from other groups.
    pub takes_domains: bool,
}

/// What a server does for a group.
#[derive(Clone, Copy, Debug, Default)]
pub struct GroupRole {
    /// Whether it runs the service.
    pub serves: bool,
    /// Whether it has the site for the domains.
    pub has_domains: bool,
    /// Whether it builds the releases.
    pub builds: bool,
}

/// Desired state of one server.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct ProvisionRequest {
    /// Group that the server is to run.
    pub group: GroupName,
    /// Port that the mesh has for the group.
    pub port: Option<u16>,
    /// Kind of the group.
    pub kind: Option<GroupKind>,
    /// Server whose setup is copied.
    #[serde(rename = "like")]
    pub template: Option<ServerTemplate>,
    /// Whether the server only builds the group's releases, and runs none.
    #[serde(default)]
    pub only_builds: bool,
    /// Site for the group's domains, if the server is one of its balancers.
    #[serde(rename = "front", default)]
    pub frontend_site: Option<FrontendSite>,
    /// Site for requests from an external balancer.
    #[serde(rename = "outer", default)]
    pub external_site: Option<ExternalBalancerSite>,
    /// Config snippets for this server.
    #[serde(rename = "lines", default)]
    pub snippets: Option<DesiredSnippets>,
    /// Settings for nginx, with the hops (the nginx sites that a request passes) on this server to
    /// which they apply. `None` leaves them alone.
    pub site: Option<(SiteSettings, Vec<NginxHop>)>,
    /// Ports that the server's firewall must leave open.
    #[serde(default)]
    pub ingress: Vec<IngressRule>,
    /// Directory and activation command, if the group has a directory.
    pub activation: Option<Activation>,
    /// Whether another tool writes `node.toml`, and would undo a change of it.
    #[serde(rename = "keeps_config", default)]
    pub is_config_read_only: bool,
}

impl GroupBlueprint {
    /// Returns the kinds of config snippets that a server in this role reads.
    pub fn snippet_targets(&self, role: GroupRole) -> BTreeSet<SnippetTarget> {
        let SettingsView { kind, behind, .. } = &self.settings;
        let is_frontend = (role.has_domains && self.settings.has_balancer_site())
            || (role.serves && behind.is_some());
        let mut targets = SnippetTarget::for_role(
            role.serves && kind.is_some_and(GroupKind::is_site),
            is_frontend,
        );
        targets.retain(|target| *target != SnippetTarget::Php || *kind == Some(GroupKind::Php));
        targets
    }

    /// Returns what a server in this role must have.
    pub fn request(&self, group: &GroupName, role: GroupRole) -> ProvisionRequest {
        let (Self { settings, groups, .. }, targets) = (self, self.snippet_targets(role));
        let frontend_site = || FrontendSite {
            domains: settings.domains.clone(),
            certificate: self.certificate.clone(),
            groups: groups.clone(),
            takes_domains: self.takes_domains,
            is_default_server: settings.is_default_server(),
        };
        let external_site =
            || ExternalBalancerSite { balancer: settings.behind.clone(), groups: groups.clone() };
        let group_snippets = self.snippets.as_ref().filter(|_| !targets.is_empty());
        let chain = settings.proxy_chain();
        let chain_role = ChainRole { serves: role.serves, balances: role.has_domains };
        ProvisionRequest {
            is_config_read_only: false,
            site: settings.site.clone().map(|site| (site, chain.hops(chain_role))),
            ingress: chain.ingress(chain_role),
            group: group.clone(),
            port: settings.port,
            activation: (role.serves && settings.directory.is_some()).then(|| Activation {
                directory: settings.directory.clone(),
                command: settings.activate.clone(),
                check: settings.check.clone(),
                owner: settings.owner.clone(),
            }),
            kind: settings.kind.filter(|_| role.serves || role.builds),
            template: self.template.clone().filter(|_| role.serves),
            only_builds: role.builds && !role.serves,
            frontend_site: role.has_domains.then(frontend_site),
            external_site: (role.serves && settings.behind.is_some()).then(external_site),
            snippets: group_snippets.map(|snippets| DesiredSnippets {
                hash: snippets.hash(),
                files: snippets.for_targets(&targets),
                targets,
            }),
        }
    }
}

impl ProvisionRequest {
    /// Returns whether a server needs more than baton itself.
    pub fn needs_provisioning(&self) -> bool {
        self.kind.is_some()
            || self.activation.is_some()
            || self.template.is_some()
            || self.frontend_site.is_some()
            || self.external_site.is_some()
    }

    /// Returns the hashes of all that `--yes` writes only if the admin has given or accepted it.
    pub fn hashes(&self) -> impl Iterator<Item = String> {
        let snippets = self.snippets.iter().map(|snippets| snippets.hash.clone());
        snippets.chain(self.activation.iter().flat_map(Activation::hashes))
    }

    /// Returns the networks of the group's CDN; `None` if the request leaves them alone.
    pub(super) fn cdn(&self) -> Option<&BTreeSet<IpNetwork>> {
        self.site.as_ref().map(|(settings, _)| &settings.cdn)
    }
}

//! The desired state of a server, derived from the definition of a group and the server's role in
//! it.

use std::collections::BTreeSet;

use baton_api::settings::SettingsView;
use baton_balancer::domains::certificate::CertificateBundle;
use baton_base::id::GroupName;
use baton_host::nginx::site_settings::NginxHop;
use baton_rollout::cluster::document::site::SiteSettings;
use baton_rollout::cluster::settings::definition::GroupKind;
use baton_rollout::cluster::settings::snippets::{ConfigSnippets, SnippetTarget};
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
    pub like: Option<ServerTemplate>,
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
    pub like: Option<ServerTemplate>,
    /// Whether the server only builds the group's releases, and runs none.
    #[serde(default)]
    pub only_builds: bool,
    /// Site for the group's domains, if the server is one of its balancers.
    #[serde(default)]
    pub front: Option<FrontendSite>,
    /// Site for requests from an external balancer.
    #[serde(default)]
    pub outer: Option<ExternalBalancerSite>,
    /// Config snippets for this server.
    #[serde(default)]
    pub lines: Option<DesiredSnippets>,
    /// Settings for nginx, with the hops on this server to which they apply. `None` leaves them
    /// alone.
    #[serde(default)]
    pub site: Option<(SiteSettings, Vec<NginxHop>)>,
    /// Whether another tool writes `node.toml`, and would undo a change of it.
    #[serde(default)]
    pub keeps_config: bool,
}

impl GroupBlueprint {
    /// Returns the kinds of config snippets that a server in this role reads.
    pub fn snippet_targets(&self, role: GroupRole) -> BTreeSet<SnippetTarget> {
        let SettingsView { kind, behind, .. } = &self.settings;
        let is_front = (role.has_domains && self.settings.has_balancer_site())
            || (role.serves && behind.is_some());
        let mut parts =
            SnippetTarget::for_role(role.serves && kind.is_some_and(GroupKind::is_site), is_front);
        parts.retain(|part| *part != SnippetTarget::Php || *kind == Some(GroupKind::Php));
        parts
    }

    /// Returns what a server in this role must have.
    pub fn request(&self, group: &GroupName, role: GroupRole) -> ProvisionRequest {
        let (Self { settings, groups, .. }, parts) = (self, self.snippet_targets(role));
        let front = || FrontendSite {
            domains: settings.domains.clone(),
            certificate: self.certificate.clone(),
            groups: groups.clone(),
            takes_domains: self.takes_domains,
            is_default_server: settings.is_default_server(),
        };
        let outer =
            || ExternalBalancerSite { behind: settings.behind.clone(), groups: groups.clone() };
        let lines = self.snippets.as_ref().filter(|_| !parts.is_empty());
        let hops = NginxHop::for_server(
            settings.kind,
            (settings.has_balancer_site(), settings.behind.is_some()),
            (role.serves, role.has_domains),
        );
        ProvisionRequest {
            keeps_config: false,
            site: settings.site.clone().map(|site| (site, hops)),
            group: group.clone(),
            port: settings.port,
            kind: settings.kind.filter(|_| role.serves || role.builds),
            like: self.like.clone().filter(|_| role.serves),
            only_builds: role.builds && !role.serves,
            front: role.has_domains.then(front),
            outer: (role.serves && settings.behind.is_some()).then(outer),
            lines: lines.map(|all| DesiredSnippets {
                hash: all.hash(),
                files: all.for_targets(&parts),
                parts,
            }),
        }
    }
}

impl ProvisionRequest {
    /// Returns whether a server needs more than baton itself.
    pub fn needs_provisioning(&self) -> bool {
        self.kind.is_some() || self.like.is_some() || self.front.is_some() || self.outer.is_some()
    }

    /// Returns the ports that other machines must reach.
    pub(super) fn open_ports(&self) -> Vec<u16> {
        let outer =
            self.outer.as_ref().and_then(|outer| outer.behind.as_ref()).map(|behind| behind.port);
        let service_port =
            self.port.filter(|_| !self.only_builds && (self.kind.is_some() || self.like.is_some()));
        self.front
            .iter()
            .flat_map(FrontendSite::ports)
            .copied()
            .chain(outer.or(service_port))
            .collect()
    }
}

//! Request and response types for a group's settings. No response contains the value of an
//! environment variable, which may be a secret.

use std::collections::{BTreeMap, BTreeSet};

use baton_base::collect::CollectTree as _;
use baton_base::id::{GroupName, KeyId, NodeId, NodeName, ReleaseId};
use baton_base::secret::Secret;
use baton_document::GroupDocument;
use baton_document::domains::GroupDomains;
use baton_document::kind::GroupKind;
use baton_document::site::SiteSettings;
use baton_document::stored_v7::BuildLocation;
use baton_operations::proxy_chain::{ChainBalancer, ProxyChain};
use baton_protocol::node::Node;
use baton_release::build::EarlierBuild;
use baton_release::header::Header;
use baton_release::trust::release;
use baton_rollout::group::state::Group;
use baton_rollout::settings::state::VariableScope;
use baton_rollout::state::ClusterState;
use baton_traffic::balancer::external::ExternalBalancer;
use baton_traffic::site::snippets::{ConfigSnippets, SnippetTarget};
use serde::{Deserialize, Serialize};

/// Request to define a group, or to add to its definition.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
pub struct DefinitionRequest {
    /// Value of `${port}`.
    pub port: Option<u16>,
    /// Port of the second slot.
    pub second_port: Option<u16>,
    /// Further paths that outlast a release.
    #[serde(default)]
    pub persist: BTreeSet<String>,
    /// Kind for which commands prepare the servers.
    pub kind: Option<GroupKind>,
    /// Whether each server is meant to have its own files in `persist`.
    pub separate_files: Option<bool>,
    /// Further paths in containers whose databases a deployment may discard. An empty list revokes all.
    pub disposable: Option<BTreeSet<String>>,
    /// Further servers.
    #[serde(default)]
    pub servers: Vec<NodeName>,
    /// Further servers that may give the group to the balancer beside them.
    #[serde(default)]
    pub balancers: Vec<NodeName>,
    /// Place of the builds: "any" server of the group, or {"server": NAME}.
    pub builder: Option<BuildLocation<NodeName>>,
    /// Domains in place of the present ones. `baton server prepare` gives them to a balancer.
    pub domains: Option<GroupDomains>,
    /// Outer balancer in place of the present one. `baton server prepare` gives each server its nginx for that.
    pub behind: Option<ExternalBalancer>,
    /// Person who acts.
    pub person: String,
}

impl DefinitionRequest {
    /// Adds the request's settings to `document`.
    pub fn add_to(self, document: &mut GroupDocument) {
        document.port = self.port.or(document.port);
        document.second_port = self.second_port.or(document.second_port);
        document.persist.extend(self.persist);
        document.kind = self.kind.or(document.kind);
        document.separate_files = self.separate_files.unwrap_or(document.separate_files);
        match self.disposable {
            Some(paths) if paths.is_empty() => document.disposable.clear(),
            paths => document.disposable.extend(paths.into_iter().flatten()),
        }
        document.servers.extend(self.servers);
        document.balancers.extend(self.balancers);
        if let Some(builder) = self.builder {
            document.builder = builder.server();
        }
        if let Some(GroupDomains { names, has_own_certificate }) = self.domains {
            (document.domains, document.own_certificate) = (names, has_own_certificate);
        }
        document.set_external_balancer(self.behind.or(document.external_balancer()));
    }
}

/// Request to change `vars` and variables.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
pub struct SettingsRequest {
    /// New values of placeholders; null removes one.
    #[serde(default)]
    pub vars: BTreeMap<String, Option<String>>,
    /// New environment variables; null removes one.
    #[serde(default)]
    pub variables: BTreeMap<String, Option<Secret>>,
    /// Whether builds get these variables. Without it, each one stays as it is.
    pub build: Option<bool>,
    /// Whether only builds get these variables, and the service does not.
    #[serde(default)]
    pub build_only: bool,
    /// Names among these variables that builds get, too, whatever holds for the others.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub for_builds: BTreeSet<String>,
    /// Whether the change waits for the next deployment or restart.
    #[serde(default)]
    pub no_restart: bool,
    /// Whether the error guard leaves the rollout alone.
    #[serde(default)]
    pub no_error_guard: bool,
    /// Whether the values from before the last change come back, in place of any new ones.
    #[serde(default)]
    pub undo: bool,
    /// Whether the answer only names what would change.
    #[serde(default)]
    pub dry_run: bool,
    /// Person who acts.
    pub person: String,
}

/// Request to replace the own lines of a group. It changes no file on any server.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
#[cfg_attr(feature = "schemas", schemars(rename = "LinesRequest"))]
pub struct SnippetsRequest {
    /// All files.
    pub lines: ConfigSnippets,
    /// Whether only the key of this node is checked.
    #[serde(default)]
    pub dry_run: bool,
    /// Person who acts.
    pub person: String,
}

/// Result of a request to change `vars` and variables.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
#[cfg_attr(feature = "schemas", schemars(rename = "SettingsChanged"))]
pub struct SettingsChangeResponse {
    /// Names that have changed. A server that cannot read the present values names all that were set.
    pub changed: Vec<String>,
    /// Rollout that brings the change to the servers, if one has begun.
    pub rollout: Option<String>,
}

/// Settings that the mesh has for a group.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
#[serde(default)]
pub struct SettingsView {
    /// Whether the mesh defines the group. Otherwise each of its servers does.
    pub defined: bool,
    /// Value of `${port}`.
    pub port: Option<u16>,
    /// Port of the second slot.
    pub second_port: Option<u16>,
    /// Directory in which each server shows a release of files.
    pub directory: Option<String>,
    /// Shell command that each server runs after each switch of that directory.
    pub activate: Option<String>,
    /// URL or shell command that tells whether the program works with those files.
    pub check: Option<String>,
    /// The only user who may read those files.
    pub owner: Option<String>,
    /// Paths that outlast a release.
    pub persist: BTreeSet<String>,
    /// Kind for which commands prepare the servers.
    pub kind: Option<GroupKind>,
    /// Whether each server is meant to have its own files in `persist`.
    pub separate_files: bool,
    /// Paths in containers whose data a deployment may discard.
    #[serde(default)]
    pub disposable: BTreeSet<String>,
    /// Problems that stop no deployment, each as `KIND:SUBJECT`.
    #[serde(default)]
    pub intended: BTreeSet<String>,
    /// Servers that an order has put into the group.
    pub servers: BTreeSet<String>,
    /// Servers that an order has named for its balancers.
    pub balancers: BTreeSet<String>,
    /// Server that an order has named for the builds.
    pub builder: Option<String>,
    /// Domains that the balancers serve.
    pub domains: GroupDomains,
    /// Outer balancer, if each server has its own nginx.
    pub behind: Option<ExternalBalancer>,
    /// Settings for nginx, if they are known.
    pub site: Option<SiteSettings>,
    /// Servers that the group has lost, and that serve until their turn.
    pub leaving: BTreeSet<String>,
    /// Programs for which the mesh has a person's own lines.
    pub lines: BTreeSet<SnippetTarget>,
    /// Values of placeholders.
    pub vars: BTreeMap<String, String>,
    /// Names of the changed `vars` and variables that wait for a deployment or a restart.
    pub pending: BTreeSet<String>,
}

impl SettingsView {
    /// Returns the proxies before the group's service.
    pub fn proxy_chain(&self) -> ProxyChain {
        ProxyChain {
            cdn: self.site.iter().flat_map(|site| &site.cdn).copied().collect_set(),
            balancer: ChainBalancer::new(
                self.behind.as_ref(),
                Some(&self.domains),
                self.is_default_server(),
            ),
            kind: self.kind,
            port: self.port,
        }
    }

    /// Returns whether the balancers serve the group without a domain.
    pub fn is_default_server(&self) -> bool {
        self.site.as_ref().is_some_and(|site| site.default_server) && self.domains.names.is_empty()
    }

    /// Returns whether baton writes the whole site on the balancers.
    pub fn has_balancer_site(&self) -> bool {
        self.is_default_server() || !self.domains.names.is_empty()
    }
}

/// Effect of a group's settings on its servers. A server that does not answer says nothing.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
#[cfg_attr(feature = "schemas", schemars(rename = "Effects"))]
pub struct SettingsEffects {
    /// Values that come from the `node.toml` of servers, each line with its servers.
    pub own_values: Vec<String>,
    /// Settings that have no effect, each with its servers and its remedy.
    pub without_effect: Vec<String>,
    /// Sentence about the directories of `persist` and the data in HOME that the servers do not share, unless that is intended.
    pub unshared: Option<String>,
    /// Data that the service has written outside of `persist`, each line with its servers.
    #[serde(default)]
    pub other_data: Vec<String>,
    /// Names of the group's variables that override one in the `baton.toml` of the release in service.
    #[serde(default)]
    pub overriding: BTreeSet<String>,
    /// Paths of `persist` at which the group's only server has data on its own disk, unless separate files are intended.
    #[serde(default)]
    pub local_data: Vec<String>,
    /// Values of an adopted or converted group, if its servers have answered.
    pub adopted: Option<AdoptedLayout>,
}

/// Values that all servers of an adopted or converted group have in their `node.toml`.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
pub struct AdoptedLayout {
    /// Servers of the group.
    pub servers: BTreeSet<NodeName>,
    /// Servers whose balancer baton reads.
    pub balancers: BTreeSet<NodeName>,
    /// Port of the service.
    pub port: Option<u16>,
    /// Port of the second slot.
    pub second_port: Option<u16>,
    /// Paths that outlast a release.
    pub persist: BTreeSet<String>,
}

impl AdoptedLayout {
    /// Adds these values to those that the document has.
    pub fn fill_in(&self, document: &mut GroupDocument) {
        document.servers.extend(self.servers.iter().cloned());
        document.balancers.extend(self.balancers.iter().cloned());
        document.port = document.port.or(self.port);
        document.second_port = document.second_port.or(self.second_port);
        document.persist.extend(self.persist.iter().cloned());
    }
}

/// Environment variable of a group.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
pub struct VariableView {
    /// Name of the variable.
    pub name: String,
    /// Time at which it was set, in seconds since 1970.
    pub set_at: u64,
    /// Whether builds get it.
    pub build: bool,
    /// Whether only builds get it.
    #[serde(default)]
    pub build_only: bool,
    /// Whether all servers are to have this value already.
    pub applied: bool,
}

/// Facts by which a build for a group is reused or made.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
#[cfg_attr(feature = "schemas", schemars(rename = "Builds"))]
pub struct BuildHistory {
    /// Each variable that a build would get now, with the public key of the change that has set it.
    pub variables: BTreeMap<String, KeyId>,
    /// Releases of the mesh and of this server.
    pub releases: Vec<EarlierBuild>,
}

/// State of the setup of a balancer.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
#[serde(tag = "state", rename_all = "kebab-case")]
pub enum BalancerSetup {
    /// Ask again.
    Working,
    /// The balancer has the group.
    Done {
        /// Result and next step, for people.
        words: String,
    },
    /// The balancer does not have the group.
    Failed {
        /// Cause and remedy.
        why: String,
    },
}

impl SettingsView {
    pub(crate) fn from_group(cluster: &ClusterState, group: &Group) -> Self {
        let settings = &group.settings;
        let (document, newest_revision) =
            (group.document.keys.clone(), settings.revision(settings.newest));
        let names =
            |nodes: &BTreeSet<NodeId>| nodes.iter().map(|it| cluster.node_name(*it)).collect_set();
        let upcoming_revision_id = group
            .active_rollout()
            .and_then(|it| it.settings.as_ref())
            .map_or(settings.in_force, |it| it.revision);
        Self {
            defined: group.is_defined,
            servers: names(&document.servers),
            balancers: names(&document.balancers),
            builder: cluster.present_builder(&group.document).map(|it| cluster.node_name(it)),
            port: document.port,
            domains: document.served_domains(),
            behind: document.external_balancer(),
            site: Some(document.site),
            directory: document.directory,
            activate: document.activate,
            check: document.check,
            owner: document.owner,
            leaving: names(&settings.edits.leaving),
            second_port: document.second_port,
            kind: document.kind,
            separate_files: document.separate_files,
            disposable: document.disposable,
            intended: document.intended,
            persist: document.persist,
            lines: settings
                .snippets
                .as_ref()
                .map(|lines| lines.targets.clone())
                .unwrap_or_default(),
            vars: newest_revision.vars.clone(),
            pending: match settings.is_pending() {
                true => settings.revision(upcoming_revision_id).differences(&newest_revision),
                false => BTreeSet::new(),
            },
        }
    }
}

pub fn variables(group: &Group) -> Vec<VariableView> {
    let settings = &group.settings;
    let current_revision = settings.revision(settings.in_force);
    let views = settings.newest_with_build_only().variables.into_iter().map(|(name, variable)| {
        let build_only = settings.variable_scope(&name) == Some(VariableScope::Builds);
        let applied = current_revision.variables.get(&name) == (!build_only).then_some(&variable);
        VariableView {
            name,
            set_at: variable.set_at.0,
            build: variable.for_builds,
            build_only,
            applied,
        }
    });
    views.collect()
}

impl BuildHistory {
    /// Returns the builds that a node knows, compared with the variables of a group.
    pub fn for_group(node: &Node, group: &GroupName) -> Self {
        let registered_headers = node.cluster().releases().iter().map(|(id, it)| (*id, &it.header));
        let local_headers =
            node.agent().release_manager().headers().map(|(signed, header)| (signed.id(), header));
        let mut comparison = node.compare_builds(group);
        let is_revoked = |id| {
            let (cluster, mesh) = (node.cluster(), node.config().mesh);
            cluster.credentials().iter().any(|key| key.is_revoked())
                && cluster.releases().get(&id).is_some_and(|registered_release| {
                    release::verify(&registered_release.signed, mesh, cluster.credentials())
                        .is_err()
                })
        };
        let to_earlier_build = |(id, header): (ReleaseId, &Header)| EarlierBuild {
            id,
            service: header.service.clone(),
            version: header.version.clone(),
            sequence: header.sequence,
            origin: header.origin.clone(),
            sources: header.build.as_ref().map(|it| it.sources),
            other_values: comparison.changed_variables(header),
            is_revoked: is_revoked(id),
        };
        let releases = local_headers
            .chain(registered_headers)
            .collect_map()
            .into_iter()
            .map(to_earlier_build)
            .collect();
        Self { variables: comparison.keys(), releases }
    }
}

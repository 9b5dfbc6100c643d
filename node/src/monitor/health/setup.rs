//! Compares this server's setup with the cluster state. It finds drift (binaries and files that its
//! groups need, but that are missing or changed) and settings that exist only on this server's
//! disk.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::DirEntry;

use baton_api::health::LocalSetup;
use baton_balancer::binary;
use baton_balancer::domains::SiteGrant;
use baton_base::collect::CollectTree as _;
use baton_base::id::GroupName;
use baton_document::activation::Activation;
use baton_document::kind::GroupKind;
use baton_document::site::SiteSettings;
use baton_host::config::{Config, GroupConfig};
use baton_host::nginx::site_settings::HopSettings;
use baton_host::{follower_state, site, snippet_files};
use baton_operations::proxy_chain::{ChainRole, NginxHop, ProxyChain};
use baton_protocol::node::Node;
use baton_service::settings_support::is_activation_outdated;
use baton_traffic::site::snippets::{ConfigSnippets, SnippetTarget};

/// What the cluster state expects of this server.
pub(super) struct ExpectedSetup {
    groups: BTreeMap<GroupName, ExpectedGroup>,
    removed: BTreeSet<GroupName>,
}

struct ExpectedGroup {
    /// Kind of group for which this server was provisioned.
    kind: Option<GroupKind>,
    needs_certbot: bool,
    /// The group's config snippets, if this server can read them.
    snippets: Option<ConfigSnippets>,
    snippet_targets: BTreeSet<SnippetTarget>,
    site: SiteSettings,
    hops: Vec<NginxHop>,
    /// The group's directory and activation command, with this server's settings.
    activation: Option<(Activation, GroupConfig)>,
}

impl ExpectedSetup {
    pub(super) fn new(node: &Node, config: &Config) -> Self {
        let (cluster, local_id) = (node.cluster(), node.id());
        let local_groups = cluster.groups().iter().filter(|(_, group)| {
            group.members.contains_key(&local_id) || group.lists_balancer(local_id)
        });
        let groups = local_groups.map(|(name, group)| {
            let document = &group.document;
            let provisioned_kind =
                config.groups.get(name).and_then(baton_service::settings_support::provisioned_kind);
            let role = ChainRole {
                serves: group.members.contains_key(&local_id),
                balances: group.lists_balancer(local_id),
            };
            let expected = ExpectedGroup {
                kind: document.kind.filter(|kind| provisioned_kind == Some(*kind)),
                needs_certbot: role.balances
                    && !document.domains.is_empty()
                    && !document.own_certificate,
                activation: config.groups.get(name).map(|it| (document.activation(), it.clone())),
                snippets: node.snippets(name),
                snippet_targets: group.snippet_targets(local_id),
                site: document.site.clone(),
                hops: ProxyChain::from(document).hops(role),
            };
            (name.clone(), expected)
        });
        let configured_groups = config
            .groups
            .keys()
            .chain(config.builds.keys())
            .chain(config.balancer.groups().map(|(name, _)| name));
        Self {
            groups: groups.collect_map(),
            removed: configured_groups
                .filter(|name| cluster.check_joinable(name, local_id).is_err())
                .cloned()
                .collect_set(),
        }
    }

    /// Returns what is missing or differs for each group. Does blocking I/O.
    pub(super) fn drift(&self) -> BTreeMap<GroupName, Vec<String>> {
        let drift_by_group =
            self.groups.iter().map(|(group, expected)| (group.clone(), expected.drift(group)));
        drift_by_group.filter(|(_, names)| !names.is_empty()).collect_map()
    }

    /// Returns the units that baton has enabled, and that are disabled. Does blocking I/O.
    pub(super) fn disabled_units(&self) -> Vec<String> {
        let has_nginx = self.groups.values().any(|group| !group.hops.is_empty());
        let units = [("baton", baton_service::systemd::runs_this_process()), ("nginx", has_nginx)];
        let needed_units =
            units.into_iter().filter(|(_, is_needed)| *is_needed).map(|(unit, _)| unit);
        needed_units
            .filter(|unit| baton_api::systemctl::is_disabled(unit))
            .map(str::to_owned)
            .collect()
    }

    /// Returns the groups whose files nginx should serve while nginx is not running. They have no
    /// probe, so nothing else would show that. Does blocking I/O.
    pub(super) fn stopped_sites(&self) -> Vec<GroupName> {
        let sites = self
            .groups
            .iter()
            .filter(|(_, expected)| expected.kind.is_some_and(GroupKind::is_site));
        let sites = Vec::from_iter(sites.map(|(group, _)| group.clone()));
        if sites.is_empty() || is_nginx_running() { Vec::new() } else { sites }
    }

    /// Returns the settings that exist only on this server's disk. Does blocking I/O.
    pub(super) fn local_setup(&self, config: &Config, all_groups: &[GroupName]) -> LocalSetup {
        let local_only_snippets = self.groups.iter().filter_map(|(group, expected)| {
            let stored = expected.snippets.as_ref()?;
            let paths = Vec::from_iter(
                snippet_files::read_local(group)
                    .0
                    .into_keys()
                    .filter(|path| !stored.0.contains_key(path)),
            );
            (!paths.is_empty()).then(|| (group.clone(), paths))
        });
        let followers = follower_state::load(&config.data_dir, all_groups);
        LocalSetup {
            notifications: config.notifications.keys().cloned().collect(),
            follows: followers
                .into_iter()
                .map(|state| (state.group, state.arguments))
                .collect_map(),
            lines: local_only_snippets.collect_map(),
            removed_groups: self.removed.iter().cloned().collect(),
            outdated_sites: (self.groups.iter())
                .filter(|(group, expected)| expected.has_outdated_site(group))
                .map(|(group, _)| group.clone())
                .collect(),
        }
    }
}

/// Scans the processes only if systemd does not run nginx, because an admin may have started it in
/// another way.
fn is_nginx_running() -> bool {
    let is_nginx = |process: DirEntry| {
        std::fs::read(process.path().join("comm")).is_ok_and(|name| name == b"nginx\n")
    };
    super::is_running("nginx.service")
        || std::fs::read_dir("/proc").map_or(true, |processes| processes.flatten().any(is_nginx))
}

impl ExpectedGroup {
    /// Returns whether a site believes the scheme of a client, or does not believe that of the CDN.
    fn has_outdated_site(&self, group: &GroupName) -> bool {
        self.hops.iter().any(|hop| match hop {
            NginxHop::Files { .. } => std::fs::read_to_string(site::nginx_file(group))
                .is_ok_and(|text| site::believes_any_scheme(&text)),
            NginxHop::Balancer | NginxHop::Server => {
                let grant = SiteGrant::load(group).ok().flatten();
                !self.site.cdn.is_empty() && grant.is_some_and(|grant| grant.cdn.is_empty())
            }
        })
    }

    fn drift(&self, group: &GroupName) -> Vec<String> {
        let (is_site, is_php) =
            (self.kind.is_some_and(GroupKind::is_site), self.kind == Some(GroupKind::Php));
        let binaries = [
            self.kind.map(|kind| if is_site { "nginx" } else { kind.name() }),
            self.needs_certbot.then_some("certbot"),
        ];
        let binaries = binaries.into_iter().flatten().filter(|name| binary::find(name).is_none());
        let php = (is_php && site::php_fpm().is_none()).then_some("php-fpm");
        let files =
            [is_site.then(|| site::nginx_file(group)), is_php.then(|| site::pool_file(group))];
        let snippet_paths =
            self.snippets.iter().filter(|snippets| !snippets.0.is_empty()).flat_map(|snippets| {
                [
                    snippet_files::differing_paths(
                        group,
                        &snippets.for_targets(&self.snippet_targets),
                    ),
                    snippet_files::obsolete_paths(group, snippets),
                ]
                .concat()
            });
        let outdated_settings_files = self
            .hops
            .iter()
            .flat_map(|&hop| HopSettings { group, hop, settings: &self.site }.outdated_files())
            .map(|(path, _)| path);
        let files = files
            .into_iter()
            .flatten()
            .filter(|file| !file.exists())
            .chain(snippet_paths)
            .chain(outdated_settings_files);
        let activation = self
            .activation
            .iter()
            .filter(|(activation, config)| is_activation_outdated(group, config, activation));
        binaries
            .chain(php)
            .chain(activation.map(|_| "directory, activate, check or owner in node.toml"))
            .map(str::to_owned)
            .chain(files.map(|file| file.display().to_string()))
            .collect()
    }
}

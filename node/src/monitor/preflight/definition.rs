//! Preflight query for a new group definition: which ports a server would use, whether it is
//! provisioned for the definition, and which data it would leave behind.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use baton_api::wait::observe_until;
use baton_balancer::domains::SiteGrant;
use baton_base::collect::CollectTree as _;
use baton_base::id::{GroupName, NodeId};
use baton_base::time::Instant;
use baton_document::kind::GroupKind;
use baton_document::ports::slot_ports;
use baton_document::stored::LocalDefinition;
use baton_document::stored::StoredDocument;
use baton_document::stored_v7;
use baton_host::config::Config;
use baton_host::nginx::site_settings::HopSettings;
use baton_host::provisioning_records::UnfinishedProvisioning;
use baton_host::{site, tcp_table};
use baton_operations::preview::ServerPreflight;
use baton_operations::proxy_chain::{ChainRole, NginxHop, ProxyChain};
use baton_protocol::node::Node;
use baton_service::settings_support::is_activation_outdated;
use baton_spec::service::ReadinessProbe;
use baton_traffic::balancer::ports::Ports;
use futures::{StreamExt as _, stream};
use serde::{Deserialize, Serialize};

use crate::driver::NodeHandle;
use crate::monitor::query::NodeQuery;

/// The server may have to wait for a container engine.
const QUERY_TIMEOUT: Duration = Duration::from_secs(5);

const CONCURRENT_QUERIES_MAX: usize = 32;

#[derive(Clone, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct DefinitionPreflightQuery {
    #[serde(rename = "fit_for")]
    pub(crate) group: GroupName,
    #[serde(with = "stored_v7::definition")]
    pub(crate) definition: StoredDocument,
}

impl DefinitionPreflightQuery {
    /// Returns the responses of the servers that give one. A server without a response is retried
    /// until `retry_timeout` has passed.
    pub(crate) async fn send_to(
        self,
        node: &NodeHandle,
        servers: BTreeSet<NodeId>,
        retry_timeout: Duration,
    ) -> BTreeMap<NodeId, ServerPreflight> {
        let query = &NodeQuery::DefinitionPreflight(Box::new(self));
        let deadline = std::time::Instant::now() + retry_timeout;
        let responses = stream::iter(servers).map(|server| async move {
            let ask = || node.ask(server, query, QUERY_TIMEOUT);
            let time_left = deadline.saturating_duration_since(std::time::Instant::now());
            Some((server, observe_until(time_left, ask, Option::is_some).await?))
        });
        responses
            .buffer_unordered(CONCURRENT_QUERIES_MAX)
            .filter_map(std::future::ready)
            .collect()
            .await
    }

    pub(in crate::monitor) fn respond(
        self,
        node: &Node,
        now: Instant,
        config: Arc<Config>,
    ) -> impl Future<Output = Option<ServerPreflight>> + use<> {
        let (local_id, group, new_definition) =
            (node.id(), node.cluster().groups().get(&self.group), &self.definition);
        let old_definition = group.map(|group| group.document.clone()).unwrap_or_default();
        let is_leaving = old_definition.servers.contains(&local_id)
            && !new_definition.servers.contains(&local_id);
        let serves = new_definition.servers.contains(&local_id)
            || (!is_leaving && group.is_some_and(|group| group.members.contains_key(&local_id)));
        let (role, leaves_data) = (
            (serves, new_definition.balancers.contains(&local_id)),
            is_leaving || !old_definition.persist.is_subset(&new_definition.persist),
        );
        let slot = node
            .agent()
            .report(now)
            .services
            .get(&self.group)
            .map(|service| service.slot)
            .unwrap_or_default();
        let has_current_log = node.agent().has_current_log();
        let mut sources = config.sources.clone();
        let desired = crate::reload::desired_definitions(node, now, &sources);
        sources.definitions = desired.unwrap_or(sources.definitions);
        let is_log_behind = old_definition.layout() != new_definition.layout();
        async move {
            let is_loaded = sources.resolve(&config.data_dir).get(&self.group)
                == config.groups.get(&self.group);
            let data_locations = match config.groups.get(&self.group).filter(|_| leaves_data) {
                Some(settings) => {
                    baton_service::user_data::group_locations(&self.group, settings).await
                }
                None => Vec::new(),
            };
            let preflight = tokio::task::spawn_blocking(move || self.inspect_server(&config, role))
                .await
                .ok()??;
            has_current_log.then_some(ServerPreflight {
                slot,
                awaits_reload: serves && (is_log_behind || !is_loaded),
                data_paths: data_locations,
                ..preflight
            })
        }
    }

    /// Does blocking I/O.
    fn inspect_server(
        &self,
        config: &Config,
        (serves, balances): (bool, bool),
    ) -> Option<ServerPreflight> {
        let Self { group, definition } = self;
        // Provisioning writes node.toml, but the daemon loads that file only when the operator
        // command arrives. So read it from disk.
        let mut sources = baton_service::adopted::changes::local_config(&config.data_dir)
            .unwrap_or_else(|| config.clone())
            .sources;
        sources.definitions.insert(
            group.clone(),
            LocalDefinition { layout: definition.layout(), lists_this_server: true },
        );
        let settings = sources.resolve(&config.data_dir).remove(group)?;
        let ports = Ports {
            service: settings.vars.get("port").and_then(|port| port.parse().ok()),
            agent_check: None,
            side_by_side: settings.side_by_side(),
        };
        let listening_ports =
            tcp_table::listening().ok()?.into_iter().map(|socket| socket.local.port());
        let (kind, grant) =
            (definition.kind.filter(|_| serves), SiteGrant::load(group).ok().flatten());
        let hops = ProxyChain::from(definition).hops(ChainRole { serves, balances });
        let has_proxy_site = hops.iter().any(|hop| !matches!(hop, NginxHop::Files { .. }));
        // All must hold: the kind of service, a site's port, the external balancer, the CDN, the
        // domains, nginx's settings files, the activation, and no interrupted provisioning.
        let provisioning_checks = [
            kind.is_none() || kind == baton_service::settings_support::provisioned_kind(&settings),
            !kind.is_some_and(GroupKind::is_site)
                || ports.service.is_some_and(|port| site::has_port(group, port)),
            !serves
                || !definition.has_external_balancer()
                || grant
                    .as_ref()
                    .is_some_and(|grant| grant.external_balancer == definition.external_balancer()),
            grant.as_ref().is_none_or(|grant| !has_proxy_site || grant.cdn == definition.site.cdn),
            !balances
                || grant.map(|grant| (grant.domains, grant.is_default_server)).unwrap_or_default()
                    == (definition.served_domains(), definition.site.default_server),
            hops.into_iter().all(|hop| {
                HopSettings { group, hop, settings: &definition.site }.outdated_files().is_empty()
            }),
            !serves || !is_activation_outdated(group, &settings, &definition.activation()),
            !UnfinishedProvisioning::path(group).exists(),
        ];
        Some(ServerPreflight {
            ports,
            listening_ports: listening_ports
                .filter(|port| slot_ports(ports).contains(&Some(*port)))
                .collect_set(),
            is_prepared: !provisioning_checks.contains(&false),
            is_adopted: settings.unit.is_adopted(),
            is_converted: settings.converted.is_some(),
            has_fixed_port: baton_source::definition::current_spec(&config.data_dir, group).is_some_and(|spec| {
                matches!(&spec.ready.probe, ReadinessProbe::Http(it) | ReadinessProbe::Tcp(it) if !it.contains("${port}"))
            }),
            lacks_table: !sources.has_node_toml_section(group),
            lacks_balancer_program: balances
                && baton_balancer::remote_setup::has_no_custom_balancer(group),
            ..ServerPreflight::default()
        })
    }
}

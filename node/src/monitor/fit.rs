//! Question what a definition would mean for a server.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use baton_balancer::domains::Grant;
use baton_base::collect::CollectTree as _;
use baton_base::id::{GroupName, NodeId};
use baton_base::time::Instant;
use baton_host::config::Config;
use baton_host::nginx::site_settings::Hop;
use baton_host::preparation_records::Unfinished;
use baton_host::{site, tcp_table};
use baton_protocol::node::Node;
use baton_rollout::cluster::document::ports::slot_ports;
use baton_rollout::cluster::document::preview::ServerPreflight;
use baton_rollout::cluster::group::Ports;
use baton_rollout::cluster::settings::definition::{GroupDefinition, GroupKind, LocalDefinition};
use futures::{StreamExt as _, stream};
use serde::{Deserialize, Serialize};

use super::query::Query;
use crate::driver::NodeHandle;

/// Time for an answer, which may need one of an engine.
const ANSWERS_WITHIN: Duration = Duration::from_secs(5);

/// Pause before a server without an answer is asked again.
const ASK_EVERY: Duration = Duration::from_millis(250);

/// Servers that are asked at once.
const AT_ONCE_MAX: usize = 32;

#[derive(Clone, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Question {
    pub(crate) fit_for: GroupName,
    pub(crate) definition: GroupDefinition,
}

impl Question {
    /// Returns the answers of those of these servers that give one.
    pub(crate) async fn ask(
        self,
        node: &NodeHandle,
        servers: BTreeSet<NodeId>,
        patience: Duration,
    ) -> BTreeMap<NodeId, ServerPreflight> {
        let question = &Query::Fit(Box::new(self)).encode();
        let began = std::time::Instant::now();
        let answers = stream::iter(servers).map(|server| async move {
            loop {
                let answer = node.ask(server, question.clone(), ANSWERS_WITHIN).await;
                let fit = answer.and_then(|answer| serde_json::from_slice(&answer).ok());
                if fit.is_some() || began.elapsed() >= patience {
                    return Some((server, fit?));
                }
                tokio::time::sleep(ASK_EVERY).await;
            }
        });
        answers.buffer_unordered(AT_ONCE_MAX).filter_map(std::future::ready).collect().await
    }

    pub(super) fn answer(
        self,
        node: &Node,
        now: Instant,
        config: Arc<Config>,
    ) -> impl Future<Output = Option<ServerPreflight>> + use<> {
        let (own, group, new) =
            (node.id(), node.cluster().groups().get(&self.fit_for), &self.definition);
        let old = group.and_then(|group| group.settings.definition.clone()).unwrap_or_default();
        let leaves = old.servers.contains(&own) && !new.servers.contains(&own);
        let serves = new.servers.contains(&own)
            || (!leaves && group.is_some_and(|group| group.members.contains_key(&own)));
        let (role, leaves_data) = (
            (serves, new.balancers.contains(&own)),
            leaves || !old.layout.persist.is_subset(&new.layout.persist),
        );
        let slot = node
            .agent()
            .report(now)
            .services
            .get(&self.fit_for)
            .map(|service| service.slot)
            .unwrap_or_default();
        let is_current = node.agent().has_current_log();
        async move {
            let data = match config.groups.get(&self.fit_for).filter(|_| leaves_data) {
                Some(settings) => baton_service::data::places_of(&self.fit_for, settings).await,
                None => Vec::new(),
            };
            let fit =
                tokio::task::spawn_blocking(move || self.look(&config, role)).await.ok()??;
            is_current.then_some(ServerPreflight { slot, data, ..fit })
        }
    }

    /// Blocks.
    fn look(&self, config: &Config, (serves, balances): (bool, bool)) -> Option<ServerPreflight> {
        let Self { fit_for: group, definition } = self;
        // A preparation writes node.toml, which the daemon reads only with the order.
        let mut sources = baton_service::adopted::changes::config_here(&config.data_dir)
            .unwrap_or_else(|| config.clone())
            .sources;
        sources.definitions.insert(
            group.clone(),
            LocalDefinition { layout: definition.layout.clone(), is_named: true },
        );
        let settings = sources.resolve(&config.data_dir).remove(group)?;
        let ports = Ports {
            service: settings.vars.get("port").and_then(|port| port.parse().ok()),
            agent_check: None,
            side_by_side: settings.side_by_side(),
        };
        let listening = tcp_table::listening().ok()?.into_iter().map(|socket| socket.local.port());
        let (kind, grant) =
            (definition.layout.kind.filter(|_| serves), Grant::load(group).ok().flatten());
        let checks = [
            kind.is_none() || kind == baton_service::effect::kind_of(&settings),
            !kind.is_some_and(GroupKind::is_site)
                || ports.service.is_some_and(|port| site::has_port(group, port)),
            !serves
                || definition.behind.is_none()
                || grant.as_ref().is_some_and(|grant| grant.behind == definition.behind),
            !balances
                || grant.map(|grant| (grant.domains, grant.is_default_server)).unwrap_or_default()
                    == (
                        definition.domains.clone().unwrap_or_default(),
                        definition.site.default_server,
                    ),
            hops(definition, (serves, balances))
                .iter()
                .all(|hop| hop.differing(group, &definition.site).is_empty()),
            !Unfinished::path(group).exists(),
        ];
        Some(ServerPreflight {
            ports,
            listening: listening
                .filter(|port| slot_ports(ports).contains(&Some(*port)))
                .collect_set(),
            is_prepared: !checks.contains(&false),
            is_adopted: settings.unit.is_adopted(),
            is_bare: balances && baton_balancer::invitation::is_bare(group),
            ..ServerPreflight::default()
        })
    }
}

/// Returns the places of a server's nginx, given whether it serves a group and whether it balances it.
pub(super) fn hops(definition: &GroupDefinition, role: (bool, bool)) -> Vec<Hop> {
    Hop::all(
        definition.layout.kind,
        (definition.has_balancer_site(), definition.behind.is_some()),
        role,
    )
}

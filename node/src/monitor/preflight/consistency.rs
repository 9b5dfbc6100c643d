//! Checks that a server which is new in a group is consistent with the group: it must have the
//! config snippets, and share the storage of the other servers. The result goes to the log, which
//! lets the server start once it is consistent.

use std::time::{Duration, Instant};

use baton_base::id::NodeId;
use baton_host::snippet_files;
use baton_operations::shared_storage::without_evidence;
use baton_protocol::node::{Node, Operation};
use baton_rollout::group::state::Group;
use baton_rollout::settings::consistency::ConsistencyReport;
use baton_rollout::settings::state::{Consistency, Inconsistency};
use baton_traffic::site::snippets::ConfigSnippets;
use futures::future::join_all;
use tokio::net::TcpStream;
use tokio::time::timeout;

use super::shared_storage;
use crate::driver::NodeHandle;

const POLL_INTERVAL: Duration = Duration::from_secs(2);

/// Time that the other servers get to connect, and to pass on the key for the config snippets.
const PEER_GRACE_PERIOD: Duration = Duration::from_secs(20);

/// Applies to connections to the service of an unreachable server.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);

/// Number of servers in service whose storage is compared.
const COMPARED_SERVERS_MAX: usize = 3;

struct ConsistencyCheck {
    /// The report that the log currently has.
    logged_report: ConsistencyReport,
    /// Config snippets that this server must have, or `None` if it cannot read them.
    snippets: Option<ConfigSnippets>,
    /// Servers in service whose storage is compared with this one's, the connected ones first.
    compared_servers: Vec<NodeId>,
    /// Set if the leader has found that none of the other servers is serving: the addresses of
    /// their services, and the paths in `persist`.
    sole_candidate_check: Option<(Vec<String>, String)>,
}

/// Reports the results to the log until the node stops.
pub(in crate::monitor) async fn report(node: NodeHandle) {
    let mut pending_since = Instant::now();
    while let Some(pending_checks) = node.inspect(|state, _| ConsistencyCheck::pending(state)).await
    {
        if pending_checks.is_empty() {
            pending_since = Instant::now();
        }
        for check in pending_checks {
            let consistency = check.run(&node, pending_since.elapsed() < PEER_GRACE_PERIOD).await;
            if let Some(consistency) =
                consistency.filter(|consistency| *consistency != check.logged_report.consistency)
            {
                // If the report does not reach the log, the next poll repeats it.
                let _ = node
                    .submit(Operation::ReportConsistency(ConsistencyReport {
                        consistency,
                        ..check.logged_report
                    }))
                    .await;
            }
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

impl ConsistencyCheck {
    fn pending(state: &Node) -> Vec<Self> {
        let (cluster, node) = (state.cluster(), state.id());
        let checks = cluster.groups().iter().filter_map(|(name, group)| {
            let (consistency, snippet_targets) = (
                Consistency::Lacks(cluster.inconsistency(group, node)?),
                group.snippet_targets(node),
            );
            let key = group.settings.snippets.as_ref().map(|snippets| snippets.key);
            let mut others =
                Vec::from_iter(group.counted_members().filter(|_| group.may_share_storage()));
            others
                .sort_by_cached_key(|other| state.connected().all(|connected| connected != *other));
            others.truncate(COMPARED_SERVERS_MAX);
            Some(Self {
                logged_report: ConsistencyReport {
                    group: name.clone(),
                    node,
                    snippets_key: key,
                    consistency,
                    person: String::new(),
                },
                snippets: if snippet_targets.is_empty() {
                    Some(ConfigSnippets::default())
                } else {
                    state.snippets(name).map(|snippets| snippets.for_targets(&snippet_targets))
                },
                compared_servers: others,
                sole_candidate_check: group.is_only_candidate(node).then(|| {
                    let persist = group.document.persist.iter();
                    (
                        disconnected_service_addresses(state, group),
                        Vec::from_iter(persist.cloned()).join(", "),
                    )
                }),
            })
        });
        checks.collect()
    }

    /// Returns `None` if the result is not known yet. `in_grace_period` says that
    /// [`PEER_GRACE_PERIOD`] has not passed.
    async fn run(&self, node: &NodeHandle, in_grace_period: bool) -> Option<Consistency> {
        let Some(snippets) = self.snippets.clone() else {
            return (!in_grace_period).then_some(Consistency::Lacks(Inconsistency::Lines));
        };
        let group = self.logged_report.group.clone();
        if !tokio::task::spawn_blocking(move || snippet_files::are_active(&group, &snippets))
            .await
            .ok()?
        {
            return Some(Consistency::Lacks(Inconsistency::Lines));
        }
        if self.compared_servers.is_empty() {
            return Some(Consistency::Equal);
        }
        if let Some((addresses, paths)) = &self.sole_candidate_check {
            // A service keeps running without its daemon, and the leader cannot always see that.
            let connect = |address| timeout(CONNECT_TIMEOUT, TcpStream::connect(address));
            let attempts = join_all(Vec::from_iter(addresses.iter().cloned().map(connect))).await;
            let is_served = attempts.iter().any(|attempt| matches!(attempt, Ok(Ok(_))));
            return Some(if is_served {
                Consistency::Lacks(Inconsistency::Files(paths.clone()))
            } else {
                Consistency::Equal
            });
        }
        let (group, new_server) = (&self.logged_report.group, self.logged_report.node);
        let result = match (
            shared_storage::compare(node, group, new_server, &self.compared_servers).await,
            self.compared_servers.as_slice(),
        ) {
            (None | Some(Consistency::Equal), [only_server]) => {
                shared_storage::compare_with_only_server(node, group, new_server, *only_server)
                    .await
            }
            (comparison, _) => comparison,
        };
        result.or(without_evidence(&self.logged_report.consistency, in_grace_period))
    }
}

/// Returns the service addresses of the group's servers to which this node has no connection.
fn disconnected_service_addresses(state: &Node, group: &Group) -> Vec<String> {
    let mut addresses = Vec::new();
    for node in
        group.counted_members().filter(|node| state.connected().all(|connected| connected != *node))
    {
        let (Some(server), Some(member)) =
            (state.cluster().members().get(&node), group.members.get(&node))
        else {
            continue;
        };
        for (host, _) in
            server.addresses.iter().filter_map(|address| address.as_str().rsplit_once(':'))
        {
            let ports =
                member.ports.balanced_slots().filter_map(|slot| member.ports.for_slot(slot));
            addresses.extend(ports.map(|port| format!("{host}:{port}")));
        }
    }
    addresses
}

//! Comparison of this server with each group in which it is new. The log lets it start once the two are equal.

use std::time::{Duration, Instant};

use baton_base::id::NodeId;
use baton_base::level::Level;
use baton_host::snippet_files;
use baton_protocol::node::{Node, Operation};
use baton_rollout::cluster::group::Group;
use baton_rollout::cluster::settings::consistency::{
    Consistency, ConsistencyReport, Inconsistency,
};
use baton_rollout::cluster::settings::snippets::ConfigSnippets;
use futures::future::join_all;
use tokio::net::TcpStream;
use tokio::time::timeout;

use super::shared_storage;
use crate::driver::NodeHandle;

const POLL_INTERVAL: Duration = Duration::from_secs(2);

/// Time for the other servers to connect, and to pass the key of the lines on.
const PEER_GRACE_PERIOD: Duration = Duration::from_secs(20);

/// Time limit for a connection to the service of a silent server.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);

/// Servers in service whose storage is compared.
const COMPARED_SERVERS_MAX: usize = 3;

struct ConsistencyCheck {
    /// State of the log.
    logged: ConsistencyReport,
    /// Lines that this server must have; `None` if it cannot read them.
    snippets: Option<ConfigSnippets>,
    others: Vec<NodeId>,
    level: Level,
    /// Addresses of the others' services, and the paths of `persist`, if the leader has found that none of them serves.
    last_check: Option<(Vec<String>, String)>,
}

/// Keeps the log up to date, until the node ends.
pub(super) async fn report(node: NodeHandle) {
    let mut since = Instant::now();
    while let Some(due) = node.inspect(|state, _| ConsistencyCheck::pending(state)).await {
        if due.is_empty() {
            since = Instant::now();
        }
        for check in due {
            let consistency = check.run(&node, since.elapsed() < PEER_GRACE_PERIOD).await;
            if let Some(consistency) =
                consistency.filter(|consistency| *consistency != check.logged.parity)
            {
                // The next look repeats a report that has not reached the log.
                let _ = node
                    .submit(Operation::ReportConsistency(ConsistencyReport {
                        parity: consistency,
                        ..check.logged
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
        let due = cluster.groups().iter().filter_map(|(name, group)| {
            let (consistency, parts) = (
                Consistency::Lacks(cluster.inconsistency(group, node)?),
                group.snippet_targets(node),
            );
            let key = group.settings.lines.as_ref().map(|snippets| snippets.key);
            let mut others = Vec::from_iter(group.counted().filter(|_| group.may_share_storage()));
            others
                .sort_by_cached_key(|other| state.connected().all(|connected| connected != *other));
            others.truncate(COMPARED_SERVERS_MAX);
            Some(Self {
                logged: ConsistencyReport {
                    group: name.clone(),
                    node,
                    lines: key,
                    parity: consistency,
                    person: String::new(),
                },
                snippets: if parts.is_empty() {
                    Some(ConfigSnippets::default())
                } else {
                    state.snippets(name).map(|snippets| snippets.for_targets(&parts))
                },
                others,
                level: cluster.level(),
                last_check: group.is_only_candidate(node).then(|| {
                    let persist = group
                        .settings
                        .definition
                        .iter()
                        .flat_map(|definition| &definition.layout.persist);
                    (
                        disconnected_service_addresses(state, group),
                        Vec::from_iter(persist.cloned()).join(", "),
                    )
                }),
            })
        });
        due.collect()
    }

    /// Returns `None` if another look may know more.
    async fn run(&self, node: &NodeHandle, is_early: bool) -> Option<Consistency> {
        let Some(snippets) = self.snippets.clone() else {
            return (!is_early).then_some(Consistency::Lacks(Inconsistency::Lines));
        };
        let group = self.logged.group.clone();
        if !tokio::task::spawn_blocking(move || snippet_files::are_active(&group, &snippets))
            .await
            .ok()?
        {
            return Some(Consistency::Lacks(Inconsistency::Lines));
        }
        if self.others.is_empty() {
            return Some(Consistency::Equal);
        }
        if let Some((addresses, paths)) = &self.last_check {
            // A service goes on without its daemon, and the leader cannot always see that.
            let connect = |address| timeout(CONNECT_TIMEOUT, TcpStream::connect(address));
            let attempts = join_all(Vec::from_iter(addresses.iter().cloned().map(connect))).await;
            let is_served = attempts.iter().any(|attempt| matches!(attempt, Ok(Ok(_))));
            return Some(if is_served {
                Consistency::Lacks(Inconsistency::Files(paths.clone()))
            } else {
                Consistency::Equal
            });
        }
        // The silence of the others ends no lack that is known. For files, the leader ends it once no other server serves.
        let waits = is_early
            || matches!(
                self.logged.parity,
                Consistency::Lacks(Inconsistency::Storage(_) | Inconsistency::Files(_))
            );
        let (group, new) = (&self.logged.group, self.logged.node);
        let found = match (
            shared_storage::compare(node, group, new, &self.others).await,
            self.others.as_slice(),
        ) {
            (None | Some(Consistency::Equal), [only]) if self.level >= Level::SEVENTH => {
                shared_storage::compare_with_only_server(node, group, new, *only).await
            }
            (found, _) => found,
        };
        found.or((!waits).then_some(Consistency::Equal))
    }
}

/// Returns the addresses of the services on the group's servers whose daemons this one is not connected to.
fn disconnected_service_addresses(state: &Node, group: &Group) -> Vec<String> {
    let mut addresses = Vec::new();
    for node in group.counted().filter(|node| state.connected().all(|connected| connected != *node))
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

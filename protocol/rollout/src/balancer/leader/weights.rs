//! Checks the weights in a group's load balancers: whether they can send a canary its share of the
//! traffic, and whether they do.

use super::traffic::server_name;
use crate::group::state::Group;
use crate::health::leader::reports::HealthReports;
use crate::state::ClusterState;
use baton_base::id::{GroupName, NodeId, NodeName};
use baton_base::slot::{ServerName, Slot};
use baton_base::time::Instant;
use baton_problem::fix::{Explanation, Fix, explain};
use baton_traffic::balancer::reading::{
    AgentCheckState, BackendServer, NGINX_ALGORITHM_PREFIX, Weighting,
};
use baton_traffic::balancer::weight::Weight;

impl HealthReports {
    /// Returns why a new release cannot get the traffic shares that the group's policy names, with
    /// the fix.
    pub fn traffic_share_blocker(
        &self,
        now: Instant,
        cluster: &ClusterState,
        name: &GroupName,
        group: &Group,
    ) -> Option<Explanation> {
        group.share_of_users(0)?;
        let blocker = if let Some(share) = group.impossible_share() {
            format!(
                "{share} % of the users need all servers of {name}: add a server, or choose smaller --stages"
            ).into()
        } else if group.watchers.is_empty() {
            explain("only HAProxy and nginx can send a share of the users to a canary")
                .append(format!(", and no node reads one for {name}"))
                .suggest(". On its server, run: ", Fix::apply_haproxy(name))
                .suggest(", or: ", Fix::apply_nginx(name))
        } else {
            let (watcher_name, change) =
                self.server_lists(now, cluster, name).find_map(|(watcher_name, servers)| {
                    let names =
                        |node| Slot::BOTH.map(|slot| server_name(cluster, name, node, slot));
                    let mut names = group.counted_members().flat_map(names).flatten();
                    Some((
                        watcher_name,
                        names.find_map(|it| needed_change(&it, servers.get(&it)?))?,
                    ))
                })?;
            format!(
                "the balancer on {watcher_name} cannot send a share of the users to a canary of {name}. In its configuration, {change}, \
                 and reload it"
            ).into()
        };
        let fix = Fix::set_group(name).option("--strategy", "rolling");
        Some(blocker.suggest(". To give all servers their full weight instead: ", fix))
    }

    /// Names a balancer that does not send to `node` with this weight.
    pub(crate) fn weight_mismatch(
        &self,
        now: Instant,
        cluster: &ClusterState,
        name: &GroupName,
        node: NodeId,
        weight: Weight,
    ) -> Option<Explanation> {
        let entry_name = &server_name(cluster, name, node, self.active_slot(name, node))?;
        let has_expected_weight = |server: &BackendServer| {
            server.gets_requests && server.weighting == Weighting::Exact(weight)
        };
        let mut server_lists = self.server_lists_for(now, cluster, name, node);
        let (watcher_name, _) = server_lists
            .find(|(_, servers)| !servers.get(entry_name).is_some_and(has_expected_weight))?;
        let reason = format!(
            "{watcher_name}'s balancer does not send to the canary {entry_name} with the weight {weight}"
        );
        let lead_in = format!(". To find the cause, on {watcher_name}: ");
        Some(explain(reason).suggest(&lead_in, Fix::doctor().on(watcher_name)))
    }

    /// Names a balancer that binds users to the servers of a group by a cookie of its own.
    pub fn sticky_balancer<'a>(
        &'a self,
        now: Instant,
        cluster: &'a ClusterState,
        name: &'a GroupName,
    ) -> Option<&'a NodeName> {
        let mut server_lists = self.server_lists(now, cluster, name);
        server_lists
            .find(|(_, servers)| servers.values().any(|it| it.sticky))
            .map(|(watcher_name, _)| watcher_name)
    }
}

/// Returns the change in the balancer's configuration without which a server cannot get an exact
/// weight.
fn needed_change(name: &ServerName, server: &BackendServer) -> Option<String> {
    match (&server.weighting, server.agent_check) {
        (Weighting::Ignored { algorithm }, _) if algorithm.is_empty() => {
            Some("give the line `stats socket` the option `level operator`, so that baton sees the algorithm".to_owned())
        }
        (Weighting::Ignored { algorithm }, _) => Some(match algorithm.strip_prefix(NGINX_ALGORITHM_PREFIX) {
            Some(method) => format!("remove `{method}` from the upstream"),
            None => format!("change `balance {algorithm}` to `balance roundrobin`"),
        }),
        (Weighting::Scaled { configured }, _) => {
            Some(format!("give the line `server {name}` the option `weight 100` (it has {configured})"))
        }
        (Weighting::Exact(_), AgentCheckState::Missing) => {
            Some(format!("give the line `server {name}` the `agent-check` that baton lb haproxy prints"))
        }
        (Weighting::Exact(_), AgentCheckState::Works | AgentCheckState::Unreachable) => None,
    }
}

//! Checks the weights in a group's load balancers: whether they can send a canary its share of the
//! traffic, and whether they do.

use super::{GroupNodes, GroupTraffic};
use crate::balancer::reading::{AgentCheckState, BackendServer, NGINX_ALGORITHM_PREFIX, Weighting};
use crate::balancer::weight::Weight;
use baton_base::id::{NodeId, NodeName};
use baton_base::slot::{ServerName, Slot};
use baton_problem::fix::{Explanation, Fix, explain};

impl<'a, N: GroupNodes<'a>> GroupTraffic<'a, N> {
    /// Returns why the balancers cannot give each of `servers` an exact share of the users.
    pub fn share_blocker(self, servers: &[NodeId]) -> Option<Explanation> {
        let name = self.name;
        if self.watchers.is_empty() {
            let reason =
                explain("only HAProxy and nginx can send a share of the users to a canary")
                    .append(format!(", and no node reads one for {name}"))
                    .suggest(". On its server, run: ", Fix::apply_haproxy(name));
            return Some(reason.suggest(", or: ", Fix::apply_nginx(name)));
        }
        self.backends().find_map(|(watcher, backend)| {
            let entries =
                servers.iter().flat_map(|node| Slot::BOTH.map(|it| self.entry_name(*node, it)));
            let change = entries.flatten().find_map(|it| needed_change(&it, backend.get(&it)?))?;
            Some(explain(format!(
                "the balancer on {watcher} cannot send a share of the users to a canary of {name}. \
                 In its configuration, {change}, and reload it"
            )))
        })
    }

    /// Names a balancer that does not send to `node` with this weight.
    pub fn weight_mismatch(self, node: NodeId, weight: Weight) -> Option<Explanation> {
        let entry = &self.active_entry_name(node)?;
        let has_weight =
            |it: &BackendServer| it.gets_requests && it.weighting == Weighting::Exact(weight);
        let (watcher, _) =
            self.backends_for(node).find(|(_, it)| !it.get(entry).is_some_and(has_weight))?;
        let reason = format!(
            "{watcher}'s balancer does not send to the canary {entry} with the weight {weight}"
        );
        let lead_in = format!(". To find the cause, on {watcher}: ");
        Some(explain(reason).suggest(&lead_in, Fix::doctor().on(watcher)))
    }

    /// Names a balancer that binds users to the servers by a cookie of its own.
    pub fn sticky_balancer(self) -> Option<&'a NodeName> {
        Some(self.backends().find(|(_, servers)| servers.values().any(|it| it.sticky))?.0)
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

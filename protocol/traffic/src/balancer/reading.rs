//! State of the load balancers in front of a group.
//!
//! The node on each balancer's machine reads its state and reports it ([`BalancerReading`]). The
//! leader combines the readings into the [`InstanceTraffic`] that an instance gets. The agent-check
//! is the connection over which a balancer asks a node for its state and weight.

use core::net::SocketAddr;
use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::balancer::weight::Weight;
use baton_base::codec::{Field, Variant};
use baton_base::id::Round;
use baton_base::mutant::{self, Mutant};
use baton_base::slot::{ServerName, Slot};
use baton_guard::request_counts::RequestCount;
use baton_guard::routes::counts::RouteCount;

/// Prefix of [`Weighting::Ignored::algorithm`] if the balancer is nginx.
pub const NGINX_ALGORITHM_PREFIX: &str = "nginx ";

/// Text after the state of a server that HAProxy's own check has taken down. The result of that
/// check follows.
pub const FAILS_CHECK: &str = ", by its check: ";

/// Whether a report says that HAProxy's own check has taken a server down.
pub fn fails_check(state: &str) -> bool {
    state.contains(FAILS_CHECK)
}

/// Status of one balancer for one group, as read by the node on its machine.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum BalancerStatus {
    /// State of each server, by its name. The balancer sends nothing to other instances.
    Seen(BTreeMap<ServerName, BackendServer>),
    /// The balancer cannot be read.
    Unreadable { reason: String },
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct BalancerReading {
    /// Last report round that the node had seen before the reading started.
    pub round: Round,
    pub status: BalancerStatus,
}

/// State of one server in a load balancer.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct BackendServer {
    /// Whether the balancer sends new requests.
    pub gets_requests: bool,
    /// Whether the balancer still sends requests from clients that a cookie pins to the server. A
    /// weight of 0 does not stop those.
    pub sticky: bool,
    /// Whether the balancer's last health check failed, regardless of the state that the node
    /// reports to it.
    pub fails_check: bool,
    /// Weight with which the balancer sends.
    pub weighting: Weighting,
    /// Requests that run on the server or wait for it.
    pub sessions: u32,
    /// State as the balancer names it, such as `UP` or `MAINT`.
    pub state: String,
    /// Connection from the balancer to the node's agent-check.
    pub agent_check: AgentCheckState,
    /// Requests since the balancer loaded its configuration; `None` if it only forwards TCP and
    /// sees no responses.
    #[serde(with = "Field::<4>")]
    pub requests: Option<RequestCount>,
    /// Whether the balancer's health check reads an HTTP response, instead of only connecting.
    #[serde(with = "Field::<4>")]
    pub has_http_check: bool,
    /// Requests that the balancer is still receiving, and that it can pass on to no other server.
    #[serde(with = "Field::<4>")]
    pub waiting_requests: u32,
    /// Address to which the balancer sends, if the balancer reports it.
    #[serde(with = "Field::<5>")]
    pub address: Option<SocketAddr>,
    /// Always empty. It keeps its place in the encoding.
    #[serde(with = "Field::<5>")]
    pub failing_paths: Vec<(String, u32)>,
    /// Requests that finished since the previous reading; `None` if the balancer reports no paths.
    #[serde(with = "Field::<6>")]
    pub routes: Option<Vec<RouteCount>>,
    /// Requests that have waited for seconds without a response; `None` if unknown.
    #[serde(with = "Field::<6>")]
    pub stalled_requests: Option<u32>,
}

impl BackendServer {
    /// Whether an admin has set the server to maintenance.
    pub fn is_disabled(&self) -> bool {
        self.state.starts_with("MAINT")
    }

    /// Returns text to append to the server's name, such as " at 10.0.0.2". It is empty if the
    /// address is unknown.
    pub fn address_suffix(&self) -> String {
        self.address.map(|it| format!(" at {}", it.ip())).unwrap_or_default()
    }

    /// Returns an idle server that is in use with its full weight.
    pub fn up() -> Self {
        Self {
            gets_requests: true,
            sticky: false,
            fails_check: false,
            weighting: Weighting::Exact(Weight::FULL),
            sessions: 0,
            state: "UP".to_owned(),
            agent_check: AgentCheckState::Works,
            requests: None,
            has_http_check: false,
            waiting_requests: 0,
            address: None,
            failing_paths: Vec::new(),
            routes: None,
            stalled_requests: None,
        }
    }
}

/// How a balancer applies the weight that a node reports to it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Weighting {
    /// The server gets requests in proportion to this weight.
    Exact(Weight),
    /// The balancer scales the weight and rounds it, because the configured weight is not 100.
    Scaled {
        /// Weight in the balancer's configuration.
        configured: u32,
    },
    /// The balancer does not choose servers in proportion to their weights.
    Ignored {
        /// Name of the balancing algorithm; empty if the balancer does not report it.
        algorithm: String,
    },
}

/// Connection from a balancer to a node's agent-check. Without it, the balancer still sends during
/// a drain.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum AgentCheckState {
    /// The connection works, or no problem is known.
    #[default]
    Works,
    /// The balancer cannot connect.
    Unreachable,
    /// The balancer has no agent-check configured.
    Missing,
}

/// Traffic to an instance from all balancers of its group.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum InstanceTraffic {
    /// No balancer was seen to send, and at least one is unknown.
    Unknown,
    /// Every balancer sends to the node.
    Everywhere,
    /// Some balancers send, and others do not or are unknown.
    Somewhere,
    /// No balancer sends to the node.
    Nowhere {
        /// Requests in progress.
        sessions: u32,
        /// Requests that have not reached the node yet, and that no other node can take.
        #[serde(with = "Field::<4>")]
        waiting: u32,
    },
    /// Only clients that a cookie binds to the node still reach it.
    Sticky,
    /// No balancer can be read, and a rollback goes on without them.
    Unread(#[serde(with = "Variant::<5>")] ()),
}

/// Traffic update from the leader to a node that has two instances, or a permit (the permission to
/// take its service out of use).
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct TrafficUpdate {
    /// Traffic from the balancers to each slot.
    pub traffic: [InstanceTraffic; 2],
    /// Oldest round among the readings. The permit holder accepts the update only if this round is
    /// later than the last one it had seen when it instructed its balancers.
    pub round: Round,
    /// Worst agent-check connection of the balancers that send.
    pub agent_check: AgentCheckState,
}

impl TrafficUpdate {
    pub fn for_slot(self, slot: Slot) -> InstanceTraffic {
        slot.pick(self.traffic)
    }

    /// Returns whether no balancer sends to either slot.
    pub fn is_cut_off(self) -> bool {
        self.traffic.iter().all(|traffic| matches!(traffic, InstanceTraffic::Nowhere { .. }))
    }
}

/// Combines what several balancers report about one instance. `sending`, `not_sending` and
/// `unknown` are numbers of balancers.
#[derive(Clone, Copy, Debug, Default)]
pub struct ServerCounters {
    agent_check: AgentCheckState,
    sending: usize,
    not_sending: usize,
    sticky: bool,
    unknown: usize,
    sessions: u32,
    waiting: u32,
}

impl ServerCounters {
    /// Adds the latest status of one balancer; `None` if there is no recent one.
    pub fn add(&mut self, status: Option<&BalancerStatus>, name: &ServerName) {
        let Some(BalancerStatus::Seen(servers)) = status else {
            self.unknown += 1;
            return;
        };
        match servers.get(name) {
            Some(server) if server.gets_requests => {
                self.sending += 1;
                self.agent_check = self.agent_check.max(server.agent_check);
            }
            server => {
                self.not_sending += 1;
                self.sticky |= server.is_some_and(|server| server.sticky);
                let sessions = server.map_or(0, |server| server.sessions);
                self.sessions = self.sessions.saturating_add(sessions);
                self.waiting =
                    self.waiting.saturating_add(server.map_or(0, |it| it.waiting_requests));
            }
        }
    }

    /// Returns the worst agent-check connection of the balancers that send.
    pub fn agent_check(self) -> AgentCheckState {
        self.agent_check
    }

    pub fn traffic(self) -> InstanceTraffic {
        match (self.sending, self.not_sending + self.unknown, self.unknown) {
            (0, _, _) if self.sticky && !mutant::active(Mutant::CookiesIgnored) => {
                InstanceTraffic::Sticky
            }
            (0, _, 0) => {
                InstanceTraffic::Nowhere { sessions: self.sessions, waiting: self.waiting }
            }
            (0, _, _) => InstanceTraffic::Unknown,
            (_, 0, _) => InstanceTraffic::Everywhere,
            _ => InstanceTraffic::Somewhere,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn traffic(statuses: &[Option<BalancerStatus>]) -> InstanceTraffic {
        let (mut counters, node) = (ServerCounters::default(), "web1".parse().unwrap());
        statuses.iter().for_each(|status| counters.add(status.as_ref(), &node));
        counters.traffic()
    }

    fn status(sends: bool, sessions: u32) -> Option<BalancerStatus> {
        let server = BackendServer { gets_requests: sends, sessions, ..BackendServer::up() };
        Some(BalancerStatus::Seen([("web1".parse().unwrap(), server)].into()))
    }

    #[test]
    fn traffic_is_everywhere_or_nowhere_only_if_all_balancers_agree() {
        let unreadable = Some(BalancerStatus::Unreadable { reason: "refused".into() });
        let without_it = Some(BalancerStatus::Seen(BTreeMap::new()));
        for (statuses, expected) in [
            (vec![status(true, 3)], InstanceTraffic::Everywhere),
            (vec![status(true, 3), status(true, 0)], InstanceTraffic::Everywhere),
            (vec![status(true, 0), status(false, 0)], InstanceTraffic::Somewhere),
            (vec![status(true, 0), None], InstanceTraffic::Somewhere),
            (
                vec![status(false, 2), status(false, 1)],
                InstanceTraffic::Nowhere { sessions: 3, waiting: 0 },
            ),
            (vec![without_it], InstanceTraffic::Nowhere { sessions: 0, waiting: 0 }),
            (vec![status(false, 0), None], InstanceTraffic::Unknown),
            (vec![unreadable], InstanceTraffic::Unknown),
        ] {
            assert_eq!(traffic(&statuses), expected, "{statuses:?}");
        }
    }
}

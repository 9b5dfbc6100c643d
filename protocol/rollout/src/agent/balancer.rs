//! State of the load balancers in front of a group: readings of single nodes, and the leader's summary.

use core::net::SocketAddr;
use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::agent::requests::RequestCount;
use crate::agent::routes::RouteCount;
use crate::fleet::canary::Weight;
use crate::slot::{ServerName, Slot};
use baton_base::codec::{Field, Variant};
use baton_base::id::Round;
use baton_base::mutant::{self, Mutant};

/// Beginning of [`Weighting::Ignored::algorithm`] if the balancer is nginx.
pub const OF_NGINX: &str = "nginx ";

/// Status of one balancer for one group, as read by the node beside it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum BalancerStatus {
    /// State of each server, by its name. The balancer sends nothing to other instances.
    Seen(BTreeMap<ServerName, Server>),
    /// The balancer cannot be read.
    Unreadable {
        /// Cause.
        reason: String,
    },
}

/// Balancer status, as reported.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct BalancerReading {
    /// Last round in which the node had been asked before the reading started.
    pub round: Round,
    /// Status that was read.
    pub status: BalancerStatus,
}

/// State of one server in a load balancer.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Server {
    /// Whether the balancer sends new requests.
    pub sends: bool,
    /// Whether the balancer sends the requests of clients that a cookie binds to the server. A weight of 0 does not end that.
    pub sticky: bool,
    /// Whether the balancer's own last health check has failed, whatever the node tells it.
    pub fails_check: bool,
    /// Weight with which the balancer sends.
    pub weighting: Weighting,
    /// Requests that run on the server or wait for it.
    pub sessions: u32,
    /// State as the balancer names it, such as `UP` or `MAINT`.
    pub state: String,
    /// Connection from the balancer to the node's agent-check.
    pub agent: AgentLink,
    /// Requests since the balancer has loaded its configuration; `None` if it forwards only TCP, and sees no answers.
    #[serde(with = "Field::<4>")]
    pub requests: Option<RequestCount>,
    /// Whether the balancer's own health check reads an answer of the service, instead of only connecting.
    #[serde(with = "Field::<4>")]
    pub has_http_check: bool,
    /// Requests that the balancer is still receiving, and that it can pass on to no other server.
    #[serde(with = "Field::<4>")]
    pub waiting: u32,
    /// Address to which the balancer sends, if it tells that.
    #[serde(with = "Field::<5>")]
    pub address: Option<SocketAddr>,
    /// Paths that have failed most often, as version 0.5 reports them. `routes` has taken their place.
    #[serde(with = "Field::<5>")]
    pub failing_paths: Vec<(String, u32)>,
    /// Requests that have ended since the reading before; `None` if the balancer tells no paths.
    #[serde(with = "Field::<6>")]
    pub routes: Option<Vec<RouteCount>>,
    /// Requests that have waited for seconds without any answer, if that is known.
    #[serde(with = "Field::<6>")]
    pub stalled: Option<u32>,
}

impl Server {
    /// Returns the words that name the address after the server's name, as " at 10.0.0.2"; none if it is unknown.
    pub fn at(&self) -> String {
        self.address.map(|it| format!(" at {}", it.ip())).unwrap_or_default()
    }

    /// Returns an idle server that is in use with its full weight.
    pub fn up() -> Self {
        Self {
            sends: true,
            sticky: false,
            fails_check: false,
            weighting: Weighting::Exact(Weight::FULL),
            sessions: 0,
            state: "UP".to_owned(),
            agent: AgentLink::Works,
            requests: None,
            has_http_check: false,
            waiting: 0,
            address: None,
            failing_paths: Vec::new(),
            routes: None,
            stalled: None,
        }
    }
}

/// Effect of the weight that a node tells its balancer.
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
        /// Name of its algorithm; empty if the balancer does not tell it.
        algorithm: String,
    },
}

/// Connection from a balancer to a node's agent-check. Without it, the balancer still sends during a drain.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum AgentLink {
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
pub enum Traffic {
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

/// Traffic update from the leader to a node with a permit or with two instances.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct TrafficUpdate {
    /// Traffic from the balancers to each slot.
    pub traffic: [Traffic; 2],
    /// Oldest round among the readings. The holder accepts only a later round than the last one in which it had been
    /// asked when it instructed its balancer.
    pub round: Round,
    /// Worst agent-check connection of the balancers that send.
    pub agent: AgentLink,
}

impl TrafficUpdate {
    /// Returns the traffic to one slot.
    pub fn to(self, slot: Slot) -> Traffic {
        slot.pick(self.traffic)
    }

    /// Returns whether no balancer sends to either slot.
    pub fn is_cut_off(self) -> bool {
        self.traffic.iter().all(|it| matches!(it, Traffic::Nowhere { .. }))
    }
}

/// Counters for one instance over several balancers.
#[derive(Clone, Copy, Debug, Default)]
pub struct ServerCounters {
    agent: AgentLink,
    sending: usize,
    silent: usize,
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
            Some(server) if server.sends => {
                self.sending += 1;
                self.agent = self.agent.max(server.agent);
            }
            server => {
                self.silent += 1;
                self.sticky |= server.is_some_and(|server| server.sticky);
                let sessions = server.map_or(0, |server| server.sessions);
                self.sessions = self.sessions.saturating_add(sessions);
                self.waiting = self.waiting.saturating_add(server.map_or(0, |it| it.waiting));
            }
        }
    }

    /// Returns the worst agent-check connection of the balancers that send.
    pub fn agent(self) -> AgentLink {
        self.agent
    }

    /// Returns the summary.
    pub fn traffic(self) -> Traffic {
        match (self.sending, self.silent + self.unknown, self.unknown) {
            (0, _, _) if self.sticky && !mutant::active(Mutant::CookiesIgnored) => Traffic::Sticky,
            (0, _, 0) => Traffic::Nowhere { sessions: self.sessions, waiting: self.waiting },
            (0, _, _) => Traffic::Unknown,
            (_, 0, _) => Traffic::Everywhere,
            _ => Traffic::Somewhere,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn traffic(statuses: &[Option<BalancerStatus>]) -> Traffic {
        let (mut counters, node) = (ServerCounters::default(), "web1".parse().unwrap());
        statuses.iter().for_each(|status| counters.add(status.as_ref(), &node));
        counters.traffic()
    }

    fn seen(sends: bool, sessions: u32) -> Option<BalancerStatus> {
        let server = Server { sends, sessions, ..Server::up() };
        Some(BalancerStatus::Seen([("web1".parse().unwrap(), server)].into()))
    }

    #[test]
    fn all_must_send_or_none_and_none_may_be_unknown() {
        let unreadable = Some(BalancerStatus::Unreadable { reason: "refused".into() });
        let without_it = Some(BalancerStatus::Seen(BTreeMap::new()));
        for (statuses, expected) in [
            (vec![seen(true, 3)], Traffic::Everywhere),
            (vec![seen(true, 3), seen(true, 0)], Traffic::Everywhere),
            (vec![seen(true, 0), seen(false, 0)], Traffic::Somewhere),
            (vec![seen(true, 0), None], Traffic::Somewhere),
            (vec![seen(false, 2), seen(false, 1)], Traffic::Nowhere { sessions: 3, waiting: 0 }),
            (vec![without_it], Traffic::Nowhere { sessions: 0, waiting: 0 }),
            (vec![seen(false, 0), None], Traffic::Unknown),
            (vec![unreadable], Traffic::Unknown),
        ] {
            assert_eq!(traffic(&statuses), expected, "{statuses:?}");
        }
    }
}

//! The complete node: all state machines, wired together.
//!
//! The daemon and the simulator both drive a [`Node`] and nothing else. A node decides nothing
//! itself. It passes the outputs of one machine to the inputs of the others.
//!
//! ```text
//!  frames ─→ sessions ─→ gossip ─ headers ─→ agent ─→ store, services
//!                │         └─ heads ─→ replica ─ state ─↗   │
//!                ├─→ swarm ←────────── wants ───────────────┘
//!                └─→ voter ─ committed ─→ replica      reports
//!                      ↑── proposals ── coordinator ←──┘
//! ```
//!
//! - [`event`] defines the inputs and outputs, and `wiring` routes them between the machines.
//! - `start` creates a node, `stored` loads its state from disk, and `storage` tracks its writes.
//! - `admission` joins the mesh, `registration` announces the member's details, and `addresses`
//!   handles address changes and cloned nodes.
//! - `connections` and [`sessions`] track which peers are connected and trusted, and `messages`
//!   dispatches what they send.
//! - `operations` handles user requests, `proposals` submits commands to the log, and [`requests`]
//!   retries them.
//! - `external_commands` handles commands that were signed outside the mesh.
//! - `updates` passes changes of the cluster state to the machines.
//! - `levels` tracks the protocol level of the peers, and raises the level of the mesh.
//! - `portions` transfers chunks before their release is announced.
//! - `removals` cuts off removed servers at once, and `takeover` recovers from the loss of most
//!   voters.
//! - `leadership` tracks the leader, `local_voter` runs this node's voter, and `voters` decides
//!   whose log entries to trust.
//! - `relay` spreads the log through a large mesh, and `links` crosses missing links.

mod addresses;
mod admission;
mod connections;
mod definitions;
pub mod event;
mod external_commands;
#[cfg(test)]
mod golden;
mod leadership;
mod levels;
mod links;
mod listen_ip;
mod local_voter;
mod messages;
mod migration;
mod operations;
mod patches;
mod portions;
mod proposals;
mod registration;
mod relay;
mod removals;
pub mod requests;
pub mod sessions;
pub mod settings;
mod start;
mod storage;
mod stored;
mod takeover;
#[cfg(test)]
mod tests;
mod updates;
mod voters;
mod wiring;

use std::collections::{BTreeSet, VecDeque};

use crate::replica::{self, Replica};
use addresses::AddressState;
use admission::JoinAttempt;
use baton_agent::Agent;
use baton_agent::releases::StoreEvent;
use baton_base::disk::Write;
use baton_base::id::{GroupName, Incarnation, LogIndex, NodeId, Term, VoterId};
use baton_base::machine::Machine;
use baton_base::rng::Rng;
use baton_base::time::{Instant, UnixTime, earliest};
use baton_base::{assertion, codec};
use baton_leader::Coordinator;
use baton_mesh::consensus::{self, Voter, VoterRole};
use baton_mesh::gossip::{self, Gossip};
use baton_mesh::membership::{self, Membership};
use baton_mesh::swarm::{self, Swarm};
use baton_mesh::trust::credential::Signer;
use baton_mesh::trust::takeover::SignedTakeover;
use baton_rollout::log::event::CommandRejection;
use baton_rollout::state::ClusterState;
use levels::PeerLevels;
use registration::Registration;
use relay::Relay;
use removals::Removals;
use requests::PendingRequests;
use sessions::Sessions;
use storage::{BatchOwner, PendingWrites};
use updates::PendingUpdates;
use voters::VoterSearch;

pub use event::{Input, NodeDiagnostic, Operation, OperationError, OperationResponse, Output};
pub use levels::{LEVEL_RISE_DELAY, LevelOutlook};
pub use links::{LinkMessage, LinkStatement};
pub use migration::Migration;
pub use relay::SignedBatch;
pub use start::NodeConfig;
pub use stored::StartError;

/// Maximum number of rounds in which outputs are passed between machines for one input. The rest
/// waits for the next input. Normal operation stays far below this limit, which keeps an endless
/// loop from blocking the node.
const ROUNDS_MAX: usize = 10_000;

/// Node of the mesh.
pub struct Node {
    config: NodeConfig,
    sessions: Sessions,
    peer_levels: PeerLevels,
    membership: Membership,
    gossip: Gossip,
    swarm: Swarm,
    portions: portions::Portions,
    replica: Replica,
    relay: Relay,
    agent: Agent,
    voter: Option<Voter>,
    /// Voter that has failed, and must not be started again in this incarnation (this run of the
    /// daemon).
    failed_voter: Option<VoterId>,
    /// Last voter of this node that the log has removed.
    removed_voter: Option<consensus::RemovedVoter>,
    coordinator: Option<Coordinator>,
    requests: PendingRequests,
    leader: Option<NodeId>,
    /// Latest known term of the leader; 0 if unknown.
    leader_term: Term,
    leader_heard_at: Instant,
    voter_search: VoterSearch,
    role: VoterRole,
    wall_clock: UnixTime,
    registration: Registration,
    address_state: AddressState,
    settings: settings::LocalSettings,
    pending_updates: PendingUpdates,
    join_attempt: JoinAttempt,
    removals: Removals,
    /// Member from which this node accepts log entries before a takeover, although that member may
    /// not be a voter.
    catch_up_source: Option<NodeId>,
    /// Last takeover of the mesh by one server.
    takeover: Option<SignedTakeover>,
    writes: PendingWrites,
    /// Indexes of the log entries that the voter has on disk.
    stored_entry_indexes: BTreeSet<LogIndex>,
    incarnation: Incarnation,
    /// Writes that are added to the first batch of any machine. They hold the incarnation.
    first_writes: Vec<Write>,
    /// Whether the incarnation, the counter of this node's starts, is on disk. Until then no
    /// message may contain it: after a crash, the next start would use the same incarnation again.
    is_incarnation_durable: bool,
    rng: Rng,
    outputs: VecDeque<Output>,
}

impl Node {
    /// Returns the replicated state, as far as this node has it.
    pub fn cluster(&self) -> &ClusterState {
        self.replica.cluster()
    }

    /// Returns the replicated state with the part of the log that this node keeps for its
    /// followers.
    pub fn replica(&self) -> &Replica {
        &self.replica
    }

    pub fn id(&self) -> NodeId {
        self.config.node
    }

    /// Returns the configuration with which this node was started.
    pub fn config(&self) -> &NodeConfig {
        &self.config
    }

    /// Checks that this node has a key with which admins may submit commands for `group`.
    pub fn check_operator_rights(&self, group: &GroupName) -> Result<(), CommandRejection> {
        let operator = self.config.operator.as_ref().map(Signer::credential);
        self.cluster().check_operator(self.wall_clock, operator, Some(group))
    }

    /// Returns the leader of the log, if this node knows one.
    pub fn leader(&self) -> Option<NodeId> {
        self.leader
    }

    pub fn is_leader(&self) -> bool {
        self.coordinator.is_some()
    }

    /// Returns the coordinator, which has the members' latest reports, if this node leads.
    pub fn coordinator(&self) -> Option<&Coordinator> {
        self.coordinator.as_ref()
    }

    /// Returns the machine for the local services and releases.
    pub fn agent(&self) -> &Agent {
        &self.agent
    }

    /// Returns the machine that exchanges chunks, with the progress of each object.
    pub fn swarm(&self) -> &Swarm {
        &self.swarm
    }

    /// Returns the machine that knows which nodes are reachable.
    pub fn membership(&self) -> &Membership {
        &self.membership
    }

    /// Returns the connected members.
    pub fn connected(&self) -> impl Iterator<Item = NodeId> {
        self.sessions.members()
    }

    pub fn voter(&self) -> Option<&Voter> {
        self.voter.as_ref()
    }

    fn handle_input(&mut self, now: Instant, input: Input) {
        match input {
            Input::Timeout => {}
            Input::WallClock(time) => self.handle_wall_clock(now, time),
            Input::Connection(event) => self.handle_connection_event(now, event),
            Input::Control { from, frame } => self.handle_frame(now, from, &frame),
            Input::Transfer(event) => self.swarm.handle(now, swarm::Input::Transfer(event)),
            Input::Persisted(token) => self.handle_persisted(now, token),
            Input::WriteFailed(fault) => self.set_write_fault(Some(fault)),
            Input::Store(StoreEvent::Portion(event)) => self.handle_portion_event(now, event),
            Input::Store(event) => self.agent.handle(now, baton_agent::Input::Store(event)),
            Input::Service(instance, event) => {
                self.agent.handle(now, baton_agent::Input::Service(instance, event));
            }
            Input::TaskEnded(permit, outcome) => {
                self.agent.handle(now, baton_agent::Input::TaskEnded(permit, outcome));
            }
            Input::Leftovers(leftovers) => {
                self.agent.handle(now, baton_agent::Input::Leftovers(leftovers))
            }
            Input::JobEnded(run, outcome) => {
                self.agent.handle(now, baton_agent::Input::JobEnded(run, outcome));
            }
            Input::Cleared(group, remains) => {
                self.agent.handle(now, baton_agent::Input::Cleared(group, remains));
            }
            Input::Balancer(group, event) => {
                self.agent.handle(now, baton_agent::Input::Balancer(group, event))
            }
            Input::WorkersLimited(group, limits) => {
                self.agent.handle(now, baton_agent::Input::WorkersLimited(group, limits))
            }
            Input::Measured(measurement, result) => {
                self.agent.handle(now, baton_agent::Input::Measured(measurement, result));
            }
            Input::Fetch(release) => self.fetch_release(now, release),
            Input::Addresses(addresses) => self.set_addresses(now, addresses),
            Input::TwinSearchDone { is_found } => self.handle_twin_search_result(is_found),
            Input::Scrub => self.agent.handle(now, baton_agent::Input::Scrub),
            Input::Operate(request, operation) => self.handle_operation(now, request, operation),
        }
    }

    /// Sends a timeout to every machine whose timer has expired.
    fn wake(&mut self, now: Instant) {
        let is_due = |at: Option<Instant>| at.is_some_and(|at| at <= now);
        if is_due(self.membership.poll_timeout()) {
            self.membership.handle(now, membership::Input::Timeout);
        }
        if is_due(self.gossip.poll_timeout()) {
            self.gossip.handle(now, gossip::Input::Timeout);
        }
        if is_due(self.swarm.poll_timeout()) {
            self.swarm.handle(now, swarm::Input::Timeout);
        }
        if is_due(self.replica.poll_timeout()) {
            self.replica.handle(now, replica::Input::Timeout);
        }
        if is_due(self.agent.poll_timeout()) {
            self.agent.handle(now, baton_agent::Input::Timeout);
        }
        if let Some(voter) = self.voter.as_mut().filter(|voter| is_due(voter.poll_timeout())) {
            voter.handle(now, consensus::Input::Timeout);
        }
        self.watch_writes(now);
        self.wake_portions(now);
        self.wake_relay(now);
        self.wake_coordinator(now);
        self.wake_requests(now);
        self.update_registration(now);
    }
}

impl Machine for Node {
    type Input = Input;
    type Output = Output;

    fn handle(&mut self, now: Instant, input: Input) {
        let is_timeout = matches!(input, Input::Timeout);
        let is_settled = codec::with_readable_level(self.config.level, || {
            self.handle_input(now, input);
            self.wake(now);
            (0..ROUNDS_MAX).any(|_| !self.route(now))
        });
        assertion::invariant(is_settled, || "outputs go round in circles".to_owned());
        if assertion::ENABLED && is_timeout {
            self.check();
        }
    }

    fn poll_output(&mut self) -> Option<Output> {
        self.outputs.pop_front()
    }

    fn poll_timeout(&self) -> Option<Instant> {
        let timeouts = [
            self.membership.poll_timeout(),
            self.gossip.poll_timeout(),
            self.swarm.poll_timeout(),
            self.replica.poll_timeout(),
            self.agent.poll_timeout(),
            self.voter.as_ref().and_then(Machine::poll_timeout),
            self.coordinator.as_ref().and_then(Coordinator::poll_timeout),
            self.requests.poll_timeout(),
            Some(self.registration.next_announce_at),
        ];
        timeouts.into_iter().fold(None, earliest)
    }

    fn check(&self) {
        let is_leader = matches!(self.role, VoterRole::Leader { .. });
        assertion::invariant(is_leader == self.coordinator.is_some(), || {
            format!("a node has a coordinator or leads, and not both: {:?}", self.role)
        });
        assertion::invariant(!is_leader || self.voter.is_some(), || {
            "a node leads without a vote".to_owned()
        });
        self.membership.check();
        self.gossip.check();
        self.swarm.check();
        self.replica.check();
        self.agent.check();
        self.voter.iter().for_each(Machine::check);
    }
}

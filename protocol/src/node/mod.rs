//! Complete node: all machines of this crate, connected to each other.
//!
//! The daemon and the simulator both drive a [`Node`] and nothing else. A node decides nothing itself. It passes the
//! outputs of one machine to the inputs of the others.
//!
//! ```text
//!  frames ─→ sessions ─→ gossip ─ headers ─→ agent ─→ store, services
//!                │         └─ heads ─→ replica ─ fleet ─↗   │
//!                ├─→ swarm ←────────── wants ───────────────┘
//!                └─→ voter ─ committed ─→ replica      reports
//!                      ↑── proposals ── coordinator ←──┘
//! ```
//!
//! * [`event`]: inputs and outputs; `wiring`: outputs of one machine that are inputs of another
//! * `start`: a new incarnation; `stored`: its state on disk; `admission`: how a node joins the mesh; `registration`:
//!   what a member announces about itself; `whereabouts`: new addresses, and copies of this node
//! * `connections` and [`sessions`]: open connections, and how far each is trusted; `messages`: what comes over them
//! * `operations`: requests of people; [`requests`]: their repetition; `proposals`: commands on their way into the log;
//!   `updates`: changes of the replicated state that the machines of this node must still be told
//! * `levels`: what the other nodes understand, and the rise of the mesh's level
//! * `outside_orders`: orders that were signed outside the mesh; `portions`: chunks that travel before their release
//! * `removals`: servers that are cut off at once; `takeover`: return after the majority of the voters was lost
//! * `leadership`: the leader of the log; `own_voter`: the voter of this node; `voters`: which nodes are believed about
//!   the log; `relay`: its way through a large mesh

mod admission;
mod connections;
mod definitions;
pub mod event;
#[cfg(test)]
mod golden;
mod leadership;
mod levels;
mod messages;
mod operations;
mod outside_orders;
mod own_voter;
mod portions;
mod proposals;
mod registration;
mod relay;
mod removals;
pub mod requests;
pub mod sessions;
pub mod settings;
mod start;
mod stored;
mod takeover;
#[cfg(test)]
mod tests;
mod updates;
mod voters;
mod whereabouts;
mod wiring;

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use crate::replica::{self, Replica};
use baton_base::assertion;
use baton_base::codec;
use baton_base::disk::{Write, WriteBatch, WriteToken};
use baton_base::id::{GroupName, Incarnation, LogIndex, NodeId, Term, VoterId};
use baton_base::machine::Machine;
use baton_base::rng::Rng;
use baton_base::time::{Instant, UnixTime, earliest};
use baton_mesh::consensus::{self, Voter, VoterRole};
use baton_mesh::gossip::{self, Gossip};
use baton_mesh::membership::{self, Membership};
use baton_mesh::swarm::{self, Swarm};
use baton_mesh::trust::credential::Signer;
use baton_mesh::trust::takeover::SignedTakeover;
use baton_rollout::agent::releases::StoreEvent;
use baton_rollout::agent::{self, Agent};
use baton_rollout::coordinator::Coordinator;
use baton_rollout::fleet::Fleet;
use baton_rollout::fleet::event::Refusal;

pub use event::{Answer, Failure, Input, Note, Operation, Output};
pub use levels::{Outlook, RISES_AFTER};
pub use relay::SignedBatch;
pub use start::NodeConfig;
pub use stored::StartError;

use admission::Application;
use levels::Levels;
use registration::Registration;
use relay::Relay;
use removals::Removals;
use requests::Requests;
use sessions::Sessions;
use updates::PendingUpdates;
use voters::VoterSearch;
use whereabouts::Whereabouts;

/// Maximum number of rounds in which outputs are passed between machines for one input. The rest waits for the next
/// input. Normal operation stays far below this limit, which keeps an endless loop from blocking the node.
const ROUNDS_MAX: usize = 10_000;

/// Machine that must be told when a batch is synced.
#[derive(Clone, Copy, Debug)]
enum Owner {
    Agent(WriteToken),
    Voter(VoterId, WriteToken),
    /// The daemon starts again.
    Restart,
    Nobody,
}

/// Node of the mesh.
pub struct Node {
    config: NodeConfig,
    sessions: Sessions,
    levels: Levels,
    membership: Membership,
    gossip: Gossip,
    swarm: Swarm,
    portions: portions::Portions,
    replica: Replica,
    relay: Relay,
    agent: Agent,
    voter: Option<Voter>,
    /// Voter that has failed, and must not be started again in this incarnation.
    failed_voter: Option<VoterId>,
    /// Last voter of this node that the log has removed.
    farewell: Option<consensus::RemovedVoter>,
    coordinator: Option<Coordinator>,
    requests: Requests,
    leader: Option<NodeId>,
    /// Latest known term of the leader; 0 if unknown.
    leader_term: Term,
    leader_heard: Instant,
    voter_search: VoterSearch,
    role: VoterRole,
    wall_clock: UnixTime,
    registration: Registration,
    whereabouts: Whereabouts,
    settings: settings::LocalSettings,
    pending_updates: PendingUpdates,
    application: Application,
    removals: Removals,
    /// Member from which this node takes log entries before a takeover, although it may not vote.
    entries_from: Option<NodeId>,
    /// Last takeover of the mesh by one server.
    takeover: Option<SignedTakeover>,
    tokens: BTreeMap<WriteToken, Owner>,
    last_token: WriteToken,
    kept_entries: BTreeSet<LogIndex>,
    incarnation: Incarnation,
    /// Writes that are added to the first batch of any machine. They hold the incarnation.
    first_writes: Vec<Write>,
    /// Whether the incarnation is durable. Until then no message may name it: after a crash, the next start would
    /// use the same incarnation again.
    incarnation_kept: bool,
    rng: Rng,
    outputs: VecDeque<Output>,
}

impl Node {
    /// Returns the replicated state, as far as this node has it.
    pub fn fleet(&self) -> &Fleet {
        self.replica.fleet()
    }

    /// Returns the replicated state with the part of the log that this node keeps for its followers.
    pub fn replica(&self) -> &Replica {
        &self.replica
    }

    /// Returns the id of this node.
    pub fn id(&self) -> NodeId {
        self.config.node
    }

    /// Returns the configuration with which this node was started.
    pub fn config(&self) -> &NodeConfig {
        &self.config
    }

    /// Checks that people may give orders about a group on this node.
    ///
    /// # Errors
    /// The node has no key for that.
    pub fn check_orders(&self, group: &GroupName) -> Result<(), Refusal> {
        let operator = self.config.operator.as_ref().map(Signer::credential);
        self.fleet().check_operator(self.wall_clock, operator, Some(group))
    }

    /// Returns the leader of the log, if this node knows one.
    pub fn leader(&self) -> Option<NodeId> {
        self.leader
    }

    /// Returns whether this node leads the log.
    pub fn leads(&self) -> bool {
        self.coordinator.is_some()
    }

    /// Returns the coordinator, which has the members' latest reports, if this node leads.
    pub fn coordinator(&self) -> Option<&Coordinator> {
        self.coordinator.as_ref()
    }

    /// Returns the machine for this node's own services and releases.
    pub fn agent(&self) -> &Agent {
        &self.agent
    }

    /// Returns the machine that exchanges chunks, with the progress of each object.
    pub fn swarm(&self) -> &Swarm {
        &self.swarm
    }

    /// Returns the machine that knows which nodes are alive and which are silent.
    pub fn membership(&self) -> &Membership {
        &self.membership
    }

    /// Returns the connected members.
    pub fn connected(&self) -> impl Iterator<Item = NodeId> {
        self.sessions.members()
    }

    /// Returns the voter of this node, if it has one.
    pub fn voter(&self) -> Option<&Voter> {
        self.voter.as_ref()
    }

    fn persist(&mut self, owner: Owner, mut writes: Vec<Write>) {
        writes.append(&mut self.first_writes);
        self.last_token = WriteToken(self.last_token.0 + 1);
        let token = self.last_token;
        self.tokens.insert(token, owner);
        self.outputs.push_back(Output::Persist(WriteBatch { token, writes }));
    }

    fn persisted(&mut self, now: Instant, token: WriteToken) {
        if !self.incarnation_kept {
            self.incarnation_kept = true; // the first batch holds it, and batches are confirmed in order
            self.registration.again_at = now;
        }
        match self.tokens.remove(&token) {
            Some(Owner::Agent(token)) => self.agent.handle(now, agent::Input::Persisted(token)),
            Some(Owner::Voter(id, token)) => {
                if let Some(voter) = self.voter.as_mut().filter(|voter| voter.id() == id) {
                    voter.handle(now, consensus::Input::Persisted(token));
                }
            }
            Some(Owner::Restart) => self.outputs.push_back(Output::Restart),
            Some(Owner::Nobody) | None => {}
        }
    }

    fn take(&mut self, now: Instant, input: Input) {
        match input {
            Input::Timeout => {}
            Input::WallClock(time) => self.take_wall_clock(now, time),
            Input::Connection(event) => self.take_connection(now, event),
            Input::Control { from, frame } => self.take_frame(now, from, &frame),
            Input::Transfer(event) => self.swarm.handle(now, swarm::Input::Transfer(event)),
            Input::Persisted(token) => self.persisted(now, token),
            Input::Store(StoreEvent::Portion(event)) => self.take_portion_event(now, event),
            Input::Store(event) => self.agent.handle(now, agent::Input::Store(event)),
            Input::Service(instance, event) => {
                self.agent.handle(now, agent::Input::Service(instance, event));
            }
            Input::TaskEnded(permit, outcome) => {
                self.agent.handle(now, agent::Input::TaskEnded(permit, outcome));
            }
            Input::Leftovers(leftovers) => {
                self.agent.handle(now, agent::Input::Leftovers(leftovers))
            }
            Input::JobEnded(run, outcome) => {
                self.agent.handle(now, agent::Input::JobEnded(run, outcome));
            }
            Input::Cleared(group, remains) => {
                self.agent.handle(now, agent::Input::Cleared(group, remains));
            }
            Input::Balancer(group, status) => {
                self.agent.handle(now, agent::Input::BalancerStatus(group, status));
            }
            Input::Remarks(group, remarks) => {
                self.agent.handle(now, agent::Input::Remarks(group, remarks));
            }
            Input::WorkersLimited(group, order) => {
                self.agent.handle(now, agent::Input::WorkersLimited(group, order))
            }
            Input::Closure(group, closure) => {
                self.agent.handle(now, agent::Input::Closure(group, closure))
            }
            Input::OldSites(groups) => self.agent.handle(now, agent::Input::OldSites(groups)),
            Input::Site(group, site) => self.agent.handle(now, agent::Input::Site(group, site)),
            Input::SiteVisited(group, visit) => {
                self.agent.handle(now, agent::Input::SiteVisited(group, visit))
            }
            Input::Measured(measurement, result) => {
                self.agent.handle(now, agent::Input::Measured(measurement, result));
            }
            Input::Fetch(release) => {
                if let Some(known) = self.replica.fleet().releases().get(&release) {
                    self.agent.handle(now, agent::Input::Requested(known.signed.clone()));
                }
            }
            Input::Addresses(addresses) => self.move_to(now, addresses),
            Input::TwinSought { is_found } => self.take_twin(is_found),
            Input::Scrub => self.agent.handle(now, agent::Input::Scrub),
            Input::Operate(request, operation) => self.operate(now, request, operation),
        }
    }

    /// Sends a timeout to every machine whose timer has expired.
    fn wake(&mut self, now: Instant) {
        let due = |at: Option<Instant>| at.is_some_and(|at| at <= now);
        if due(self.membership.poll_timeout()) {
            self.membership.handle(now, membership::Input::Timeout);
        }
        if due(self.gossip.poll_timeout()) {
            self.gossip.handle(now, gossip::Input::Timeout);
        }
        if due(self.swarm.poll_timeout()) {
            self.swarm.handle(now, swarm::Input::Timeout);
        }
        if due(self.replica.poll_timeout()) {
            self.replica.handle(now, replica::Input::Timeout);
        }
        if due(self.agent.poll_timeout()) {
            self.agent.handle(now, agent::Input::Timeout);
        }
        if let Some(voter) = self.voter.as_mut().filter(|voter| due(voter.poll_timeout())) {
            voter.handle(now, consensus::Input::Timeout);
        }
        self.tend_portions(now);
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
            self.take(now, input);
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
        let machines = [
            self.membership.poll_timeout(),
            self.gossip.poll_timeout(),
            self.swarm.poll_timeout(),
            self.replica.poll_timeout(),
            self.agent.poll_timeout(),
            self.voter.as_ref().and_then(Machine::poll_timeout),
            self.coordinator.as_ref().and_then(Coordinator::poll_timeout),
            self.requests.poll_timeout(),
            Some(self.registration.again_at),
        ];
        machines.into_iter().fold(None, earliest)
    }

    fn check(&self) {
        let leads = matches!(self.role, VoterRole::Leader { .. });
        assertion::invariant(leads == self.coordinator.is_some(), || {
            format!("a node has a coordinator or leads, and not both: {:?}", self.role)
        });
        assertion::invariant(!leads || self.voter.is_some(), || {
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

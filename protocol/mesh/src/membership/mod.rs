//! Selects the nodes that a node connects to, and tracks which of them are alive.
//!
//! Up to [`FULL_MESH_MAX`] members, all nodes are connected to each other. In a larger mesh, a node
//! has about thirty neighbors (its view), most of them in its own zone. It also connects to the
//! leader and, if it is a voter, to the other voters: see `view`.
//!
//! The members come from the roster, the member list in the committed log. Before a node has a
//! roster, and whenever it has no connection left, it finds the mesh through its bootstrap
//! addresses and its address book.
//!
//! When two members want a connection, the one with the lower id dials. The other one dials only
//! after [`DIAL_GRACE_PERIOD`]. The node that dialed closes the connection when, as far as it
//! knows, neither end wants it. If the other end does still want the connection, that end dials,
//! and is then responsible for closing it.
//!
//! A connected neighbor is **near**: the two nodes exchange chunks. The leader and other connected
//! nodes are not near, so that no node has to forward more than its share. As a result, a node that
//! reaches the leader but none of its neighbors gets no chunks until a neighbor is back.

mod address;
mod address_book;
mod dialer;
mod event;
mod rings;
mod roster;
#[cfg(test)]
mod tests;
mod view;

pub use address::{AddressError, NodeAddress};
pub use event::{ConnectionCommand, ConnectionEvent, Input, Output};
pub use roster::{Roster, RosterEntry};
pub use view::FULL_MESH_MAX;

use core::time::Duration;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;

use baton_base::assertion;
use baton_base::collect::CollectTree as _;
use baton_base::id::{NodeId, ZoneName};
use baton_base::machine::Machine;
use baton_base::rng::Rng;
use baton_base::time::Instant;

use address_book::AddressBook;
use dialer::Dialer;

/// Time without a frame after which a member counts as unreachable. Gossip sends at least one frame
/// every 3.6 s.
const LIVENESS_TIMEOUT: Duration = Duration::from_secs(5);

/// Interval between two checks for nodes to dial, while some node is missing.
const POLL_INTERVAL: Duration = Duration::from_millis(250);

/// Interval between two checks for nodes to dial, while no node is missing.
const IDLE_POLL_INTERVAL: Duration = Duration::from_secs(1);

/// Time for which the node with the higher id waits for the other node to dial: several round trips
/// on a slow link.
const DIAL_GRACE_PERIOD: Duration = Duration::from_secs(1);

/// Time after which a second address of a node is tried in parallel to the first.
const NEXT_ADDRESS_DELAY: Duration = Duration::from_secs(1);

/// Time without connections after which a member tries its address book and the bootstrap
/// addresses. Usually its neighbors respond or dial it before that.
const FALLBACK_DIAL_DELAY: Duration = Duration::from_secs(3);

/// Interval at which the bootstrap addresses are tried while some neighbor is missing, as the
/// roster's addresses may all be out of date.
const BOOTSTRAP_INTERVAL: Duration = Duration::from_secs(60);

/// Maximum number of bootstrap addresses. Further ones are ignored.
const BOOTSTRAP_MAX: usize = 64;

/// Number of pending dials at which a node without connections stops dialing members of its address
/// book.
const ADDRESS_BOOK_DIALS_MAX: usize = 8;

/// A connection that lasts this long resets the backoff of its address.
const STABLE_CONNECTION_DURATION: Duration = Duration::from_secs(5);

/// Time for which a node keeps a connection that it dialed and no longer wants. It may want the
/// connection again when the leader or the roster changes.
const UNWANTED_CLOSE_DELAY: Duration = Duration::from_secs(30);

#[derive(Clone, Debug)]
struct Connection {
    /// Whether the node has proved its membership.
    admitted: bool,
    near: bool,
    /// Zone of the node, as last reported when it became near.
    zone: Option<ZoneName>,
    /// Address that was dialed, if this node dialed.
    address: Option<NodeAddress>,
    connected_at: Instant,
    last_heard: Instant,
    unwanted_since: Option<Instant>,
}

/// Member that this node wants a connection to but is not connected to.
#[derive(Clone, Copy, Debug)]
struct MissingPeer {
    since: Instant,
    dialed_at: Option<Instant>,
}

/// Membership state machine of one node.
#[derive(Debug)]
pub struct Membership {
    me: NodeId,
    roster: Arc<Roster>,
    view: BTreeSet<NodeId>,
    connections: BTreeMap<NodeId, Connection>,
    missing_peers: BTreeMap<NodeId, MissingPeer>,
    leader: Option<NodeId>,
    bootstrap_addresses: Vec<NodeAddress>,
    next_bootstrap_at: Instant,
    alone_since: Option<Instant>,
    address_book: AddressBook,
    /// Addresses that are newer than those in the roster.
    updated_addresses: BTreeMap<NodeId, Vec<NodeAddress>>,
    dialer: Dialer,
    now: Instant,
    next_poll_at: Instant,
    outputs: VecDeque<Output>,
}

impl Membership {
    /// Creates a membership that knows no other node. `seed` is for the jitter of its dials.
    pub fn new(me: NodeId, seed: u64) -> Self {
        Self {
            me,
            roster: Arc::default(),
            view: BTreeSet::new(),
            connections: BTreeMap::new(),
            missing_peers: BTreeMap::new(),
            leader: None,
            bootstrap_addresses: Vec::new(),
            next_bootstrap_at: Instant::ZERO,
            alone_since: None,
            address_book: AddressBook::default(),
            updated_addresses: BTreeMap::new(),
            dialer: Dialer::new(Rng::new(seed)),
            now: Instant::ZERO,
            next_poll_at: Instant::ZERO,
            outputs: VecDeque::new(),
        }
    }

    /// Returns the members from which nothing arrives. The result is empty in a large mesh, where
    /// most nodes are not meant to be connected.
    pub fn unreached_members(&self) -> BTreeSet<NodeId> {
        let is_reached = |node| self.connections.get(node).is_some_and(|it| self.is_alive(it));
        let is_full_mesh = self.roster.len() <= FULL_MESH_MAX;
        self.view.iter().filter(|node| is_full_mesh && !is_reached(node)).copied().collect_set()
    }

    fn is_alive(&self, connection: &Connection) -> bool {
        connection.admitted && self.now.since(connection.last_heard) <= LIVENESS_TIMEOUT
    }

    fn is_member(&self) -> bool {
        self.roster.get(self.me).is_some()
    }

    fn wants(&self, node: NodeId) -> bool {
        self.view.contains(&node) || self.leader == Some(node)
    }

    // --- the roster
    // -------------------------------------------------------------------------------

    fn on_roster(&mut self, roster: Arc<Roster>) {
        if Arc::ptr_eq(&roster, &self.roster) || roster == self.roster {
            return;
        }
        let old_roster = core::mem::replace(&mut self.roster, roster);
        let was_removed =
            |node: &NodeId| old_roster.get(*node).is_some() && self.roster.get(*node).is_none();
        for node in self.connections.keys().copied().filter(was_removed).collect::<Vec<_>>() {
            self.hang_up(node, "it is no member any more");
        }
        let roster = &self.roster;
        self.updated_addresses.retain(|node, _| {
            roster
                .get(*node)
                .zip(old_roster.get(*node))
                .is_some_and(|(new_entry, old_entry)| new_entry.addresses == old_entry.addresses)
        });
        self.view = view::choose_neighbors(self.me, &self.roster);
        self.address_book.update_from_roster(self.me, &self.roster, &self.view);
        let members = self.connections.keys().copied().filter(|it| self.roster.get(*it).is_some());
        for node in members.collect::<Vec<_>>() {
            self.update_near(node);
        }
        self.next_poll_at = self.now;
    }

    // --- connections
    // ------------------------------------------------------------------------------

    fn on_connection_event(&mut self, now: Instant, event: ConnectionEvent) {
        match event {
            ConnectionEvent::Connected { node, address, .. } => {
                self.on_connected(now, node, address)
            }
            ConnectionEvent::Disconnected { node } => self.on_disconnected(now, node),
            ConnectionEvent::DialFailed { address } => self.dialer.record_failure(now, &address),
        }
    }

    fn hang_up(&mut self, node: NodeId, reason: &str) {
        let reason = reason.to_owned();
        self.outputs.push_back(Output::Connection(ConnectionCommand::HangUp { node, reason }));
    }

    fn on_connected(&mut self, now: Instant, node: NodeId, address: Option<NodeAddress>) {
        if node == self.me {
            if let Some(address) = address {
                self.dialer.mark_local(address);
            }
            return self.hang_up(node, "it is this node itself");
        }
        if let Some(address) = &address {
            self.dialer.record_connected(address);
        }
        let connection = Connection {
            admitted: false,
            near: false,
            zone: None,
            address,
            connected_at: now,
            last_heard: now,
            unwanted_since: None,
        };
        self.connections.entry(node).or_insert(connection);
        self.missing_peers.remove(&node);
    }

    fn on_admitted(&mut self, now: Instant, node: NodeId) {
        let Some(connection) = self.connections.get_mut(&node) else { return };
        connection.last_heard = now;
        if connection.admitted {
            return;
        }
        connection.admitted = true;
        if let Some(address) = &connection.address {
            self.address_book.record_success(node, address);
        }
        self.outputs.push_back(Output::Up { node });
        self.update_near(node);
    }

    /// Returns whether this node exchanges chunks with `node`. Both ends agree once they have the
    /// same roster, because each can compute the other's choice. A node that is not a member yet
    /// treats every node as near.
    fn is_near(&self, node: NodeId) -> bool {
        let is_chosen_by_peer = || view::is_chosen_by(node, self.me, &self.roster);
        !self.is_member() || self.view.contains(&node) || is_chosen_by_peer()
    }

    /// Reports whether `node` is near, if that or its zone has changed.
    fn update_near(&mut self, node: NodeId) {
        let near = self.is_near(node);
        let zone = self.roster.get(node).and_then(|entry| entry.zone.clone());
        let Some(connection) =
            self.connections.get_mut(&node).filter(|connection| connection.admitted)
        else {
            return;
        };
        if near && !(connection.near && connection.zone == zone) {
            self.outputs.push_back(Output::Near { node, zone: zone.clone() });
        } else if connection.near && !near {
            self.outputs.push_back(Output::Far { node });
        }
        (connection.near, connection.zone) = (near, zone);
    }

    fn on_disconnected(&mut self, now: Instant, node: NodeId) {
        let Some(connection) = self.connections.remove(&node) else { return };
        let was_stable =
            connection.admitted && now.since(connection.connected_at) >= STABLE_CONNECTION_DURATION;
        let peer_addresses =
            connection.address.into_iter().chain(self.addresses(node)).collect_set();
        for address in peer_addresses {
            match was_stable {
                true => self.dialer.record_stable(now, &address),
                // An address that always refuses connections is dialed with increasing backoff.
                false => self.dialer.record_failure(now, &address),
            }
        }
        if connection.admitted {
            self.outputs.push_back(Output::Down { node });
        }
        self.next_poll_at = now;
    }

    /// Returns the addresses at which `node` may be reached, best first.
    fn addresses(&self, node: NodeId) -> Vec<NodeAddress> {
        let stored_addresses = match self.address_book.addresses(node) {
            [] => self.roster.get(node).map(|it| address_book::merge(&it.addresses, &[])),
            book_addresses => Some(book_addresses.to_vec()),
        };
        let updated_addresses = self.updated_addresses.get(&node).into_iter().flatten().cloned();
        updated_addresses.chain(stored_addresses.unwrap_or_default()).collect()
    }

    // --- dialing and hanging up
    // -------------------------------------------------------------------

    fn poll_connections(&mut self, now: Instant) {
        if now < self.next_poll_at {
            return;
        }
        self.dialer.expire(now);
        self.update_missing(now);
        self.update_alone_since(now);
        self.dial_missing(now);
        self.dial_address_book(now);
        self.dial_bootstrap(now);
        self.close_unwanted(now);
        if let Some(book) = self.address_book.take_pending_write(now) {
            self.outputs.push_back(Output::SaveAddressBook(book));
        }
        let idle = self.missing_peers.is_empty() && self.alone_since.is_none();
        self.next_poll_at = now.after(if idle { IDLE_POLL_INTERVAL } else { POLL_INTERVAL });
    }

    fn update_missing(&mut self, now: Instant) {
        let wanted = self.view.iter().chain(&self.leader).copied();
        let missing: Vec<_> = wanted
            .filter(|node| *node != self.me && !self.connections.contains_key(node))
            .collect();
        self.missing_peers.retain(|node, _| missing.contains(node));
        for node in missing {
            self.missing_peers.entry(node).or_insert(MissingPeer { since: now, dialed_at: None });
        }
    }

    fn update_alone_since(&mut self, now: Instant) {
        let alone = !self.connections.values().any(|connection| self.is_alive(connection));
        self.alone_since = alone.then(|| self.alone_since.unwrap_or(now));
    }

    fn dial_missing(&mut self, now: Instant) {
        for (node, missing) in self.missing_peers.clone() {
            // The leader does not dial nodes outside its view, so do not wait for it.
            let peer_dials_first = node < self.me && self.view.contains(&node);
            let too_early = peer_dials_first && now.since(missing.since) < DIAL_GRACE_PERIOD;
            let dialed_recently =
                missing.dialed_at.is_some_and(|at| now.since(at) < NEXT_ADDRESS_DELAY);
            if too_early || dialed_recently {
                continue;
            }
            let addresses = self.addresses(node);
            let dialed = addresses.into_iter().any(|it| self.dial(now, it, Some(node)));
            if let Some(missing) = self.missing_peers.get_mut(&node).filter(|_| dialed) {
                missing.dialed_at = Some(now);
            }
        }
    }

    /// Returns whether this node must find the mesh by other means than the roster.
    fn is_isolated(&self, now: Instant) -> bool {
        let delay = if self.is_member() { FALLBACK_DIAL_DELAY } else { Duration::ZERO };
        self.alone_since.is_some_and(|since| now.since(since) >= delay)
    }

    fn dial_address_book(&mut self, now: Instant) {
        if !self.is_isolated(now) {
            return;
        }
        let is_fallback_candidate =
            |node: &NodeId| !self.connections.contains_key(node) && !self.wants(*node);
        let mut nodes: Vec<_> = self.address_book.nodes().filter(is_fallback_candidate).collect();
        self.dialer.shuffle(&mut nodes);
        for node in nodes {
            if self.dialer.in_flight() >= ADDRESS_BOOK_DIALS_MAX {
                return;
            }
            for address in self.addresses(node) {
                self.dial(now, address, Some(node));
            }
        }
    }

    fn dial_bootstrap(&mut self, now: Instant) {
        let retry_due = !self.missing_peers.is_empty() && now >= self.next_bootstrap_at;
        if self.is_member() && !self.is_isolated(now) && !retry_due {
            return;
        }
        self.next_bootstrap_at = now.after(BOOTSTRAP_INTERVAL);
        for address in self.bootstrap_addresses.clone() {
            if !self.is_connected_at(&address) {
                self.dial(now, address, None);
            }
        }
    }

    fn is_connected_at(&self, address: &NodeAddress) -> bool {
        let mut connections = self.connections.iter();
        connections.any(|(node, connection)| {
            connection.address.as_ref() == Some(address) || self.addresses(*node).contains(address)
        })
    }

    fn dial(&mut self, now: Instant, address: NodeAddress, expected_node: Option<NodeId>) -> bool {
        let roster_addresses = self.roster.get(self.me).map(|it| &it.addresses);
        let is_local = self
            .updated_addresses
            .get(&self.me)
            .or(roster_addresses)
            .is_some_and(|it| it.contains(&address));
        let allowed = !is_local && self.dialer.try_start_dial(now, &address);
        if allowed {
            let dial = ConnectionCommand::Dial { address, expected_node };
            self.outputs.push_back(Output::Connection(dial));
        }
        allowed
    }

    fn close_unwanted(&mut self, now: Instant) {
        // A node that is not a member yet keeps all its connections: it joins through them, and
        // does not know its neighbors yet.
        let is_member = self.is_member();
        let (leader, roster) = (self.leader, &self.roster);
        let mut unwanted = Vec::new();
        for (node, connection) in &mut self.connections {
            let dialed_by_us =
                connection.admitted && connection.address.is_some() && roster.get(*node).is_some();
            if !is_member || !dialed_by_us || connection.near || leader == Some(*node) {
                connection.unwanted_since = None;
                continue;
            }
            let since = *connection.unwanted_since.get_or_insert(now);
            if now.since(since) >= UNWANTED_CLOSE_DELAY {
                connection.unwanted_since = Some(now); // repeated if the connection stays open
                unwanted.push(*node);
            }
        }
        for node in unwanted {
            self.hang_up(node, "it is no neighbor in the mesh as it is now");
        }
    }
}

impl Machine for Membership {
    type Input = Input;
    type Output = Output;

    fn handle(&mut self, now: Instant, input: Input) {
        self.now = now;
        match input {
            Input::Timeout => {}
            Input::Roster(roster) => self.on_roster(roster),
            Input::Bootstrap(mut addresses) => {
                addresses.truncate(BOOTSTRAP_MAX);
                self.bootstrap_addresses = addresses;
            }
            Input::RestoreAddressBook(book) => self.address_book.restore(&book),
            Input::Connection(event) => self.on_connection_event(now, event),
            Input::Admitted { node } => self.on_admitted(now, node),
            Input::FrameReceived { node } => {
                if let Some(connection) = self.connections.get_mut(&node) {
                    connection.last_heard = now;
                }
            }
            Input::Moved { node, addresses } => {
                self.updated_addresses.insert(node, addresses);
                self.next_poll_at = now;
            }
            Input::SeenByOthers(node) => {
                self.addresses(node).iter().for_each(|address| self.dialer.reset_backoff(address));
                self.next_poll_at = now;
            }
            Input::Leader(leader) => {
                self.leader = leader;
                self.next_poll_at = now;
            }
        }
        self.poll_connections(now);
    }

    fn poll_output(&mut self) -> Option<Output> {
        self.outputs.pop_front()
    }

    fn poll_timeout(&self) -> Option<Instant> {
        Some(self.next_poll_at)
    }

    fn check(&self) {
        let has_no_self_connection = !self.connections.contains_key(&self.me);
        assertion::invariant(has_no_self_connection, || "a node is connected to itself".to_owned());
        for (node, connection) in &self.connections {
            assertion::invariant(connection.admitted || !connection.near, || {
                format!("{node:?} gets chunks, and has not proved its membership")
            });
            assertion::invariant(!self.missing_peers.contains_key(node), || {
                format!("{node:?} is connected, and counts as absent")
            });
        }
    }
}

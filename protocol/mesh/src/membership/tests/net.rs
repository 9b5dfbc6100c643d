//! Simulated network of membership state machines. It dials, connects, admits, and delivers
//! heartbeats.

use core::time::Duration;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use crate::membership::{
    ConnectionCommand, ConnectionEvent, Input, Membership, NodeAddress, Output, Roster, RosterEntry,
};
use baton_base::id::NodeId;
use baton_base::level::Level;
use baton_base::machine::Machine as _;
use baton_base::rng::Rng;
use baton_base::time::Instant;

pub(super) const SECOND: Duration = Duration::from_secs(1);

pub(super) fn node_id(at: usize) -> NodeId {
    NodeId(*blake3::hash(&at.to_le_bytes()).as_bytes())
}

pub(super) fn address(at: usize) -> NodeAddress {
    format!("host{at}:7400").parse().unwrap()
}

pub(super) fn shared(roster: &[RosterEntry]) -> Arc<Roster> {
    Arc::new(roster.iter().cloned().collect())
}

/// Returns `count` members in `zones` zones, the first five of them voters.
pub(super) fn roster(count: usize, zones: usize) -> Vec<RosterEntry> {
    let entry = |at: usize| RosterEntry {
        node: node_id(at),
        zone: Some(format!("zone{}", at % zones).parse().unwrap()),
        addresses: vec![address(at)],
        voter: at < 5,
    };
    (0..count).map(entry).collect()
}

enum Event {
    Dialed { from: usize, daemon_run: u32, to: NodeAddress, expect: Option<NodeId> },
    Heartbeat,
}

#[derive(Default)]
pub(super) struct Host {
    pub(super) membership: Option<Membership>,
    pub(super) book: Option<Vec<u8>>,
    pub(super) writes: usize,
    pub(super) dials: usize,
    pub(super) self_dials: usize,
    pub(super) mute: bool,
    /// Neighbors that the membership has reported as near.
    pub(super) near: BTreeSet<usize>,
    daemon_run: u32,
}

pub(super) struct Net {
    pub(super) now: Instant,
    pub(super) hosts: Vec<Host>,
    /// Pairs of connected hosts, the lower one first.
    pub(super) links: BTreeSet<(usize, usize)>,
    pub(super) hang_ups: Vec<(usize, usize)>,
    pub(super) split_at: Option<usize>,
    pub(super) trace: Vec<String>,
    pub(super) duplicate_dials: usize,
    queue: BTreeMap<(Instant, u64), Event>,
    number: u64,
    rng: Rng,
}

impl Net {
    pub(super) fn new(count: usize, seed: u64) -> Self {
        let mut net = Self {
            now: Instant::ZERO,
            hosts: (0..count).map(|_| Host::default()).collect(),
            links: BTreeSet::new(),
            hang_ups: Vec::new(),
            split_at: None,
            trace: Vec::new(),
            duplicate_dials: 0,
            queue: BTreeMap::new(),
            number: 0,
            rng: Rng::new(seed),
        };
        net.schedule(SECOND, Event::Heartbeat);
        net
    }

    /// Starts all members of `roster` at once, each knowing the others.
    pub(super) fn started(roster: &[RosterEntry], seed: u64) -> Self {
        let mut net = Self::new(roster.len(), seed);
        for at in 0..roster.len() {
            net.start(at);
        }
        net.set_roster(roster);
        net
    }

    pub(super) fn start(&mut self, at: usize) {
        let seed = self.rng.next_u64();
        self.hosts[at].daemon_run += 1;
        self.hosts[at].membership = Some(Membership::new(node_id(at), seed));
    }

    pub(super) fn crash(&mut self, at: usize) {
        self.hosts[at].membership = None;
        self.hosts[at].near.clear();
        let gone: Vec<_> =
            self.links.iter().copied().filter(|(a, b)| *a == at || *b == at).collect();
        for (a, b) in gone {
            self.cut(a, b);
        }
    }

    pub(super) fn set_roster(&mut self, roster: &[RosterEntry]) {
        for at in 0..self.hosts.len() {
            self.feed(at, Input::Roster(shared(roster)));
        }
    }

    pub(super) fn feed(&mut self, at: usize, input: Input) {
        let Some(membership) = &mut self.hosts[at].membership else { return };
        membership.handle(self.now, input);
        let outputs: Vec<_> =
            core::iter::from_fn(|| self.hosts[at].membership.as_mut()?.poll_output()).collect();
        for output in outputs {
            self.trace.push(format!("{:?} {at} {output:?}", self.now));
            self.perform(at, output);
        }
    }

    fn perform(&mut self, at: usize, output: Output) {
        match output {
            Output::Connection(ConnectionCommand::Dial { address, expected_node: expect }) => {
                self.hosts[at].dials += 1;
                self.hosts[at].self_dials += usize::from(address == self::address(at));
                let delay = Duration::from_millis(5 + self.rng.below(100));
                let daemon_run = self.hosts[at].daemon_run;
                self.schedule(delay, Event::Dialed { from: at, daemon_run, to: address, expect });
            }
            Output::Connection(ConnectionCommand::HangUp { node, .. }) => {
                let other = self.host(node);
                self.hang_ups.push((at, other));
                self.cut(at.min(other), at.max(other));
            }
            Output::SaveAddressBook(book) => {
                self.hosts[at].book = Some(book);
                self.hosts[at].writes += 1;
            }
            Output::Near { node, .. } => {
                let other = self.host(node);
                self.hosts[at].near.insert(other);
            }
            Output::Far { node } => {
                let other = self.host(node);
                assert!(self.hosts[at].near.remove(&other), "it was not near");
            }
            Output::Down { node } => {
                let other = self.host(node);
                self.hosts[at].near.remove(&other);
            }
            Output::Up { .. } => {}
        }
    }

    fn host(&self, node: NodeId) -> usize {
        (0..self.hosts.len()).find(|host| node_id(*host) == node).unwrap()
    }

    fn schedule(&mut self, delay: Duration, event: Event) {
        self.number += 1;
        self.queue.insert((self.now.after(delay), self.number), event);
    }

    pub(super) fn cut(&mut self, a: usize, b: usize) {
        if self.links.remove(&(a, b)) {
            self.feed(a, Input::Connection(ConnectionEvent::Disconnected { node: node_id(b) }));
            self.feed(b, Input::Connection(ConnectionEvent::Disconnected { node: node_id(a) }));
        }
    }

    fn is_split(&self, a: usize, b: usize) -> bool {
        self.split_at.is_some_and(|at| (a < at) != (b < at))
    }

    /// Cuts every link between the hosts below `at` and the others.
    pub(super) fn split(&mut self, at: usize) {
        self.split_at = Some(at);
        let across: Vec<_> =
            self.links.iter().copied().filter(|(a, b)| self.is_split(*a, *b)).collect();
        for (a, b) in across {
            self.cut(a, b);
        }
    }

    fn complete_dial(&mut self, from: usize, to: NodeAddress, expect: Option<NodeId>) {
        let target = (0..self.hosts.len()).find(|at| address(*at) == to);
        let target = target.filter(|at| {
            let right = expect.is_none_or(|node| node == node_id(*at));
            right && self.hosts[*at].membership.is_some() && !self.is_split(from, *at)
        });
        let Some(target) = target else {
            return self.feed(from, Input::Connection(ConnectionEvent::DialFailed { address: to }));
        };
        if target == from {
            let (node, address) = (node_id(from), Some(to));
            return self.feed(
                from,
                Input::Connection(ConnectionEvent::Connected {
                    node,
                    address,
                    level: Level::HIGHEST,
                }),
            );
        }
        if !self.links.insert((from.min(target), from.max(target))) {
            self.duplicate_dials += 1;
            return self.feed(from, Input::Connection(ConnectionEvent::DialFailed { address: to }));
        }
        let (here, there) = (node_id(from), node_id(target));
        self.feed(
            target,
            Input::Connection(ConnectionEvent::Connected {
                node: here,
                address: None,
                level: Level::HIGHEST,
            }),
        );
        self.feed(
            from,
            Input::Connection(ConnectionEvent::Connected {
                node: there,
                address: Some(to),
                level: Level::HIGHEST,
            }),
        );
        self.feed(target, Input::Admitted { node: here });
        self.feed(from, Input::Admitted { node: there });
    }

    fn send_heartbeats(&mut self) {
        for (a, b) in self.links.clone() {
            for (from, to) in [(a, b), (b, a)] {
                if !self.hosts[from].mute {
                    self.feed(to, Input::FrameReceived { node: node_id(from) });
                }
            }
        }
        self.schedule(SECOND, Event::Heartbeat);
    }

    pub(super) fn run(&mut self, time: Duration) {
        let end = self.now.after(time);
        loop {
            let due = |host: &Host| host.membership.as_ref()?.poll_timeout();
            let wake = self.hosts.iter().enumerate().filter_map(|(at, it)| Some((due(it)?, at)));
            let wake = wake.min();
            let event = self.queue.keys().next().copied();
            let next = [wake.map(|(at, _)| at), event.map(|(at, _)| at)];
            let Some(next) = next.into_iter().flatten().min().filter(|next| *next <= end) else {
                self.now = end;
                return;
            };
            self.now = self.now.max(next);
            if let Some(key) = event.filter(|(at, _)| *at <= self.now) {
                match self.queue.remove(&key).unwrap() {
                    Event::Dialed { from, daemon_run, to, expect } => {
                        if self.hosts[from].daemon_run == daemon_run {
                            self.complete_dial(from, to, expect);
                        }
                    }
                    Event::Heartbeat => self.send_heartbeats(),
                }
            } else if let Some((_, at)) = wake {
                self.feed(at, Input::Timeout);
            }
        }
    }

    pub(super) fn neighbors(&self, at: usize) -> Vec<usize> {
        let other = |(a, b): &(usize, usize)| match (*a == at, *b == at) {
            (true, _) => Some(*b),
            (_, true) => Some(*a),
            _ => None,
        };
        self.links.iter().filter_map(other).collect()
    }

    pub(super) fn dials(&self) -> usize {
        self.hosts.iter().map(|host| host.dials).sum()
    }

    /// Returns whether the hosts that `include` selects are all connected, directly or through each
    /// other.
    pub(super) fn is_connected(&self, include: impl Fn(usize) -> bool) -> bool {
        let all: BTreeSet<_> = (0..self.hosts.len()).filter(|at| include(*at)).collect();
        let mut reached: BTreeSet<usize> = all.first().copied().into_iter().collect();
        let mut open: Vec<_> = reached.iter().copied().collect();
        while let Some(at) = open.pop() {
            for next in self.neighbors(at) {
                if all.contains(&next) && reached.insert(next) {
                    open.push(next);
                }
            }
        }
        reached == all
    }
}

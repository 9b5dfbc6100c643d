//! Requests of this node to the log that are not answered yet.
//!
//! A request is repeated under the same number until it is answered: the leader may change and messages may be lost.

use core::time::Duration;
use std::collections::BTreeMap;

use crate::node::outside_orders::Outsider;
use baton_base::id::{LogIndex, NodeId, RequestId};
use baton_base::time::Instant;
use baton_rollout::fleet::command::Command;

/// Interval at which a request is repeated.
const REPEAT: Duration = Duration::from_millis(1000);

/// Time after which a person is told that there is no quorum. Longer than an election takes.
const GIVE_UP_AFTER: Duration = Duration::from_secs(15);

/// Maximum number of open requests.
const REQUESTS_MAX: usize = 256;

/// Maximum number of open orders from outside the mesh, so that they leave room for those of this server.
const OUTSIDE_MAX: usize = 16;

/// Request number of commands that a node sends on its own behalf. The node sees their results in the log.
pub const OWN: u64 = 0;

/// Receiver of the answer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Asker {
    /// Person who uses this node.
    Person(RequestId),
    /// Connected node that wants to be admitted.
    Candidate(NodeId),
}

/// Request that is not answered yet.
#[derive(Clone, Debug)]
pub struct Pending {
    /// Receiver of the answer.
    pub asker: Asker,
    /// Requested change.
    pub command: Command,
    /// Last log entry that this node had applied when the request was made.
    pub after: LogIndex,
    /// Operator outside the mesh who has signed the command; `None` if this node's own operator signs it.
    pub outsider: Option<Outsider>,
    /// Reason that the leader gave when it last refused to propose the command.
    pub obstacle: Option<String>,
    again_at: Instant,
    until: Instant,
}

impl Pending {
    fn new(now: Instant, asker: Asker, after: LogIndex, command: Command) -> Self {
        let until = now.after(GIVE_UP_AFTER);
        Self { asker, command, after, outsider: None, obstacle: None, again_at: now, until }
    }
}

/// Requests that are not answered yet.
#[derive(Debug, Default)]
pub struct Requests {
    pending: BTreeMap<u64, Pending>,
    last: u64,
}

impl Requests {
    /// Creates an empty set. Its numbers start above `first`, which is above those of earlier incarnations.
    pub fn new(first: u64) -> Self {
        Self { pending: BTreeMap::new(), last: first }
    }

    /// Adds a request and returns its number, or `None` if there are too many.
    pub fn add(
        &mut self,
        now: Instant,
        asker: Asker,
        after: LogIndex,
        command: Command,
    ) -> Option<u64> {
        let number = self.last + 1;
        self.insert(number, Pending::new(now, asker, after, command)).then(|| {
            self.last = number;
            number
        })
    }

    /// Adds an order from outside the mesh, under the number that its operator has signed. Returns whether there was room.
    pub fn add_outside(
        &mut self,
        now: Instant,
        asker: Asker,
        number: u64,
        after: LogIndex,
        command: Command,
        outsider: Outsider,
    ) -> bool {
        let open = self.pending.values().filter(|pending| pending.outsider.is_some()).count();
        if open >= OUTSIDE_MAX {
            return false;
        }
        let pending = Pending::new(now, asker, after, command);
        self.insert(number, Pending { outsider: Some(outsider), ..pending })
    }

    fn insert(&mut self, number: u64, pending: Pending) -> bool {
        let has_room = self.pending.len() < REQUESTS_MAX && !self.pending.contains_key(&number);
        if has_room {
            self.pending.insert(number, pending);
        }
        has_room
    }

    /// Returns whether a request to admit `node` is open.
    pub fn has_candidate(&self, node: NodeId) -> bool {
        self.pending.values().any(|it| it.asker == Asker::Candidate(node))
    }

    /// Removes and returns a request whose answer is in the log.
    pub fn answered(&mut self, number: u64) -> Option<Pending> {
        self.pending.remove(&number)
    }

    /// Records why the leader did not propose a request.
    pub fn hindered(&mut self, number: u64, obstacle: String) {
        if let Some(pending) = self.pending.get_mut(&number) {
            pending.obstacle = Some(obstacle);
        }
    }

    /// Returns the requests to send now, for the first time or again.
    pub fn due(&mut self, now: Instant) -> Vec<(u64, Pending)> {
        let mut due = Vec::new();
        for (number, pending) in &mut self.pending {
            if pending.again_at <= now {
                pending.again_at = now.after(REPEAT);
                due.push((*number, pending.clone()));
            }
        }
        due
    }

    /// Removes and returns the requests that have timed out.
    pub fn given_up(&mut self, now: Instant) -> Vec<Pending> {
        let over: Vec<_> =
            self.pending.iter().filter(|(_, it)| it.until <= now).map(|(id, _)| *id).collect();
        over.into_iter().filter_map(|number| self.pending.remove(&number)).collect()
    }

    /// Returns the time of the next repetition or timeout.
    pub fn poll_timeout(&self) -> Option<Instant> {
        self.pending.values().map(|it| it.again_at.min(it.until)).min()
    }
}

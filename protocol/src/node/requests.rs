//! This node's requests to the log that have no result yet.
//!
//! A request is retried under the same number until it has a result, because the leader may change
//! and messages may be lost.

use core::time::Duration;
use std::collections::BTreeMap;

use crate::node::external_commands::ExternalOperator;
use baton_base::id::{LogIndex, NodeId, RequestId};
use baton_base::time::Instant;
use baton_rollout::log::command::ClusterCommand;

const RETRY_INTERVAL: Duration = Duration::from_millis(1000);

/// Time after which a request fails with "no quorum". Longer than an election takes.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(15);

/// Maximum number of open requests.
const REQUESTS_MAX: usize = 256;

/// Maximum number of pending commands from outside the mesh, so that they leave room for local
/// ones.
const EXTERNAL_REQUESTS_MAX: usize = 16;

/// Request number of commands that a node sends on its own behalf. The node sees their results in
/// the log.
pub const INTERNAL_REQUEST: u64 = 0;

/// Who gets the response.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Requester {
    /// User of this node.
    User(RequestId),
    /// Connected node that wants to be admitted.
    Candidate(NodeId),
}

#[derive(Clone, Debug)]
pub struct PendingRequest {
    pub requester: Requester,
    pub command: ClusterCommand,
    /// Last log entry that this node had applied when the request was made.
    pub applied_index: LogIndex,
    /// Operator outside the mesh who has signed the command; `None` if this node's own operator
    /// signs it.
    pub external_operator: Option<ExternalOperator>,
    /// Reason that the leader gave when it last refused to propose the command.
    pub blocker: Option<String>,
    retry_at: Instant,
    deadline: Instant,
}

impl PendingRequest {
    fn new(
        now: Instant,
        requester: Requester,
        applied_index: LogIndex,
        command: ClusterCommand,
    ) -> Self {
        let deadline = now.after(REQUEST_TIMEOUT);
        Self {
            requester,
            command,
            applied_index,
            external_operator: None,
            blocker: None,
            retry_at: now,
            deadline,
        }
    }
}

#[derive(Debug, Default)]
pub struct PendingRequests {
    pending: BTreeMap<u64, PendingRequest>,
    last_number: u64,
}

impl PendingRequests {
    /// Creates an empty set. Its numbers start above `base_number`, which is above the numbers of
    /// the daemon's earlier runs.
    pub fn new(base_number: u64) -> Self {
        Self { pending: BTreeMap::new(), last_number: base_number }
    }

    /// Adds a request and returns its number, or `None` if there are too many.
    pub fn add(
        &mut self,
        now: Instant,
        requester: Requester,
        applied_index: LogIndex,
        command: ClusterCommand,
    ) -> Option<u64> {
        let number = self.last_number + 1;
        self.insert(number, PendingRequest::new(now, requester, applied_index, command)).then(
            || {
                self.last_number = number;
                number
            },
        )
    }

    /// Adds a command from outside the mesh, under the number that its operator has signed. Returns
    /// whether there was room.
    pub fn add_external(
        &mut self,
        now: Instant,
        requester: Requester,
        number: u64,
        applied_index: LogIndex,
        command: ClusterCommand,
        external_operator: ExternalOperator,
    ) -> bool {
        let external_count =
            self.pending.values().filter(|pending| pending.external_operator.is_some()).count();
        if external_count >= EXTERNAL_REQUESTS_MAX {
            return false;
        }
        let pending = PendingRequest::new(now, requester, applied_index, command);
        self.insert(
            number,
            PendingRequest { external_operator: Some(external_operator), ..pending },
        )
    }

    fn insert(&mut self, number: u64, pending: PendingRequest) -> bool {
        let has_room = self.pending.len() < REQUESTS_MAX && !self.pending.contains_key(&number);
        if has_room {
            self.pending.insert(number, pending);
        }
        has_room
    }

    /// Returns whether a request to admit `node` is open.
    pub fn has_candidate(&self, node: NodeId) -> bool {
        self.pending.values().any(|request| request.requester == Requester::Candidate(node))
    }

    /// Removes and returns a request whose result is in the log.
    pub fn complete(&mut self, number: u64) -> Option<PendingRequest> {
        self.pending.remove(&number)
    }

    /// Records why the leader did not propose a request.
    pub fn set_blocker(&mut self, number: u64, blocker: String) {
        if let Some(pending) = self.pending.get_mut(&number) {
            pending.blocker = Some(blocker);
        }
    }

    /// Returns the requests to send now, for the first time or again.
    pub fn take_due(&mut self, now: Instant) -> Vec<(u64, PendingRequest)> {
        let mut due = Vec::new();
        for (number, pending) in &mut self.pending {
            if pending.retry_at <= now {
                pending.retry_at = now.after(RETRY_INTERVAL);
                due.push((*number, pending.clone()));
            }
        }
        due
    }

    /// Removes and returns the requests that have timed out.
    pub fn take_expired(&mut self, now: Instant) -> Vec<PendingRequest> {
        let expired: Vec<_> =
            self.pending.iter().filter(|(_, it)| it.deadline <= now).map(|(id, _)| *id).collect();
        expired.into_iter().filter_map(|number| self.pending.remove(&number)).collect()
    }

    /// Returns the time of the next retry or timeout.
    pub fn poll_timeout(&self) -> Option<Instant> {
        self.pending.values().map(|it| it.retry_at.min(it.deadline)).min()
    }
}

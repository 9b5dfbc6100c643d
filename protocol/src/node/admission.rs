//! How a node joins the mesh: which members it sends its application to, how often, and how a
//! member forwards the application to the log.

use core::time::Duration;

use crate::node::Node;
use crate::node::event::{NodeDiagnostic, Output};
use crate::node::requests::Requester;
use crate::wire::Message;
use baton_base::id::NodeId;
use baton_base::time::Instant;
use baton_rollout::log::command::{ClusterCommand, JoinCandidate};

/// Delay after a rejection. The cause, such as a wrong clock or a name in use, may go away, but
/// each attempt adds a log entry.
const REJECTION_RETRY_DELAY: Duration = Duration::from_secs(30);

/// Progress of this node's application for membership.
#[derive(Debug, Default)]
pub(super) struct JoinAttempt {
    /// Node that got the last application. A node that is asleep, or is not a member yet, never
    /// responds.
    last_contacted: Option<NodeId>,
    /// Earliest time for the next attempt after a rejection.
    retry_at: Instant,
}

impl JoinAttempt {
    /// Returns the node to contact next, round-robin.
    fn next_contact(&self, connected: impl Iterator<Item = NodeId>) -> Option<NodeId> {
        let connected_nodes: Vec<_> = connected.collect();
        let successor = connected_nodes
            .iter()
            .find(|node| self.last_contacted.is_none_or(|last_node| **node > last_node));
        successor.or(connected_nodes.first()).copied()
    }

    fn is_backing_off(&self, now: Instant) -> bool {
        now < self.retry_at
    }
}

impl Node {
    pub(super) fn is_member(&self) -> bool {
        self.cluster().members().contains_key(&self.config.node)
    }

    /// Asks one of the connected nodes to admit this node.
    pub(super) fn request_admission(&mut self, now: Instant) {
        if let Some(node) = self.join_attempt.next_contact(self.sessions.members()) {
            self.request_admission_from(now, node);
        }
    }

    pub(super) fn request_admission_from(&mut self, now: Instant, node: NodeId) {
        if !self.is_incarnation_durable || self.join_attempt.is_backing_off(now) {
            return;
        }
        self.join_attempt.last_contacted = Some(node);
        let candidate = self.candidate(self.incarnation);
        self.send(node, &Message::Apply(candidate));
    }

    pub(super) fn handle_application(
        &mut self,
        now: Instant,
        from: NodeId,
        candidate: JoinCandidate,
    ) {
        // Only members can let others in. The candidate asks another node.
        let can_forward = self.is_member() && !self.requests.has_candidate(from);
        if candidate.certificate.node != from || !can_forward {
            return;
        }
        if self.cluster().members().contains_key(&from) {
            return self.send(from, &Message::Verdict(Ok(())));
        }
        if self.peer_levels.is_below(from, self.cluster().level()) {
            return self.send(from, &Message::Verdict(Err(self.upgrade_required_message())));
        }
        // If there is no leader, the candidate asks again.
        let applied_index = self.cluster().applied();
        self.requests.add(
            now,
            Requester::Candidate(from),
            applied_index,
            ClusterCommand::Admit(candidate),
        );
    }

    pub(super) fn handle_admission_result(&mut self, now: Instant, verdict: Result<(), String>) {
        // Several nodes may have got the application. A rejection that arrives after the admission
        // means nothing.
        if let Err(reason) = verdict
            && !self.is_member()
        {
            self.join_attempt.retry_at = now.after(REJECTION_RETRY_DELAY);
            self.outputs.push_back(Output::Diagnostic(NodeDiagnostic::NotAdmitted { reason }));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    pub(super) fn node(byte: u8) -> NodeId {
        NodeId([byte; 32])
    }

    #[test]
    fn connected_nodes_are_contacted_round_robin() {
        let connected = [node(1), node(4), node(9)];
        let mut application = JoinAttempt::default();
        let mut asked = Vec::new();
        for _ in 0..4 {
            application.last_contacted = application.next_contact(connected.into_iter());
            asked.extend(application.last_contacted);
        }
        assert_eq!(asked, [node(1), node(4), node(9), node(1)]);
        assert_eq!(application.next_contact(core::iter::empty()), None);
    }
}

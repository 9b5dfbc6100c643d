//! Admission of a node to the mesh: which members it asks, how often, and how they pass the request on.

use core::time::Duration;

use crate::node::Node;
use crate::node::event::{Note, Output};
use crate::node::requests::Asker;
use crate::wire::Message;
use baton_base::id::NodeId;
use baton_base::time::Instant;
use baton_rollout::fleet::command::{Candidate, Command};

/// Pause after a refusal. The cause, such as a wrong clock or a name in use, may pass. Each attempt adds a log entry.
const PAUSE_AFTER_REFUSAL: Duration = Duration::from_secs(30);

/// Progress of this node's application for membership.
#[derive(Debug, Default)]
pub(super) struct Application {
    /// Node that was asked last. A node that sleeps, or is no member yet, never answers.
    asked: Option<NodeId>,
    /// End of the pause after a refusal.
    silent_until: Instant,
}

impl Application {
    /// Returns the node to ask next. The connected nodes take turns.
    fn next(&self, connected: impl Iterator<Item = NodeId>) -> Option<NodeId> {
        let all: Vec<_> = connected.collect();
        let after = all.iter().find(|node| self.asked.is_none_or(|asked| **node > asked));
        after.or(all.first()).copied()
    }

    fn is_silent(&self, now: Instant) -> bool {
        now < self.silent_until
    }
}

impl Node {
    pub(super) fn is_member(&self) -> bool {
        self.fleet().members().contains_key(&self.config.node)
    }

    /// Asks one of the connected nodes to admit this node.
    pub(super) fn apply(&mut self, now: Instant) {
        if let Some(node) = self.application.next(self.sessions.members()) {
            self.apply_to(now, node);
        }
    }

    pub(super) fn apply_to(&mut self, now: Instant, node: NodeId) {
        if !self.incarnation_kept || self.application.is_silent(now) {
            return;
        }
        self.application.asked = Some(node);
        let candidate = self.candidate(self.incarnation);
        self.send(node, &Message::Apply(candidate));
    }

    pub(super) fn take_application(&mut self, now: Instant, from: NodeId, candidate: Candidate) {
        // Only members can let others in. The candidate asks another node.
        let can_ask = self.is_member() && !self.requests.has_candidate(from);
        if candidate.certificate.node != from || !can_ask {
            return;
        }
        if self.fleet().members().contains_key(&from) {
            return self.send(from, &Message::Verdict(Ok(())));
        }
        if self.levels.is_below(from, self.fleet().level()) {
            return self.send(from, &Message::Verdict(Err(self.needs_upgrade())));
        }
        // If there is no leader, the candidate asks again.
        let after = self.fleet().applied();
        self.requests.add(now, Asker::Candidate(from), after, Command::Admit(candidate));
    }

    pub(super) fn take_verdict(&mut self, now: Instant, verdict: Result<(), String>) {
        // Several nodes may have been asked. A refusal that arrives after the admission means nothing.
        if let Err(reason) = verdict
            && !self.is_member()
        {
            self.application.silent_until = now.after(PAUSE_AFTER_REFUSAL);
            self.outputs.push_back(Output::Note(Note::NotAdmitted { reason }));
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
    fn everybody_is_asked_in_turn() {
        let connected = [node(1), node(4), node(9)];
        let mut application = Application::default();
        let mut asked = Vec::new();
        for _ in 0..4 {
            application.asked = application.next(connected.into_iter());
            asked.extend(application.asked);
        }
        assert_eq!(asked, [node(1), node(4), node(9), node(1)]);
        assert_eq!(application.next(core::iter::empty()), None);
    }
}

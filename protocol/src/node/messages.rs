//! Sends control messages, and dispatches each received message to the machine that handles it.

use std::sync::Arc;

use crate::node::Node;
use crate::node::event::Output;
use crate::node::sessions::SessionTrust;
use crate::replica;
use crate::wire::Message;
use baton_agent::Input;
use baton_base::codec;
use baton_base::id::NodeId;
use baton_base::level::Level;
use baton_base::limits::CONTROL_FRAME_BYTES_MAX;
use baton_base::machine::Machine as _;
use baton_base::time::Instant;
use baton_mesh::swarm::{self, ObjectId, SwarmMessage};
use baton_mesh::{consensus, gossip, membership};

impl Node {
    pub(super) fn send(&mut self, to: NodeId, message: &Message) {
        let frame = codec::encode(message);
        if self.peer_levels.is_below(to, Level::for_frame(&frame)) {
            return self.hang_up(to, "its baton is too old for this server's messages".to_owned());
        }
        self.outputs.push_back(Output::Send { to, frame });
    }

    pub(super) fn handle_frame(&mut self, now: Instant, from: NodeId, frame: &[u8]) {
        if frame.len() > CONTROL_FRAME_BYTES_MAX {
            return self.hang_up(from, "a frame over the limit".to_owned());
        }
        let message = match codec::decode::<Message>(frame) {
            Ok(message) => message,
            Err(error) => return self.hang_up(from, format!("an unreadable frame: {error}")),
        };
        match (self.sessions.trust(from), message) {
            (None, _) => {}
            (Some(SessionTrust::Unproven), Message::Proof(certificate)) => {
                self.handle_proof(now, from, &certificate);
            }
            (Some(SessionTrust::Candidate(_)), Message::Apply(candidate)) => {
                self.handle_application(now, from, candidate);
            }
            (Some(SessionTrust::Member), message) => {
                self.membership.handle(now, membership::Input::FrameReceived { node: from });
                self.handle_message(now, from, message);
            }
            // Other messages are ignored until the peer has shown its proof and is in this node's
            // roster.
            (Some(SessionTrust::Unproven | SessionTrust::Candidate(_)), _) => {}
        }
    }

    fn handle_message(&mut self, now: Instant, from: NodeId, message: Message) {
        match message {
            Message::Proof(_) => {}
            Message::Apply(candidate) => self.handle_application(now, from, candidate),
            Message::Verdict(verdict) => self.handle_admission_result(now, verdict),
            Message::Gossip(message) => {
                self.gossip.handle(now, gossip::Input::Message { from, message });
            }
            Message::Swarm(message) => {
                // Only requests are filtered: a witness (a node that only votes) gets no releases,
                // but a user may create one there.
                let is_request = matches!(message, SwarmMessage::Request { .. });
                if is_request && !self.may_have_object(from, message.object()) {
                    return;
                }
                self.swarm.handle(now, swarm::Input::Message { from, message });
            }
            Message::Voter(message) => {
                // Former voters may be the only peers that a replaced voter still knows, so they
                // dismiss it too.
                let is_dismissed = self.dismiss_former_voter(from, message.from);
                if let Some(response) =
                    self.removed_voter.as_mut().and_then(|it| it.respond(from, &message))
                {
                    self.send(from, &Message::Voter(response));
                } else if !is_dismissed {
                    self.send_to_voter(now, consensus::Input::Message { from, message });
                }
            }
            Message::Portion(signed_portion) => {
                self.handle_portion_offer(now, from, &signed_portion)
            }
            Message::Links(message) => self.handle_link_message(now, from, message),
            Message::Dismissed(voter) => self.handle_dismissal(now, from, voter),
            Message::Log(message) => self.handle_log_message(now, from, message),
            Message::PullBatches(after_index) => {
                self.send(from, &Message::Batches(self.relay.batches_after(after_index)))
            }
            Message::Batches(batches) => self.handle_batches(now, from, batches),
            Message::Propose(signed_command) => self.handle_proposal(now, from, signed_command),
            Message::NotProposed(request, reason) => {
                if self.leader == Some(from) {
                    self.handle_not_proposed(now, request, reason);
                }
            }
            Message::Ask(round) => self.handle_report_request(now, from, round),
            Message::Upgraded(at) => self.peer_levels.record_upgrade(from, at),
            Message::Report(report) => self.handle_report(now, from, report),
            Message::Balancers(permit, group, update) => {
                if self.leader == Some(from) {
                    self.agent.handle(now, Input::TrafficUpdate(permit, group, update));
                }
            }
            Message::SharedFailure(group, is_shared) => {
                if self.leader == Some(from) {
                    self.agent.handle(now, Input::SharedFailure(group, is_shared));
                }
            }
            Message::Visit(group, visit_update) => {
                if self.leader == Some(from) {
                    self.agent.handle(now, Input::VisitMessage(group, visit_update));
                }
            }
            Message::Query(number, query) => {
                self.outputs.push_back(Output::Query { from, number, query });
            }
            Message::Addresses(node, addresses) if node != self.config.node => {
                self.handle_addresses(now, from, (node, addresses));
            }
            Message::Addresses(..) => {}
            Message::Removal(signed) => self.handle_removal(from, signed),
            Message::Removed(()) => self.handle_removed(from),
            Message::Takeover(signed) => self.handle_takeover(now, from, signed),
            Message::QueryAnswer(number, response) => {
                self.outputs.push_back(Output::QueryResponse { from, number, response });
            }
        }
    }

    /// Returns whether a member may have the release of an object.
    pub(super) fn may_have_object(&self, node: NodeId, object: Option<ObjectId>) -> bool {
        object.is_none_or(|object_id| {
            let service = self.agent.release_manager().service_name(object_id.release);
            self.cluster()
                .may_have_service(node, service.or_else(|| self.portions.service_of(object_id)))
        })
    }

    fn handle_log_message(&mut self, now: Instant, from: NodeId, message: replica::LogMessage) {
        let is_requested = self.catch_up_source == Some(from) && message.has_only_signed_entries();
        if message.changes_state() && !self.accepts_log_from(from) && !is_requested {
            return;
        }
        if let replica::LogMessage::PullPiece { hash, .. } = &message {
            // The consensus has its own snapshot. Voters request it by the hash that the leader
            // announced.
            let snapshot = self.voter.as_ref().and_then(consensus::Voter::snapshot);
            let snapshot = snapshot.filter(|(meta, _)| meta.hash == *hash);
            if let Some((meta, bytes)) = snapshot {
                let (index, bytes) = (meta.index, Arc::clone(bytes));
                self.replica.offer(index, *hash, bytes);
            }
        }
        self.replica.handle(now, replica::Input::Message(from, message));
    }
}

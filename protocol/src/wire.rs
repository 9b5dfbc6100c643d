//! Messages between two nodes on a control connection.
//!
//! Each message is one frame of [`baton_base::codec`]. Until a peer has proved its membership, only
//! [`Message::Proof`] is processed. If the proof is valid but the roster (the member list) does not
//! contain the peer yet, [`Message::Apply`] is processed as well.
//!
//! A level is a version of the formats. A permit is the leader's permission to disrupt a server. A
//! visit is baton's own test requests to a site. A seed is the node that creates a release.

use serde::{Deserialize, Serialize};

use crate::node::{LinkMessage, SignedBatch};
use crate::replica::LogMessage;
use baton_base::codec::Variant;
use baton_base::id::{GroupName, LogIndex, NodeId, PermitId, Round, VoterId};
use baton_base::time::UnixTime;
use baton_mesh::consensus::VoterMessage;
use baton_mesh::gossip::GossipMessage;
use baton_mesh::membership::NodeAddress;
use baton_mesh::swarm::SwarmMessage;
use baton_mesh::trust::certificate::NodeCertificate;
use baton_mesh::trust::takeover::SignedTakeover;
use baton_release::portion::SignedPortion;
use baton_rollout::health::report::HealthReport;
use baton_rollout::log::command::JoinCandidate;
use baton_rollout::log::signed_command::SignedCommand;
use baton_traffic::balancer::reading::TrafficUpdate;
use baton_traffic::visit::VisitMessage;

/// Control message. New variants are added at the end, each marked with its level.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum Message {
    /// First message of each side: the certificate chain root → token → node.
    Proof(NodeCertificate),
    /// Request to join the mesh, from a node that the roster does not contain.
    Apply(JoinCandidate),
    /// Response to `Apply`: accepted, or the reason why not.
    Verdict(Result<(), String>),
    /// See [`baton_mesh::gossip`].
    Gossip(GossipMessage),
    /// See [`baton_mesh::swarm`].
    Swarm(SwarmMessage),
    /// See [`baton_mesh::consensus`].
    Voter(VoterMessage),
    /// See [`crate::replica`].
    Log(LogMessage),
    /// To the leader: proposes a command for the log.
    Propose(SignedCommand),
    /// From the leader: the command with this number was not appended, and why. Without this
    /// message the outcome is unknown.
    NotProposed(u64, String),
    /// From the leader: requests a report.
    Ask(Round),
    /// To the leader: the status of the sender.
    Report(HealthReport),
    /// From the leader to a node with a permit or with two instances: whether the balancers of a
    /// group send traffic to it.
    Balancers(Option<PermitId>, GroupName, TrafficUpdate),
    /// To a node that still acts as this voter: the voter was replaced, and its id is never used
    /// again.
    Dismissed(VoterId),
    /// To the leader: a user's query in the format of the daemon's API. The sender chooses the
    /// number.
    Query(u64, #[serde(with = "serde_bytes")] Vec<u8>),
    /// Response to `Query`; empty if the receiver is not the leader.
    QueryAnswer(u64, #[serde(with = "serde_bytes")] Vec<u8>),
    /// Command to remove a server. Each node obeys and forwards it at once, with or without a
    /// quorum.
    Removal(SignedCommand),
    /// Statement that one server continues as the only voter. Each node obeys and forwards it at
    /// once.
    Takeover(SignedTakeover),
    /// To a neighbor in a large mesh: requests the batches with log entries after this one.
    PullBatches(LogIndex),
    /// Latest entries of the log, from the leader or in response to `PullBatches`.
    Batches(Vec<SignedBatch>),
    /// To the leader: when the sender's binary was installed.
    Upgraded(#[serde(with = "Variant::<3>")] UnixTime),
    /// From the leader to a node whose service fails its probe: whether most servers of the group
    /// fail too. If so, the node stays in service.
    SharedFailure(GroupName, #[serde(with = "Variant::<4>")] bool),
    /// Addresses of a member that the roster does not have yet.
    Addresses(NodeId, #[serde(with = "Variant::<4>")] Vec<NodeAddress>),
    /// From the leader to a server of a group whose new instance fails its visit, or is out of a
    /// balancer's reach.
    Visit(GroupName, #[serde(with = "Variant::<5>")] VisitMessage),
    /// From a seed to its neighbors: chunks that can be fetched before their release is announced.
    Portion(#[serde(with = "Variant::<5>")] SignedPortion),
    /// See [`LinkMessage`].
    Links(#[serde(with = "Variant::<7>")] LinkMessage),
    /// To a server that the log has removed, in place of its admission.
    Removed(#[serde(with = "Variant::<8>")] ()),
}

#[cfg(test)]
mod tests;

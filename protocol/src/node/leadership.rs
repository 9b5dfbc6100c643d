//! Tracks which node is the leader. While this node leads, it runs the coordinator, which decides
//! about rollouts and grants permits (permissions to disrupt a server).

use core::time::Duration;

use crate::node::Node;
use crate::node::event::{NodeDiagnostic, Output};
use crate::node::updates::PendingUpdates;
use crate::replica;
use crate::wire::Message;
use baton_base::id::{GroupName, NodeId, PermitId, Round, Term};
use baton_base::machine::Machine as _;
use baton_base::time::{Instant, UnixTime};
use baton_leader::Coordinator;
use baton_mesh::consensus::{Voter, VoterRole};
use baton_mesh::gossip::{self, LogHead};
use baton_mesh::membership;
use baton_rollout::health::leader::status::GroupStatus;
use baton_rollout::health::report::HealthReport;
use baton_traffic::balancer::reading::TrafficUpdate;
use baton_traffic::visit::VisitMessage;

/// Time without a message after which the leader counts as unknown. A leader polls every member
/// each second or two.
const LEADER_TIMEOUT: Duration = Duration::from_secs(10);

impl Node {
    /// Returns the leader's view of a group; `None` on any other node.
    pub fn group_status(&self, now: Instant, name: &GroupName) -> Option<GroupStatus<'_>> {
        self.coordinator.as_ref()?.reports().group(now, self.cluster(), name)
    }

    pub(super) fn handle_role_change(&mut self, now: Instant, role: VoterRole) {
        self.role = role;
        let old_term = self.coordinator.as_ref().map(|coordinator| coordinator.reports().term());
        let new_term = match role {
            VoterRole::Leader { term } => Some(term),
            VoterRole::Follower { .. } | VoterRole::Candidate => None,
        };
        if new_term != old_term {
            let by_transfer = self.voter.as_ref().is_some_and(Voter::leads_by_transfer);
            self.coordinator = new_term.map(|term| Coordinator::new(now, term, by_transfer));
            self.pending_updates = PendingUpdates::all();
            self.replica.handle(now, replica::Input::Lead(new_term.is_some()));
        }
        let became_leader = new_term.is_some() && new_term != old_term;
        match role {
            VoterRole::Leader { .. } => self.set_leader(now, Some(self.config.node)),
            VoterRole::Follower { leader } => self.set_leader(now, leader),
            VoterRole::Candidate => self.set_leader(now, None),
        }
        if became_leader {
            self.broadcast_takeover();
        }
    }

    pub(super) fn set_leader(&mut self, now: Instant, leader: Option<NodeId>) {
        if self.leader == leader {
            return;
        }
        self.leader = leader;
        self.catch_up_source = None;
        self.leader_term = match self.role {
            VoterRole::Leader { term } => term,
            // A voter learns the term when the new leader polls it. A non-voter keeps the highest
            // known term.
            _ if self.is_voting() => Term(0),
            _ => self.leader_term,
        };
        self.membership.handle(now, membership::Input::Leader(leader));
        self.outputs.push_back(Output::Diagnostic(NodeDiagnostic::Leader(leader)));
        self.gossip_head(now);
    }

    pub(super) fn gossip_head(&mut self, now: Instant) {
        let term = match self.role {
            VoterRole::Leader { term } => term,
            _ => self.leader_term,
        };
        let head = LogHead { index: self.cluster().applied(), term, leader: self.leader };
        self.gossip.handle(now, gossip::Input::Head(head));
    }

    /// Handles a leader's request for a report, which shows that the leader is alive.
    pub(super) fn handle_report_request(&mut self, now: Instant, from: NodeId, round: Round) {
        if self.accepts_leader_from(from) && round.term >= self.leader_term {
            self.set_leader(now, Some(from));
        }
        if self.leader == Some(from) {
            self.leader_heard_at = now;
            self.leader_term = self.leader_term.max(round.term);
            self.send_upgrade_time(from);
            self.agent.handle(now, baton_agent::Input::ReportRequested(round));
        }
    }

    /// Learns the leader from a neighbor. Some neighbors name an old leader long after it has
    /// changed, so only a newer term counts, unless this node knows no leader.
    pub(super) fn learn_leader(&mut self, now: Instant, from: NodeId, head: LogHead) {
        let is_newer = head.term > self.leader_term || self.leader.is_none();
        if !self.accepts_leader_from(from) || head.leader.is_none() || !is_newer {
            return;
        }
        self.set_leader(now, head.leader);
        self.leader_heard_at = now;
        self.leader_term = self.leader_term.max(head.term);
    }

    /// Forgets the leader and its term after `LEADER_TIMEOUT` without a message. A false term would
    /// otherwise keep this node from ever following another leader.
    pub(super) fn expire_leader(&mut self, now: Instant) {
        let is_expired = now.since(self.leader_heard_at) >= LEADER_TIMEOUT;
        if !self.is_voting() && self.leader.is_some() && is_expired {
            self.set_leader(now, None);
            self.leader_term = Term(0);
        }
    }

    pub(super) fn wake_coordinator(&mut self, now: Instant) {
        let Some(coordinator) = &mut self.coordinator else { return };
        if coordinator.poll_timeout().is_some_and(|at| at <= now) {
            if let Some(voter) = &self.voter {
                let progress = voter.progress();
                let input = baton_leader::Input::Voters(progress);
                coordinator.handle(now, self.replica.cluster(), input);
            }
            coordinator.handle(now, self.replica.cluster(), baton_leader::Input::Timeout);
        }
    }

    pub(super) fn handle_wall_clock(&mut self, now: Instant, time: UnixTime) {
        self.wall_clock = time;
        if let Some(coordinator) = &mut self.coordinator {
            coordinator.handle(now, self.replica.cluster(), baton_leader::Input::WallClock(time));
        }
    }

    pub(super) fn request_reports(&mut self, now: Instant, round: Round) {
        let connected_members: Vec<_> = self.sessions.members().collect();
        for node in connected_members {
            self.send(node, &Message::Ask(round));
        }
        self.agent.handle(now, baton_agent::Input::ReportRequested(round));
    }

    pub(super) fn handle_report(&mut self, now: Instant, from: NodeId, report: HealthReport) {
        if let Some(coordinator) = &mut self.coordinator {
            let input = baton_leader::Input::Report(from, report);
            coordinator.handle(now, self.replica.cluster(), input);
        }
    }

    /// As the leader, notifies a node whose service fails its probe of whether most servers of the
    /// group fail too.
    pub(super) fn send_shared_failure(
        &mut self,
        now: Instant,
        node: NodeId,
        group: GroupName,
        is_shared: bool,
    ) {
        if node == self.config.node {
            self.agent.handle(now, baton_agent::Input::SharedFailure(group, is_shared));
        } else if self.sessions.is_member(node) {
            self.send(node, &Message::SharedFailure(group, is_shared));
        }
    }

    /// As the leader, sends a node an update about the visits of a group (baton's own test requests
    /// to new instances).
    pub(super) fn send_visit_update(
        &mut self,
        now: Instant,
        node: NodeId,
        group: GroupName,
        update: VisitMessage,
    ) {
        if node == self.config.node {
            self.agent.handle(now, baton_agent::Input::VisitMessage(group, update));
        } else if self.sessions.is_member(node) {
            self.send(node, &Message::Visit(group, update));
        }
    }

    /// As the leader, notifies a node with a permit or with two instances of whether the balancers
    /// send requests to it.
    pub(super) fn send_traffic_update(
        &mut self,
        now: Instant,
        holder: NodeId,
        permit: Option<PermitId>,
        (group, update): (GroupName, TrafficUpdate),
    ) {
        if holder == self.config.node {
            self.agent.handle(now, baton_agent::Input::TrafficUpdate(permit, group, update));
        } else if self.sessions.is_member(holder) {
            self.send(holder, &Message::Balancers(permit, group, update));
        }
    }
}

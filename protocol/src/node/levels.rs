//! Tracks the levels of the other nodes, and raises the level of the mesh. A *level* is a version
//! of the wire and disk formats.
//!
//! A connection uses the highest level that both ends understand. Every member is connected to the
//! leader, so the leader knows who is behind. A server that is downgraded opens a new connection.

use std::collections::BTreeMap;

use core::time::Duration;

use crate::node::Node;
use crate::wire::Message;
use baton_base::codec;
use baton_base::id::NodeId;
use baton_base::level::Level;
use baton_base::mutant::{self, Mutant};
use baton_base::time::{Instant, UnixTime};
use baton_mesh::consensus::{CommittedEntry, Voter};
use baton_rollout::log::command::{ClusterCommand, LevelRaise};
use baton_rollout::log::signed_command::{LogCommand, SignedCommand};

/// Seconds from the upgrade of the last member until the level rises automatically: a week, in
/// which admins can still downgrade.
pub const LEVEL_RISE_DELAY: u64 = 7 * 24 * 60 * 60;

/// Time for which a rejected member counts as too old. Its daemon reconnects more often than that.
const REJECTION_TTL: Duration = Duration::from_secs(120);

/// Levels of the connected nodes, and the members that were rejected as too old.
#[derive(Debug, Default)]
pub(super) struct PeerLevels {
    peers: BTreeMap<NodeId, PeerLevel>,
    /// Members whose daemons are below the mesh's level, and when each was last rejected.
    rejected: BTreeMap<NodeId, Instant>,
}

#[derive(Debug)]
struct PeerLevel {
    level: Level,
    /// When the peer was upgraded. Peers report this only to the leader.
    upgraded_at: Option<UnixTime>,
    /// Whether this node has sent the time of its own upgrade to the peer.
    is_notified: bool,
}

impl PeerLevels {
    pub(super) fn open(&mut self, node: NodeId, level: Level) {
        self.peers.insert(node, PeerLevel { level, upgraded_at: None, is_notified: false });
    }

    pub(super) fn close(&mut self, node: NodeId) {
        self.peers.remove(&node);
    }

    /// Returns whether `node` is connected, and does not understand `level`.
    pub(super) fn is_below(&self, node: NodeId, level: Level) -> bool {
        self.peers.get(&node).is_some_and(|peer| peer.level < level)
    }

    pub(super) fn record_upgrade(&mut self, node: NodeId, at: UnixTime) {
        self.peers.entry(node).and_modify(|peer| peer.upgraded_at = Some(at));
    }
}

/// Whether and when the mesh's level can rise, as the leader sees it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct LevelOutlook {
    /// Members whose daemons do not understand the level of the leader.
    pub outdated_members: Vec<NodeId>,
    /// Members whose level is unknown, because they do not respond, or because two daemons respond
    /// for them.
    pub members_of_unknown_level: Vec<NodeId>,
    /// Time at which the level rises automatically. `None` until all members are upgraded.
    pub rises_at: Option<UnixTime>,
}

impl Node {
    /// Returns the state of the next rise, if this node leads and understands a higher level than
    /// the mesh has.
    pub fn level_outlook(&self, now: Instant) -> Option<LevelOutlook> {
        self.outlook(now, self.config.level).filter(|_| self.cluster().level() < self.config.level)
    }

    fn outlook(&self, now: Instant, level: Level) -> Option<LevelOutlook> {
        let (cluster, reports) = (self.cluster(), self.coordinator.as_ref()?.reports());
        let mut outlook = LevelOutlook::default();
        let mut last_upgrade_at = Some(self.config.upgraded_at);
        for node in cluster.members().keys().copied().filter(|node| *node != self.config.node) {
            let is_responding = reports.fresh_report(now, cluster, node).is_some()
                && !reports.is_duplicated(now, node);
            match self.peer_levels.peers.get(&node).filter(|_| self.sessions.is_member(node)) {
                Some(peer) if peer.level < level => outlook.outdated_members.push(node),
                Some(peer) if is_responding => {
                    last_upgrade_at = last_upgrade_at.zip(peer.upgraded_at).map(|(a, b)| a.max(b))
                }
                _ => outlook.members_of_unknown_level.push(node),
            }
        }
        if outlook.outdated_members.is_empty() && outlook.members_of_unknown_level.is_empty() {
            outlook.rises_at = last_upgrade_at
                .map(|upgraded_at| UnixTime(upgraded_at.0.saturating_add(LEVEL_RISE_DELAY)));
        }
        Some(outlook)
    }

    /// Returns the members that this node has recently rejected, because their daemons are below
    /// the mesh's level.
    pub fn outdated_members(&self) -> impl Iterator<Item = NodeId> {
        let is_kept_out = |node: &NodeId| {
            self.cluster().members().contains_key(node) && !self.sessions.is_member(*node)
        };
        self.peer_levels.rejected.keys().copied().filter(is_kept_out)
    }

    /// Checks, as the leader, that every member can read a command.
    pub(super) fn check_readable_by_all(
        &self,
        now: Instant,
        signed: &SignedCommand,
        command: &ClusterCommand,
    ) -> Result<(), String> {
        let (cluster, level) = (self.cluster(), Level::for_frame(&signed.bytes));
        cluster.check_level(level, command).map_err(|rejection| rejection.to_string())?;
        if command.new_level().is_some_and(|new_level| new_level > level.max(cluster.level())) {
            return Err("the leader does not understand that level".to_owned());
        }
        if level <= cluster.level() {
            return Ok(());
        }
        let LevelOutlook { outdated_members: behind, members_of_unknown_level: unknown, .. } =
            self.outlook(now, level).unwrap_or_default();
        if let Some(node) = behind.first().filter(|_| !mutant::active(Mutant::RiseWhileBehind)) {
            return Err(format!("{} needs the upgrade first", cluster.node_name(*node)));
        }
        if let Some(node) = unknown.first() {
            return Err(format!(
                "{} does not answer, so its level is unknown",
                cluster.node_name(*node)
            ));
        }
        self.dry_run(signed)
    }

    /// Applies a command that raises the level to a copy of the state, to check that it will
    /// succeed. Older daemons cannot read past its entry, so a rejected entry would lock them out
    /// of a mesh whose level has not risen. The result is certain only if no other entry is
    /// pending, such as one that admits a server.
    fn dry_run(&self, signed: &SignedCommand) -> Result<(), String> {
        let mut cluster = self.cluster().clone();
        if self.voter.as_ref().map(Voter::last_index) != Some(cluster.applied()) {
            return Err("the log is busy".to_owned());
        }
        let entry = LogCommand { signed: signed.clone(), at: self.wall_clock, rejection: None };
        let entry = CommittedEntry::Command(codec::encode(&entry));
        let applied = cluster.apply(cluster.applied().next(), &entry);
        applied.outcome.map(drop).map_err(|rejection| rejection.to_string())
    }

    /// Raises the level, as the leader, once the last member was upgraded long enough ago.
    pub(super) fn raise_level_when_due(&mut self, now: Instant) {
        self.peer_levels.rejected.retain(|_, at| now.since(*at) < REJECTION_TTL);
        let rises_at = self.level_outlook(now).and_then(|outlook| outlook.rises_at);
        if rises_at.is_some_and(|at| at <= self.wall_clock) {
            self.propose(
                now,
                ClusterCommand::RaiseLevel(LevelRaise { level: self.config.level, person: None }),
            );
        }
    }

    /// Sends the leader the time of this node's upgrade, once, if their connection is above the
    /// mesh's level.
    pub(super) fn send_upgrade_time(&mut self, leader: NodeId) {
        let level = self.cluster().level();
        let peer = self.peer_levels.peers.get_mut(&leader);
        if let Some(peer) = peer.filter(|peer| peer.level > level && !peer.is_notified) {
            peer.is_notified = true;
            self.send(leader, &Message::Upgraded(self.config.upgraded_at));
        }
    }

    /// Closes the connections to members that are below the mesh's level. Nothing more is accepted
    /// from them or sent to them.
    pub(super) fn reject_outdated_members(&mut self, now: Instant) {
        let level = self.cluster().level();
        let is_outdated = |node: &NodeId| self.peer_levels.is_below(*node, level);
        for node in self.sessions.members().filter(is_outdated).collect::<Vec<_>>() {
            self.reject_outdated(now, node);
        }
    }

    pub(super) fn reject_outdated(&mut self, now: Instant, node: NodeId) {
        if self.cluster().members().contains_key(&node) {
            self.peer_levels.rejected.insert(node, now);
        }
        self.sessions.close(node);
        self.hang_up(node, self.upgrade_required_message());
    }

    pub(super) fn upgrade_required_message(&self) -> String {
        let level = self.cluster().level();
        format!(
            "its baton is too old for the mesh's level {level}: install the package that the \
             other servers have"
        )
    }
}

//! Creates a [`Node`], either as the founder of a new mesh or from the state on its disk.
//!
//! Each start begins a new *incarnation*: a number that grows with every start, by which the mesh
//! tells a node's current process from earlier ones.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use crate::node::addresses::AddressState;
use crate::node::admission::JoinAttempt;
use crate::node::levels::PeerLevels;
use crate::node::registration::Registration;
use crate::node::relay::Relay;
use crate::node::removals::Removals;
use crate::node::requests::{INTERNAL_REQUEST, PendingRequests};
use crate::node::sessions::Sessions;
use crate::node::settings::LocalSettings;
use crate::node::stored::{StartError, StoredNode};
use crate::node::updates::PendingUpdates;
use crate::node::voters::VoterSearch;
use crate::node::{BatchOwner, Node};
use crate::replica::Replica;
use crate::state::ReplicatedState;
use baton_agent::Agent;
use baton_base::codec;
use baton_base::disk::{DiskKey, DiskValue};
use baton_base::id::{
    BootId, GateName, GroupName, Incarnation, LogIndex, MeshId, MeshName, NodeId, NodeName, Term,
    VoterId, ZoneName,
};
use baton_base::level::Level;
use baton_base::limits::LOG_TAIL_ENTRIES;
use baton_base::machine::Machine as _;
use baton_base::mutant::{self, Mutant};
use baton_base::rng::Rng;
use baton_base::time::{Instant, UnixTime};
use baton_mesh::consensus::{self, TakeoverStart, Voter, VoterRole};
use baton_mesh::gossip::Gossip;
use baton_mesh::membership::{self, Membership, NodeAddress};
use baton_mesh::swarm::{self, Swarm};
use baton_mesh::trust::certificate::NodeCertificate;
use baton_mesh::trust::credential::Signer;
use baton_mesh::trust::key::SecretKey;
use baton_mesh::trust::takeover::SignedTakeover;
use baton_mesh::trust::token::KnownVoters;
use baton_release::header::ReadHeader as _;
use baton_rollout::log::command::{ClusterCommand, JoinCandidate};
use baton_rollout::log::signed_command::{CommandAuthor, LogCommand};
use baton_rollout::state::ClusterState;
use baton_traffic::balancer::ports::Ports;

/// Id of the first voter. No `AllotVoter` entry can have this index, as `Found` is entry 2 at the
/// earliest.
const FIRST_VOTER: VoterId = VoterId(1);

#[derive(Clone, Debug)]
pub struct NodeConfig {
    /// Public key of the node.
    pub node: NodeId,
    pub key: SecretKey,
    /// Operator key with which the node signs users' commands, if it may submit any.
    pub operator: Option<Signer>,
    /// Root key of the mesh, if the node has it. With it, a group's secrets outlive all of its
    /// servers.
    pub recovery_key: Option<SecretKey>,
    pub mesh: MeshId,
    /// Proof of membership.
    pub certificate: NodeCertificate,
    /// Id of the machine's current boot.
    pub boot: BootId,
    /// Highest level (version of the formats) that the node understands. Only the simulator has
    /// nodes below [`Level::HIGHEST`].
    pub level: Level,
    /// When the running binary was installed.
    pub upgraded_at: UnixTime,
    /// Requested name.
    pub name: NodeName,
    /// Failure domain of the node.
    pub zone: Option<ZoneName>,
    /// Addresses for other nodes.
    pub addresses: Vec<NodeAddress>,
    /// Voters listed in the join token. While the node's state is older than the token, it trusts
    /// only these.
    pub token_voters: KnownVoters,
    /// Addresses at which the mesh may be found, from the token and the configuration.
    pub bootstrap_addresses: Vec<NodeAddress>,
    /// Groups whose services the node runs, with their ports.
    pub groups: BTreeMap<GroupName, Ports>,
    /// Groups behind the balancer that the node watches.
    pub watched_groups: Vec<GroupName>,
    /// Gates (checks that a release must pass) that the node can measure.
    pub gates: BTreeSet<GateName>,
    /// Groups whose services the node takes out of rotation and puts back with hooks.
    pub groups_with_hooks: BTreeSet<GroupName>,
    /// Groups for which the node runs an activation command after each switch of files.
    pub groups_with_activation: BTreeSet<GroupName>,
    /// Those of them for which it then runs a check, or watches a unit.
    pub groups_with_check: BTreeSet<GroupName>,
    /// Some paths of each group's `persist`, by which a plan can name what belongs to one server.
    pub persist_paths: BTreeMap<GroupName, Vec<String>>,
    /// For each group, which of its two slots (places for an instance of the service) have their
    /// port set in `node.toml`.
    pub fixed_ports: BTreeMap<GroupName, [bool; 2]>,
    /// Seed of the node's random generator. It must never be used twice.
    pub seed: u64,
    /// Number of log entries between two snapshots, which are also kept for followers. Usually
    /// [`LOG_TAIL_ENTRIES`].
    pub log_tail: usize,
    /// Interval at which neighbors are notified of new chunks.
    pub announce_timing: swarm::AnnounceTiming,
    /// Rate limits for chunk transfers.
    pub bandwidth: swarm::Bandwidth,
}

impl NodeConfig {
    /// Returns the keys with which the node signs its commands.
    pub fn author(&self) -> CommandAuthor<'_> {
        CommandAuthor { mesh: self.mesh, key: &self.key, operator: self.operator.as_ref() }
    }

    /// Trusts the voter of the last takeover, unless the voters from the token are newer.
    fn apply_takeover(&mut self, takeover: Option<&SignedTakeover>) {
        let takeover = takeover.and_then(|signed| signed.verify(self.mesh).ok());
        if let Some(takeover) =
            takeover.filter(|takeover| takeover.start_index > self.token_voters.as_of)
        {
            self.token_voters = super::takeover::voters_after(&takeover);
        }
    }

    /// Returns the incarnation that a node with this configuration begins on an empty disk.
    pub fn first_incarnation(&self) -> Incarnation {
        next_incarnation(Incarnation::default(), &mut Rng::new(self.seed))
    }
}

impl Node {
    /// Creates the first node of a new mesh, on an empty disk.
    ///
    /// # Errors
    /// The consensus refuses to start, which is a bug.
    pub fn found_mesh(
        config: NodeConfig,
        now: Instant,
        wall_clock: UnixTime,
        name: MeshName,
    ) -> Result<Self, StartError> {
        let voter_config =
            consensus::VoterConfig::with_snapshot_interval(config.seed, config.log_tail);
        let mut node = Self::assemble(config, now, StoredNode::default());
        node.wall_clock = wall_clock;
        let command = Some(node.founding_command(name));
        node.voter =
            Some(Voter::bootstrap(voter_config, FIRST_VOTER, node.config.node, now, command)?);
        // The incarnation must reach the disk in the same batch as the voter. A disk with only one
        // of them would neither be empty, to found the mesh again, nor complete, to continue.
        node.drain_voter_outputs(now);
        Ok(node)
    }

    /// Creates the first node of a mesh whose log begins with `inherited_state`. Its disk has only
    /// journals and addresses.
    ///
    /// # Errors
    /// The disk has a value that this version cannot read.
    pub fn found_mesh_with_state(
        config: NodeConfig,
        (now, wall_clock): (Instant, UnixTime),
        name: MeshName,
        disk: &BTreeMap<DiskKey, DiskValue>,
        inherited_state: &ClusterState,
    ) -> Result<Self, StartError> {
        let voter_config =
            consensus::VoterConfig::with_snapshot_interval(config.seed, config.log_tail);
        let mut node = Self::assemble(config, now, StoredNode::read(disk)?);
        node.wall_clock = wall_clock;
        let (start_index, command) =
            (inherited_state.applied().next(), node.founding_command(name));
        let (voter, term, extra_writes) = (VoterId(start_index.0), Term(1), Vec::new());
        let start = TakeoverStart {
            voter,
            node: node.config.node,
            index: start_index,
            term,
            command,
            extra_writes,
        };
        let encode_state =
            |voters: &_| codec::encode(&inherited_state.continued_at(start_index, voters));
        node.voter = Some(Voter::take_over(voter_config, start, now, encode_state)?);
        node.drain_voter_outputs(now);
        Ok(node)
    }

    fn founding_command(&self, name: MeshName) -> Vec<u8> {
        let (mesh, level, founder) =
            (self.config.mesh, self.config.level, self.candidate(self.incarnation));
        let signed = self.sign(
            INTERNAL_REQUEST,
            LogIndex::default(),
            ClusterCommand::Found { mesh, name, founder, level },
        );
        codec::encode(&LogCommand { signed, at: self.wall_clock, rejection: None })
    }

    /// Starts a node in a new incarnation, from the state on its disk.
    ///
    /// # Errors
    /// The disk has a value that this version cannot read.
    pub fn start(
        config: NodeConfig,
        now: Instant,
        wall_clock: UnixTime,
        disk: &BTreeMap<DiskKey, DiskValue>,
    ) -> Result<Self, StartError> {
        codec::with_readable_level(config.level, || {
            Self::resume(config, now, wall_clock, disk, StoredNode::read(disk)?)
        })
    }

    /// Starts a node like [`Node::start`], but with the given replicated state instead of the one
    /// on disk. The nodes of a simulator share this state within one process.
    ///
    /// # Errors
    /// The disk has a value that this version cannot read.
    pub fn start_with_state(
        config: NodeConfig,
        now: Instant,
        wall_clock: UnixTime,
        disk: &BTreeMap<DiskKey, DiskValue>,
        state: Arc<ReplicatedState>,
    ) -> Result<Self, StartError> {
        Self::resume(config, now, wall_clock, disk, StoredNode { state, ..StoredNode::read(disk)? })
    }

    /// Checks that a node can start from a disk.
    ///
    /// # Errors
    /// The disk has a value that this version cannot read.
    pub fn check_disk(disk: &BTreeMap<DiskKey, DiskValue>) -> Result<(), StartError> {
        StoredNode::read(disk)?;
        if disk.contains_key(&DiskKey::Voter) {
            Voter::restore(
                consensus::VoterConfig::with_snapshot_interval(0, LOG_TAIL_ENTRIES),
                Instant::ZERO,
                disk,
            )?;
        }
        Ok(())
    }

    fn resume(
        config: NodeConfig,
        now: Instant,
        wall_clock: UnixTime,
        disk: &BTreeMap<DiskKey, DiskValue>,
        stored: StoredNode,
    ) -> Result<Self, StartError> {
        let mut node = Self::assemble(config, now, stored);
        if disk.contains_key(&DiskKey::Voter) {
            let voter_config = consensus::VoterConfig::with_snapshot_interval(
                node.config.seed,
                node.config.log_tail,
            );
            node.voter = Some(Voter::restore(voter_config, now, disk)?);
        }
        node.wall_clock = wall_clock;
        node.persist(BatchOwner::Nobody, Vec::new());
        Ok(node)
    }

    fn assemble(mut config: NodeConfig, now: Instant, stored: StoredNode) -> Self {
        config.apply_takeover(stored.takeover.as_ref());
        let mut rng = Rng::new(config.seed);
        let reuses_incarnation = mutant::active(Mutant::OldIncarnation) && stored.incarnation.0 > 0;
        let new_incarnation = next_incarnation(stored.incarnation, &mut rng);
        let incarnation = if reuses_incarnation { stored.incarnation } else { new_incarnation };
        let mut membership = Membership::new(config.node, rng.next_u64());
        if let Some(book) = stored.address_book {
            membership.handle(now, membership::Input::RestoreAddressBook(book));
        }
        membership.handle(now, membership::Input::Bootstrap(config.bootstrap_addresses.clone()));
        let swarm = Swarm::new(swarm::SwarmConfig {
            zone: swarm_zone(config.zone.as_ref()),
            seed: rng.next_u64(),
            announce_timing: config.announce_timing,
            bandwidth: config.bandwidth,
        });
        let level =
            if mutant::active(Mutant::NewFormTooEarly) { config.level } else { Level::LOWEST };
        let write =
            (DiskKey::Incarnation, Some(codec::encode_with_min_level(level, &incarnation).into()));
        Self {
            sessions: Sessions::default(),
            peer_levels: PeerLevels::default(),
            membership,
            gossip: Gossip::new(rng.next_u64(), |signed| {
                signed.header().ok().map(|header| (header.service, header.sequence))
            }),
            swarm,
            replica: Replica::new(stored.state, config.log_tail),
            relay: Relay::default(),
            agent: Agent::new(
                config.mesh,
                incarnation,
                stored.journals,
                stored.maintenance_permit,
                config.gates.clone(),
                rng.fork(),
            ),
            voter: None,
            failed_voter: None,
            removed_voter: None,
            coordinator: None,
            // Above every number of earlier incarnations, so that an old response is never mistaken
            // for a new one.
            requests: PendingRequests::new(incarnation.without_random_part().0),
            leader: None,
            leader_term: Term(0),
            leader_heard_at: now,
            voter_search: VoterSearch::default(),
            role: VoterRole::Follower { leader: None },
            wall_clock: UnixTime::default(),
            join_attempt: JoinAttempt::default(),
            portions: Default::default(),
            removals: Removals::new(stored.removals, stored.removed_as == Some(config.node)),
            takeover: stored.takeover,
            catch_up_source: None,
            registration: Registration::new(now),
            address_state: AddressState::default(),
            settings: LocalSettings::default(),
            pending_updates: PendingUpdates::all(),
            writes: Default::default(),
            outputs: std::collections::VecDeque::new(),
            stored_entry_indexes: stored.entry_indexes,
            incarnation,
            first_writes: vec![write],
            is_incarnation_durable: false,
            rng,
            config,
        }
    }

    /// Returns the application with which this node asks to be admitted.
    pub(super) fn candidate(&self, incarnation: Incarnation) -> JoinCandidate {
        JoinCandidate {
            certificate: self.config.certificate.clone(),
            name: self.config.name.clone(),
            zone: self.config.zone.clone(),
            addresses: self.config.addresses.clone(),
            incarnation,
        }
    }
}

fn next_incarnation(last: Incarnation, rng: &mut Rng) -> Incarnation {
    last.next_start((rng.next_u64() >> u32::BITS) as u32)
}

/// Returns the zone for the swarm. All nodes without a configured zone share one.
pub(super) fn swarm_zone(zone: Option<&ZoneName>) -> ZoneName {
    #[allow(clippy::expect_used)]
    zone.cloned().unwrap_or_else(|| "default".parse().expect("Invariant: \"default\" is a name"))
}

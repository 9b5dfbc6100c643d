//! Tests that a node resists attacks by a member of the mesh, or by somebody who has only an old
//! token. Also defines `Mesh`, the in-memory test mesh that the sibling modules use.

use core::time::Duration;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use super::{TODAY, config};
use crate::node::event::{Input, Operation, OperationError, OperationResponse, Output};
use crate::node::{Node, NodeConfig, SignedBatch};
use crate::replica::LogMessage;
use crate::wire::Message;
use baton_agent::controller::ServiceAction;
use baton_agent::releases::{ManifestContents, StoreCommand, StoreEvent};
use baton_agent::service::ServiceEvent;
use baton_base::codec;
use baton_base::disk::{DiskKey, DiskValue};
use baton_base::id::{
    GroupName, LogIndex, MeshId, NodeId, ReleaseId, RequestId, Round, Sequence, Term, VoterId,
};
use baton_base::machine::Machine as _;
use baton_base::time::{Instant, UnixTime};
use baton_mesh::chunk::ChunkRef;
use baton_mesh::consensus::{CommittedEntry, VoterSet};
use baton_mesh::gossip::{GossipMessage, LogHead};
use baton_mesh::membership::{ConnectionCommand, ConnectionEvent};
use baton_mesh::signed_header::SignedHeader;
use baton_mesh::swarm::{
    Bitmap, ObjectId, ReleasePart, SwarmMessage, TransferCommand, TransferEvent, TransferUnit,
};
use baton_mesh::trust::certificate::{MemberRole, NodeCertificate, ServerRights};
use baton_mesh::trust::credential::{Rights, Scope, Signer};
use baton_mesh::trust::key::SecretKey;
use baton_mesh::trust::token::{
    JoinToken, KnownVoters, MeshContacts, TokenTerms, founder_certificate,
};
use baton_release::header::{Header, SignHeader as _, SourceKind};
use baton_rollout::log::command::{ClusterCommand, NewRollout};
use baton_rollout::log::signed_command::{
    CommandAuthor, ExternallySignedCommand, LogCommand, SignedCommand,
};
use baton_rollout::rollout::state::RolloutDirection;
use baton_rollout::state::ClusterState;
use baton_traffic::balancer::ports::Ports;

/// Test keys, named by the byte that fills their seeds.
pub(super) const ROOT: u8 = 1;
const OTHER_ROOT: u8 = 2;
pub(super) const FOUNDER: u8 = 11;
pub(super) const MEMBER: u8 = 12;
pub(super) const ATTACKER: u8 = 13;

const YESTERDAY: UnixTime = UnixTime(TODAY.0 - 86_400);
pub(super) const TOMORROW: UnixTime = UnixTime(TODAY.0 + 86_400);

pub(super) fn key(number: u8) -> SecretKey {
    SecretKey::from_seed([number; 32])
}

pub(super) fn node(number: u8) -> NodeId {
    NodeId(key(number).public())
}

/// Returns a certificate from a token with these terms.
pub(super) fn certificate(
    number: u8,
    role: MemberRole,
    expires: UnixTime,
    uses: u32,
) -> NodeCertificate {
    certificate_with_terms(
        number,
        TokenTerms { expires, uses_max: uses, role, rights: ServerRights::all() },
    )
}

fn certificate_with_terms(number: u8, terms: TokenTerms) -> NodeCertificate {
    let (name, role) = ("shop".parse().unwrap(), terms.role);
    let secret = if terms.rights == ServerRights::all() { 9 } else { 10 };
    let token = JoinToken::issue(&key(ROOT), name, [secret; 32], terms, MeshContacts::default());
    token.certify(node(number), role).unwrap()
}

pub(super) fn config_for(number: u8, certificate: NodeCertificate) -> NodeConfig {
    let mesh = MeshId(key(ROOT).public());
    let config = config(key(number), mesh, certificate, &format!("web-{number}"));
    NodeConfig {
        token_voters: KnownVoters { as_of: LogIndex(1), nodes: vec![node(FOUNDER)] },
        ..config
    }
}

/// Creates the first node of a mesh. Its certificate needs no valid token.
fn founding_node(number: u8, certificate: NodeCertificate) -> Node {
    let name = "shop".parse().unwrap();
    Node::found_mesh(config_for(number, certificate), Instant::ZERO, TODAY, name).unwrap()
}

pub(super) fn joining_node(number: u8, certificate: NodeCertificate) -> Node {
    Node::start(config_for(number, certificate), Instant::ZERO, TODAY, &[].into()).unwrap()
}

/// Returns a release of a publisher that the key `root` has appointed.
pub(super) fn release(root: u8) -> SignedHeader {
    let header = Header {
        service: "web".parse().unwrap(),
        version: "v1".parse().unwrap(),
        sequence: Sequence(1),
        expires: None,
        manifest_pieces: vec![ChunkRef::from_bytes(b"manifest")],
        size_bytes: 7,
        file_count: 1,
        ready_path: None,
        is_grpc: false,
        has_once_worker: false,
        source_kind: SourceKind::Project,
        blocked_paths: Vec::new(),
        intended_responses: Default::default(),
        build: None,
        jobs: Vec::new(),
        has_assets: false,
        tasks: Vec::new(),
        origin: None,
    };
    let name = "ann".parse().unwrap();
    Signer::issue(&key(root), key(root), name, Rights::all(), None).sign(&header)
}

/// Returns an operator with all rights.
pub(super) fn operator() -> Signer {
    Signer::issue(&key(ROOT), key(ROOT), "ann".parse().unwrap(), Rights::all(), None)
}

fn contents() -> ManifestContents {
    ManifestContents { chunks: [ChunkRef::from_bytes(b"program")].into(), service: None }
}

/// Node with a simulated disk, store and service runner.
pub(super) struct Host {
    pub(super) peer: Node,
    pub(super) disk: BTreeMap<DiskKey, DiskValue>,
    /// Groups whose service the node was told about.
    pub(super) services: BTreeSet<GroupName>,
    pub(super) started: Vec<ReleaseId>,
    /// Nodes to which this one has sent chunks.
    pub(super) served: BTreeSet<NodeId>,
    /// Responses to users' requests.
    pub(super) responses: Vec<Result<OperationResponse, OperationError>>,
}

impl Host {
    pub(super) fn new(peer: Node) -> Self {
        Self {
            peer,
            disk: BTreeMap::new(),
            services: BTreeSet::new(),
            started: Vec::new(),
            served: BTreeSet::new(),
            responses: Vec::new(),
        }
    }
}

/// Nodes that are all connected to each other.
pub(super) struct Mesh {
    pub(super) hosts: Vec<Host>,
    pub(super) now: Instant,
}

impl Mesh {
    pub(super) fn new(peers: impl IntoIterator<Item = Node>) -> Self {
        let hosts = peers.into_iter().map(Host::new).collect();
        let mut mesh = Self { hosts, now: Instant::ZERO };
        (0..mesh.hosts.len()).for_each(|at| mesh.connect(at));
        mesh.advance(10);
        mesh
    }

    /// Creates the founder, which is the only voter, and a member.
    fn pair(role: MemberRole) -> Self {
        let first = founding_node(FOUNDER, founder_certificate(&key(ROOT), [8; 32], node(FOUNDER)));
        let mesh =
            Self::new([first, joining_node(MEMBER, certificate(MEMBER, role, TOMORROW, 10))]);
        assert_eq!(mesh.hosts[1].peer.cluster().members().len(), 2);
        assert!(!mesh.hosts[0].peer.cluster().is_voter(node(MEMBER)));
        mesh
    }

    /// Creates the founder, which is the only voter, a member, and a second member that will attack
    /// it.
    fn with_attacker() -> Self {
        let mut mesh = Self::pair(MemberRole::Member);
        let attacker =
            joining_node(ATTACKER, certificate(ATTACKER, MemberRole::Witness, TOMORROW, 10));
        mesh.hosts.push(Host::new(attacker));
        (0..2).for_each(|at| mesh.connect(at));
        mesh.advance(1);
        let cluster = mesh.hosts[1].peer.cluster();
        assert!(
            cluster.members().contains_key(&node(ATTACKER)) && !cluster.is_voter(node(ATTACKER))
        );
        mesh
    }

    /// Creates three nodes that are all voters.
    pub(super) fn voters() -> Self {
        let first = founding_node(FOUNDER, founder_certificate(&key(ROOT), [8; 32], node(FOUNDER)));
        let [second, third] = [MEMBER, ATTACKER].map(|number| {
            joining_node(number, certificate(number, MemberRole::Member, TOMORROW, 10))
        });
        let mut mesh = Self::new([first, second, third]);
        mesh.advance(20);
        assert_eq!(mesh.hosts[0].peer.cluster().voters().voters.len(), 3);
        mesh
    }

    /// Connects the host at `at` to those after it.
    pub(super) fn connect(&mut self, at: usize) {
        for other in at + 1..self.hosts.len() {
            let level = self.hosts[at].peer.config.level.min(self.hosts[other].peer.config.level);
            for (one, peer) in [(at, other), (other, at)] {
                let node = self.hosts[peer].peer.id();
                let connected = ConnectionEvent::Connected { node, address: None, level };
                self.feed(one, Input::Connection(connected));
            }
        }
    }

    pub(super) fn feed(&mut self, at: usize, input: Input) {
        self.hosts[at].peer.handle(self.now, input);
    }

    pub(super) fn send(&mut self, from: u8, to: usize, message: &Message) {
        self.feed(to, Input::Control { from: node(from), frame: codec::encode(message) });
    }

    pub(super) fn advance(&mut self, seconds: u64) {
        for _ in 0..seconds * 10 {
            self.now = self.now.after(Duration::from_millis(100));
            (0..self.hosts.len()).for_each(|at| self.feed(at, Input::Timeout));
            while let Some((at, output)) = self.next_output() {
                self.handle_output(at, output);
            }
        }
    }

    fn next_output(&mut self) -> Option<(usize, Output)> {
        let mut hosts = self.hosts.iter_mut().enumerate();
        hosts.find_map(|(at, host)| host.peer.poll_output().map(|output| (at, output)))
    }

    pub(super) fn index_of(&self, node: NodeId) -> Option<usize> {
        self.hosts.iter().position(|host| host.peer.id() == node)
    }

    fn handle_output(&mut self, at: usize, output: Output) {
        let from = self.hosts[at].peer.id();
        match output {
            Output::Persist(batch) => {
                for (key, value) in batch.writes {
                    match value {
                        Some(value) => self.hosts[at].disk.insert(key, value),
                        None => self.hosts[at].disk.remove(&key),
                    };
                }
                self.feed(at, Input::Persisted(batch.token));
            }
            Output::Send { to, frame } => {
                if let Some(to) = self.index_of(to) {
                    self.feed(to, Input::Control { from, frame });
                }
            }
            Output::Connection(ConnectionCommand::HangUp { node, .. }) => {
                if let Some(other) = self.index_of(node) {
                    self.feed(at, Input::Connection(ConnectionEvent::Disconnected { node }));
                    self.feed(
                        other,
                        Input::Connection(ConnectionEvent::Disconnected { node: from }),
                    );
                }
            }
            Output::Transfer(TransferCommand::Upload { to, object, chunks, .. }) => {
                self.hosts[at].served.insert(to);
                if let Some(other) = self.index_of(to) {
                    self.feed(
                        other,
                        Input::Transfer(TransferEvent::Verified {
                            patch_base: None,
                            from,
                            object,
                            chunks,
                            wire_bytes: 1,
                        }),
                    );
                }
                self.feed(
                    at,
                    Input::Transfer(TransferEvent::Uploaded { to, object, chunks, wire_bytes: 1 }),
                );
            }
            Output::Response(_, response) => self.hosts[at].responses.push(response),
            Output::Store(command) => self.store(at, command),
            Output::Service(group, action) => self.serve(at, group, &action),
            _ => {}
        }
    }

    fn store(&mut self, at: usize, command: StoreCommand) {
        let event = match command {
            StoreCommand::Prepare { release } => {
                StoreEvent::Prepared { release, contents: contents(), have: Bitmap::empty(1) }
            }
            StoreCommand::Seal { release } => StoreEvent::Sealed { release },
            StoreCommand::Check { release, .. } => StoreEvent::Checked { release, damage: None },
            StoreCommand::Begin { .. } | StoreCommand::Retain { .. } | StoreCommand::Portion(_) => {
                return;
            }
        };
        self.feed(at, Input::Store(event));
    }

    fn serve(&mut self, at: usize, group: baton_base::slot::InstanceName, action: &ServiceAction) {
        if self.hosts[at].services.insert(group.name.clone()) {
            let found = ServiceEvent::Found { running: None };
            self.feed(at, Input::Service(group.clone(), found));
        }
        if let ServiceAction::Start { release } = *action {
            self.hosts[at].started.push(release);
            self.feed(at, Input::Service(group, ServiceEvent::Started { release }));
        }
    }

    /// Restarts the host at `at` of a pair with a forged state, which tells the other host to
    /// install `header`.
    fn restart_with_forged_state(&mut self, at: usize, header: &SignedHeader) {
        let peer = &self.hosts[at].peer;
        let (config, cluster) =
            (peer.config().clone(), forged_state(peer.cluster(), [MEMBER, FOUNDER][at], header));
        self.feed(1 - at, Input::Connection(ConnectionEvent::Disconnected { node: config.node }));
        let state = Arc::new(cluster.into());
        let peer = Node::start_with_state(config, self.now, TODAY, &[].into(), state).unwrap();
        self.hosts[at] = Host::new(peer);
        let (header, contents) = (header.clone(), contents());
        self.feed(at, Input::Store(StoreEvent::Present { header, contents, origin: true }));
        self.connect(0);
        self.advance(20);
    }
}

/// Returns a copy of the state with one more group, in which the node numbered `victim` is to
/// install `header`. A snapshot has no signatures of commands, so an attacker can put anything into
/// it.
fn forged_state(truth: &ClusterState, victim: u8, header: &SignedHeader) -> ClusterState {
    let mut cluster = truth.clone();
    let operator = operator();
    let mut put = |command| {
        let (mesh, key) = (MeshId(key(ROOT).public()), key(victim));
        let author = CommandAuthor { mesh, key: &key, operator: Some(&operator) };
        let signed = SignedCommand::sign(author, 0, cluster.applied(), command);
        let command = LogCommand { signed, at: TODAY, rejection: None };
        let entry = CommittedEntry::Command(codec::encode(&command));
        let applied = cluster.apply(cluster.applied().next(), &entry);
        assert!(applied.outcome.is_ok(), "{applied:?}");
        cluster.clone()
    };
    let group: GroupName = "more".parse().unwrap();
    let (honest, person) = (release(ROOT), String::new());
    let release = honest.id();
    put(ClusterCommand::Register { header: honest.clone() });
    let incarnation = truth.members()[&node(victim)].incarnation;
    let ports = Ports::default();
    let joined = put(ClusterCommand::JoinGroup {
        has_activation: false,
        group: group.clone(),
        ports,
        incarnation,
    });
    let expected = joined.groups()[&group].generation;
    let rollout = NewRollout {
        group,
        release,
        expected_generation: expected,
        direction: RolloutDirection::Forward,
        person,
        skips_error_guard: false,
        allow_downtime: false,
        canary: None,
    };
    let cluster = put(ClusterCommand::CreateRollout(rollout));
    // The replicated state refuses a release of a stranger, so the signature is replaced in the
    // encoded state.
    let [honest, forged_signature] = [&honest, header].map(|it| codec::encode(&it.signatures[0]));
    let mut bytes = codec::encode(&cluster);
    let body = &honest[1..]; // after the version byte of the frame
    let at = bytes.windows(body.len()).position(|it| it == body).unwrap();
    bytes[at..at + body.len()].copy_from_slice(&forged_signature[1..]);
    codec::decode(&bytes).unwrap()
}

#[test]
fn non_voter_cannot_replace_the_state_of_a_voter() {
    for role in [MemberRole::Member, MemberRole::Witness] {
        let mut mesh = Mesh::pair(role);
        mesh.restart_with_forged_state(1, &release(ROOT));
        let victim = &mesh.hosts[0];
        assert_eq!(
            victim.peer.cluster().groups().keys().map(GroupName::as_str).next(),
            Some("web")
        );
        assert_eq!(victim.peer.cluster().groups().len(), 1, "{role:?}");
        assert_eq!(victim.started, []);
    }
}

#[test]
fn non_voter_cannot_add_log_entries() {
    let mut mesh = Mesh::with_attacker();
    let applied = mesh.hosts[1].peer.cluster().applied();
    let entries =
        LogMessage::Entries { first: applied.next(), entries: vec![CommittedEntry::Nothing] };
    mesh.send(ATTACKER, 1, &Message::Log(entries));
    assert_eq!(mesh.hosts[1].peer.cluster().applied(), applied);
}

#[test]
fn relayed_batch_needs_a_voters_signature_for_this_mesh() {
    let mut mesh = Mesh::with_attacker();
    let applied = mesh.hosts[1].peer.cluster().applied();
    let batch = |by: u8, root: u8| {
        SignedBatch::sign(
            &key(by),
            MeshId(key(root).public()),
            applied.next(),
            &[CommittedEntry::Nothing],
        )
    };
    let forged = SignedBatch { signer: node(FOUNDER), ..batch(ATTACKER, ROOT) };
    for wrong in [batch(ATTACKER, ROOT), forged, batch(FOUNDER, OTHER_ROOT)] {
        mesh.send(ATTACKER, 1, &Message::Batches(vec![wrong]));
        assert_eq!(mesh.hosts[1].peer.cluster().applied(), applied);
    }
    mesh.send(ATTACKER, 1, &Message::Batches(vec![batch(FOUNDER, ROOT)]));
    assert_eq!(mesh.hosts[1].peer.cluster().applied(), applied.next());
}

/// A voter can lie about everything in the log, and its followers believe it.
#[test]
fn voter_cannot_make_a_node_start_a_release_from_another_mesh() {
    let started = [ROOT, OTHER_ROOT].map(|root| {
        let mut mesh = Mesh::pair(MemberRole::Member);
        mesh.restart_with_forged_state(0, &release(root));
        assert!(mesh.hosts[1].peer.cluster().groups().len() > 1, "the false state arrives");
        mesh.hosts[1].started.len()
    });
    assert_eq!(started, [1, 0]);
}

#[test]
fn voter_keeps_its_log_despite_messages_outside_the_consensus() {
    let kept = [DiskKey::Voter, DiskKey::HardState];
    let mut mesh = Mesh::voters();
    let first = mesh.hosts[0].peer.cluster().applied().next();
    let entries = vec![CommittedEntry::Voters(VoterSet::default())];
    let message = Message::Log(LogMessage::Entries { first, entries });
    (0..2).for_each(|to| mesh.send(ATTACKER, to, &message));
    mesh.advance(10);
    for host in &mesh.hosts {
        assert!(kept.iter().all(|key| host.disk.contains_key(key)));
        assert_eq!(host.peer.cluster().voters().voters.len(), 3);
    }
}

#[test]
fn non_voter_cannot_dismiss_a_voter() {
    let mut mesh = Mesh::pair(MemberRole::Member);
    mesh.send(MEMBER, 0, &Message::Dismissed(VoterId(1)));
    mesh.advance(10);
    assert!(mesh.hosts[0].peer.is_leader());
}

/// The mesh itself admits nobody with such a token.
#[test]
fn the_holder_of_an_old_token_cannot_take_over_a_node_that_joins() {
    for (expires, uses) in [(YESTERDAY, 10), (TOMORROW, 0)] {
        let old = certificate(ATTACKER, MemberRole::Member, expires, uses);
        let first = founding_node(FOUNDER, founder_certificate(&key(ROOT), [8; 32], node(FOUNDER)));
        let refused = Mesh::new([first, joining_node(ATTACKER, old.clone())]);
        assert_eq!(refused.hosts[0].peer.cluster().members().len(), 1);

        let joiner = joining_node(MEMBER, certificate(MEMBER, MemberRole::Member, TOMORROW, 10));
        let mesh = Mesh::new([founding_node(ATTACKER, old), joiner]);
        assert_eq!(mesh.hosts[1].peer.cluster().members().len(), 0);
    }
}

#[test]
fn non_voter_cannot_pose_as_the_leader() {
    let head = LogHead { index: LogIndex(0), term: Term(u64::MAX), leader: Some(node(ATTACKER)) };
    let lies = [
        Message::Ask(Round { term: Term(u64::MAX), number: 1 }),
        Message::Gossip(GossipMessage::Head(head)),
    ];
    for lie in lies {
        let mut mesh = Mesh::with_attacker();
        mesh.send(ATTACKER, 1, &lie);
        assert_eq!(mesh.hosts[1].peer.leader(), Some(node(FOUNDER)), "{lie:?}");
    }
}

/// Neighbors name a former leader long after it was replaced.
#[test]
fn leader_of_an_older_term_is_ignored() {
    let mut mesh = Mesh::with_attacker();
    let head = LogHead { index: LogIndex(0), term: Term(0), leader: Some(node(ATTACKER)) };
    mesh.send(FOUNDER, 1, &Message::Gossip(GossipMessage::Head(head)));
    assert_eq!(mesh.hosts[1].peer.leader(), Some(node(FOUNDER)));
}

/// A witness and a server of another group ask for the chunks of a release, just as a server of the
/// group does.
#[test]
fn a_server_gets_only_the_releases_of_its_groups() {
    const OTHER_GROUP: u8 = 14;
    let mut mesh = Mesh::with_attacker();
    let groups = Scope::Only(["db".parse().unwrap()].into());
    let rights = ServerRights { groups, balancers: Scope::nothing() };
    let terms = TokenTerms { expires: TOMORROW, uses_max: 1, role: MemberRole::Member, rights };
    mesh.hosts
        .push(Host::new(joining_node(OTHER_GROUP, certificate_with_terms(OTHER_GROUP, terms))));
    (0..3).for_each(|at| mesh.connect(at));
    mesh.advance(5);
    assert_eq!(mesh.hosts[0].peer.cluster().members().len(), 4);

    let (header, contents) = (release(ROOT), contents());
    let object = ObjectId { release: header.id(), part: ReleasePart::Content };
    mesh.feed(0, Input::Store(StoreEvent::Present { header, contents, origin: false }));
    for number in [ATTACKER, OTHER_GROUP, MEMBER] {
        let (have, origin, response) = (Bitmap::empty(1), false, false);
        let interest = SwarmMessage::Interest {
            object,
            have,
            is_origin: origin,
            wants_response: response,
            unit: TransferUnit::Block,
            refuses_patches: false,
        };
        mesh.send(number, 0, &Message::Swarm(interest));
        let request = SwarmMessage::Request { object, indexes: vec![0] };
        mesh.send(number, 0, &Message::Swarm(request));
    }
    mesh.advance(5);
    assert_eq!(mesh.hosts[0].served, [node(MEMBER)].into());
}

/// After a restart, a witness no longer sends the chunks of a release that was made there without
/// being asked.
#[test]
fn a_release_that_was_made_on_a_witness_reaches_the_others() {
    let mut mesh = Mesh::with_attacker();
    let (header, contents, person) = (release(ROOT), contents(), String::new());
    let release = header.id();
    let present = StoreEvent::Present { header: header.clone(), contents, origin: false };
    mesh.feed(2, Input::Store(present));
    mesh.feed(0, Input::Operate(RequestId(1), Operation::Register { header }));
    mesh.advance(5);
    let drafted = mesh.hosts[0].peer.draft_deployment(
        1,
        "web".parse().unwrap(),
        release,
        (false, None),
        person,
    );
    let order = ExternallySignedCommand::sign(&operator(), drafted.unwrap());
    mesh.feed(0, Input::Operate(RequestId(2), Operation::External(order)));
    mesh.advance(10);
    assert!(mesh.hosts[0].responses.iter().all(Result::is_ok), "{:?}", mesh.hosts[0].responses);
    assert!(!mesh.hosts[2].served.is_empty());
}

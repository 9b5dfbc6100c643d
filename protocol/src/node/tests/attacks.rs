//! Attacks by a member of the mesh, or by somebody who has only an old token.

use core::time::Duration;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use super::{TODAY, config};
use crate::node::event::{Answer, Failure, Input, Operation, Output};
use crate::node::{Node, NodeConfig, SignedBatch};
use crate::replica::LogMessage;
use crate::wire::Message;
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
    Bitmap, ObjectId, ReleasePart, SwarmMessage, TransferCommand, TransferEvent,
};
use baton_mesh::trust::certificate::{MemberRole, NodeCertificate, ServerRights};
use baton_mesh::trust::credential::{Rights, Scope, Signer};
use baton_mesh::trust::key::SecretKey;
use baton_mesh::trust::token::{
    JoinToken, KnownVoters, MeshContacts, TokenTerms, founder_certificate,
};
use baton_release::header::Header;
use baton_release::header::SignHeader as _;
use baton_rollout::agent::controller::ServiceAction;
use baton_rollout::agent::releases::{Contents, StoreCommand, StoreEvent};
use baton_rollout::agent::service::ServiceEvent;
use baton_rollout::fleet::Fleet;
use baton_rollout::fleet::command::{Command, Direction, NewRollout};
use baton_rollout::fleet::group::Ports;
use baton_rollout::fleet::signed_command::{Author, LogCommand, OutsideOrder, SignedCommand};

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
    certificate_of(number, TokenTerms { expires, uses, role, rights: ServerRights::all() })
}

fn certificate_of(number: u8, terms: TokenTerms) -> NodeCertificate {
    let (name, role) = ("shop".parse().unwrap(), terms.role);
    let secret = if terms.rights == ServerRights::all() { 9 } else { 10 };
    let token = JoinToken::issue(&key(ROOT), name, [secret; 32], terms, MeshContacts::default());
    token.certify(node(number), role).unwrap()
}

pub(super) fn config_of(number: u8, certificate: NodeCertificate) -> NodeConfig {
    let mesh = MeshId(key(ROOT).public());
    let config = config(key(number), mesh, certificate, &format!("web-{number}"));
    NodeConfig { voters: KnownVoters { as_of: LogIndex(1), nodes: vec![node(FOUNDER)] }, ..config }
}

/// Creates the first node of a mesh. Its certificate needs no valid token.
fn founds(number: u8, certificate: NodeCertificate) -> Node {
    let name = "shop".parse().unwrap();
    Node::found(config_of(number, certificate), Instant::ZERO, TODAY, name).unwrap()
}

pub(super) fn joins(number: u8, certificate: NodeCertificate) -> Node {
    Node::start(config_of(number, certificate), Instant::ZERO, TODAY, &[].into()).unwrap()
}

/// Returns a release of a publisher that the key `root` has appointed.
pub(super) fn release(root: u8) -> SignedHeader {
    let header = Header {
        service: "web".parse().unwrap(),
        version: "v1".parse().unwrap(),
        sequence: Sequence(1),
        expires: None,
        manifest: vec![ChunkRef::from_bytes(b"manifest")],
        size_bytes: 7,
        files: 1,
        ready_path: None,
        is_grpc: false,
        has_once: false,
        closed: Vec::new(),
        intended: Default::default(),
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

fn contents() -> Contents {
    Contents { chunks: [ChunkRef::from_bytes(b"program")].into(), service: None }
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
    /// Answers to people's requests.
    pub(super) answers: Vec<Result<Answer, Failure>>,
}

impl Host {
    pub(super) fn new(peer: Node) -> Self {
        Self {
            peer,
            disk: BTreeMap::new(),
            services: BTreeSet::new(),
            started: Vec::new(),
            served: BTreeSet::new(),
            answers: Vec::new(),
        }
    }
}

/// Nodes that are all connected to each other.
pub(super) struct Mesh {
    pub(super) hosts: Vec<Host>,
    pub(super) now: Instant,
}

impl Mesh {
    pub(super) fn of(peers: impl IntoIterator<Item = Node>) -> Self {
        let hosts = peers.into_iter().map(Host::new).collect();
        let mut mesh = Self { hosts, now: Instant::ZERO };
        (0..mesh.hosts.len()).for_each(|at| mesh.connect(at));
        mesh.passes(10);
        mesh
    }

    /// Creates the founder, which is the only voter, and a member.
    fn pair(role: MemberRole) -> Self {
        let first = founds(FOUNDER, founder_certificate(&key(ROOT), [8; 32], node(FOUNDER)));
        let mesh = Self::of([first, joins(MEMBER, certificate(MEMBER, role, TOMORROW, 10))]);
        assert_eq!(mesh.hosts[1].peer.fleet().members().len(), 2);
        assert!(!mesh.hosts[0].peer.fleet().votes(node(MEMBER)));
        mesh
    }

    /// Creates the founder, which is the only voter, a member, and a second member that will attack it.
    fn with_attacker() -> Self {
        let mut mesh = Self::pair(MemberRole::Member);
        let attacker = joins(ATTACKER, certificate(ATTACKER, MemberRole::Witness, TOMORROW, 10));
        mesh.hosts.push(Host::new(attacker));
        (0..2).for_each(|at| mesh.connect(at));
        mesh.passes(1);
        let fleet = mesh.hosts[1].peer.fleet();
        assert!(fleet.members().contains_key(&node(ATTACKER)) && !fleet.votes(node(ATTACKER)));
        mesh
    }

    /// Creates three nodes that are all voters.
    pub(super) fn voters() -> Self {
        let first = founds(FOUNDER, founder_certificate(&key(ROOT), [8; 32], node(FOUNDER)));
        let [second, third] = [MEMBER, ATTACKER]
            .map(|number| joins(number, certificate(number, MemberRole::Member, TOMORROW, 10)));
        let mut mesh = Self::of([first, second, third]);
        mesh.passes(20);
        assert_eq!(mesh.hosts[0].peer.fleet().voters().voters.len(), 3);
        mesh
    }

    /// Connects the host at `at` to those after it.
    pub(super) fn connect(&mut self, at: usize) {
        for other in at + 1..self.hosts.len() {
            let level = self.hosts[at].peer.config.level.min(self.hosts[other].peer.config.level);
            for (one, peer) in [(at, other), (other, at)] {
                let node = self.hosts[peer].peer.id();
                let connected = ConnectionEvent::Connected { node, address: None, level };
                self.tell(one, Input::Connection(connected));
            }
        }
    }

    pub(super) fn tell(&mut self, at: usize, input: Input) {
        self.hosts[at].peer.handle(self.now, input);
    }

    pub(super) fn say(&mut self, from: u8, to: usize, message: &Message) {
        self.tell(to, Input::Control { from: node(from), frame: codec::encode(message) });
    }

    pub(super) fn passes(&mut self, seconds: u64) {
        for _ in 0..seconds * 10 {
            self.now = self.now.after(Duration::from_millis(100));
            (0..self.hosts.len()).for_each(|at| self.tell(at, Input::Timeout));
            while let Some((at, output)) = self.next_output() {
                self.take(at, output);
            }
        }
    }

    fn next_output(&mut self) -> Option<(usize, Output)> {
        let mut hosts = self.hosts.iter_mut().enumerate();
        hosts.find_map(|(at, host)| host.peer.poll_output().map(|output| (at, output)))
    }

    pub(super) fn place_of(&self, node: NodeId) -> Option<usize> {
        self.hosts.iter().position(|host| host.peer.id() == node)
    }

    fn take(&mut self, at: usize, output: Output) {
        let from = self.hosts[at].peer.id();
        match output {
            Output::Persist(batch) => {
                for (key, value) in batch.writes {
                    match value {
                        Some(value) => self.hosts[at].disk.insert(key, value),
                        None => self.hosts[at].disk.remove(&key),
                    };
                }
                self.tell(at, Input::Persisted(batch.token));
            }
            Output::Send { to, frame } => {
                if let Some(to) = self.place_of(to) {
                    self.tell(to, Input::Control { from, frame });
                }
            }
            Output::Connection(ConnectionCommand::HangUp { node, .. }) => {
                if let Some(other) = self.place_of(node) {
                    self.tell(at, Input::Connection(ConnectionEvent::Disconnected { node }));
                    self.tell(
                        other,
                        Input::Connection(ConnectionEvent::Disconnected { node: from }),
                    );
                }
            }
            Output::Transfer(TransferCommand::Upload { to, object, index }) => {
                self.hosts[at].served.insert(to);
                if let Some(other) = self.place_of(to) {
                    self.tell(
                        other,
                        Input::Transfer(TransferEvent::Verified { from, object, index }),
                    );
                }
                self.tell(at, Input::Transfer(TransferEvent::Uploaded { to, object, index }));
            }
            Output::Answer(_, answer) => self.hosts[at].answers.push(answer),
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
        self.tell(at, Input::Store(event));
    }

    fn serve(
        &mut self,
        at: usize,
        group: baton_rollout::slot::InstanceName,
        action: &ServiceAction,
    ) {
        if self.hosts[at].services.insert(group.name.clone()) {
            let found = ServiceEvent::Found { running: None };
            self.tell(at, Input::Service(group.clone(), found));
        }
        if let ServiceAction::Start { release } = *action {
            self.hosts[at].started.push(release);
            self.tell(at, Input::Service(group, ServiceEvent::Started { release }));
        }
    }

    /// Restarts the host at `at` of a pair with a false state, which makes the other host install `header`.
    fn turn_against_the_other(&mut self, at: usize, header: &SignedHeader) {
        let peer = &self.hosts[at].peer;
        let (config, fleet) =
            (peer.config().clone(), false_state(peer.fleet(), [MEMBER, FOUNDER][at], header));
        self.tell(1 - at, Input::Connection(ConnectionEvent::Disconnected { node: config.node }));
        let state = Arc::new(fleet.into());
        let peer = Node::start_with(config, self.now, TODAY, &[].into(), state).unwrap();
        self.hosts[at] = Host::new(peer);
        let (header, contents) = (header.clone(), contents());
        self.tell(at, Input::Store(StoreEvent::Present { header, contents, origin: true }));
        self.connect(0);
        self.passes(20);
    }
}

/// Returns a copy of the state with one more group, in which the node numbered `victim` is to install `header`. A whole state
/// has no signatures of commands, so that a liar can put together what it likes.
fn false_state(truth: &Fleet, victim: u8, header: &SignedHeader) -> Fleet {
    let mut fleet = truth.clone();
    let operator = operator();
    let mut put = |command| {
        let (mesh, key) = (MeshId(key(ROOT).public()), key(victim));
        let author = Author { mesh, key: &key, operator: Some(&operator) };
        let signed = SignedCommand::sign(author, 0, fleet.applied(), command);
        let command = LogCommand { signed, at: TODAY, refusal: None };
        let entry = CommittedEntry::Command(codec::encode(&command));
        let applied = fleet.apply(fleet.applied().next(), &entry);
        assert!(applied.outcome.is_ok(), "{applied:?}");
        fleet.clone()
    };
    let group: GroupName = "more".parse().unwrap();
    let (honest, person) = (release(ROOT), String::new());
    let release = honest.id();
    put(Command::Register { header: honest.clone() });
    let incarnation = truth.members()[&node(victim)].incarnation;
    let ports = Ports::default();
    let joined = put(Command::JoinGroup { group: group.clone(), ports, incarnation });
    let expected = joined.groups()[&group].generation;
    let rollout = NewRollout {
        group,
        release,
        expected,
        direction: Direction::Forward,
        person,
        skips_guard: false,
        allow_downtime: false,
    };
    let fleet = put(Command::CreateRollout(rollout));
    // The replicated state refuses a release of a stranger, so the signature is replaced in the encoded state.
    let [honest, wanted] = [&honest, header].map(|it| codec::encode(&it.signatures[0]));
    let mut bytes = codec::encode(&fleet);
    let body = &honest[1..]; // after the version byte of the frame
    let at = bytes.windows(body.len()).position(|it| it == body).unwrap();
    bytes[at..at + body.len()].copy_from_slice(&wanted[1..]);
    codec::decode(&bytes).unwrap()
}

#[test]
fn the_state_of_a_member_that_does_not_vote_does_not_replace_that_of_a_voter() {
    for role in [MemberRole::Member, MemberRole::Witness] {
        let mut mesh = Mesh::pair(role);
        mesh.turn_against_the_other(1, &release(ROOT));
        let victim = &mesh.hosts[0];
        assert_eq!(victim.peer.fleet().groups().keys().map(GroupName::as_str).next(), Some("web"));
        assert_eq!(victim.peer.fleet().groups().len(), 1, "{role:?}");
        assert_eq!(victim.started, []);
    }
}

#[test]
fn a_member_that_does_not_vote_adds_nothing_to_the_log_of_others() {
    let mut mesh = Mesh::with_attacker();
    let applied = mesh.hosts[1].peer.fleet().applied();
    let entries =
        LogMessage::Entries { first: applied.next(), entries: vec![CommittedEntry::Nothing] };
    mesh.say(ATTACKER, 1, &Message::Log(entries));
    assert_eq!(mesh.hosts[1].peer.fleet().applied(), applied);
}

#[test]
fn a_neighbor_can_pass_on_only_batches_that_a_voter_has_signed_for_this_mesh() {
    let mut mesh = Mesh::with_attacker();
    let applied = mesh.hosts[1].peer.fleet().applied();
    let batch = |by: u8, root: u8| {
        SignedBatch::sign(
            &key(by),
            MeshId(key(root).public()),
            applied.next(),
            &[CommittedEntry::Nothing],
        )
    };
    let forged = SignedBatch { by: node(FOUNDER), ..batch(ATTACKER, ROOT) };
    for wrong in [batch(ATTACKER, ROOT), forged, batch(FOUNDER, OTHER_ROOT)] {
        mesh.say(ATTACKER, 1, &Message::Batches(vec![wrong]));
        assert_eq!(mesh.hosts[1].peer.fleet().applied(), applied);
    }
    mesh.say(ATTACKER, 1, &Message::Batches(vec![batch(FOUNDER, ROOT)]));
    assert_eq!(mesh.hosts[1].peer.fleet().applied(), applied.next());
}

/// A voter can lie about everything in the log, and its followers believe it.
#[test]
fn no_voter_can_make_a_node_start_a_release_of_a_stranger() {
    let started = [ROOT, OTHER_ROOT].map(|root| {
        let mut mesh = Mesh::pair(MemberRole::Member);
        mesh.turn_against_the_other(0, &release(root));
        assert!(mesh.hosts[1].peer.fleet().groups().len() > 1, "the false state arrives");
        mesh.hosts[1].started.len()
    });
    assert_eq!(started, [1, 0]);
}

#[test]
fn a_voter_gives_up_its_log_for_no_message_outside_the_consensus() {
    let kept = [DiskKey::Voter, DiskKey::HardState];
    let mut mesh = Mesh::voters();
    let first = mesh.hosts[0].peer.fleet().applied().next();
    let entries = vec![CommittedEntry::Voters(VoterSet::default())];
    let message = Message::Log(LogMessage::Entries { first, entries });
    (0..2).for_each(|to| mesh.say(ATTACKER, to, &message));
    mesh.passes(10);
    for host in &mesh.hosts {
        assert!(kept.iter().all(|key| host.disk.contains_key(key)));
        assert_eq!(host.peer.fleet().voters().voters.len(), 3);
    }
}

#[test]
fn a_member_that_does_not_vote_cannot_dismiss_a_voter() {
    let mut mesh = Mesh::pair(MemberRole::Member);
    mesh.say(MEMBER, 0, &Message::Dismissed(VoterId(1)));
    mesh.passes(10);
    assert!(mesh.hosts[0].peer.leads());
}

/// The mesh itself admits nobody with such a token.
#[test]
fn the_holder_of_an_old_token_cannot_take_over_a_node_that_joins() {
    for (expires, uses) in [(YESTERDAY, 10), (TOMORROW, 0)] {
        let old = certificate(ATTACKER, MemberRole::Member, expires, uses);
        let first = founds(FOUNDER, founder_certificate(&key(ROOT), [8; 32], node(FOUNDER)));
        let refused = Mesh::of([first, joins(ATTACKER, old.clone())]);
        assert_eq!(refused.hosts[0].peer.fleet().members().len(), 1);

        let joiner = joins(MEMBER, certificate(MEMBER, MemberRole::Member, TOMORROW, 10));
        let mesh = Mesh::of([founds(ATTACKER, old), joiner]);
        assert_eq!(mesh.hosts[1].peer.fleet().members().len(), 0);
    }
}

#[test]
fn a_member_that_does_not_vote_is_not_taken_for_the_leader() {
    let head = LogHead { index: LogIndex(0), term: Term(u64::MAX), leader: Some(node(ATTACKER)) };
    let lies = [
        Message::Ask(Round { term: Term(u64::MAX), number: 1 }),
        Message::Gossip(GossipMessage::Head(head)),
    ];
    for lie in lies {
        let mut mesh = Mesh::with_attacker();
        mesh.say(ATTACKER, 1, &lie);
        assert_eq!(mesh.hosts[1].peer.leader(), Some(node(FOUNDER)), "{lie:?}");
    }
}

/// Neighbors name a former leader long after it was replaced.
#[test]
fn a_leader_of_an_older_term_is_no_news() {
    let mut mesh = Mesh::with_attacker();
    let head = LogHead { index: LogIndex(0), term: Term(0), leader: Some(node(ATTACKER)) };
    mesh.say(FOUNDER, 1, &Message::Gossip(GossipMessage::Head(head)));
    assert_eq!(mesh.hosts[1].peer.leader(), Some(node(FOUNDER)));
}

/// A witness and a server of another group ask for the chunks of a release, just as a server of the group does.
#[test]
fn a_server_gets_only_the_releases_of_its_groups() {
    const OTHER_GROUP: u8 = 14;
    let mut mesh = Mesh::with_attacker();
    let groups = Scope::Only(["db".parse().unwrap()].into());
    let rights = ServerRights { groups, balancers: Scope::nothing() };
    let terms = TokenTerms { expires: TOMORROW, uses: 1, role: MemberRole::Member, rights };
    mesh.hosts.push(Host::new(joins(OTHER_GROUP, certificate_of(OTHER_GROUP, terms))));
    (0..3).for_each(|at| mesh.connect(at));
    mesh.passes(5);
    assert_eq!(mesh.hosts[0].peer.fleet().members().len(), 4);

    let (header, contents) = (release(ROOT), contents());
    let object = ObjectId { release: header.id(), part: ReleasePart::Content };
    mesh.tell(0, Input::Store(StoreEvent::Present { header, contents, origin: false }));
    for number in [ATTACKER, OTHER_GROUP, MEMBER] {
        let (have, origin, answer) = (Bitmap::empty(1), false, false);
        let interest = SwarmMessage::Interest { object, have, origin, answer };
        mesh.say(number, 0, &Message::Swarm(interest));
        let request = SwarmMessage::Request { object, indexes: vec![0] };
        mesh.say(number, 0, &Message::Swarm(request));
    }
    mesh.passes(5);
    assert_eq!(mesh.hosts[0].served, [node(MEMBER)].into());
}

/// After a restart, a witness no longer sends the chunks of a release that was made there without being asked.
#[test]
fn a_release_that_was_made_on_a_witness_reaches_the_others() {
    let mut mesh = Mesh::with_attacker();
    let (header, contents, person) = (release(ROOT), contents(), String::new());
    let release = header.id();
    let present = StoreEvent::Present { header: header.clone(), contents, origin: false };
    mesh.tell(2, Input::Store(present));
    mesh.tell(0, Input::Operate(RequestId(1), Operation::Register { header }));
    mesh.passes(5);
    let drafted =
        mesh.hosts[0].peer.draft_deployment(1, "web".parse().unwrap(), release, false, person);
    let order = OutsideOrder::sign(&operator(), drafted.unwrap());
    mesh.tell(0, Input::Operate(RequestId(2), Operation::Outside(order)));
    mesh.passes(10);
    assert!(mesh.hosts[0].answers.iter().all(Result::is_ok), "{:?}", mesh.hosts[0].answers);
    assert!(!mesh.hosts[2].served.is_empty());
}

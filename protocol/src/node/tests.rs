//! Tests with two connected nodes: the founder of a mesh, and a node that joins.

use core::time::Duration;

use crate::node::event::{Input, NodeDiagnostic, Output};
use crate::node::requests::Requester;
use crate::node::{Node, NodeConfig};
use crate::wire::Message;
use baton_base::codec;
use baton_base::id::{BootId, Incarnation, LogIndex, MeshId, NodeId, RequestId};
use baton_base::level::Level;
use baton_base::limits::LOG_TAIL_ENTRIES;
use baton_base::machine::Machine as _;
use baton_base::time::{Instant, UnixTime};
use baton_mesh::membership::ConnectionEvent;
use baton_mesh::swarm::{AnnounceTiming, Bandwidth};
use baton_mesh::trust::certificate::{MemberRole, NodeCertificate, ServerRights};
use baton_mesh::trust::key::SecretKey;
use baton_mesh::trust::token::{
    JoinToken, KnownVoters, MeshContacts, TokenTerms, founder_certificate,
};
use baton_rollout::log::command::ClusterCommand;
use baton_traffic::balancer::ports::Ports;

mod attacks;
mod levels;
mod lost_servers;
mod migration;

const TODAY: UnixTime = UnixTime(1_800_000_000);

fn config(key: SecretKey, mesh: MeshId, certificate: NodeCertificate, name: &str) -> NodeConfig {
    let node = NodeId(key.public());
    NodeConfig {
        node,
        key,
        operator: None,
        recovery_key: None,
        mesh,
        certificate,
        boot: BootId(1),
        level: Level::HIGHEST,
        upgraded_at: UnixTime(0),
        name: name.parse().unwrap(),
        zone: None,
        addresses: vec!["10.0.0.1:7400".parse().unwrap()],
        token_voters: KnownVoters { as_of: LogIndex(1), nodes: vec![founder_id()] },
        bootstrap_addresses: Vec::new(),
        groups: [("web".parse().unwrap(), Ports::default())].into(),
        watched_groups: Vec::new(),
        gates: Default::default(),
        groups_with_hooks: Default::default(),
        groups_with_check: Default::default(),
        groups_with_activation: Default::default(),
        persist_paths: Default::default(),
        fixed_ports: Default::default(),
        seed: u64::from(node.0[0]),
        log_tail: LOG_TAIL_ENTRIES,
        announce_timing: AnnounceTiming::default(),
        bandwidth: Bandwidth::default(),
    }
}

/// Returns the id of the founder, which is the voter that tokens name.
fn founder_id() -> NodeId {
    NodeId(founder_key().public())
}

fn founder_key() -> SecretKey {
    SecretKey::from_seed([3; 32])
}

/// Founder of a mesh, and a node that wants to join.
struct Pair {
    peers: [Node; 2],
    now: Instant,
    /// Times at which the second node asked to be admitted.
    application_times: Vec<Duration>,
    rejections: Vec<String>,
}

impl Pair {
    /// Creates the founder `web-01`, and a second node called `name`.
    fn new(name: &str) -> Self {
        let [root, second_key] = [1, 4].map(|at| SecretKey::from_seed([at; 32]));
        let [first, second] = [founder_id(), NodeId(second_key.public())];
        let mesh = MeshId(root.public());
        let role = MemberRole::Member;
        let terms = TokenTerms {
            expires: UnixTime(TODAY.0 + 3600),
            uses_max: 10,
            role,
            rights: ServerRights::all(),
        };
        let shop = "shop".parse().unwrap();
        let token = JoinToken::issue(&root, shop, [5; 32], terms, MeshContacts::default());
        let config = |key, certificate, name| config(key, mesh, certificate, name);
        let founder_config =
            config(founder_key(), founder_certificate(&root, [6; 32], first), "web-01");
        let joiner_config = config(second_key, token.certify(second, role).unwrap(), name);
        let (now, shop) = (Instant::ZERO, "shop".parse().unwrap());
        let founder = Node::found_mesh(founder_config, now, TODAY, shop).unwrap();
        let joiner = Node::start(joiner_config, now, TODAY, &[].into()).unwrap();
        let peers = [founder, joiner];
        let mut pair = Self { peers, now, application_times: Vec::new(), rejections: Vec::new() };
        pair.advance(5); // the founder leads
        for (at, node) in [(0, second), (1, first)] {
            pair.peers[at].handle(
                pair.now,
                Input::Connection(ConnectionEvent::Connected {
                    node,
                    address: None,
                    level: Level::HIGHEST,
                }),
            );
        }
        pair
    }

    fn advance(&mut self, seconds: u64) {
        for _ in 0..seconds * 10 {
            self.now = self.now.after(Duration::from_millis(100));
            self.peers.iter_mut().for_each(|peer| peer.handle(self.now, Input::Timeout));
            while let Some((at, output)) = self.next_output() {
                self.handle_output(at, output);
            }
        }
    }

    fn next_output(&mut self) -> Option<(usize, Output)> {
        let mut peers = self.peers.iter_mut().enumerate();
        peers.find_map(|(at, peer)| peer.poll_output().map(|output| (at, output)))
    }

    pub(super) fn handle_output(&mut self, at: usize, output: Output) {
        match output {
            Output::Persist(batch) => {
                self.peers[at].handle(self.now, Input::Persisted(batch.token));
            }
            Output::Send { frame, .. } => {
                if let Ok(Message::Apply(_)) = codec::decode(&frame) {
                    self.application_times.push(self.now.since(Instant::ZERO));
                }
                let from = self.peers[at].id();
                self.peers[1 - at].handle(self.now, Input::Control { from, frame });
            }
            Output::Diagnostic(NodeDiagnostic::NotAdmitted { reason }) => {
                self.rejections.push(reason)
            }
            _ => {}
        }
    }

    pub(super) fn members(&self) -> [usize; 2] {
        [0, 1].map(|at| self.peers[at].cluster().members().len())
    }
}

#[test]
fn node_with_a_token_is_admitted() {
    let mut pair = Pair::new("web-02");
    pair.advance(5);
    assert_eq!(pair.members(), [2, 2]);
    assert!(pair.rejections.is_empty());
}

/// Each attempt adds an entry to the log.
#[test]
fn rejected_node_retries_after_half_a_minute() {
    let mut pair = Pair::new("web-01");
    pair.advance(20);
    assert_eq!(pair.application_times.len(), 1);
    assert_eq!(pair.rejections.len(), 1);
    assert!(pair.rejections[0].contains("baton nodes replace web-01"), "{:?}", pair.rejections);
    pair.advance(40);
    let [first, second] = pair.application_times[..] else {
        panic!("{:?}", pair.application_times)
    };
    let pause = second - first;
    assert!((30..=32).contains(&pause.as_secs()), "{pause:?}");
    assert_eq!(pair.members()[0], 1);
}

/// The founder leads. Any other node may repeat what an old leader said, or lie.
#[test]
fn not_proposed_is_accepted_only_from_the_leader() {
    let mut pair = Pair::new("web-02");
    pair.advance(5);
    for (at, heard) in [(0, false), (1, true)] {
        let (now, from) = (pair.now, pair.peers[1 - at].id());
        let peer = &mut pair.peers[at];
        let command = ClusterCommand::Live { incarnation: Incarnation(1) };
        let requester = Requester::User(RequestId(1));
        let number = peer.requests.add(now, requester, LogIndex(1), command).unwrap();
        let frame = codec::encode(&Message::NotProposed(number, "no".to_owned()));
        peer.handle(now, Input::Control { from, frame });
        let pending = peer.requests.complete(number).unwrap();
        assert_eq!(pending.blocker.is_some(), heard, "{at}");
    }
}

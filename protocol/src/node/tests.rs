//! Tests with two connected nodes: the founder of a mesh, and a node that joins.

use core::time::Duration;

use crate::node::event::{Input, Note, Output};
use crate::node::requests::Asker;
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
use baton_rollout::fleet::command::Command;
use baton_rollout::fleet::group::Ports;

mod attacks;
mod levels;
mod lost_servers;

const TODAY: UnixTime = UnixTime(1_800_000_000);

fn config(key: SecretKey, mesh: MeshId, certificate: NodeCertificate, name: &str) -> NodeConfig {
    let node = NodeId(key.public());
    NodeConfig {
        node,
        key,
        operator: None,
        recovery: None,
        mesh,
        certificate,
        boot: BootId(1),
        level: Level::HIGHEST,
        upgraded_at: UnixTime(0),
        name: name.parse().unwrap(),
        zone: None,
        addresses: vec!["10.0.0.1:7400".parse().unwrap()],
        voters: KnownVoters { as_of: LogIndex(1), nodes: vec![founder_id()] },
        bootstrap: Vec::new(),
        groups: [("web".parse().unwrap(), Ports::default())].into(),
        watches: Vec::new(),
        gates: Default::default(),
        hooks: Default::default(),
        persist: Default::default(),
        fixed_ports: Default::default(),
        seed: u64::from(node.0[0]),
        log_tail: LOG_TAIL_ENTRIES,
        pace: AnnounceTiming::default(),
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
    asked: Vec<Duration>,
    refusals: Vec<String>,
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
            uses: 10,
            role,
            rights: ServerRights::all(),
        };
        let shop = "shop".parse().unwrap();
        let token = JoinToken::issue(&root, shop, [5; 32], terms, MeshContacts::default());
        let config = |key, certificate, name| config(key, mesh, certificate, name);
        let founds = config(founder_key(), founder_certificate(&root, [6; 32], first), "web-01");
        let joins = config(second_key, token.certify(second, role).unwrap(), name);
        let (now, shop) = (Instant::ZERO, "shop".parse().unwrap());
        let founder = Node::found(founds, now, TODAY, shop).unwrap();
        let joiner = Node::start(joins, now, TODAY, &[].into()).unwrap();
        let peers = [founder, joiner];
        let mut pair = Self { peers, now, asked: Vec::new(), refusals: Vec::new() };
        pair.passes(5); // the founder leads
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

    fn passes(&mut self, seconds: u64) {
        for _ in 0..seconds * 10 {
            self.now = self.now.after(Duration::from_millis(100));
            self.peers.iter_mut().for_each(|peer| peer.handle(self.now, Input::Timeout));
            while let Some((at, output)) = self.next_output() {
                self.take(at, output);
            }
        }
    }

    fn next_output(&mut self) -> Option<(usize, Output)> {
        let mut peers = self.peers.iter_mut().enumerate();
        peers.find_map(|(at, peer)| peer.poll_output().map(|output| (at, output)))
    }

    pub(super) fn take(&mut self, at: usize, output: Output) {
        match output {
            Output::Persist(batch) => {
                self.peers[at].handle(self.now, Input::Persisted(batch.token));
            }
            Output::Send { frame, .. } => {
                if let Ok(Message::Apply(_)) = codec::decode(&frame) {
                    self.asked.push(self.now.since(Instant::ZERO));
                }
                let from = self.peers[at].id();
                self.peers[1 - at].handle(self.now, Input::Control { from, frame });
            }
            Output::Note(Note::NotAdmitted { reason }) => self.refusals.push(reason),
            _ => {}
        }
    }

    pub(super) fn members(&self) -> [usize; 2] {
        [0, 1].map(|at| self.peers[at].fleet().members().len())
    }
}

#[test]
fn who_has_a_token_is_let_in() {
    let mut pair = Pair::new("web-02");
    pair.passes(5);
    assert_eq!(pair.members(), [2, 2]);
    assert!(pair.refusals.is_empty());
}

/// Each attempt adds an entry to the log.
#[test]
fn who_is_told_no_is_silent_for_half_a_minute_and_asks_again_then() {
    let mut pair = Pair::new("web-01");
    pair.passes(20);
    assert_eq!(pair.asked.len(), 1);
    assert_eq!(pair.refusals.len(), 1);
    assert!(pair.refusals[0].contains("baton nodes replace web-01"), "{:?}", pair.refusals);
    pair.passes(40);
    let [first, second] = pair.asked[..] else { panic!("{:?}", pair.asked) };
    let pause = second - first;
    assert!((30..=32).contains(&pause.as_secs()), "{pause:?}");
    assert_eq!(pair.members()[0], 1);
}

/// The founder leads. Any other node may repeat what an old leader said, or lie.
#[test]
fn only_the_leader_says_that_a_request_was_not_taken() {
    let mut pair = Pair::new("web-02");
    pair.passes(5);
    for (at, heard) in [(0, false), (1, true)] {
        let (now, from) = (pair.now, pair.peers[1 - at].id());
        let peer = &mut pair.peers[at];
        let command = Command::Live { incarnation: Incarnation(1) };
        let asker = Asker::Person(RequestId(1));
        let number = peer.requests.add(now, asker, LogIndex(1), command).unwrap();
        let frame = codec::encode(&Message::NotProposed(number, "no".to_owned()));
        peer.handle(now, Input::Control { from, frame });
        let pending = peer.requests.answered(number).unwrap();
        assert_eq!(pending.obstacle.is_some(), heard, "{at}");
    }
}

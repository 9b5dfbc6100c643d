//! Fuzzes a node with control frames from a member or from an unknown peer.
//!
//! The first byte decides whether the sender is a member. The rest is a sequence of frames, each
//! with a two-byte length prefix.

#![no_main]

use core::time::Duration;

use baton_base::codec;
use baton_base::id::{BootId, Incarnation, LogIndex, MeshId, MeshName, NodeId};
use baton_base::level::Level;
use baton_base::machine::Machine as _;
use baton_base::time::{Instant, UnixTime};
use baton_mesh::membership::ConnectionEvent;
use baton_mesh::trust::certificate::{MemberRole, NodeCertificate, ServerRights};
use baton_mesh::trust::founder_certificate;
use baton_mesh::trust::key::SecretKey;
use baton_mesh::trust::token::{JoinToken, KnownVoters, MeshContacts, TokenTerms};
use baton_protocol::node::{Input, Node, NodeConfig, Output};
use baton_protocol::wire::Message;
use baton_rollout::log::command::JoinCandidate;
use libfuzzer_sys::fuzz_target;

const TODAY: UnixTime = UnixTime(1_800_000_000);

struct Harness {
    node: Node,
    now: Instant,
    peer: NodeId,
}

fn key(number: u8) -> SecretKey {
    SecretKey::from_seed([number; 32])
}

impl Harness {
    /// Creates the founder of a mesh, and a peer that is connected to it.
    fn new() -> Self {
        let (mesh, node) = (MeshId(key(1).public()), NodeId(key(2).public()));
        let name: MeshName = "acme".parse().unwrap();
        let config = NodeConfig {
            node,
            key: key(2),
            operator: None,
            recovery_key: None,
            mesh,
            certificate: founder_certificate(&key(1), [4; 32], node),
            boot: BootId(1),
            level: Level::HIGHEST,
            upgraded_at: UnixTime(0),
            name: "web1".parse().unwrap(),
            zone: None,
            addresses: vec!["10.0.0.1:7400".parse().unwrap()],
            token_voters: KnownVoters { as_of: LogIndex(0), nodes: Vec::new() },
            bootstrap_addresses: Vec::new(),
            groups: [("web".parse().unwrap(), Default::default())].into(),
            watched_groups: Vec::new(),
            gates: Default::default(),
            groups_with_hooks: Default::default(),
            groups_with_check: Default::default(),
            groups_with_activation: Default::default(),
            persist_paths: Default::default(),
            fixed_ports: Default::default(),
            seed: 7,
            log_tail: 100,
            announce_timing: Default::default(),
            bandwidth: Default::default(),
        };
        let node = Node::found_mesh(config, Instant::ZERO, TODAY, name).unwrap();
        let peer = NodeId(key(3).public());
        let mut target = Self { node, now: Instant::ZERO, peer };
        target.advance(20);
        target.feed(Input::Connection(ConnectionEvent::Connected {
            node: peer,
            address: None,
            level: Level::HIGHEST,
        }));
        target
    }

    fn feed(&mut self, input: Input) {
        self.node.handle(self.now, input);
        while let Some(output) = self.node.poll_output() {
            if let Output::Persist(batch) = output {
                self.node.handle(self.now, Input::Persisted(batch.token));
            }
        }
    }

    fn advance(&mut self, ticks: u32) {
        for _ in 0..ticks {
            self.now = self.now.after(Duration::from_millis(100));
            self.feed(Input::Timeout);
        }
    }

    fn send(&mut self, frame: Vec<u8>) {
        self.feed(Input::Control { from: self.peer, frame });
    }

    /// Makes the peer a member of the mesh.
    fn admit(&mut self) {
        let certificate = certificate(self.peer);
        self.send(codec::encode(&Message::Proof(certificate.clone())));
        let candidate = JoinCandidate {
            certificate,
            name: "web2".parse().unwrap(),
            zone: None,
            addresses: Vec::new(),
            incarnation: Incarnation(1),
        };
        self.send(codec::encode(&Message::Apply(candidate)));
        self.advance(3);
        assert_eq!(self.node.cluster().members().len(), 2);
    }
}

fn certificate(peer: NodeId) -> NodeCertificate {
    let terms = TokenTerms {
        expires: UnixTime(TODAY.0 + 3_600),
        uses_max: 1,
        role: MemberRole::Member,
        rights: ServerRights::all(),
    };
    let name = "acme".parse().unwrap();
    let token = JoinToken::issue(&key(1), name, [5; 32], terms, MeshContacts::default());
    token.certify(peer, MemberRole::Member).unwrap()
}

fuzz_target!(|data: &[u8]| {
    let Some((first, mut rest)) = data.split_first() else { return };
    let mut target = Harness::new();
    if first % 4 != 0 {
        target.admit();
    }
    while let Some((length, more)) = rest.split_first_chunk::<2>() {
        let length = usize::from(u16::from_le_bytes(*length)).min(more.len());
        let (frame, more) = more.split_at(length);
        target.send(frame.to_vec());
        target.advance(1);
        rest = more;
    }
    target.advance(20);
});

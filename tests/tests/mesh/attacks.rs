//! Attacks on running daemons by a malicious peer, which speaks the mesh protocol over real sockets
//! but ignores its rules.

use std::time::Duration;

use baton_base::codec;
use baton_base::id::{Incarnation, LogIndex, MeshId, NodeId, Round, Sequence, Term};
use baton_base::time::UnixTime;
use baton_document::stored_v7::PolicyChange;
use baton_host::keys::{self, KeyFile, MeshFile};
use baton_mesh::chunk::ChunkRef;
use baton_mesh::consensus::{CommittedEntry, VoterSet};
use baton_mesh::signed_header::SignedHeader;
use baton_mesh::trust::certificate::{MemberRole, NodeCertificate, ServerRights};
use baton_mesh::trust::credential::{Rights, Signer};
use baton_mesh::trust::key::SecretKey;
use baton_mesh::trust::token::{JoinToken, MeshContacts, TokenTerms};
use baton_net::{DEFAULT_OPEN_TIMEOUT, Net, NetConfig, NetEvent};
use baton_protocol::replica::LogMessage;
use baton_protocol::wire::Message;
use baton_release::header::{Header, ReadHeader as _, SignHeader as _, SourceKind};
use baton_rollout::log::command::{ClusterCommand, JoinCandidate};
use baton_rollout::log::signed_command::{CommandAuthor, CommandEnvelope, SignedCommand};
use baton_tests::mesh::{TestMesh, WAIT_TIMEOUT, wait};
use tokio::runtime::Runtime;

/// In a mesh of two nodes, the first one is the only voter.
const LEADER: usize = 0;
const FOLLOWER: usize = 1;

const PAST: UnixTime = UnixTime(1);
const FUTURE: UnixTime = UnixTime(u32::MAX as u64);

fn key(number: u8) -> SecretKey {
    SecretKey::from_seed([number; 32])
}

fn root_key(mesh: &TestMesh) -> SecretKey {
    keys::load(mesh.data_dir(LEADER), KeyFile::Root).unwrap().unwrap()
}

/// Returns a token for one server.
fn token(root: &SecretKey, secret: u8, expires: UnixTime) -> JoinToken {
    let terms =
        TokenTerms { expires, uses_max: 1, role: MemberRole::Member, rights: ServerRights::all() };
    JoinToken::issue(root, "test".parse().unwrap(), [secret; 32], terms, MeshContacts::default())
}

fn signer(root: &SecretKey, number: u8, expires: Option<UnixTime>) -> Signer {
    Signer::issue(
        root,
        key(number),
        format!("key{number}").parse().unwrap(),
        Rights::all(),
        expires,
    )
}

fn header(version: &str, sequence: u64) -> Header {
    Header {
        service: "web".parse().unwrap(),
        version: version.parse().unwrap(),
        sequence: Sequence(sequence),
        expires: None,
        manifest_pieces: vec![ChunkRef::from_bytes(version.as_bytes())],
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
    }
}

fn set_soak(seconds: u64) -> ClusterCommand {
    let change =
        PolicyChange { soak: Some(Duration::from_secs(seconds)), ..PolicyChange::default() };
    ClusterCommand::SetGroupV7(baton_rollout::group::stored_v7::SetGroup {
        group: "web".parse().unwrap(),
        change,
        person: String::new(),
    })
}

fn soak(mesh: &TestMesh) -> u64 {
    mesh.json(LEADER, "group list").unwrap()[0]["policy"]["soak_ms"].as_u64().unwrap() / 1000
}

/// Peer with a connection to one node.
struct Intruder<'a> {
    mesh: &'a TestMesh,
    number: u8,
    victim: NodeId,
    net: Net,
    runtime: Runtime,
}

impl<'a> Intruder<'a> {
    /// Connects to a node, with the key of this number.
    fn connect(mesh: &'a TestMesh, index: usize, number: u8) -> Self {
        let (runtime, listen) = (Runtime::new().unwrap(), vec!["127.0.0.1:0".parse().unwrap()]);
        let config =
            NetConfig { key_seed: [number; 32], listen, open_timeout: DEFAULT_OPEN_TIMEOUT };
        let mut net = runtime.block_on(Net::start(config)).unwrap();
        net.handle.dial(mesh.address(index), None);
        let event = net.events.blocking_recv();
        let Some(NetEvent::Connected { node: victim, .. }) = event else { panic!("{event:?}") };
        net.handle.admit(victim);
        Self { mesh, number, victim, net, runtime }
    }

    /// Joins as a compromised server, which has its node key and no other key.
    fn member(mesh: &'a TestMesh, index: usize) -> Self {
        let mut intruder = Self::connect(mesh, index, 1);
        intruder.join(&token(&root_key(mesh), 1, FUTURE)).unwrap();
        intruder
    }

    fn certificate(&self, token: &JoinToken) -> NodeCertificate {
        token.certify(NodeId(key(self.number).public()), MemberRole::Member).unwrap()
    }

    fn join(&mut self, token: &JoinToken) -> Result<(), String> {
        let (certificate, name) =
            (self.certificate(token), format!("x{}", self.number).parse().unwrap());
        self.send(&Message::Proof(certificate.clone()));
        let (addresses, incarnation) = (Vec::new(), Incarnation(1));
        self.send(&Message::Apply(JoinCandidate {
            certificate,
            name,
            zone: None,
            addresses,
            incarnation,
        }));
        match self.receive(|message| matches!(message, Message::Verdict(_))) {
            Some(Message::Verdict(verdict)) => verdict,
            _ => Err("cut off".to_owned()),
        }
    }

    fn send(&self, message: &Message) {
        self.net.handle.send_control(self.victim, codec::encode(message));
    }

    /// Waits for a message; `None` if the node closes the connection first.
    fn receive(&mut self, is_match: fn(&Message) -> bool) -> Option<Message> {
        let events = &mut self.net.events;
        let next = async {
            while let NetEvent::Control { bytes, .. } = events.recv().await? {
                if let Some(message) = codec::decode(&bytes).ok().filter(is_match) {
                    return Some(message);
                }
            }
            None
        };
        self.runtime.block_on(async { tokio::time::timeout(WAIT_TIMEOUT, next).await.unwrap() })
    }

    /// Returns whether the node responds to a query, as it does for members. If so, it has also
    /// read all earlier messages.
    fn gets_response(&mut self) -> bool {
        self.send(&Message::Query(1, Vec::new()));
        self.receive(|message| matches!(message, Message::QueryAnswer(..))).is_some()
    }

    fn sign(&self, operator: Option<&Signer>, command: ClusterCommand) -> SignedCommand {
        let author = CommandAuthor {
            mesh: MeshId(root_key(self.mesh).public()),
            key: &key(self.number),
            operator,
        };
        SignedCommand::sign(author, 1, LogIndex(1), command)
    }

    /// Proposes a command, and waits until the leader has applied or rejected it.
    fn propose(&mut self, signed: SignedCommand) {
        self.send(&Message::Propose(signed));
        self.gets_response();
        self.mesh.cli(LEADER, &["group", "set", "web"]).assert_code(0); // a later entry of the log
    }
}

#[test]
fn non_member_gets_no_response() {
    let mesh = TestMesh::start(2, "1");
    assert!(Intruder::member(&mesh, LEADER).gets_response());
    assert!(!Intruder::connect(&mesh, LEADER, 2).gets_response());
}

#[test]
fn an_expired_used_up_withdrawn_or_foreign_token_admits_nobody() {
    let mesh = TestMesh::start(2, "1");
    let used = token(&root_key(&mesh), 1, FUTURE);
    Intruder::connect(&mesh, LEADER, 1).join(&used).unwrap();
    let withdrawn: JoinToken =
        mesh.cli(LEADER, &["token", "--uses", "7"]).assert_code(0).stdout.trim().parse().unwrap();
    let tokens = mesh.json(LEADER, "token list").unwrap();
    let listed = tokens.as_array().unwrap().iter().find(|it| it["uses"] == 7).unwrap();
    mesh.cli(LEADER, &["token", "remove", listed["token"].as_str().unwrap()]).assert_code(0);
    for (number, token, reason) in [
        (2, token(&root_key(&mesh), 2, PAST), "has expired"),
        (3, used, "has been used"),
        (4, withdrawn, "was withdrawn"),
        (5, token(&key(99), 5, FUTURE), "cut off"),
    ] {
        let rejection = Intruder::connect(&mesh, LEADER, number).join(&token).expect_err(reason);
        assert!(rejection.contains(reason), "{rejection}");
    }
}

#[test]
fn a_member_cannot_pose_as_a_voter() {
    let mesh = TestMesh::start(2, "1");
    let mut intruder = Intruder::member(&mesh, FOLLOWER);
    intruder.send(&Message::Ask(Round { term: Term(u64::MAX), number: 1 }));
    for first in (1..100).map(LogIndex) {
        let entries = vec![CommittedEntry::Voters(VoterSet::default())];
        intruder.send(&Message::Log(LogMessage::Entries { first, entries }));
    }
    assert!(intruder.gets_response());
    let status = mesh.json(FOLLOWER, "status").unwrap();
    assert!(
        status["leader"] == "n1" && status["voters"].as_array().unwrap().contains(&"n1".into()),
        "{status}"
    );
}

#[test]
fn command_needs_an_operator_key_and_cannot_be_replayed() {
    let mesh = TestMesh::start(2, "1");
    let mut intruder = Intruder::member(&mesh, LEADER);
    let signed = intruder.sign(Some(&signer(&root_key(&mesh), 2, None)), set_soak(5));
    intruder.propose(signed.clone());
    assert_eq!(soak(&mesh), 5);
    mesh.cli(LEADER, &["group", "set", "web", "--soak", "6s"]).assert_code(0);
    for (what, attack) in [
        ("a copy", signed),
        ("no operator", intruder.sign(None, set_soak(7))),
        ("a self-made operator", intruder.sign(Some(&signer(&key(1), 3, None)), set_soak(8))),
    ] {
        intruder.propose(attack);
        assert_eq!(soak(&mesh), 6, "{what}");
    }
}

#[test]
fn a_member_cannot_pose_as_another_one() {
    let mesh = TestMesh::start(2, "1");
    let other =
        NodeId(keys::load(mesh.data_dir(FOLLOWER), KeyFile::Node).unwrap().unwrap().public());
    let mut intruder = Intruder::member(&mesh, LEADER);
    let (group, incarnation, person) = ("web".parse().unwrap(), Incarnation(1), String::new());
    let mut forged = intruder.sign(None, ClusterCommand::LeaveGroup { group, incarnation, person });
    forged.bytes = codec::encode(&CommandEnvelope { by: other, ..forged.envelope().unwrap() });
    intruder.propose(forged);
    let audit = mesh.cli(LEADER, &["audit"]).assert_code(0).stdout;
    assert!(!audit.contains("leave group"), "{audit}");

    let mut stranger = Intruder::connect(&mesh, LEADER, 2);
    stranger.send(&Message::Proof(
        MeshFile::load(mesh.data_dir(FOLLOWER), other).unwrap().unwrap().certificate,
    ));
    assert!(!stranger.gets_response());
}

#[test]
fn no_unsigned_foreign_revoked_expired_or_older_release_is_rolled_out() {
    let mesh = TestMesh::start(2, "1");
    mesh.deploy("v1");
    let revoked = mesh.cli(LEADER, &["key", "new", "ci", "--service", "web"]).assert_code(0).stdout;
    let revoked: Signer = revoked.trim().parse().unwrap();
    mesh.cli(LEADER, &["key", "remove", "ci"]).assert_code(0);
    let sequence = mesh.json(LEADER, "release list").unwrap()[0]["sequence"].as_u64().unwrap();
    let (publisher, new) =
        (signer(&root_key(&mesh), 2, None), |version| header(version, sequence + 1));
    let good = publisher.sign(&new("good"));
    let mut intruder = Intruder::member(&mesh, LEADER);
    for (header, code) in [
        (SignedHeader { signatures: Vec::new(), ..publisher.sign(&new("unsigned")) }, 2),
        (SignedHeader { signatures: good.signatures.clone(), ..publisher.sign(&new("forged")) }, 2),
        (signer(&key(1), 1, None).sign(&new("self-made-publisher")), 2),
        (signer(&key(99), 3, None).sign(&new("foreign")), 2),
        (revoked.sign(&new("revoked")), 2),
        (signer(&root_key(&mesh), 4, Some(PAST)).sign(&new("expired-key")), 2),
        (publisher.sign(&Header { expires: Some(PAST), ..new("expired") }), 2),
        (publisher.sign(&header("older", sequence - 1)), 2),
        (good, 0),
    ] {
        let version = header.header().unwrap().version.to_string();
        intruder.propose(intruder.sign(None, ClusterCommand::Register { header }));
        let deployed = mesh.cli(LEADER, &["deploy", &version, "-g", "web", "--no-wait"]);
        assert_eq!(deployed.code, code, "{version}: {deployed:?}");
    }
}

#[test]
fn a_removed_server_is_cut_off_and_stays_out() {
    let mesh = TestMesh::start(2, "1");
    let mut intruder = Intruder::member(&mesh, LEADER);
    wait("it is removed", || {
        (mesh.cli(LEADER, &["server", "remove", "x1"]).code == 0).then_some(())
    });
    assert!(!intruder.gets_response());
    drop(intruder);
    let again = Intruder::connect(&mesh, LEADER, 1).join(&token(&root_key(&mesh), 2, FUTURE));
    assert_eq!(again.unwrap_err(), "cut off");
}

//! Golden encodings of all messages between nodes, except for voter messages, which are tested in
//! `consensus`, and commands, which are tested in `baton_rollout`.

use std::collections::BTreeSet;

use super::*;
use baton_base::codec;
use baton_base::id::{
    ChunkHash, GroupName, Incarnation, LogIndex, NodeId, PermitId, ReleaseId, RolloutId, Round,
    Term,
};
use baton_base::level::Level;
use baton_guard::gates::GateResult;
use baton_mesh::chunk::ChunkRef;
use baton_mesh::consensus::CommittedEntry;
use baton_mesh::gossip::LogHead;
use baton_mesh::signed_header::{ReleaseSignature, SignedHeader};
use baton_mesh::swarm::{Bitmap, ObjectId, ReleasePart};
use baton_mesh::trust;
use baton_mesh::trust::key::{SecretKey, Signature};
use baton_mesh::trust::takeover::SignedTakeover;
use baton_release::portion::Portion;
use baton_rollout::gate::state::{GateReading, GatedStage};
use baton_rollout::health::report::{ServiceCondition, ServiceReport};
use baton_rollout::log::signed_command::SignedCommand;
use baton_traffic::balancer::reading::{
    AgentCheckState, BackendServer, BalancerReading, BalancerStatus, InstanceTraffic,
};

const RELEASE: ReleaseId = ReleaseId([7; 32]);

fn node() -> NodeId {
    NodeId(SecretKey::from_seed([1; 32]).public())
}

fn certificate() -> NodeCertificate {
    trust::founder_certificate(&SecretKey::from_seed([2; 32]), [9; 32], node())
}

fn membership_messages() -> Vec<(&'static str, Message)> {
    let candidate = JoinCandidate {
        certificate: certificate(),
        name: "n1".parse().unwrap(),
        zone: Some("east".parse().unwrap()),
        addresses: vec!["n1.example:7400".parse().unwrap()],
        incarnation: Incarnation(3),
    };
    vec![
        ("proof", Message::Proof(certificate())),
        ("apply", Message::Apply(candidate)),
        ("verdict-ok", Message::Verdict(Ok(()))),
        ("verdict-no", Message::Verdict(Err("no".into()))),
    ]
}

fn gossip_messages() -> Vec<(&'static str, Message)> {
    let head = LogHead { index: LogIndex(300), term: Term(2), leader: Some(node()) };
    let header = SignedHeader { bytes: vec![1, 2, 3], signatures: Vec::new() };
    let all = [
        ("gossip-headers", GossipMessage::Headers(vec![header])),
        ("gossip-head", GossipMessage::Head(head)),
        ("gossip-digest", GossipMessage::Digest([5; 32], head)),
        ("gossip-ids", GossipMessage::Ids(vec![RELEASE])),
        ("gossip-pull", GossipMessage::Pull(vec![RELEASE])),
    ];
    all.map(|(name, message)| (name, Message::Gossip(message))).into()
}

fn swarm_messages() -> Vec<(&'static str, Message)> {
    let object = ObjectId { release: RELEASE, part: ReleasePart::Content };
    let mut some = Bitmap::empty(20);
    some.insert(9);
    let interest = |have| SwarmMessage::Interest {
        object,
        have,
        is_origin: true,
        wants_response: false,
        unit: Default::default(),
        refuses_patches: false,
    };
    let indexes = vec![1, 300];
    let all = [
        ("swarm-interest-none", interest(Bitmap::empty(20))),
        ("swarm-interest-some", interest(some)),
        ("swarm-interest-all", interest(Bitmap::full(20))),
        ("swarm-leave", SwarmMessage::Leave { object }),
        ("swarm-have", SwarmMessage::Have { object, indexes: indexes.clone(), owed: vec![2] }),
        ("swarm-request", SwarmMessage::Request { object, indexes: indexes.clone() }),
        ("swarm-cancel", SwarmMessage::Cancel { object, indexes: indexes.clone() }),
        ("swarm-refuse", SwarmMessage::Refuse { object, indexes }),
        ("swarm-credit", SwarmMessage::Credit { bytes: 1 << 20 }),
        ("swarm-reach", SwarmMessage::Reach { zones: 3 }),
    ];
    all.map(|(name, message)| (name, Message::Swarm(message))).into()
}

fn log_messages() -> Vec<(&'static str, Message)> {
    let (hash, index) = (ChunkHash([6; 32]), LogIndex(300));
    let entries = vec![CommittedEntry::Command(vec![1, 2]), CommittedEntry::Nothing];
    let bytes = vec![1, 2, 3];
    let all = [
        ("log-pull", LogMessage::Pull { after: index }),
        ("log-entries", LogMessage::Entries { first: index, entries }),
        ("log-snapshot", LogMessage::Snapshot { index, hash, length: 70_000 }),
        ("log-pull-piece", LogMessage::PullPiece { hash, offset: 70_000 }),
        ("log-piece", LogMessage::Piece { hash, offset: 0, bytes }),
    ];
    all.map(|(name, message)| (name, Message::Log(message))).into()
}

fn report_messages() -> Vec<(&'static str, Message)> {
    let web: GroupName = "web".parse().unwrap();
    let reason = || "no".to_owned();
    let conditions = [
        ("report-available", ServiceCondition::Available),
        ("report-absent", ServiceCondition::Absent),
        ("report-unready", ServiceCondition::Unready { reason: reason() }),
        ("report-moving", ServiceCondition::Moving { step: reason() }),
        ("report-dead", ServiceCondition::Dead { reason: reason() }),
    ];
    let report = HealthReport {
        round: Round { term: Term(2), number: 5 },
        incarnation: Incarnation(3),
        staged: BTreeSet::from([RELEASE]),
        fetching: [(RELEASE, 500)].into(),
        fetch_errors: [(RELEASE, reason())].into(),
        ..HealthReport::default()
    };
    let of = |condition| {
        let service = ServiceReport::new(Some(RELEASE), condition);
        Message::Report(HealthReport {
            services: [(web.clone(), service)].into(),
            ..report.clone()
        })
    };
    conditions.map(|(name, condition)| (name, of(condition))).into()
}

fn balancer_messages() -> Vec<(&'static str, Message)> {
    let web: GroupName = "web".parse().unwrap();
    let (state, agent) = ("UP".to_owned(), AgentCheckState::Missing);
    let server = BackendServer { sessions: 3, state, agent_check: agent, ..BackendServer::up() };
    let seen = BalancerStatus::Seen([("n1".parse().unwrap(), server)].into());
    let torn = BalancerStatus::Unreadable { reason: "no".to_owned() };
    let reading_with =
        |status| BalancerReading { round: Round { term: Term(2), number: 4 }, status };
    let report = HealthReport {
        balancers: [
            (web.clone(), reading_with(seen)),
            ("api".parse().unwrap(), reading_with(torn)),
        ]
        .into(),
        ..HealthReport::default()
    };
    let update = |traffic| TrafficUpdate {
        traffic,
        round: Round { term: Term(2), number: 5 },
        agent_check: AgentCheckState::Unreachable,
    };
    let permit = PermitId { granted_at: LogIndex(9), ordinal: 1 };
    let message_with =
        |traffic| Message::Balancers(Some(permit), web.clone(), update([traffic; 2]));
    vec![
        ("report-balancers", Message::Report(report)),
        ("balancers-unknown", message_with(InstanceTraffic::Unknown)),
        ("balancers-everywhere", message_with(InstanceTraffic::Everywhere)),
        ("balancers-somewhere", message_with(InstanceTraffic::Somewhere)),
        ("balancers-nowhere", message_with(InstanceTraffic::Nowhere { sessions: 3, waiting: 0 })),
    ]
}

fn gate_messages() -> Vec<(&'static str, Message)> {
    let round = Round { term: Term(2), number: 4 };
    let of = |result| {
        let stage = GatedStage { rollout: RolloutId(LogIndex(7)), stage: 1, resume_count: 2 };
        let reading = GateReading { stage, last_result: Some((round, result)) };
        let readings = [("web".parse().unwrap(), reading)].into();
        let gates = [("errors".parse().unwrap(), readings)].into();
        Message::Report(HealthReport { gates, ..HealthReport::default() })
    };
    let found = || "0.5".to_owned();
    vec![
        ("report-gate-passed", of(GateResult::Passed { finding: found() })),
        ("report-gate-failed", of(GateResult::Failed { finding: found() })),
        ("report-gate-inconclusive", of(GateResult::Inconclusive { reason: found() })),
    ]
}

fn leader_messages() -> Vec<(&'static str, Message)> {
    let (bytes, by_node) = (vec![1, 2], Signature(vec![3]));
    let signed = SignedCommand { bytes, node_signature: by_node, operator_signature: None };
    let batch =
        SignedBatch { signer: NodeId([1; 32]), bytes: vec![1], signature: Signature(vec![7]) };
    let takeover = SignedTakeover { bytes: vec![4], by_root: Signature(vec![5]) };
    let credential = codec::decode(&[Level::LOWEST.version(), 1, 8, 1, 9]).unwrap();
    let signature = ReleaseSignature { credential, by_publisher: Signature(vec![3]) };
    let (service, chunks) =
        ("web".parse().unwrap(), vec![ChunkRef { hash: ChunkHash([2; 32]), len: 5 }]);
    let portion =
        Portion { seed: NodeId([1; 32]), service, base: None, file: 6, offset: 7, chunks };
    vec![
        ("propose", Message::Propose(signed.clone())),
        ("removal", Message::Removal(signed)),
        ("takeover", Message::Takeover(takeover)),
        ("not-proposed", Message::NotProposed(1, "no".into())),
        ("ask", Message::Ask(Round { term: Term(2), number: 5 })),
        ("query", Message::Query(1, vec![1, 2])),
        ("query-answer", Message::QueryAnswer(1, vec![3])),
        ("pull-batches", Message::PullBatches(LogIndex(7))),
        ("batches", Message::Batches(vec![batch])),
        ("upgraded", Message::Upgraded(UnixTime(50))),
        ("addresses", Message::Addresses(NodeId([1; 32]), vec!["web1:7400".parse().unwrap()])),
        ("portion", Message::Portion(SignedPortion { bytes: codec::encode(&portion), signature })),
    ]
}

fn link_messages() -> Vec<(&'static str, Message)> {
    let (key, round) = (SecretKey::from_seed([1; 32]), Round { term: Term(2), number: 5 });
    let unreached_members = BTreeSet::from([node()]);
    let mesh = baton_base::id::MeshId(key.public());
    let statement = crate::node::LinkStatement::sign(&key, mesh, round, unreached_members.clone());
    vec![
        ("links-query", Message::Links(LinkMessage::Query(node(), round))),
        ("links-statement", Message::Links(LinkMessage::Statement(statement))),
        ("links-carry", Message::Links(LinkMessage::Carry(RELEASE))),
        ("report-links", Message::Report(HealthReport { unreached_members, ..Default::default() })),
    ]
}

#[test]
fn wire_encoding_matches_the_golden_file() {
    let all = [
        membership_messages(),
        gossip_messages(),
        swarm_messages(),
        log_messages(),
        report_messages(),
        balancer_messages(),
        gate_messages(),
        leader_messages(),
        link_messages(),
    ];
    let all: Vec<_> = all.into_iter().flatten().collect();
    for (name, message) in &all {
        assert_eq!(codec::decode(&codec::encode(message)).as_ref(), Ok(message), "{name}");
    }
    let encoded: Vec<_> =
        all.iter().map(|(name, message)| (*name, codec::encode(message))).collect();
    crate::golden::assert_matches("wire.txt", include_str!("../../golden/wire.txt"), &encoded);
}

/// The tests of `consensus` and `baton_rollout` write these frames without knowing [`Message`].
#[test]
fn frames_of_voters_and_visits_are_messages() {
    let decoded = |line: &str| {
        let digits = line.split_once(' ').unwrap().1;
        codec::decode::<Message>(&data_encoding::HEXLOWER.decode(digits.as_bytes()).unwrap())
            .unwrap()
    };
    for line in
        include_str!("../../golden/voters.txt").lines().filter(|line| !line.starts_with("disk-"))
    {
        assert!(matches!(decoded(line), Message::Voter(_)), "{line}");
    }
    let word =
        include_str!("../../golden/fifth.txt").lines().find(|line| line.starts_with("word "));
    assert!(matches!(decoded(word.unwrap()), Message::Visit(..)));
}

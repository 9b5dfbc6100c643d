//! Initial mesh of the model, on the real [`ClusterState`].

use std::collections::{BTreeMap, BTreeSet};

use baton_base::codec;
use baton_base::id::{
    ChunkHash, GroupName, Incarnation, MeshId, NodeId, ReleaseId, RolloutId, Sequence, VoterId,
};
use baton_base::level::Level;
use baton_base::time::UnixTime;
use baton_document::stored_v7::PolicyChange;
use baton_mesh::chunk::ChunkRef;
use baton_mesh::consensus::{CommittedEntry, VoterSet};
use baton_mesh::trust;
use baton_mesh::trust::certificate::{MemberRole, NodeCertificate, ServerRights};
use baton_mesh::trust::credential::{Rights, Signer};
use baton_mesh::trust::key::SecretKey;
use baton_mesh::trust::token::{JoinToken, MeshContacts, TokenTerms};
use baton_release::header::{Header, SignHeader as _, SourceKind};
use baton_rollout::log::command::{
    ClusterCommand, Decision, JoinCandidate, NewRollout, RolloutVerdict,
};
use baton_rollout::log::signed_command::{CommandAuthor, LogCommand, SignedCommand};
use baton_rollout::rollout::state::RolloutDirection;
use baton_rollout::state::ClusterState;
use baton_traffic::balancer::ports::Ports;

use super::state::HOLDERS;

/// Identifiers that the commands of the model refer to.
#[derive(Clone)]
pub(crate) struct RolloutIds {
    pub(crate) group: GroupName,
    pub(crate) rollout: RolloutId,
    pub(crate) release: ReleaseId,
}

pub(crate) fn key(number: u8) -> SecretKey {
    SecretKey::from_seed([number; 32])
}

fn signer(root: &SecretKey) -> Signer {
    Signer::issue(root, key(201), "ann".parse().unwrap(), Rights::all(), None)
}

pub(crate) fn node(holder: usize) -> NodeId {
    NodeId(key(u8::try_from(holder).unwrap() + 1).public())
}

pub(crate) fn apply_command(
    cluster: &mut ClusterState,
    by: usize,
    command: ClusterCommand,
) -> bool {
    let (root, key) = (key(200), key(u8::try_from(by).unwrap() + 1));
    let operator = signer(&root);
    let author =
        CommandAuthor { mesh: MeshId(root.public()), key: &key, operator: Some(&operator) };
    let signed = SignedCommand::sign(author, 0, cluster.applied(), command);
    let command = LogCommand { signed, at: UnixTime(50), rejection: None };
    let entry = CommittedEntry::Command(codec::encode(&command));
    cluster.apply(cluster.applied().next(), &entry).outcome.is_ok()
}

pub(crate) fn candidate(certificate: NodeCertificate, holder: usize) -> JoinCandidate {
    let name = format!("n{holder}").parse().unwrap();
    let incarnation = Incarnation(1);
    JoinCandidate { certificate, name, zone: None, addresses: Vec::new(), incarnation }
}

/// Founds a mesh of all holders, which run an old release, with a rollout of a new one in progress.
pub(crate) fn found_mesh() -> (ClusterState, RolloutIds) {
    let (root, mut cluster) = (key(200), ClusterState::default());
    let signer = signer(&root);
    let group: GroupName = "web".parse().unwrap();
    let mut ok = |by, command| assert!(apply_command(&mut cluster, by, command));
    ok(
        0,
        ClusterCommand::Found {
            mesh: MeshId(root.public()),
            name: "model".parse().unwrap(),
            founder: candidate(trust::founder_certificate(&root, [9; 32], node(0)), 0),
            level: Level::HIGHEST,
        },
    );
    let voters = [(VoterId(1), node(0))].into();
    let voters = CommittedEntry::Voters(VoterSet { voters, ..VoterSet::default() });
    cluster.apply(cluster.applied().next(), &voters);
    let mut ok = |by, command| assert!(apply_command(&mut cluster, by, command));
    let (name, expires) = ("model".parse().unwrap(), UnixTime(100));
    let terms =
        TokenTerms { expires, uses_max: 9, role: MemberRole::Member, rights: ServerRights::all() };
    let token = JoinToken::issue(&root, name, [8; 32], terms, MeshContacts::default());
    for holder in 1..HOLDERS {
        let certificate = token.certify(node(holder), MemberRole::Member).unwrap();
        ok(0, ClusterCommand::Admit(candidate(certificate, holder)));
    }
    let releases = [1, 2].map(|sequence| {
        let header = Header {
            service: "web".parse().unwrap(),
            version: format!("v{sequence}").parse().unwrap(),
            sequence: Sequence(sequence),
            expires: None,
            manifest_pieces: vec![ChunkRef { hash: ChunkHash([7; 32]), len: 10 }],
            size_bytes: 0,
            file_count: 0,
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
        signer.sign(&header)
    });
    let [old, release] = [0, 1].map(|at: usize| releases[at].id());
    releases.into_iter().for_each(|header| ok(0, ClusterCommand::Register { header }));
    for holder in 0..HOLDERS {
        let (group, incarnation) = (group.clone(), Incarnation(1));
        let ports = Ports::default();
        ok(
            holder,
            ClusterCommand::JoinGroup {
                has_activation: false,
                group: group.clone(),
                ports,
                incarnation,
            },
        );
        ok(holder, ClusterCommand::Enroll { group, release: old, rollout: None, incarnation });
    }
    let change =
        PolicyChange { max_unavailable: Some("1".parse().unwrap()), ..PolicyChange::default() };
    ok(
        0,
        ClusterCommand::SetGroupV7(baton_rollout::group::stored_v7::SetGroup {
            group: group.clone(),
            change,
            person: String::new(),
        }),
    );
    let mut ids = RolloutIds { group, rollout: RolloutId::default(), release: old };
    roll_out(&mut cluster, &mut ids);
    let done = Decision { verdict: Some(RolloutVerdict::Done), ..ids.decision(&cluster) };
    assert!(apply_command(&mut cluster, 0, ClusterCommand::Decide(done)));
    ids.release = release;
    roll_out(&mut cluster, &mut ids);
    (cluster, ids)
}

pub(crate) fn roll_out(cluster: &mut ClusterState, ids: &mut RolloutIds) {
    let (group, release) = (ids.group.clone(), ids.release);
    let expected = cluster.groups()[&group].generation;
    let new = NewRollout {
        group,
        release,
        expected_generation: expected,
        direction: RolloutDirection::Forward,
        person: String::new(),
        skips_error_guard: false,
        allow_downtime: false,
        canary: None,
    };
    assert!(apply_command(cluster, 0, ClusterCommand::CreateRollout(new)));
    ids.rollout = RolloutId(cluster.applied());
}

impl RolloutIds {
    pub(crate) fn decision(&self, cluster: &ClusterState) -> Decision {
        Decision {
            rollout: self.rollout,
            expected_generation: cluster.groups()[&self.group].generation,
            verdict: None,
            judged_at: cluster.applied(),
            unavailable: [(self.group.clone(), BTreeSet::new())].into(),
            already_updated: BTreeSet::new(),
            grants: BTreeMap::new(),
            task_runner: None,
            observations: Default::default(),
        }
    }
}

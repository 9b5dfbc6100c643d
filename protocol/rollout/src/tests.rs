//! Test fixture: a cluster state to which tests apply commands one at a time. Nodes are identified
//! by small numbers.

#[cfg(test)]
mod artifacts;
pub mod documents;
#[cfg(test)]
mod encodings;
mod maintenance;
#[cfg(test)]
mod ownership;
#[cfg(test)]
mod rejections;
#[cfg(test)]
mod retries;
pub mod tasks;

use std::collections::{BTreeMap, BTreeSet};

use crate::log::apply::AppliedEntry;
use crate::log::command::{
    CloseProof, ClusterCommand, Decision, JoinCandidate, NewRollout, RolloutOperation,
    RolloutVerdict,
};
use crate::log::event::{ClusterEvent, CommandRejection};
use crate::log::signed_command::{CommandAuthor, LogCommand, SignedCommand};
use crate::permit::state::PermitKind;
use crate::rollout::state::RolloutDirection;
use crate::state::ClusterState;
use baton_base::codec;
use baton_base::id::{
    ChunkHash, GroupName, Incarnation, MeshId, NodeId, Nonce, PermitId, ReleaseId, RolloutId,
    Sequence, VoterId,
};
use baton_base::level::Level;
use baton_base::time::UnixTime;
use baton_document::stored_v7::PolicyChange;
use baton_mesh::chunk::ChunkRef;
use baton_mesh::consensus::{CommittedEntry, VoterSet};
use baton_mesh::trust;
use baton_mesh::trust::certificate::{MemberRole, NodeCertificate, ServerRights};
use baton_mesh::trust::credential::{Rights, Scope, Signer};
use baton_mesh::trust::key::SecretKey;
use baton_mesh::trust::token::{JoinToken, MeshContacts, TokenTerms};
use baton_release::header::{Header, SignHeader as _, SourceKind};
use baton_spec::task::TaskSummary;
use baton_traffic::balancer::ports::Ports;

/// A cluster state with one group, and helpers that sign and apply commands.
pub struct TestCluster {
    pub cluster: ClusterState,
    pub group: GroupName,
    pub rollout: RolloutId,
    pub new_release: ReleaseId,
    /// Time of the leader's wall clock.
    pub now: UnixTime,
    /// Name and encoded form of every applied command.
    pub commands: Vec<(String, Vec<u8>)>,
}

pub fn key(number: u8) -> SecretKey {
    SecretKey::from_seed([number; 32])
}

/// Returns an operator for all groups, who signs no releases.
pub fn operator(root: &SecretKey) -> Signer {
    let name = "bob".parse().unwrap();
    Signer::issue(root, key(202), name, Rights::for_commands(Scope::All), None)
}

pub fn node(number: u8) -> NodeId {
    NodeId(key(number).public())
}

pub fn candidate(certificate: NodeCertificate, number: u8) -> JoinCandidate {
    JoinCandidate {
        certificate,
        name: format!("n{number}").parse().unwrap(),
        zone: None,
        addresses: Vec::new(),
        incarnation: Incarnation(1),
    }
}

/// Returns the root key of a mesh and a signer with all rights, for the tests of other modules.
pub fn test_signer() -> (SecretKey, Signer) {
    let [root, key] = [200, 201].map(|byte| SecretKey::from_seed([byte; 32]));
    let name = "ann".parse().unwrap();
    let signer = Signer::issue(&root, key, name, Rights::all(), None);
    (root, signer)
}

/// Returns a join token that expires at time 100.
pub fn new_token(number: u8, uses: u32, rights: ServerRights) -> JoinToken {
    let (root, name) = (key(200), "test".parse().unwrap());
    let terms =
        TokenTerms { expires: UnixTime(100), uses_max: uses, role: MemberRole::Member, rights };
    JoinToken::issue(&root, name, [number; 32], terms, MeshContacts::default())
}

impl TestCluster {
    /// Creates a mesh of `count` nodes, all in service on version 1, with a rollout of version 2
    /// under way.
    pub fn new(count: u8, cap: &str) -> Self {
        Self::at_level(Level::HIGHEST, count, cap)
    }

    pub fn at_level(level: Level, count: u8, cap: &str) -> Self {
        let (root, publisher) = test_signer();
        let group: GroupName = "web".parse().unwrap();
        let mut mesh = Self {
            cluster: ClusterState::default(),
            group: group.clone(),
            rollout: RolloutId::default(),
            new_release: ReleaseId([0; 32]),
            now: UnixTime(50),
            commands: Vec::new(),
        };
        let founder = trust::founder_certificate(&root, [9; 32], node(1));
        let found = ClusterCommand::Found {
            mesh: MeshId(root.public()),
            name: "test".parse().unwrap(),
            founder: candidate(founder, 1),
            level,
        };
        mesh.submit_ok(1, found);
        let voters = [(VoterId(1), node(1))].into();
        let voters = CommittedEntry::Voters(VoterSet { voters, ..VoterSet::default() });
        mesh.cluster.apply(mesh.cluster.applied().next(), &voters);
        (2..=count).for_each(|number| mesh.admit(number));
        let [old, new] = [1, 2].map(|sequence| mesh.register(&publisher, sequence));
        for number in 1..=count {
            mesh.submit_ok(
                number,
                ClusterCommand::JoinGroup {
                    has_activation: false,
                    group: group.clone(),
                    ports: Ports::default(),
                    incarnation: Incarnation(1),
                },
            );
            let (group, incarnation) = (group.clone(), Incarnation(1));
            mesh.submit_ok(
                number,
                ClusterCommand::Enroll { group, release: old, rollout: None, incarnation },
            );
        }
        let max_unavailable = Some(cap.parse().unwrap());
        let change = PolicyChange { max_unavailable, ..PolicyChange::default() };
        // The golden files hold this mesh's log, which has only commands of the first formats.
        let command = crate::group::stored_v7::SetGroup {
            group: group.clone(),
            change,
            person: String::new(),
        };
        mesh.submit_ok(1, ClusterCommand::SetGroupV7(command));
        mesh.roll_out(old);
        let done = Decision { verdict: Some(RolloutVerdict::Done), ..mesh.decision() };
        mesh.submit_ok(1, ClusterCommand::Decide(done));
        mesh.roll_out(new);
        mesh.new_release = new;
        mesh
    }

    /// Returns the command that applies `change` to the current document of a group.
    pub fn policy_command(&self, group: &GroupName, change: PolicyChange) -> ClusterCommand {
        let (mut document, service) = (self.cluster.document(group), change.service.clone());
        document.policy = change.applied_to(document.policy);
        let (generation, zone) = (document.generation.take(), document.policy.time_zone.clone());
        let command = self.cluster.replace_command(
            (&document, generation.unwrap()),
            |_| Ok(zone),
            String::new(),
        );
        crate::settings::command::ReplaceDocument { service, ..command.unwrap() }.into()
    }

    pub fn leave(&mut self, number: u8) {
        self.cluster.leave_group(&self.group.clone(), node(number)).unwrap();
    }

    /// Makes a server a new member of its group.
    pub fn rejoin(&mut self, number: u8) {
        self.leave(number);
        self.cluster
            .join_group(&self.group.clone(), node(number), Ports::default(), false)
            .unwrap();
    }

    pub fn admit(&mut self, number: u8) {
        self.join(number, &new_token(8, 99, ServerRights::all())).unwrap();
    }

    /// Lets a node join with a token.
    pub fn join(&mut self, number: u8, token: &JoinToken) -> Result<(), CommandRejection> {
        let certificate = token.certify(node(number), MemberRole::Member).unwrap();
        self.submit(1, ClusterCommand::Admit(candidate(certificate, number))).outcome.map(drop)
    }

    pub fn register(&mut self, publisher: &Signer, sequence: u64) -> ReleaseId {
        self.register_with_tasks(publisher, sequence, Vec::new())
    }

    /// Registers a release that has tasks.
    pub fn register_with_tasks(
        &mut self,
        publisher: &Signer,
        sequence: u64,
        tasks: Vec<TaskSummary>,
    ) -> ReleaseId {
        self.register_as(publisher, sequence, |header| header.tasks = tasks)
    }

    /// Registers a release with these changes to the usual header.
    pub fn register_changed(
        &mut self,
        sequence: u64,
        change: impl FnOnce(&mut Header),
    ) -> ReleaseId {
        self.register_as(&test_signer().1, sequence, change)
    }

    /// Adds an empty entry, and forgets the group's edits. The golden files have log indexes and
    /// counts of edits.
    pub fn skip_entry(&mut self) {
        self.cluster.group_mut(&self.group).unwrap().settings.edits = Default::default();
        self.cluster.apply(self.cluster.applied().next(), &CommittedEntry::Nothing);
    }

    pub fn register_as(
        &mut self,
        publisher: &Signer,
        sequence: u64,
        change: impl FnOnce(&mut Header),
    ) -> ReleaseId {
        let mut header = Header {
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
        change(&mut header);
        let signed = publisher.sign(&header);
        let id = signed.id();
        self.submit_ok(1, ClusterCommand::Register { header: signed });
        id
    }

    pub fn roll_out(&mut self, release: ReleaseId) {
        let group = self.group.clone();
        let expected = self.cluster.groups()[&group].generation;
        let person = String::new();
        let new = NewRollout {
            group,
            release,
            expected_generation: expected,
            direction: RolloutDirection::Forward,
            person,
            skips_error_guard: false,
            allow_downtime: false,
            canary: None,
        };
        let applied = self.submit(1, ClusterCommand::CreateRollout(new));
        assert!(applied.outcome.is_ok(), "{applied:?}");
        self.rollout = RolloutId(applied.index);
    }

    /// Returns a request to roll back to `release`.
    pub fn rollback(&self, release: ReleaseId) -> NewRollout {
        let (group, person) = (self.group.clone(), String::new());
        let expected = self.cluster.groups()[&group].generation;
        NewRollout {
            group,
            release,
            expected_generation: expected,
            direction: RolloutDirection::Back,
            person,
            skips_error_guard: false,
            allow_downtime: false,
            canary: None,
        }
    }

    /// Applies a command from the node `number`, signed by an operator of all groups if it needs
    /// one.
    pub fn submit(&mut self, number: u8, command: ClusterCommand) -> AppliedEntry {
        self.submit_numbered(number, 0, command)
    }

    /// Applies the command of a node's numbered request.
    pub fn submit_numbered(
        &mut self,
        number: u8,
        request: u64,
        command: ClusterCommand,
    ) -> AppliedEntry {
        let debug_text = format!("{command:?}");
        let name = debug_text.split(|it: char| !it.is_alphanumeric()).next().unwrap_or_default();
        self.commands.push((name.to_owned(), codec::encode(&command)));
        let (root, _) = test_signer();
        let (mesh, key, operator) = (MeshId(root.public()), key(number), operator(&root));
        let author = CommandAuthor { mesh, key: &key, operator: Some(&operator) };
        self.apply_signed(SignedCommand::sign(author, request, self.cluster.applied(), command))
    }

    /// Applies a command that somebody has signed.
    pub fn apply_signed(&mut self, signed: SignedCommand) -> AppliedEntry {
        let command = LogCommand { signed, at: self.now, rejection: None };
        let entry = CommittedEntry::Command(codec::encode(&command));
        self.cluster.apply(self.cluster.applied().next(), &entry)
    }

    pub fn submit_ok(&mut self, number: u8, command: ClusterCommand) -> Vec<ClusterEvent> {
        let applied = self.submit(number, command);
        applied.outcome.unwrap_or_else(|refusal| panic!("{refusal}"))
    }

    /// Reports that node `number` runs the new release. Others may follow now, as many as the cap
    /// allows.
    pub fn prove_release(&mut self, number: u8) {
        let found_on_target = [node(number)].into();
        self.submit_ok(
            1,
            ClusterCommand::Decide(Decision {
                already_updated: found_on_target,
                ..self.decision()
            }),
        );
    }

    pub fn decision(&self) -> Decision {
        Decision {
            rollout: self.rollout,
            expected_generation: self.cluster.groups()[&self.group].generation,
            verdict: None,
            judged_at: self.cluster.applied(),
            unavailable: BTreeMap::new(),
            already_updated: BTreeSet::new(),
            grants: BTreeMap::new(),
            task_runner: None,
            observations: Default::default(),
        }
    }

    /// Reports every member on the new release, and completes the rollout.
    pub fn complete(&mut self) {
        let found_on_target = self.cluster.groups()[&self.group].counted_members().collect();
        let verdict = Some(RolloutVerdict::Done);
        self.submit_ok(
            1,
            ClusterCommand::Decide(Decision {
                verdict,
                already_updated: found_on_target,
                ..self.decision()
            }),
        );
    }

    /// Grants permits to the nodes `to`, while the nodes `out` are reported as unavailable.
    pub fn grant(
        &mut self,
        to: &[u8],
        kind: PermitKind,
        out: &[u8],
    ) -> Result<(), CommandRejection> {
        let grants = to.iter().map(|number| (node(*number), kind)).collect();
        let out = out.iter().map(|number| node(*number)).collect();
        let unavailable = [(self.group.clone(), out)].into();
        let decision = Decision { grants, unavailable, ..self.decision() };
        self.submit(1, ClusterCommand::Decide(decision)).outcome.map(drop)
    }

    pub fn permit(&self, number: u8) -> PermitId {
        self.cluster.permit_in(&self.group, node(number)).unwrap().id
    }

    pub fn begin(&mut self, number: u8) -> Result<Vec<ClusterEvent>, CommandRejection> {
        let (permit, incarnation) = (self.permit(number), Incarnation(1));
        self.submit(number, ClusterCommand::Begin { permit, incarnation, nonce: Nonce(5) }).outcome
    }

    pub fn steer(
        &mut self,
        action: RolloutOperation,
    ) -> Result<Vec<ClusterEvent>, CommandRejection> {
        let (group, person) = (self.group.clone(), String::new());
        let (rollout, stage) = (self.rollout, 0);
        self.submit(1, ClusterCommand::Steer { group, rollout, stage, operation: action, person })
            .outcome
    }

    pub fn close(
        &mut self,
        number: u8,
        by: u8,
        proof: CloseProof,
    ) -> Result<Vec<ClusterEvent>, CommandRejection> {
        let (permit, incarnation) = (self.permit(number), Incarnation(1));
        self.submit(by, ClusterCommand::Close { permit, incarnation, proof }).outcome
    }
}

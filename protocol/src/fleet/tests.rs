//! Tests of the commands that the replicated state refuses, whoever proposes them.

use core::time::Duration;
use std::collections::{BTreeMap, BTreeSet};

use super::command::{
    Candidate, CloseProof, Command, Decision, Direction, NewRollout, Order, Verdict,
};
use super::event::{Event, Refusal};
use super::group::Ports;
use super::maintenance::WorkState;
use super::permit::{PermitKind, PermitPhase};
use super::policy::PolicyChange;
use super::rollout::RolloutPhase;
use super::signed_command::{Author, LogCommand, SignedCommand};
use super::{Applied, Fleet};
use crate::artifact::header::{ChunkRef, Header};
use crate::artifact::task::TaskTitle;
use crate::codec;
use crate::consensus::{CommittedEntry, VoterSet};
use crate::id::{
    ChunkHash, GroupName, Incarnation, KeyId, LogIndex, MeshId, NodeId, Nonce, PermitId, ReleaseId,
    RolloutId, Sequence, VoterId,
};
use crate::level::Level;
use crate::time::UnixTime;
use crate::trust;
use crate::trust::certificate::{Certificate, MemberRole, ServerRights};
use crate::trust::credential::{Rights, Scope, SignedCredential, Signer, test_signer};
use crate::trust::key::SecretKey;
use crate::trust::takeover::{SignedTakeover, Takeover};
use crate::trust::token::{Contacts, JoinToken, Terms};

/// Replicated state to which tests apply one command after the other.
pub(crate) struct Mesh {
    pub(crate) fleet: Fleet,
    pub(crate) group: GroupName,
    pub(crate) rollout: RolloutId,
    pub(crate) new: ReleaseId,
    /// Time of the leader's wall clock.
    pub(crate) now: UnixTime,
    /// Name and encoded form of every applied command.
    said: Vec<(String, Vec<u8>)>,
}

pub(crate) fn key(number: u8) -> SecretKey {
    SecretKey::from_seed([number; 32])
}

/// Returns an operator for all groups, who signs no releases.
fn operator(root: &SecretKey) -> Signer {
    let name = "bob".parse().unwrap();
    Signer::appoint(root, key(202), name, Rights::orders(Scope::All), None)
}

pub(crate) fn node(number: u8) -> NodeId {
    NodeId(key(number).public())
}

fn candidate(certificate: Certificate, number: u8) -> Candidate {
    Candidate {
        certificate,
        name: format!("n{number}").parse().unwrap(),
        zone: None,
        addresses: Vec::new(),
        incarnation: Incarnation(1),
    }
}

/// Returns a join token that expires at 100.
pub(crate) fn new_token(number: u8, uses: u32, rights: ServerRights) -> JoinToken {
    let (root, name) = (key(200), "test".parse().unwrap());
    let terms = Terms { expires: UnixTime(100), uses, role: MemberRole::Member, rights };
    JoinToken::issue(&root, name, [number; 32], terms, Contacts::default())
}

impl Mesh {
    /// Creates a mesh of `count` nodes, all in service on version 1, with a rollout of version 2 under way.
    pub(crate) fn new(count: u8, cap: &str) -> Self {
        let (root, publisher) = test_signer();
        let group: GroupName = "web".parse().unwrap();
        let mut mesh = Self {
            fleet: Fleet::default(),
            group: group.clone(),
            rollout: RolloutId::default(),
            new: ReleaseId([0; 32]),
            now: UnixTime(50),
            said: Vec::new(),
        };
        let founder = trust::founder(&root, [9; 32], node(1));
        let found = Command::Found {
            mesh: MeshId(root.public()),
            name: "test".parse().unwrap(),
            founder: candidate(founder, 1),
            level: Level::LOWEST,
        };
        mesh.ok(1, found);
        let voters = [(VoterId(1), node(1))].into();
        let voters = CommittedEntry::Voters(VoterSet { voters, ..VoterSet::default() });
        mesh.fleet.apply(mesh.fleet.applied().next(), &voters);
        (2..=count).for_each(|number| mesh.admit(number));
        let [old, new] = [1, 2].map(|sequence| mesh.register(&publisher, sequence));
        for number in 1..=count {
            mesh.ok(
                number,
                Command::JoinGroup {
                    group: group.clone(),
                    ports: Ports::default(),
                    incarnation: Incarnation(1),
                },
            );
            let (group, incarnation) = (group.clone(), Incarnation(1));
            mesh.ok(number, Command::Enroll { group, release: old, rollout: None, incarnation });
        }
        let max_unavailable = Some(cap.parse().unwrap());
        let change = PolicyChange { max_unavailable, ..PolicyChange::default() };
        let person = String::new();
        mesh.ok(1, Command::SetGroup { group: group.clone(), change, person });
        mesh.roll_out(old);
        let done = Decision { verdict: Some(Verdict::Done), ..mesh.decision() };
        mesh.ok(1, Command::Decide(done));
        mesh.roll_out(new);
        mesh.new = new;
        mesh
    }

    pub(crate) fn admit(&mut self, number: u8) {
        self.join(number, &new_token(8, 99, ServerRights::all())).unwrap();
    }

    /// Lets a node join with a token.
    pub(crate) fn join(&mut self, number: u8, token: &JoinToken) -> Result<(), Refusal> {
        let certificate = token.certify(node(number), MemberRole::Member).unwrap();
        self.say(1, Command::Admit(candidate(certificate, number))).outcome.map(drop)
    }

    fn register(&mut self, publisher: &Signer, sequence: u64) -> ReleaseId {
        self.register_with_tasks(publisher, sequence, Vec::new())
    }

    /// Registers a release that has tasks.
    pub(crate) fn register_with_tasks(
        &mut self,
        publisher: &Signer,
        sequence: u64,
        tasks: Vec<TaskTitle>,
    ) -> ReleaseId {
        self.register_as(publisher, sequence, |header| header.tasks = tasks)
    }

    /// Registers a release with these changes to the usual header.
    pub(crate) fn register_changed(
        &mut self,
        sequence: u64,
        change: impl FnOnce(&mut Header),
    ) -> ReleaseId {
        self.register_as(&test_signer().1, sequence, change)
    }

    pub(crate) fn raise_level(&mut self) {
        self.ok(1, Command::RaiseLevel(super::level::Rise { level: Level::FOURTH, person: None }));
    }

    fn register_as(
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
            manifest: vec![ChunkRef { hash: ChunkHash([7; 32]), len: 10 }],
            size_bytes: 0,
            files: 0,
            ready_path: None,
            is_grpc: false,
            jobs: Vec::new(),
            has_assets: false,
            tasks: Vec::new(),
            origin: None,
        };
        change(&mut header);
        let signed = publisher.sign(&header);
        let id = signed.id();
        self.ok(1, Command::Register { header: signed });
        id
    }

    pub(crate) fn roll_out(&mut self, release: ReleaseId) {
        let group = self.group.clone();
        let expected = self.fleet.groups()[&group].generation;
        let person = String::new();
        let new = NewRollout {
            group,
            release,
            expected,
            direction: Direction::Forward,
            person,
            skips_guard: false,
        };
        let applied = self.say(1, Command::CreateRollout(new));
        assert!(applied.outcome.is_ok(), "{applied:?}");
        self.rollout = RolloutId(applied.index);
    }

    /// Returns a person's request to go back to `release`.
    pub(crate) fn rollback(&self, release: ReleaseId) -> NewRollout {
        let (group, person) = (self.group.clone(), String::new());
        let expected = self.fleet.groups()[&group].generation;
        NewRollout {
            group,
            release,
            expected,
            direction: Direction::Back,
            person,
            skips_guard: false,
        }
    }

    pub(crate) fn say(&mut self, number: u8, command: Command) -> Applied {
        self.ask(number, 0, command)
    }

    /// Applies the command of a node's numbered request.
    pub(crate) fn ask(&mut self, number: u8, request: u64, command: Command) -> Applied {
        let words = format!("{command:?}");
        let name = words.split(|it: char| !it.is_alphanumeric()).next().unwrap_or_default();
        self.said.push((name.to_owned(), codec::encode(&command)));
        let (root, _) = test_signer();
        let (mesh, key, operator) = (MeshId(root.public()), key(number), operator(&root));
        let author = Author { mesh, key: &key, operator: Some(&operator) };
        self.put(SignedCommand::sign(author, request, self.fleet.applied(), command))
    }

    /// Applies a command that somebody has signed.
    pub(crate) fn put(&mut self, signed: SignedCommand) -> Applied {
        let command = LogCommand { signed, at: self.now, refusal: None };
        let entry = CommittedEntry::Command(codec::encode(&command));
        self.fleet.apply(self.fleet.applied().next(), &entry)
    }

    pub(crate) fn ok(&mut self, number: u8, command: Command) -> Vec<Event> {
        let applied = self.say(number, command);
        applied.outcome.unwrap_or_else(|refusal| panic!("{refusal}"))
    }

    /// Reports that node `number` runs the new release. Others may follow now, as many as the cap allows.
    fn prove_release(&mut self, number: u8) {
        let found_on_target = [node(number)].into();
        self.ok(1, Command::Decide(Decision { found_on_target, ..self.decision() }));
    }

    pub(crate) fn decision(&self) -> Decision {
        Decision {
            rollout: self.rollout,
            expected: self.fleet.groups()[&self.group].generation,
            verdict: None,
            judged_at: self.fleet.applied(),
            unavailable: BTreeMap::new(),
            found_on_target: BTreeSet::new(),
            grants: BTreeMap::new(),
            task: None,
            findings: Default::default(),
        }
    }

    /// Reports every member on the new release, and completes the rollout.
    pub(crate) fn complete(&mut self) {
        let found_on_target = self.fleet.groups()[&self.group].counted().collect();
        let verdict = Some(Verdict::Done);
        self.ok(1, Command::Decide(Decision { verdict, found_on_target, ..self.decision() }));
    }

    /// Grants permits to the nodes `to`, while the nodes `out` are reported as unavailable.
    pub(crate) fn grant(&mut self, to: &[u8], kind: PermitKind, out: &[u8]) -> Result<(), Refusal> {
        let grants = to.iter().map(|number| (node(*number), kind)).collect();
        let out = out.iter().map(|number| node(*number)).collect();
        let unavailable = [(self.group.clone(), out)].into();
        let decision = Decision { grants, unavailable, ..self.decision() };
        self.say(1, Command::Decide(decision)).outcome.map(drop)
    }

    pub(crate) fn permit(&self, number: u8) -> PermitId {
        self.fleet.permit_in(&self.group, node(number)).unwrap().id
    }

    pub(crate) fn begin(&mut self, number: u8) -> Result<Vec<Event>, Refusal> {
        let (permit, incarnation) = (self.permit(number), Incarnation(1));
        self.say(number, Command::Begin { permit, incarnation, nonce: Nonce(5) }).outcome
    }

    pub(crate) fn steer(&mut self, order: Order) -> Result<Vec<Event>, Refusal> {
        let (group, person) = (self.group.clone(), String::new());
        let (rollout, stage) = (self.rollout, 0);
        self.say(1, Command::Steer { group, rollout, stage, order, person }).outcome
    }

    pub(crate) fn close(
        &mut self,
        number: u8,
        by: u8,
        proof: CloseProof,
    ) -> Result<Vec<Event>, Refusal> {
        let (permit, incarnation) = (self.permit(number), Incarnation(1));
        self.say(by, Command::Close { permit, incarnation, proof }).outcome
    }
}

#[test]
fn a_permit_over_the_cap_is_refused_and_changes_nothing() {
    let mut mesh = Mesh::new(8, "2");
    mesh.prove_release(6);
    mesh.grant(&[1, 2], PermitKind::Restart, &[]).unwrap();
    let before = mesh.fleet.permits().clone();
    let refused = mesh.grant(&[3], PermitKind::Restart, &[]).unwrap_err();
    assert_eq!(refused, Refusal::CapUsedUp { group: mesh.group.clone(), limit: 2 });
    assert_eq!(*mesh.fleet.permits(), before);
}

#[test]
fn a_second_rollback_does_not_bring_the_bad_release_back() {
    let mut mesh = Mesh::new(3, "1");
    let target = |mesh: &Mesh| mesh.fleet.groups()[&mesh.group].rollback_target();
    let good = mesh.fleet.groups()[&mesh.group].stable.unwrap();
    mesh.complete();
    assert_eq!(target(&mesh), Some(good));
    let applied = mesh.say(1, Command::CreateRollout(mesh.rollback(good)));
    mesh.rollout = RolloutId(applied.index);
    mesh.complete();
    assert_eq!(target(&mesh), None);
}

#[test]
fn a_rollback_after_a_restart_undoes_the_last_deployment() {
    let mut mesh = Mesh::new(3, "1");
    let good = mesh.fleet.groups()[&mesh.group].stable;
    mesh.complete();
    let (group, person) = (mesh.group.clone(), String::new());
    let expected = mesh.fleet.groups()[&group].generation;
    let applied = mesh.say(1, Command::Restart { group, expected, person, only: None });
    mesh.rollout = RolloutId(applied.index);
    let release = mesh.fleet.groups()[&mesh.group].stable.unwrap();
    for number in 1..=3 {
        mesh.grant(&[number], PermitKind::Restart, &[]).unwrap();
        mesh.begin(number).unwrap();
        mesh.close(
            number,
            number,
            CloseProof::Ready { release, rollout: mesh.rollout, settings: Default::default() },
        )
        .unwrap();
    }
    mesh.complete();
    assert_eq!(mesh.fleet.groups()[&mesh.group].rollback_target(), good);
}

#[test]
fn a_decision_is_taken_as_a_whole_or_not_at_all() {
    let mut mesh = Mesh::new(8, "2");
    mesh.prove_release(6);
    assert!(mesh.grant(&[1, 2, 3], PermitKind::Restart, &[]).is_err());
    assert!(mesh.fleet.permits().is_empty());
}

#[test]
fn what_is_down_already_counts_and_mending_it_does_not() {
    let mut mesh = Mesh::new(8, "2");
    mesh.prove_release(6);
    mesh.grant(&[1], PermitKind::Restart, &[7]).unwrap();
    assert!(mesh.grant(&[2], PermitKind::Restart, &[7]).is_err());
    mesh.grant(&[7], PermitKind::Repair, &[7]).unwrap();
    assert!(mesh.grant(&[8], PermitKind::Repair, &[7, 8]).is_err(), "D alone is at the cap");
}

#[test]
fn the_first_server_of_a_rollout_goes_alone() {
    let mut mesh = Mesh::new(20, "10%");
    let alone = Refusal::FirstGoesAlone(mesh.group.clone());
    assert_eq!(mesh.grant(&[1, 2], PermitKind::Restart, &[]), Err(alone.clone()));
    mesh.grant(&[1], PermitKind::Restart, &[]).unwrap();
    assert_eq!(mesh.grant(&[2], PermitKind::Repair, &[]), Err(alone));
    mesh.begin(1).unwrap();
    mesh.close(
        1,
        1,
        CloseProof::Ready {
            release: mesh.new,
            rollout: mesh.rollout,
            settings: Default::default(),
        },
    )
    .unwrap();
    mesh.grant(&[2, 3], PermitKind::Restart, &[]).unwrap();
}

#[test]
fn a_restart_is_a_rollout_of_the_release_that_runs_which_each_server_proves_anew() {
    let mut mesh = Mesh::new(20, "2");
    let group = mesh.group.clone();
    let restart = |mesh: &mut Mesh| {
        let (group, person) = (mesh.group.clone(), String::new());
        let expected = mesh.fleet.groups()[&group].generation;
        let applied = mesh.say(2, Command::Restart { group, expected, person, only: None });
        mesh.rollout = RolloutId(applied.index);
        applied.outcome
    };
    assert!(matches!(restart(&mut mesh), Err(Refusal::Conflict { .. })), "a rollout is under way");
    mesh.rollout = mesh.fleet.groups()[&group].last_rollout().unwrap();
    mesh.steer(Order::Abort).unwrap();
    restart(&mut mesh).unwrap();
    let behind = |mesh: &Mesh| {
        let group = &mesh.fleet.groups()[&mesh.group];
        mesh.fleet.behind(group, group.stable.unwrap()).count()
    };
    mesh.prove_release(6);
    assert_eq!(behind(&mesh), 20, "that it runs the release says nothing");
    assert!(mesh.grant(&[1, 2], PermitKind::Restart, &[]).is_err(), "the first one goes alone");
    mesh.grant(&[1], PermitKind::Restart, &[]).unwrap();
    mesh.begin(1).unwrap();
    let release = mesh.fleet.groups()[&group].stable.unwrap();
    mesh.close(
        1,
        1,
        CloseProof::Ready { release, rollout: mesh.rollout, settings: Default::default() },
    )
    .unwrap();
    assert_eq!(behind(&mesh), 19);
    mesh.grant(&[2, 3], PermitKind::Restart, &[]).unwrap();
}

#[test]
fn one_server_is_restarted_alone_and_leaves_once_its_permit_is_closed() {
    let mut mesh = Mesh::new(4, "1");
    mesh.steer(Order::Abort).unwrap();
    let (group, person) = (mesh.group.clone(), String::new());
    let expected = mesh.fleet.groups()[&group].generation;
    let restart = Command::Restart { group: group.clone(), expected, person, only: Some(node(3)) };
    let applied = mesh.say(1, restart);
    applied.outcome.unwrap();
    mesh.rollout = RolloutId(applied.index);
    let release = mesh.fleet.groups()[&group].stable.unwrap();
    let behind: Vec<_> = mesh.fleet.behind(&mesh.fleet.groups()[&group], release).collect();
    assert_eq!(behind, [node(3)]);
    mesh.grant(&[3], PermitKind::Restart, &[]).unwrap();
    let (incarnation, person) = (Incarnation(1), String::new());
    let leave =
        || Command::LeaveGroup { group: group.clone(), incarnation, person: person.clone() };
    assert!(matches!(mesh.say(3, leave()).outcome, Err(Refusal::Order(_))));
    mesh.begin(3).unwrap();
    mesh.close(
        3,
        3,
        CloseProof::Ready { release, rollout: mesh.rollout, settings: Default::default() },
    )
    .unwrap();
    mesh.ok(3, leave());
    assert_eq!(mesh.fleet.groups()[&group].counted().count(), 3);
}

#[test]
fn a_group_on_two_releases_is_not_restarted() {
    let mut mesh = Mesh::new(4, "1");
    mesh.prove_release(2);
    mesh.steer(Order::Abort).unwrap();
    let (group, person) = (mesh.group.clone(), String::new());
    let expected = mesh.fleet.groups()[&group].generation;
    let refused =
        mesh.say(1, Command::Restart { group, expected, person, only: None }).outcome.unwrap_err();
    assert!(refused.to_string().contains("more than one release"), "{refused}");
}

/// The judgment does not name the holder of the closed permit, which may be unhealthy.
#[test]
fn grants_that_were_judged_before_a_permit_closed_without_a_proof_are_refused() {
    let mut mesh = Mesh::new(8, "1");
    mesh.grant(&[1], PermitKind::Restart, &[]).unwrap();
    let judged = mesh.decision();
    mesh.close(1, 1, CloseProof::NeverBegan).unwrap();
    let nobody = [(mesh.group.clone(), BTreeSet::new())].into();
    let grants = [(node(2), PermitKind::Restart)].into();
    let decision = Decision { grants, unavailable: nobody, ..judged };
    let outcome = mesh.say(1, Command::Decide(decision.clone())).outcome;
    assert!(matches!(outcome, Err(Refusal::JudgedTooEarly(_))), "{outcome:?}");
    assert!(mesh.fleet.permits().is_empty());
    mesh.ok(1, Command::Decide(Decision { judged_at: mesh.fleet.applied(), ..decision }));
}

#[test]
fn a_permit_closes_by_its_holder_s_proof_in_the_incarnation_that_began_it_and_not_otherwise() {
    let mut mesh = Mesh::new(4, "1");
    mesh.grant(&[2], PermitKind::Restart, &[]).unwrap();
    let ready = CloseProof::Ready {
        release: mesh.new,
        rollout: mesh.rollout,
        settings: Default::default(),
    };
    assert!(mesh.close(2, 2, ready.clone()).is_err(), "it has not begun");
    mesh.begin(2).unwrap();
    assert!(mesh.close(2, 3, ready.clone()).is_err(), "another node's");
    assert!(
        mesh.close(
            2,
            2,
            CloseProof::Ready {
                release: ReleaseId([4; 32]),
                rollout: mesh.rollout,
                settings: Default::default()
            }
        )
        .is_err()
    );
    mesh.ok(2, Command::Live { incarnation: Incarnation(2) });
    assert!(mesh.close(2, 2, ready.clone()).is_err(), "an old incarnation's");
    let (permit, incarnation) = (mesh.permit(2), Incarnation(2));
    mesh.ok(2, Command::Begin { permit, incarnation, nonce: Nonce(6) });
    mesh.ok(2, Command::Close { permit, incarnation, proof: ready });
    assert!(mesh.fleet.permits().is_empty());
    assert_eq!(mesh.fleet.groups()[&mesh.group].members[&node(2)].running, Some(mesh.new));
}

/// A proof for one rollout is void once another release was wanted, because the holder may be installing that one.
#[test]
fn a_proof_for_one_rollout_closes_nothing_in_a_later_one_of_the_same_release() {
    let mut mesh = Mesh::new(4, "1");
    let (first, release) = (mesh.rollout, mesh.new);
    mesh.grant(&[2], PermitKind::Restart, &[]).unwrap();
    mesh.begin(2).unwrap();
    let another = mesh.register(&test_signer().1, 3);
    for wanted in [another, release] {
        mesh.steer(Order::Abort).unwrap();
        mesh.roll_out(wanted);
    }
    let rollout = mesh.rollout;
    assert!(
        mesh.close(
            2,
            2,
            CloseProof::Ready { release, rollout: first, settings: Default::default() }
        )
        .is_err()
    );
    mesh.close(2, 2, CloseProof::Ready { release, rollout, settings: Default::default() }).unwrap();
}

#[test]
fn who_serves_in_a_later_incarnation_gives_back_what_it_has_not_begun_anew() {
    let mut mesh = Mesh::new(4, "1");
    let old = mesh.fleet.groups()[&mesh.group].stable.unwrap();
    let serves = |begun| CloseProof::Serves { release: old, begun: Nonce(begun) };
    mesh.grant(&[2], PermitKind::Restart, &[]).unwrap();
    assert!(mesh.close(2, 2, serves(0)).is_err(), "it has not begun");
    mesh.begin(2).unwrap();
    let PermitPhase::Begun { nonce: first, .. } = mesh.fleet.permit_of(node(2)).unwrap().phase
    else {
        panic!("it has begun")
    };
    mesh.ok(2, Command::Live { incarnation: Incarnation(2) });
    let (permit, incarnation) = (mesh.permit(2), Incarnation(2));
    let nonce = Nonce(first.0 + 1);
    mesh.ok(2, Command::Begin { permit, incarnation, nonce });
    let close = |begun| Command::Close { permit, incarnation, proof: serves(begun) };
    assert!(mesh.say(2, close(first.0)).outcome.is_err(), "said before it began anew");
    let again = Command::Begin { permit, incarnation, nonce: first };
    assert!(mesh.say(2, again).outcome.is_err(), "it would be given back by a proof of that time");
    mesh.ok(2, Command::Begin { permit, incarnation, nonce });
    mesh.ok(2, close(nonce.0));
    assert!(mesh.fleet.permits().is_empty());
    assert_eq!(mesh.fleet.groups()[&mesh.group].members[&node(2)].running, Some(old));
}

#[test]
fn a_permit_that_has_begun_is_overridden_only_with_the_word_that_its_node_is_fenced() {
    let mut mesh = Mesh::new(4, "1");
    mesh.grant(&[2], PermitKind::Restart, &[]).unwrap();
    mesh.begin(2).unwrap();
    let permit = mesh.permit(2);
    let over = |phase, fenced| Command::Override {
        permit,
        phase,
        fenced,
        reason: "x".into(),
        person: "y".into(),
    };
    let phase = mesh.fleet.permits()[&permit].phase;
    let granted = mesh.say(1, over(PermitPhase::Granted, true)).outcome;
    assert_eq!(granted, Err(Refusal::MovedOn(permit)), "that was said before it had begun");
    assert_eq!(mesh.say(1, over(phase, false)).outcome, Err(Refusal::NotFenced(permit)));
    mesh.ok(1, over(phase, true));
    assert!(mesh.fleet.permits().is_empty());
    let member = &mesh.fleet.groups()[&mesh.group].members[&node(2)];
    assert_eq!(member.running, None, "it may come back with either release");
}

/// A new member that is ready on an old release may be replacing it already, with its service down and no permit.
#[test]
fn a_new_member_counts_only_on_what_is_to_be_installed_now() {
    let mut mesh = Mesh::new(4, "1");
    let (group, incarnation) = (mesh.group.clone(), Incarnation(1));
    let [old, new] = [mesh.fleet.groups()[&group].stable.unwrap(), mesh.new];
    mesh.admit(5);
    mesh.ok(
        5,
        Command::JoinGroup {
            group: group.clone(),
            ports: Ports::default(),
            incarnation: Incarnation(1),
        },
    );
    assert!(!mesh.fleet.groups()[&group].counts(node(5)));
    let enroll = |release, rollout| {
        let (group, rollout) = (group.clone(), Some(rollout));
        Command::Enroll { group, release, rollout, incarnation }
    };
    let earlier = mesh.rollout;
    assert!(mesh.say(5, enroll(new, earlier)).outcome.is_err());
    mesh.steer(Order::Abort).unwrap();
    mesh.roll_out(new);
    let late = mesh.say(5, enroll(old, earlier)).outcome;
    assert!(late.is_err(), "it may have been told to install something else since");
    assert!(!mesh.fleet.groups()[&group].counts(node(5)));
    mesh.ok(5, enroll(old, mesh.rollout));
    assert!(mesh.fleet.groups()[&group].counts(node(5)));
}

#[test]
fn a_removed_holder_still_counts() {
    let mut mesh = Mesh::new(9, "1");
    mesh.grant(&[2], PermitKind::Restart, &[]).unwrap();
    mesh.begin(2).unwrap();
    mesh.ok(1, Command::Remove { node: node(2), person: String::new() });
    assert!(mesh.grant(&[3], PermitKind::Restart, &[]).is_err());
}

#[test]
fn a_cap_that_falls_revokes_nothing_and_grants_nothing() {
    let mut mesh = Mesh::new(8, "2");
    mesh.prove_release(6);
    mesh.grant(&[1, 2], PermitKind::Restart, &[]).unwrap();
    let max_unavailable = Some("1".parse().unwrap());
    let change = PolicyChange { max_unavailable, ..PolicyChange::default() };
    let group = mesh.group.clone();
    mesh.ok(1, Command::SetGroup { group, change, person: String::new() });
    assert_eq!(mesh.fleet.permits().len(), 2);
    mesh.begin(1).unwrap();
    mesh.close(
        1,
        1,
        CloseProof::Ready {
            release: mesh.new,
            rollout: mesh.rollout,
            settings: Default::default(),
        },
    )
    .unwrap();
    assert!(mesh.grant(&[3], PermitKind::Restart, &[]).is_err());
}

#[test]
fn no_time_of_proof_must_be_allowed_in_so_many_words() {
    let mut mesh = Mesh::new(8, "2");
    let mut set = |min_healthy, allow_unproven| {
        let min_healthy = Some(Duration::from_secs(min_healthy));
        let change = PolicyChange { min_healthy, allow_unproven, ..PolicyChange::default() };
        let (group, person) = (mesh.group.clone(), String::new());
        mesh.say(1, Command::SetGroup { group, change, person }).outcome
    };
    let refused = set(0, None).unwrap_err().to_string();
    assert!(refused.contains("--allow-unproven"), "{refused}");
    assert!(set(1, None).is_ok());
    assert!(set(0, Some(true)).is_ok());
    assert!(set(0, None).is_ok(), "what is allowed stays allowed");
    assert!(set(0, Some(false)).is_err());
}

#[test]
fn turning_back_retargets_the_permits_that_are_out() {
    let mut mesh = Mesh::new(8, "2");
    mesh.prove_release(6);
    mesh.grant(&[1, 2], PermitKind::Restart, &[]).unwrap();
    mesh.begin(1).unwrap();
    let (permit, incarnation) = (mesh.permit(1), Incarnation(1));
    let release = mesh.new;
    mesh.ok(
        1,
        Command::Fail {
            permit,
            incarnation,
            release,
            reason: "no".into(),
            settings: Default::default(),
        },
    );
    let back = Verdict::Rollback { reason: "no".into() };
    let decision = Decision { verdict: Some(back), ..mesh.decision() };
    mesh.ok(1, Command::Decide(decision));
    let targets: BTreeSet<_> =
        mesh.fleet.permits().values().map(|it| it.step().unwrap().release).collect();
    assert_eq!(targets.len(), 1);
    assert!(!targets.contains(&mesh.new));
}

#[test]
fn who_resumes_lets_those_that_failed_try_again() {
    let mut mesh = Mesh::new(4, "1");
    mesh.grant(&[1], PermitKind::Restart, &[]).unwrap();
    mesh.begin(1).unwrap();
    let (permit, incarnation) = (mesh.permit(1), Incarnation(1));
    let release = mesh.new;
    mesh.ok(
        1,
        Command::Fail {
            permit,
            incarnation,
            release,
            reason: "no".into(),
            settings: Default::default(),
        },
    );
    mesh.steer(Order::Pause).unwrap();
    assert!(mesh.fleet.permits()[&permit].failure().is_some(), "a pause forgets nothing");
    let events = mesh.steer(Order::Resume).unwrap();
    assert!(mesh.fleet.permits()[&permit].failure().is_none());
    assert!(events.contains(&Event::PermitChanged(permit, node(1))), "its holder is told");
}

/// The first failure has turned the rollout back. The second report is about the release that failed.
#[test]
fn a_failure_on_what_a_permit_is_no_longer_for_is_old_news() {
    let mut mesh = Mesh::new(8, "2");
    mesh.prove_release(6);
    mesh.grant(&[1, 2], PermitKind::Restart, &[]).unwrap();
    mesh.begin(2).unwrap();
    let (permit, incarnation, release) = (mesh.permit(2), Incarnation(1), mesh.new);
    let back = Verdict::Rollback { reason: "no".into() };
    let decision = Decision { verdict: Some(back), ..mesh.decision() };
    mesh.ok(1, Command::Decide(decision));
    let late = Command::Fail {
        permit,
        incarnation,
        release,
        reason: "no".into(),
        settings: Default::default(),
    };
    assert!(mesh.say(2, late).outcome.is_err());
    assert_eq!(mesh.fleet.permits()[&permit].failure(), None);
}

#[test]
fn what_an_aborted_rollout_left_under_way_ends_in_the_next_one() {
    let mut mesh = Mesh::new(8, "1");
    mesh.grant(&[1], PermitKind::Restart, &[]).unwrap();
    mesh.begin(1).unwrap();
    let (permit, incarnation, release) = (mesh.permit(1), Incarnation(1), mesh.new);
    mesh.ok(
        1,
        Command::Fail {
            permit,
            incarnation,
            release,
            reason: "no".into(),
            settings: Default::default(),
        },
    );
    mesh.steer(Order::Abort).unwrap();
    let next = mesh.register(&test_signer().1, 3);
    mesh.roll_out(next);
    let left = &mesh.fleet.permits()[&permit];
    let step = left.step().unwrap();
    assert_eq!((step.rollout, step.release, &step.failure), (mesh.rollout, next, &None));
    assert!(left.has_begun(), "its holder goes on from where it is");
}

#[test]
fn an_order_said_twice_steers_no_other_rollout_and_promotes_no_other_stage() {
    let mut mesh = Mesh::new(4, "1");
    let old = mesh.rollout;
    mesh.steer(Order::Abort).unwrap();
    mesh.roll_out(mesh.new);
    let late = |order| Command::Steer {
        group: "web".parse().unwrap(),
        rollout: old,
        stage: 0,
        order,
        person: String::new(),
    };
    let refused = mesh.say(1, late(Order::Abort)).outcome.unwrap_err();
    assert!(
        matches!(refused, Refusal::Conflict { rollout, .. } if rollout == mesh.rollout),
        "{refused}"
    );
    let stages = Some(vec![25, 50, 100]);
    let change = PolicyChange { stages, ..PolicyChange::default() };
    let group = mesh.group.clone();
    mesh.ok(1, Command::SetGroup { group, change, person: String::new() });
    let advance = Decision { verdict: Some(Verdict::Advance), ..mesh.decision() };
    mesh.ok(1, Command::Decide(advance));
    mesh.steer(Order::Promote).unwrap();
    let promoted = |mesh: &Mesh| mesh.fleet.groups()[&mesh.group].active().unwrap().promoted;
    assert!(!promoted(&mesh), "that was for the stage before");
}

/// A node in two groups has one permit for both. It cannot join the count of the second while it holds a permit.
#[test]
fn a_holder_comes_to_count_in_no_other_group() {
    let mut mesh = Mesh::new(4, "1");
    let db: GroupName = "db".parse().unwrap();
    let incarnation = Incarnation(1);
    let old = mesh.fleet.groups()[&mesh.group].stable.unwrap();
    let enroll = Command::Enroll { group: db.clone(), release: old, rollout: None, incarnation };
    mesh.ok(
        1,
        Command::JoinGroup {
            group: db.clone(),
            ports: Ports::default(),
            incarnation: Incarnation(1),
        },
    );
    mesh.grant(&[1], PermitKind::Restart, &[]).unwrap();
    assert!(mesh.say(1, enroll.clone()).outcome.is_err());
    mesh.begin(1).unwrap();
    mesh.close(
        1,
        1,
        CloseProof::Ready {
            release: mesh.new,
            rollout: mesh.rollout,
            settings: Default::default(),
        },
    )
    .unwrap();
    mesh.ok(1, enroll);
}

#[test]
fn a_removed_holder_counts_in_every_group_that_it_was_in() {
    let mut mesh = Mesh::new(4, "1");
    let db: GroupName = "db".parse().unwrap();
    let old = mesh.fleet.groups()[&mesh.group].stable.unwrap();
    for number in [1, 2, 3] {
        let (group, incarnation) = (db.clone(), Incarnation(1));
        mesh.ok(
            number,
            Command::JoinGroup {
                group: db.clone(),
                ports: Ports::default(),
                incarnation: Incarnation(1),
            },
        );
        mesh.ok(number, Command::Enroll { group, release: old, rollout: None, incarnation });
    }
    mesh.grant(&[2], PermitKind::Restart, &[]).unwrap_err(); // no evidence about db
    let nobody = [(mesh.group.clone(), BTreeSet::new()), (db.clone(), BTreeSet::new())].into();
    let grants = [(node(2), PermitKind::Restart)].into();
    let decision = Decision { grants, unavailable: nobody, ..mesh.decision() };
    mesh.ok(1, Command::Decide(decision));
    mesh.ok(1, Command::Remove { node: node(2), person: String::new() });
    assert_eq!(mesh.fleet.disrupted(&db, &mesh.fleet.groups()[&db]), [node(2)].into());
}

#[test]
fn a_text_without_end_is_refused() {
    let mut mesh = Mesh::new(4, "1");
    let (group, person) = (mesh.group.clone(), "x".repeat(100_000));
    let change = PolicyChange::default();
    let said = mesh.say(1, Command::SetGroup { group, change, person });
    assert!(matches!(said.outcome, Err(Refusal::Limit(_))), "{said:?}");
}

#[test]
fn a_second_rollout_and_one_on_a_stale_look_are_refused() {
    let mut mesh = Mesh::new(4, "1");
    let group = mesh.group.clone();
    let expected = mesh.fleet.groups()[&group].generation;
    let release = mesh.new;
    let new = NewRollout {
        group,
        release,
        expected,
        direction: Direction::Forward,
        person: String::new(),
        skips_guard: false,
    };
    let refused = mesh.say(2, Command::CreateRollout(new)).outcome.unwrap_err();
    assert!(
        matches!(refused, Refusal::Conflict { rollout, .. } if rollout == mesh.rollout),
        "{refused}"
    );
}

#[test]
fn two_that_take_the_same_log_are_the_same() {
    let (one, two) = (Mesh::new(5, "1"), Mesh::new(5, "1"));
    assert_eq!(codec::encode(&one.fleet), codec::encode(&two.fleet));
}

#[test]
fn who_reads_a_balancer_is_known_until_it_stops_or_is_removed() {
    let mut mesh = Mesh::new(3, "1");
    let incarnation = Incarnation(1);
    let watch =
        |group: &str, on| Command::WatchBalancer { group: group.parse().unwrap(), on, incarnation };
    let watchers = |mesh: &Mesh| mesh.fleet.groups()[&mesh.group].watchers.clone();
    let stale = mesh.decision();
    mesh.ok(2, watch("web", true));
    mesh.ok(3, watch("web", true));
    assert_eq!(watchers(&mesh), [node(2), node(3)].into());
    let outcome = mesh.say(1, Command::Decide(stale)).outcome;
    assert!(matches!(outcome, Err(Refusal::Stale(_))), "judged without a watcher: {outcome:?}");
    assert!(matches!(mesh.say(2, watch("typo", true)).outcome, Err(Refusal::Unknown(_))));
    mesh.ok(2, Command::Live { incarnation: Incarnation(2) });
    let late = mesh.say(2, watch("web", false)).outcome;
    assert_eq!(late, Err(Refusal::Incarnation), "an earlier incarnation's");
    let (group, incarnation) = (mesh.group.clone(), Incarnation(2));
    mesh.ok(2, Command::WatchBalancer { group, on: false, incarnation });
    mesh.ok(1, Command::Remove { node: node(3), person: String::new() });
    assert_eq!(watchers(&mesh), BTreeSet::new());
}

#[test]
fn a_member_that_joins_again_only_says_where_it_is_reached() {
    let mut mesh = Mesh::new(2, "1");
    let before = mesh.fleet.groups()[&mesh.group].clone();
    let ports = Ports { service: Some(80), agent_check: Some(7401), side_by_side: None };
    mesh.ok(
        2,
        Command::JoinGroup { group: mesh.group.clone(), ports, incarnation: Incarnation(1) },
    );
    let after = &mesh.fleet.groups()[&mesh.group];
    assert_eq!(after.members[&node(2)].ports, ports);
    assert_eq!((after.generation, after.counts(node(2))), (before.generation, true));
}

/// A running release must be able to restart, whatever happened to the key that signed it.
#[test]
fn a_revoked_key_releases_nothing_more_and_takes_nothing_down() {
    let mut mesh = Mesh::new(3, "1");
    let (root, signer) = test_signer();
    let (group, person) = (mesh.group.clone(), String::new());
    let stable = mesh.fleet.groups()[&group].stable.unwrap();
    let credential = SignedCredential::issue(&root, &signer.credential().revocation());
    mesh.ok(1, Command::SetCredential { credential, person: person.clone() });
    let older = signer.signed_credential().clone();
    let replayed = Command::SetCredential { credential: older, person: person.clone() };
    assert_eq!(mesh.say(1, replayed).outcome, Err(Refusal::Credential));

    let phase = &mesh.fleet.groups()[&group].active().unwrap().phase;
    assert!(matches!(phase, RolloutPhase::Paused { .. }), "{phase:?}");
    assert!(matches!(mesh.steer(Order::Resume), Err(Refusal::Untrusted(_))));
    mesh.steer(Order::Abort).unwrap();
    let release = mesh.new;
    let mut roll_out = |release, direction| {
        let expected = mesh.fleet.groups()[&group].generation;
        let (group, person) = (group.clone(), person.clone());
        mesh.say(
            1,
            Command::CreateRollout(NewRollout {
                group,
                release,
                expected,
                direction,
                person,
                skips_guard: false,
            }),
        )
        .outcome
    };
    assert!(matches!(roll_out(release, Direction::Forward), Err(Refusal::Untrusted(_))));
    assert!(matches!(roll_out(release, Direction::Back), Err(Refusal::Untrusted(_))));
    assert!(roll_out(stable, Direction::Back).is_ok());
}

/// Returns the commands about crashes, errors and the way back.
fn forms_of_health_and_rollbacks() -> Vec<(&'static str, Vec<u8>)> {
    use crate::agent::report::CrashReport;
    use crate::agent::requests::RequestCount;
    use crate::fleet::findings::{ErrorRecord, Findings, GuardResult};
    use crate::fleet::health::{AlarmKind, HealthRecord};
    use crate::fleet::way_back::{LimitsOrder, RollbackLimits};

    let mut mesh = Mesh::new(3, "1");
    mesh.raise_level();
    let rise = Command::RaiseLevel(super::level::Rise { level: Level::FOURTH, person: None });
    let state = codec::encode(&mesh.fleet);
    assert_eq!(Level::of_frame(&state), Level::FOURTH, "an older daemon must not open this state");
    let (group, rollout) = (mesh.group.clone(), mesh.rollout);
    let crash = CrashReport { count: 3, release: mesh.new, reason: "no".into() };
    let health = HealthRecord {
        group: group.clone(),
        alarms: [(AlarmKind::CrashLoop, "no".to_owned())].into(),
        crashes: [(node(2), (Incarnation(1), crash))].into(),
    };
    let count = RequestCount { served: 9, failed: 1, refused: 2 };
    let errors =
        ErrorRecord { before: count, previous: count, release: count, result: GuardResult::Failed };
    let findings = Findings {
        errors: Some(errors),
        has_failed: true,
        left_behind: [node(3)].into(),
        switches_files: true,
    };
    let decision = Decision { verdict: Some(Verdict::Retry(())), findings, ..mesh.decision() };
    let limits = RollbackLimits { max_unavailable: Some(2), allow_downtime: true };
    let limits = LimitsOrder { group: group.clone(), rollout, limits, person: "ann".into() };
    let (expected, servers) = (crate::id::Generation(7), [node(3)].into());
    let stale = super::convergence::CatchUp { group: group.clone(), expected, servers };
    let presence = super::absence::Presence { group, node: node(3), is_absent: true };
    let dismissal = super::departure::Departure::Dismiss { node: node(3), person: "ann".into() };
    vec![
        ("RaiseLevel, level 4", codec::encode(&rise)),
        ("state, level 4", state),
        ("RecordHealth", codec::encode(&Command::RecordHealth(health))),
        ("Decide, level 4", codec::encode(&Command::Decide(decision))),
        ("LimitRollback", codec::encode(&Command::LimitRollback(limits))),
        ("CatchUp", codec::encode(&Command::CatchUp(stale))),
        ("SetPresence", codec::encode(&Command::SetPresence(presence))),
        ("Depart", codec::encode(&Command::Depart(dismissal))),
    ]
}

/// Covers every command and the resulting state, as they are stored in logs, snapshots and on disks.
#[test]
fn commands_and_the_state_keep_their_form() {
    let mut mesh = Mesh::new(5, "1");
    let (group, person) = (mesh.group.clone(), "ann".to_owned());
    let addresses = vec!["n1.example:7400".parse().unwrap()];
    mesh.ok(1, Command::Describe { addresses, incarnation: Incarnation(1) });
    mesh.ok(1, Command::AllotVoter { node: node(2) });
    mesh.ok(5, Command::Live { incarnation: Incarnation(2) });
    let incarnation = Incarnation(2);
    mesh.ok(5, Command::WatchBalancer { group: group.clone(), on: true, incarnation });
    let incarnation = Incarnation(1);
    mesh.grant(&[2], PermitKind::Restart, &[]).unwrap();
    mesh.begin(2).unwrap();
    let (permit, release) = (mesh.permit(2), mesh.new);
    mesh.ok(
        2,
        Command::Fail {
            permit,
            incarnation,
            release,
            reason: "no".into(),
            settings: Default::default(),
        },
    );
    assert!(mesh.steer(Order::Promote).is_err(), "no server has the release");
    for order in [Order::Pause, Order::Resume, Order::Rollback] {
        mesh.steer(order).unwrap();
    }
    mesh.begin(2).unwrap();
    let (release, rollout) = (mesh.fleet.permits()[&permit].step().unwrap().release, mesh.rollout);
    mesh.ok(
        2,
        Command::Close {
            permit,
            incarnation,
            proof: CloseProof::Ready { release, rollout, settings: Default::default() },
        },
    );
    mesh.steer(Order::Abort).unwrap();
    mesh.roll_out(mesh.new);
    mesh.grant(&[3], PermitKind::Repair, &[]).unwrap();
    let permit = mesh.permit(3);
    mesh.ok(3, Command::Close { permit, incarnation, proof: CloseProof::NeverBegan });
    mesh.grant(&[3], PermitKind::Restart, &[]).unwrap();
    mesh.begin(3).unwrap();
    let permit = mesh.permit(3);
    let PermitPhase::Begun { nonce: begun, .. } = mesh.fleet.permits()[&permit].phase else {
        panic!("it has begun")
    };
    mesh.ok(
        3,
        Command::Close { permit, incarnation, proof: CloseProof::Serves { release, begun } },
    );
    mesh.grant(&[3], PermitKind::Restart, &[]).unwrap();
    let permit = mesh.permit(3);
    let (fenced, reason) = (true, "gone".to_owned());
    let phase = mesh.fleet.permits()[&permit].phase;
    mesh.ok(1, Command::Override { permit, phase, fenced, reason, person: person.clone() });
    let (node, on) = (node(4), true);
    mesh.ok(1, Command::Quarantine { group: group.clone(), node, on, person: person.clone() });
    for verdict in [
        Verdict::Advance,
        Verdict::Block { reason: "no".into() },
        Verdict::Unblock,
        Verdict::Pause { reason: "no".into() },
        Verdict::Rollback { reason: "no".into() },
    ] {
        let decision = Decision { verdict: Some(verdict), ..mesh.decision() };
        mesh.ok(1, Command::Decide(decision));
    }
    mesh.ok(1, Command::Remove { node, person: person.clone() });
    let changed = Some("COLOR".to_owned());
    mesh.ok(5, Command::Outdated { group: group.clone(), changed, incarnation: Incarnation(2) });
    let maintenance = mesh.request_maintenance(2, 1).unwrap();
    mesh.grant_maintenance(2, &[], &[]).unwrap();
    mesh.begin(2).unwrap();
    for state in [
        WorkState::Failed { reason: "no".into() },
        WorkState::Open,
        WorkState::Succeeded,
        WorkState::Returned,
    ] {
        let person = person.clone();
        let node = self::node(2);
        mesh.ok(1, Command::ReportWork { node, maintenance, state, person });
    }
    let permit = mesh.permit(2);
    assert!(
        mesh.say(1, Command::Close { permit, incarnation, proof: CloseProof::Restored })
            .outcome
            .is_err()
    );
    mesh.ok(2, Command::Close { permit, incarnation, proof: CloseProof::LeftUnready });
    mesh.steer(Order::Abort).unwrap();
    let expected = mesh.fleet.groups()[&group].generation;
    mesh.ok(1, Command::Restart { group, expected, person, only: None });
    let state = codec::encode(&mesh.fleet);
    let (group, rollout, task) = (mesh.group.clone(), mesh.rollout, "migrate".parse().unwrap());
    let (permit, is_done, person) = (None, true, "ann".into());
    let settle = Command::SettleTask { group, rollout, task, permit, is_done, person };
    assert!(matches!(mesh.say(1, settle).outcome, Err(Refusal::Unknown(_))));
    let (root, signer) = test_signer();
    let credential = SignedCredential::issue(&root, &signer.credential().revocation());
    mesh.ok(1, Command::SetCredential { credential, person: "ann".into() });
    let token = new_token(9, 1, ServerRights::all());
    let (id, grant) = (KeyId(key(9).public()), token.signed_grant());
    mesh.ok(1, Command::AnnounceToken { grant, person: "ann".into() });
    mesh.ok(1, Command::WithdrawToken { token: id, person: "ann".into() });
    let rights = ServerRights::all();
    mesh.ok(1, Command::ExtendRights { node: self::node(2), rights, person: "ann".into() });
    let (voter, lost) = (self::node(1), [self::node(3)].into());
    let takeover = Takeover { mesh: MeshId(root.public()), voter, at: LogIndex(9), lost };
    let takeover = SignedTakeover::issue(&root, &takeover);
    mesh.ok(1, Command::TakeOver { takeover, person: "ann".into() });
    assert!(!mesh.fleet.members().contains_key(&self::node(3)));
    let mut values: Vec<_> =
        mesh.said.iter().map(|(name, bytes)| (name.as_str(), bytes.clone())).collect();
    values.push(("state", state));
    let author = Author { mesh: MeshId(root.public()), key: &key(1), operator: Some(&signer) };
    let order = Command::Remove { node, person: "ann".into() };
    let signed = SignedCommand::sign(author, 1, LogIndex(2), order);
    let in_log = LogCommand { signed, at: UnixTime(50), refusal: Some("gone".into()) };
    values.push(("log-command", codec::encode(&in_log)));
    values.extend(forms_of_the_third_level());
    values.extend(forms_of_jobs_and_removals());
    values.extend(forms_of_health_and_rollbacks());
    crate::golden::holds("commands.txt", include_str!("../../golden/commands.txt"), &values);
}

fn forms_of_jobs_and_removals() -> Vec<(&'static str, Vec<u8>)> {
    use super::job::{JobCommand, Missed, RunDecision, RunId, RunReport};
    use super::removed_group::GroupRemoval;

    let mut mesh = Mesh::new(3, "1");
    mesh.raise_level();
    mesh.steer(Order::Abort).unwrap();
    let (name, schedule) = ("mail".parse().unwrap(), "* * * * *".parse().unwrap());
    let title = crate::artifact::job::JobTitle { name, schedule, timeout: Duration::from_secs(9) };
    let release = mesh.register_changed(3, |header| header.jobs.push(title));
    mesh.roll_out(release);
    mesh.complete();
    let group = mesh.group.clone();
    let run =
        |due| RunId { group: group.clone(), job: "mail".parse().unwrap(), due: UnixTime(due) };
    let decide = |due, decision| JobCommand::Decide(run(due), decision);
    let report = |due, report| JobCommand::Report(run(due), Nonce(5), report);
    let missed = Missed { until: UnixTime(240), count: Some(2), reason: "no".into() };
    let mut forms = Vec::new();
    for (name, command) in [
        ("Job Plan", JobCommand::Plan(group.clone())),
        ("Job Assign", decide(60, RunDecision::Assign(node(1)))),
        ("Job Begin", report(60, RunReport::Begin)),
        ("Job Return", report(60, RunReport::Return)),
        ("Job Begin", report(60, RunReport::Begin)),
        ("Job Skip", decide(120, RunDecision::Skip)),
        ("Job End", report(60, RunReport::End(super::task::TaskOutcome::Succeeded))),
        ("Job Miss", decide(180, RunDecision::Miss(missed))),
        ("Job Assign", decide(300, RunDecision::Assign(node(1)))),
        ("Job Begin", report(300, RunReport::Begin)),
        ("Job GiveUp", decide(300, RunDecision::GiveUp("no".into()))),
        ("Job Assign", decide(360, RunDecision::Assign(node(1)))),
    ] {
        forms.push((name, codec::encode(&Command::Job(command.clone()))));
        mesh.ok(1, Command::Job(command));
    }
    forms.push(("state with a job", codec::encode(&mesh.fleet)));
    let (jobs, service, person) = (Some(false), "chat".parse().ok(), "ann".to_owned());
    let change = PolicyChange { jobs, service, ..PolicyChange::default() };
    let order = GroupRemoval::Order { group: group.clone(), person: person.clone() };
    for (name, command) in [
        ("SetGroup, level 4", Command::SetGroup { group: group.clone(), change, person }),
        ("RemoveGroup Order", Command::RemoveGroup(order)),
        ("RemoveGroup Cleared", Command::RemoveGroup(GroupRemoval::Cleared(group))),
    ] {
        forms.push((name, codec::encode(&command)));
        mesh.ok(1, command);
    }
    forms.push(("state with a removed group", codec::encode(&mesh.fleet)));
    forms
}

fn forms_of_the_third_level() -> [(&'static str, Vec<u8>); 4] {
    let (mut mesh, level) = (Mesh::new(3, "1"), Level::THIRD);
    let rise = Command::RaiseLevel(super::level::Rise { level, person: Some("ann".into()) });
    let (work, person, kind) =
        ("patch".into(), "ann".into(), Some(super::maintenance::MaintenanceKind::Upgrade));
    let request =
        Command::RequestMaintenance { node: node(2), work, person, ends_boot: None, kind };
    let (root, _) = test_signer();
    let founder = candidate(trust::founder(&root, [9; 32], node(1)), 1);
    let found = Command::Found {
        mesh: MeshId(root.public()),
        name: "test".parse().unwrap(),
        founder,
        level,
    };
    mesh.ok(1, rise.clone());
    mesh.ask(1, 1, request.clone()).outcome.unwrap();
    [
        ("Found, level 3", codec::encode(&found)),
        ("RaiseLevel", codec::encode(&rise)),
        ("RequestMaintenance, level 3", codec::encode(&request)),
        ("state, level 3", codec::encode(&mesh.fleet)),
    ]
}

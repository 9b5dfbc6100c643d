//! Orders of a key that may only deploy.

use super::*;
use crate::fleet::ownership::KeyRefusal;
use crate::fleet::rollout::Rollout;
use crate::released_text::AWAITS_APPROVAL;
use baton_mesh::trust::credential::Permission::{self, Promote, Rollback};

impl Mesh {
    fn new_key(&mut self, number: u8, permissions: &[Permission]) -> Signer {
        let (root, rights) = (test_signer().0, Rights::deployer(Scope::All, Scope::All));
        let signer = Signer::issue(&root, key(number), "ci".parse().unwrap(), rights, None);
        let known = signer.credential().with_permissions(permissions.iter().copied().collect());
        let credential = SignedCredential::issue(&root, &known);
        self.ok(1, Command::SetCredential { credential, person: String::new() });
        signer
    }

    fn by_key(&mut self, signer: &Signer, command: Command) -> Result<(), Refusal> {
        let author =
            Author { mesh: signer.credential().mesh, key: &key(1), operator: Some(signer) };
        self.put(SignedCommand::sign(author, 0, self.fleet.applied(), command)).outcome.map(drop)
    }

    fn steer_by_key(&mut self, signer: &Signer, order: Order) -> Result<(), Refusal> {
        let (group, rollout, person) = (self.group.clone(), self.rollout, String::new());
        self.by_key(signer, Command::Steer { group, rollout, stage: 0, order, person })
    }

    fn judged(&mut self, verdict: Verdict) -> &Rollout {
        self.ok(1, Command::Decide(Decision { verdict: Some(verdict), ..self.decision() }));
        self.fleet.groups()[&self.group].active().unwrap()
    }

    fn with_policy(&mut self, change: PolicyChange) {
        self.ok(1, Command::SetGroup { group: self.group.clone(), change, person: String::new() });
    }
}

/// Returns a mesh in which the first stage of a key's rollout is complete, and that key.
fn deployed_with(permissions: &[Permission]) -> (Mesh, Signer) {
    let mut mesh = Mesh::at_sixth_level(4);
    mesh.steer(Order::Abort).unwrap();
    mesh.with_policy(PolicyChange { stages: Some(vec![25, 50, 100]), ..PolicyChange::default() });
    let signer = mesh.new_key(90, permissions);
    let new = NewRollout { direction: Direction::Forward, ..mesh.rollback(mesh.new) };
    mesh.by_key(&signer, Command::CreateRollout(new)).unwrap();
    mesh.rollout = RolloutId(mesh.fleet.applied());
    mesh.update(2);
    (mesh, signer)
}

fn approval() -> Verdict {
    Verdict::Pause { hold: None, reason: format!("stage 1{AWAITS_APPROVAL}") }
}

fn refused(why: &KeyRefusal) -> Result<(), Refusal> {
    Err(Refusal::Order(why.to_string()))
}

#[test]
fn a_key_gives_only_the_orders_of_its_permissions_and_only_about_its_own_rollout() {
    for (permissions, allowed) in [
        (&[][..], &[][..]),
        (&[Rollback], &[Order::Abort, Order::Rollback]),
        (&[Rollback, Promote], &[Order::Abort, Order::Rollback, Order::Promote]),
    ] {
        for order in [Order::Pause, Order::Resume, Order::Promote, Order::Abort, Order::Rollback] {
            let (mut mesh, signer) = deployed_with(permissions);
            mesh.judged(approval());
            let other = mesh.new_key(91, &[Rollback, Promote]);
            assert!(mesh.steer_by_key(&other, order).is_err(), "{order:?}");
            let result = mesh.steer_by_key(&signer, order);
            assert_eq!(result.is_ok(), allowed.contains(&order), "{permissions:?} {order:?}");
        }
    }
}

#[test]
fn a_key_passes_no_soak_gate_pause_or_rollback() {
    let (mut mesh, signer) = deployed_with(&[Rollback, Promote]);
    let id = mesh.rollout;
    let no_approval = refused(&KeyRefusal::AwaitsNoApproval(id, mesh.group.clone()));
    assert_eq!(mesh.steer_by_key(&signer, Order::Promote), no_approval);
    mesh.judged(Verdict::Pause {
        hold: None,
        reason: format!("the gate failed: it{AWAITS_APPROVAL}"),
    });
    assert_eq!(mesh.steer_by_key(&signer, Order::Promote), no_approval);
    mesh.steer(Order::Pause).unwrap();
    for order in [Order::Promote, Order::Abort, Order::Rollback] {
        assert_eq!(mesh.steer_by_key(&signer, order), refused(&KeyRefusal::PausedByPerson(id)));
    }
    mesh.steer(Order::Rollback).unwrap();
    assert_eq!(mesh.steer_by_key(&signer, Order::Abort), refused(&KeyRefusal::GoesBack(id)));
}

#[test]
fn an_approval_is_for_one_stage_and_leaves_the_error_guard_at_work() {
    let (mut mesh, signer) = deployed_with(&[Promote]);
    mesh.judged(approval());
    mesh.steer_by_key(&signer, Order::Promote).unwrap();
    let rollout = mesh.fleet.groups()[&mesh.group].active().unwrap();
    assert_eq!((rollout.may_start(), rollout.promoted, rollout.resumed), (true, false, 0));
    assert!(!mesh.judged(Verdict::Advance).approved);
    mesh.judged(approval());
    mesh.steer_by_key(&signer, Order::Promote).unwrap();
    assert!(mesh.fleet.groups()[&mesh.group].active().unwrap().awaits_approval());
}

#[test]
fn a_freeze_holds_whether_it_begins_before_or_after_the_approval() {
    let freeze = Some(vec!["23:00..01:00".parse().unwrap()]);
    let freeze = PolicyChange { freeze, ..PolicyChange::default() };
    let (mut mesh, signer) = deployed_with(&[Promote]);
    mesh.judged(approval());
    mesh.steer_by_key(&signer, Order::Promote).unwrap();
    mesh.with_policy(freeze);
    assert_eq!(mesh.judged(Verdict::Advance).stage, 0);
    assert!(mesh.steer_by_key(&signer, Order::Promote).is_err());
    mesh.judged(approval());
    assert!(matches!(mesh.steer_by_key(&signer, Order::Promote), Err(Refusal::Frozen { .. })));
}

#[test]
fn a_revoked_key_loses_its_permissions() {
    let (mut mesh, signer) = deployed_with(&[Rollback]);
    let revocation = mesh.fleet.credentials().newest(signer.credential()).revocation();
    let credential = SignedCredential::issue(&test_signer().0, &revocation);
    mesh.ok(1, Command::SetCredential { credential, person: String::new() });
    assert!(matches!(mesh.steer_by_key(&signer, Order::Abort), Err(Refusal::RevokedOperator(_))));
}

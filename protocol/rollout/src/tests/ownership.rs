//! Tests of what a deploy key may do with a rollout.

use super::{TestCluster, key, test_signer};
use crate::legacy_text::AWAITS_APPROVAL;
use crate::log::command::{ClusterCommand, Decision, NewRollout, RolloutOperation, RolloutVerdict};
use crate::log::event::CommandRejection;
use crate::log::ownership::KeyRejection;
use crate::log::signed_command::{CommandAuthor, SignedCommand};
use crate::rollout::state::{Rollout, RolloutDirection};
use baton_base::id::RolloutId;
use baton_document::stored_v7::PolicyChange;
use baton_mesh::trust::credential::Permission::{Promote, Rollback};
use baton_mesh::trust::credential::{Permission, Rights, Scope, SignedCredential, Signer};

impl TestCluster {
    fn new_key(&mut self, number: u8, permissions: &[Permission]) -> Signer {
        let (root, rights) = (test_signer().0, Rights::deployer(Scope::All, Scope::All));
        let signer = Signer::issue(&root, key(number), "ci".parse().unwrap(), rights, None);
        let known = signer.credential().with_permissions(permissions.iter().copied().collect());
        let credential = SignedCredential::issue(&root, &known);
        self.submit_ok(1, ClusterCommand::SetCredential { credential, person: String::new() });
        signer
    }

    fn submit_with_key(
        &mut self,
        signer: &Signer,
        command: ClusterCommand,
    ) -> Result<(), CommandRejection> {
        let author =
            CommandAuthor { mesh: signer.credential().mesh, key: &key(1), operator: Some(signer) };
        self.apply_signed(SignedCommand::sign(author, 0, self.cluster.applied(), command))
            .outcome
            .map(drop)
    }

    fn steer_by_key(
        &mut self,
        signer: &Signer,
        action: RolloutOperation,
    ) -> Result<(), CommandRejection> {
        let (group, rollout, person) = (self.group.clone(), self.rollout, String::new());
        self.submit_with_key(
            signer,
            ClusterCommand::Steer { group, rollout, stage: 0, operation: action, person },
        )
    }

    fn apply_verdict(&mut self, verdict: RolloutVerdict) -> &Rollout {
        self.submit_ok(
            1,
            ClusterCommand::Decide(Decision { verdict: Some(verdict), ..self.decision() }),
        );
        self.cluster.groups()[&self.group].active_rollout().unwrap()
    }

    fn set_policy(&mut self, change: PolicyChange) {
        self.submit_ok(1, self.policy_command(&self.group, change));
    }
}

/// Returns a mesh in which the first stage of a key's rollout is complete, and that key.
fn deployed_with(permissions: &[Permission]) -> (TestCluster, Signer) {
    let mut mesh = TestCluster::new(4, "1");
    mesh.steer(RolloutOperation::Abort).unwrap();
    mesh.set_policy(PolicyChange { stages: Some(vec![25, 50, 100]), ..PolicyChange::default() });
    let signer = mesh.new_key(90, permissions);
    let new =
        NewRollout { direction: RolloutDirection::Forward, ..mesh.rollback(mesh.new_release) };
    mesh.submit_with_key(&signer, ClusterCommand::CreateRollout(new)).unwrap();
    mesh.rollout = RolloutId(mesh.cluster.applied());
    mesh.update(2);
    (mesh, signer)
}

fn approval() -> RolloutVerdict {
    RolloutVerdict::Pause {
        hold: None,
        fixes: Vec::new(),
        reason: format!("stage 1{AWAITS_APPROVAL}"),
    }
}

fn refused(reason: &KeyRejection) -> Result<(), CommandRejection> {
    Err(CommandRejection::InvalidState(reason.to_string()))
}

#[test]
fn deploy_key_acts_only_within_its_permissions_and_on_its_own_rollout() {
    for (permissions, allowed) in [
        (&[][..], &[][..]),
        (&[Rollback], &[RolloutOperation::Abort, RolloutOperation::Rollback]),
        (
            &[Rollback, Promote],
            &[RolloutOperation::Abort, RolloutOperation::Rollback, RolloutOperation::Promote],
        ),
    ] {
        for action in [
            RolloutOperation::Pause,
            RolloutOperation::Resume,
            RolloutOperation::Promote,
            RolloutOperation::Abort,
            RolloutOperation::Rollback,
        ] {
            let (mut mesh, signer) = deployed_with(permissions);
            mesh.apply_verdict(approval());
            let other = mesh.new_key(91, &[Rollback, Promote]);
            assert!(mesh.steer_by_key(&other, action).is_err(), "{action:?}");
            let result = mesh.steer_by_key(&signer, action);
            assert_eq!(result.is_ok(), allowed.contains(&action), "{permissions:?} {action:?}");
        }
    }
}

#[test]
fn deploy_key_cannot_skip_a_soak_gate_pause_or_rollback() {
    let (mut mesh, signer) = deployed_with(&[Rollback, Promote]);
    let id = mesh.rollout;
    let no_approval = refused(&KeyRejection::NotAwaitingApproval(id, mesh.group.clone()));
    assert_eq!(mesh.steer_by_key(&signer, RolloutOperation::Promote), no_approval);
    mesh.apply_verdict(RolloutVerdict::Pause {
        fixes: Vec::new(),
        hold: None,
        reason: format!("the gate failed: it{AWAITS_APPROVAL}"),
    });
    assert_eq!(mesh.steer_by_key(&signer, RolloutOperation::Promote), no_approval);
    mesh.steer(RolloutOperation::Pause).unwrap();
    for action in [RolloutOperation::Promote, RolloutOperation::Abort, RolloutOperation::Rollback] {
        assert_eq!(mesh.steer_by_key(&signer, action), refused(&KeyRejection::PausedByAdmin(id)));
    }
    mesh.steer(RolloutOperation::Rollback).unwrap();
    assert_eq!(
        mesh.steer_by_key(&signer, RolloutOperation::Abort),
        refused(&KeyRejection::RollingBack(id))
    );
}

#[test]
fn approval_covers_one_stage_and_keeps_the_error_guard_active() {
    let (mut mesh, signer) = deployed_with(&[Promote]);
    mesh.apply_verdict(approval());
    mesh.steer_by_key(&signer, RolloutOperation::Promote).unwrap();
    let rollout = mesh.cluster.groups()[&mesh.group].active_rollout().unwrap();
    assert_eq!((rollout.may_start(), rollout.promoted, rollout.resume_count), (true, false, 0));
    assert!(!mesh.apply_verdict(RolloutVerdict::Advance).approved);
    mesh.apply_verdict(approval());
    mesh.steer_by_key(&signer, RolloutOperation::Promote).unwrap();
    assert!(mesh.cluster.groups()[&mesh.group].active_rollout().unwrap().awaits_approval());
}

#[test]
fn a_freeze_holds_whether_it_begins_before_or_after_the_approval() {
    let freeze = Some(vec!["23:00..01:00".parse().unwrap()]);
    let freeze = PolicyChange { freeze, ..PolicyChange::default() };
    let (mut mesh, signer) = deployed_with(&[Promote]);
    mesh.apply_verdict(approval());
    mesh.steer_by_key(&signer, RolloutOperation::Promote).unwrap();
    mesh.set_policy(freeze);
    assert_eq!(mesh.apply_verdict(RolloutVerdict::Advance).stage, 0);
    assert!(mesh.steer_by_key(&signer, RolloutOperation::Promote).is_err());
    mesh.apply_verdict(approval());
    assert!(matches!(
        mesh.steer_by_key(&signer, RolloutOperation::Promote),
        Err(CommandRejection::Frozen { .. })
    ));
}

#[test]
fn a_revoked_key_loses_its_permissions() {
    let (mut mesh, signer) = deployed_with(&[Rollback]);
    let revocation = mesh.cluster.credentials().newest(signer.credential()).revocation();
    let credential = SignedCredential::issue(&test_signer().0, &revocation);
    mesh.submit_ok(1, ClusterCommand::SetCredential { credential, person: String::new() });
    assert!(matches!(
        mesh.steer_by_key(&signer, RolloutOperation::Abort),
        Err(CommandRejection::RevokedOperator(_))
    ));
}

//! Tests of the commands that the cluster state rejects, whoever proposes them.

use core::time::Duration;
use std::collections::BTreeSet;

use super::{TestCluster, node, test_signer};
use crate::log::command::{
    CloseProof, ClusterCommand, Decision, NewRollout, RolloutOperation, RolloutVerdict,
};
use crate::log::event::{ClusterEvent, CommandRejection};
use crate::permit::state::{PermitKind, PermitPhase};
use crate::rollout::state::{RolloutDirection, RolloutPhase};
use baton_base::codec;
use baton_base::id::{Incarnation, Nonce, ReleaseId, RolloutId};
use baton_document::stored_v7::PolicyChange;
use baton_mesh::trust::credential::SignedCredential;
use baton_traffic::balancer::ports::Ports;

#[test]
fn a_permit_over_the_cap_is_refused_and_changes_nothing() {
    let mut mesh = TestCluster::new(8, "2");
    mesh.prove_release(6);
    mesh.grant(&[1, 2], PermitKind::Restart, &[]).unwrap();
    let before = mesh.cluster.permits().clone();
    let refused = mesh.grant(&[3], PermitKind::Restart, &[]).unwrap_err();
    assert_eq!(refused, CommandRejection::CapUsedUp { group: mesh.group.clone(), limit: 2 });
    assert_eq!(*mesh.cluster.permits(), before);
}

#[test]
fn a_second_rollback_does_not_bring_the_bad_release_back() {
    let mut mesh = TestCluster::new(3, "1");
    let target = |mesh: &TestCluster| mesh.cluster.groups()[&mesh.group].rollback_target();
    let good = mesh.cluster.groups()[&mesh.group].stable.unwrap();
    mesh.complete();
    assert_eq!(target(&mesh), Some(good));
    let applied = mesh.submit(1, ClusterCommand::CreateRollout(mesh.rollback(good)));
    mesh.rollout = RolloutId(applied.index);
    mesh.complete();
    assert_eq!(target(&mesh), None);
}

#[test]
fn aborted_rollback_can_be_repeated() {
    let target = |mesh: &TestCluster| mesh.cluster.groups()[&mesh.group].rollback_target();
    let start_and_abort = |mesh: &mut TestCluster, release| {
        let applied = mesh.submit(1, ClusterCommand::CreateRollout(mesh.rollback(release)));
        mesh.rollout = RolloutId(applied.index);
        mesh.steer(RolloutOperation::Abort).unwrap();
    };
    for is_deployment_complete in [true, false] {
        let mut mesh = TestCluster::new(3, "1");
        let good = mesh.cluster.groups()[&mesh.group].stable.unwrap();
        if is_deployment_complete {
            mesh.complete();
        } else {
            let (release, rollout) = (mesh.new_release, mesh.rollout);
            mesh.grant(&[1], PermitKind::Restart, &[]).unwrap();
            mesh.begin(1).unwrap();
            let proof = CloseProof::Ready { release, rollout, settings: Default::default() };
            mesh.close(1, 1, proof).unwrap();
            mesh.steer(RolloutOperation::Abort).unwrap();
        }
        for _ in 0..2 {
            start_and_abort(&mut mesh, good);
            assert_eq!(target(&mesh), Some(good), "{is_deployment_complete}");
        }
    }
}

#[test]
fn many_restarts_do_not_displace_the_rollback_target() {
    let mut mesh = TestCluster::new(3, "1");
    let good = mesh.cluster.groups()[&mesh.group].stable.unwrap();
    let target_after_restarts = |mesh: &mut TestCluster| {
        mesh.complete();
        for _ in 0..2 * baton_base::limits::ROLLOUT_HISTORY {
            let (group, person) = (mesh.group.clone(), String::new());
            let expected_generation = mesh.cluster.groups()[&group].generation;
            let restart =
                ClusterCommand::Restart { group, expected_generation, person, only_node: None };
            mesh.rollout = RolloutId(mesh.submit(1, restart).index);
            mesh.steer(RolloutOperation::Abort).unwrap();
        }
        mesh.cluster.groups()[&mesh.group].rollback_target()
    };
    assert_eq!(target_after_restarts(&mut mesh), Some(good));
    let applied = mesh.submit(1, ClusterCommand::CreateRollout(mesh.rollback(good)));
    mesh.rollout = RolloutId(applied.index);
    assert_eq!(target_after_restarts(&mut mesh), None, "the bad release must not return");
}

#[test]
fn many_newer_releases_do_not_displace_the_rollback_target() {
    let mut mesh = TestCluster::new(3, "1");
    let good = mesh.cluster.groups()[&mesh.group].stable.unwrap();
    mesh.complete();
    let (_, publisher) = test_signer();
    for sequence in 10..10 + baton_base::limits::RELEASES_PER_SERVICE as u64 {
        mesh.register(&publisher, sequence);
    }
    assert_eq!(mesh.cluster.groups()[&mesh.group].rollback_candidates().next(), Some(good));
    assert_eq!(mesh.cluster.releases().len(), baton_base::limits::RELEASES_PER_SERVICE);
}

#[test]
fn a_rollback_after_a_restart_undoes_the_last_deployment() {
    let mut mesh = TestCluster::new(3, "1");
    let good = mesh.cluster.groups()[&mesh.group].stable;
    mesh.complete();
    let (group, person) = (mesh.group.clone(), String::new());
    let expected = mesh.cluster.groups()[&group].generation;
    let applied = mesh.submit(
        1,
        ClusterCommand::Restart { group, expected_generation: expected, person, only_node: None },
    );
    mesh.rollout = RolloutId(applied.index);
    let release = mesh.cluster.groups()[&mesh.group].stable.unwrap();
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
    assert_eq!(mesh.cluster.groups()[&mesh.group].rollback_target(), good);
}

#[test]
fn decision_is_applied_completely_or_not_at_all() {
    let mut mesh = TestCluster::new(8, "2");
    mesh.prove_release(6);
    assert!(mesh.grant(&[1, 2, 3], PermitKind::Restart, &[]).is_err());
    assert!(mesh.cluster.permits().is_empty());
}

#[test]
fn unavailable_server_counts_against_the_cap_but_may_be_repaired() {
    let mut mesh = TestCluster::new(8, "2");
    mesh.prove_release(6);
    mesh.grant(&[1], PermitKind::Restart, &[7]).unwrap();
    assert!(mesh.grant(&[2], PermitKind::Restart, &[7]).is_err());
    mesh.grant(&[7], PermitKind::Repair, &[7]).unwrap();
    assert!(mesh.grant(&[8], PermitKind::Repair, &[7, 8]).is_err(), "D alone is at the cap");
}

#[test]
fn the_first_server_of_a_rollout_goes_alone() {
    let mut mesh = TestCluster::new(20, "10%");
    let alone = CommandRejection::FirstGoesAlone(mesh.group.clone());
    assert_eq!(mesh.grant(&[1, 2], PermitKind::Restart, &[]), Err(alone.clone()));
    mesh.grant(&[1], PermitKind::Restart, &[]).unwrap();
    assert_eq!(mesh.grant(&[2], PermitKind::Repair, &[]), Err(alone));
    mesh.begin(1).unwrap();
    mesh.close(
        1,
        1,
        CloseProof::Ready {
            release: mesh.new_release,
            rollout: mesh.rollout,
            settings: Default::default(),
        },
    )
    .unwrap();
    mesh.grant(&[2, 3], PermitKind::Restart, &[]).unwrap();
}

#[test]
fn restart_makes_each_server_prove_the_running_release_again() {
    let mut mesh = TestCluster::new(20, "2");
    let group = mesh.group.clone();
    let restart = |mesh: &mut TestCluster| {
        let (group, person) = (mesh.group.clone(), String::new());
        let expected = mesh.cluster.groups()[&group].generation;
        let applied = mesh.submit(
            2,
            ClusterCommand::Restart {
                group,
                expected_generation: expected,
                person,
                only_node: None,
            },
        );
        mesh.rollout = RolloutId(applied.index);
        applied.outcome
    };
    assert!(
        matches!(restart(&mut mesh), Err(CommandRejection::Conflict { .. })),
        "a rollout is under way"
    );
    mesh.rollout = mesh.cluster.groups()[&group].last_rollout().unwrap();
    mesh.steer(RolloutOperation::Abort).unwrap();
    restart(&mut mesh).unwrap();
    let behind = |mesh: &TestCluster| {
        let group = &mesh.cluster.groups()[&mesh.group];
        mesh.cluster.pending_members(group, group.stable.unwrap()).count()
    };
    mesh.prove_release(6);
    assert_eq!(behind(&mesh), 20, "that it runs the release says nothing");
    assert!(mesh.grant(&[1, 2], PermitKind::Restart, &[]).is_err(), "the first one goes alone");
    mesh.grant(&[1], PermitKind::Restart, &[]).unwrap();
    mesh.begin(1).unwrap();
    let release = mesh.cluster.groups()[&group].stable.unwrap();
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
    let mut mesh = TestCluster::new(4, "1");
    mesh.steer(RolloutOperation::Abort).unwrap();
    let (group, person) = (mesh.group.clone(), String::new());
    let expected = mesh.cluster.groups()[&group].generation;
    let restart = ClusterCommand::Restart {
        group: group.clone(),
        expected_generation: expected,
        person,
        only_node: Some(node(3)),
    };
    let applied = mesh.submit(1, restart);
    applied.outcome.unwrap();
    mesh.rollout = RolloutId(applied.index);
    let release = mesh.cluster.groups()[&group].stable.unwrap();
    let behind: Vec<_> =
        mesh.cluster.pending_members(&mesh.cluster.groups()[&group], release).collect();
    assert_eq!(behind, [node(3)]);
    mesh.grant(&[3], PermitKind::Restart, &[]).unwrap();
    let (incarnation, person) = (Incarnation(1), String::new());
    let leave =
        || ClusterCommand::LeaveGroup { group: group.clone(), incarnation, person: person.clone() };
    assert!(matches!(mesh.submit(3, leave()).outcome, Err(CommandRejection::InvalidState(_))));
    mesh.begin(3).unwrap();
    mesh.close(
        3,
        3,
        CloseProof::Ready { release, rollout: mesh.rollout, settings: Default::default() },
    )
    .unwrap();
    mesh.submit_ok(3, leave());
    assert_eq!(mesh.cluster.groups()[&group].counted_members().count(), 3);
}

#[test]
fn a_group_on_two_releases_is_not_restarted() {
    let mut mesh = TestCluster::new(4, "1");
    mesh.prove_release(2);
    mesh.steer(RolloutOperation::Abort).unwrap();
    let (group, person) = (mesh.group.clone(), String::new());
    let expected = mesh.cluster.groups()[&group].generation;
    let refused = mesh
        .submit(
            1,
            ClusterCommand::Restart {
                group,
                expected_generation: expected,
                person,
                only_node: None,
            },
        )
        .outcome
        .unwrap_err();
    assert!(refused.to_string().contains("more than one release"), "{refused}");
}

/// The decision does not list the holder of the closed permit, which may be unhealthy.
#[test]
fn grant_decided_before_an_unproven_close_is_rejected() {
    let mut mesh = TestCluster::new(8, "1");
    mesh.grant(&[1], PermitKind::Restart, &[]).unwrap();
    let judged = mesh.decision();
    mesh.close(1, 1, CloseProof::NeverBegan).unwrap();
    let nobody = [(mesh.group.clone(), BTreeSet::new())].into();
    let grants = [(node(2), PermitKind::Restart)].into();
    let decision = Decision { grants, unavailable: nobody, ..judged };
    let outcome = mesh.submit(1, ClusterCommand::Decide(decision.clone())).outcome;
    assert!(matches!(outcome, Err(CommandRejection::JudgedTooEarly(_))), "{outcome:?}");
    assert!(mesh.cluster.permits().is_empty());
    mesh.submit_ok(
        1,
        ClusterCommand::Decide(Decision { judged_at: mesh.cluster.applied(), ..decision }),
    );
}

#[test]
fn permit_closes_only_on_proof_from_the_incarnation_that_began_it() {
    let mut mesh = TestCluster::new(4, "1");
    mesh.grant(&[2], PermitKind::Restart, &[]).unwrap();
    let ready = CloseProof::Ready {
        release: mesh.new_release,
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
    mesh.submit_ok(2, ClusterCommand::Live { incarnation: Incarnation(2) });
    assert!(mesh.close(2, 2, ready.clone()).is_err(), "an old incarnation's");
    let (permit, incarnation) = (mesh.permit(2), Incarnation(2));
    mesh.submit_ok(2, ClusterCommand::Begin { permit, incarnation, nonce: Nonce(6) });
    mesh.submit_ok(2, ClusterCommand::Close { permit, incarnation, proof: ready });
    assert!(mesh.cluster.permits().is_empty());
    assert_eq!(
        mesh.cluster.groups()[&mesh.group].members[&node(2)].running,
        Some(mesh.new_release)
    );
}

/// A proof for one rollout is void once another release has been targeted, because the holder may
/// be installing that one.
#[test]
fn proof_from_an_earlier_rollout_of_the_same_release_is_rejected() {
    let mut mesh = TestCluster::new(4, "1");
    let (first, release) = (mesh.rollout, mesh.new_release);
    mesh.grant(&[2], PermitKind::Restart, &[]).unwrap();
    mesh.begin(2).unwrap();
    let another = mesh.register(&test_signer().1, 3);
    for target_release in [another, release] {
        mesh.steer(RolloutOperation::Abort).unwrap();
        mesh.roll_out(target_release);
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
fn serves_proof_closes_a_permit_only_with_the_latest_begin_nonce() {
    let mut mesh = TestCluster::new(4, "1");
    let old = mesh.cluster.groups()[&mesh.group].stable.unwrap();
    let serves = |begun| CloseProof::Serves { release: old, begin_nonce: Nonce(begun) };
    mesh.grant(&[2], PermitKind::Restart, &[]).unwrap();
    assert!(mesh.close(2, 2, serves(0)).is_err(), "it has not begun");
    mesh.begin(2).unwrap();
    let PermitPhase::Begun { nonce: first, .. } = mesh.cluster.permit_of(node(2)).unwrap().phase
    else {
        panic!("it has begun")
    };
    mesh.submit_ok(2, ClusterCommand::Live { incarnation: Incarnation(2) });
    let (permit, incarnation) = (mesh.permit(2), Incarnation(2));
    let nonce = Nonce(first.0 + 1);
    mesh.submit_ok(2, ClusterCommand::Begin { permit, incarnation, nonce });
    let close = |begun| ClusterCommand::Close { permit, incarnation, proof: serves(begun) };
    assert!(mesh.submit(2, close(first.0)).outcome.is_err(), "said before it began anew");
    let again = ClusterCommand::Begin { permit, incarnation, nonce: first };
    assert!(
        mesh.submit(2, again).outcome.is_err(),
        "it would be given back by a proof of that time"
    );
    mesh.submit_ok(2, ClusterCommand::Begin { permit, incarnation, nonce });
    mesh.submit_ok(2, close(nonce.0));
    assert!(mesh.cluster.permits().is_empty());
    assert_eq!(mesh.cluster.groups()[&mesh.group].members[&node(2)].running, Some(old));
}

#[test]
fn override_of_a_begun_permit_requires_fencing() {
    let mut mesh = TestCluster::new(4, "1");
    mesh.grant(&[2], PermitKind::Restart, &[]).unwrap();
    mesh.begin(2).unwrap();
    let permit = mesh.permit(2);
    let over = |phase, fenced| ClusterCommand::Override {
        permit,
        phase,
        fenced,
        reason: "x".into(),
        person: "y".into(),
    };
    let phase = mesh.cluster.permits()[&permit].phase;
    let granted = mesh.submit(1, over(PermitPhase::Granted, true)).outcome;
    assert_eq!(
        granted,
        Err(CommandRejection::PermitPhaseChanged(permit)),
        "that was said before it had begun"
    );
    assert_eq!(
        mesh.submit(1, over(phase, false)).outcome,
        Err(CommandRejection::NotFenced(permit))
    );
    mesh.submit_ok(1, over(phase, true));
    assert!(mesh.cluster.permits().is_empty());
    let member = &mesh.cluster.groups()[&mesh.group].members[&node(2)];
    assert_eq!(member.running, None, "it may come back with either release");
}

/// A new member that is ready on an old release may be replacing it already, with its service down
/// and no permit.
#[test]
fn new_member_enrolls_only_with_the_currently_installable_release() {
    let mut mesh = TestCluster::new(4, "1");
    let (group, incarnation) = (mesh.group.clone(), Incarnation(1));
    let [old, new] = [mesh.cluster.groups()[&group].stable.unwrap(), mesh.new_release];
    mesh.admit(5);
    mesh.submit_ok(
        5,
        ClusterCommand::JoinGroup {
            has_activation: false,
            group: group.clone(),
            ports: Ports::default(),
            incarnation: Incarnation(1),
        },
    );
    assert!(!mesh.cluster.groups()[&group].counts(node(5)));
    let enroll = |release, rollout| {
        let (group, rollout) = (group.clone(), Some(rollout));
        ClusterCommand::Enroll { group, release, rollout, incarnation }
    };
    let earlier = mesh.rollout;
    assert!(mesh.submit(5, enroll(new, earlier)).outcome.is_err());
    mesh.steer(RolloutOperation::Abort).unwrap();
    mesh.roll_out(new);
    let late = mesh.submit(5, enroll(old, earlier)).outcome;
    assert!(late.is_err(), "it may have been told to install something else since");
    assert!(!mesh.cluster.groups()[&group].counts(node(5)));
    mesh.submit_ok(5, enroll(old, mesh.rollout));
    assert!(mesh.cluster.groups()[&group].counts(node(5)));
}

#[test]
fn a_removed_holder_still_counts() {
    let mut mesh = TestCluster::new(9, "1");
    mesh.grant(&[2], PermitKind::Restart, &[]).unwrap();
    mesh.begin(2).unwrap();
    mesh.submit_ok(1, ClusterCommand::Remove { node: node(2), person: String::new() });
    assert!(mesh.grant(&[3], PermitKind::Restart, &[]).is_err());
}

#[test]
fn lowering_the_cap_keeps_open_permits_and_blocks_new_ones() {
    let mut mesh = TestCluster::new(8, "2");
    mesh.prove_release(6);
    mesh.grant(&[1, 2], PermitKind::Restart, &[]).unwrap();
    let max_unavailable = Some("1".parse().unwrap());
    let change = PolicyChange { max_unavailable, ..PolicyChange::default() };
    let group = mesh.group.clone();
    mesh.submit_ok(1, mesh.policy_command(&group, change));
    assert_eq!(mesh.cluster.permits().len(), 2);
    mesh.begin(1).unwrap();
    mesh.close(
        1,
        1,
        CloseProof::Ready {
            release: mesh.new_release,
            rollout: mesh.rollout,
            settings: Default::default(),
        },
    )
    .unwrap();
    assert!(mesh.grant(&[3], PermitKind::Restart, &[]).is_err());
}

#[test]
fn zero_min_healthy_requires_allow_unproven() {
    let mut mesh = TestCluster::new(8, "2");
    let mut set = |min_healthy, allow_unproven| {
        let min_healthy = Some(Duration::from_secs(min_healthy));
        let change = PolicyChange { min_healthy, allow_unproven, ..PolicyChange::default() };
        let group = mesh.group.clone();
        mesh.submit(1, mesh.policy_command(&group, change)).outcome
    };
    let refused = set(0, None).unwrap_err().to_string();
    insta::assert_snapshot!(refused, @"min_healthy 0 takes a service's first good answer for a proof, and the next one is stopped on it: use some seconds, or say --allow-unproven");
    assert!(set(1, None).is_ok());
    assert!(set(0, Some(true)).is_ok());
    assert!(set(0, None).is_ok(), "what is allowed stays allowed");
    assert!(set(0, Some(false)).is_err());
}

#[test]
fn rollback_retargets_open_permits() {
    let mut mesh = TestCluster::new(8, "2");
    mesh.prove_release(6);
    mesh.grant(&[1, 2], PermitKind::Restart, &[]).unwrap();
    mesh.begin(1).unwrap();
    let (permit, incarnation) = (mesh.permit(1), Incarnation(1));
    let release = mesh.new_release;
    mesh.submit_ok(
        1,
        ClusterCommand::Fail {
            permit,
            incarnation,
            release,
            reason: "no".into(),
            settings: Default::default(),
        },
    );
    let back = RolloutVerdict::Rollback { reason: "no".into() };
    let decision = Decision { verdict: Some(back), ..mesh.decision() };
    mesh.submit_ok(1, ClusterCommand::Decide(decision));
    let targets: BTreeSet<_> =
        mesh.cluster.permits().values().map(|it| it.step().unwrap().release).collect();
    assert_eq!(targets.len(), 1);
    assert!(!targets.contains(&mesh.new_release));
}

#[test]
fn resume_lets_failed_servers_try_again() {
    let mut mesh = TestCluster::new(4, "1");
    mesh.grant(&[1], PermitKind::Restart, &[]).unwrap();
    mesh.begin(1).unwrap();
    let (permit, incarnation) = (mesh.permit(1), Incarnation(1));
    let release = mesh.new_release;
    mesh.submit_ok(
        1,
        ClusterCommand::Fail {
            permit,
            incarnation,
            release,
            reason: "no".into(),
            settings: Default::default(),
        },
    );
    mesh.steer(RolloutOperation::Pause).unwrap();
    assert!(mesh.cluster.permits()[&permit].failure().is_some(), "a pause forgets nothing");
    let events = mesh.steer(RolloutOperation::Resume).unwrap();
    assert!(mesh.cluster.permits()[&permit].failure().is_none());
    assert!(events.contains(&ClusterEvent::PermitChanged(permit, node(1))), "its holder is told");
}

/// The first failure has started a rollback. The second report is about the release that failed.
#[test]
fn failure_report_for_a_retargeted_permit_is_rejected() {
    let mut mesh = TestCluster::new(8, "2");
    mesh.prove_release(6);
    mesh.grant(&[1, 2], PermitKind::Restart, &[]).unwrap();
    mesh.begin(2).unwrap();
    let (permit, incarnation, release) = (mesh.permit(2), Incarnation(1), mesh.new_release);
    let back = RolloutVerdict::Rollback { reason: "no".into() };
    let decision = Decision { verdict: Some(back), ..mesh.decision() };
    mesh.submit_ok(1, ClusterCommand::Decide(decision));
    let late = ClusterCommand::Fail {
        permit,
        incarnation,
        release,
        reason: "no".into(),
        settings: Default::default(),
    };
    assert!(mesh.submit(2, late).outcome.is_err());
    assert_eq!(mesh.cluster.permits()[&permit].failure(), None);
}

#[test]
fn open_permit_of_an_aborted_rollout_moves_to_the_next_one() {
    let mut mesh = TestCluster::new(8, "1");
    mesh.grant(&[1], PermitKind::Restart, &[]).unwrap();
    mesh.begin(1).unwrap();
    let (permit, incarnation, release) = (mesh.permit(1), Incarnation(1), mesh.new_release);
    mesh.submit_ok(
        1,
        ClusterCommand::Fail {
            permit,
            incarnation,
            release,
            reason: "no".into(),
            settings: Default::default(),
        },
    );
    mesh.steer(RolloutOperation::Abort).unwrap();
    let next = mesh.register(&test_signer().1, 3);
    mesh.roll_out(next);
    let left = &mesh.cluster.permits()[&permit];
    let step = left.step().unwrap();
    assert_eq!((step.rollout, step.release, &step.failure), (mesh.rollout, next, &None));
    assert!(left.has_begun(), "its holder goes on from where it is");
}

#[test]
fn late_action_affects_no_other_rollout_or_stage() {
    let mut mesh = TestCluster::new(4, "1");
    let old = mesh.rollout;
    mesh.steer(RolloutOperation::Abort).unwrap();
    mesh.roll_out(mesh.new_release);
    let late = |order| ClusterCommand::Steer {
        group: "web".parse().unwrap(),
        rollout: old,
        stage: 0,
        operation: order,
        person: String::new(),
    };
    let refused = mesh.submit(1, late(RolloutOperation::Abort)).outcome.unwrap_err();
    assert!(
        matches!(refused, CommandRejection::Conflict { rollout, .. } if rollout == mesh.rollout),
        "{refused}"
    );
    let stages = Some(vec![25, 50, 100]);
    let change = PolicyChange { stages, ..PolicyChange::default() };
    let group = mesh.group.clone();
    mesh.submit_ok(1, mesh.policy_command(&group, change));
    let advance = Decision { verdict: Some(RolloutVerdict::Advance), ..mesh.decision() };
    mesh.submit_ok(1, ClusterCommand::Decide(advance));
    mesh.steer(RolloutOperation::Promote).unwrap();
    let promoted =
        |mesh: &TestCluster| mesh.cluster.groups()[&mesh.group].active_rollout().unwrap().promoted;
    assert!(!promoted(&mesh), "that was for the stage before");
}

#[test]
fn overlong_text_is_rejected() {
    let mut mesh = TestCluster::new(4, "1");
    let (group, person) = (mesh.group.clone(), "x".repeat(100_000));
    let document = (&mesh.cluster.document(&group), mesh.cluster.document_generation(&group));
    let command = mesh.cluster.replace_command(document, |_| unreachable!(), person).unwrap();
    let said = mesh.submit(1, command.into());
    assert!(matches!(said.outcome, Err(CommandRejection::Limit(_))), "{said:?}");
}

#[test]
fn second_rollout_conflicts_with_the_active_one() {
    let mut mesh = TestCluster::new(4, "1");
    let group = mesh.group.clone();
    let expected = mesh.cluster.groups()[&group].generation;
    let release = mesh.register_changed(3, |_| ());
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
    let refused = mesh.submit(2, ClusterCommand::CreateRollout(new)).outcome.unwrap_err();
    assert!(
        matches!(refused, CommandRejection::Conflict { rollout, .. } if rollout == mesh.rollout),
        "{refused}"
    );
}

#[test]
fn same_log_produces_the_same_state() {
    let (one, two) = (TestCluster::new(5, "1"), TestCluster::new(5, "1"));
    assert_eq!(codec::encode(&one.cluster), codec::encode(&two.cluster));
}

#[test]
fn watcher_stays_registered_until_it_stops_or_is_removed() {
    let mut mesh = TestCluster::new(3, "1");
    let incarnation = Incarnation(1);
    let watch = |group: &str, on| ClusterCommand::WatchBalancer {
        group: group.parse().unwrap(),
        on,
        incarnation,
    };
    let watchers = |mesh: &TestCluster| mesh.cluster.groups()[&mesh.group].watchers.clone();
    let stale = mesh.decision();
    mesh.submit_ok(2, watch("web", true));
    mesh.submit_ok(3, watch("web", true));
    assert_eq!(watchers(&mesh), [node(2), node(3)].into());
    let outcome = mesh.submit(1, ClusterCommand::Decide(stale)).outcome;
    assert!(
        matches!(outcome, Err(CommandRejection::Stale(_))),
        "judged without a watcher: {outcome:?}"
    );
    assert!(matches!(
        mesh.submit(2, watch("typo", true)).outcome,
        Err(CommandRejection::Unknown(_))
    ));
    mesh.submit_ok(2, ClusterCommand::Live { incarnation: Incarnation(2) });
    let late = mesh.submit(2, watch("web", false)).outcome;
    assert_eq!(late, Err(CommandRejection::Incarnation), "an earlier incarnation's");
    let (group, incarnation) = (mesh.group.clone(), Incarnation(2));
    mesh.submit_ok(2, ClusterCommand::WatchBalancer { group, on: false, incarnation });
    mesh.submit_ok(1, ClusterCommand::Remove { node: node(3), person: String::new() });
    assert_eq!(watchers(&mesh), BTreeSet::new());
}

#[test]
fn joining_a_group_again_only_updates_the_ports() {
    let mut mesh = TestCluster::new(2, "1");
    let before = mesh.cluster.groups()[&mesh.group].clone();
    let ports = Ports { service: Some(80), agent_check: Some(7401), side_by_side: None };
    mesh.submit_ok(
        2,
        ClusterCommand::JoinGroup {
            has_activation: false,
            group: mesh.group.clone(),
            ports,
            incarnation: Incarnation(1),
        },
    );
    let after = &mesh.cluster.groups()[&mesh.group];
    assert_eq!(after.members[&node(2)].ports, ports);
    assert_eq!((after.generation, after.counts(node(2))), (before.generation, true));
}

/// A running release must be able to restart, whatever happened to the key that signed it.
#[test]
fn revoked_key_blocks_new_rollouts_but_not_the_running_release() {
    let mut mesh = TestCluster::new(3, "1");
    let (root, signer) = test_signer();
    let (group, person) = (mesh.group.clone(), String::new());
    let stable = mesh.cluster.groups()[&group].stable.unwrap();
    let credential = SignedCredential::issue(&root, &signer.credential().revocation());
    mesh.submit_ok(1, ClusterCommand::SetCredential { credential, person: person.clone() });
    let older = signer.signed_credential().clone();
    let replayed = ClusterCommand::SetCredential { credential: older, person: person.clone() };
    assert_eq!(mesh.submit(1, replayed).outcome, Err(CommandRejection::Credential));

    let phase = &mesh.cluster.groups()[&group].active_rollout().unwrap().phase;
    assert!(matches!(phase, RolloutPhase::Paused { .. }), "{phase:?}");
    assert!(matches!(mesh.steer(RolloutOperation::Resume), Err(CommandRejection::Untrusted(_))));
    mesh.steer(RolloutOperation::Abort).unwrap();
    let release = mesh.new_release;
    let mut roll_out = |release, direction| {
        let expected = mesh.cluster.groups()[&group].generation;
        let (group, person) = (group.clone(), person.clone());
        mesh.submit(
            1,
            ClusterCommand::CreateRollout(NewRollout {
                group,
                release,
                expected_generation: expected,
                direction,
                person,
                skips_error_guard: false,
                allow_downtime: false,
                canary: None,
            }),
        )
        .outcome
    };
    assert!(matches!(
        roll_out(release, RolloutDirection::Forward),
        Err(CommandRejection::Untrusted(_))
    ));
    assert!(matches!(
        roll_out(release, RolloutDirection::Back),
        Err(CommandRejection::Untrusted(_))
    ));
    assert!(roll_out(stable, RolloutDirection::Back).is_ok());
}

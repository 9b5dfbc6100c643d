//! Tests of several groups on the same servers, of removing a group, and of changing its service.

use crate::tests::leader::{TestLeader, dead, unready};
use baton_agent::desired_state::DesiredState;
use baton_base::id::{GroupName, Incarnation, NodeId, ReleaseId};
use baton_document::stored_v7::PolicyChange;
use baton_rollout::group::removal::GroupRemoval;
use baton_rollout::health::report::ServiceCondition;
use baton_rollout::log::command::{
    ClusterCommand, Decision, NewRollout, RolloutOperation, RolloutVerdict,
};
use baton_rollout::log::event::CommandRejection;
use baton_rollout::rollout::state::{RolloutDirection, RolloutPhase};
use baton_rollout::tests::{TestCluster, node};
use baton_traffic::balancer::ports::Ports;

fn staging() -> GroupName {
    "staging".parse().unwrap()
}

fn join_staging() -> ClusterCommand {
    ClusterCommand::JoinGroup {
        has_activation: false,
        group: staging(),
        ports: Ports::default(),
        incarnation: Incarnation(1),
    }
}

/// Returns two servers at the fourth level that are in `web`, whose rollout is under way, and in
/// `staging`.
fn with_staging() -> TestLeader {
    let mut leader = TestLeader::new(2, "1");
    for number in [1, 2] {
        let (group, release, incarnation) = (staging(), leader.stable_release(), Incarnation(1));
        leader.mesh.submit_ok(number, join_staging());
        leader.mesh.submit_ok(
            number,
            ClusterCommand::Enroll { group, release, rollout: None, incarnation },
        );
        leader.set_service_in("staging", number, ServiceCondition::Available, release);
    }
    leader
}

/// Completes the update of each holder in `web`, until the rollout has had time to end.
fn roll_out_web(leader: &mut TestLeader) {
    for _ in 0..4 {
        leader.advance(2);
        let web = leader.mesh.group.clone();
        let permits: Vec<_> = leader.mesh.cluster.permits_in(&web).cloned().collect();
        assert!(permits.len() <= 1, "the cap of web still holds: {permits:?}");
        for number in
            [1, 2].into_iter().filter(|number| permits.iter().any(|of| of.node == node(*number)))
        {
            leader.complete_update(number);
        }
    }
}

/// Begins a rollout on `staging`, and returns the server that gets its first permit.
fn start_staging_rollout(leader: &mut TestLeader) -> NodeId {
    let (group, release, person) = (staging(), leader.mesh.new_release, String::new());
    let expected = leader.mesh.cluster.groups()[&group].generation;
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
    leader.mesh.submit_ok(1, ClusterCommand::CreateRollout(new));
    leader.advance(2);
    leader.mesh.cluster.permits_in(&staging()).next().unwrap().node
}

#[test]
fn a_staging_service_that_is_down_holds_up_no_rollout_of_production() {
    let mut leader = with_staging();
    leader.set_service_in("staging", 2, dead(), leader.stable_release());
    roll_out_web(&mut leader);
    assert_eq!(leader.rollout().phase, RolloutPhase::Done);
}

#[test]
fn a_permit_that_staging_never_closes_holds_up_no_rollout_of_production() {
    let mut leader = with_staging();
    let stuck = start_staging_rollout(&mut leader);
    roll_out_web(&mut leader);
    assert_eq!(leader.rollout().phase, RolloutPhase::Done);
    let held = DesiredState::for_node(&leader.mesh.cluster, stuck).assignments;
    assert!(
        held[&staging()].held_permit.is_some() && held[&leader.mesh.group].held_permit.is_none()
    );
}

#[test]
fn maintenance_still_fits_the_caps_of_all_groups_of_its_server() {
    let mut leader = with_staging();
    leader.mesh.steer(RolloutOperation::Abort).unwrap();
    leader.set_service_in("staging", 2, unready(), leader.stable_release());
    leader.mesh.request_maintenance(1, 1).unwrap();
    leader.advance(5);
    assert!(!leader.mesh.cluster.is_in_maintenance(node(1)), "it has the last service of staging");
    leader.set_service_in("staging", 2, ServiceCondition::Available, leader.stable_release());
    leader.advance(2);
    assert!(leader.mesh.cluster.is_in_maintenance(node(1)));
}

#[test]
fn removed_group_returns_only_on_command_and_after_its_service_has_stopped() {
    let mut leader = with_staging();
    start_staging_rollout(&mut leader);
    let mesh = &mut leader.mesh;
    let order = GroupRemoval::Order { group: staging(), person: String::new() };
    mesh.submit_ok(1, ClusterCommand::RemoveGroup(order));
    assert_eq!(mesh.cluster.permits_in(&staging()).count(), 0);
    assert_eq!(DesiredState::for_node(&mesh.cluster, node(2)).removed_groups, [staging()].into());

    let refused = Err(CommandRejection::GroupRemoved(staging()));
    mesh.submit_ok(1, ClusterCommand::RemoveGroup(GroupRemoval::Cleared(staging())));
    assert_eq!(mesh.submit(1, join_staging()).outcome, refused);
    let (group, change) = (staging(), PolicyChange::default());
    mesh.submit_ok(1, mesh.policy_command(&group, change));
    mesh.submit_ok(1, join_staging());
    assert_eq!(mesh.submit(2, join_staging()).outcome, refused, "its old service may still run");
    mesh.submit_ok(2, ClusterCommand::RemoveGroup(GroupRemoval::Cleared(staging())));
    mesh.submit_ok(2, join_staging());
    assert_eq!(mesh.cluster.groups()[&staging()].counted_members().count(), 0);
}

#[test]
fn group_changes_its_service_on_command_and_can_roll_back() {
    let mut mesh = TestCluster::new(2, "1");
    mesh.complete();
    let (first, group) = (mesh.new_release, mesh.group.clone());
    let chat = mesh.register_changed(1, |header| header.service = "chat".parse().unwrap());
    let forward = |mesh: &TestCluster| NewRollout {
        direction: RolloutDirection::Forward,
        ..mesh.rollback(chat)
    };
    let rejection =
        mesh.submit(1, ClusterCommand::CreateRollout(forward(&mesh))).outcome.unwrap_err();
    assert!(rejection.to_string().ends_with("baton group set web --service chat"), "{rejection}");

    let change = PolicyChange { service: "chat".parse().ok(), ..PolicyChange::default() };
    mesh.submit_ok(1, mesh.policy_command(&group, change));
    mesh.roll_out(chat);
    mesh.complete();
    mesh.submit_ok(1, ClusterCommand::CreateRollout(mesh.rollback(first)));
    assert_eq!(mesh.cluster.groups()[&group].service, "web".parse().ok());
}

/// Returns a group that has completed v1 and v2 of `web` and is set to the service `chat`, and a
/// release v2 of `chat`.
fn set_to_chat() -> (TestCluster, ReleaseId) {
    let mut mesh = TestCluster::new(2, "1");
    mesh.complete();
    let chat = mesh.register_changed(1, |header| {
        header.service = "chat".parse().unwrap();
        header.version = "v2".parse().unwrap();
    });
    let change = PolicyChange { service: "chat".parse().ok(), ..PolicyChange::default() };
    mesh.submit_ok(1, mesh.policy_command(&mesh.group, change));
    (mesh, chat)
}

#[test]
fn a_rollback_finds_the_releases_of_the_earlier_service() {
    let (mut mesh, chat) = set_to_chat();
    mesh.roll_out(chat);
    mesh.complete();
    let found = |version: &str| mesh.cluster.earlier_release(&mesh.group, version);
    assert_eq!(found("v2"), Some(mesh.new_release), "both services have this version");
    assert_eq!(found("v1"), Some(mesh.cluster.groups()[&mesh.group].completed[0]));
    assert_eq!(found("v3"), None);
}

#[test]
fn a_change_of_service_outlasts_a_restart_and_ends_with_its_rollback() {
    let (mut mesh, chat) = set_to_chat();
    let group = mesh.group.clone();
    let expected = mesh.cluster.groups()[&group].generation;
    mesh.submit_ok(
        1,
        ClusterCommand::Restart {
            group: group.clone(),
            expected_generation: expected,
            person: String::new(),
            only_node: None,
        },
    );
    mesh.rollout = mesh.cluster.groups()[&group].last_rollout().unwrap();
    mesh.steer(RolloutOperation::Abort).unwrap();
    mesh.roll_out(chat);
    mesh.steer(RolloutOperation::Rollback).unwrap();
    let (verdict, found_on_target) = (Some(RolloutVerdict::RolledBack), [node(1), node(2)].into());
    mesh.submit_ok(
        1,
        ClusterCommand::Decide(Decision {
            verdict,
            already_updated: found_on_target,
            ..mesh.decision()
        }),
    );
    assert_eq!(mesh.cluster.groups()[&group].service, "web".parse().ok());
}

#[test]
fn jobs_stay_with_the_release_that_an_aborted_rollout_has_left_on_all_servers() {
    let mut mesh = TestCluster::new(2, "1");
    let found_on_target = [node(1), node(2)].into();
    mesh.submit_ok(
        1,
        ClusterCommand::Decide(Decision { already_updated: found_on_target, ..mesh.decision() }),
    );
    mesh.steer(RolloutOperation::Abort).unwrap();
    let third = mesh.register_changed(3, |_| {});
    mesh.roll_out(third);
    assert_eq!(mesh.cluster.groups()[&mesh.group].release_in_service(), Some(mesh.new_release));
}

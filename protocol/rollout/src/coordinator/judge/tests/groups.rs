//! Several groups on the same servers, and the end of a group.

use super::*;
use crate::agent::desired_state::DesiredState;
use crate::fleet::command::{Decision, Direction, NewRollout, Verdict};
use crate::fleet::event::Refusal;
use crate::fleet::removed_group::GroupRemoval;

fn staging() -> GroupName {
    "staging".parse().unwrap()
}

fn join_staging() -> Command {
    Command::JoinGroup { group: staging(), ports: Ports::default(), incarnation: Incarnation(1) }
}

/// Returns two servers at the fourth level that are in `web`, whose rollout is under way, and in `staging`.
fn with_staging() -> Lead {
    let mut lead = Lead::new(2, "1");
    lead.mesh.raise_level();
    for number in [1, 2] {
        let (group, release, incarnation) = (staging(), lead.old(), Incarnation(1));
        lead.mesh.ok(number, join_staging());
        lead.mesh.ok(number, Command::Enroll { group, release, rollout: None, incarnation });
        lead.says_in("staging", number, Condition::Available, release);
    }
    lead
}

impl Lead {
    /// Lets each holder of a permit for `web` arrive, until the rollout has had time to end.
    fn rolls_web_out(&mut self) {
        for _ in 0..4 {
            self.passes(2);
            let web = self.mesh.group.clone();
            let permits: Vec<_> = self.mesh.fleet.permits_in(&web).cloned().collect();
            assert!(permits.len() <= 1, "the cap of web still holds: {permits:?}");
            for number in
                [1, 2].into_iter().filter(|it| permits.iter().any(|of| of.node == node(*it)))
            {
                self.arrives(number);
            }
        }
    }

    /// Begins a rollout on `staging`, and returns the server that gets its first permit.
    fn begins_staging(&mut self) -> NodeId {
        let (group, release, person) = (staging(), self.mesh.new, String::new());
        let expected = self.mesh.fleet.groups()[&group].generation;
        let new = NewRollout {
            group,
            release,
            expected,
            direction: Direction::Forward,
            person,
            skips_guard: false,
            allow_downtime: false,
        };
        self.mesh.ok(1, Command::CreateRollout(new));
        self.passes(2);
        self.mesh.fleet.permits_in(&staging()).next().unwrap().node
    }
}

#[test]
fn a_staging_service_that_is_down_holds_up_no_rollout_of_production() {
    let mut lead = with_staging();
    lead.says_in("staging", 2, dead(), lead.old());
    lead.rolls_web_out();
    assert_eq!(lead.rollout().phase, RolloutPhase::Done);
}

#[test]
fn a_permit_that_staging_never_closes_holds_up_no_rollout_of_production() {
    let mut lead = with_staging();
    let stuck = lead.begins_staging();
    lead.rolls_web_out();
    assert_eq!(lead.rollout().phase, RolloutPhase::Done);
    let held = DesiredState::of(&lead.mesh.fleet, stuck).assignments;
    assert!(held[&staging()].held.is_some() && held[&lead.mesh.group].held.is_none());
}

#[test]
fn maintenance_still_fits_the_caps_of_all_groups_of_its_server() {
    let mut lead = with_staging();
    lead.mesh.steer(Order::Abort).unwrap();
    lead.says_in("staging", 2, unready(), lead.old());
    lead.mesh.request_maintenance(1, 1).unwrap();
    lead.passes(5);
    assert!(!lead.mesh.fleet.is_in_maintenance(node(1)), "it has the last service of staging");
    lead.says_in("staging", 2, Condition::Available, lead.old());
    lead.passes(2);
    assert!(lead.mesh.fleet.is_in_maintenance(node(1)));
}

#[test]
fn a_removed_group_comes_back_only_by_an_order_and_after_its_service_has_stopped() {
    let mut lead = with_staging();
    lead.begins_staging();
    let mesh = &mut lead.mesh;
    let order = GroupRemoval::Order { group: staging(), person: String::new() };
    mesh.ok(1, Command::RemoveGroup(order));
    assert_eq!(mesh.fleet.permits_in(&staging()).count(), 0);
    assert_eq!(DesiredState::of(&mesh.fleet, node(2)).removed, [staging()].into());

    let refused = Err(Refusal::GroupRemoved(staging()));
    mesh.ok(1, Command::RemoveGroup(GroupRemoval::Cleared(staging())));
    assert_eq!(mesh.say(1, join_staging()).outcome, refused);
    let (group, change, person) = (staging(), PolicyChange::default(), String::new());
    mesh.ok(1, Command::SetGroup { group, change, person });
    mesh.ok(1, join_staging());
    assert_eq!(mesh.say(2, join_staging()).outcome, refused, "its old service may still run");
    mesh.ok(2, Command::RemoveGroup(GroupRemoval::Cleared(staging())));
    mesh.ok(2, join_staging());
    assert_eq!(mesh.fleet.groups()[&staging()].counted().count(), 0);
}

#[test]
fn a_group_takes_another_service_by_an_order_and_can_return_to_the_first() {
    let mut mesh = Mesh::new(2, "1");
    mesh.raise_level();
    mesh.complete();
    let (first, group) = (mesh.new, mesh.group.clone());
    let chat = mesh.register_changed(1, |header| header.service = "chat".parse().unwrap());
    let forward = |mesh: &Mesh| NewRollout { direction: Direction::Forward, ..mesh.rollback(chat) };
    let refusal = mesh.say(1, Command::CreateRollout(forward(&mesh))).outcome.unwrap_err();
    assert!(refusal.to_string().ends_with("baton group set web --service chat"), "{refusal}");

    let change = PolicyChange { service: "chat".parse().ok(), ..PolicyChange::default() };
    mesh.ok(1, Command::SetGroup { group: group.clone(), change, person: String::new() });
    mesh.roll_out(chat);
    mesh.complete();
    mesh.ok(1, Command::CreateRollout(mesh.rollback(first)));
    assert_eq!(mesh.fleet.groups()[&group].service, "web".parse().ok());
}

/// Returns a group that has completed v1 and v2 of `web` and now takes `chat`, with a release v2 of that.
fn set_to_chat() -> (Mesh, ReleaseId) {
    let mut mesh = Mesh::new(2, "1");
    mesh.raise_level();
    mesh.complete();
    let chat = mesh.register_changed(1, |header| {
        header.service = "chat".parse().unwrap();
        header.version = "v2".parse().unwrap();
    });
    let change = PolicyChange { service: "chat".parse().ok(), ..PolicyChange::default() };
    mesh.ok(1, Command::SetGroup { group: mesh.group.clone(), change, person: String::new() });
    (mesh, chat)
}

#[test]
fn a_rollback_finds_the_releases_of_the_earlier_service() {
    let (mut mesh, chat) = set_to_chat();
    mesh.roll_out(chat);
    mesh.complete();
    let found = |version: &str| mesh.fleet.earlier_release(&mesh.group, version);
    assert_eq!(found("v2"), Some(mesh.new), "both services have this version");
    assert_eq!(found("v1"), Some(mesh.fleet.groups()[&mesh.group].completed[0]));
    assert_eq!(found("v3"), None);
}

#[test]
fn a_change_of_service_outlasts_a_restart_and_ends_with_its_rollback() {
    let (mut mesh, chat) = set_to_chat();
    let group = mesh.group.clone();
    let expected = mesh.fleet.groups()[&group].generation;
    mesh.ok(
        1,
        Command::Restart { group: group.clone(), expected, person: String::new(), only: None },
    );
    mesh.rollout = mesh.fleet.groups()[&group].last_rollout().unwrap();
    mesh.steer(Order::Abort).unwrap();
    mesh.roll_out(chat);
    mesh.steer(Order::Rollback).unwrap();
    let (verdict, found_on_target) = (Some(Verdict::RolledBack), [node(1), node(2)].into());
    mesh.ok(1, Command::Decide(Decision { verdict, found_on_target, ..mesh.decision() }));
    assert_eq!(mesh.fleet.groups()[&group].service, "web".parse().ok());
}

#[test]
fn jobs_stay_with_the_release_that_an_aborted_rollout_has_left_on_all_servers() {
    let mut mesh = Mesh::new(2, "1");
    mesh.raise_level();
    let found_on_target = [node(1), node(2)].into();
    mesh.ok(1, Command::Decide(Decision { found_on_target, ..mesh.decision() }));
    mesh.steer(Order::Abort).unwrap();
    let third = mesh.register_changed(3, |_| {});
    mesh.roll_out(third);
    assert_eq!(mesh.fleet.groups()[&mesh.group].release_in_service(), Some(mesh.new));
}

//! Maintenance and upgrades of baton, beside a rollout.

use super::*;
use crate::coordinator::maintenance::judge;
use crate::fleet::maintenance::WorkState;
use crate::released_text::UPGRADE;

#[test]
fn maintenance_and_a_rollout_take_turns() {
    let mut lead = Lead::new(4, "1");
    lead.mesh.request_maintenance(3, 1).unwrap();
    lead.mesh.request_maintenance(4, 2).unwrap();
    let works_on = |lead: &Lead| lead.mesh.fleet.permits().values().any(|it| it.step().is_none());
    lead.passes(1);
    assert!(works_on(&lead) && lead.mesh.fleet.permit_of(node(3)).is_some(), "the oldest request");
    lead.mesh.report_work(3, WorkState::Returned);
    lead.passes(1);
    let [(holder, _)] = lead.holders()[..] else { panic!("it is the turn of the rollout") };
    assert!(!works_on(&lead));
    let permit = lead.mesh.fleet.permit_of(holder).unwrap().id;
    let number = (1..=4).find(|number| node(*number) == holder).unwrap();
    let (incarnation, proof) = (Incarnation(1), CloseProof::NeverBegan);
    lead.mesh.ok(number, Command::Close { permit, incarnation, proof });
    lead.passes(1);
    assert!(works_on(&lead) && lead.mesh.fleet.permit_of(node(4)).is_some());
}

#[test]
fn a_restarted_daemon_goes_on_with_its_maintenance_while_another_server_is_ill() {
    let mut lead = Lead::new(4, "1");
    lead.mesh.complete();
    let release = lead.old();
    (1..=4).for_each(|number| lead.says(number, Condition::Available, release));
    let (group, incarnation) = (lead.mesh.group.clone(), Incarnation(1));
    lead.mesh.ok(1, Command::WatchBalancer { group, on: true, incarnation });
    lead.listed = Some(vec![1, 2, 3, 4]);
    lead.mesh.request_maintenance(3, 1).unwrap();
    lead.passes(2);
    let permit = lead.mesh.permit(3);
    lead.mesh.begin(3).unwrap();
    lead.says(2, unready(), release);
    lead.passes(2);
    let may_begin =
        |lead: &Lead| lead.coordinator.may_begin(lead.now, &lead.mesh.fleet, node(3), permit);
    assert!(!may_begin(&lead), "the balancer still sends to the server");
    lead.listed = Some(vec![1, 2, 4]);
    lead.passes(2);
    assert!(may_begin(&lead));
}

#[test]
fn maintenance_that_waits_for_a_ready_server_names_the_balancer() {
    let mut lead = Lead::new(4, "1");
    lead.mesh.complete();
    let release = lead.old();
    (1..=4).for_each(|number| lead.says(number, Condition::Available, release));
    let (group, incarnation) = (lead.mesh.group.clone(), Incarnation(1));
    lead.mesh.ok(1, Command::WatchBalancer { group, on: true, incarnation });
    lead.listed = Some(vec![1, 3, 4]);
    lead.passes(2);
    lead.mesh.request_maintenance(3, 1).unwrap();
    lead.passes(2);
    let request = lead.mesh.fleet.waiting()[&node(3)].clone();
    let (fleet, evidence) = (&lead.mesh.fleet, lead.coordinator.evidence());
    let obstacle = judge(lead.now, fleet, evidence, node(3), &request).unwrap_err();
    assert!(obstacle.contains("n2 is ready, but n1's balancer"), "{obstacle}");
}

#[test]
fn maintenance_waits_for_broken_servers_and_names_them() {
    let mut lead = Lead::new(4, "1");
    lead.mesh.complete();
    let release = lead.old();
    (1..=4).for_each(|number| lead.says(number, Condition::Available, release));
    lead.says(2, unready(), release);
    lead.mesh.request_maintenance(1, 1).unwrap();
    lead.passes(2);
    let request = lead.mesh.fleet.waiting()[&node(1)].clone();
    let (fleet, evidence) = (&lead.mesh.fleet, lead.coordinator.evidence());
    let obstacle = judge(lead.now, fleet, evidence, node(1), &request).unwrap_err();
    let expected = "1 of web may be out of service at once, and n2 is not ready: status 503";
    assert_eq!(obstacle, expected);
    lead.says(2, Condition::Available, release);
    lead.passes(1);
    assert!(lead.mesh.fleet.waiting().is_empty());
}

#[test]
fn an_upgrade_of_baton_and_a_rollout_wait_for_each_other() {
    let mut lead = Lead::new(9, "3");
    let (work, person) = (format!("{UPGRADE}0.2.0"), "ann".to_owned());
    let request =
        Command::RequestMaintenance { node: node(9), work, person, ends_boot: None, kind: None };
    lead.mesh.ask(1, 1, request).outcome.unwrap();
    lead.passes(3);
    assert!(!lead.mesh.fleet.is_in_maintenance(node(9)), "the cap has room, but a rollout moves");

    let (first, _) = lead.holders()[0];
    let number = (1..=9).find(|number| node(*number) == first).unwrap();
    lead.mesh.steer(Order::Abort).unwrap();
    lead.mesh.close(number, number, CloseProof::NeverBegan).unwrap();
    lead.passes(3);
    assert!(lead.mesh.fleet.is_in_maintenance(node(9)));

    lead.mesh.begin(9).unwrap();
    lead.mesh.roll_out(lead.mesh.new);
    lead.passes(15);
    assert_eq!(lead.mesh.fleet.permits().len(), 1);
    let phase = &lead.rollout().phase;
    assert!(
        matches!(phase, RolloutPhase::Blocked { reason, .. } if reason.contains(UPGRADE)),
        "{phase:?}"
    );
    lead.mesh.report_work(9, WorkState::Failed { reason: "exit code 1".to_owned() });
    lead.passes(2);
    assert_eq!(lead.mesh.fleet.permits().len(), 2, "a failed upgrade only counts under the cap");
}

#[test]
fn a_rollback_waits_for_no_upgrade_but_shares_the_cap_with_it() {
    let mut lead = Lead::new(9, "3");
    let (old, new) = (lead.old(), lead.mesh.new);
    (1..=9).for_each(|number| lead.says(number, Condition::Available, new));
    lead.mesh.complete();
    let (work, person) = (format!("{UPGRADE}0.2.0"), "ann".to_owned());
    let request =
        Command::RequestMaintenance { node: node(9), work, person, ends_boot: None, kind: None };
    lead.mesh.ask(1, 1, request).outcome.unwrap();
    lead.passes(3);
    lead.mesh.begin(9).unwrap();

    lead.mesh.ok(1, Command::CreateRollout(lead.mesh.rollback(old)));
    lead.passes(3);
    assert!(lead.mesh.fleet.is_in_maintenance(node(9)));
    assert_eq!(lead.mesh.fleet.permits().len(), 3);
}

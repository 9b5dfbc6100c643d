//! When a rollout counts as blocked, and what it then names.

use super::*;

/// Operators would learn to ignore a warning that appears in every rollout.
#[test]
fn a_rollout_is_not_blocked_while_a_server_only_takes_its_time() {
    let mut lead = Lead::new(8, "1");
    lead.passes(2);
    let [(first, _)] = lead.holders()[..] else { panic!("{:?}", lead.holders()) };
    let number = (1..=8).find(|number| node(*number) == first).unwrap();
    lead.starts(number);
    lead.passes(20);
    assert_eq!(lead.rollout().phase, RolloutPhase::Forward, "it is starting");
    lead.says(number, Condition::Settling, lead.mesh.new);
    lead.passes(20);
    assert_eq!(lead.rollout().phase, RolloutPhase::Forward, "min_healthy is not over");
    lead.says(number, Condition::AwaitsBalancer, lead.mesh.new);
    lead.passes(20);
    assert!(
        matches!(lead.rollout().phase, RolloutPhase::Blocked { .. }),
        "a person may have to help"
    );
    lead.says(number, Condition::Settling, lead.mesh.new);
    lead.passes(2);
    assert_eq!(lead.rollout().phase, RolloutPhase::Forward);
}

#[test]
fn a_busy_disk_blocks_a_rollout_only_after_minutes() {
    // Before the permit the server links the files, and with the permit it checks them.
    for is_staged in [false, true] {
        let mut lead = Lead::new(2, "1");
        lead.awaits_disk.insert(lead.mesh.new);
        lead.gone.extend((!is_staged).then_some(lead.mesh.new));
        lead.passes(290);
        assert_eq!(lead.rollout().phase, RolloutPhase::Forward);
        assert_eq!(lead.holders().len(), usize::from(is_staged));
        lead.passes(20);
        let RolloutPhase::Blocked { reason, .. } = &lead.rollout().phase else {
            panic!("{:?}", lead.rollout())
        };
        assert!(reason.contains("being written or checked on n2; n1"), "{reason}");
    }
}

#[test]
fn a_transfer_gets_its_ten_seconds_after_the_work_of_a_disk() {
    let mut lead = Lead::new(2, "1");
    lead.awaits_disk.insert(lead.mesh.new);
    lead.gone.insert(lead.mesh.new);
    lead.passes(30);
    lead.awaits_disk.clear();
    lead.passes(8);
    assert_eq!(lead.rollout().phase, RolloutPhase::Forward);
    lead.passes(5);
    assert!(matches!(lead.rollout().phase, RolloutPhase::Blocked { .. }));
}

/// The permit could never close: the balancer does not send to this server.
#[test]
fn a_server_that_the_balancer_does_not_have_gets_no_permit_and_is_named_with_what_adds_it() {
    let mut lead = Lead::new(4, "1");
    let (group, incarnation) = (lead.mesh.group.clone(), Incarnation(1));
    lead.mesh.ok(1, Command::WatchBalancer { group, on: true, incarnation });
    lead.listed = Some(vec![1, 2, 3]);
    lead.handle(Input::Changed { roster: false });
    lead.passes(15);
    assert_eq!(lead.holders(), []);
    let RolloutPhase::Blocked { reason, .. } = &lead.rollout().phase else {
        panic!("{:?}", lead.rollout())
    };
    assert!(reason.contains("no server n4; to add it, on n1: baton lb haproxy -g web"), "{reason}");
    lead.listed = Some(vec![1, 2, 3, 4]);
    lead.passes(2);
    assert_eq!(lead.holders().len(), 1, "it goes on by itself");
}

#[test]
fn a_way_back_that_is_blocked_says_by_whom() {
    let mut lead = Lead::new(8, "1");
    lead.passes(2);
    let [(lost, _)] = lead.holders()[..] else { panic!("{:?}", lead.holders()) };
    let number = (1..=8).find(|number| node(*number) == lost).unwrap();
    lead.mesh.begin(number).unwrap();
    lead.silent.insert(lost);
    let (group, rollout, person) = (lead.mesh.group.clone(), lead.mesh.rollout, String::new());
    let order = Order::Rollback;
    lead.mesh.ok(1, Command::Steer { group, rollout, stage: 0, order, person });
    lead.handle(Input::Changed { roster: true });
    lead.passes(15);
    let RolloutPhase::Blocked { reason, back } = &lead.rollout().phase else {
        panic!("{:?}", lead.rollout())
    };
    assert!(reason.contains(&format!("n{number} holds permit")), "{reason}");
    assert!(reason.contains("--fenced --reason"), "a command that can be typed: {reason}");
    assert!(back.is_some(), "it is on its way back still");
}

#[test]
fn what_blocks_a_rollout_is_a_node_that_is_there_twice_also_where_one_of_the_two_serves() {
    let mut lead = Lead::new(4, "1");
    for number in 2..=4 {
        lead.says(number, Condition::Dead { reason: String::new() }, lead.old());
    }
    lead.mesh.ok(1, Command::Live { incarnation: Incarnation(2) });
    lead.handle(Input::Changed { roster: true });
    lead.passes(2);
    for number in 2..=4 {
        lead.says(number, Condition::Available, lead.mesh.new);
        if lead.holders().iter().any(|(holder, _)| *holder == node(number)) {
            lead.arrives(number);
        }
        lead.passes(2);
    }
    for _ in 0..20 {
        lead.passes(1); // from the older incarnation
        let young = Report { incarnation: Incarnation(2), ..lead.report(node(1)) };
        lead.handle(Input::Report(node(1), young));
    }
    let RolloutPhase::Blocked { reason, .. } = &lead.rollout().phase else {
        panic!("{:?}", lead.rollout())
    };
    assert!(reason.starts_with("n1 is there twice"), "{reason}");
}

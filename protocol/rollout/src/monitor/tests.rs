//! Events that an observer finds.

use core::time::Duration;

use super::event::Event;
use super::observer::{Observer, Presence, Silence};
use crate::fleet::command::{Command, Decision, Order, Verdict};
use crate::fleet::maintenance::WorkState;
use crate::fleet::tests::{Mesh, node};
use baton_base::time::UnixTime;

const NOW: UnixTime = UnixTime(100);
const MINUTE: Duration = Duration::from_secs(60);

/// Mesh of three during a rollout, and its observer.
fn observed() -> (Mesh, Observer) {
    let mesh = Mesh::new(3, "1");
    let observer = Observer::new(&mesh.fleet, NOW);
    (mesh, observer)
}

fn kinds(events: &[Event]) -> Vec<String> {
    events.iter().map(|event| event.kind.to_string()).collect()
}

fn pronounce(mesh: &mut Mesh, verdict: Verdict) {
    mesh.ok(1, Command::Decide(Decision { verdict: Some(verdict), ..mesh.decision() }));
}

#[test]
fn a_pause_is_told_at_once_after_an_hour_and_then_daily() {
    let (mut mesh, mut observer) = observed();
    assert_eq!(observer.observe_log(&mesh.fleet, NOW), []);
    pronounce(&mut mesh, Verdict::Pause { hold: None, reason: "awaits an approval".to_owned() });
    let mut told = Vec::new();
    for minute in 0..50 * 60 {
        let events = observer.observe_log(&mesh.fleet, UnixTime(NOW.0 + minute * 60));
        told.extend(events.into_iter().map(|event| (minute / 60, event)));
    }
    assert_eq!(told.iter().map(|(hour, _)| *hour).collect::<Vec<_>>(), [0, 1, 25, 49]);
    assert!(told[2].1.summary.ends_with("still waits for you, after 25 h"), "{told:?}");
    assert_eq!(told[2].1.detail.as_deref(), Some("awaits an approval"));
    assert_ne!(told[1].1.key, told[2].1.key);
    mesh.steer(Order::Resume).unwrap();
    assert_eq!(kinds(&observer.observe_log(&mesh.fleet, NOW)), ["rollout-resumed"]);
}

#[test]
fn a_blocked_rollout_is_told_once_although_its_reason_changes() {
    let (mut mesh, mut observer) = observed();
    let mut events = Vec::new();
    for reason in ["n2 is silent", "n2 is not ready"] {
        pronounce(&mut mesh, Verdict::Block { hold: None, reason: reason.to_owned() });
        events.extend(observer.observe_log(&mesh.fleet, NOW));
    }
    assert_eq!(kinds(&events), ["rollout-waiting"]);
    for verdict in
        [Verdict::Unblock, Verdict::Block { hold: None, reason: "n2 is silent".to_owned() }]
    {
        pronounce(&mut mesh, verdict);
        events.extend(observer.observe_log(&mesh.fleet, NOW));
    }
    assert_eq!(kinds(&events), ["rollout-waiting", "rollout-resumed", "rollout-waiting"]);
    assert_ne!(events[0].key, events[2].key, "the second blockage is notified, too");
}

#[test]
fn a_node_that_was_away_finds_the_same_ends_and_beginnings() {
    let (mut mesh, mut observer) = observed();
    let (stored, old) = (serde_json::to_string(&observer).unwrap(), mesh.fleet.clone());
    pronounce(&mut mesh, Verdict::Rollback { reason: "n1 failed".to_owned() });
    assert_eq!(kinds(&observer.observe_log(&mesh.fleet, NOW)), ["rolling-back"]);
    pronounce(&mut mesh, Verdict::RolledBack);
    let mut events = observer.observe_log(&mesh.fleet, NOW);
    mesh.roll_out(mesh.new);
    mesh.complete();
    events.extend(observer.observe_log(&mesh.fleet, NOW));
    assert_eq!(kinds(&events), ["rolled-back", "rollout-started", "rollout-done"]);
    assert_eq!(events[0].detail.as_deref(), Some("n1 failed"));

    let mut restarted: Observer = serde_json::from_str(&stored).unwrap();
    assert_eq!(restarted.observe_log(&mesh.fleet, UnixTime(999)), events);
    assert_eq!(restarted.observe_log(&old, NOW), [], "an older copy of the log is no news");
}

#[test]
fn members_and_their_maintenance_are_told() {
    let (mut mesh, mut observer) = observed();
    mesh.admit(4);
    mesh.request_maintenance(2, 1).unwrap();
    mesh.grant_maintenance(2, &[], &[]).unwrap();
    mesh.begin(2).unwrap();
    mesh.report_work(2, WorkState::Failed { reason: "exit code 100".to_owned() });
    let events = observer.observe_log(&mesh.fleet, NOW);
    assert_eq!(kinds(&events), ["server-joined", "maintenance-started", "maintenance-failed"]);
    assert!(events[2].detail.as_ref().unwrap().ends_with("baton return n2"), "{events:?}");
    mesh.ok(1, Command::Remove { node: node(4), person: String::new() });
    let events = observer.observe_log(&mesh.fleet, NOW);
    assert_eq!(
        events.iter().map(|it| &it.summary).collect::<Vec<_>>(),
        ["n4 was removed from the mesh"]
    );
}

#[test]
fn a_server_is_lost_once_whoever_leads_and_not_while_it_reboots() {
    let (mut mesh, mut observer) = observed();
    mesh.request_maintenance(3, 1).unwrap();
    mesh.grant_maintenance(3, &[], &[]).unwrap();
    let mut told = |presence: Presence| {
        let events = observer.observe_presence((&mesh.fleet, node(1)), &presence, MINUTE, NOW);
        events.into_iter().map(|event| event.summary).collect::<Vec<_>>().join("; ")
    };
    let no_leader = |length| Presence::NoLeader { length, missing: Vec::new() };
    let silent = |number, occasion, length| {
        Presence::Known(vec![Silence { node: node(number), occasion, length }])
    };
    assert_eq!(told(silent(2, 1, MINUTE / 2)), "");
    assert_eq!(told(silent(2, 1, MINUTE)), "n2 is lost");
    assert_eq!(told(no_leader(MINUTE / 2)), "");
    assert_eq!(told(no_leader(MINUTE)), "n1 reaches no leader");
    assert_eq!(told(no_leader(MINUTE * 2)), "");
    assert_eq!(told(silent(2, 7, Duration::ZERO)), "n1 reaches a leader again");
    assert_eq!(told(silent(2, 7, MINUTE)), "");
    assert_eq!(told(silent(3, 8, MINUTE * 5)), "n2 answers again");
    assert_eq!(told(silent(3, 8, MINUTE * 15)), "n3 is lost");
}

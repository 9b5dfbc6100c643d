//! Tests of the events that an observer detects.

mod certificates;

use core::time::Duration;

use super::event::MonitorEvent;
use super::observer::{MemberReachability, Observer};
use baton_base::time::UnixTime;
use baton_rollout::health::leader::reports::MemberOutage;
use baton_rollout::log::command::{ClusterCommand, Decision, RolloutOperation, RolloutVerdict};
use baton_rollout::maintenance::state::WorkState;
use baton_rollout::tests::{TestCluster, node};

const NOW: UnixTime = UnixTime(100);
const MINUTE: Duration = Duration::from_secs(60);

/// Mesh of three during a rollout, and its observer.
fn mesh_with_observer() -> (TestCluster, Observer) {
    let mesh = TestCluster::new(3, "1");
    let observer = Observer::new(&mesh.cluster, NOW);
    (mesh, observer)
}

fn kinds(events: &[MonitorEvent]) -> Vec<String> {
    events.iter().map(|event| event.kind.to_string()).collect()
}

fn commit_verdict(mesh: &mut TestCluster, verdict: RolloutVerdict) {
    mesh.submit_ok(
        1,
        ClusterCommand::Decide(Decision { verdict: Some(verdict), ..mesh.decision() }),
    );
}

#[test]
fn pause_is_reported_at_once_after_an_hour_and_then_daily() {
    let (mut mesh, mut observer) = mesh_with_observer();
    assert_eq!(observer.observe_log(&mesh.cluster, NOW), []);
    commit_verdict(
        &mut mesh,
        RolloutVerdict::Pause {
            hold: None,
            fixes: Vec::new(),
            reason: "awaits an approval".to_owned(),
        },
    );
    let mut reported = Vec::new();
    for minute in 0..50 * 60 {
        let events = observer.observe_log(&mesh.cluster, UnixTime(NOW.0 + minute * 60));
        reported.extend(events.into_iter().map(|event| (minute / 60, event)));
    }
    assert_eq!(reported.iter().map(|(hour, _)| *hour).collect::<Vec<_>>(), [0, 1, 25, 49]);
    assert!(reported[2].1.summary.ends_with("still waits for you, after 25 h"), "{reported:?}");
    assert_eq!(reported[2].1.detail.as_deref(), Some("awaits an approval"));
    assert_ne!(reported[1].1.key, reported[2].1.key);
    mesh.steer(RolloutOperation::Resume).unwrap();
    assert_eq!(kinds(&observer.observe_log(&mesh.cluster, NOW)), ["rollout-resumed"]);
}

#[test]
fn blocked_rollout_is_reported_once_although_its_reason_changes() {
    let (mut mesh, mut observer) = mesh_with_observer();
    let mut events = Vec::new();
    for reason in ["n2 is silent", "n2 is not ready"] {
        commit_verdict(
            &mut mesh,
            RolloutVerdict::Block { hold: None, fixes: Vec::new(), reason: reason.to_owned() },
        );
        events.extend(observer.observe_log(&mesh.cluster, NOW));
    }
    assert_eq!(kinds(&events), ["rollout-waiting"]);
    for verdict in [
        RolloutVerdict::Unblock,
        RolloutVerdict::Block { hold: None, fixes: Vec::new(), reason: "n2 is silent".to_owned() },
    ] {
        commit_verdict(&mut mesh, verdict);
        events.extend(observer.observe_log(&mesh.cluster, NOW));
    }
    assert_eq!(kinds(&events), ["rollout-waiting", "rollout-resumed", "rollout-waiting"]);
    assert_ne!(events[0].key, events[2].key, "the second blockage is notified, too");
}

#[test]
fn restarted_observer_catches_up_on_missed_starts_and_ends() {
    let (mut mesh, mut observer) = mesh_with_observer();
    let (stored, old) = (serde_json::to_string(&observer).unwrap(), mesh.cluster.clone());
    commit_verdict(&mut mesh, RolloutVerdict::Rollback { reason: "n1 failed".to_owned() });
    assert_eq!(kinds(&observer.observe_log(&mesh.cluster, NOW)), ["rolling-back"]);
    commit_verdict(&mut mesh, RolloutVerdict::RolledBack);
    let mut events = observer.observe_log(&mesh.cluster, NOW);
    mesh.roll_out(mesh.new_release);
    mesh.complete();
    events.extend(observer.observe_log(&mesh.cluster, NOW));
    assert_eq!(kinds(&events), ["rolled-back", "rollout-started", "rollout-done"]);
    assert_eq!(events[0].detail.as_deref(), Some("n1 failed"));

    let mut restarted: Observer = serde_json::from_str(&stored).unwrap();
    assert_eq!(restarted.observe_log(&mesh.cluster, UnixTime(999)), events);
    assert_eq!(restarted.observe_log(&old, NOW), [], "an older copy of the log is no news");
}

#[test]
fn membership_and_maintenance_are_reported() {
    let (mut mesh, mut observer) = mesh_with_observer();
    mesh.admit(4);
    mesh.request_maintenance(2, 1).unwrap();
    mesh.grant_maintenance(2, &[], &[]).unwrap();
    mesh.begin(2).unwrap();
    mesh.report_work(2, WorkState::Failed { reason: "exit code 100".to_owned() });
    let events = observer.observe_log(&mesh.cluster, NOW);
    assert_eq!(kinds(&events), ["server-joined", "maintenance-started", "maintenance-failed"]);
    assert!(events[2].detail.as_ref().unwrap().ends_with("baton return n2"), "{events:?}");
    mesh.submit_ok(1, ClusterCommand::Remove { node: node(4), person: String::new() });
    let events = observer.observe_log(&mesh.cluster, NOW);
    assert_eq!(
        events.iter().map(|it| &it.summary).collect::<Vec<_>>(),
        ["n4 was removed from the mesh"]
    );
}

#[test]
fn lost_server_is_reported_once_across_leaders_and_not_during_a_reboot() {
    let (mut mesh, mut observer) = mesh_with_observer();
    mesh.request_maintenance(3, 1).unwrap();
    mesh.grant_maintenance(3, &[], &[]).unwrap();
    let mut reported = |presence: MemberReachability| {
        let events =
            observer.observe_reachability((&mesh.cluster, node(1)), &presence, MINUTE, NOW);
        events.into_iter().map(|event| event.summary).collect::<Vec<_>>().join("; ")
    };
    let no_leader =
        |length| MemberReachability::NoLeader { duration: length, missing_voters: Vec::new() };
    let silent = |number, occasion, length| {
        MemberReachability::Known(vec![MemberOutage {
            node: node(number),
            outage_id: occasion,
            duration: length,
        }])
    };
    assert_eq!(reported(silent(2, 1, MINUTE / 2)), "");
    assert_eq!(reported(silent(2, 1, MINUTE)), "n2 is lost");
    assert_eq!(reported(no_leader(MINUTE / 2)), "");
    assert_eq!(reported(no_leader(MINUTE)), "n1 reaches no leader");
    assert_eq!(reported(no_leader(MINUTE * 2)), "");
    assert_eq!(reported(silent(2, 7, Duration::ZERO)), "n1 reaches a leader again");
    assert_eq!(reported(silent(2, 7, MINUTE)), "");
    assert_eq!(reported(silent(3, 8, MINUTE * 5)), "n2 answers again");
    assert_eq!(reported(silent(3, 8, MINUTE * 15)), "n3 is lost");
}

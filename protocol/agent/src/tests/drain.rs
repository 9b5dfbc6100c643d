//! Tests of how a drain ends while connections stay open. The default timeout is 30 s.

use super::holder::{Holder, PERMIT};
use super::web;
use crate::Input;
use crate::controller::{BalancerInstruction, ServiceAction};
use crate::service::ServiceEvent;
use baton_base::id::{Round, Term};
use baton_base::slot::Slot;
use baton_spec::service::parse;
use baton_traffic::balancer::reading::{AgentCheckState, InstanceTraffic, TrafficUpdate};

const STREAMS: InstanceTraffic = InstanceTraffic::Nowhere { sessions: 6, waiting: 0 };

/// Creates a holder that has begun to drain a release whose `baton.toml` does not name the port.
fn draining(watched: bool, drain: &str) -> Holder {
    let text =
        format!("[run]\ncommand = ['./web']\n[ready]\ncommand = ['./check']\n[drain]\n{drain}");
    let mut holder = Holder::with_spec(None, parse(&text).unwrap().spec.as_ref());
    (holder.assignment.is_watched, holder.assignment.has_port) = (watched, true);
    holder.sync_log();
    holder.find_running(Some(Holder::old_release()));
    holder.grant();
    holder.echo_begin();
    holder.persist_journal(0);
    assert!(holder.has_drained());
    holder
}

/// Lets seconds pass in which the balancer is seen with this traffic.
fn run_with_traffic(holder: &mut Holder, traffic: InstanceTraffic, seconds: u64) {
    let round = Round { term: Term(1), number: 1 };
    let update =
        TrafficUpdate { traffic: [traffic; 2], round, agent_check: AgentCheckState::Works };
    for _ in 0..seconds {
        holder.handle(Input::TrafficUpdate(Some(PERMIT), web(), update));
        holder.run_seconds(1);
    }
}

fn stops(holder: &Holder) -> bool {
    holder.actions.contains(&ServiceAction::Stop)
}

#[test]
fn timeout_starts_when_the_balancer_stops_sending() {
    let mut holder = draining(true, "");
    run_with_traffic(&mut holder, InstanceTraffic::Everywhere, 20);
    run_with_traffic(&mut holder, STREAMS, 29);
    assert!(!stops(&holder));
    let waits = holder.condition().unwrap().describe();
    assert_eq!(waits, "draining: open connections get up to 30s");
    run_with_traffic(&mut holder, STREAMS, 2);
    assert!(stops(&holder) && !holder.has_failed());
    assert_eq!(holder.condition().unwrap().left_open(), Some(6));
}

#[test]
fn requests_that_a_reloaded_balancer_has_sent_get_the_whole_timeout() {
    let mut holder = draining(true, "");
    run_with_traffic(&mut holder, STREAMS, 25);
    run_with_traffic(&mut holder, InstanceTraffic::Everywhere, 1);
    run_with_traffic(&mut holder, STREAMS, 29);
    assert!(!stops(&holder));
    run_with_traffic(&mut holder, STREAMS, 2);
    assert!(stops(&holder));
}

#[test]
fn a_balancer_that_sends_again_and_again_fails_the_drain() {
    let mut holder = draining(true, "");
    for _ in 0..4 {
        run_with_traffic(&mut holder, STREAMS, 20);
        run_with_traffic(&mut holder, InstanceTraffic::Everywhere, 1);
    }
    assert!(holder.has_failed() && !stops(&holder));
}

#[test]
fn connections_at_the_port_of_the_group_are_waited_for() {
    let mut holder = draining(false, "");
    holder.run_seconds(1);
    holder.report_connections(1, None);
    holder.run_seconds(20);
    assert!(!stops(&holder));
    holder.report_connections(0, None);
    assert!(stops(&holder));
    assert_eq!(holder.condition().unwrap().left_open(), None);
}

#[test]
fn one_late_connection_only_delays_the_stop() {
    let mut holder = draining(false, "");
    holder.report_connections(5, None);
    holder.run_seconds(29);
    for age in 0..5 {
        holder.report_connections(6, Some(age));
        holder.run_seconds(1);
    }
    assert!(!stops(&holder));
    holder.report_connections(6, Some(5));
    assert!(stops(&holder) && !holder.has_failed());
}

#[test]
fn connections_that_keep_arriving_from_an_unread_balancer_fail_the_drain() {
    let mut holder = draining(false, "");
    for second in 0..41 {
        holder.report_connections(3, Some(second % 4));
        holder.run_seconds(1);
    }
    assert!(holder.has_failed() && !stops(&holder));
}

#[test]
fn the_open_probes_of_a_service_that_hangs_do_not_fail_its_drain() {
    let mut holder = draining(false, "");
    for _ in 0..32 {
        holder.fail_probe();
        holder.report_connections(1, Some(1));
        holder.run_seconds(1);
    }
    assert!(stops(&holder) && !holder.has_failed());
}

#[test]
fn a_timeout_of_zero_waits_for_no_connection() {
    assert!(stops(&draining(false, "timeout = '0s'")));
}

#[test]
fn release_can_keep_its_connections_except_in_a_rollback() {
    for goes_back in [false, true] {
        let mut holder = draining(true, "on_timeout = 'fail'");
        holder.assignment.held_permit.as_mut().unwrap().is_rollback = goes_back;
        holder.sync_log();
        run_with_traffic(&mut holder, STREAMS, 32);
        assert_eq!((stops(&holder), holder.has_failed()), (goes_back, !goes_back));
    }
}

#[test]
fn files_switch_without_a_drain_and_go_down_on_a_failed_probe() {
    let mut holder = Holder::with_spec(None, parse("[files]").unwrap().spec.as_ref());
    holder.sync_log();
    holder.find_running(Some(Holder::old_release()));
    holder.grant();
    holder.echo_begin();
    holder.persist_journal(0);
    holder.persist_journal(1);
    let release = Holder::new_release();
    assert!(holder.actions.contains(&ServiceAction::Start { release }));
    holder.handle(Input::Service(Slot::First.with_name(&web()), ServiceEvent::Started { release }));
    assert!(!holder.has_drained() && !stops(&holder));
    holder.fail_probe();
    let is_down = |action: &ServiceAction| {
        matches!(action, ServiceAction::Balance(BalancerInstruction::Down { .. }))
    };
    assert!(holder.actions.iter().any(is_down), "{:?}", holder.actions);
}

//! End of a drain while connections stay open, with the default timeout of 30 s.

use super::holder::{Holder, PERMIT};
use super::web;
use crate::agent::Input;
use crate::agent::balancer::{AgentLink, Traffic, TrafficUpdate};
use crate::agent::controller::{Balance, ServiceAction};
use crate::agent::service::ServiceEvent;
use crate::slot::Slot;
use baton_base::id::{Round, Term};
use baton_spec::service::parse;

const STREAMS: Traffic = Traffic::Nowhere { sessions: 6, waiting: 0 };

/// Creates a holder that has begun to drain a release whose `baton.toml` does not name the port.
fn draining(watched: bool, drain: &str) -> Holder {
    let text =
        format!("[run]\ncommand = ['./web']\n[ready]\ncommand = ['./check']\n[drain]\n{drain}");
    let mut holder = Holder::of(None, parse(&text).unwrap().spec.as_ref());
    (holder.assignment.watched, holder.assignment.has_port) = (watched, true);
    holder.told();
    holder.runs(Some(Holder::old()));
    holder.granted();
    holder.echoed();
    holder.confirmed(0);
    assert!(holder.drains());
    holder
}

/// Lets seconds pass in which the balancer is seen with this traffic.
fn sees(holder: &mut Holder, traffic: Traffic, seconds: u64) {
    let round = Round { term: Term(1), number: 1 };
    let update = TrafficUpdate { traffic: [traffic; 2], round, agent: AgentLink::Works };
    for _ in 0..seconds {
        holder.take(Input::TrafficUpdate(Some(PERMIT), web(), update));
        holder.passes(1);
    }
}

fn stops(holder: &Holder) -> bool {
    holder.actions.contains(&ServiceAction::Stop)
}

#[test]
fn the_timeout_counts_from_the_moment_at_which_the_balancer_stops_sending() {
    let mut holder = draining(true, "");
    sees(&mut holder, Traffic::Everywhere, 20);
    sees(&mut holder, STREAMS, 29);
    assert!(!stops(&holder));
    let waits = holder.condition().unwrap().in_words();
    assert_eq!(waits, "draining: open connections get up to 30s");
    sees(&mut holder, STREAMS, 2);
    assert!(stops(&holder) && !holder.failed());
    assert_eq!(holder.condition().unwrap().left_open(), Some(6));
}

#[test]
fn requests_that_a_reloaded_balancer_has_sent_get_the_whole_timeout() {
    let mut holder = draining(true, "");
    sees(&mut holder, STREAMS, 25);
    sees(&mut holder, Traffic::Everywhere, 1);
    sees(&mut holder, STREAMS, 29);
    assert!(!stops(&holder));
    sees(&mut holder, STREAMS, 2);
    assert!(stops(&holder));
}

#[test]
fn a_balancer_that_sends_again_and_again_fails_the_drain() {
    let mut holder = draining(true, "");
    for _ in 0..4 {
        sees(&mut holder, STREAMS, 20);
        sees(&mut holder, Traffic::Everywhere, 1);
    }
    assert!(holder.failed() && !stops(&holder));
}

#[test]
fn connections_at_the_port_of_the_group_are_waited_for() {
    let mut holder = draining(false, "");
    holder.passes(1);
    holder.counts(1, None);
    holder.passes(20);
    assert!(!stops(&holder));
    holder.counts(0, None);
    assert!(stops(&holder));
    assert_eq!(holder.condition().unwrap().left_open(), None);
}

#[test]
fn one_late_connection_only_delays_the_stop() {
    let mut holder = draining(false, "");
    holder.counts(5, None);
    holder.passes(29);
    for age in 0..5 {
        holder.counts(6, Some(age));
        holder.passes(1);
    }
    assert!(!stops(&holder));
    holder.counts(6, Some(5));
    assert!(stops(&holder) && !holder.failed());
}

#[test]
fn connections_that_keep_arriving_from_an_unread_balancer_fail_the_drain() {
    let mut holder = draining(false, "");
    for second in 0..41 {
        holder.counts(3, Some(second % 4));
        holder.passes(1);
    }
    assert!(holder.failed() && !stops(&holder));
}

#[test]
fn the_open_probes_of_a_service_that_hangs_do_not_fail_its_drain() {
    let mut holder = draining(false, "");
    for _ in 0..32 {
        holder.probe_failed();
        holder.counts(1, Some(1));
        holder.passes(1);
    }
    assert!(stops(&holder) && !holder.failed());
}

#[test]
fn a_timeout_of_zero_waits_for_no_connection() {
    assert!(stops(&draining(false, "timeout = '0s'")));
}

#[test]
fn a_release_can_keep_its_connections_except_on_the_way_back() {
    for goes_back in [false, true] {
        let mut holder = draining(true, "on_timeout = 'fail'");
        holder.assignment.held.as_mut().unwrap().goes_back = goes_back;
        holder.told();
        sees(&mut holder, STREAMS, 32);
        assert_eq!((stops(&holder), holder.failed()), (goes_back, !goes_back));
    }
}

#[test]
fn files_are_switched_without_a_drain_and_leave_the_balancer_at_their_first_failed_probe() {
    let mut holder = Holder::of(None, parse("[files]").unwrap().spec.as_ref());
    holder.told();
    holder.runs(Some(Holder::old()));
    holder.granted();
    holder.echoed();
    holder.confirmed(0);
    holder.confirmed(1);
    let release = Holder::new_release();
    assert!(holder.actions.contains(&ServiceAction::Start { release }));
    holder.take(Input::Service(Slot::First.of(&web()), ServiceEvent::Started { release }));
    assert!(!holder.drains() && !stops(&holder));
    holder.probe_failed();
    let is_down = |it: &ServiceAction| matches!(it, ServiceAction::Balance(Balance::Down { .. }));
    assert!(holder.actions.iter().any(is_down), "{:?}", holder.actions);
}

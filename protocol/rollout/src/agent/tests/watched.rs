//! Behavior of a holder when a node reads the balancers in front of its service.

use core::time::Duration;

use super::holder::{Holder, PERMIT};
use super::web;
use crate::agent::Input;
use crate::agent::balancer::{AgentLink, Traffic, TrafficUpdate};
use crate::agent::controller::{Balance, ServiceAction};
use crate::agent::service::ServiceEvent;
use crate::fleet::command::{CloseProof, Command};
use crate::slot::Slot;
use baton_base::id::{LogIndex, PermitId, Round, Term};

/// Creates a holder that has told the balancer to drain, after the leader's question 5.
fn draining() -> Holder {
    let mut holder = Holder::new(None);
    holder.assignment.watched = true;
    holder.told();
    holder.take(Input::Asked(round(5)));
    holder.runs(Some(Holder::old()));
    holder.granted();
    holder.echoed();
    holder.confirmed(0);
    assert!(holder.drains());
    holder
}

/// Returns a round of the first term.
fn round(number: u64) -> Round {
    Round { term: Term(1), number }
}

fn hears(holder: &mut Holder, asked: u64, traffic: Traffic) {
    let agent = AgentLink::Works;
    holder.take(Input::TrafficUpdate(
        Some(PERMIT),
        web(),
        TrafficUpdate { traffic: [traffic; 2], round: round(asked), agent },
    ));
}

/// Returns why the holder gave up the drain while every balancer kept sending to it.
fn failure(agent: AgentLink) -> String {
    let mut holder = draining();
    let word = TrafficUpdate { traffic: [Traffic::Everywhere; 2], round: round(6), agent };
    for _ in 0..45 {
        holder.take(Input::TrafficUpdate(Some(PERMIT), web(), word));
        holder.passes(1);
    }
    let reason = holder.proposals.iter().find_map(|it| match it {
        Command::Fail { reason, .. } => Some(reason.clone()),
        _ => None,
    });
    reason.expect("the drain fails")
}

#[test]
fn a_failed_drain_names_the_cause_and_the_command_that_helps() {
    let missing = failure(AgentLink::Missing);
    assert!(missing.contains("no agent-check for this server"), "{missing}");
    assert!(missing.contains("baton lb haproxy -g web --apply"), "{missing}");
    assert!(failure(AgentLink::Unreachable).contains("cannot connect to the agent-check"));
    assert!(failure(AgentLink::Works).ends_with("the balancer still sends"));
}

/// Ends the old process and makes the new one ready.
fn starts(holder: &mut Holder) {
    holder.take(Input::Service(
        Slot::First.of(&web()),
        ServiceEvent::Exited { reason: String::new() },
    ));
    holder.confirmed(1);
    let release = Holder::new_release();
    holder.take(Input::Service(Slot::First.of(&web()), ServiceEvent::Started { release }));
    holder.take(Input::Service(Slot::First.of(&web()), ServiceEvent::Probed(Ok(()))));
}

fn stops(holder: &Holder) -> bool {
    holder.actions.contains(&ServiceAction::Stop)
}

fn closes(holder: &Holder) -> bool {
    let ready = |it: &Command| matches!(it, Command::Close { proof: CloseProof::Ready { .. }, .. });
    holder.proposals.iter().any(ready)
}

#[test]
fn it_stops_once_no_balancer_sends_and_no_session_is_left() {
    let mut holder = draining();
    for traffic in
        [Traffic::Everywhere, Traffic::Somewhere, Traffic::Nowhere { sessions: 1, waiting: 0 }]
    {
        hears(&mut holder, 6, traffic);
        holder.passes(1);
        assert!(!stops(&holder), "{traffic:?}");
    }
    hears(&mut holder, 6, Traffic::Nowhere { sessions: 0, waiting: 0 });
    assert!(stops(&holder));
}

#[test]
fn clients_with_a_cookie_are_moved_before_the_service_stops() {
    let mut holder = draining();
    holder.take(Input::Asked(round(6)));
    hears(&mut holder, 6, Traffic::Sticky);
    assert_eq!(holder.actions.last(), Some(&ServiceAction::Balance(Balance::Out)));
    holder.passes(1);
    assert!(!stops(&holder));
    hears(&mut holder, 7, Traffic::Nowhere { sessions: 0, waiting: 0 });
    assert!(stops(&holder));
}

#[test]
fn what_the_balancers_did_before_it_drained_is_no_word() {
    let mut holder = draining();
    hears(&mut holder, 5, Traffic::Nowhere { sessions: 0, waiting: 0 });
    holder.passes(1);
    assert!(!stops(&holder));
}

/// A former leader may repeat such messages.
#[test]
fn a_word_for_another_permit_and_an_old_question_are_nothing() {
    let mut holder = draining();
    let other = PermitId { granted_at: LogIndex(8), ordinal: 0 };
    let (traffic, agent) = (Traffic::Nowhere { sessions: 0, waiting: 0 }, AgentLink::Works);
    let word = TrafficUpdate { traffic: [traffic; 2], round: round(6), agent };
    holder.take(Input::TrafficUpdate(Some(other), web(), word));
    holder.passes(1);
    assert!(!stops(&holder));
    holder.take(Input::Asked(round(2)));
    assert_eq!(holder.agent.report(holder.now).round, round(5));
}

#[test]
fn what_a_node_sleeps_of_its_drain_does_not_count_as_a_wait_for_the_balancer() {
    let mut holder = draining();
    holder.passes(9);
    holder.now = holder.now.after(Duration::from_secs(60));
    holder.passes(9);
    assert!(!stops(&holder));
    holder.passes(2);
    assert!(stops(&holder));
}

#[test]
fn a_balancer_that_is_seen_to_send_still_is_not_overtaken_by_any_delay() {
    let mut holder = draining();
    for _ in 0..15 {
        hears(&mut holder, 6, Traffic::Everywhere);
        holder.passes(1);
    }
    assert!(!stops(&holder));
}

#[test]
fn without_a_word_it_waits_as_long_as_one_may_take() {
    let mut holder = draining();
    holder.passes(9);
    assert!(!stops(&holder));
    holder.passes(1);
    assert!(stops(&holder));
}

#[test]
fn it_closes_once_every_balancer_sends_to_the_new_release() {
    let mut holder = draining();
    hears(&mut holder, 6, Traffic::Nowhere { sessions: 0, waiting: 0 });
    holder.take(Input::Asked(round(7)));
    starts(&mut holder);
    for (asked, traffic) in
        [(7, Traffic::Everywhere), (8, Traffic::Somewhere), (8, Traffic::Unknown)]
    {
        hears(&mut holder, asked, traffic);
        holder.passes(2);
        assert!(!closes(&holder), "{asked} {traffic:?}");
    }
    hears(&mut holder, 8, Traffic::Everywhere);
    assert!(closes(&holder));
}

#[test]
fn what_the_balancers_did_before_they_heard_that_it_serves_again_closes_nothing() {
    let mut holder = draining();
    holder.assignment.min_healthy = Duration::ZERO;
    holder.told();
    hears(&mut holder, 6, Traffic::Nowhere { sessions: 0, waiting: 0 });
    holder.take(Input::Asked(round(7)));
    hears(&mut holder, 7, Traffic::Everywhere);
    starts(&mut holder);
    assert!(!closes(&holder));
    hears(&mut holder, 8, Traffic::Everywhere);
    assert!(closes(&holder));
}

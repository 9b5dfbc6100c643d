//! Tests of a permit holder whose balancers are watched: a node reads their state, and the leader
//! forwards it as traffic updates.

use core::time::Duration;

use super::holder::{Holder, PERMIT};
use super::web;
use crate::Input;
use crate::controller::{BalancerInstruction, ServiceAction};
use crate::service::ServiceEvent;
use baton_base::id::{LogIndex, PermitId, Round, Term};
use baton_base::slot::Slot;
use baton_rollout::log::command::{CloseProof, ClusterCommand};
use baton_traffic::balancer::reading::{AgentCheckState, InstanceTraffic, TrafficUpdate};

/// Creates a holder that has instructed the balancer to drain, after report round 5.
fn draining() -> Holder {
    let mut holder = Holder::new(None);
    holder.assignment.is_watched = true;
    holder.sync_log();
    holder.handle(Input::ReportRequested(round(5)));
    holder.find_running(Some(Holder::old_release()));
    holder.grant();
    holder.echo_begin();
    holder.persist_journal(0);
    assert!(holder.has_drained());
    holder
}

/// Returns a round of the first term.
fn round(number: u64) -> Round {
    Round { term: Term(1), number }
}

fn receive_update(holder: &mut Holder, round_number: u64, traffic: InstanceTraffic) {
    let agent = AgentCheckState::Works;
    holder.handle(Input::TrafficUpdate(
        Some(PERMIT),
        web(),
        TrafficUpdate { traffic: [traffic; 2], round: round(round_number), agent_check: agent },
    ));
}

/// Returns why the holder gave up the drain while every balancer kept sending to it.
fn failure(agent: AgentCheckState) -> String {
    let mut holder = draining();
    let update = TrafficUpdate {
        traffic: [InstanceTraffic::Everywhere; 2],
        round: round(6),
        agent_check: agent,
    };
    for _ in 0..45 {
        holder.handle(Input::TrafficUpdate(Some(PERMIT), web(), update));
        holder.run_seconds(1);
    }
    let reason = holder.proposals.iter().find_map(|command| match command {
        ClusterCommand::Fail { reason, .. } => Some(reason.clone()),
        _ => None,
    });
    reason.expect("the drain fails")
}

#[test]
fn a_failed_drain_names_the_cause_and_the_command_that_helps() {
    let missing = failure(AgentCheckState::Missing);
    insta::assert_snapshot!(missing, @"not drained within 30s: the balancer still sends, because it has no agent-check for this server: on its machine, run baton lb haproxy -g web --apply /etc/haproxy/haproxy.cfg");
    assert!(failure(AgentCheckState::Unreachable).contains("cannot connect to the agent-check"));
    assert!(failure(AgentCheckState::Works).ends_with("the balancer still sends"));
}

/// Ends the old process and makes the new one ready.
fn start_new_process(holder: &mut Holder) {
    holder.handle(Input::Service(
        Slot::First.with_name(&web()),
        ServiceEvent::Exited { reason: String::new() },
    ));
    holder.persist_journal(1);
    let release = Holder::new_release();
    holder.handle(Input::Service(Slot::First.with_name(&web()), ServiceEvent::Started { release }));
    holder.handle(Input::Service(Slot::First.with_name(&web()), ServiceEvent::Probed(Ok(()))));
}

fn stops(holder: &Holder) -> bool {
    holder.actions.contains(&ServiceAction::Stop)
}

fn closes(holder: &Holder) -> bool {
    let ready = |command: &ClusterCommand| {
        matches!(command, ClusterCommand::Close { proof: CloseProof::Ready { .. }, .. })
    };
    holder.proposals.iter().any(ready)
}

#[test]
fn service_stops_once_no_balancer_sends_and_no_session_is_left() {
    let mut holder = draining();
    for traffic in [
        InstanceTraffic::Everywhere,
        InstanceTraffic::Somewhere,
        InstanceTraffic::Nowhere { sessions: 1, waiting: 0 },
    ] {
        receive_update(&mut holder, 6, traffic);
        holder.run_seconds(1);
        assert!(!stops(&holder), "{traffic:?}");
    }
    receive_update(&mut holder, 6, InstanceTraffic::Nowhere { sessions: 0, waiting: 0 });
    assert!(stops(&holder));
}

#[test]
fn clients_with_a_cookie_are_moved_before_the_service_stops() {
    let mut holder = draining();
    holder.handle(Input::ReportRequested(round(6)));
    receive_update(&mut holder, 6, InstanceTraffic::Sticky);
    assert_eq!(holder.actions.last(), Some(&ServiceAction::Balance(BalancerInstruction::Out)));
    holder.run_seconds(1);
    assert!(!stops(&holder));
    receive_update(&mut holder, 7, InstanceTraffic::Nowhere { sessions: 0, waiting: 0 });
    assert!(stops(&holder));
}

#[test]
fn traffic_update_from_before_the_drain_is_ignored() {
    let mut holder = draining();
    receive_update(&mut holder, 5, InstanceTraffic::Nowhere { sessions: 0, waiting: 0 });
    holder.run_seconds(1);
    assert!(!stops(&holder));
}

/// A former leader may repeat such messages.
#[test]
fn update_for_another_permit_and_old_rounds_are_ignored() {
    let mut holder = draining();
    let other = PermitId { granted_at: LogIndex(8), ordinal: 0 };
    let (traffic, agent) =
        (InstanceTraffic::Nowhere { sessions: 0, waiting: 0 }, AgentCheckState::Works);
    let update = TrafficUpdate { traffic: [traffic; 2], round: round(6), agent_check: agent };
    holder.handle(Input::TrafficUpdate(Some(other), web(), update));
    holder.run_seconds(1);
    assert!(!stops(&holder));
    holder.handle(Input::ReportRequested(round(2)));
    assert_eq!(holder.agent.report(holder.now).round, round(5));
}

#[test]
fn sleep_during_a_drain_does_not_count_as_waiting() {
    let mut holder = draining();
    holder.run_seconds(9);
    holder.now = holder.now.after(Duration::from_secs(60));
    holder.run_seconds(9);
    assert!(!stops(&holder));
    holder.run_seconds(2);
    assert!(stops(&holder));
}

#[test]
fn drain_outlasts_the_delay_while_a_balancer_still_sends() {
    let mut holder = draining();
    for _ in 0..15 {
        receive_update(&mut holder, 6, InstanceTraffic::Everywhere);
        holder.run_seconds(1);
    }
    assert!(!stops(&holder));
}

#[test]
fn drain_without_traffic_updates_waits_for_their_timeout() {
    let mut holder = draining();
    holder.run_seconds(9);
    assert!(!stops(&holder));
    holder.run_seconds(1);
    assert!(stops(&holder));
}

#[test]
fn permit_closes_once_every_balancer_sends_to_the_new_release() {
    let mut holder = draining();
    receive_update(&mut holder, 6, InstanceTraffic::Nowhere { sessions: 0, waiting: 0 });
    holder.handle(Input::ReportRequested(round(7)));
    start_new_process(&mut holder);
    for (round_number, traffic) in [
        (7, InstanceTraffic::Everywhere),
        (8, InstanceTraffic::Somewhere),
        (8, InstanceTraffic::Unknown),
    ] {
        receive_update(&mut holder, round_number, traffic);
        holder.run_seconds(2);
        assert!(!closes(&holder), "{round_number} {traffic:?}");
    }
    receive_update(&mut holder, 8, InstanceTraffic::Everywhere);
    assert!(closes(&holder));
}

#[test]
fn traffic_update_from_before_the_restart_does_not_close_the_permit() {
    let mut holder = draining();
    holder.assignment.min_healthy = Duration::ZERO;
    holder.sync_log();
    receive_update(&mut holder, 6, InstanceTraffic::Nowhere { sessions: 0, waiting: 0 });
    holder.handle(Input::ReportRequested(round(7)));
    receive_update(&mut holder, 7, InstanceTraffic::Everywhere);
    start_new_process(&mut holder);
    assert!(!closes(&holder));
    receive_update(&mut holder, 8, InstanceTraffic::Everywhere);
    assert!(closes(&holder));
}

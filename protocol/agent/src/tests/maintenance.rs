//! Tests of a server's maintenance: its services leave their balancers before the work, and return
//! after it.

use super::holder::{EARLIER, Holder, INCARNATION, PERMIT};
use super::web;
use crate::Input;
use crate::controller::{BalancerInstruction, ServiceAction};
use crate::service::ServiceEvent;
use baton_base::slot::Slot;
use baton_rollout::group::state::MemberState;
use baton_rollout::health::report::ServiceCondition;
use baton_rollout::log::command::{CloseProof, ClusterCommand};
use baton_rollout::maintenance::agent::HeldMaintenance;
use baton_rollout::maintenance::state::WorkState;
use baton_rollout::permit::state::PermitPhase;
use baton_spec::service::parse;

impl Holder {
    fn set_maintenance(&mut self, phase: PermitPhase, state: WorkState) {
        let (permit, ill_in) = (PERMIT, self.unhealthy_in.clone());
        self.maintenance =
            Some(HeldMaintenance { permit, phase, state, unhealthy_in: ill_in, is_upgrade: false });
        self.sync_log();
    }

    /// Lets the log confirm the last request to begin.
    fn echo_maintenance_begin(&mut self) {
        let nonce = self.begin_nonce().unwrap();
        self.set_maintenance(
            PermitPhase::Begun { incarnation: INCARNATION, nonce },
            WorkState::Open,
        );
    }

    fn persist_maintenance(&mut self) {
        for token in core::mem::take(&mut self.maintenance_writes) {
            self.handle(Input::Persisted(token));
        }
    }

    fn is_out(&self) -> bool {
        self.agent.report(self.now).withdrawn_under == Some(PERMIT)
    }

    fn last_balance(&self) -> Option<&BalancerInstruction> {
        self.actions.iter().rev().find_map(|action| match action {
            ServiceAction::Balance(balance) => Some(balance),
            _ => None,
        })
    }

    fn has_closed_with(&self, expected: &CloseProof) -> bool {
        let closes = |command: &ClusterCommand| matches!(command, ClusterCommand::Close { proof, .. } if proof == expected);
        self.proposals.iter().any(closes)
    }
}

/// Creates a server whose service runs, and that may begin its maintenance.
fn permitted() -> Holder {
    let mut holder = Holder::new(None);
    holder.sync_log();
    holder.find_running(Some(Holder::old_release()));
    holder.set_maintenance(PermitPhase::Granted, WorkState::Open);
    holder
}

fn withdrawn() -> Holder {
    let mut holder = permitted();
    holder.echo_maintenance_begin();
    holder.persist_maintenance();
    holder.run_seconds(1);
    assert!(holder.is_out());
    holder
}

#[test]
fn nothing_leaves_its_balancer_before_the_permit_has_begun_and_is_on_disk() {
    let mut holder = permitted();
    holder.run_seconds(1);
    assert!(!holder.has_drained() && !holder.is_out(), "the permit has not begun");
    holder.echo_maintenance_begin();
    assert!(!holder.has_drained() && !holder.is_out(), "the disk does not know it");
    holder.persist_maintenance();
    assert!(holder.has_drained());
    holder.run_seconds(1);
    assert!(holder.is_out());
    assert!(!holder.actions.contains(&ServiceAction::Stop), "only the work may stop the service");
}

#[test]
fn a_late_echo_begins_nothing() {
    let mut holder = permitted();
    let nonce = holder.begin_nonce().unwrap();
    holder.now = holder.now.after(core::time::Duration::from_secs(6));
    let late = PermitPhase::Begun { incarnation: INCARNATION, nonce };
    holder.set_maintenance(late, WorkState::Open);
    holder.persist_maintenance();
    assert!(!holder.has_drained());
    assert!(holder.begin_nonce().unwrap() > nonce, "the holder asks again");
}

#[test]
fn a_permit_that_may_not_begin_is_handed_back() {
    let mut holder = permitted();
    holder.run_seconds(9);
    assert!(!holder.has_closed_with(&CloseProof::NeverBegan));
    holder.run_seconds(3);
    assert!(holder.has_closed_with(&CloseProof::NeverBegan));
    holder.echo_maintenance_begin();
    holder.persist_maintenance();
    assert!(!holder.has_drained(), "the promise stays true");
}

/// Creates a server whose drain for maintenance has begun, with a timeout of 5 s.
fn draining() -> Holder {
    let text = "[run]\ncommand = ['./web']\n[ready]\ntcp = '127.0.0.1:80'\n\
                [drain]\nlisten = '127.0.0.1:80'\ntimeout = '5s'";
    let mut holder = Holder::with_spec(None, parse(text).unwrap().spec.as_ref());
    holder.sync_log();
    holder.find_running(Some(Holder::old_release()));
    holder.set_maintenance(PermitPhase::Granted, WorkState::Open);
    holder.echo_maintenance_begin();
    holder.persist_maintenance();
    holder
}

#[test]
fn maintenance_begins_after_the_timeout_and_counts_the_open_connections() {
    let mut holder = draining();
    holder.report_connections(2, None);
    holder.run_seconds(4);
    assert!(!holder.is_out());
    holder.run_seconds(2);
    assert!(holder.is_out());
    assert_eq!(holder.condition().unwrap().left_open(), Some(2));
}

#[test]
fn maintenance_does_not_begin_while_connections_keep_arriving() {
    let mut holder = draining();
    holder.report_connections(1, Some(0));
    holder.run_seconds(6);
    assert!(matches!(holder.condition(), Some(ServiceCondition::Moving { .. })));
    holder.run_seconds(10);
    assert!(
        matches!(holder.condition(), Some(ServiceCondition::Undrained { .. })) && !holder.is_out()
    );
}

#[test]
fn a_service_that_restarts_during_the_work_gets_no_requests() {
    let mut holder = withdrawn();
    let release = Holder::old_release();
    holder.handle(Input::Service(
        Slot::First.with_name(&web()),
        ServiceEvent::Exited { reason: "updated".into() },
    ));
    holder.handle(Input::Service(Slot::First.with_name(&web()), ServiceEvent::Started { release }));
    holder.pass_probe();
    holder.run_seconds(3);
    assert_eq!(
        holder.last_balance(),
        Some(&BalancerInstruction::Out),
        "sticky sessions must not go on either"
    );
}

#[test]
fn the_permit_closes_once_the_services_are_proven_ready() {
    let mut holder = withdrawn();
    let refused = Err(crate::service::ProbeFailure::Closed("connection refused".to_owned()));
    holder.handle(Input::Service(Slot::First.with_name(&web()), ServiceEvent::Probed(refused)));
    let phase = holder.maintenance.clone().unwrap().phase;
    holder.set_maintenance(phase, WorkState::Succeeded);
    holder.run_seconds(70);
    assert!(!holder.has_closed_with(&CloseProof::Restored), "the service is not ready");
    assert!(!holder.has_closed_with(&CloseProof::LeftUnready), "nobody has accepted that");
    holder.pass_probe();
    assert_eq!(holder.last_balance(), Some(&BalancerInstruction::Up));
    holder.run_seconds(3);
    assert!(holder.has_closed_with(&CloseProof::Restored));
}

#[test]
fn a_service_that_ran_during_the_work_must_stay_ready_after_it() {
    let mut holder = withdrawn();
    holder.assignment.min_healthy = core::time::Duration::from_secs(20);
    holder.run_seconds(30);
    let phase = holder.maintenance.clone().unwrap().phase;
    holder.set_maintenance(phase, WorkState::Succeeded);
    holder.run_seconds(19);
    assert!(!holder.has_closed_with(&CloseProof::Restored), "the command may have been `reboot`");
    holder.run_seconds(3);
    assert!(holder.has_closed_with(&CloseProof::Restored));
}

#[test]
fn server_without_services_waits_for_a_possible_reboot() {
    let mut holder = Holder::new(None);
    holder.assignment.member_state = MemberState::Quarantined;
    holder.set_maintenance(PermitPhase::Granted, WorkState::Open);
    holder.echo_maintenance_begin();
    holder.persist_maintenance();
    let phase = holder.maintenance.clone().unwrap().phase;
    holder.set_maintenance(phase, WorkState::Succeeded);
    holder.run_seconds(9);
    assert!(!holder.has_closed_with(&CloseProof::Restored));
    holder.run_seconds(3);
    assert!(holder.has_closed_with(&CloseProof::Restored));
}

#[test]
fn permit_closes_after_a_minute_if_the_service_was_already_dead() {
    let mut holder = Holder::new(None);
    holder.unhealthy_in.insert(web());
    holder.sync_log();
    holder.find_running(None);
    holder.set_maintenance(PermitPhase::Granted, WorkState::Open);
    holder.echo_maintenance_begin();
    holder.persist_maintenance();
    let phase = holder.maintenance.clone().unwrap().phase;
    holder.set_maintenance(phase, WorkState::Succeeded);
    holder.run_seconds(58);
    assert!(!holder.has_closed_with(&CloseProof::LeftUnready));
    holder.run_seconds(4);
    assert!(holder.has_closed_with(&CloseProof::LeftUnready));
}

#[test]
fn a_returned_server_is_left_unready_after_a_minute() {
    let mut holder = withdrawn();
    let refused = Err(crate::service::ProbeFailure::Closed("connection refused".to_owned()));
    holder.handle(Input::Service(Slot::First.with_name(&web()), ServiceEvent::Probed(refused)));
    let phase = holder.maintenance.clone().unwrap().phase;
    holder.set_maintenance(phase, WorkState::Returned);
    holder.run_seconds(58);
    assert!(!holder.has_closed_with(&CloseProof::LeftUnready));
    holder.run_seconds(4);
    assert!(holder.has_closed_with(&CloseProof::LeftUnready));
}

#[test]
fn a_restarted_daemon_keeps_the_services_out_and_begins_again() {
    let mut holder = Holder::in_maintenance(PERMIT);
    holder.set_maintenance(EARLIER, WorkState::Open);
    holder.find_running(Some(Holder::old_release()));
    holder.run_seconds(12);
    assert_eq!(holder.last_balance(), None, "the balancers keep what they were told");
    assert!(!holder.has_closed_with(&CloseProof::NeverBegan), "an earlier incarnation has begun");
    assert!(!holder.is_out());
    holder.echo_maintenance_begin();
    holder.persist_maintenance();
    holder.run_seconds(1);
    assert!(holder.is_out());
}

#[test]
fn a_disk_restored_during_the_work_does_not_put_the_services_into_use() {
    let mut holder = Holder::new(None);
    holder.set_maintenance(EARLIER, WorkState::Open);
    holder.find_running(Some(Holder::old_release()));
    holder.run_seconds(3);
    assert_eq!(holder.last_balance(), None);
    let late =
        PermitPhase::Begun { incarnation: INCARNATION, nonce: holder.begin_nonce().unwrap() };
    holder.now = holder.now.after(core::time::Duration::from_secs(6));
    holder.set_maintenance(late, WorkState::Open);
    holder.run_seconds(12);
    assert_eq!(holder.last_balance(), None, "the log no longer shows the earlier incarnation");
    assert!(!holder.has_closed_with(&CloseProof::NeverBegan));
}

#[test]
fn services_return_when_an_operator_closes_the_permit() {
    let mut holder = withdrawn();
    holder.maintenance = None;
    holder.sync_log();
    holder.persist_maintenance();
    assert_eq!(holder.last_balance(), Some(&BalancerInstruction::Up));
}

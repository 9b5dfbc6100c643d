//! Maintenance of a server: its services leave their balancers before the work, and return after it.

use super::holder::{EARLIER, Holder, INCARNATION, PERMIT};
use super::web;
use crate::agent::Input;
use crate::agent::controller::{Balance, ServiceAction};
use crate::agent::maintenance::HeldMaintenance;
use crate::agent::report::Condition;
use crate::agent::service::ServiceEvent;
use crate::fleet::command::{CloseProof, Command};
use crate::fleet::group::Standing;
use crate::fleet::maintenance::WorkState;
use crate::fleet::permit::PermitPhase;
use crate::slot::Slot;
use baton_spec::service::parse;

impl Holder {
    fn permitted(&mut self, phase: PermitPhase, state: WorkState) {
        let (permit, ill_in) = (PERMIT, self.ill_in.clone());
        self.maintenance =
            Some(HeldMaintenance { permit, phase, state, ill_in, is_upgrade: false });
        self.told();
    }

    /// Lets the log answer the last request to begin.
    fn may_begin(&mut self) {
        let nonce = self.asked().unwrap();
        self.permitted(PermitPhase::Begun { incarnation: INCARNATION, nonce }, WorkState::Open);
    }

    fn is_synced(&mut self) {
        for token in core::mem::take(&mut self.maintenance_writes) {
            self.take(Input::Persisted(token));
        }
    }

    fn is_out(&self) -> bool {
        self.agent.report(self.now).out_under == Some(PERMIT)
    }

    fn last_balance(&self) -> Option<&Balance> {
        self.actions.iter().rev().find_map(|action| match action {
            ServiceAction::Balance(balance) => Some(balance),
            _ => None,
        })
    }

    fn closes_by(&self, wanted: &CloseProof) -> bool {
        let closes = |it: &Command| matches!(it, Command::Close { proof, .. } if proof == wanted);
        self.proposals.iter().any(closes)
    }
}

/// Creates a server whose service runs, and that may begin its maintenance.
fn permitted() -> Holder {
    let mut holder = Holder::new(None);
    holder.told();
    holder.runs(Some(Holder::old()));
    holder.permitted(PermitPhase::Granted, WorkState::Open);
    holder
}

fn out() -> Holder {
    let mut holder = permitted();
    holder.may_begin();
    holder.is_synced();
    holder.passes(1);
    assert!(holder.is_out());
    holder
}

#[test]
fn nothing_leaves_its_balancer_before_the_permit_has_begun_and_is_on_disk() {
    let mut holder = permitted();
    holder.passes(1);
    assert!(!holder.drains() && !holder.is_out(), "the permit has not begun");
    holder.may_begin();
    assert!(!holder.drains() && !holder.is_out(), "the disk does not know it");
    holder.is_synced();
    assert!(holder.drains());
    holder.passes(1);
    assert!(holder.is_out());
    assert!(!holder.actions.contains(&ServiceAction::Stop), "only the work may stop the service");
}

#[test]
fn a_late_echo_begins_nothing() {
    let mut holder = permitted();
    let nonce = holder.asked().unwrap();
    holder.now = holder.now.after(core::time::Duration::from_secs(6));
    let late = PermitPhase::Begun { incarnation: INCARNATION, nonce };
    holder.permitted(late, WorkState::Open);
    holder.is_synced();
    assert!(!holder.drains());
    assert!(holder.asked().unwrap() > nonce, "the holder asks again");
}

#[test]
fn a_permit_that_may_not_begin_is_handed_back() {
    let mut holder = permitted();
    holder.passes(9);
    assert!(!holder.closes_by(&CloseProof::NeverBegan));
    holder.passes(3);
    assert!(holder.closes_by(&CloseProof::NeverBegan));
    holder.may_begin();
    holder.is_synced();
    assert!(!holder.drains(), "the promise stays true");
}

/// Creates a server whose drain for maintenance has begun, with a timeout of 5 s.
fn draining() -> Holder {
    let text = "[run]\ncommand = ['./web']\n[ready]\ntcp = '127.0.0.1:80'\n\
                [drain]\nlisten = '127.0.0.1:80'\ntimeout = '5s'";
    let mut holder = Holder::of(None, parse(text).unwrap().spec.as_ref());
    holder.told();
    holder.runs(Some(Holder::old()));
    holder.permitted(PermitPhase::Granted, WorkState::Open);
    holder.may_begin();
    holder.is_synced();
    holder
}

#[test]
fn maintenance_begins_after_the_timeout_and_counts_the_open_connections() {
    let mut holder = draining();
    holder.counts(2, None);
    holder.passes(4);
    assert!(!holder.is_out());
    holder.passes(2);
    assert!(holder.is_out());
    assert_eq!(holder.condition().unwrap().left_open(), Some(2));
}

#[test]
fn maintenance_does_not_begin_while_connections_keep_arriving() {
    let mut holder = draining();
    holder.counts(1, Some(0));
    holder.passes(6);
    assert!(matches!(holder.condition(), Some(Condition::Moving { .. })));
    holder.passes(10);
    assert!(matches!(holder.condition(), Some(Condition::Undrained { .. })) && !holder.is_out());
}

#[test]
fn a_service_that_restarts_during_the_work_gets_no_requests() {
    let mut holder = out();
    let release = Holder::old();
    holder.take(Input::Service(
        Slot::First.of(&web()),
        ServiceEvent::Exited { reason: "updated".into() },
    ));
    holder.take(Input::Service(Slot::First.of(&web()), ServiceEvent::Started { release }));
    holder.probed();
    holder.passes(3);
    assert_eq!(holder.last_balance(), Some(&Balance::Out), "sticky sessions must not go on either");
}

#[test]
fn the_permit_closes_once_the_services_are_proven_ready() {
    let mut holder = out();
    let refused = Err(crate::agent::service::ProbeFailure::Closed("connection refused".to_owned()));
    holder.take(Input::Service(Slot::First.of(&web()), ServiceEvent::Probed(refused)));
    let phase = holder.maintenance.clone().unwrap().phase;
    holder.permitted(phase, WorkState::Succeeded);
    holder.passes(70);
    assert!(!holder.closes_by(&CloseProof::Restored), "the service is not ready");
    assert!(!holder.closes_by(&CloseProof::LeftUnready), "nobody has accepted that");
    holder.probed();
    assert_eq!(holder.last_balance(), Some(&Balance::Up));
    holder.passes(3);
    assert!(holder.closes_by(&CloseProof::Restored));
}

#[test]
fn a_service_that_ran_during_the_work_must_stay_ready_after_it() {
    let mut holder = out();
    holder.assignment.min_healthy = core::time::Duration::from_secs(20);
    holder.passes(30);
    let phase = holder.maintenance.clone().unwrap().phase;
    holder.permitted(phase, WorkState::Succeeded);
    holder.passes(19);
    assert!(!holder.closes_by(&CloseProof::Restored), "the command may have been `reboot`");
    holder.passes(3);
    assert!(holder.closes_by(&CloseProof::Restored));
}

#[test]
fn a_server_without_services_keeps_its_permit_until_a_reboot_would_have_begun() {
    let mut holder = Holder::new(None);
    holder.assignment.standing = Standing::Quarantined;
    holder.permitted(PermitPhase::Granted, WorkState::Open);
    holder.may_begin();
    holder.is_synced();
    let phase = holder.maintenance.clone().unwrap().phase;
    holder.permitted(phase, WorkState::Succeeded);
    holder.passes(9);
    assert!(!holder.closes_by(&CloseProof::Restored));
    holder.passes(3);
    assert!(holder.closes_by(&CloseProof::Restored));
}

#[test]
fn a_service_that_was_dead_before_the_work_is_left_so_after_a_minute() {
    let mut holder = Holder::new(None);
    holder.ill_in.insert(web());
    holder.told();
    holder.runs(None);
    holder.permitted(PermitPhase::Granted, WorkState::Open);
    holder.may_begin();
    holder.is_synced();
    let phase = holder.maintenance.clone().unwrap().phase;
    holder.permitted(phase, WorkState::Succeeded);
    holder.passes(58);
    assert!(!holder.closes_by(&CloseProof::LeftUnready));
    holder.passes(4);
    assert!(holder.closes_by(&CloseProof::LeftUnready));
}

#[test]
fn a_returned_server_is_left_unready_after_a_minute() {
    let mut holder = out();
    let refused = Err(crate::agent::service::ProbeFailure::Closed("connection refused".to_owned()));
    holder.take(Input::Service(Slot::First.of(&web()), ServiceEvent::Probed(refused)));
    let phase = holder.maintenance.clone().unwrap().phase;
    holder.permitted(phase, WorkState::Returned);
    holder.passes(58);
    assert!(!holder.closes_by(&CloseProof::LeftUnready));
    holder.passes(4);
    assert!(holder.closes_by(&CloseProof::LeftUnready));
}

#[test]
fn a_restarted_daemon_keeps_the_services_out_and_begins_again() {
    let mut holder = Holder::in_maintenance(PERMIT);
    holder.permitted(EARLIER, WorkState::Open);
    holder.runs(Some(Holder::old()));
    holder.passes(12);
    assert_eq!(holder.last_balance(), None, "the balancers keep what they were told");
    assert!(!holder.closes_by(&CloseProof::NeverBegan), "an earlier incarnation has begun");
    assert!(!holder.is_out());
    holder.may_begin();
    holder.is_synced();
    holder.passes(1);
    assert!(holder.is_out());
}

#[test]
fn a_disk_restored_during_the_work_does_not_put_the_services_into_use() {
    let mut holder = Holder::new(None);
    holder.permitted(EARLIER, WorkState::Open);
    holder.runs(Some(Holder::old()));
    holder.passes(3);
    assert_eq!(holder.last_balance(), None);
    let late = PermitPhase::Begun { incarnation: INCARNATION, nonce: holder.asked().unwrap() };
    holder.now = holder.now.after(core::time::Duration::from_secs(6));
    holder.permitted(late, WorkState::Open);
    holder.passes(12);
    assert_eq!(holder.last_balance(), None, "the log no longer shows the earlier incarnation");
    assert!(!holder.closes_by(&CloseProof::NeverBegan));
}

#[test]
fn services_return_when_an_operator_closes_the_permit() {
    let mut holder = out();
    holder.maintenance = None;
    holder.told();
    holder.is_synced();
    assert_eq!(holder.last_balance(), Some(&Balance::Up));
}

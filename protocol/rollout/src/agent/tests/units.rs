//! Services whose process a supervisor such as systemd owns.

use super::holder::Holder;
use super::web;
use crate::agent::Input;
use crate::agent::controller::ServiceAction;
use crate::agent::report::Condition;
use crate::agent::service::ServiceEvent;
use crate::fleet::command::Command;
use crate::fleet::group::Standing;
use crate::slot::Slot;

fn touched(holder: &Holder) -> bool {
    let touches = |action: &ServiceAction| {
        matches!(action, ServiceAction::Start { .. } | ServiceAction::Stop)
    };
    holder.actions.iter().any(touches)
}

#[test]
fn a_service_that_a_person_has_stopped_stays_stopped_until_a_person_starts_it() {
    let mut holder = Holder::new(None);
    holder.told();
    holder.runs(Some(Holder::old()));
    let off = ServiceEvent::SwitchedOff { reason: "stopped by a person".to_owned() };
    holder.take(Input::Service(Slot::First.of(&web()), off));
    holder.passes(60);
    assert!(matches!(holder.condition(), Some(Condition::SwitchedOff { .. })));
    holder.granted();
    holder.passes(2);
    assert!(holder.handed_back() && !touched(&holder), "{:?}", holder.actions);

    holder.assignment.held = None;
    holder.told();
    holder.take(Input::Service(
        Slot::First.of(&web()),
        ServiceEvent::Started { release: Holder::old() },
    ));
    holder.probed();
    holder.passes(2);
    assert_eq!(holder.condition(), Some(Condition::Available));
}

#[test]
fn a_service_that_its_supervisor_has_given_up_waits_for_a_permit() {
    let mut holder = Holder::new(None);
    holder.told();
    holder.runs(Some(Holder::old()));
    let given_up = ServiceEvent::GivenUp { reason: "exit-code".to_owned() };
    holder.take(Input::Service(Slot::First.of(&web()), given_up));
    holder.passes(60);
    assert!(matches!(holder.condition(), Some(Condition::Dead { .. })) && !touched(&holder));
    holder.granted();
    holder.echoed();
    holder.confirmed(0);
    holder.confirmed(1);
    let release = Holder::new_release();
    assert!(holder.actions.contains(&ServiceAction::Start { release }));
}

#[test]
fn a_new_member_whose_service_already_runs_the_groups_release_is_not_restarted() {
    let mut holder = Holder::new(None);
    holder.assignment.standing = Standing::New;
    holder.assignment.installable = Some(Holder::new_release());
    holder.told();
    holder.runs(Some(Holder::new_release()));
    holder.confirmed(0);
    holder.passes(3);
    let enrolls = |command: &Command| matches!(command, Command::Enroll { .. });
    assert!(holder.proposals.iter().any(enrolls), "{:?}", holder.proposals);
    assert!(!touched(&holder), "{:?}", holder.actions);
}

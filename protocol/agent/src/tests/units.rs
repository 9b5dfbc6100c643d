//! Tests of services whose process is owned by a supervisor such as systemd.

use super::holder::Holder;
use super::web;
use crate::Input;
use crate::controller::ServiceAction;
use crate::service::ServiceEvent;
use baton_base::slot::Slot;
use baton_rollout::group::state::MemberState;
use baton_rollout::health::report::ServiceCondition;
use baton_rollout::log::command::ClusterCommand;

fn was_started_or_stopped(holder: &Holder) -> bool {
    let touches = |action: &ServiceAction| {
        matches!(action, ServiceAction::Start { .. } | ServiceAction::Stop)
    };
    holder.actions.iter().any(touches)
}

#[test]
fn service_stopped_by_an_admin_stays_stopped() {
    let mut holder = Holder::new(None);
    holder.sync_log();
    holder.find_running(Some(Holder::old_release()));
    let off = ServiceEvent::SwitchedOff { reason: "stopped by a person".to_owned() };
    holder.handle(Input::Service(Slot::First.with_name(&web()), off));
    holder.run_seconds(60);
    assert!(matches!(holder.condition(), Some(ServiceCondition::SwitchedOff { .. })));
    holder.grant();
    holder.run_seconds(2);
    assert!(holder.handed_back() && !was_started_or_stopped(&holder), "{:?}", holder.actions);

    holder.assignment.held_permit = None;
    holder.sync_log();
    holder.handle(Input::Service(
        Slot::First.with_name(&web()),
        ServiceEvent::Started { release: Holder::old_release() },
    ));
    holder.pass_probe();
    holder.run_seconds(2);
    assert_eq!(holder.condition(), Some(ServiceCondition::Available));
}

#[test]
fn a_service_that_its_supervisor_has_given_up_waits_for_a_permit() {
    let mut holder = Holder::new(None);
    holder.sync_log();
    holder.find_running(Some(Holder::old_release()));
    let given_up = ServiceEvent::GivenUp { reason: "exit-code".to_owned() };
    holder.handle(Input::Service(Slot::First.with_name(&web()), given_up));
    holder.run_seconds(60);
    assert!(
        matches!(holder.condition(), Some(ServiceCondition::Dead { .. }))
            && !was_started_or_stopped(&holder)
    );
    holder.grant();
    holder.echo_begin();
    holder.persist_journal(0);
    holder.persist_journal(1);
    let release = Holder::new_release();
    assert!(holder.actions.contains(&ServiceAction::Start { release }));
}

#[test]
fn a_new_member_whose_service_already_runs_the_groups_release_is_not_restarted() {
    let mut holder = Holder::new(None);
    holder.assignment.member_state = MemberState::New;
    holder.assignment.installable_release = Some(Holder::new_release());
    holder.sync_log();
    holder.find_running(Some(Holder::new_release()));
    holder.persist_journal(0);
    holder.run_seconds(3);
    let enrolls = |command: &ClusterCommand| matches!(command, ClusterCommand::Enroll { .. });
    assert!(holder.proposals.iter().any(enrolls), "{:?}", holder.proposals);
    assert!(!was_started_or_stopped(&holder), "{:?}", holder.actions);
}

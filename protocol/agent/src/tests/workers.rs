//! Tests of a service's workers, with and without a permit.

use super::holder::Holder;
use super::web;
use crate::Input;
use crate::service::{ServiceEvent, WorkerState};
use baton_base::slot::Slot;
use baton_rollout::health::report::ServiceCondition;

fn report(holder: &mut Holder, state: WorkerState, seconds: u64) {
    holder.handle(Input::Service(Slot::First.with_name(&web()), ServiceEvent::Workers(state)));
    holder.pass_probe();
    holder.run_seconds(seconds);
}

#[test]
fn a_permit_stays_open_until_the_workers_have_run_for_long_enough() {
    let mut holder = Holder::new(None);
    holder.start_new_release();
    report(&mut holder, WorkerState::Replacing, 300);
    report(&mut holder, WorkerState::Running, 2);
    assert!(!holder.has_proved() && !holder.has_failed());
    report(&mut holder, WorkerState::Running, 0);
    assert!(holder.has_proved());
}

#[test]
fn a_worker_that_ends_under_the_permit_fails_the_release() {
    let mut holder = Holder::new(None);
    holder.start_new_release();
    report(&mut holder, WorkerState::Failed("crashed".into()), 5);
    assert!(holder.has_failed() && !holder.has_proved());
}

#[test]
fn a_worker_that_ends_later_leaves_the_server_in_use() {
    let mut holder = Holder::new(None);
    holder.sync_log();
    holder.find_running(Some(Holder::old_release()));
    report(&mut holder, WorkerState::Failed("crashed".into()), 5);
    assert_eq!(holder.condition(), Some(ServiceCondition::Available));
    assert!(holder.agent.report(holder.now).services[&web()].worker_failure.is_some());
}

//! Tests of a server that fails its probe while no other server could take its users.

use super::holder::Holder;
use super::web;
use crate::Input;
use crate::controller::{BalancerInstruction, ServiceAction};
use crate::service::{ProbeFailure, ServiceEvent};
use baton_base::slot::Slot;

fn serving(is_last: bool) -> Holder {
    let mut holder = Holder::new(None);
    holder.assignment.is_last_server = is_last;
    holder.sync_log();
    holder.find_running(Some(Holder::old_release()));
    holder.run_seconds(2);
    holder
}

fn is_in_balancer(holder: &Holder) -> bool {
    let last = holder.actions.iter().rfind(|action| matches!(action, ServiceAction::Balance(_)));
    last == Some(&ServiceAction::Balance(BalancerInstruction::Up))
}

#[test]
fn only_the_last_server_stays_in_the_balancer_with_a_slow_health_check() {
    for is_last in [true, false] {
        let mut holder = serving(is_last);
        holder.fail_probe();
        holder.run_seconds(30);
        assert_eq!(is_in_balancer(&holder), is_last);
    }
}

#[test]
fn last_server_leaves_when_it_refuses_connections() {
    let mut holder = serving(true);
    let refused = ServiceEvent::Probed(Err(ProbeFailure::Closed("refused".to_owned())));
    holder.handle(Input::Service(Slot::First.with_name(&web()), refused));
    assert!(!is_in_balancer(&holder));
}

#[test]
fn last_server_leaves_once_another_one_can_take_its_users() {
    let mut holder = serving(true);
    holder.fail_probe();
    holder.run_seconds(10);
    holder.assignment.is_last_server = false;
    holder.sync_log();
    assert!(!is_in_balancer(&holder));
}

#[test]
fn last_server_gets_no_users_before_its_first_passed_probe() {
    let mut holder = Holder::new(None);
    holder.assignment.is_last_server = true;
    holder.start_new_release();
    holder.fail_probe();
    holder.run_seconds(10);
    assert!(!is_in_balancer(&holder));
}

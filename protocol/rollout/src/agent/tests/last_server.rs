//! A server that fails its probe while no other one could take its users.

use super::holder::Holder;
use super::web;
use crate::agent::Input;
use crate::agent::controller::{Balance, ServiceAction};
use crate::agent::service::{ProbeFailure, ServiceEvent};
use crate::slot::Slot;

fn serving(is_last: bool) -> Holder {
    let mut holder = Holder::new(None);
    holder.assignment.is_last = is_last;
    holder.told();
    holder.runs(Some(Holder::old()));
    holder.passes(2);
    holder
}

fn is_in_balancer(holder: &Holder) -> bool {
    let last = holder.actions.iter().rfind(|action| matches!(action, ServiceAction::Balance(_)));
    last == Some(&ServiceAction::Balance(Balance::Up))
}

#[test]
fn only_the_last_server_stays_in_the_balancer_with_a_slow_health_check() {
    for is_last in [true, false] {
        let mut holder = serving(is_last);
        holder.probe_failed();
        holder.passes(30);
        assert_eq!(is_in_balancer(&holder), is_last);
    }
}

#[test]
fn last_server_leaves_when_it_refuses_connections() {
    let mut holder = serving(true);
    let refused = ServiceEvent::Probed(Err(ProbeFailure::Closed("refused".to_owned())));
    holder.take(Input::Service(Slot::First.of(&web()), refused));
    assert!(!is_in_balancer(&holder));
}

#[test]
fn last_server_leaves_once_another_one_can_take_its_users() {
    let mut holder = serving(true);
    holder.probe_failed();
    holder.passes(10);
    holder.assignment.is_last = false;
    holder.told();
    assert!(!is_in_balancer(&holder));
}

#[test]
fn last_server_gets_no_users_before_its_first_passed_probe() {
    let mut holder = Holder::new(None);
    holder.assignment.is_last = true;
    holder.starts();
    holder.probe_failed();
    holder.passes(10);
    assert!(!is_in_balancer(&holder));
}

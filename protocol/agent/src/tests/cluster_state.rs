//! Tests of what a node derives from the cluster state.

use core::time::Duration;

use crate::desired_state::DesiredState;
use crate::reloads::ReloadQueue;
use baton_base::id::Incarnation;
use baton_base::time::Instant;
use baton_rollout::log::command::ClusterCommand;
use baton_rollout::task::state::TaskOutcome;
use baton_rollout::tests::documents::{SHOP, read};
use baton_rollout::tests::tasks::with_task_on;
use baton_rollout::tests::{TestCluster, node};
use baton_spec::task::TaskTime;

#[test]
fn the_other_servers_prepare_the_release_while_one_runs_its_task() {
    let mut mesh = with_task_on(TaskTime::Before, true);
    let preparing = |mesh: &TestCluster| {
        let desired = [1, 2, 3].map(|number| DesiredState::for_node(&mesh.cluster, node(number)));
        desired
            .map(|state| state.assignments[&mesh.group].upcoming_release == Some(mesh.new_release))
    };
    assert_eq!(preparing(&mesh), [false; 3]);
    mesh.run_task(1, TaskOutcome::Succeeded);
    assert_eq!(preparing(&mesh), [true; 3]);
    mesh.grant_task(2).unwrap();
    assert_eq!(preparing(&mesh), [true, false, true]);
}

#[test]
fn daemons_restart_in_turn_for_a_new_layout() {
    let mut mesh = TestCluster::with_shop();
    let mut queues = [1, 2, 3].map(|number| (number, ReloadQueue::default()));
    let mut due = |seconds, mesh: &TestCluster| {
        let now = Instant::ZERO.after(Duration::from_secs(seconds));
        let due = queues.iter_mut().filter_map(|(number, queue)| {
            queue.is_due(now, &mesh.cluster, node(*number)).then_some(*number)
        });
        Vec::from_iter(due)
    };
    assert_eq!(due(0, &mesh).len(), 3, "no layout has changed");
    mesh.apply(&read(&format!("{SHOP}persist = 'uploads'"))).unwrap();
    let [first] = due(0, &mesh)[..] else { panic!("one daemon goes first") };
    mesh.submit_ok(first, ClusterCommand::Live { incarnation: Incarnation(2) });
    assert_eq!(due(1, &mesh).len(), 2, "the next one follows when the first is back");
    assert_eq!(due(60, &mesh).len(), 3, "a server that stays away holds nobody up");
}

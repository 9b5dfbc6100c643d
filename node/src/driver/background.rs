//! Slow work that runs in the background: tasks, jobs, stopping workers, and the cleanup of a
//! removed group.

use std::sync::Arc;

use baton_base::id::GroupName;
use baton_base::slot::Slot;
use baton_protocol::node::Input;
use baton_rollout::job::agent::JobAction;
use baton_rollout::task::agent::TaskAction;
use baton_rollout::worker::state::WorkerLimits;
use baton_traffic::balancer::local::BalancerEvent;
use baton_traffic::site::closure::{ClosureReport, SiteClosure};

use super::{Driver, active_slot};
use baton_host::clock;
use baton_service::leftovers;
use baton_service::services::Services;

impl Driver {
    /// Runs a task of a release, or looks up the outcome of an earlier run.
    pub(super) fn run_task(&self, action: TaskAction) {
        let (TaskAction::Start(_, run) | TaskAction::Find(_, run)) = &action;
        let slot = active_slot(&self.node, clock::now(), &run.group);
        self.spawn_work(move |services| async move {
            let (permit, outcome) = services.run_task(action, slot).await;
            Input::TaskEnded(permit, outcome)
        });
    }

    /// Runs a job, or looks up the outcome of an earlier run.
    pub(super) fn run_job(&self, action: JobAction) {
        let (JobAction::Start(id, _) | JobAction::Find(id, _)) = &action;
        let (id, slot) = (id.clone(), active_slot(&self.node, clock::now(), &id.group));
        let result_tx = self.result_tx.clone();
        self.spawn_work(move |services| async move {
            let outcome = services.run_job(action, slot).await;
            // Once the end of the run is in the log, only this report keeps the run's release on
            // disk.
            let _ = result_tx.send(Input::Leftovers(services.leftovers().list())).await;
            Input::JobEnded(id, outcome)
        });
    }

    /// Reports to the node what earlier job runs have left behind, and then every change. The first
    /// report must come before any release can be deleted.
    pub(super) fn watch_leftovers(&mut self) {
        let (mut leftovers, result_tx) =
            (self.resources.services.leftovers(), self.result_tx.clone());
        let mut reported = leftovers.list();
        self.feed(Input::Leftovers(reported.clone()));
        tokio::spawn(async move {
            while !result_tx.is_closed() {
                tokio::time::sleep(leftovers::POLL_INTERVAL).await;
                // A finishing run may have reported leftovers that were gone a moment later.
                let before_reaping = leftovers.list();
                leftovers.reap().await;
                let after_reaping = leftovers.list();
                if after_reaping != reported || after_reaping != before_reaping {
                    let _ = result_tx.send(Input::Leftovers(after_reaping.clone())).await;
                }
                reported = after_reaping;
            }
        });
    }

    /// Reports to the node how far its balancer has closed a group's sites for maintenance. baton
    /// does not close HAProxy's sites.
    pub(super) fn report_site_closure(
        &mut self,
        group: &GroupName,
        closure: Option<ClosureReport>,
    ) {
        let behind_haproxy = self
            .node
            .cluster()
            .groups()
            .get(group)
            .filter(|_| self.config.balancer.backends.contains_key(group));
        let closure =
            closure.or_else(|| Some((behind_haproxy?.maintenance()?.id, SiteClosure::Incomplete)));
        if self.node.agent().balancer().closures.get(group) != closure.as_ref() {
            self.feed(Input::Balancer(group.clone(), BalancerEvent::Closure(closure)));
        }
    }

    /// Stops the workers that the given limit does not allow.
    pub(super) fn limit_workers(&self, group: GroupName, limit: WorkerLimits) {
        let (work, result_tx) =
            (self.resources.services.limit_workers(&group, limit), self.result_tx.clone());
        tokio::spawn(async move {
            work.await?;
            result_tx.send(Input::WorkersLimited(group, limit)).await.ok()
        });
    }

    /// Permanently stops the service of a removed group.
    pub(super) fn clear_group(&mut self, group: GroupName) {
        let instances = Slot::BOTH.map(|slot| self.instances.remove(&slot.with_name(&group)));
        self.spawn_work(move |services| async move {
            // An instance may be in the middle of a start, and would write its unit again.
            for instance in instances.into_iter().flatten() {
                instance.abort().await;
            }
            let remains = services.remove_service(&group).await;
            Input::Cleared(group, remains)
        });
    }

    pub(super) fn handle_result(&mut self, result: Input) {
        let cleared_group =
            if let Input::Cleared(group, _) = &result { Some(group.clone()) } else { None };
        self.feed(result);
        // An admin may create the group again.
        if let Some(group) = cleared_group {
            self.instances.extend(self.resources.services.start_group(&group, &self.service_tx));
        }
    }

    fn spawn_work<F>(&self, work: impl FnOnce(Arc<Services>) -> F)
    where
        F: Future<Output = Input> + Send + 'static,
    {
        let (work, result_tx) =
            (work(Arc::clone(&self.resources.services)), self.result_tx.clone());
        tokio::spawn(async move { result_tx.send(work.await).await.is_ok() });
    }
}

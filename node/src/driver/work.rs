//! Work beside the services that takes a while: tasks, runs of jobs, and the end of a removed group.

use std::sync::Arc;

use baton_base::id::GroupName;
use baton_protocol::node::Input;
use baton_rollout::agent::jobs::JobAction;
use baton_rollout::agent::task::TaskAction;
use baton_rollout::agent::worker_limits::WorkerLimits;
use baton_rollout::cluster::suspension::{ClosureReport, SiteClosure};
use baton_rollout::slot::Slot;

use super::{Driver, active_slot};
use baton_host::clock;
use baton_service::leftovers;
use baton_service::services::Services;

impl Driver {
    /// Runs a task of a release, or finds out how it has ended.
    pub(super) fn run_task(&self, action: TaskAction) {
        let (TaskAction::Start(_, run) | TaskAction::Find(_, run)) = &action;
        let slot = active_slot(&self.node, clock::now(), &run.group);
        self.in_background(move |services| async move {
            let (permit, outcome) = services.run_task(action, slot).await;
            Input::TaskEnded(permit, outcome)
        });
    }

    /// Runs a job, or finds out how its run has ended.
    pub(super) fn run_job(&self, action: JobAction) {
        let (JobAction::Start(id, _) | JobAction::Find(id, _)) = &action;
        let (id, slot) = (id.clone(), active_slot(&self.node, clock::now(), &id.group));
        let tell = self.tell_result.clone();
        self.in_background(move |services| async move {
            let outcome = services.run_job(action, slot).await;
            // Once the log has the end of the run, only this keeps its release on the disk.
            let _ = tell.send(Input::Leftovers(services.leftovers().list())).await;
            Input::JobEnded(id, outcome)
        });
    }

    /// Tells the node what earlier runs of jobs have left, and from then on each change. This comes before any release can be deleted.
    pub(super) fn watch_leftovers(&mut self) {
        let (mut leftovers, tell) = (self.means.services.leftovers(), self.tell_result.clone());
        let mut told = leftovers.list();
        self.feed(Input::Leftovers(told.clone()));
        tokio::spawn(async move {
            while !tell.is_closed() {
                tokio::time::sleep(leftovers::LOOK_EVERY).await;
                // The end of a run may have told the node of leftovers that were gone a moment later.
                let before = leftovers.list();
                leftovers.tend().await;
                let now = leftovers.list();
                if now != told || now != before {
                    let _ = tell.send(Input::Leftovers(now.clone())).await;
                }
                told = now;
            }
        });
    }

    /// Tells the node how far its balancer has closed the sites of a group. baton closes none of HAProxy.
    pub(super) fn take_closure(&mut self, group: &GroupName, closure: Option<ClosureReport>) {
        let behind_haproxy = self
            .node
            .cluster()
            .groups()
            .get(group)
            .filter(|_| self.config.balancer.backends.contains_key(group));
        let closure =
            closure.or_else(|| Some((behind_haproxy?.maintenance()?.id, SiteClosure::Incomplete)));
        if self.node.agent().closure(group) != closure {
            self.feed(Input::Closure(group.clone(), closure));
        }
    }

    /// Stops the workers that an order forbids.
    pub(super) fn limit_workers(&self, group: GroupName, order: WorkerLimits) {
        let (work, tell) =
            (self.means.services.limit_workers(&group, order), self.tell_result.clone());
        tokio::spawn(async move {
            work.await?;
            tell.send(Input::WorkersLimited(group, order)).await.ok()
        });
    }

    /// Stops the service of a removed group for good.
    pub(super) fn clear(&mut self, group: GroupName) {
        let instances = Slot::BOTH.map(|slot| self.instances.remove(&slot.with_name(&group)));
        self.in_background(move |services| async move {
            // An instance may be in the middle of a start, and would write its unit again.
            for instance in instances.into_iter().flatten() {
                instance.end().await;
            }
            let remains = services.clear(&group).await;
            Input::Cleared(group, remains)
        });
    }

    /// Gives the node the result of some work.
    pub(super) fn take_result(&mut self, result: Input) {
        let cleared =
            if let Input::Cleared(group, _) = &result { Some(group.clone()) } else { None };
        self.feed(result);
        // A person may create the group anew.
        if let Some(group) = cleared {
            self.instances.extend(self.means.services.start_group(&group, &self.tell_service));
        }
    }

    fn in_background<F>(&self, work: impl FnOnce(Arc<Services>) -> F)
    where
        F: Future<Output = Input> + Send + 'static,
    {
        let (work, tell) = (work(Arc::clone(&self.means.services)), self.tell_result.clone());
        tokio::spawn(async move { tell.send(work.await).await.is_ok() });
    }
}

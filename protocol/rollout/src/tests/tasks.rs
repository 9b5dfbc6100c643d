//! Test fixture: a rollout whose release has a task.

use super::{TestCluster, node, test_signer};
use crate::log::command::{CloseProof, ClusterCommand, Decision, RolloutOperation};
use crate::log::event::CommandRejection;
use crate::permit::state::PermitKind;
use crate::task::state::{RolloutTask, TaskOutcome};
use baton_spec::task::{TaskSummary, TaskTime};

/// Registers a release with a task, and begins its rollout on servers that run another one.
pub fn with_task(when: TaskTime) -> TestCluster {
    with_task_on(when, false)
}

pub fn with_task_on(when: TaskTime, each_server: bool) -> TestCluster {
    let mut mesh = TestCluster::new(3, "1");
    mesh.steer(RolloutOperation::Abort).unwrap();
    let summary = TaskSummary { name: "migrate".parse().unwrap(), when, each_server };
    mesh.new_release = mesh.register_with_tasks(&test_signer().1, 3, vec![summary]);
    mesh.roll_out(mesh.new_release);
    mesh
}

impl TestCluster {
    pub fn grant_task(&mut self, number: u8) -> Result<(), CommandRejection> {
        let decision = Decision { task_runner: Some(node(number)), ..self.decision() };
        self.submit(1, ClusterCommand::Decide(decision)).outcome.map(drop)
    }

    /// Lets a server run the task, with this result.
    pub fn run_task(&mut self, number: u8, outcome: TaskOutcome) {
        self.grant_task(number).unwrap();
        self.begin(number).unwrap();
        self.close(number, number, CloseProof::TaskEnded(outcome)).unwrap();
    }

    pub fn settle(&mut self, is_done: bool) -> Result<(), CommandRejection> {
        let (group, rollout, person) = (self.group.clone(), self.rollout, "ann".to_owned());
        let task = "migrate".parse().unwrap();
        let permit = self.task().permit;
        let settle = ClusterCommand::SettleTask { group, rollout, task, permit, is_done, person };
        self.submit(1, settle).outcome.map(drop)
    }

    pub fn task(&self) -> RolloutTask {
        self.cluster.groups()[&self.group].rollouts.last().unwrap().tasks[0].clone()
    }

    pub fn outcome(&self) -> Option<TaskOutcome> {
        self.task().outcome
    }

    pub fn grant_restart(&mut self) -> Result<(), CommandRejection> {
        self.grant(&[2], PermitKind::Restart, &[])
    }
}

//! Runs work that reloads the daemons of running servers, one server at a time.

use std::collections::BTreeSet;

use baton_api::exit::CommandError;
use baton_api::view::{MeshStatus, NodeView};
use baton_base::collect::CollectTree as _;
use baton_base::id::GroupName;
use baton_operations::workflow::turns::{TurnCandidate, TurnPlan};
use baton_operations::workflow::{WorkflowProgress, WorkflowStep};

use super::servers::ProvisionTarget;
use crate::workflow;

pub fn daemon_plan(status: &MeshStatus, nodes: Vec<NodeView>) -> TurnPlan {
    let candidate = |node: NodeView| TurnCandidate {
        leads: Some(&node.name) == status.leader.as_ref(),
        votes: node.votes,
        name: node.name,
        is_out_of_service: false,
    };
    TurnPlan::for_daemons(nodes.into_iter().map(candidate).collect())
}

/// Returns whether the leader hears from a server, and sees it serve in all groups but `ignored`.
fn is_back(status: &MeshStatus, server: &String, ignored: &BTreeSet<String>) -> bool {
    let mut groups = status.groups.iter().filter(|group| !ignored.contains(&group.name));
    status.silent.as_ref().is_some_and(|silent| !silent.contains(server))
        && groups.all(|group| !group.unavailable.contains_key(server))
}

/// Runs `work` on each server for a group. The next server waits until the last one serves as it did
/// before.
pub async fn in_turn<W: Future<Output = Result<(), CommandError>>>(
    group: &GroupName,
    servers: &[ProvisionTarget],
    work: impl Fn(ProvisionTarget) -> W,
) -> Result<(), CommandError> {
    let find = |name: &String| servers.iter().find(|server| server.name == *name);
    // Without a leader or a daemon, nothing shows whether a server serves. The work may mend that.
    let (before, mut plan) = match servers {
        [first, _, ..] => {
            match (first.access.client().status().await, first.access.client().nodes().await) {
                (Ok(status), Ok(nodes)) => (Some(status.clone()), daemon_plan(&status, nodes)),
                _ => (None, TurnPlan::for_daemons(Vec::new())),
            }
        }
        _ => (None, TurnPlan::for_daemons(Vec::new())),
    };
    plan.order.retain(|name| find(name).is_some());
    let unknown = servers.iter().map(|it| it.name.clone()).filter(|it| !plan.order.contains(it));
    plan.order.extend(Vec::from_iter(unknown));
    let next_step = async |progress: WorkflowProgress<String>| {
        let step = plan.next_step(&progress, &BTreeSet::new());
        let is_next_due = matches!(step, WorkflowStep::Start(_));
        let last = progress.done.last().and_then(find).filter(|_| is_next_due);
        let Some((last, before)) = last.zip(before.as_ref()) else {
            return Ok(step);
        };
        let down_before = before.groups.iter().filter(|it| it.unavailable.contains_key(&last.name));
        let ignored = down_before.map(|group| group.name.clone()).collect_set();
        if !is_back(before, &last.name, &ignored) {
            return Ok(step);
        }
        // The daemon answers this once the log has its restart, which voids its earlier reports.
        last.access.client().document(group).await?;
        let is_missing = !is_back(&last.access.client().status().await?, &last.name, &ignored);
        Ok(plan.next_step(&progress, &BTreeSet::from_iter(is_missing.then(|| last.name.clone()))))
    };
    let run_turn = async |name: String| match find(&name) {
        Some(server) => work(server.clone()).await,
        None => Ok(()),
    };
    workflow::execute(next_step, run_turn).await.map_err(|stopped| stopped.error)
}

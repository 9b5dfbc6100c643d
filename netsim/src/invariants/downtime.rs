//! Invariant: a deployment restarts the only server of a group only with an admin's consent (rule
//! Downtime). A server that can run two instances side by side needs none.

use baton_rollout::permit::state::{Permit, PermitKind};
use baton_rollout::state::ClusterState;

use super::rollback::is_rolling_back;
use crate::run::mesh::group;

/// Checks the permits (permissions to take a service down) that one log entry has granted.
pub(super) fn check(before: &ClusterState, after: &ClusterState) -> Result<(), String> {
    let Some(group_after) = after.groups().get(&group()).filter(|_| !is_rolling_back(after)) else {
        return Ok(());
    };
    let is_allowed = group_after.document.policy.allow_downtime
        || group_after.active_rollout().is_some_and(|rollout| rollout.limits.allow_downtime);
    let restarts_only_server = |permit: &&Permit| {
        !before.permits().contains_key(&permit.id)
            && permit
                .step()
                .is_some_and(|step| step.group == group() && step.kind == PermitKind::Restart)
            && group_after.counted_members().eq([permit.node])
            && group_after.members[&permit.node].ports.side_by_side.is_none()
    };
    match after.permits().values().find(restarts_only_server).filter(|_| !is_allowed) {
        Some(permit) => Err(format!(
            "rule Downtime: permit {} takes the last server without a consent",
            permit.id
        )),
        None => Ok(()),
    }
}

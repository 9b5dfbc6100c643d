//! Rule Downtime: a deployment restarts the last server of a group only with an admin's consent.

use baton_rollout::cluster::ClusterState;
use baton_rollout::cluster::permit::{Permit, PermitKind};

use super::rollback::is_rolling_back;
use crate::run::mesh::group;

/// Checks the permits that one entry has granted.
pub(super) fn check(before: &ClusterState, after: &ClusterState) -> Result<(), String> {
    let Some(state) = after.groups().get(&group()).filter(|_| !is_rolling_back(after)) else {
        return Ok(());
    };
    let is_allowed = state.policy.max_unavailable.allow_downtime
        || state.active().is_some_and(|rollout| rollout.limits.allow_downtime);
    let takes_last = |permit: &&Permit| {
        !before.permits().contains_key(&permit.id)
            && permit
                .step()
                .is_some_and(|step| step.group == group() && step.kind == PermitKind::Restart)
            && state.counted().eq([permit.node])
            && state.members[&permit.node].ports.side_by_side.is_none()
    };
    match after.permits().values().find(takes_last).filter(|_| !is_allowed) {
        Some(permit) => Err(format!(
            "rule Downtime: permit {} takes the last server without a consent",
            permit.id
        )),
        None => Ok(()),
    }
}

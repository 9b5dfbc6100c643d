//! Invariant: the first server of a rollout must prove ready on the release before any other server
//! gets a permit to move to it (rule First alone).

use baton_rollout::group::state::MemberState;
use baton_rollout::state::ClusterState;

use crate::run::mesh::group;

/// Checks that no second permit was granted while the first server is unproven.
pub(super) fn check(before: &ClusterState, after: &ClusterState) -> Result<(), String> {
    let is_single_entry = after.applied() == before.applied().next();
    let Some(group) = after.groups().get(&group()).filter(|_| is_single_entry) else {
        return Ok(());
    };
    let Some(rollout) = group.active_rollout().filter(|rollout| !rollout.is_rolling_back()) else {
        return Ok(());
    };
    let is_release_proven = (group.completed.contains(&rollout.release) && !rollout.is_restart)
        || group.members.values().any(|member| {
            member.state == MemberState::Counted
                && (member.prepared || member.running == Some(rollout.release))
        });
    let rollout_permits = after
        .permits()
        .values()
        .filter(|permit| permit.belongs_to(rollout.id) && group.counts(permit.node));
    let open_permit_ids: Vec<_> = rollout_permits.map(|permit| permit.id).collect();
    let has_new_permit = open_permit_ids.iter().any(|id| !before.permits().contains_key(id));
    if is_release_proven || !has_new_permit || open_permit_ids.len() <= 1 {
        return Ok(());
    }
    Err(format!(
        "rule First alone: {} permits are open at entry {}, and nobody has proved ready on the release",
        open_permit_ids.len(),
        after.applied()
    ))
}

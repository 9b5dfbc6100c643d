//! Rule First alone: the first server of a rollout must prove ready on the release before any other
//! server gets a permit.

use baton_rollout::cluster::ClusterState;
use baton_rollout::cluster::group::MemberState;

use crate::run::mesh::group;

/// Checks that no second permit was granted while the first server is unproven.
pub(super) fn check(before: &ClusterState, after: &ClusterState) -> Result<(), String> {
    let one = after.applied() == before.applied().next();
    let Some(group) = after.groups().get(&group()).filter(|_| one) else { return Ok(()) };
    let Some(rollout) = group.active().filter(|rollout| !rollout.is_rolling_back()) else {
        return Ok(());
    };
    let proven = (group.completed.contains(&rollout.release) && !rollout.restart)
        || group.members.values().any(|member| {
            member.standing == MemberState::Counted
                && (member.prepared || member.running == Some(rollout.release))
        });
    let of_rollout = after
        .permits()
        .values()
        .filter(|permit| permit.belongs_to(rollout.id) && group.counts(permit.node));
    let open: Vec<_> = of_rollout.map(|permit| permit.id).collect();
    let granted = open.iter().any(|id| !before.permits().contains_key(id));
    if proven || !granted || open.len() <= 1 {
        return Ok(());
    }
    Err(format!(
        "rule First alone: {} permits are open at entry {}, and nobody has proved ready on the release",
        open.len(),
        after.applied()
    ))
}

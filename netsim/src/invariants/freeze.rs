//! Invariant: during a freeze window, no rollout of a new release begins (rule Freeze). No next
//! stage begins either, unless an admin promotes the rollout.

use core::ops::Range;

use baton_base::time::UnixTime;
use baton_rollout::state::ClusterState;

use crate::run::mesh::{EPOCH, group};

/// Freeze window of the runs that have one.
pub(crate) const WINDOW: &str = "Fri 08:02..Fri 08:04";

/// The same window in seconds since 1970, so that the check needs no calendar.
const WINDOW_UNIX_SECONDS: Range<u64> = EPOCH + 120..EPOCH + 240;

/// Checks the change by one entry, which has the time `at`.
pub(super) fn check(
    before: &ClusterState,
    after: &ClusterState,
    at: UnixTime,
) -> Result<(), String> {
    let (Some(group_before), Some(group_after)) =
        (before.groups().get(&group()), after.groups().get(&group()))
    else {
        return Ok(());
    };
    let Some(rollout) = group_after
        .active_rollout()
        .filter(|rollout| !group_before.completed.contains(&rollout.release))
    else {
        return Ok(());
    };
    let advances = group_before.active_rollout().is_none_or(|rollout_before| {
        (rollout.stage, rollout.has_switched())
            > (rollout_before.stage, rollout_before.has_switched())
            && !rollout_before.promoted
    });
    if advances
        && !group_before.document.policy.freeze.is_empty()
        && WINDOW_UNIX_SECONDS.contains(&at.0)
    {
        return Err(format!(
            "rule Freeze: {} begins stage {} at {at:?}",
            rollout.id, rollout.stage
        ));
    }
    Ok(())
}

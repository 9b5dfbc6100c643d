//! Request counts for each version of a group, with sparklines.

use baton_api::view::{GroupView, VersionTraffic};
use baton_guard::request_counts::RequestCount;

use super::views::wrap;

/// Sparkline characters, from lowest to highest.
const HEIGHTS: [char; 8] = ['▁', '▂', '▃', '▄', '▅', '▆', '▇', '█'];

/// Length of a sparkline, chosen so that two fit into 80 columns.
const CELLS_MAX: usize = 24;

/// Width that two sparklines need with their labels.
const SPARKLINES_WIDTH: usize = 2 * CELLS_MAX + "  requests   failed ".len();

/// Renders the traffic of the active rollout, or of the last minute if there is none.
pub(super) fn render(group: &GroupView, width: usize) -> Vec<String> {
    let active_rollout = group.last_rollout.as_ref().filter(|it| !it.over);
    let (versions, period) = match active_rollout.and_then(|it| it.traffic.as_ref()) {
        Some(traffic) => (&traffic.versions, "requests during the rollout:"),
        None => (&group.traffic, "requests of the last minute:"),
    };
    let mut lines = Vec::new();
    if versions.iter().any(|it| it.requests.is_some()) {
        lines.extend(wrap(period, width));
    }
    let step_count = versions.iter().map(|it| it.steps.len()).max().unwrap_or(0);
    for version in versions {
        lines.extend(wrap(&version.to_string(), width));
        lines.extend(sparklines(version, step_count).filter(|_| width >= SPARKLINES_WIDTH));
    }
    if let Some(guard) = active_rollout.and_then(|it| it.error_guard.as_ref()) {
        lines.extend(wrap(&format!("error guard: {}", guard.text), width));
    }
    if let Some(suspicion) = active_rollout.and_then(|it| it.suspicion.as_ref()) {
        lines.extend(wrap(&format!("waits for more requests: {suspicion}"), width));
    }
    lines
}

/// Draws the total and the failed requests of a version on the same scale, over `step_count` time
/// steps. Returns `None` if there are no requests.
fn sparklines(traffic: &VersionTraffic, step_count: usize) -> Option<String> {
    let steps_per_cell = step_count.div_ceil(CELLS_MAX).max(1);
    let mut cells: Vec<RequestCount> =
        traffic.steps.chunks(steps_per_cell).map(|it| it.iter().copied().sum()).collect();
    cells.resize(step_count.div_ceil(steps_per_cell), RequestCount::default());
    let max_count = cells.iter().map(|it| it.total()).max().filter(|most| *most > 0)?;
    let symbol = |count: u64| {
        let height = count.saturating_mul(HEIGHTS.len() as u64).div_ceil(max_count) as usize;
        height.checked_sub(1).and_then(|it| HEIGHTS.get(it)).copied().unwrap_or('·')
    };
    let total_line: String = cells.iter().map(|it| symbol(it.total())).collect();
    let failed_line: String = cells.iter().map(|it| symbol(it.failed)).collect();
    Some(format!("  requests {total_line}  failed {failed_line}"))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::views::fixtures::two_servers;

    #[test]
    fn versions_show_counts_and_sparklines_if_they_fit() {
        let count = |served: u64, failed: u64| json!({"served": served, "failed": failed});
        let version = json!({
            "version": "v2", "weight_percent": 5, "requests": count(80, 41), "restarts": 1,
            "steps": [count(0, 0), count(40, 1), count(40, 40)],
        });
        let rollout = json!({
            "id": "r2", "group": "web", "version": "v2", "phase": "forward", "back": false, "over": false,
            "stage": 1, "stages": 2, "total": 2, "arrived": 1, "permits": 0, "nodes": [],
            "error_guard": {"text": "errors not judged: --no-error-guard"},
            "traffic": {"step_seconds": 2, "versions": [version]},
        });
        let mut group = two_servers().status.groups.remove(0);
        group.last_rollout = baton_sparse::from_value(rollout);
        let expected = [
            "requests during the rollout:",
            "v2: weight 5 %, 41 of 121 requests failed, 1 restart",
            "  requests ·▅█  failed ·▁▄",
            "error guard: errors not judged: --no-error-guard",
        ];
        assert_eq!(render(&group, 76), expected);
        assert!(!render(&group, 60).concat().contains('█'));
    }
}

//! Summarizes a rollout for a plain-text log. Servers that are updated together share one line,
//! with the count and the time left.

use std::collections::BTreeSet;

use baton_api::view::{RolloutNode, RolloutState, RolloutView, format_duration, list_names};
use baton_base::collect::CollectTree as _;
use baton_rollout::rollout::state::SwitchStep;

/// Approximate maximum number of lines for one pass over a large group.
const LINES_MAX: usize = 10;

/// Tracks which servers are already reported as updated.
#[derive(Default)]
pub struct BatchReporter {
    /// Text for the current pass over the servers, such as "in service on v2".
    goal: String,
    printed: BTreeSet<String>,
}

impl BatchReporter {
    /// Returns a line for the newly updated servers, once they make up a full batch.
    pub fn next_line(&mut self, view: &RolloutView) -> Option<String> {
        let target = if view.back { view.previous.as_ref()? } else { &view.version };
        let goal = format!(
            "{} {target}",
            if view.is_before_switch() { "ready with" } else { "in service on" }
        );
        let is_updated = |node: &&RolloutNode| match view.is_before_switch() {
            true => node.prepared,
            false => {
                node.permit.is_none()
                    && node.version.as_ref() == Some(target)
                    && view.switch != Some(SwitchStep::Overlapping)
            }
        };
        let updated_nodes = Vec::from_iter(view.nodes.iter().filter(is_updated));
        if std::mem::replace(&mut self.goal, goal.clone()) != goal {
            // In a rollback, servers that already run the old version never left it, and are not
            // reported.
            self.printed = updated_nodes
                .iter()
                .filter(|_| view.back)
                .map(|node| node.name.clone())
                .collect_set();
        }
        // The log only records that a server was ready once. A missing condition means that the
        // leader has not responded.
        let is_ready = |node: &RolloutNode| {
            node.ready_in.is_some() || node.condition.is_none() || view.switch.is_some()
        };
        let newly_updated = Vec::from_iter(
            updated_nodes
                .iter()
                .filter(|node| is_ready(node) && !self.printed.contains(&node.name))
                .map(|node| node.name.clone()),
        );
        let total =
            if view.previous.is_none() && !view.restart { view.nodes.len() } else { view.total };
        let count = (self.printed.len() + newly_updated.len()).min(total);
        let is_running = matches!(view.phase, RolloutState::Forward | RolloutState::RollingBack)
            && view.soak_left_seconds.is_none()
            && count < total;
        let batch_size = total.div_ceil(LINES_MAX).max(view.limit.unwrap_or(1) as usize);
        // While the rollout runs, wait for a full batch, except for the first line.
        if newly_updated.is_empty()
            || (is_running && !self.printed.is_empty() && newly_updated.len() < batch_size)
        {
            return None;
        }
        let time_left = view
            .seconds_left
            .filter(|_| is_running)
            .map(|seconds| format!(", about {} left", format_duration(seconds)));
        self.printed.extend(newly_updated.clone());
        Some(format!(
            "{} {goal}: {count} of {total}{}",
            list_names(&newly_updated),
            time_left.unwrap_or_default()
        ))
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn view(new: usize, back: bool) -> RolloutView {
        let node = |number| json!({"name": format!("web{number}"), "standing": baton_rollout::group::state::MemberState::Counted, "version": if number <= new { "v2" } else { "v1" }});
        let view = json!({
            "id": "r1", "group": "web", "version": "v2", "previous": "v1", "phase": if back { "rolling-back" } else { "forward" }, "back": back, "over": false,
            "stage": 1, "stages": 1, "total": 20, "arrived": new, "limit": 2, "permits": 0, "seconds_left": 40, "nodes": Vec::from_iter((1..=20).map(node)),
        });
        baton_sparse::from_value(view)
    }

    #[test]
    fn twenty_servers_get_one_line_per_batch() {
        let mut batches = BatchReporter::default();
        let lines = Vec::from_iter((0..=20).filter_map(|new| batches.next_line(&view(new, false))));
        assert_eq!(lines.len(), 11);
        assert!(
            lines[3].starts_with("web6, web7 in service on v2: 7 of 20, about 40"),
            "{lines:?}"
        );
        assert_eq!(lines[10], "web20 in service on v2: 20 of 20");
    }

    #[test]
    fn rollback_does_not_list_untouched_servers() {
        let mut batches = BatchReporter::default();
        let lines = Vec::from_iter(
            [2, 1, 0].into_iter().filter_map(|new| batches.next_line(&view(new, true))),
        );
        assert_eq!(lines, ["web1, web2 in service on v1: 20 of 20"]);
    }
}

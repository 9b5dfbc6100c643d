//! Tables and reports that several commands print.

mod batches;
pub mod causes;
pub mod commits;
pub mod console;
#[cfg(test)]
pub mod fixtures;
pub mod groups;
pub mod leftover_data;
pub mod lost_commit;
pub mod phases;
pub mod rollout;
mod start_failure;
pub mod transfer;
mod waits;

use baton_api::view::{AuditView, GateView, PastRolloutView, first_line, format_local_time};
use baton_release::origin::Origin;

use crate::terminal::output::{or_dash, table};

/// Formats past rollouts as a table, with or without the group column.
pub fn rollouts_table(rollouts: &[PastRolloutView], with_groups: bool) -> String {
    let row = |rollout: &PastRolloutView| {
        let cells = [
            rollout.group.clone(),
            format_local_time(rollout.created_at),
            rollout.version.clone(),
            or_dash(rollout.origin.as_ref().map(Origin::marked_commit).as_ref()),
            or_dash(rollout.phase.as_ref()),
            rollout.requested_by(),
            or_dash(rollout.origin.as_ref().map(Origin::describe_change).as_ref()),
            rollout.reason.as_deref().map_or("-", first_line).to_owned(),
        ];
        cells.into_iter().skip((!with_groups).into()).collect()
    };
    let all_headings = ["GROUP", "STARTED", "VERSION", "COMMIT", "STATE", "BY", "CHANGE", "REASON"];
    let headings: Vec<_> = all_headings.into_iter().skip((!with_groups).into()).collect();
    table(&headings, &rollouts.iter().map(row).collect::<Vec<_>>())
}

pub fn audit_table(entries: &[AuditView]) -> String {
    let row = |entry: &AuditView| {
        let rejection = entry.refused.as_ref().map(|reason| format!(" (refused: {reason})"));
        vec![
            entry.index.to_string(),
            format_local_time(entry.at),
            entry.node.clone(),
            or_dash(entry.person.as_ref()),
            or_dash(entry.key.as_ref()),
            format!("{}{}", entry.what, rejection.unwrap_or_default()).replace('\n', " | "),
        ]
    };
    let rows: Vec<_> = entries.iter().map(row).collect();
    table(&["ENTRY", "TIME", "NODE", "PERSON", "KEY", "WHAT"], &rows)
}

/// Describes a gate with its last result.
pub fn format_gate(gate: &GateView) -> String {
    let result = gate.finding.as_ref().map(|result| format!(": {result}"));
    format!("gate {} on {}: {}{}", gate.name, gate.node, gate.state, result.unwrap_or_default())
}

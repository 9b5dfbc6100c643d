//! Tables and reports that several commands print.

pub mod causes;
pub mod data;
pub mod groups;
pub mod lost_commit;
pub mod rollout;
#[cfg(test)]
pub mod samples;
pub mod transfer;
mod turns;

use baton_api::view::{AuditView, GateView, PastRolloutView, first_line, format_local_time};
use baton_release::origin::{Origin, short_commit};

use crate::terminal::output::{or_dash, table};

/// Formats past rollouts as a table, with or without their groups.
pub fn past_in_rows(past: &[PastRolloutView], with_groups: bool) -> String {
    let row = |it: &PastRolloutView| {
        let cells = [
            it.group.clone(),
            format_local_time(it.created_at),
            it.version.clone(),
            or_dash(it.commit.as_deref().map(short_commit).as_ref()),
            or_dash(it.phase.as_ref()),
            it.requested_by(),
            it.reason.as_deref().map_or("-", first_line).to_owned(),
        ];
        cells.into_iter().skip((!with_groups).into()).collect()
    };
    let head = ["GROUP", "STARTED", "VERSION", "COMMIT", "STATE", "BY", "REASON"];
    let head: Vec<_> = head.into_iter().skip((!with_groups).into()).collect();
    table(&head, &past.iter().map(row).collect::<Vec<_>>())
}

/// Formats entries of the audit log as a table.
pub fn audit_in_rows(entries: &[AuditView]) -> String {
    let row = |it: &AuditView| {
        let refused = it.refused.as_ref().map(|why| format!(" (refused: {why})"));
        vec![
            it.index.to_string(),
            format_local_time(it.at),
            it.node.clone(),
            or_dash(it.person.as_ref()),
            or_dash(it.key.as_ref()),
            format!("{}{}", it.what, refused.unwrap_or_default()).replace('\n', " | "),
        ]
    };
    let rows: Vec<_> = entries.iter().map(row).collect();
    table(&["ENTRY", "TIME", "NODE", "PERSON", "KEY", "WHAT"], &rows)
}

/// Returns the first digits of a commit's id, with a plus sign if files had changed since.
pub fn commit_in_words(origin: &Origin) -> String {
    format!("{}{}", origin.short_commit(), if origin.is_modified { "+" } else { "" })
}

/// Describes a gate with its last result.
pub fn gate_in_words(gate: &GateView) -> String {
    let finding = gate.finding.as_ref().map(|finding| format!(": {finding}"));
    format!("gate {} on {}: {}{}", gate.name, gate.node, gate.state, finding.unwrap_or_default())
}

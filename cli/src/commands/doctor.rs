//! `baton doctor`: finds common mistakes, and names the command that corrects each.

use baton_node::exit::{Exit, Outcome};
use baton_node::monitor::rules::{self, Finding};
use serde::Serialize;

use crate::context::Shared;
use crate::output::show;

#[derive(Serialize)]
struct Report {
    well: bool,
    findings: Vec<Finding>,
}

/// Checks this server, and with the help of the others the whole mesh.
pub async fn run(shared: &Shared) -> Outcome {
    let findings = rules::examine(&shared.caller()).await?;
    let report = Report { well: findings.is_empty(), findings };
    show(shared.output, &report, in_words);
    Ok(if report.well { Exit::Done } else { Exit::Paused })
}

fn in_words(report: &Report) -> String {
    if report.well {
        return "all is well".to_owned();
    }
    report.findings.iter().map(Finding::to_text).collect::<Vec<_>>().join("\n")
}

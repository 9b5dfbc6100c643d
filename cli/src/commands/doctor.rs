//! `baton doctor`: finds common mistakes, and names the command that corrects each.

use baton_api::exit::{Exit, Outcome};
use baton_api::view::SiteView;
use baton_node::monitor::rules::{self, Examination, Finding};

use crate::options::shared::Shared;
use crate::terminal::output::show;

/// Checks this server, and with the help of the others the whole mesh.
pub async fn run(shared: &Shared) -> Outcome {
    let report = rules::examine(&shared.caller()).await?;

    show(shared.output, &report, in_words);
    Ok(if report.well { Exit::Done } else { Exit::Paused })
}

fn in_words(report: &Examination) -> String {
    let verdict = report.well.then(|| match report.advice.is_empty() {
        true => "all is well".to_owned(),
        false => "all is well, as far as baton can see".to_owned(),
    });
    let advice = report.advice.iter().map(|it| format!("good to know: {it}"));
    let is_told = |site: &&SiteView| {
        let mut findings = report.findings.iter();
        site.problem
            .as_ref()
            .is_some_and(|problem| findings.any(|it| it.problem.ends_with(problem)))
    };
    let sites = report
        .sites
        .values()
        .flat_map(|sites| SiteView::texts(sites.iter().filter(|it| !is_told(it))));
    sites
        .chain(report.findings.iter().map(Finding::to_text))
        .chain(verdict)
        .chain(advice)
        .collect::<Vec<_>>()
        .join("\n")
}

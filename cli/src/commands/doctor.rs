//! `baton doctor`: finds common mistakes, and prints the command that fixes each.

use baton_api::exit::CommandError;
use baton_api::exit::{CommandResult, Exit};
use baton_api::problems::ProblemKind;
use baton_api::view::SiteView;
use baton_node::monitor::rules::{DoctorReport, RenderedProblem};

use crate::laptop::site_check;
use crate::options::global::GlobalOptions;
use crate::options::root_calls::root_calls;
use crate::terminal::output::show;
use baton_api::shell;

root_calls! {
    fn diagnose(globals, server: Option<String>) -> DoctorReport {
        baton_node::monitor::rules::diagnose(&globals.client_context(), shell::context(), server.as_deref()).await
    }
}

/// Checks this server, and with the help of the others the whole mesh.
pub async fn run(globals: &GlobalOptions) -> CommandResult {
    let server = globals.server.is_some().then(|| globals.server_name().to_owned());
    let mut report = diagnose(globals, server).await?;
    if globals.laptop.is_some() {
        check_sites(globals, &mut report).await?;
    }
    show(globals.output, &report, format_report);
    Ok(if report.is_healthy { Exit::Done } else { Exit::Paused })
}

/// Requests each site from the laptop, to see it as a visitor does.
async fn check_sites(
    globals: &GlobalOptions,
    report: &mut DoctorReport,
) -> Result<(), CommandError> {
    let site_urls = Vec::from_iter(
        report
            .sites
            .iter()
            .filter_map(|(group, views)| Some((group.clone(), site_check::public_url(views)?))),
    );
    let checks = site_urls.iter().map(async |(group, url)| {
        let marker =
            report.sites.get(group).and_then(|it| it.iter().find_map(|view| view.marker.as_ref()));
        match (site_check::check(group, url).await, marker) {
            (page @ site_check::SiteCheckResult::Broken(_), _) | (page, None) => vec![page],
            (page, Some(marker)) => vec![page, site_check::check_marker(group, marker).await],
        }
    });
    let outcomes = futures::future::join_all(Vec::from_iter(checks)).await;
    for outcome in outcomes.into_iter().flatten() {
        match outcome {
            site_check::SiteCheckResult::Reachable => {}
            site_check::SiteCheckResult::Broken(problem) => {
                let groups = globals.client().groups().await?;
                let group = groups.iter().find(|group| Some(&group.name) == problem.group.as_ref());
                let problem = match group {
                    Some(group) => site_check::unless_intended(problem, group),
                    None => Some(problem),
                };
                report.add(Vec::from_iter(problem), shell::context())
            }
            site_check::SiteCheckResult::Unknown(warning) => report.advice.push(warning),
        }
    }
    Ok(())
}

fn format_report(report: &DoctorReport) -> String {
    let verdict = report.is_healthy.then(|| match report.advice.is_empty() {
        true => "all is well".to_owned(),
        false => "all is well, as far as baton can see".to_owned(),
    });
    let advice = report.advice.iter().map(|it| format!("good to know: {it}"));
    let sites = report.sites.iter().flat_map(|(group, views)| {
        let has_problem = report.rendered_problems.iter().any(|problem| {
            problem.check == ProblemKind::Site.check() && problem.subject.as_ref() == Some(group)
        });
        // If the site has a problem in the report, describe only the views in which something is
        // missing.
        SiteView::describe_all(views.iter().filter(|view| !has_problem || !view.missing.is_empty()))
    });
    sites
        .chain(report.rendered_problems.iter().map(RenderedProblem::to_text))
        .chain(verdict)
        .chain(advice)
        .map(|text| shell::adapt(&text, &[]))
        .collect::<Vec<_>>()
        .join("\n")
}

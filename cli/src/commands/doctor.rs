//! `baton doctor`: finds common mistakes, and names the command that corrects each.

use baton_api::exit::{CommandError, CommandResult, Exit};
use baton_api::problems::ProblemKind;
use baton_api::view::SiteView;
use baton_node::monitor::rules::{self, DoctorReport, RenderedProblem};

use crate::cli::advice::for_reader;
use crate::laptop::relay::{self, Relay};
use crate::laptop::{Laptop, outside};
use crate::options::shared::Shared;
use crate::ssh::Input;
use crate::terminal::output::show;

/// Checks this server, and with the help of the others the whole mesh.
pub async fn run(shared: &Shared) -> CommandResult {
    let report = match &shared.laptop {
        Some(laptop) => examine_from(laptop).await?,
        None => rules::diagnose(&shared.context(), relay::reader()).await?,
    };
    show(shared.output, &report, in_words);
    Ok(if report.well { Exit::Done } else { Exit::Paused })
}

/// Lets a server examine the mesh, and asks for each site from here.
async fn examine_from(laptop: &Laptop) -> Result<DoctorReport, CommandError> {
    let server = laptop.enter()?;
    let ended = server
        .run(&format!("exec {}", Relay::new(["doctor", "--output=json"]).line()), Input::Nothing)?;
    let mut report: DoctorReport =
        serde_json::from_slice(ended.stdout.as_bytes()).map_err(|_| ended.failure(&server.host))?;
    let pages = Vec::from_iter(
        report
            .sites
            .iter()
            .filter_map(|(group, views)| Some((group.clone(), outside::address_of(views)?))),
    );
    for outcome in futures::future::join_all(Vec::from_iter(
        pages.iter().map(|(group, page)| outside::ask(group, page)),
    ))
    .await
    {
        match outcome {
            outside::Outcome::Answered => {}
            outside::Outcome::Broken(finding) => report.add(vec![finding], relay::reader()),
            outside::Outcome::Unknown(remark) => report.advice.push(remark),
        }
    }
    Ok(report)
}

fn in_words(report: &DoctorReport) -> String {
    let verdict = report.well.then(|| match report.advice.is_empty() {
        true => "all is well".to_owned(),
        false => "all is well, as far as baton can see".to_owned(),
    });
    let advice = report.advice.iter().map(|it| format!("good to know: {it}"));
    let sites = report.sites.iter().flat_map(|(group, views)| {
        let has_problem = report.findings.iter().any(|finding| {
            finding.check == ProblemKind::Site.check() && finding.subject.as_ref() == Some(group)
        });
        SiteView::describe_all(views.iter().filter(|view| !has_problem || !view.missing.is_empty()))
    });
    sites
        .chain(report.findings.iter().map(RenderedProblem::to_text))
        .chain(verdict)
        .chain(advice)
        .map(|text| for_reader(&text))
        .collect::<Vec<_>>()
        .join("\n")
}

#[cfg(test)]
mod tests {
    use baton_api::fix::Fix;
    use clap::Parser as _;

    use crate::cli::Cli;

    #[test]
    fn each_kind_of_fix_is_a_command_that_baton_takes() {
        let examples = [
            ("{group}", "web"),
            ("{server}", "web1"),
            ("{version}", "v1"),
            ("{port}", "8001"),
            ("{permit}", "p26.0"),
            ("{source}", "github:acme/shop#main"),
        ];
        for template in Fix::TEMPLATES.iter().filter_map(|template| template.strip_prefix("baton "))
        {
            let line = examples
                .iter()
                .fold(template.to_owned(), |line, (name, value)| line.replace(name, value));
            assert!(!line.contains('{'), "{template} has no example");
            for program in ["baton", "baton --mesh staging --ssh web1"] {
                if let Err(error) = Cli::try_parse_from(format!("{program} {line}").split(' ')) {
                    panic!("{line}: {error}");
                }
            }
        }
    }
}

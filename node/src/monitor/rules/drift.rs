//! Rules for servers whose setup differs from what their groups need.

use baton_api::fix::Fix;
use baton_api::problems::{Problem, ProblemKind};
use baton_api::view::list_names;
use baton_rollout::settings::state::Inconsistency;

use super::Observations;

pub fn check(observations: &Observations) -> Vec<Problem> {
    let drifts =
        observations.health.nodes.iter().flat_map(|server| {
            server.drift.iter().map(|(group, names)| (&server.node, group, names))
        });
    // A new server that is held back from traffic gets `held_back_problem` instead.
    let serving_drifts = drifts.filter(|(server, group, _)| {
        observations.status.group(group).is_some_and(|view| !view.held.contains_key(*server))
    });
    let problems = serving_drifts.map(|(server, group, names)| {
        ProblemKind::Drift
            .for_group(
                group.as_str(),
                format!("missing or changed on {server}: {}", list_names(names)),
            )
            .on_server(server)
            .with_fix(Fix::prepare(group).on(server).hint("to see the difference and fix it"))
    });
    let disabled_units = observations.health.nodes.iter().flat_map(|server| {
        server.disabled_units.iter().map(|unit| {
            ProblemKind::Drift
                .for_server(
                    &server.node,
                    format!("{unit} is disabled, so it will not run after the next boot"),
                )
                .with_topic(unit)
                .with_fix(Fix::enable_unit(unit).on(&server.node))
        })
    });
    problems.chain(disabled_units).collect()
}

/// Returns the problem of a new server that is held back from traffic, once it is known what the
/// server is missing.
pub fn held_back_problem(group: &str, server: &str, missing: &Inconsistency) -> Option<Problem> {
    let fix = match missing {
        Inconsistency::Comparison => return None,
        Inconsistency::Lines => Fix::prepare(group).on(server).hint("to write them"),
        Inconsistency::Files(path) => Fix::manual(format!(
            "move these files to shared storage, and mount it at {path} on each server; {server} then starts by itself"
        )),
        Inconsistency::Storage(_) => Fix::manual(
            "make that directory and mount the storage; the server then starts by itself",
        ),
    };
    let problem =
        format!("the new server {server} gets no users, because it is {}", missing.describe());
    let separate_files_fix = matches!(missing, Inconsistency::Files(_))
        .then(|| Fix::separate_files(group).hint("if each server is meant to have its own files"));
    let fixes = [
        Some(fix),
        separate_files_fix,
        Some(Fix::serve_as_is(server, group).hint("to do without")),
    ];
    Some(
        ProblemKind::Drift
            .for_group(group, problem)
            .on_server(server)
            .with_fixes(fixes.into_iter().flatten()),
    )
}

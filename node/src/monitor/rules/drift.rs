//! Problems of servers that differ from what their groups need.

use baton_api::finding::{Finding, FindingKind};
use baton_api::fix::Fix;
use baton_api::view::named;
use baton_rollout::cluster::settings::consistency::Inconsistency;

use super::Observations;

pub fn check(seen: &Observations) -> Vec<Finding> {
    let all =
        seen.health.nodes.iter().flat_map(|server| {
            server.drift.iter().map(|(group, names)| (&server.node, group, names))
        });
    let serving = all.filter(|(server, group, _)| {
        seen.status.group(group).is_some_and(|view| !view.held.contains_key(*server))
    });
    let findings = serving.map(|(server, group, names)| {
        FindingKind::Drift
            .of_group(group.as_str(), format!("missing or changed on {server}: {}", named(names)))
            .on(server)
            .fix(Fix::prepare(group).on(server).hint("to see the difference and mend it"))
    });
    findings.collect()
}

/// Returns the problem of a new server that gets no users, once its lack is known.
pub fn held(group: &str, server: &str, lack: &Inconsistency) -> Option<Finding> {
    let fix = match lack {
        Inconsistency::Comparison => return None,
        Inconsistency::Lines => Fix::prepare(group).on(server).hint("to write them"),
        Inconsistency::Files(place) => Fix::manual(format!(
            "move these files to shared storage, and mount it at {place} on each server; {server} then starts by itself"
        )),
        Inconsistency::Storage(_) => Fix::manual(
            "make that directory and mount the storage; the server then starts by itself",
        ),
    };
    let problem =
        format!("the new server {server} gets no users, because it is {}", lack.describe());
    let separate = matches!(lack, Inconsistency::Files(_))
        .then(|| Fix::separate_files(group).hint("if each server is meant to have its own files"));
    let fixes = [Some(fix), separate, Some(Fix::serve_as_is(server, group).hint("to do without"))];
    Some(FindingKind::Drift.of_group(group, problem).on(server).fixes(fixes.into_iter().flatten()))
}

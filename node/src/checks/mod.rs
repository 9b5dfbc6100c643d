//! The checks of a change. Each is a pure function from [`Facts`] to problems.
//!
//! A problem blocks only on evidence of harm, and then names a command that lifts it. What costs only
//! time, or is a mere suspicion, blocks nothing.

mod artifact;
mod containers;
mod isolation;
pub(crate) mod persist;
pub(crate) mod settings;
pub(crate) mod split_data;
pub(crate) mod start;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::fmt::Display;

use baton_api::problem::{Problem, ProblemKind};

use crate::facts::{ChangeKind, Facts};

type Check = fn(&Facts) -> Vec<Problem>;

const CHECKS: [Check; 14] = [
    unchecked_servers,
    start::server_fits,
    start::env_files,
    |facts| start::requirements(&facts.requirements, &facts.starting),
    isolation::closable,
    artifact::empty_files,
    settings::build_values,
    settings::overridden_variables,
    settings::without_effect,
    persist::unkept_paths,
    persist::unkept_database,
    containers::stray_data,
    split_data::unshared_paths,
    split_data::single_task,
];

/// Runs all checks.
pub(crate) fn run(facts: &Facts) -> Vec<Problem> {
    let problems = CHECKS.iter().flat_map(|check| check(facts)).map(|problem| {
        let applies = match facts.release.change {
            ChangeKind::Deployment => true,
            ChangeKind::Restart => problem.kind.concerns_restart(),
            // Users may be suffering, so a rollback waits for no admin.
            ChangeKind::Rollback => false,
        };
        Problem { blocks: problem.blocks && applies, ..problem }.in_group(facts.group.as_str())
    });
    Problem::merge_servers(problems)
}

/// A dead server must not stop the others. It starts nothing until it is back.
fn unchecked_servers(facts: &Facts) -> Vec<Problem> {
    let silent = facts.starting.iter().filter(|name| !facts.servers.contains_key(*name));
    let problem = ProblemKind::Unchecked.with_message("no answer, so nothing was checked there");
    silent.map(|name| problem.clone().on_server(name)).collect()
}

/// Returns a line such as "on web1, web2: 3.11" for each value that servers have.
pub(crate) fn list_by_server<'a, T: Ord + Display>(
    values: impl IntoIterator<Item = (&'a String, T)>,
) -> Vec<String> {
    let mut servers = BTreeMap::<T, Vec<&str>>::new();
    for (server, value) in values {
        servers.entry(value).or_default().push(server);
    }
    let mut lines = Vec::from_iter(
        servers.iter().map(|(value, names)| format!("on {}: {value}", names.join(", "))),
    );
    lines.sort();
    lines
}

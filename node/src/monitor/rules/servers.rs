//! Rules for individual servers, based on each server's self-check.

use std::collections::BTreeMap;

use baton_base::id::GroupName;
use baton_operations::monitor::machine::wrong_clocks;

use super::Observations;
use baton_api::fix::Fix;
use baton_api::health::{NodeHealth, ServiceProblem, VariablesProblem, VariablesSeverity};
use baton_api::problems::{Problem, ProblemKind, Severity};
use baton_api::view::ServiceState;

pub fn clocks(observations: &Observations) -> Vec<Problem> {
    let offsets = observations.health.nodes.iter().map(|node| (&node.node, node.clock_ahead_ms));
    let clock_problem = |(server, ahead_ms): (&String, i64)| {
        let seconds = ahead_ms.unsigned_abs() / 1_000;
        let direction = if ahead_ms > 0 { "ahead of" } else { "behind" };
        let problem = format!("the clock is {seconds} s {direction} that of the other servers");
        ProblemKind::Clock.for_server(server, problem).with_fix(Fix::synchronize_clock().on(server))
    };
    wrong_clocks(offsets).into_iter().map(clock_problem).collect()
}

/// Reports damaged releases for which no server has delivered intact files.
pub fn damaged_releases(observations: &Observations) -> Vec<Problem> {
    let mut problems = Vec::new();
    for NodeHealth { node, damaged_releases, .. } in &observations.health.nodes {
        problems.extend(damaged_releases.iter().map(|(release, damage)| {
            let problem = format!("release {release} has {damage}. Its rollouts and jobs wait until another server delivers sound files");
            ProblemKind::Damage
                .for_server(node, problem)
                .with_topic(release)
                .with_fix(Fix::scrub().on(node).hint("to try again, and see the ways out"))
        }));
    }
    problems
}

/// Reports files that the scrub has not repaired, because the difference may be a deliberate edit.
pub fn differing_files(observations: &Observations) -> Vec<Problem> {
    let mut problems = Vec::new();
    for NodeHealth { node, differing_files, .. } in &observations.health.nodes {
        problems.extend(differing_files.iter().map(|file| {
            let problem = format!(
                "{} differs from its release, by an edit or a fault of the disk",
                file.path
            );
            let damage_problem = ProblemKind::Damage.for_server(node, problem);
            match &file.group {
                Some(group) => damage_problem
                    .in_group(group.as_str())
                    .with_fix(Fix::restart(group).hint(
                    "to restore all files (a group with two slots needs a new version for that)",
                )),
                None => damage_problem.with_fix(Fix::scrub().on(node).hint("to restore all files")),
            }
        }));
    }
    problems
}

/// Reports servers that fail to send notifications.
pub fn notifications(observations: &Observations) -> Vec<Problem> {
    let mut problems = Vec::new();
    for NodeHealth { node, notification_errors, .. } in &observations.health.nodes {
        problems.extend(notification_errors.iter().map(|(destination, error)| {
            ProblemKind::Notifications
                .for_server(node, format!("notifications to {destination} fail: {error}"))
                .with_topic(destination)
                .with_fix(Fix::notify().on(node).hint("to try again"))
        }));
    }
    problems
}

/// Reports servers that are not allowed to join a group in their configuration.
pub fn refused_groups(observations: &Observations) -> Vec<Problem> {
    let rejections =
        observations.per_server(&observations.status.refused_groups, |node| &node.refused_groups);
    let rejection_problem = |(server, reason): (&str, &String)| {
        let removed_groups = observations
            .health
            .nodes
            .iter()
            .filter(|node| node.node == server)
            .flat_map(|node| &node.local_setup.removed_groups);
        let undo_fixes = removed_groups.map(|group| {
            Fix::undo_preparation(group)
                .on(server)
                .hint("first, to delete its sites and all else that baton has made")
        });
        ProblemKind::RefusedGroup
            .for_server(server, reason)
            .with_topic(reason)
            .with_fixes(undo_fixes)
    };
    rejections.map(rejection_problem).collect()
}

/// Reports variable definitions that a service does not receive, or that keep it from starting.
pub fn variables(observations: &Observations) -> Vec<Problem> {
    let to_problem = |(node, group, problem): (&String, &GroupName, &VariablesProblem)| {
        let restart_fixes =
            observations.status.group(group).into_iter().flat_map(super::groups::restart_fixes);
        let fixes =
            [Fix::manual("correct that, and restart the service")].into_iter().chain(restart_fixes);
        ProblemKind::Variables
            .for_server(node, &problem.text)
            .in_group(group.as_str())
            .with_topic(&problem.text)
            .with_fixes(fixes)
    };
    variables_problems(observations)
        .filter(|(.., it)| it.gravity != VariablesSeverity::Unclear)
        .map(to_problem)
        .collect()
}

/// Lists variable definitions that may be parsed differently than intended.
pub fn unclear_variables(observations: &Observations) -> Vec<String> {
    let unclear = variables_problems(observations)
        .filter(|(.., it)| it.gravity == VariablesSeverity::Unclear);
    let problems = unclear
        .map(|(node, _, line)| ProblemKind::Variables.with_message(&line.text).on_server(node));
    Problem::merge_servers(problems).iter().map(baton_api::problem::describe).collect()
}

/// Recommends a sign-in for servers whose web page has none.
pub fn open_web_pages(observations: &Observations) -> Option<String> {
    let servers = observations.health.nodes.iter().filter(|it| it.has_open_page);
    let names = Vec::from_iter(servers.map(|it| it.node.as_str())).join(", ");
    (!names.is_empty()).then(|| {
        format!("every user and service can read the web page on {names}. To ask for a sign-in, remove web_sign_in from node.toml there")
    })
}

fn variables_problems(
    observations: &Observations,
) -> impl Iterator<Item = (&String, &GroupName, &VariablesProblem)> {
    let groups = observations
        .health
        .nodes
        .iter()
        .flat_map(|node| node.variables.iter().map(move |it| (&node.node, it)));
    groups.flat_map(|(node, (group, problems))| problems.iter().map(move |it| (node, group, it)))
}

/// Reports the versions of baton, if the servers run different ones.
pub fn versions(observations: &Observations) -> Vec<Problem> {
    let mut servers: BTreeMap<&str, Vec<&str>> = BTreeMap::new();
    for node in &observations.health.nodes {
        let version = if node.version.is_empty() { "an older one" } else { &node.version };
        servers.entry(version).or_default().push(&node.node);
    }
    let descriptions: Vec<_> = servers
        .iter()
        .map(|(version, names)| format!("{version} on {}", names.join(", ")))
        .collect();
    let problem =
        format!("the servers run different versions of baton: {}", descriptions.join("; "));
    let is_persistent = descriptions.len() > 1 && observations.status.maintenance.is_empty();
    Vec::from_iter(
        is_persistent.then(|| ProblemKind::Versions.with_message(problem).with_fix(Fix::upgrade())),
    )
}

/// Reports unready services for which the leader gives no reason: those on new servers, or all of
/// them if there is no leader.
pub fn services(observations: &Observations) -> Vec<Problem> {
    let service_problem = |node: &str, service: &ServiceProblem| {
        let ServiceProblem { group, reason, was_ready, .. } = service;
        let leader_view = observations
            .status
            .groups
            .iter()
            .find(|view| view.name == *group && view.serving.is_some());
        // The leader does not count the server as down, or already gives a reason.
        if leader_view.is_some_and(|view| {
            view.states.get(node) != Some(&ServiceState::Down)
                || view.unavailable.contains_key(node)
                || view.held.contains_key(node)
        }) {
            return None;
        }
        let state = if *was_ready { "is not ready" } else { "never got ready" };
        let problem = format!("the service of group {group} {state}: {reason}");
        Some(
            ProblemKind::Service
                .for_server(node, problem)
                .in_group(group)
                .with_fixes(service_fixes(observations, node, group)),
        )
    };
    let nodes = observations.health.nodes.iter();
    nodes
        .flat_map(|node| node.services.iter().filter_map(|it| service_problem(&node.node, it)))
        .collect()
}

/// Reports servers whose nginx does not serve a group's files. For a balancer, the balancer rules
/// report that.
pub fn stopped_sites(observations: &Observations) -> Vec<Problem> {
    let stopped = observations
        .health
        .nodes
        .iter()
        .flat_map(|node| node.stopped_sites.iter().map(move |group| (&node.node, group)));
    let problems = stopped.filter_map(|(server, group)| {
        let view =
            observations.status.group(group).filter(|view| !view.watchers.contains(server))?;
        let problem = ProblemKind::Service.for_server(
            server,
            format!("nginx does not run, so nothing serves the files of {group}"),
        );
        let severity = if view.counted > 1 { Severity::Warning } else { Severity::Critical };
        Some(Problem {
            severity,
            ..problem
                .in_group(group.as_str())
                .with_topic("nginx")
                .with_fix(Fix::start_unit("nginx").on(server))
        })
    });
    problems.collect()
}

/// Returns the fixes for a service that its server reports as not ready.
pub fn service_fixes(observations: &Observations, server: &str, group: &str) -> Vec<Fix> {
    let unready_services = observations
        .health
        .nodes
        .iter()
        .filter(|node| node.node == server)
        .flat_map(|node| &node.services);
    let steps = unready_services.filter(|service| service.group == group).flat_map(|service| {
        let restart = service
            .failed_unit
            .iter()
            .map(|unit| Fix::restart_unit(unit).on(server).hint("when the cause is fixed"));
        // The output of a process that hangs says nothing about it.
        let unfreeze = observations
            .status
            .groups
            .iter()
            .find(|it| it.name == group)
            .filter(|_| service.hangs && service.was_ready)
            .map(|view| match view.members {
                1 => super::groups::restart_fixes(view),
                _ => vec![Fix::restart_server(group, server)],
            });
        unfreeze
            .into_iter()
            .flatten()
            .chain([Fix::logs(group).hint("for the cause")])
            .chain(restart)
    });
    steps.collect()
}

#[cfg(test)]
mod tests {
    use super::super::tests::{text, three_servers};
    use super::*;

    #[test]
    fn wrong_clock_is_reported_even_if_it_is_the_local_one() {
        let mut observations = three_servers();
        // The second server has sent the query, and is an hour behind the two others.
        observations.health.nodes[0].clock_ahead_ms = 3_600_000;
        observations.health.nodes[2].clock_ahead_ms = 3_600_900;
        let problems = clocks(&observations);
        assert_eq!(problems.len(), 1, "{problems:?}");
        let start = "web1: the clock is 3600 s behind that of the other servers\n";
        assert!(text(&problems[0]).starts_with(start), "{problems:?}");
    }

    #[test]
    fn service_that_never_got_ready_is_reported_with_the_reason() {
        let mut observations = three_servers();
        let (group, reason) = ("web".to_owned(), "connection refused".to_owned());
        observations.health.nodes[2].services = vec![ServiceProblem {
            group,
            reason,
            hangs: false,
            was_ready: false,
            failed_unit: Some("shop.service".to_owned()),
        }];
        let problems = text(&services(&observations)[0]);
        let expected = "web2: the service of group web never got ready: connection refused\n    \
                        for the cause: baton logs -g web\n    when the cause is fixed, on web2: systemctl restart shop.service";
        assert_eq!(problems, expected);
    }
}

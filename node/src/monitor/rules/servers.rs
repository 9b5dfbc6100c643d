//! Checks of single servers, by what each says of itself.

use std::collections::BTreeMap;

use baton_base::id::GroupName;

use super::Observations;
use super::files::FULL_BELOW_BYTES;
use baton_api::finding::{Finding, FindingKind, Severity};
use baton_api::fix::Fix;
use baton_api::health::{Disk, Gravity, NodeHealth, ServiceProblem, VariablesProblem};
use baton_api::view::{Plan, ServiceState, bytes};

/// Free space below which a disk is nearly full. A release with its unpacked files often needs that much.
const DISK_FREE_MIN: u64 = 1 << 30;

/// Number of free inodes below which a disk runs out of them. Few releases have fewer files.
const INODES_FREE_MIN: u64 = 1_000;

/// Accepted difference between two clocks. The answers of the servers take up to a second to arrive.
const CLOCK_DIFFERENCE_MAX_MS: u64 = 5_000;

/// Names servers whose clock differs from the median. Tokens and releases expire by these clocks.
pub fn clocks(seen: &Observations) -> Vec<Finding> {
    let nodes = &seen.health.nodes;
    let mut clocks: Vec<_> = nodes.iter().map(|node| node.clock_ahead_ms).collect();
    clocks.sort_unstable();
    let Some(&median) = clocks.get(clocks.len().saturating_sub(1) / 2) else { return Vec::new() };
    let finding = |node: &NodeHealth| {
        let ahead = node.clock_ahead_ms.saturating_sub(median);
        let seconds = ahead.unsigned_abs() / 1_000;
        let direction = if ahead > 0 { "ahead of" } else { "behind" };
        let problem = format!("the clock is {seconds} s {direction} that of the other servers");
        let fix = Fix::synchronize_clock().on(&node.node);
        let differs = ahead.unsigned_abs() > CLOCK_DIFFERENCE_MAX_MS;
        differs.then(|| FindingKind::Clock.of_server(&node.node, problem).fix(fix))
    };
    nodes.iter().filter_map(finding).collect()
}

/// Names disks that are full, or nearly so.
pub fn disks(seen: &Observations) -> Vec<Finding> {
    let of_server = |node: &NodeHealth| {
        // An older daemon tells only of one disk, and not its size.
        let only = node.disk_free_bytes.filter(|_| node.disks.is_empty()).map(|free_bytes| Disk {
            path: "/".to_owned(),
            has_data: true,
            bytes: 4 * DISK_FREE_MIN,
            free_bytes,
            inodes: 4 * INODES_FREE_MIN,
            free_inodes: node.disk_free_inodes.unwrap_or(u64::MAX),
        });
        let mut found = Vec::from_iter(
            node.disks.iter().chain(&only).filter_map(|disk| shortage(&node.node, disk)),
        );
        if found.is_empty() && node.lacks_room {
            found.push(
                FindingKind::Disk
                    .of_server(&node.node, "the disk or the quota of the data directory is full"),
            );
        }
        found
    };
    seen.health.nodes.iter().flat_map(of_server).collect()
}

fn shortage(server: &str, disk: &Disk) -> Option<Finding> {
    let Disk { path, free_inodes, .. } = disk;
    let least = if disk.has_data { DISK_FREE_MIN } else { DISK_FREE_MIN.min(disk.bytes / 10) };
    let (state, fix) = if *free_inodes < INODES_FREE_MIN.min(disk.inodes / 4) {
        (
            format!("running out of inodes: {free_inodes} are free"),
            Fix::large_directories(disk.inodes / 50, path),
        )
    } else if disk.free_bytes < least {
        let state = match disk.free_bytes < FULL_BELOW_BYTES {
            true => "full".to_owned(),
            false => format!(
                "nearly full: {} are free, less than {}",
                bytes(disk.free_bytes),
                bytes(least)
            ),
        };
        (state, Fix::large_files(disk.bytes / 50 / 1024, path))
    } else {
        return None;
    };
    let name = if disk.has_data { "the data directory" } else { path };
    Some(
        FindingKind::Disk
            .of_server(server, format!("the disk of {name} is {state}"))
            .about(path)
            .fix(fix.on(server).hint("to see what fills it")),
    )
}

/// Names releases for which no server has delivered sound files.
pub fn damaged_releases(seen: &Observations) -> Vec<Finding> {
    let mut found = Vec::new();
    for NodeHealth { node, damaged_releases, .. } in &seen.health.nodes {
        found.extend(damaged_releases.iter().map(|(release, damage)| {
            let problem = format!("release {release} has {damage}. Its rollouts and jobs wait until another server delivers sound files");
            FindingKind::Damage
                .of_server(node, problem)
                .about(release)
                .fix(Fix::scrub().on(node).hint("to try again, and see the ways out"))
        }));
    }
    found
}

/// Names files that the scrub has not repaired, because they may be edits.
pub fn differing_files(seen: &Observations) -> Vec<Finding> {
    let mut found = Vec::new();
    for NodeHealth { node, differing_files, .. } in &seen.health.nodes {
        found.extend(differing_files.iter().map(|file| {
            let problem = format!(
                "{} differs from its release, by an edit or a fault of the disk",
                file.path
            );
            let finding = FindingKind::Damage.of_server(node, problem);
            match &file.group {
                Some(group) => finding.in_group(group.as_str()).fix(Fix::restart(group).hint(
                    "to restore all files (a group with two slots needs a new version for that)",
                )),
                None => finding.fix(Fix::scrub().on(node).hint("to restore all files")),
            }
        }));
    }
    found
}

/// Names servers that fail to send notifications.
pub fn notifications(seen: &Observations) -> Vec<Finding> {
    let mut found = Vec::new();
    for NodeHealth { node, notification_errors, undelivered, .. } in &seen.health.nodes {
        found.extend(notification_errors.iter().map(|(destination, error)| {
            FindingKind::Notifications
                .of_server(node, format!("notifications to {destination} fail: {error}"))
                .about(destination)
                .fix(Fix::notify().on(node).hint("to try again"))
        }));
        // An older daemon has only sentences.
        let sentences = undelivered.iter().filter(|_| notification_errors.is_empty());
        found.extend(sentences.map(|text| FindingKind::Notifications.of_server(node, text)));
    }
    found
}

/// Names servers that may not take part in a group of their configuration.
pub fn refused_groups(seen: &Observations) -> Vec<Finding> {
    let all = seen.of_each(&seen.status.refused_groups, |node| &node.refused_groups);
    let finding = |(server, why): (&str, &String)| {
        let removed = seen
            .health
            .nodes
            .iter()
            .filter(|node| node.node == server)
            .flat_map(|node| &node.local_setup.removed_groups);
        let undo = removed.map(|group| {
            Fix::undo_preparation(group)
                .on(server)
                .hint("first, to delete its sites and all else that baton has made")
        });
        FindingKind::RefusedGroup.of_server(server, why).about(why).fixes(undo)
    };
    all.map(finding).collect()
}

/// Names lines of variables that a service does not get, or that keep it from starting.
pub fn variables(seen: &Observations) -> Vec<Finding> {
    let finding = |(node, group, problem): (&String, &GroupName, &VariablesProblem)| {
        let restart = seen.status.group(group).into_iter().flat_map(super::groups::restart);
        let restart =
            [Fix::manual("correct that, and restart the service")].into_iter().chain(restart);
        FindingKind::Variables
            .of_server(node, &problem.text)
            .in_group(group.as_str())
            .about(&problem.text)
            .fixes(restart)
    };
    variables_problems(seen)
        .filter(|(.., it)| it.gravity != Gravity::Unclear)
        .map(finding)
        .collect()
}

/// Names lines of variables that may be meant otherwise than they are read.
pub fn unclear_variables(seen: &Observations) -> Vec<String> {
    let unclear = variables_problems(seen).filter(|(.., it)| it.gravity == Gravity::Unclear);
    Plan::by_text(unclear.map(|(node, _, problem)| (node, &problem.text)))
}

/// Recommends a sign-in where the web page needs none.
pub fn open_pages(seen: &Observations) -> Option<String> {
    let open = Vec::from_iter(
        seen.health.nodes.iter().filter(|it| it.has_open_page).map(|it| it.node.as_str()),
    );
    (!open.is_empty()).then(|| {
        format!(
            "every user and service can read the web page on {}. To ask for a sign-in, write web_sign_in = true at the top of \
             /etc/baton/node.toml there, and run: systemctl reload baton",
            open.join(", ")
        )
    })
}

fn variables_problems(
    seen: &Observations,
) -> impl Iterator<Item = (&String, &GroupName, &VariablesProblem)> {
    let groups = seen
        .health
        .nodes
        .iter()
        .flat_map(|node| node.variables.iter().map(move |it| (&node.node, it)));
    groups.flat_map(|(node, (group, problems))| problems.iter().map(move |it| (node, group, it)))
}

/// Names the versions of baton, if there are several.
pub fn versions(seen: &Observations) -> Vec<Finding> {
    let mut servers: BTreeMap<&str, Vec<&str>> = BTreeMap::new();
    for node in &seen.health.nodes {
        let version = if node.version.is_empty() { "an older one" } else { &node.version };
        servers.entry(version).or_default().push(&node.node);
    }
    let places: Vec<_> = servers
        .iter()
        .map(|(version, names)| format!("{version} on {}", names.join(", ")))
        .collect();
    let problem = format!("the servers run different versions of baton: {}", places.join("; "));
    let is_left_so = places.len() > 1 && seen.status.maintenance.is_empty();
    Vec::from_iter(is_left_so.then(|| FindingKind::Versions.says(problem).fix(Fix::upgrade())))
}

/// Names services that are not ready, and of which the leader tells no reason: those of new servers, or all if there is no leader.
pub fn services(seen: &Observations) -> Vec<Finding> {
    let finding = |node: &str, service: &ServiceProblem| {
        let ServiceProblem { group, reason, was_ready, .. } = service;
        let known =
            seen.status.groups.iter().find(|view| view.name == *group && view.serving.is_some());
        if known.is_some_and(|view| {
            view.states.get(node) != Some(&ServiceState::Down)
                || view.unavailable.contains_key(node)
                || view.held.contains_key(node)
        }) {
            return None;
        }
        let state = if *was_ready { "is not ready" } else { "never got ready" };
        let problem = format!("the service of group {group} {state}: {reason}");
        Some(
            FindingKind::Service
                .of_server(node, problem)
                .in_group(group)
                .fixes(service_fixes(seen, node, group)),
        )
    };
    let nodes = seen.health.nodes.iter();
    nodes.flat_map(|node| node.services.iter().filter_map(|it| finding(&node.node, it))).collect()
}

/// Names servers whose nginx does not serve a group's files. On a balancer, the check of the balancer names that.
pub fn stopped_sites(seen: &Observations) -> Vec<Finding> {
    let stopped = seen
        .health
        .nodes
        .iter()
        .flat_map(|node| node.stopped_sites.iter().map(move |group| (&node.node, group)));
    let findings = stopped.filter_map(|(server, group)| {
        let view = seen.status.group(group).filter(|view| !view.watchers.contains(server))?;
        let finding = FindingKind::Service.of_server(
            server,
            format!("nginx does not run, so nothing serves the files of {group}"),
        );
        let severity = if view.counted > 1 { Severity::Warning } else { Severity::Critical };
        Some(Finding {
            severity,
            ..finding
                .in_group(group.as_str())
                .about("nginx")
                .fix(Fix::start_unit("nginx").on(server))
        })
    });
    findings.collect()
}

/// Returns the steps for a service that its own server has found not to be ready.
pub fn service_fixes(seen: &Observations, server: &str, group: &str) -> Vec<Fix> {
    let own =
        seen.health.nodes.iter().filter(|node| node.node == server).flat_map(|node| &node.services);
    let steps = own.filter(|service| service.group == group).flat_map(|service| {
        let restart = service
            .failed_unit
            .iter()
            .map(|unit| Fix::restart_unit(unit).on(server).hint("when the cause is mended"));
        [Fix::logs(group).hint("for the cause")].into_iter().chain(restart)
    });
    steps.collect()
}

#[cfg(test)]
mod tests {
    use super::super::tests::{text, three_servers};
    use super::*;

    #[test]
    fn the_wrong_clock_is_named_even_if_it_is_the_own_one() {
        let mut seen = three_servers();
        // The second server asked, and is an hour behind the two others.
        seen.health.nodes[0].clock_ahead_ms = 3_600_000;
        seen.health.nodes[2].clock_ahead_ms = 3_600_900;
        let found = clocks(&seen);
        assert_eq!(found.len(), 1, "{found:?}");
        let start = "web1: the clock is 3600 s behind that of the other servers\n";
        assert!(text(&found[0]).starts_with(start), "{found:?}");
    }

    #[test]
    fn a_disk_is_named_before_it_is_full() {
        let mut seen = three_servers();
        seen.health.nodes[0].disk_free_bytes = Some(DISK_FREE_MIN);
        seen.health.nodes[1].disk_free_bytes = Some(300 << 20);
        let found = disks(&seen);
        assert_eq!(found.len(), 1, "{found:?}");
        assert!(found[0].problem.ends_with("300.0 MiB are free, less than 1.0 GiB"), "{found:?}");
    }

    #[test]
    fn a_service_that_never_got_ready_says_why() {
        let mut seen = three_servers();
        let (group, reason) = ("web".to_owned(), "connection refused".to_owned());
        seen.health.nodes[2].services = vec![ServiceProblem {
            group,
            reason,
            was_ready: false,
            failed_unit: Some("shop.service".to_owned()),
        }];
        let found = text(&services(&seen)[0]);
        let expected = "web2: the service of group web never got ready: connection refused\n    \
                        for the cause: baton logs -g web\n    when the cause is mended, on web2: systemctl restart shop.service";
        assert_eq!(found, expected);
    }
}

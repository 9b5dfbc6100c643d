//! Checks of single servers, by what each says of itself.

use std::collections::BTreeMap;

use baton_protocol::id::GroupName;

use super::{Finding, Observations};
use baton_api::health::{FollowerState, Gravity, NodeHealth, ServiceProblem, VariablesProblem};
use baton_api::view::{Plan, bytes};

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
        let fix = format!("on {}: timedatectl set-ntp true", node.node);
        let differs = ahead.unsigned_abs() > CLOCK_DIFFERENCE_MAX_MS;
        differs.then(|| Finding::of("clocks", &node.node, problem, fix))
    };
    nodes.iter().filter_map(finding).collect()
}

/// Names servers whose disk is nearly full.
pub fn disks(seen: &Observations) -> Vec<Finding> {
    let finding = |node: &NodeHealth| {
        if let Some(free) = node.disk_free_inodes.filter(|free| *free < INODES_FREE_MIN) {
            let problem =
                format!("the disk of the data directory is running out of inodes: {free} are free");
            let fix = format!(
                "on {}: to see what uses them: du --inodes -xd2 $(stat -c %m /var/lib/baton) | sort -h | tail",
                node.node
            );
            return Some(Finding::of("disks", &node.node, problem, fix));
        }
        let free = node.disk_free_bytes.filter(|free| *free < DISK_FREE_MIN)?;
        let (free, least) = (bytes(free), bytes(DISK_FREE_MIN));
        let problem = format!(
            "the disk of the data directory is nearly full: {free} are free, less than {least}"
        );
        let fix = format!(
            "on {}: to see what fills it: du -xahd2 $(stat -c %m /var/lib/baton) | sort -h | tail",
            node.node
        );
        Some(Finding::of("disks", &node.node, problem, fix))
    };
    seen.health.nodes.iter().filter_map(finding).collect()
}

/// Names servers that cannot deploy the latest push or release.
pub fn followers(seen: &Observations) -> Vec<Finding> {
    let finding = |node: &str, FollowerState { group, obstacle, .. }: &FollowerState| {
        let problem = format!("cannot deploy what it follows for {group}: {}", obstacle.as_ref()?);
        let fix = format!("on {node}: journalctl -u baton-follow@{group} -n 50");
        Some(Finding::of("follow", node, problem, fix))
    };
    let nodes = seen.health.nodes.iter();
    nodes.flat_map(|node| node.followers.iter().filter_map(|it| finding(&node.node, it))).collect()
}

/// Names servers that fail to send notifications.
pub fn notifications(seen: &Observations) -> Vec<Finding> {
    let finding = |node: &str, text: &str| {
        let problem = text.split(". To try again").next().unwrap_or_default();
        Finding::of(
            "notifications",
            node,
            problem,
            format!("on {node}, to try again: baton notify"),
        )
    };
    let nodes = seen.health.nodes.iter();
    nodes.flat_map(|node| node.undelivered.iter().map(|it| finding(&node.node, it))).collect()
}

/// Names lines of variables that a service does not get, or that keep it from starting.
pub fn variables(seen: &Observations) -> Vec<Finding> {
    let finding = |(node, group, problem): (&String, _, &VariablesProblem)| {
        Finding::of(
            "variables",
            node,
            &problem.text,
            format!("on {node}, correct that. Then: baton restart -g {group}"),
        )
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
    Vec::from_iter(
        (places.len() > 1).then(|| Finding::general("versions", problem, "baton upgrade FILE")),
    )
}

/// Names services that are not ready.
pub fn services(seen: &Observations) -> Vec<Finding> {
    let finding = |node: &str, service: &ServiceProblem| {
        let ServiceProblem { group, reason, was_ready, failed_unit } = service;
        let state = if *was_ready { "is not ready" } else { "never got ready" };
        let problem = format!("the service of group {group} {state}: {reason}");
        let restart = failed_unit
            .as_ref()
            .map(|unit| format!(". When the cause is mended: systemctl restart {unit}"));
        let fix = format!("on {node}: baton logs -g {group}{}", restart.unwrap_or_default());
        Finding::of("services", node, problem, fix)
    };
    let nodes = seen.health.nodes.iter();
    nodes.flat_map(|node| node.services.iter().map(|it| finding(&node.node, it))).collect()
}

#[cfg(test)]
mod tests {
    use super::super::tests::three_servers;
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
        assert!(found[0].to_text().starts_with(start), "{found:?}");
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
        let found = services(&seen)[0].to_text();
        let expected = "web2: the service of group web never got ready: connection refused\n    \
                        on web2: baton logs -g web. When the cause is mended: systemctl restart shop.service";
        assert_eq!(found, expected);
    }
}

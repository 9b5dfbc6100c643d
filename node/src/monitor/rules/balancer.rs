//! Rules for the balancer beside a node.

use std::collections::BTreeMap;

use super::Observations;
use baton_api::fix::Fix;
use baton_api::health::{BalancerFault, BalancerProblem};
use baton_api::problems::{Problem, ProblemKind};
use baton_api::view::GroupView;
use baton_host::config::BalancerKind;
use baton_traffic::balancer::reading;

/// Topic of the problem that a balancer cannot be read.
pub const UNREADABLE: &str = "unreadable";

/// Keeps one problem for each unreadable balancer, because both the leader and the self-check
/// report it. If the balancer's site is down too, that problem gets the same fix.
pub fn merge_duplicates(problems: &mut Vec<Problem>) {
    let mut fixes = BTreeMap::new();
    problems.retain(|problem| {
        let key = (problem.group.clone(), problem.servers.clone());
        problem.topic != UNREADABLE
            || (!fixes.contains_key(&key)
                && fixes.insert(key, problem.fixes.first().cloned()).is_none())
    });
    for site in problems.iter_mut().filter(|problem| problem.kind == ProblemKind::Site) {
        let fix = fixes.get(&(site.group.clone(), site.servers.clone())).cloned().flatten();
        site.fixes.splice(..0, fix);
    }
}

/// Reports mistakes in the configuration of a balancer. `baton lb` corrects most of them.
pub fn check(observations: &Observations) -> Vec<Problem> {
    let nodes = observations.health.nodes.iter();
    let problems = nodes.flat_map(|node| node.balancer.iter().map(|it| (node.node.as_str(), it)));
    let root_problems = problems.filter(|(_, it)| !is_consequence(observations, it));
    root_problems
        .map(|(node, problem)| to_problem(observations, node, problem))
        .chain(config_warnings(observations, false))
        .collect()
}

/// Reports the lines of a balancer's configuration that work against baton. `may_be_intended`
/// selects either the lines that an admin may have intended, or all others.
pub fn config_warnings(
    observations: &Observations,
    may_be_intended: bool,
) -> impl Iterator<Item = Problem> {
    observations.health.nodes.iter().flat_map(move |node| {
        let matching = node.remarks.iter().filter(move |it| it.may_be_meant == may_be_intended);
        matching.map(|warning| {
            ProblemKind::Balancer
                .for_server(&node.node, &warning.problem)
                .in_group(&warning.group)
                .with_topic(&warning.problem)
                .with_fix(Fix::manual(&warning.fix))
        })
    })
}

/// Explains why a server is out of service, if its service is ready and HAProxy's own check has
/// taken it down.
pub fn failed_check(group: &GroupView, server: &str, reason: &str) -> Option<Problem> {
    let edit_advice = format!(
        "on {}, correct the check in haproxy.cfg, or remove it. If HAProxy cannot connect, open the service's port on {server}",
        group.watchers.join(", ")
    );
    let apply_fixes = group.watchers.iter().map(|balancer| {
        Fix::apply_haproxy(&group.name).on(balancer).hint("after a change of its address")
    });
    let problem =
        ProblemKind::Balancer.for_server(server, format!("the service is ready, but {reason}"));
    reading::fails_check(reason).then(|| {
        problem
            .in_group(&group.name)
            .with_topic("check")
            .with_fix(Fix::manual(edit_advice))
            .with_fixes(apply_fixes)
    })
}

/// Reports the faults that nginx has logged.
pub fn nginx_faults(observations: &Observations) -> Vec<Problem> {
    let faults = observations
        .health
        .nodes
        .iter()
        .flat_map(|node| node.nginx_faults.iter().map(move |fault| (&node.node, fault)));
    let problems = faults.map(|(server, (group, message))| {
        ProblemKind::Nginx
            .for_group(group.as_str(), format!("nginx on {server} fails requests: {message}"))
            .on_server(server)
            .with_fix(Fix::logs(group).hint("for its lines"))
    });
    problems.collect()
}

/// Warns of backends whose own HTTP check would take all servers out in a shared failure.
pub fn http_checks(observations: &Observations) -> impl Iterator<Item = String> {
    let groups = observations.status.groups.iter().filter(|it| it.has_http_check && it.members > 1);
    groups.map(|GroupView { name, .. }| format!("{name}: HAProxy has an HTTP check of its own. If that fails without the database, HAProxy takes all servers out, although baton would keep them in. baton's agent makes `option httpchk` unnecessary"))
}

/// Reports each server that is a group's only balancer, so that its timer for reboots is refused.
pub fn reboots(observations: &Observations) -> Vec<Problem> {
    let reboot_problem = |node: &String| {
        let outage = observations.status.outage_without(node)?;
        let problem = format!("baton-reboot.timer does not reboot this server. {outage}");
        let fix = Fix::disable_unit("baton-reboot.timer")
            .on(node)
            .hint("add a second balancer, or reboot it at a time of your choice");
        Some(ProblemKind::Reboots.for_server(node, problem).with_fix(fix))
    };
    observations
        .health
        .nodes
        .iter()
        .filter(|node| node.reboots_by_timer)
        .filter_map(|node| reboot_problem(&node.node))
        .collect()
}

/// Returns whether the fault only follows from another problem: a daemon that does not run, or a
/// new server that is held back.
fn is_consequence(observations: &Observations, problem: &BalancerProblem) -> bool {
    match &problem.fault {
        BalancerFault::AgentUnreachable { server, .. } => observations.is_absent(server),
        BalancerFault::MissingServer { server } => {
            // A second slot is called SERVER:2.
            let node = server.split(':').next().unwrap_or_default();
            observations
                .status
                .groups
                .iter()
                .any(|group| group.name == problem.group.as_str() && group.held.contains_key(node))
        }
        _ => false,
    }
}

fn to_problem(
    observations: &Observations,
    node: &str,
    BalancerProblem { group, balancer, fault }: &BalancerProblem,
) -> Problem {
    let command = match balancer {
        BalancerKind::Haproxy => Fix::apply_haproxy(group).on(node),
        BalancerKind::Nginx => Fix::apply_nginx(group).on(node),
    };
    let (balancer_name, unit) = (balancer.name(), balancer.name().to_lowercase());
    let apply_fixes = vec![command.clone()];
    let (problem, all_fixes) = match fault {
        BalancerFault::Unreadable { reason } => (
            format!("the backend of group {group} cannot be read: {reason}"),
            vec![Fix::start_unit(unit).on(node), command.hint("if it runs")],
        ),
        BalancerFault::MissingServer { server } => (
            format!("{balancer_name} sends nothing to {server}, which is in group {group}"),
            apply_fixes,
        ),
        BalancerFault::NoAgentCheck { server } => (
            format!(
                "the line of server {server} has no agent-check, so HAProxy sends to it during a drain"
            ),
            apply_fixes,
        ),
        BalancerFault::AgentUnreachable { server, address, ports } => {
            match address.and_then(|ip| Some((ip, observations.actual_addresses(server, ip)?))) {
                Some((stale_ip, actual_ips)) => (
                    format!(
                        "{server} has changed its address: {balancer_name} has {stale_ip}, and the server has {actual_ips}"
                    ),
                    apply_fixes,
                ),
                None => {
                    let address_suffix = address.map(|it| format!(" at {it}")).unwrap_or_default();
                    // 7401 is the default port of the agent-check.
                    let ports = if ports.is_empty() {
                        "7401".to_owned()
                    } else {
                        Vec::from_iter(ports.iter().map(u16::to_string)).join(",")
                    };
                    let diagnosis = observations.diagnose_port((node, server), *address, &ports);
                    let mut fixes = observations.connection_fixes(
                        &diagnosis,
                        (server, *address),
                        &ports,
                        &[node],
                    );
                    fixes.extend(
                        (*balancer == BalancerKind::Haproxy)
                            .then(|| Fix::allow_haproxy().on(node).hint("with SELinux")),
                    );
                    (
                        format!(
                            "{balancer_name} cannot connect to the agent-check of {server}{address_suffix}: {diagnosis}"
                        ),
                        fixes,
                    )
                }
            }
        }
        BalancerFault::NotFollowed { problem, fix } => (problem.clone(), vec![Fix::manual(fix)]),
        BalancerFault::Weight { server, weight } => (
            format!(
                "the line of server {server} has weight {weight}: the agent-check needs weight 100"
            ),
            apply_fixes,
        ),
    };
    let (topic, server) = match fault {
        BalancerFault::Unreadable { .. } => (UNREADABLE.to_owned(), node),
        BalancerFault::NotFollowed { problem, .. } => (problem.clone(), node),
        BalancerFault::MissingServer { server } => (format!("missing on {node}"), server.as_str()),
        BalancerFault::NoAgentCheck { server } => {
            (format!("no agent-check on {node}"), server.as_str())
        }
        BalancerFault::AgentUnreachable { server, .. } => {
            (format!("unreachable from {node}"), server.as_str())
        }
        BalancerFault::Weight { server, .. } => (format!("weight on {node}"), server.as_str()),
    };
    ProblemKind::Balancer
        .for_server(node, problem)
        .in_group(group)
        .on_server(server)
        .with_topic(topic)
        .with_fixes(all_fixes)
}

#[cfg(test)]
mod tests {
    use super::super::tests::{text, three_servers};
    use super::*;

    fn problem_texts(fault: BalancerFault, silent: &[&str]) -> Vec<String> {
        let mut observations = three_servers();
        observations.health.silent = silent.iter().map(|name| (*name).to_owned()).collect();
        observations.health.nodes[1].addresses =
            ["127.0.0.1", "10.0.0.1"].map(|it| it.parse().unwrap()).into();
        observations.health.nodes[0].addresses =
            ["127.0.0.1", "203.0.113.7", "10.0.0.7"].map(|it| it.parse().unwrap()).into();
        observations.health.nodes[0].balancer =
            vec![BalancerProblem { balancer: Default::default(), group: "web".to_owned(), fault }];
        check(&observations).iter().map(text).collect()
    }

    #[test]
    fn wrong_weight_suggests_baton_lb() {
        let problems =
            problem_texts(BalancerFault::Weight { server: "web1".to_owned(), weight: 1 }, &[]);
        let expected = "lb1: the line of server web1 has weight 1: the agent-check needs weight 100\n    \
                        on lb1: baton lb haproxy -g web --apply /etc/haproxy/haproxy.cfg";
        assert_eq!(problems, [expected]);
    }

    #[test]
    fn changed_address_is_distinguished_from_a_closed_port() {
        let at = |ip: &str| BalancerFault::AgentUnreachable {
            server: "web1".to_owned(),
            address: ip.parse().ok(),
            ports: vec![7401, 8000],
        };
        let closed = &problem_texts(at("10.0.0.1"), &[])[0];
        let advice = "web1 at 10.0.0.1: a firewall blocks tcp/7401\n    on web1: ufw allow proto tcp from 10.0.0.7 to any port 7401,8000\n";
        assert!(closed.contains(advice), "{closed}");
        let problems = &problem_texts(at("10.0.0.9"), &[])[0];
        insta::assert_snapshot!(problems, @"
        lb1: web1 has changed its address: HAProxy has 10.0.0.9, and the server has 10.0.0.1
            on lb1: baton lb haproxy -g web --apply /etc/haproxy/haproxy.cfg
        ");
    }

    #[test]
    fn unreachable_agent_is_reported_only_if_its_daemon_runs() {
        let fault = BalancerFault::AgentUnreachable {
            server: "web1".to_owned(),
            address: None,
            ports: Vec::new(),
        };
        assert!(problem_texts(fault.clone(), &[])[0].contains("7401"));
        assert_eq!(problem_texts(fault, &["web1"]), [""; 0]);
    }
}

//! Check of the balancer beside a node.

use super::{Finding, Observations};
use baton_api::health::{BalancerFault, BalancerProblem};
use baton_api::view::GroupView;
use baton_api::view::SiteView;
use baton_balancer::FAILS_CHECK;
use baton_host::config::BalancerKind;

/// Names mistakes in the configuration of a balancer. `baton lb` corrects most of them.
pub fn check(seen: &Observations) -> Vec<Finding> {
    let nodes = seen.health.nodes.iter();
    let problems = nodes.flat_map(|node| node.balancer.iter().map(|it| (node.node.as_str(), it)));
    let findings = problems.filter(|(_, it)| !is_silent(seen, it));
    findings.map(|(node, problem)| judge(seen, node, problem)).chain(remarks(seen, false)).collect()
}

/// Names the lines of a balancer's configuration that work against baton, and that may be what a person wants.
pub fn advice(seen: &Observations) -> impl Iterator<Item = String> {
    remarks(seen, true).map(|it| it.to_text())
}

fn remarks(seen: &Observations, may_be_meant: bool) -> impl Iterator<Item = Finding> {
    seen.health.nodes.iter().flat_map(move |node| {
        let own = node.remarks.iter().filter(move |it| it.may_be_meant == may_be_meant);
        own.map(|it| Finding::of("balancer", &node.node, it.problem.clone(), it.fix.clone()))
    })
}

/// Names servers whose service is ready, and that HAProxy's own check has taken down.
pub fn failed_checks(seen: &Observations) -> Vec<Finding> {
    let finding = |group: &GroupView, server: &str, reason: &str| {
        let fix = format!(
            "on {}: correct the check in haproxy.cfg, or remove it. If HAProxy cannot connect: open the service's port on {server}, or, \
             after a change of its address, baton lb haproxy -g {} --apply /etc/haproxy/haproxy.cfg",
            group.watchers.join(", "),
            group.name
        );
        Finding::of("balancer", server, format!("the service is ready, but {reason}"), fix)
    };
    let all = seen
        .status
        .groups
        .iter()
        .flat_map(|group| group.unavailable.iter().map(move |it| (group, it)));
    let failed = all.filter(|(_, (_, reason))| reason.contains(FAILS_CHECK));
    failed.map(|(group, (server, reason))| finding(group, server, reason)).collect()
}

/// Names the sites whose front page is out of order.
pub fn broken_sites(group: &str, sites: &[SiteView]) -> Vec<Finding> {
    let finding = |site: &SiteView| {
        let (balancer, problem) =
            (&site.balancer, site.address.as_ref().and(site.problem.as_ref())?);
        let fix = format!(
            "for the cause: baton logs -g {group}, and the error log of the balancer on {balancer}"
        );
        Some(Finding::of("site", group, format!("on {balancer}, {problem}"), fix))
    };
    sites.iter().filter_map(finding).collect()
}

/// Names the backends whose own HTTP check takes all servers out in a shared failure.
pub fn http_checks(seen: &Observations) -> impl Iterator<Item = String> {
    let groups = seen.status.groups.iter().filter(|it| it.has_http_check && it.members > 1);
    groups.map(|GroupView { name, .. }| format!("{name}: HAProxy has an HTTP check of its own. If that fails without the database, HAProxy takes all servers out, although baton would keep them in. baton's agent makes `option httpchk` unnecessary"))
}

/// Names this server if it is the only load balancer of a group, and a timer reboots it.
pub fn reboots(seen: &Observations) -> Vec<Finding> {
    let finding = |node: &String| {
        let outage = seen.status.outage_without(node)?;
        let problem = format!("baton-reboot.timer reboots this server at night. {outage}");
        let fix = "systemctl disable --now baton-reboot.timer, and reboot it at a time of your choice. Or add a second balancer";
        Some(Finding::of("reboots", node, problem, fix))
    };
    seen.status.node.iter().filter(|_| seen.reboots_by_timer).filter_map(finding).collect()
}

/// Returns whether the fault only follows from a daemon that does not run.
fn is_silent(seen: &Observations, problem: &BalancerProblem) -> bool {
    matches!(&problem.fault, BalancerFault::AgentUnreachable { server, .. } if seen.health.silent.contains(server))
}

fn judge(
    seen: &Observations,
    node: &str,
    BalancerProblem { group, balancer, fault }: &BalancerProblem,
) -> Finding {
    let command = balancer.apply_command(group, "/etc/haproxy/haproxy.cfg".as_ref());
    let (program, unit) = (balancer.name(), balancer.name().to_lowercase());
    let write = format!("on {node}: {command}");
    let (problem, fix) = match fault {
        BalancerFault::Unreadable { reason } => (
            format!("the backend of group {group} cannot be read: {reason}"),
            format!("on {node}: systemctl start {unit}, or, if it runs, {command}"),
        ),
        BalancerFault::MissingServer { server } => {
            (format!("{program} sends nothing to {server}, which is in group {group}"), write)
        }
        BalancerFault::NoAgentCheck { server } => (
            format!(
                "the line of server {server} has no agent-check, so HAProxy sends to it during a drain"
            ),
            write,
        ),
        BalancerFault::AgentUnreachable { server, address, ports } => {
            match address.and_then(|it| Some((it, seen.instead_of(server, it)?))) {
                Some((old, new)) => (
                    format!(
                        "{server} has changed its address: {program} has {old}, and the server has {new}"
                    ),
                    write,
                ),
                None => {
                    let at = address.map(|it| format!(" at {it}")).unwrap_or_default();
                    let ports = if ports.is_empty() {
                        "7401".to_owned()
                    } else {
                        Vec::from_iter(ports.iter().map(u16::to_string)).join(",")
                    };
                    let selinux = match balancer {
                        BalancerKind::Haproxy => {
                            ". With SELinux, on the balancer: setsebool -P haproxy_connect_any on"
                        }
                        BalancerKind::Nginx => "",
                    };
                    (
                        format!("{program} cannot connect to the agent-check of {server}{at}"),
                        format!("{}{selinux}", seen.opening(server, *address, &ports, &[node])),
                    )
                }
            }
        }
        BalancerFault::NotFollowed { problem, fix } => (problem.clone(), fix.clone()),
        BalancerFault::Weight { server, weight } => (
            format!(
                "the line of server {server} has weight {weight}: the agent-check needs weight 100"
            ),
            write,
        ),
    };
    Finding::of("balancer", node, problem, fix)
}

#[cfg(test)]
mod tests {
    use super::super::tests::three_servers;
    use super::*;

    fn findings(fault: BalancerFault, silent: &[&str]) -> Vec<String> {
        let mut seen = three_servers();
        seen.health.silent = silent.iter().map(|name| (*name).to_owned()).collect();
        seen.health.nodes[1].addresses =
            ["127.0.0.1", "10.0.0.1"].map(|it| it.parse().unwrap()).into();
        seen.health.nodes[0].addresses =
            ["127.0.0.1", "203.0.113.7", "10.0.0.7"].map(|it| it.parse().unwrap()).into();
        seen.health.nodes[0].balancer =
            vec![BalancerProblem { balancer: Default::default(), group: "web".to_owned(), fault }];
        check(&seen).iter().map(Finding::to_text).collect()
    }

    #[test]
    fn a_server_line_without_weight_is_corrected_by_baton_lb() {
        let found = findings(BalancerFault::Weight { server: "web1".to_owned(), weight: 1 }, &[]);
        let expected = "lb1: the line of server web1 has weight 1: the agent-check needs weight 100\n    \
                        on lb1: baton lb haproxy -g web --apply /etc/haproxy/haproxy.cfg";
        assert_eq!(found, [expected]);
    }

    #[test]
    fn a_changed_address_differs_from_a_closed_port() {
        let at = |ip: &str| BalancerFault::AgentUnreachable {
            server: "web1".to_owned(),
            address: ip.parse().ok(),
            ports: vec![7401, 8000],
        };
        let closed = &findings(at("10.0.0.1"), &[])[0];
        let advice = "web1 at 10.0.0.1\n    on web1: ufw allow proto tcp from 10.0.0.7 to any port 7401,8000,";
        assert!(closed.contains(advice), "{closed}");
        let found = &findings(at("10.0.0.9"), &[])[0];
        assert!(
            found.contains(
                "HAProxy has 10.0.0.9, and the server has 10.0.0.1\n    on lb1: baton lb"
            ),
            "{found}"
        );
    }

    #[test]
    fn an_agent_check_is_only_blamed_if_its_daemon_runs() {
        let fault = BalancerFault::AgentUnreachable {
            server: "web1".to_owned(),
            address: None,
            ports: Vec::new(),
        };
        assert!(findings(fault.clone(), &[])[0].contains("7401"));
        assert_eq!(findings(fault, &["web1"]), [""; 0]);
    }
}

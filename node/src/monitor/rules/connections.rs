//! Check of the connections between the servers. Each server tries to connect to all others.

use super::Observations;
use baton_api::finding::{Finding, FindingKind};
use baton_api::fix::Fix;
use baton_api::health::{DialFailure, Unreachable};
use baton_api::view::{NAMED_MAX, named};
use baton_base::collect::CollectTree as _;

/// Names servers that do not answer, and ports that are closed, also if only in one direction.
pub fn check(seen: &Observations) -> Vec<Finding> {
    let failed = seen.health.nodes.iter().flat_map(|node| &node.unreachable);
    let names = failed.map(|it| &it.node).chain(&seen.health.silent);
    let names = names.map(String::as_str).collect_set();
    names.into_iter().map(|name| judge(seen, name)).collect()
}

/// Names the servers that the leader or this one misses at this moment, unless one of the `causes` says why.
pub(super) fn unexplained(seen: &Observations, causes: &[Finding]) -> Vec<Finding> {
    let is_explained = |server: &str| {
        seen.is_excused(server)
            || causes
                .iter()
                .any(|cause| cause.kind == FindingKind::Silent && cause.servers == [server])
    };
    let silent = seen.status.silent.iter().flatten().map(String::as_str);
    let silent = Vec::from_iter(silent.filter(|server| !is_explained(server)));
    let unreachable = seen.status.unreachable.iter().filter(|failed| {
        !failed
            .node
            .as_deref()
            .is_some_and(|server| is_explained(server) || silent.contains(&server))
    });
    let unreachable = unreachable
        .take(NAMED_MAX)
        .map(|failed| FindingKind::Silent.says(failed).about(&failed.address));
    let all = (!silent.is_empty())
        .then(|| FindingKind::Silent.says(format!("no answer from {}", named(&silent))));
    all.into_iter().chain(unreachable).map(|finding| finding.fix(Fix::doctor())).collect()
}

fn judge(seen: &Observations, name: &str) -> Finding {
    let attempts = seen.health.nodes.iter().filter_map(|from| {
        let failed = from.unreachable.iter().find(|it| it.node == name)?;
        Some((from.node.as_str(), failed))
    });
    let attempts: Vec<_> = attempts.collect();
    let from: Vec<_> = attempts.iter().map(|(from, _)| *from).collect();
    let open = |failed: &Unreachable| {
        let at = failed.address.parse::<std::net::SocketAddr>().ok().map(|it| it.ip());
        seen.opening(name, at, failed.address.rsplit(':').next().unwrap_or_default(), &from)
    };
    let answers = seen.health.nodes.iter().find(|node| node.node == name);
    match (answers, attempts.as_slice()) {
        (Some(own), [(_, first), ..]) => {
            let announced = first.address.parse::<std::net::SocketAddr>().ok();
            if let Some(present) = announced.and_then(|it| seen.instead_of(name, it.ip())) {
                let problem = format!(
                    "the others know it at {}, and do not reach it there. Its address is {present}",
                    first.address
                );
                return FindingKind::Connection
                    .of_server(name, problem)
                    .fix(
                        Fix::reload_config()
                            .on(name)
                            .hint("correct or remove `advertise` in node.toml; then"),
                    )
                    .fix(Fix::manual(format!("behind NAT, forward {}", port(first))));
            }
            let back = |from: &&str| own.unreachable.iter().all(|it| it.node != *from);
            FindingKind::Connection
                .of_server(name, closed(name, &from, first, from.iter().any(back)))
                .fixes(open(first))
        }
        (None, attempts) if attempts.iter().any(|(_, it)| it.failure == DialFailure::Refused) => {
            FindingKind::Silent.of_server(name, "the daemon does not run").about("daemon").fixes([
                Fix::restart_unit("baton").on(name),
                Fix::journal("baton").on(name).hint("if it stops again"),
                Fix::replace_server(name).hint("after the loss of its disk"),
            ])
        }
        (None, [(_, first), ..]) => {
            let problem =
                format!("the server is off, or a firewall is in the way of {}", port(first));
            let recover = Fix::recover().hint(format!("if {name} is lost for good, and had the mesh's key as the founding server does, first"));
            FindingKind::Silent
                .of_server(name, problem)
                .about("machine")
                .fix(Fix::manual(format!("start {name}, or open that port to the other servers")))
                .fixes(seen.status.node.as_ref().map(|here| recover.on(here)))
                .fix(Fix::replace_server(name).hint("for a new machine"))
        }
        (_, []) => FindingKind::Silent
            .of_server(name, "the daemon accepts connections, but does not answer")
            .fix(Fix::journal("baton").on(name)),
    }
}

fn closed(name: &str, from: &[&str], failed: &Unreachable, one_way: bool) -> String {
    let (from, port) = (from.join(" and "), port(failed));
    let reason = match &failed.failure {
        DialFailure::Refused => "connection refused",
        DialFailure::NoAnswer => "no answer",
        DialFailure::Error(text) => text,
    };
    match one_way {
        true => format!("{port} is open one way only: {from} cannot connect to {name} ({reason})"),
        false => format!("{port} is closed for {from} ({reason})"),
    }
}

/// Returns the port as `tcp/7400`.
fn port(failed: &Unreachable) -> String {
    format!("tcp/{}", failed.address.rsplit(':').next().unwrap_or_default())
}

#[cfg(test)]
mod tests {
    use super::super::tests::{text, three_servers};
    use super::*;

    /// Three servers, with `failures` as (from, to, failure). Servers in `silent` do not answer.
    fn findings(failures: &[(&str, &str, DialFailure)], silent: &[&str]) -> Vec<String> {
        let mut seen = three_servers();
        for (from, to, failure) in failures {
            let node = seen.health.nodes.iter_mut().find(|node| node.node == *from).unwrap();
            let (address, failure) = (format!("{to}.example:7400"), failure.clone());
            node.unreachable.push(Unreachable { node: (*to).to_owned(), address, failure });
        }
        for (number, node) in seen.health.nodes.iter_mut().enumerate() {
            node.addresses = vec![format!("10.0.0.{number}").parse().unwrap()];
        }
        seen.health.nodes.retain(|node| !silent.contains(&node.node.as_str()));
        seen.health.silent = silent.iter().map(|name| (*name).to_owned()).collect();
        check(&seen).iter().map(text).collect()
    }

    #[test]
    fn a_port_that_is_open_one_way_only_is_named_with_those_who_cannot_connect() {
        let closed = DialFailure::NoAnswer;
        let found = findings(&[("lb1", "web2", closed.clone()), ("web1", "web2", closed)], &[]);
        let expected = "web2: tcp/7400 is open one way only: lb1 and web1 cannot connect to web2 (no answer)\n    \
                        on web2: ufw allow proto tcp from 10.0.0.0 to any port 7400\n    \
                        on web2: ufw allow proto tcp from 10.0.0.1 to any port 7400\n    or the same in another firewall";
        assert_eq!(found, [expected]);
    }

    #[test]
    fn ports_that_are_closed_both_ways_are_two_findings() {
        let closed = DialFailure::NoAnswer;
        let found = findings(&[("web1", "web2", closed.clone()), ("web2", "web1", closed)], &[]);
        assert!(found[0].starts_with("web1: tcp/7400 is closed for web2 (no answer)"), "{found:?}");
        assert!(found[1].starts_with("web2: tcp/7400 is closed for web1 (no answer)"), "{found:?}");
    }

    #[test]
    fn a_stopped_daemon_differs_from_a_server_that_is_off() {
        let found = findings(&[("lb1", "web2", DialFailure::Refused)], &["web2"]);
        assert!(found[0].starts_with("web2: the daemon does not run\n"), "{found:?}");
        let found = findings(&[("lb1", "web2", DialFailure::NoAnswer)], &["web2"]);
        assert!(found[0].contains("the server is off, or a firewall is in the way"), "{found:?}");
        let found = findings(&[], &["web2"]);
        assert!(found[0].contains("does not answer"), "{found:?}");
    }
}

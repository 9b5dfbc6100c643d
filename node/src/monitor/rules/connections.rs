//! Rules for the connections between servers. In its self-check, each server tries to connect to
//! the others.

use super::Observations;
use baton_api::fix::Fix;
use baton_api::health::{DialFailure, UnreachableMember};
use baton_api::problems::{Problem, ProblemKind};
use baton_api::view::{LISTED_NAMES_MAX, list_names};
use baton_base::collect::CollectTree as _;

/// Reports servers that do not respond, and ports that are closed in one or both directions.
pub fn check(observations: &Observations) -> Vec<Problem> {
    let failed_dials = observations.health.nodes.iter().flat_map(|node| &node.unreachable);
    let names = failed_dials.map(|it| &it.node).chain(&observations.health.silent);
    let names = names.map(String::as_str).collect_set();
    names.into_iter().map(|name| diagnose(observations, name)).collect()
}

/// Reports the servers that the leader or this node cannot reach at the moment, unless one of the
/// `causes` explains why.
pub(super) fn unexplained(observations: &Observations, causes: &[Problem]) -> Vec<Problem> {
    let is_explained = |server: &str| {
        observations.is_expected_absent(server)
            || causes
                .iter()
                .any(|cause| cause.kind == ProblemKind::Silent && cause.servers == [server])
    };
    let silent_servers = observations.status.silent.iter().flatten().map(String::as_str);
    let (silent_servers, unlinked_servers): (Vec<_>, Vec<_>) = silent_servers
        .filter(|server| !is_explained(server))
        .partition(|server| observations.status.unlinked_from(server).is_empty());
    let is_explained = |server: &str| {
        is_explained(server) || !observations.status.unlinked_from(server).is_empty()
    };
    let missing_links = unlinked_servers.into_iter().map(|server| {
        let others = list_names(&observations.status.unlinked_from(server));
        let problem = format!("runs, but has no connection to {others}. No voter reaches all servers, so rollouts wait for it");
        ProblemKind::Connection.for_server(server, problem).with_topic("leader")
    });
    let unreachable = observations.status.unreachable.iter().filter(|failed| {
        !failed
            .node
            .as_deref()
            .is_some_and(|server| is_explained(server) || silent_servers.contains(&server))
    });
    let unreachable = unreachable
        .take(LISTED_NAMES_MAX)
        .map(|failed| ProblemKind::Silent.with_message(failed).with_topic(&failed.address));
    let summary = (!silent_servers.is_empty()).then(|| {
        ProblemKind::Silent.with_message(format!("no answer from {}", list_names(&silent_servers)))
    });
    summary
        .into_iter()
        .chain(missing_links)
        .chain(unreachable)
        .map(|problem| problem.with_fix(Fix::doctor()))
        .collect()
}

fn diagnose(observations: &Observations, name: &str) -> Problem {
    let attempts = observations.health.nodes.iter().filter_map(|from| {
        let failed = from.unreachable.iter().find(|it| it.node == name)?;
        Some((from.node.as_str(), failed))
    });
    let attempts: Vec<_> = attempts.collect();
    let dialers: Vec<_> = attempts.iter().map(|(from, _)| *from).collect();
    let open_port_fixes = |failed: &UnreachableMember| {
        let ip = failed.address.parse::<std::net::SocketAddr>().ok().map(|it| it.ip());
        observations.firewall_fixes(
            name,
            ip,
            failed.address.rsplit(':').next().unwrap_or_default(),
            &dialers,
        )
    };
    let self_check = observations.health.nodes.iter().find(|node| node.node == name);
    match (self_check, attempts.as_slice()) {
        (Some(health), [(_, failed_dial), ..]) => {
            let announced = failed_dial.address.parse::<std::net::SocketAddr>().ok();
            if let Some(actual_addresses) =
                announced.and_then(|address| observations.actual_addresses(name, address.ip()))
            {
                let problem = format!(
                    "the others know it at {}, and do not reach it there. Its address is {actual_addresses}",
                    failed_dial.address
                );
                return ProblemKind::Connection
                    .for_server(name, problem)
                    .with_fix(
                        Fix::reload_config()
                            .on(name)
                            .hint("correct or remove `advertise` in node.toml; then"),
                    )
                    .with_fix(Fix::manual(format!("behind NAT, forward {}", port(failed_dial))));
            }
            let connects_back = |from: &&str| health.unreachable.iter().all(|it| it.node != *from);
            ProblemKind::Connection
                .for_server(
                    name,
                    describe_closed_port(
                        name,
                        &dialers,
                        failed_dial,
                        dialers.iter().any(connects_back),
                    ),
                )
                .with_fixes(open_port_fixes(failed_dial))
        }
        (None, _) if !observations.status.unlinked_from(name).is_empty() => {
            let others = list_names(&observations.status.unlinked_from(name));
            ProblemKind::Connection
                .for_server(name, format!("runs, but has no connection to {others}"))
                .with_fixes(attempts.first().into_iter().flat_map(|(_, it)| open_port_fixes(it)))
        }
        (None, attempts) if attempts.iter().any(|(_, it)| it.failure == DialFailure::Refused) => {
            ProblemKind::Silent
                .for_server(name, "the daemon does not run")
                .with_topic("daemon")
                .with_fixes([
                    Fix::restart_unit("baton").on(name),
                    Fix::journal("baton").on(name).hint("if it stops again"),
                    Fix::replace_server(name).hint("after the loss of its disk"),
                ])
        }
        (None, [(_, failed_dial), ..]) => {
            let problem =
                format!("the server is off, or a firewall is in the way of {}", port(failed_dial));
            let recover = Fix::recover().hint(format!("if {name} is lost for good, and had the mesh's key as the founding server does, first"));
            ProblemKind::Silent
                .for_server(name, problem)
                .with_topic("machine")
                .with_fix(Fix::manual(format!(
                    "start {name}, or open that port to the other servers"
                )))
                .with_fixes(
                    observations.status.node.as_ref().map(|local_name| recover.on(local_name)),
                )
                .with_fix(Fix::replace_server(name).hint("for a new machine"))
        }
        (_, []) => ProblemKind::Silent
            .for_server(name, "the daemon accepts connections, but does not answer")
            .with_fix(Fix::journal("baton").on(name)),
    }
}

fn describe_closed_port(
    name: &str,
    dialers: &[&str],
    failed: &UnreachableMember,
    one_way: bool,
) -> String {
    let (from, port) = (dialers.join(" and "), port(failed));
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
fn port(failed: &UnreachableMember) -> String {
    format!("tcp/{}", failed.address.rsplit(':').next().unwrap_or_default())
}

#[cfg(test)]
mod tests {
    use super::super::tests::{text, three_servers};
    use super::*;

    /// Three servers, with `failures` as (from, to, failure). Servers in `silent` do not respond.
    fn problem_texts(failures: &[(&str, &str, DialFailure)], silent: &[&str]) -> Vec<String> {
        let mut observations = three_servers();
        for (from, to, failure) in failures {
            let node =
                observations.health.nodes.iter_mut().find(|node| node.node == *from).unwrap();
            let (address, failure) = (format!("{to}.example:7400"), failure.clone());
            node.unreachable.push(UnreachableMember { node: (*to).to_owned(), address, failure });
        }
        for (number, node) in observations.health.nodes.iter_mut().enumerate() {
            node.addresses = vec![format!("10.0.0.{number}").parse().unwrap()];
        }
        observations.health.nodes.retain(|node| !silent.contains(&node.node.as_str()));
        observations.health.silent = silent.iter().map(|name| (*name).to_owned()).collect();
        check(&observations).iter().map(text).collect()
    }

    #[test]
    fn one_way_port_lists_the_servers_that_cannot_connect() {
        let closed = DialFailure::NoAnswer;
        let found =
            problem_texts(&[("lb1", "web2", closed.clone()), ("web1", "web2", closed)], &[]);
        let expected = "web2: tcp/7400 is open one way only: lb1 and web1 cannot connect to web2 (no answer)\n    \
                        on web2: ufw allow proto tcp from 10.0.0.0 to any port 7400\n    \
                        on web2: ufw allow proto tcp from 10.0.0.1 to any port 7400\n    or the same in another firewall";
        assert_eq!(found, [expected]);
    }

    #[test]
    fn ports_closed_both_ways_are_two_problems() {
        let closed = DialFailure::NoAnswer;
        let found =
            problem_texts(&[("web1", "web2", closed.clone()), ("web2", "web1", closed)], &[]);
        assert!(found[0].starts_with("web1: tcp/7400 is closed for web2 (no answer)"), "{found:?}");
        assert!(found[1].starts_with("web2: tcp/7400 is closed for web1 (no answer)"), "{found:?}");
    }

    #[test]
    fn stopped_daemon_is_distinguished_from_a_powered_off_server() {
        let found = problem_texts(&[("lb1", "web2", DialFailure::Refused)], &["web2"]);
        assert!(found[0].starts_with("web2: the daemon does not run\n"), "{found:?}");
        let found = problem_texts(&[("lb1", "web2", DialFailure::NoAnswer)], &["web2"]);
        assert!(found[0].contains("the server is off, or a firewall is in the way"), "{found:?}");
        let found = problem_texts(&[], &["web2"]);
        assert!(found[0].contains("does not answer"), "{found:?}");
    }
}

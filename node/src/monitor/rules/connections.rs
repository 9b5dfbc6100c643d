//! Rules for the connections between servers. In its self-check, each server tries to connect to
//! the others.

use std::net::{IpAddr, SocketAddr};

use super::Observations;
use baton_api::fix::Fix;
use baton_api::health::{NodeHealth, UnreachableMember};
use baton_api::problems::{Problem, ProblemKind};
use baton_api::view::{LISTED_NAMES_MAX, list_names};
use baton_base::collect::CollectTree as _;
use baton_mesh::diagnosis::{
    ConnectionCause, ConnectionDiagnosis, ConnectionEvidence, ConnectionFailure, TargetState,
    diagnose,
};

/// Reports servers that do not respond, and ports that are closed in one or both directions.
pub fn check(observations: &Observations) -> Vec<Problem> {
    let failed_dials = observations.health.nodes.iter().flat_map(|node| &node.unreachable);
    let names = failed_dials.map(|it| &it.node).chain(&observations.health.silent);
    let names = names.map(String::as_str).collect_set();
    names.into_iter().map(|name| connection_problem(observations, name)).collect()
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

impl Observations {
    /// Whether some member has just heard from the daemon of a server.
    pub(super) fn is_heard(&self, server: &str) -> bool {
        self.self_check(server).is_some()
            || self.is_port_reached(server)
            || !self.status.unlinked_from(server).is_empty()
    }

    fn is_port_reached(&self, server: &str) -> bool {
        self.health.nodes.iter().flat_map(|node| &node.reached).any(|it| it == server)
    }

    fn diagnose_dial(
        &self,
        dialer: &NodeHealth,
        failed: &UnreachableMember,
    ) -> ConnectionDiagnosis {
        let target = self.self_check(&failed.node);
        let target_ips =
            target.iter().flat_map(|it| it.addresses.iter().chain(&it.external_address));
        diagnose(&ConnectionEvidence {
            target: self.target_state(&failed.node),
            is_port_reached: self.is_port_reached(&failed.node),
            listener: target.and_then(|it| it.listen),
            is_translated: (target.and_then(|it| it.external_address))
                .is_some_and(|ip| failed.address.parse().is_ok_and(|it: SocketAddr| it.ip() == ip)),
            target_ips: &Vec::from_iter(target_ips.copied()),
            dialer_ips: &dialer.addresses,
            ..ConnectionEvidence::new(&failed.address, failed.detail())
        })
    }

    /// Diagnoses a balancer's failed connection to the first of `ports`, which is not the mesh's.
    pub(super) fn diagnose_port(
        &self,
        (dialer, server): (&str, &str),
        ip: Option<IpAddr>,
        ports: &str,
    ) -> ConnectionDiagnosis {
        let port = ports.split(',').next().and_then(|it| it.parse().ok()).unwrap_or_default();
        let address =
            ip.map_or(format!("{server}:{port}"), |ip| SocketAddr::new(ip, port).to_string());
        let dialer = self.self_check(dialer);
        diagnose(&ConnectionEvidence {
            target: self.target_state(server),
            is_host_reached: dialer.is_some_and(|it| it.reached.iter().any(|it| it == server)),
            dialer_ips: dialer.map_or(&[], |it| &it.addresses),
            ..ConnectionEvidence::new(&address, ConnectionFailure::NoAnswer)
        })
    }

    fn target_state(&self, server: &str) -> TargetState {
        if self.is_heard(server) { TargetState::Heard } else { TargetState::Silent }
    }

    /// Returns the steps that remove the possible causes.
    pub(super) fn connection_fixes(
        &self,
        diagnosis: &ConnectionDiagnosis,
        (server, ip): (&str, Option<IpAddr>),
        ports: &str,
        dialers: &[&str],
    ) -> Vec<Fix> {
        let edit = |instruction: &str| {
            vec![Fix::reload_config().on(server).hint(format!("{instruction} in node.toml; then"))]
        };
        let fixes_of = |cause: &ConnectionCause| match cause {
            ConnectionCause::ListensElsewhere(_) | ConnectionCause::Ipv4Only => {
                edit("correct or remove `listen`")
            }
            ConnectionCause::UnknownName => edit("correct the name in DNS, or `advertise`"),
            ConnectionCause::WrongAddress | ConnectionCause::OtherNode => {
                edit("correct or remove `advertise`")
            }
            ConnectionCause::NoNetwork | ConnectionCause::OtherNetwork => vec![
                Fix::advertise(diagnosis.port)
                    .on(server)
                    .hint(format!("if {} can reach it at another address", list_names(dialers))),
            ],
            ConnectionCause::NotForwarded => {
                vec![
                    Fix::manual(format!("behind NAT, forward and open tcp/{ports}")),
                    Fix::add_server().hint(format!(
                        "if the public address of {server} has changed, repeat for it"
                    )),
                ]
            }
            ConnectionCause::Firewall if self.is_heard(server) => {
                self.firewall_fixes(server, ip, ports, dialers)
            }
            ConnectionCause::Firewall => Vec::new(),
            ConnectionCause::ServerOff => {
                let condition = format!(
                    "if {server} is lost for good, and had the mesh's key as the founding server does, first"
                );
                let recover =
                    self.status.node.iter().map(|it| Fix::recover().hint(&condition).on(it));
                [Fix::manual(format!("start {server}, or open that port to the other servers"))]
                    .into_iter()
                    .chain(recover)
                    .chain([Fix::replace_server(server, "USER@HOST").hint("for a new machine")])
                    .collect()
            }
            ConnectionCause::DaemonStopped => vec![
                Fix::restart_unit("baton").on(server),
                Fix::journal("baton").on(server).hint("if it stops again"),
                Fix::replace_server(server, "USER@HOST").hint("after the loss of its disk"),
            ],
            ConnectionCause::DaemonFrozen => vec![Fix::restart_unit("baton").on(server)],
            ConnectionCause::OtherProgram => {
                vec![Fix::listeners(diagnosis.port).on(server).hint("to see who has the port")]
            }
            ConnectionCause::Mtu => vec![Fix::manual(
                "if small pings arrive and those of `ping -M do -s 1400` do not, lower the MTU of the interface",
            )],
        };
        diagnosis.causes.iter().flat_map(fixes_of).collect()
    }
}

fn connection_problem(observations: &Observations, name: &str) -> Problem {
    let attempts = Vec::from_iter(observations.health.nodes.iter().filter_map(|from| {
        let failed = from.unreachable.iter().find(|it| it.node == name)?;
        Some((from.node.as_str(), failed, observations.diagnose_dial(from, failed)))
    }));
    // Reversed, so that the first attempt wins a tie.
    let Some((_, failed, diagnosis)) = attempts.iter().rev().max_by_key(|it| it.1.detail()) else {
        let diagnosis = diagnose(&ConnectionEvidence::new("", ConnectionFailure::Stalled));
        let problem = format!("accepts connections, but does not answer: {diagnosis}");
        let fixes = observations.connection_fixes(&diagnosis, (name, None), "", &[]);
        return ProblemKind::Silent.for_server(name, problem).with_fixes(fixes);
    };
    let dialers = Vec::from_iter(attempts.iter().filter(|it| it.2 == *diagnosis).map(|it| it.0));
    let ip = failed.address.parse::<SocketAddr>().ok().map(|it| it.ip());
    let port = diagnosis.port.to_string();
    let fixes = observations.connection_fixes(diagnosis, (name, ip), &port, &dialers);
    if !observations.is_heard(name) {
        let topic =
            if diagnosis.includes(ConnectionCause::ServerOff) { "machine" } else { "daemon" };
        return ProblemKind::Silent.for_server(name, diagnosis).with_topic(topic).with_fixes(fixes);
    }
    let actual_addresses = ip
        .filter(|_| diagnosis.includes(ConnectionCause::WrongAddress))
        .and_then(|ip| observations.actual_addresses(name, ip))
        .map(|addresses| format!(". Its address is {addresses}"));
    let problem = format!(
        "{} cannot connect to {} ({}): {diagnosis}{}",
        list_names(&dialers),
        failed.address,
        failed.detail(),
        actual_addresses.unwrap_or_default()
    );
    ProblemKind::Connection.for_server(name, problem).with_fixes(fixes)
}

#[cfg(test)]
mod tests {
    use super::super::tests::{text, three_servers};
    use super::*;

    /// Three servers, with `failures` as (from, to, failure). Servers in `silent` do not respond.
    fn observations(failures: &[(&str, &str, ConnectionFailure)], silent: &[&str]) -> Observations {
        let mut observations = three_servers();
        let names = Vec::from_iter(observations.health.nodes.iter().map(|it| it.node.clone()));
        let ip_of =
            |name: &str| format!("10.0.0.{}", names.iter().position(|it| it == name).unwrap());
        for node in &mut observations.health.nodes {
            node.addresses = vec![ip_of(&node.node).parse().unwrap()];
            for (_, to, failure) in failures.iter().filter(|it| it.0 == node.node) {
                let address = format!("{}:7400", ip_of(to));
                node.unreachable.push(UnreachableMember::new((*to).to_owned(), address, *failure));
            }
        }
        observations.health.nodes.retain(|node| !silent.contains(&node.node.as_str()));
        observations.health.silent = silent.iter().map(|name| (*name).to_owned()).collect();
        observations
    }

    fn texts(observations: &Observations) -> Vec<String> {
        check(observations).iter().map(text).collect()
    }

    #[test]
    fn closed_port_lists_the_servers_that_cannot_connect() {
        let closed = ConnectionFailure::NoAnswer;
        let found = texts(&observations(&[("lb1", "web2", closed), ("web1", "web2", closed)], &[]));
        let expected = "web2: lb1, web1 cannot connect to 10.0.0.2:7400 (no answer): a firewall blocks tcp/7400\n    \
                        on web2: ufw allow proto tcp from 10.0.0.0 to any port 7400\n    \
                        on web2: ufw allow proto tcp from 10.0.0.1 to any port 7400\n    or the same in another firewall";
        assert_eq!(found, [expected]);
    }

    #[test]
    fn stopped_daemon_is_distinguished_from_a_powered_off_server() {
        let silent =
            |failure| texts(&observations(&[("lb1", "web2", failure)], &["web2"])).remove(0);
        assert!(silent(ConnectionFailure::Refused).starts_with("web2: the daemon does not run\n"));
        assert!(silent(ConnectionFailure::NoAnswer).contains("the server is off, or a firewall"));
        assert!(texts(&observations(&[], &["web2"]))[0].contains("does not answer"));
    }

    #[test]
    fn recovery_is_advised_only_if_no_member_reaches_the_server() {
        let mut observed =
            observations(&[("web1", "web2", ConnectionFailure::NoAnswer)], &["web2"]);
        assert!(texts(&observed)[0].contains("baton recover"));
        observed.health.nodes[0].reached.push("web2".to_owned());
        let found = texts(&observed).remove(0);
        assert!(found.contains("web1 cannot connect") && !found.contains("recover"), "{found}");
    }
}

//! The rules that derive the list of problems from the mesh status and the self-check of each
//! server.
//!
//! A rule is a function from [`Observations`] to problems. Each submodule holds the rules for one
//! subject. `notices` adds the notices that are not problems, and `doctor` applies the rules
//! to fresh data for `baton doctor`.

mod balancer;
pub mod connections;
mod disks;
mod doctor;
mod drift;
mod followers;
mod groups;
mod local;
mod masking;
mod mesh;
mod notices;
mod servers;
pub(super) mod sites;
#[cfg(test)]
mod situations;

use std::net::IpAddr;

use baton_mesh::diagnosis::is_private;
use baton_operations::monitor::problem_tracker::ProblemTracker;

use baton_api::fix::{Fix, ShellContext};
use baton_api::health::{MeshHealth, NodeHealth};
use baton_api::problems::Problem;
use baton_api::view::MeshStatus;
pub use doctor::{DoctorReport, RenderedProblem, diagnose};
pub use drift::held_back_problem;

type Rule = fn(&Observations) -> Vec<Problem>;

/// Rules whose problems are reported at once.
const IMMEDIATE_RULES: [Rule; 11] = [
    mesh::check,
    disks::check,
    disks::write_faults,
    servers::services,
    servers::variables,
    servers::notifications,
    servers::refused_groups,
    followers::check_blocked,
    balancer::reboots,
    balancer::nginx_faults,
    groups::check,
];

/// Rules that may catch a server in the middle of a change. Their problems are reported only after
/// a second check confirms them.
const RULES_NEEDING_CONFIRMATION: [Rule; 10] = [
    servers::stopped_sites,
    drift::check,
    connections::check,
    servers::clocks,
    servers::damaged_releases,
    servers::differing_files,
    servers::versions,
    balancer::check,
    followers::check_stopped_or_lost,
    sites::check,
];

/// The input of the rules.
pub struct Observations {
    pub status: MeshStatus,
    /// Self-checks of the servers.
    pub health: MeshHealth,
}

impl Observations {
    /// Returns the problems, one for each server, the most urgent first.
    pub(super) fn find_problems(&self, is_confirmed: impl Fn(&Problem) -> bool) -> Vec<Problem> {
        if self.status.node.is_none() {
            return vec![mesh::membership_problem(&self.status)];
        }
        let unconfirmed = RULES_NEEDING_CONFIRMATION.iter().flat_map(|rule| rule(self));
        let mut problems = Vec::from_iter(unconfirmed.filter(|problem| {
            is_confirmed(problem)
                && !problem.servers.iter().any(|server| self.is_expected_absent(server))
        }));
        problems.extend(connections::unexplained(self, &problems));
        problems.extend(IMMEDIATE_RULES.iter().flat_map(|rule| rule(self)));
        balancer::merge_duplicates(&mut problems);
        problems.sort_by_key(|problem| problem.severity);
        problems
    }

    /// Returns the status with its problems and notices.
    pub(super) fn into_status(self, tracker: &ProblemTracker<Problem>) -> MeshStatus {
        let mut problems = self.find_problems(|problem| tracker.is_confirmed(&problem.id()));
        for problem in &mut problems {
            problem.since = tracker.since(&problem.id()).map(|since| since.0);
        }
        let (notices, problems) = (notices::collect(&self), Problem::merge_similar(problems));
        let mut status = MeshStatus { notices, problems, ..self.status };
        status.render_problems(&ShellContext::default());
        status
    }

    /// Whether a server is absent for a known reason: it is in maintenance, or its baton is too
    /// old.
    fn is_expected_absent(&self, server: &str) -> bool {
        self.status
            .maintenance
            .iter()
            .any(|maintenance| maintenance.node == server && maintenance.permit.is_some())
            || self.status.level.iter().flat_map(|level| &level.too_old).any(|old| old == server)
    }

    /// Whether there is no current information about a server.
    fn is_absent(&self, server: &str) -> bool {
        self.is_expected_absent(server)
            || self
                .health
                .silent
                .iter()
                .chain(self.status.silent.iter().flatten())
                .any(|name| name == server)
    }

    /// Yields the items of each server with its name. This server's items, `local`, come from the
    /// status, which is newer than its self-check.
    fn per_server<'a, T>(
        &'a self,
        local: &'a [T],
        items_of: fn(&NodeHealth) -> &Vec<T>,
    ) -> impl Iterator<Item = (&'a str, &'a T)> {
        let local_name = self.status.node.as_deref().unwrap_or_default();
        let other_nodes = self.health.nodes.iter().filter(move |node| node.node != local_name);
        let other_items = other_nodes
            .flat_map(move |node| items_of(node).iter().map(|fact| (node.node.as_str(), fact)));
        local.iter().map(move |fact| (local_name, fact)).chain(other_items)
    }

    fn self_check(&self, server: &str) -> Option<&NodeHealth> {
        self.health.nodes.iter().find(|it| it.node == server)
    }

    /// If a server reports that it does not have `address`, returns its addresses of the same
    /// family.
    fn actual_addresses(&self, server: &str, address: IpAddr) -> Option<String> {
        let health = self.self_check(server).filter(|it| it.external_address != Some(address))?;
        let server_addresses = &health.addresses;
        let same_family = server_addresses
            .iter()
            .filter(|ip| !ip.is_loopback() && ip.is_ipv4() == address.is_ipv4());
        let address_texts = Vec::from_iter(same_family.map(ToString::to_string));
        (!server_addresses.contains(&address) && !address_texts.is_empty())
            .then(|| address_texts.join(" and "))
    }

    /// Returns the commands that open `ports` on `server`, whose address is `server_ip`, to the
    /// servers in `sources` only.
    fn firewall_fixes(
        &self,
        server: &str,
        server_ip: Option<IpAddr>,
        ports: &str,
        sources: &[&str],
    ) -> Vec<Fix> {
        let bits = |ip: IpAddr| match ip {
            IpAddr::V4(ip) => ip.to_ipv6_mapped().to_bits(),
            IpAddr::V6(ip) => ip.to_bits(),
        };
        let rule = |name: &&str| {
            let source_addresses = (self.self_check(name).into_iter())
                .flat_map(|it| it.addresses.iter().chain(&it.external_address));
            // A machine sends from the address that is closest to the target.
            let distance = |ip: &&IpAddr| {
                server_ip.map(|at| (is_private(**ip) != is_private(at), bits(**ip) ^ bits(at)))
            };
            // Behind NAT, a machine does not know from which address it reaches a public one.
            let is_possible_source = |ip: &&IpAddr| {
                !ip.is_loopback() && server_ip.is_none_or(|at| is_private(at) || !is_private(**ip))
            };
            let source = source_addresses.filter(is_possible_source).min_by_key(distance);
            let source = source.map_or_else(|| format!("ADDRESS_OF_{name}"), ToString::to_string);
            Fix::open_ports(source, ports).on(server)
        };
        sources.iter().map(rule).chain([Fix::manual("or the same in another firewall")]).collect()
    }
}

/// Extends `MeshStatus` with the problems and notices that these rules derive.
pub trait WithNotices {
    /// Computes the problems and the notices from the other fields alone.
    #[must_use]
    fn with_notices(self) -> Self;
}

impl WithNotices for MeshStatus {
    fn with_notices(self) -> Self {
        Observations { status: self, health: MeshHealth::default() }
            .into_status(&ProblemTracker::default())
    }
}

#[cfg(test)]
mod tests {
    use baton_base::time::UnixTime;
    use serde_json::json;

    use super::*;

    /// Three healthy servers.
    pub fn three_servers() -> Observations {
        let names = ["lb1", "web1", "web2"];
        let status = json!({
            "mesh": "acme", "id": "x", "node": "web1", "members": 3, "connected": 3, "leader": "web1",
            "voters": names, "voters_to_spare": 1, "applied": 9, "groups": [], "silent": [],
        });
        let node = |name: &str| NodeHealth { node: name.to_owned(), ..NodeHealth::default() };
        Observations {
            status: baton_sparse::from_value(status),
            health: MeshHealth { nodes: names.map(node).into(), silent: Vec::new() },
        }
    }

    /// Returns a problem as `baton doctor` prints it on a server.
    pub fn text(problem: &Problem) -> String {
        RenderedProblem::new(problem, &ShellContext::default()).to_text()
    }

    #[test]
    fn doctor_and_status_have_the_same_problems() {
        let changes: [fn(&mut Observations); 9] = [
            |observations| observations.status.node = None,
            |observations| observations.status.leader = None,
            |observations| observations.status.silent = None,
            |observations| observations.status.silent = Some(vec!["web2".to_owned()]),
            |observations| observations.status.there_twice = Some(vec!["web2".to_owned()]),
            |observations| {
                observations
                    .status
                    .refused_groups
                    .push("the token does not allow billing".to_owned())
            },
            |observations| {
                observations.health.nodes[2]
                    .notification_errors
                    .insert("chat".to_owned(), "status 500".to_owned());
            },
            |observations| observations.health.nodes[0].lacks_room = true,
            |observations| {
                let fault = baton_rollout::health::report::WriteFault::Hangs;
                observations.status.write_faults.insert("web2".to_owned(), fault);
            },
        ];
        assert_eq!(
            three_servers().into_status(&ProblemTracker::default()).headline(),
            "All is well"
        );
        for change in changes {
            let mut observations = three_servers();
            change(&mut observations);
            let problems = observations.find_problems(|_| true);
            let status = observations.into_status(&ProblemTracker::default());
            assert_eq!(
                (status.headline().as_str(), status.problems),
                ("1 problem needs you", problems)
            );
        }
    }

    #[test]
    fn confirmed_cause_replaces_its_symptom() {
        let mut tracker = ProblemTracker::default();
        let summaries = [0, 10].map(|at| {
            let mut observations = three_servers();
            (observations.status.silent, observations.health.silent) =
                (Some(vec!["web2".to_owned()]), vec!["web2".to_owned()]);
            let problems = observations
                .find_problems(|_| true)
                .into_iter()
                .map(|problem| (problem.id(), problem));
            tracker.observe(UnixTime(at), problems.collect(), |_| false);
            Vec::from_iter(observations.into_status(&tracker).problems.iter().map(Problem::summary))
        });
        assert_eq!(
            summaries,
            [
                ["no answer from web2"],
                [
                    "no answer from web2: accepts connections, but does not answer: the daemon is frozen or overloaded, or large packets get lost on the way (MTU)"
                ]
            ]
        );
    }
}

//! The one set of rules that says whether all is well.
//!
//! * `state`: rules about the state of the mesh. They are quick, and give the notices of `baton status`, the web page and the metrics
//! * `mesh`, [`connections`], `servers`, `balancer`: rules that also need the self-check of each server; `files`: those for a server
//!   without a daemon. Only `baton doctor` waits for these
//!
//! `baton doctor` runs all of them, so it has a finding whenever `baton status` has a problem.

mod balancer;
pub mod connections;
mod files;
mod mesh;
mod servers;
mod state;

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::path::Path;
use std::time::{Duration, Instant};

use baton_protocol::agent::reach::is_private;
use futures::future::join_all;
use serde::Serialize;

use baton_api::caller::Caller;
use baton_api::client::Client;
use baton_api::exit::Failed;
use baton_api::health::MeshHealth;
use baton_api::view::{SiteView, Status};

/// Problem, and the way to correct it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Finding {
    /// Name of the check, for scripts.
    pub check: &'static str,
    /// Server or group that has the problem, if it is a single one.
    pub subject: Option<String>,
    /// Description.
    pub problem: String,
    /// Command that corrects the problem, and where to run it.
    pub fix: String,
}

impl Finding {
    fn of(check: &'static str, subject: &str, problem: impl ToString, fix: impl ToString) -> Self {
        let (problem, fix) = (problem.to_string(), fix.to_string());
        Self { check, subject: Some(subject.to_owned()), problem, fix }
    }

    fn general(check: &'static str, problem: impl ToString, fix: impl ToString) -> Self {
        Self { check, subject: None, problem: problem.to_string(), fix: fix.to_string() }
    }

    /// Returns the finding in two lines.
    pub fn to_text(&self) -> String {
        let subject = self.subject.as_ref().map(|it| format!("{it}: ")).unwrap_or_default();
        format!("{subject}{}\n    {}", self.problem, self.fix)
    }
}

/// Time in which the voters elect a leader, with a margin.
const ELECTED_WITHIN: Duration = Duration::from_secs(10);

/// Link that exists while the package's timer for reboots is enabled.
const REBOOT_TIMER: &str = "/etc/systemd/system/timers.target.wants/baton-reboot.timer";

/// State of the mesh that the checks judge.
pub struct Observations {
    /// State of the mesh.
    pub status: Status,
    /// Self-checks of the servers.
    pub health: MeshHealth,
    /// Whether the package's timer for reboots is enabled on this server.
    pub reboots_by_timer: bool,
}

impl Observations {
    /// Asks the daemon, which asks all others. Takes some seconds if a server does not answer.
    pub async fn collect(client: &Client) -> Result<Self, Failed> {
        let status = client.status().await?;
        let health = client.health().await?;
        Ok(Self { status, health, reboots_by_timer: Path::new(REBOOT_TIMER).is_symlink() })
    }

    /// Like [`Self::collect`], but gives a majority that answers the time to elect its leader. The advice for a lost quorum would do harm there.
    async fn after_election(client: &Client) -> Result<Self, Failed> {
        let until = Instant::now() + ELECTED_WITHIN;
        loop {
            let is_last = Instant::now() >= until;
            let seen = Self::collect(client).await?;
            let Status { leader, voters, .. } = &seen.status;
            let answering = voters.iter().filter(|it| !seen.health.silent.contains(it)).count();
            if leader.is_some() || answering * 2 <= voters.len() || is_last {
                return Ok(seen);
            }
            tokio::time::sleep(ELECTED_WITHIN / 10).await;
        }
    }

    /// Returns the addresses that a server has of the same family, if it says that `address` is not among them.
    fn instead_of(&self, server: &str, address: IpAddr) -> Option<String> {
        let own = &self.health.nodes.iter().find(|it| it.node == server)?.addresses;
        let others = own.iter().filter(|it| !it.is_loopback() && it.is_ipv4() == address.is_ipv4());
        let others = Vec::from_iter(others.map(ToString::to_string));
        (!own.contains(&address) && !others.is_empty()).then(|| others.join(" and "))
    }

    /// Returns the commands that open ports of a server, whose address is `at`, to the servers `from` and to nobody else.
    fn opening(&self, server: &str, at: Option<IpAddr>, ports: &str, from: &[&str]) -> String {
        let bits = |ip: IpAddr| match ip {
            IpAddr::V4(ip) => ip.to_ipv6_mapped().to_bits(),
            IpAddr::V6(ip) => ip.to_bits(),
        };
        let rule = |name: &&str| {
            let own =
                self.health.nodes.iter().filter(|it| it.node == *name).flat_map(|it| &it.addresses);
            // A machine sends from the address that is nearest to the other one.
            let distance = |ip: &&IpAddr| {
                at.map(|at| (is_private(**ip) != is_private(at), bits(**ip) ^ bits(at)))
            };
            // Behind NAT, it does not know from which address it reaches a public one.
            let may_be = |ip: &&IpAddr| {
                !ip.is_loopback() && at.is_none_or(|at| is_private(at) || !is_private(**ip))
            };
            let source = own.filter(may_be).min_by_key(distance);
            let source = source.map_or_else(|| format!("ADDRESS_OF_{name}"), ToString::to_string);
            format!("ufw allow proto tcp from {source} to any port {ports}")
        };
        format!(
            "on {server}: {}, or the same in another firewall",
            Vec::from_iter(from.iter().map(rule)).join("; ")
        )
    }
}

/// Result of `baton doctor`.
#[derive(Debug, Serialize)]
pub struct Examination {
    /// Whether there is no finding.
    pub well: bool,
    /// Problems.
    pub findings: Vec<Finding>,
    /// Limits of what baton can see or do here. They are no problems.
    pub advice: Vec<String>,
    /// Front page of each group that has a release, through each of its balancers.
    pub sites: BTreeMap<String, Vec<SiteView>>,
}

/// Checks this server, and with the help of the others the whole mesh.
pub async fn examine(caller: &Caller) -> Result<Examination, Failed> {
    let (mut findings, mut advice) = (files::check(&caller.data_dir), Vec::new());
    let mut sites = BTreeMap::new();
    match files::check_daemon(caller)? {
        Some(finding) => findings.push(finding),
        None => {
            let seen = Observations::after_election(&caller.client).await?;
            findings.extend(judge(&seen));
            sites = sites_of(&caller.client, &seen.status).await;
            // Any other finding is more likely the cause.
            if findings.is_empty() {
                findings.extend(
                    sites.iter().flat_map(|(group, all)| balancer::broken_sites(group, all)),
                );
            }
            advice.extend(seen.status.caveats());
            advice.extend(balancer::http_checks(&seen));
            advice.extend(balancer::advice(&seen));
            advice.extend(servers::unclear_variables(&seen));
            advice.extend(servers::open_pages(&seen));
        }
    }
    Ok(Examination { well: findings.is_empty(), findings, advice, sites })
}

async fn sites_of(client: &Client, status: &Status) -> BTreeMap<String, Vec<SiteView>> {
    let groups = status.groups.iter().filter(|it| it.version.is_some() && !it.watchers.is_empty());
    let asked =
        groups.map(async |it| (it.name.clone(), client.sites(&it.name).await.unwrap_or_default()));
    join_all(asked).await.into_iter().collect()
}

/// Status whose notices follow from the rules here.
pub trait WithNotices {
    /// Computes the notices from the other fields.
    #[must_use]
    fn with_notices(self) -> Self;
}

impl WithNotices for Status {
    fn with_notices(self) -> Self {
        let notices = state::judge(&self).into_iter().map(|it| it.notice).collect();
        Self { notices, ..self }
    }
}

fn judge(seen: &Observations) -> Vec<Finding> {
    let by_state = state::judge(&seen.status);
    if seen.status.node.is_none() {
        // All other problems follow from this one, which comes first.
        return by_state.into_iter().filter_map(|it| it.finding).take(1).collect();
    }
    let checks = [
        mesh::quorum,
        connections::check,
        servers::clocks,
        servers::disks,
        servers::services,
        servers::variables,
        servers::followers,
        servers::notifications,
        servers::versions,
        balancer::check,
        balancer::failed_checks,
        balancer::reboots,
    ];
    let causes: Vec<_> = checks.into_iter().flat_map(|check| check(seen)).collect();
    let unexplained = by_state
        .into_iter()
        .filter(|it| causes.iter().all(|cause| !it.explained_by.contains(&cause.check)));
    let unexplained: Vec<_> = unexplained.filter_map(|it| it.finding).collect();
    [causes, unexplained].concat()
}

#[cfg(test)]
mod tests {
    use baton_api::health::NodeHealth;
    use serde_json::json;

    use super::*;

    /// Three servers on which all is well.
    pub fn three_servers() -> Observations {
        let names = ["lb1", "web1", "web2"];
        let status = json!({
            "mesh": "acme", "id": "x", "node": "web1", "members": 3, "connected": 3, "leader": "web1",
            "voters": names, "voters_to_spare": 1, "applied": 9, "groups": [], "silent": [],
        });
        let node = |name: &str| NodeHealth { node: name.to_owned(), ..NodeHealth::default() };
        Observations {
            reboots_by_timer: false,
            status: serde_json::from_value(status).unwrap(),
            health: MeshHealth { nodes: names.map(node).into(), silent: Vec::new() },
        }
    }

    #[test]
    fn three_servers_without_a_problem_are_well() {
        assert_eq!(judge(&three_servers()), []);
    }

    #[test]
    fn doctor_has_a_finding_for_each_problem_of_the_status() {
        let changes: [fn(&mut Status); 7] = [
            |it| it.node = None,
            |it| it.leader = None,
            |it| it.silent = None,
            |it| it.silent = Some(vec!["web2".to_owned()]),
            |it| it.there_twice = Some(vec!["web2".to_owned()]),
            |it| it.refused_groups.push("the token does not allow billing".to_owned()),
            |it| it.undelivered.push("notifications to chat fail".to_owned()),
        ];
        assert_eq!(three_servers().status.with_notices().verdict(), "All is well");
        for change in changes {
            let mut seen = three_servers();
            change(&mut seen.status);
            assert_eq!(seen.status.clone().with_notices().verdict(), "1 problem needs you");
            assert_eq!(judge(&seen).len(), 1, "{:?}", judge(&seen));
        }
    }

    #[test]
    fn doctor_names_the_cause_in_place_of_the_symptom() {
        let mut seen = three_servers();
        (seen.status.silent, seen.health.silent) =
            (Some(vec!["web2".to_owned()]), vec!["web2".to_owned()]);
        let [finding] = judge(&seen).try_into().unwrap();
        assert_eq!(finding.problem, "the daemon accepts connections, but does not answer");
    }

    #[test]
    fn a_finding_names_the_server_the_problem_and_the_command() {
        let finding = Finding::of("disk", "web1", "the disk is full", "on web1: apt-get clean");
        assert_eq!(finding.to_text(), "web1: the disk is full\n    on web1: apt-get clean");
    }
}

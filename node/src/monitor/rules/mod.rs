//! Rules that say whether all is well.

mod balancer;
pub mod connections;
mod files;
mod mesh;
mod servers;

use std::path::Path;

use serde::Serialize;

use crate::api::client::Client;
use crate::api::health::MeshHealth;
use crate::api::view::Status;
use crate::caller::Caller;
use crate::exit::Failed;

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
}

/// Checks this server, and with the help of the others the whole mesh.
pub async fn examine(caller: &Caller) -> Result<Vec<Finding>, Failed> {
    let mut findings = files::check(&caller.data_dir);
    match files::check_daemon(caller)? {
        Some(finding) => findings.push(finding),
        None => {
            let seen = Observations::collect(&caller.client).await?;
            findings.extend(judge(&seen));
        }
    }
    Ok(findings)
}

fn judge(seen: &Observations) -> Vec<Finding> {
    if let Some(outside) = mesh::membership(&seen.status) {
        return vec![outside];
    }
    let checks = [
        mesh::quorum,
        mesh::spare_voter,
        mesh::copies,
        connections::check,
        servers::clocks,
        servers::disks,
        servers::services,
        servers::workers,
        servers::followers,
        servers::notifications,
        servers::versions,
        mesh::rollouts,
        balancer::check,
        balancer::failed_checks,
        balancer::reboots,
    ];
    checks.into_iter().flat_map(|check| check(seen)).collect()
}

#[cfg(test)]
mod tests {
    use crate::api::health::NodeHealth;
    use serde_json::json;

    use super::*;

    /// Three servers on which all is well.
    pub fn three_servers() -> Observations {
        let names = ["lb1", "web1", "web2"];
        let status = json!({
            "mesh": "acme", "id": "x", "node": "web1", "members": 3, "connected": 3, "leader": "web1",
            "voters": names, "voters_to_spare": 1, "applied": 9, "groups": [],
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
    fn a_finding_names_the_server_the_problem_and_the_command() {
        let finding = Finding::of("disk", "web1", "the disk is full", "on web1: apt-get clean");
        assert_eq!(finding.to_text(), "web1: the disk is full\n    on web1: apt-get clean");
    }
}

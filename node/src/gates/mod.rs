//! Measurement of gates: a query, a command or a request, and what it says about a release.

mod prometheus;

use std::time::Duration;

use baton_base::id::{GroupName, NodeId, NodeName, Version};
use baton_mesh::membership::NodeAddress;
use baton_rollout::agent::address_choice::AddressPreference;
use baton_rollout::agent::gates::GateResult;
use baton_rollout::agent::server_list::host_of;
use baton_rollout::cluster::ClusterState;
use baton_rollout::cluster::group::Group;
use baton_rollout::cluster::group::Ports;
use baton_rollout::cluster::rollout::Rollout;
use futures::future::join_all;
use tokio::process::Command;
use tokio::time::timeout;

use baton_api::http_client;
use baton_balancer::reach::Target;
use baton_host::config::{GateCheck, GateConfig};
use baton_host::program;
use baton_service::command;

/// Exit code of a command that has found nothing for or against the release: `EX_TEMPFAIL` of `sysexits.h`.
const INCONCLUSIVE: i32 = 75;

/// Release that is measured, and the servers of its group.
#[derive(Clone, Debug)]
pub(crate) struct Subject {
    pub(crate) group: GroupName,
    pub(crate) version: Option<Version>,
    /// Servers that run the release.
    pub(crate) updated: Vec<Server>,
    /// Servers that do not run it yet.
    pub(crate) others: Vec<Server>,
    /// Green instances that wait for a switch.
    pub(crate) green: Vec<Green>,
    /// Age of the oldest data that says anything about the release.
    pub(crate) window: Duration,
}

/// Instance that waits for a switch.
#[derive(Clone, Debug)]
pub(crate) struct Green {
    node: NodeId,
    announced: Vec<NodeAddress>,
    port: u16,
}

/// Server, as metrics may name it.
#[derive(Clone, Debug)]
pub(crate) struct Server {
    pub(crate) name: NodeName,
    /// Addresses for other nodes, as `host:port`.
    pub(crate) addresses: Vec<String>,
}

impl Subject {
    /// Returns the release that is rolled out on a group. Without a rollout, the first server stands for those that have it.
    pub(crate) fn of(cluster: &ClusterState, group: &GroupName, window: Duration) -> Self {
        let server = |node: NodeId| {
            let member = cluster.members().get(&node)?;
            let addresses = member.addresses.iter().map(NodeAddress::to_string).collect();
            Some(Server { name: member.name.clone(), addresses })
        };
        let servers = |nodes: Vec<NodeId>| -> Vec<_> {
            let mut servers: Vec<_> = nodes.into_iter().filter_map(server).collect();
            servers.sort_by(|a, b| a.name.cmp(&b.name));
            servers
        };
        let (updated, others) = cluster.updated_and_others(group);
        let (mut updated, mut others) = (servers(updated), servers(others));
        if updated.is_empty() && !others.is_empty() {
            updated.push(others.remove(0));
        }
        let active = cluster.groups().get(group).and_then(Group::active);
        let release = active.and_then(|rollout| cluster.releases().get(&rollout.release));
        let version = release.map(|release| release.header.version.clone());
        Self {
            group: group.clone(),
            version,
            updated,
            others,
            green: green(cluster, group),
            window,
        }
    }
}

/// Returns the green instances of a group.
fn green(cluster: &ClusterState, name: &GroupName) -> Vec<Green> {
    let group =
        cluster.groups().get(name).filter(|it| it.active().is_some_and(Rollout::is_preparing));
    let Some(group) = group else { return Vec::new() };
    let green = |node: NodeId| {
        let member = group.members.get(&node).filter(|member| member.prepared)?;
        let announced = cluster.members().get(&node)?.addresses.clone();
        Some(Green { node, announced, port: member.ports.for_slot(member.green_slot)? })
    };
    group.counted().filter_map(green).collect()
}

impl Green {
    /// Returns where this node reaches the instance, as `host:port`.
    async fn address(&self) -> Option<String> {
        let announced = self.announced.iter().map(NodeAddress::as_str).collect();
        let ports = Ports { service: Some(self.port), ..Ports::default() };
        let at = Target { node: self.node, announced, ports }
            .choose(None, AddressPreference::KeepCurrent)
            .await;
        Some(format!("{}:{}", host_of(self.announced.get(at)?.as_str()), self.port))
    }
}

impl Server {
    fn hosts(&self) -> impl Iterator<Item = &str> {
        self.addresses.iter().filter_map(|it| it.rsplit_once(':')).map(|(host, _)| host)
    }
}

/// Measures a gate once.
pub(crate) async fn measure(gate: &GateConfig, subject: &Subject) -> GateResult {
    let result = async {
        match &gate.check {
            GateCheck::Prometheus(check) => prometheus::measure(check, subject).await,
            GateCheck::Command(words) => run(words, subject).await,
            GateCheck::Http(address) => get(address).await,
        }
    };
    timeout(gate.timeout, result).await.unwrap_or_else(|_| GateResult::Inconclusive {
        reason: format!("no result in {:?}", gate.timeout),
    })
}

async fn run(words: &[String], subject: &Subject) -> GateResult {
    let names = |servers: &[Server]| {
        let names: Vec<_> = servers.iter().map(|server| server.name.as_str()).collect();
        names.join(" ")
    };
    let (program, arguments) = words.split_first().map_or(("", words), |(it, rest)| (it, rest));
    let green = join_all(subject.green.iter().map(Green::address)).await;
    let mut command = Command::new(program);
    command
        .args(arguments)
        .env_clear()
        .envs(program::environment())
        .env("BATON_GROUP", subject.group.as_str())
        .env("BATON_VERSION", subject.version.as_ref().map_or("", Version::as_str))
        .env("BATON_GREEN", Vec::from_iter(green.into_iter().flatten()).join(" "))
        .env("BATON_UPDATED", names(&subject.updated))
        .env("BATON_OTHERS", names(&subject.others));
    let ended = match command::run(command).await {
        Ok(ended) => ended,
        Err(error) => return GateResult::Inconclusive { reason: format!("{program}: {error}") },
    };
    match ended.status.code() {
        Some(0) => GateResult::Passed { finding: ended.to_string() },
        Some(INCONCLUSIVE) | None => GateResult::Inconclusive { reason: ended.to_string() },
        Some(_) => GateResult::Failed { finding: ended.to_string() },
    }
}

async fn get(address: &str) -> GateResult {
    let answer =
        async { http_client::client()?.get(address).send().await.map_err(http_client::reason) };
    match answer.await.map(|answer| answer.status().as_u16()) {
        Ok(status @ 200..300) => GateResult::Passed { finding: format!("status {status}") },
        Ok(status) => GateResult::Failed { finding: format!("status {status}") },
        Err(error) => GateResult::Inconclusive { reason: format!("no answer: {error}") },
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

    use super::*;

    async fn ended(script: &str, timeout: Duration) -> GateResult {
        let server = |name: &str| Server { name: name.parse().unwrap(), addresses: Vec::new() };
        let subject = Subject {
            group: "web".parse().unwrap(),
            version: Some("v2".parse().unwrap()),
            updated: vec![server("web1")],
            others: vec![server("web2"), server("web3")],
            window: Duration::from_secs(60),
            green: Vec::new(),
        };
        let words = ["sh", "-c", script].map(str::to_owned).to_vec();
        measure(&GateConfig { check: GateCheck::Command(words), timeout }, &subject).await
    }

    #[tokio::test]
    async fn an_address_decides_by_its_status_and_a_redirect_is_no_pass() {
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        tokio::spawn(async move {
            for status in ["204 No Content", "302 Found\r\nlocation: /", "500 Error"] {
                let (mut stream, _) = listener.accept().await.unwrap();
                let _ = stream.read(&mut [0; 1024]).await.unwrap();
                let answer = format!("HTTP/1.1 {status}\r\ncontent-length: 0\r\n\r\n");
                stream.write_all(answer.as_bytes()).await.unwrap();
            }
        });
        let ask = async || get(&format!("http://user:secret@{address}/[1-3]")).await;
        assert_eq!(ask().await, GateResult::Passed { finding: "status 204".to_owned() });
        for status in [302, 500] {
            let finding = format!("status {status}");
            assert_eq!(ask().await, GateResult::Failed { finding });
        }
        let nobody = ask().await;
        assert!(matches!(nobody, GateResult::Inconclusive { .. }), "{nobody}");
        assert!(!nobody.to_string().contains("secret"), "{nobody}");
    }

    #[tokio::test]
    async fn a_command_decides_by_its_exit_code_and_only_in_time() {
        let minute = Duration::from_secs(60);
        let told = "echo $BATON_GROUP $BATON_VERSION, $BATON_UPDATED, $BATON_OTHERS";
        let finding = "exit code 0: web v2, web1, web2 web3".to_owned();
        assert_eq!(ended(told, minute).await, GateResult::Passed { finding });
        let finding = "exit code 3: 7 errors".to_owned();
        assert_eq!(ended("echo 7 errors; exit 3", minute).await, GateResult::Failed { finding });
        let short = Duration::from_millis(50);
        for (script, timeout) in [("exit 75", minute), ("kill -9 $$", minute), ("sleep 60", short)]
        {
            let result = ended(script, timeout).await;
            assert!(matches!(result, GateResult::Inconclusive { .. }), "{script}: {result}");
        }
    }
}

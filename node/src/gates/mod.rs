//! Measures gates. A gate is a Prometheus query, a command or an HTTP request whose result decides
//! whether a rollout continues.

mod prometheus;

use std::time::Duration;

use baton_agent::server_list::host_of;
use baton_base::id::{GroupName, NodeId, NodeName, Version};
use baton_guard::gates::GateResult;
use baton_mesh::membership::NodeAddress;
use baton_operations::address_choice::AddressPreference;
use baton_rollout::group::state::Group;
use baton_rollout::rollout::state::Rollout;
use baton_rollout::state::ClusterState;
use baton_traffic::balancer::ports::Ports;
use futures::future::join_all;
use tokio::process::Command;
use tokio::time::timeout;

use baton_api::http_client;
use baton_balancer::address_probe::ProbeTarget;
use baton_host::config::{GateCheck, GateConfig};
use baton_host::executable;
use baton_service::command;

/// `EX_TEMPFAIL` from `sysexits.h`: the command found nothing for or against the release.
const INCONCLUSIVE_EXIT_CODE: i32 = 75;

/// The release that a gate measures, and the servers of its group.
#[derive(Clone, Debug)]
pub(crate) struct GateTarget {
    pub(crate) group: GroupName,
    pub(crate) version: Option<Version>,
    /// Servers that run the release.
    pub(crate) updated: Vec<GateServer>,
    /// Servers that do not run it yet.
    pub(crate) not_updated: Vec<GateServer>,
    pub(crate) green_instances: Vec<GreenInstance>,
    /// Age of the oldest data that says anything about the release.
    pub(crate) window: Duration,
}

/// An instance of the new release that waits for a blue-green switch.
#[derive(Clone, Debug)]
pub(crate) struct GreenInstance {
    node: NodeId,
    announced: Vec<NodeAddress>,
    port: u16,
}

/// A server, with the names by which metrics may refer to it.
#[derive(Clone, Debug)]
pub(crate) struct GateServer {
    pub(crate) name: NodeName,
    /// Advertised addresses, as `host:port`.
    pub(crate) addresses: Vec<String>,
}

impl GateTarget {
    /// Describes the group's active rollout. Without a rollout, the first server stands in for the
    /// updated servers.
    pub(crate) fn for_group(cluster: &ClusterState, group: &GroupName, window: Duration) -> Self {
        let server = |node: NodeId| {
            let member = cluster.members().get(&node)?;
            let addresses = member.addresses.iter().map(NodeAddress::to_string).collect();
            Some(GateServer { name: member.name.clone(), addresses })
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
        let active_rollout = cluster.groups().get(group).and_then(Group::active_rollout);
        let release = active_rollout.and_then(|rollout| cluster.releases().get(&rollout.release));
        let version = release.map(|release| release.header.version.clone());
        Self {
            group: group.clone(),
            version,
            updated,
            not_updated: others,
            green_instances: green_instances(cluster, group),
            window,
        }
    }
}

fn green_instances(cluster: &ClusterState, name: &GroupName) -> Vec<GreenInstance> {
    let group = cluster
        .groups()
        .get(name)
        .filter(|group| group.active_rollout().is_some_and(Rollout::is_preparing));
    let Some(group) = group else { return Vec::new() };
    let green = |node: NodeId| {
        let member = group.members.get(&node).filter(|member| member.prepared)?;
        let announced = cluster.members().get(&node)?.addresses.clone();
        Some(GreenInstance { node, announced, port: member.ports.for_slot(member.green_slot)? })
    };
    group.counted_members().filter_map(green).collect()
}

impl GreenInstance {
    /// Returns where this node reaches the instance, as `host:port`.
    async fn address(&self) -> Option<String> {
        let announced = self.announced.iter().map(NodeAddress::as_str).collect();
        let ports = Ports { service: Some(self.port), ..Ports::default() };
        let address_index = ProbeTarget { node: self.node, announced, ports }
            .choose_address(None, AddressPreference::KeepCurrent)
            .await;
        Some(format!("{}:{}", host_of(self.announced.get(address_index)?.as_str()), self.port))
    }
}

impl GateServer {
    fn hosts(&self) -> impl Iterator<Item = &str> {
        self.addresses.iter().filter_map(|it| it.rsplit_once(':')).map(|(host, _)| host)
    }
}

/// Measures a gate once.
pub(crate) async fn measure(gate: &GateConfig, target: &GateTarget) -> GateResult {
    let result = async {
        match &gate.check {
            GateCheck::Prometheus(check) => prometheus::measure(check, target).await,
            GateCheck::Command(argv) => run_command(argv, target).await,
            GateCheck::Http(address) => http_get(address).await,
        }
    };
    timeout(gate.timeout, result).await.unwrap_or_else(|_| GateResult::Inconclusive {
        reason: format!("no result in {:?}", gate.timeout),
    })
}

async fn run_command(argv: &[String], target: &GateTarget) -> GateResult {
    let names = |servers: &[GateServer]| {
        let names: Vec<_> = servers.iter().map(|server| server.name.as_str()).collect();
        names.join(" ")
    };
    let (program, arguments) = argv.split_first().map_or(("", argv), |(it, rest)| (it, rest));
    let green_addresses = join_all(target.green_instances.iter().map(GreenInstance::address)).await;
    let mut command = Command::new(program);
    command
        .args(arguments)
        .env_clear()
        .envs(executable::environment())
        .env("BATON_GROUP", target.group.as_str())
        .env("BATON_VERSION", target.version.as_ref().map_or("", Version::as_str))
        .env("BATON_GREEN", Vec::from_iter(green_addresses.into_iter().flatten()).join(" "))
        .env("BATON_UPDATED", names(&target.updated))
        .env("BATON_OTHERS", names(&target.not_updated));
    let output = match command::run(command).await {
        Ok(output) => output,
        Err(error) => return GateResult::Inconclusive { reason: format!("{program}: {error}") },
    };
    match output.status.code() {
        Some(0) => GateResult::Passed { finding: output.to_string() },
        Some(INCONCLUSIVE_EXIT_CODE) | None => {
            GateResult::Inconclusive { reason: output.to_string() }
        }
        Some(_) => GateResult::Failed { finding: output.to_string() },
    }
}

async fn http_get(address: &str) -> GateResult {
    let response = async {
        http_client::client()?.get(address).send().await.map_err(http_client::describe_error)
    };
    match response.await.map(|response| response.status().as_u16()) {
        Ok(status @ 200..300) => GateResult::Passed { finding: format!("status {status}") },
        Ok(status) => GateResult::Failed { finding: format!("status {status}") },
        Err(error) => GateResult::Inconclusive { reason: format!("no answer: {error}") },
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

    use super::*;

    async fn measure_script(script: &str, timeout: Duration) -> GateResult {
        let server = |name: &str| GateServer { name: name.parse().unwrap(), addresses: Vec::new() };
        let target = GateTarget {
            group: "web".parse().unwrap(),
            version: Some("v2".parse().unwrap()),
            updated: vec![server("web1")],
            not_updated: vec![server("web2"), server("web3")],
            window: Duration::from_secs(60),
            green_instances: Vec::new(),
        };
        let argv = ["sh", "-c", script].map(str::to_owned).to_vec();
        measure(&GateConfig { check: GateCheck::Command(argv), timeout }, &target).await
    }

    #[tokio::test]
    async fn http_gate_uses_the_status_and_fails_on_a_redirect() {
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        tokio::spawn(async move {
            for status in ["204 No Content", "302 Found\r\nlocation: /", "500 Error"] {
                let (mut stream, _) = listener.accept().await.unwrap();
                let _ = stream.read(&mut [0; 1024]).await.unwrap();
                let response = format!("HTTP/1.1 {status}\r\ncontent-length: 0\r\n\r\n");
                stream.write_all(response.as_bytes()).await.unwrap();
            }
        });
        let ask = async || http_get(&format!("http://user:secret@{address}/[1-3]")).await;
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
    async fn command_gate_uses_the_exit_code_and_is_inconclusive_on_timeout() {
        let minute = Duration::from_secs(60);
        let script = "echo $BATON_GROUP $BATON_VERSION, $BATON_UPDATED, $BATON_OTHERS";
        let finding = "exit code 0: web v2, web1, web2 web3".to_owned();
        assert_eq!(measure_script(script, minute).await, GateResult::Passed { finding });
        let finding = "exit code 3: 7 errors".to_owned();
        assert_eq!(
            measure_script("echo 7 errors; exit 3", minute).await,
            GateResult::Failed { finding }
        );
        let short = Duration::from_millis(50);
        for (script, timeout) in [("exit 75", minute), ("kill -9 $$", minute), ("sleep 60", short)]
        {
            let result = measure_script(script, timeout).await;
            assert!(matches!(result, GateResult::Inconclusive { .. }), "{script}: {result}");
        }
    }
}

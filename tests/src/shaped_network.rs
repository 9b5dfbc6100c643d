//! Simulates hosts with links of limited speed. Each host is a network namespace, and a bridge
//! connects them. Needs root and iproute2, and nftables for packet loss.

use std::ffi::OsStr;
use std::net::Ipv4Addr;
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use crate::binaries::run;
use crate::resource_usage::{children_cpu_time, cpu_time};

/// Speeds of a host's link in Mbit/s; `None` for no limit.
#[derive(Clone, Copy, Debug)]
pub struct HostLink {
    pub up: Option<f64>,
    pub down: Option<f64>,
    /// Share of the packets from and to the host that get lost.
    pub loss_percent: u8,
    /// Whether the host is in the second zone, which has a bridge of its own.
    pub is_remote: bool,
}

/// Bytes that have passed a device, including headers.
#[derive(Clone, Copy, Debug)]
pub struct LinkTraffic {
    pub sent: u64,
    pub received: u64,
}

/// Network of hosts, numbered from 0. Dropping it kills the processes that it started, and removes
/// the hosts.
pub struct ShapedNetwork {
    /// Name of the bridge's namespace, and the prefix of the hosts' namespaces.
    name: String,
    hosts: usize,
    /// Running processes, each with its host.
    processes: Vec<(usize, Child)>,
}

/// Runs a command line that must succeed. It is split at whitespace, without quoting.
fn run_checked(line: &str) -> String {
    let mut words = line.split_whitespace();
    run(Command::new(words.next().unwrap()).args(words)).assert_code(0).stdout
}

/// Limits the speed at which a device sends.
fn limit_rate(namespace: &str, device: &str, mbit: Option<f64>) {
    let Some(mbit) = mbit else { return };
    // The bucket must hold the bytes of 4 ms, the longest tick of a kernel, or the link would be
    // slower than it should be.
    let bucket = (mbit * 500.0).max(32_000.0);
    run_checked(&format!(
        "tc -n {namespace} qdisc add dev {device} root tbf rate {mbit}mbit burst {bucket} latency 50ms"
    ));
}

/// Drops a share of the packets that arrive at a device.
fn drop_packets(namespace: &str, device: &str, percent: u8) {
    if percent > 0 {
        run_checked(&format!(
            "ip netns exec {namespace} nft add table netdev loss ; add chain netdev loss {device} {{ type filter hook ingress \
             device {device} priority 0 ; numgen random mod 100 < {percent} drop ; }}"
        ));
    }
}

fn traffic(namespace: &str, device: &str) -> LinkTraffic {
    let stats = run_checked(&format!("ip -n {namespace} -json -stats link show {device}"));
    let stats: serde_json::Value = serde_json::from_str(&stats).unwrap();
    let bytes = |direction: &str| stats[0]["stats64"][direction]["bytes"].as_u64().unwrap();
    LinkTraffic { sent: bytes("tx"), received: bytes("rx") }
}

impl ShapedNetwork {
    /// Creates a host for each link. `congestion` names TCP's algorithm on all of them.
    pub fn new(links: &[HostLink], congestion: &str) -> Self {
        let name = format!("baton-shaped{}", std::process::id());
        run_checked(&format!("ip netns add {name}"));
        let mut network = Self { name: name.clone(), hosts: 0, processes: Vec::new() };
        run_checked(&format!("ip -n {name} link add bridge0 up type bridge"));
        run_checked(&format!("ip -n {name} link add bridge1 up type bridge"));
        run_checked(&format!(
            "ip -n {name} link add trunk0 up master bridge0 type veth peer trunk1"
        ));
        run_checked(&format!("ip -n {name} link set trunk1 up master bridge1"));
        for (at, link) in links.iter().enumerate() {
            let host = network.namespace(at);
            run_checked(&format!("ip netns add {host}"));
            network.hosts += 1;
            let zone = u8::from(link.is_remote);
            run_checked(&format!(
                "ip -n {name} link add port{at} up master bridge{zone} type veth peer eth0 netns {host}"
            ));
            run_checked(&format!(
                "ip -n {host} address add {}/24 dev eth0 noprefixroute",
                Self::address(at)
            ));
            run_checked(&format!("ip -n {host} link set lo up"));
            run_checked(&format!("ip -n {host} link set eth0 up"));
            // Setting the algorithm on the route avoids changing this machine's settings.
            run_checked(&format!("ip -n {host} route add default dev eth0 congctl {congestion}"));
            limit_rate(&host, "eth0", link.up);
            limit_rate(&name, &format!("port{at}"), link.down);
            drop_packets(&host, "eth0", link.loss_percent);
            drop_packets(&name, &format!("port{at}"), link.loss_percent);
        }
        network
    }

    pub fn address(host: usize) -> Ipv4Addr {
        Ipv4Addr::new(10, 219, 0, u8::try_from(host + 1).unwrap())
    }

    pub fn hosts(&self) -> usize {
        self.hosts
    }

    fn namespace(&self, host: usize) -> String {
        format!("{}-{host}", self.name)
    }

    /// Returns a command that runs on a host.
    pub fn command(&self, host: usize, program: impl AsRef<OsStr>) -> Command {
        let mut command = Command::new("ip");
        command.args(["netns", "exec", &self.namespace(host)]).arg(program);
        command
    }

    /// Starts a command of [`Self::command`], which runs until the network is dropped.
    pub fn start(&mut self, host: usize, command: &mut Command) {
        self.processes
            .push((host, command.stdin(Stdio::null()).stdout(Stdio::null()).spawn().unwrap()));
    }

    /// Kills the processes of a host.
    pub fn kill(&mut self, host: usize) {
        for (_, mut program) in self.processes.extract_if(.., |(of, _)| *of == host) {
            let _ = program.kill();
            let _ = program.wait();
        }
    }

    /// Returns the CPU time of the started processes and their finished children. A killed process
    /// counts as a child of the caller instead.
    pub fn cpu_time(&self) -> Duration {
        let pids = self.processes.iter().map(|(_, process)| process.id());
        pids.filter_map(|pid| Some(cpu_time(pid)? + children_cpu_time(pid)?)).sum()
    }

    /// Returns the sum of the peak resident memory of a host's processes.
    pub fn peak_memory_kib(&self, host: usize) -> u64 {
        let peak = |program: &Child| {
            let status = std::fs::read_to_string(format!("/proc/{}/status", program.id())).ok()?;
            status.split_once("VmHWM:")?.1.split_whitespace().next()?.parse::<u64>().ok()
        };
        self.processes.iter().filter(|(of, _)| *of == host).filter_map(|(_, it)| peak(it)).sum()
    }

    /// Returns the traffic of each host.
    pub fn traffic(&self) -> Vec<LinkTraffic> {
        (0..self.hosts).map(|host| traffic(&self.namespace(host), "eth0")).collect()
    }

    /// Returns the bytes that have gone from either zone to the other.
    pub fn cross_zone_bytes(&self) -> u64 {
        let LinkTraffic { sent, received } = traffic(&self.name, "trunk0");
        sent + received
    }
}

impl Drop for ShapedNetwork {
    fn drop(&mut self) {
        (0..self.hosts).for_each(|host| self.kill(host));
        for namespace in (0..self.hosts).map(|host| self.namespace(host)).chain([self.name.clone()])
        {
            run(Command::new("ip").args(["netns", "delete", &namespace]));
        }
    }
}

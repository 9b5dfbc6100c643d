//! Generates continuous HTTP traffic for the demo. If HAProxy is not installed, a built-in balancer
//! imitates it.

use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicUsize};
use std::time::Duration;

use baton_users::load::{LoadGenerator, LoadRequest};
use baton_users::probe;
use tokio::io::AsyncReadExt as _;
use tokio::net::TcpStream;
use tokio::task::{JoinSet, spawn_blocking};
use tokio::time::{sleep, timeout};

use super::layout::DemoNode;

/// Target rate, which a slow machine may not reach.
pub const REQUESTS_PER_SECOND: u32 = 240;
/// Maximum number of requests in flight. Twenty nodes can saturate one machine's CPUs, and requests
/// would then pile up without a limit.
const CONCURRENCY: usize = 24;
/// Check intervals and failure threshold of the built-in balancer. They match the HAProxy
/// configuration.
const AGENT_INTERVAL: Duration = Duration::from_millis(200);
const CHECK_INTERVAL: Duration = Duration::from_millis(500);
const CHECK_FALL: usize = 2;

/// State of a service in the built-in balancer, from its agent-check and its health check.
struct Backend {
    service_port: u16,
    agent_port: u16,
    agent_up: AtomicBool,
    weight: AtomicUsize,
    check_up: AtomicBool,
}

impl Backend {
    fn accepts_requests(&self) -> bool {
        self.agent_up.load(Relaxed) && self.check_up.load(Relaxed) && self.weight.load(Relaxed) > 0
    }

    fn apply_agent_response(&self, line: &str) {
        for word in line.split([' ', '\t', ',', '\r', '\n']).take_while(|w| !w.starts_with('#')) {
            match word.strip_suffix('%').map(str::parse) {
                Some(Ok(weight)) => self.weight.store(weight, Relaxed),
                _ if word == "up" => self.agent_up.store(true, Relaxed),
                _ if ["down", "fail", "stopped"].contains(&word) => {
                    self.agent_up.store(false, Relaxed);
                }
                _ => {}
            }
        }
    }
}

/// Chooses the port for each request: HAProxy's, or that of one of the services.
pub struct DemoBalancer {
    servers: Vec<Backend>,
    next_index: AtomicUsize,
    proxy_port: Option<u16>,
}

impl DemoBalancer {
    /// Sends requests to a load balancer that listens on this port.
    pub fn proxy(port: u16) -> Arc<Self> {
        Arc::new(Self {
            servers: Vec::new(),
            next_index: AtomicUsize::new(0),
            proxy_port: Some(port),
        })
    }

    /// Sends requests directly to the available services, round-robin.
    pub fn direct(nodes: &[DemoNode]) -> Arc<Self> {
        let server = |node: &DemoNode| Backend {
            service_port: node.service_port,
            agent_port: node.agent_port,
            agent_up: AtomicBool::new(true),
            weight: AtomicUsize::new(100),
            check_up: AtomicBool::new(false),
        };
        let servers = nodes.iter().map(server).collect();
        Arc::new(Self { servers, next_index: AtomicUsize::new(0), proxy_port: None })
    }

    /// Returns the port for the next request; `None` while no service takes requests.
    fn choose(&self) -> Option<u16> {
        if self.proxy_port.is_some() {
            return self.proxy_port;
        }
        let start_index = self.next_index.fetch_add(1, Relaxed) % self.servers.len().max(1);
        let candidates = self.servers.iter().cycle().skip(start_index).take(self.servers.len());
        candidates
            .into_iter()
            .find(|server| server.accepts_requests())
            .map(|server| server.service_port)
    }
}

/// Sends requests until it is dropped.
pub struct DemoTraffic {
    /// Load generator, which holds the results so far.
    pub load: LoadGenerator,
    _checks: JoinSet<()>,
}

impl DemoTraffic {
    /// Starts sending requests for `paths`, after the built-in balancer has had time to check the
    /// servers.
    pub async fn start(balancer: &Arc<DemoBalancer>, paths: Vec<String>) -> Self {
        let (balancer, mut checks) = (Arc::clone(balancer), JoinSet::new());
        spawn_checks(&balancer, &mut checks);
        sleep(CHECK_INTERVAL * 2).await;
        let load =
            LoadGenerator::start_with_users(CONCURRENCY, REQUESTS_PER_SECOND, move |number| {
                let path = paths
                    .get(number as usize % paths.len().max(1))
                    .map_or("/VERSION", String::as_str);
                Ok(LoadRequest::get(
                    loopback(balancer.choose().ok_or("no service takes requests")?),
                    path,
                ))
            });
        Self { load, _checks: checks }
    }
}

pub fn loopback(port: u16) -> SocketAddr {
    (Ipv4Addr::LOCALHOST, port).into()
}

/// Returns whether a local port responds to `path` with status 200.
pub async fn responds_ok(port: u16, path: &'static str, time_limit: Duration) -> bool {
    spawn_blocking(move || probe::fetch_body(loopback(port), path, time_limit))
        .await
        .is_ok_and(|response| response.is_ok())
}

/// Starts the built-in balancer's checks, if it is in use. They stop when `tasks` is dropped.
fn spawn_checks(balancer: &Arc<DemoBalancer>, tasks: &mut JoinSet<()>) {
    for index in 0..balancer.servers.len() {
        tasks.spawn(poll_agent(balancer.clone(), index));
        tasks.spawn(poll_health(balancer.clone(), index));
    }
}

async fn poll_agent(balancer: Arc<DemoBalancer>, index: usize) {
    let Some(server) = balancer.servers.get(index) else { return };
    loop {
        // Like HAProxy, ignore an agent that cannot be reached or says nothing.
        if let Ok(Ok(line)) = timeout(AGENT_INTERVAL, query_agent(server.agent_port)).await {
            server.apply_agent_response(&line);
        }
        sleep(AGENT_INTERVAL).await;
    }
}

async fn query_agent(port: u16) -> std::io::Result<String> {
    let mut stream = TcpStream::connect(("127.0.0.1", port)).await?;
    let mut line = Vec::new();
    while !line.contains(&b'\n') && stream.read_buf(&mut line).await? > 0 {}
    Ok(String::from_utf8_lossy(&line).lines().next().unwrap_or_default().to_owned())
}

async fn poll_health(balancer: Arc<DemoBalancer>, index: usize) {
    let Some(server) = balancer.servers.get(index) else { return };
    let mut failures = 0;
    loop {
        failures = if responds_ok(server.service_port, "/ready", CHECK_INTERVAL).await {
            0
        } else {
            failures + 1
        };
        if failures == 0 || failures >= CHECK_FALL {
            server.check_up.store(failures == 0, Relaxed);
        }
        sleep(CHECK_INTERVAL).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn healthy_balancer() -> Arc<DemoBalancer> {
        let (nodes, _) =
            super::super::layout::allocate(std::path::Path::new("/tmp/btn-x"), 2).unwrap();
        let balancer = DemoBalancer::direct(&nodes);
        balancer.servers.iter().for_each(|server| server.check_up.store(true, Relaxed));
        balancer
    }

    #[test]
    fn drained_down_and_unhealthy_servers_get_no_requests() {
        let balancer = healthy_balancer();
        let (first, other) = (&balancer.servers[0], balancer.servers[1].service_port);
        let all_to_other = || (0..6).all(|_| balancer.choose() == Some(other));
        assert!(!all_to_other());
        first.apply_agent_response("up 0%\n");
        assert!(all_to_other());
        first.apply_agent_response("up 100%\n");
        assert!(!all_to_other());
        first.apply_agent_response("down #up 100% soon\n");
        assert!(all_to_other());
        first.apply_agent_response("up 100%\n");
        first.check_up.store(false, Relaxed);
        assert!(all_to_other());
    }
}

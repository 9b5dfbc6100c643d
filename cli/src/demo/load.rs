//! Continuous requests, and a stand-in for a load balancer where none is installed.

use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicUsize};
use std::time::Duration;

use baton_users::load::{Load, Request};
use baton_users::probe;
use tokio::io::AsyncReadExt as _;
use tokio::net::TcpStream;
use tokio::task::{JoinSet, spawn_blocking};
use tokio::time::{sleep, timeout};

use super::plan::Node;

/// Requests per second, as far as the machine keeps up.
pub const PER_SECOND: u32 = 240;
/// Requests in progress at once. Twenty nodes can use up the processors of one machine, and requests without a limit would then pile up.
const USERS: usize = 24;
/// Intervals and threshold of the stand-in, the same as in the configuration of HAProxy.
const AGENT_INTERVAL: Duration = Duration::from_millis(200);
const CHECK_INTERVAL: Duration = Duration::from_millis(500);
const CHECK_FALL: usize = 2;

/// State of a service, as its agent and its health check tell the stand-in.
struct Server {
    service: u16,
    agent: u16,
    agent_up: AtomicBool,
    weight: AtomicUsize,
    check_up: AtomicBool,
}

impl Server {
    fn takes(&self) -> bool {
        self.agent_up.load(Relaxed) && self.check_up.load(Relaxed) && self.weight.load(Relaxed) > 0
    }

    fn receive(&self, line: &str) {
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

/// Destination of the requests.
pub struct Front {
    servers: Vec<Server>,
    next: AtomicUsize,
    proxy: Option<u16>,
}

impl Front {
    /// Sends requests to a load balancer that listens on this port.
    pub fn proxy(port: u16) -> Arc<Self> {
        Arc::new(Self { servers: Vec::new(), next: AtomicUsize::new(0), proxy: Some(port) })
    }

    /// Sends requests to the services themselves, chosen as a load balancer would.
    pub fn direct(nodes: &[Node]) -> Arc<Self> {
        let server = |node: &Node| Server {
            service: node.service,
            agent: node.agent,
            agent_up: AtomicBool::new(true),
            weight: AtomicUsize::new(100),
            check_up: AtomicBool::new(false),
        };
        let servers = nodes.iter().map(server).collect();
        Arc::new(Self { servers, next: AtomicUsize::new(0), proxy: None })
    }

    /// Returns the port for the next request; `None` while no service takes requests.
    fn choose(&self) -> Option<u16> {
        if self.proxy.is_some() {
            return self.proxy;
        }
        let from = self.next.fetch_add(1, Relaxed) % self.servers.len().max(1);
        let turn = self.servers.iter().cycle().skip(from).take(self.servers.len());
        turn.into_iter().find(|server| server.takes()).map(|server| server.service)
    }
}

/// Requests that continue until this value is dropped.
pub struct Traffic {
    /// Client, with the results so far.
    pub load: Load,
    _checks: JoinSet<()>,
}

impl Traffic {
    /// Starts to send requests for `paths`, once the stand-in has checked the servers.
    pub async fn start(front: &Arc<Front>, paths: Vec<String>) -> Self {
        let (front, mut checks) = (Arc::clone(front), JoinSet::new());
        watch(&front, &mut checks);
        sleep(CHECK_INTERVAL * 2).await;
        let load = Load::start_with_users(USERS, PER_SECOND, move |number| {
            let path =
                paths.get(number as usize % paths.len().max(1)).map_or("/VERSION", String::as_str);
            Ok(Request::get(local(front.choose().ok_or("no service takes requests")?), path))
        });
        Self { load, _checks: checks }
    }
}

/// Returns the address of a port of this host.
pub fn local(port: u16) -> SocketAddr {
    (Ipv4Addr::LOCALHOST, port).into()
}

/// Returns whether a port of this host answers with status 200.
pub async fn answers(port: u16, path: &'static str, within: Duration) -> bool {
    spawn_blocking(move || probe::ask(local(port), path, within))
        .await
        .is_ok_and(|answer| answer.is_ok())
}

/// Starts the checks of the stand-in, if it is used. They end when `tasks` is dropped.
fn watch(front: &Arc<Front>, tasks: &mut JoinSet<()>) {
    for n in 0..front.servers.len() {
        tasks.spawn(watch_agent(front.clone(), n));
        tasks.spawn(watch_check(front.clone(), n));
    }
}

async fn watch_agent(front: Arc<Front>, n: usize) {
    let Some(server) = front.servers.get(n) else { return };
    loop {
        // Like HAProxy, ignore an agent that cannot be reached or says nothing.
        if let Ok(Ok(line)) = timeout(AGENT_INTERVAL, ask_agent(server.agent)).await {
            server.receive(&line);
        }
        sleep(AGENT_INTERVAL).await;
    }
}

async fn ask_agent(port: u16) -> std::io::Result<String> {
    let mut stream = TcpStream::connect(("127.0.0.1", port)).await?;
    let mut line = Vec::new();
    while !line.contains(&b'\n') && stream.read_buf(&mut line).await? > 0 {}
    Ok(String::from_utf8_lossy(&line).lines().next().unwrap_or_default().to_owned())
}

async fn watch_check(front: Arc<Front>, n: usize) {
    let Some(server) = front.servers.get(n) else { return };
    let mut bad = 0;
    loop {
        bad = if answers(server.service, "/ready", CHECK_INTERVAL).await { 0 } else { bad + 1 };
        if bad == 0 || bad >= CHECK_FALL {
            server.check_up.store(bad == 0, Relaxed);
        }
        sleep(CHECK_INTERVAL).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn front() -> Arc<Front> {
        let (nodes, _) =
            super::super::plan::lay_out(std::path::Path::new("/tmp/btn-x"), 2).unwrap();
        let front = Front::direct(&nodes);
        front.servers.iter().for_each(|server| server.check_up.store(true, Relaxed));
        front
    }

    #[test]
    fn a_drained_a_down_and_an_ill_server_get_nothing() {
        let front = front();
        let (first, other) = (&front.servers[0], front.servers[1].service);
        let all_to_other = || (0..6).all(|_| front.choose() == Some(other));
        assert!(!all_to_other());
        first.receive("up 0%\n");
        assert!(all_to_other());
        first.receive("up 100%\n");
        assert!(!all_to_other());
        first.receive("down #up 100% soon\n");
        assert!(all_to_other());
        first.receive("up 100%\n");
        first.check_up.store(false, Relaxed);
        assert!(all_to_other());
    }
}

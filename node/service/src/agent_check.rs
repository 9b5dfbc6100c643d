//! Responds to HAProxy's agent-check with the state of this node's services. A service may have two
//! slots, each with its own instance.
//!
//! HAProxy connects every few seconds, may send a line (`agent-send`), and reads one line of
//! keywords (configuration manual, section 5.2, "agent-check"). baton sends only the keywords for
//! weight and operational state. `ready`, `drain` and `maint` are left to the admin: `ready` would
//! undo a MAINT that an admin has set.
//!
//! If HAProxy cannot reach an agent, it keeps the last state. So while the state of a service is
//! unknown, the connection is closed without a response.

use std::collections::BTreeMap;
use std::fmt;
use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

use baton_base::collect::CollectTree as _;
use baton_base::id::{GroupName, ReleaseId};
use baton_base::slot::{InstanceName, Slot};
use baton_traffic::balancer::upstream_selection::RELEASE_QUERY_SUFFIX;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpSocket, TcpStream};
use tokio::task::JoinHandle;
use tokio::time::{sleep, timeout};

use super::check_clients::{self, CheckClients, ClientKind};
use super::check_history::{CheckHistory, CheckKind, RegularClients};
use super::{check_request, http_check};
use baton_host::connection_limit::ConnectionLimiter;

/// Limit on concurrent connections. HAProxy checks every two seconds and disconnects at once, so
/// even many balancers stay far below it.
const CONNECTIONS_MAX: usize = 256;

/// Connections that the kernel holds until they are accepted.
const BACKLOG: u32 = 1024;

/// Limit on the client's line. Every group name is shorter.
const LINE_BYTES_MAX: usize = 128;

/// Timeout for sending the response, and for the client to disconnect afterwards.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(1);

/// Delay after a failed `accept`, for example when file descriptors have run out.
const ACCEPT_RETRY_DELAY: Duration = Duration::from_millis(50);

/// HAProxy's statistics page shows no more of a reason than this.
const REASON_CHARS_MAX: usize = 80;

/// State of a service as reported to HAProxy. The variants are ordered from best to worst.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum AgentState {
    /// The service gets requests, at this percentage of its configured weight.
    Up {
        /// From 0 to 100. Larger values are sent as 100.
        weight_percent: u8,
    },
    /// The service gets no new clients. Sticky sessions go on.
    Drain,
    /// The service gets no further clients, not even sticky ones.
    DownDrain,
    /// The other slot is serving. The weight of 0 survives a restart of HAProxy, even while this
    /// daemon is unreachable.
    Idle,
    /// The service must not be used.
    Down {
        /// Reason for the statistics page.
        reason: String,
    },
}

impl fmt::Display for AgentState {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Up { weight_percent } => writeln!(f, "up {}%", weight_percent.min(&100)),
            Self::Drain => f.write_str("up 0%\n"),
            Self::DownDrain => f.write_str("down #draining\n"),
            Self::Idle => f.write_str("down 0% #idle\n"),
            Self::Down { reason } => writeln!(f, "down #{}", one_line(reason)),
        }
    }
}

/// Reduces a reason to one line, because a line break would end the response.
pub(super) fn one_line(reason: &str) -> String {
    let printable = |c: char| if c.is_ascii_graphic() { c } else { ' ' };
    reason.trim().chars().take(REASON_CHARS_MAX).map(printable).collect()
}

/// States of the instances, and the checks that balancers have sent for them.
#[derive(Debug, Default)]
struct AgentData {
    states: BTreeMap<InstanceName, AgentState>,
    releases: BTreeMap<InstanceName, ReleaseId>,
    history: CheckHistory,
    clients: CheckClients,
    regular_clients: RegularClients,
    /// Whether the mesh has removed this server. Each check then fails.
    is_removed: bool,
}

type SharedAgentData = Arc<Mutex<AgentData>>;

/// Listener that responds to checks of this node's groups until it is dropped.
#[derive(Debug)]
pub struct AgentCheck {
    data: SharedAgentData,
    address: SocketAddr,
    server_task: JoinHandle<()>,
}

impl AgentCheck {
    /// Listens on `address`. Checks of a group get no response before the first [`Self::set`] for
    /// it.
    pub async fn bind(address: SocketAddr) -> io::Result<Self> {
        let listener = match address.ip() == Ipv6Addr::UNSPECIFIED {
            true => listen_dual_stack(address.port())?,
            false => TcpListener::bind(address).await?,
        };
        let address = listener.local_addr()?;
        let data = SharedAgentData::default();
        let server_task = tokio::spawn(serve(listener, data.clone()));
        Ok(Self { data, address, server_task })
    }

    pub fn local_addr(&self) -> SocketAddr {
        self.address
    }

    pub fn set(&self, instance: InstanceName, state: AgentState) {
        let mut data = lock(&self.data);
        let state = if data.is_removed { removed_state() } else { state };
        data.states.insert(instance, state);
    }

    /// Fails all checks from now on, because no deployment reaches this server any more.
    pub fn set_removed(&self) {
        let mut data = lock(&self.data);
        data.is_removed = true;
        data.states.values_mut().for_each(|state| *state = removed_state());
    }

    /// Sets the release that an instance runs.
    pub fn set_release(&self, instance: InstanceName, release: ReleaseId) {
        lock(&self.data).releases.insert(instance, release);
    }

    /// Returns the addresses that check a group again and again.
    pub(crate) fn regular_clients(&self, group: &GroupName) -> Vec<IpAddr> {
        lock(&self.data).regular_clients.of(Instant::now(), group)
    }

    /// Returns whether balancers check a group only per server, and never per slot.
    pub fn is_checked_as_whole(&self, group: &GroupName) -> bool {
        lock(&self.data).history.checks_only_whole_server(Instant::now(), group)
    }
}

impl Drop for AgentCheck {
    fn drop(&mut self) {
        self.server_task.abort();
    }
}

fn removed_state() -> AgentState {
    AgentState::Down { reason: "removed from the mesh".to_owned() }
}

/// Ignores poisoning: each change is a single step, so a panic leaves the data consistent.
fn lock(data: &SharedAgentData) -> std::sync::MutexGuard<'_, AgentData> {
    data.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Listens on all addresses, regardless of `net.ipv6.bindv6only`. Falls back to IPv4 if the kernel
/// has no IPv6.
fn listen_dual_stack(port: u16) -> io::Result<TcpListener> {
    let (socket, address) = match TcpSocket::new_v6() {
        Ok(socket) => {
            socket2::SockRef::from(&socket).set_only_v6(false)?;
            (socket, SocketAddr::from((Ipv6Addr::UNSPECIFIED, port)))
        }
        Err(_) => (TcpSocket::new_v4()?, (Ipv4Addr::UNSPECIFIED, port).into()),
    };
    socket.set_reuseaddr(true)?;
    socket.bind(address)?;
    socket.listen(BACKLOG)
}

async fn serve(listener: TcpListener, data: SharedAgentData) {
    let limiter = ConnectionLimiter::new(CONNECTIONS_MAX);
    loop {
        let Ok((stream, peer)) = listener.accept().await else {
            sleep(ACCEPT_RETRY_DELAY).await;
            continue;
        };
        let data = data.clone();
        // A client that disconnects early retries in two seconds.
        let response = async move { respond(stream, peer.ip(), &data).await };
        let response = timeout(check_clients::LONG_TIMEOUT + 2 * RESPONSE_TIMEOUT, response);
        tokio::spawn(limiter.serve(peer.ip(), response));
    }
}

async fn respond(mut stream: TcpStream, peer: IpAddr, data: &SharedAgentData) -> io::Result<()> {
    let limit = lock(data).clients.line_timeout(peer);
    let line = read_line(&mut stream, limit).await;
    if let Some(kind) = client_kind(line.as_deref()) {
        lock(data).clients.record(peer, kind);
    }
    let line = line.unwrap_or_default();
    lock(data).record_client(check_request::requested_group(&line).unwrap_or(&line), peer);
    let response = match check_request::requested_group(&line) {
        Some(path) => http_check::response(lock(data).health(path).as_ref()),
        None => {
            let instance = line.strip_suffix(RELEASE_QUERY_SUFFIX);
            let Some(state) = state_for(instance.unwrap_or(&line), data) else { return Ok(()) };
            let release =
                instance.and_then(|name| lock(data).releases.get(&name.parse().ok()?).copied());
            state.to_string() + &release.map(|release| format!("{release}\n")).unwrap_or_default()
        }
    };
    stream.write_all(response.as_bytes()).await?;
    stream.shutdown().await?;
    // Closing with unread bytes would reset the connection, and might discard the response.
    let mut unread = [0; LINE_BYTES_MAX];
    let hang_up = async { while let Ok(1..) = stream.read(&mut unread).await {} };
    let _ = timeout(RESPONSE_TIMEOUT, hang_up).await;
    Ok(())
}

fn client_kind(line: Option<&str>) -> Option<ClientKind> {
    match line {
        None => Some(ClientKind::Silent),
        Some(line) if line.ends_with(RELEASE_QUERY_SUFFIX) => Some(ClientKind::NginxDaemon),
        Some(line) => check_request::requested_group(line).map(|_| ClientKind::Http),
    }
}

/// Reads the client's line until it ends or the time is up. Returns `None` if nothing came in time.
async fn read_line(stream: &mut TcpStream, limit: Duration) -> Option<String> {
    let mut bytes = Vec::new();
    let mut reader = stream.take(LINE_BYTES_MAX as u64);
    let read = async {
        while !bytes.contains(&b'\n') {
            match reader.read_buf(&mut bytes).await {
                Ok(1..) => {}
                _ => break,
            }
        }
    };
    if timeout(limit, read).await.is_err() && bytes.is_empty() {
        return None;
    }
    Some(String::from_utf8_lossy(&bytes).lines().next().unwrap_or_default().trim().to_owned())
}

/// Returns the state of the group that the line names, or the worst state of all groups if the line
/// is empty.
///
/// Returns `None` for an unknown name, which means a configuration mistake or that this daemon has
/// just started.
fn state_for(line: &str, data: &SharedAgentData) -> Option<AgentState> {
    let AgentData { states, history, .. } = &mut *lock(data);
    if line.is_empty() {
        return worst_state(
            states.iter().filter(|(name, _)| name.slot == Slot::First).map(|(_, state)| state),
        )
        .cloned();
    }
    let name: InstanceName = line.parse().ok()?;
    let state = states.get(&name)?;
    history.record(Instant::now(), &name.name, CheckKind::Agent);
    Some(state.clone())
}

impl AgentData {
    /// Records a check of the group that `subject` begins with, or of all groups if it names none.
    fn record_client(&mut self, subject: &str, client: IpAddr) {
        let name = subject.split([':', '/', '?', ' ']).next().unwrap_or_default();
        let groups = self.states.keys().filter(|it| it.slot == Slot::First).map(|it| &it.name);
        for group in groups.filter(|group| name.is_empty() || group.as_str() == name) {
            self.regular_clients.record(Instant::now(), group, client);
        }
    }

    /// Returns the state for a health path: that of one slot for `web:1` and `web:2`, and otherwise
    /// that of the whole server.
    fn health(&mut self, path: &str) -> Option<AgentState> {
        let (path, now) =
            (path.split('?').next().unwrap_or_default().trim_end_matches('/'), Instant::now());
        let groups = self.states.keys().map(|it| it.name.clone()).collect_set();
        if path.is_empty() {
            groups.iter().for_each(|group| self.history.record(now, group, CheckKind::WholeServer));
            return worst_state(groups.iter().filter_map(|it| self.best_slot_state(it))).cloned();
        }
        let name = path
            .strip_suffix(":1")
            .unwrap_or(path)
            .parse()
            .ok()
            .filter(|it: &InstanceName| groups.contains(&it.name))?;
        let kind = match name.slot {
            Slot::Second => CheckKind::SecondSlot,
            // If a balancer also checks `web:2`, plain `web` means the first slot.
            Slot::First
                if path.ends_with(":1") || self.history.checks_second_slot(now, &name.name) =>
            {
                CheckKind::FirstSlot
            }
            Slot::First => CheckKind::WholeServer,
        };
        self.history.record(now, &name.name, kind);
        if kind == CheckKind::WholeServer {
            self.best_slot_state(&name.name).cloned()
        } else {
            self.states.get(&name).cloned()
        }
    }

    fn best_slot_state(&self, group: &GroupName) -> Option<&AgentState> {
        Slot::BOTH
            .iter()
            .filter_map(|it| self.states.get(&it.with_name(group)))
            .min_by_key(|it| (**it == AgentState::Idle, *it))
    }
}

fn worst_state<'a>(states: impl Iterator<Item = &'a AgentState>) -> Option<&'a AgentState> {
    states.max_by(|a, b| match (a, b) {
        (AgentState::Up { weight_percent: a }, AgentState::Up { weight_percent: b }) => b.cmp(a),
        _ => a.cmp(b),
    })
}

#[cfg(test)]
mod tests {
    use tokio::net::TcpSocket;

    use super::*;

    async fn agent(states: &[(&str, AgentState)]) -> AgentCheck {
        let agent = AgentCheck::bind("127.0.0.1:0".parse().unwrap()).await.unwrap();
        for (group, state) in states {
            agent.set(group.parse().unwrap(), state.clone());
        }
        agent
    }

    async fn query(agent: &AgentCheck, line: &str) -> String {
        let mut stream = TcpStream::connect(agent.local_addr()).await.unwrap();
        stream.write_all(line.as_bytes()).await.unwrap();
        let mut text = String::new();
        stream.read_to_string(&mut text).await.unwrap();
        text
    }

    fn up(weight_percent: u8) -> AgentState {
        AgentState::Up { weight_percent }
    }

    fn down(reason: &str) -> AgentState {
        AgentState::Down { reason: reason.into() }
    }

    #[tokio::test]
    async fn each_state_maps_to_its_keywords() {
        let agent = agent(&[]).await;
        for (state, expected) in [
            (up(100), "up 100%\n"),
            (up(7), "up 7%\n"),
            (up(255), "up 100%\n"),
            (AgentState::Drain, "up 0%\n"),
            (AgentState::DownDrain, "down #draining\n"),
            (down("not ready: status 503"), "down #not ready: status 503\n"),
            (down("a\nready up 100%\r\n\u{fc}"), "down #a ready up 100%\n"),
        ] {
            agent.set("web".parse().unwrap(), state);
            let response = query(&agent, "").await;
            assert_eq!(response.trim_end(), expected.trim_end());
            assert_eq!(response.matches('\n').count(), 1);
        }
    }

    #[tokio::test]
    async fn line_selects_group_and_empty_line_gets_worst_state() {
        let agent = agent(&[("api", up(50)), ("db", AgentState::Drain), ("web", up(100))]).await;
        assert_eq!(query(&agent, "web\n").await, "up 100%\n");
        assert_eq!(query(&agent, "api\r\n").await, "up 50%\n");
        assert_eq!(query(&agent, "").await, "up 0%\n");
        agent.set("db".parse().unwrap(), up(100));
        assert_eq!(query(&agent, "").await, "up 50%\n");
        agent.set("db".parse().unwrap(), down("gone"));
        assert_eq!(query(&agent, "\n").await, "down #gone\n");
    }

    #[tokio::test]
    async fn known_client_whose_line_is_late_gets_the_right_response() {
        let nginx_daemon = (format!("web:2{RELEASE_QUERY_SUFFIX}\n"), "up 100%\n");
        for (line, expected) in [nginx_daemon, ("GET /web HTTP/1.1\r\n\r\n".into(), "HTTP/1.")] {
            let agent = agent(&[("web", AgentState::Idle), ("web:2", up(100))]).await;
            let prompt_response = query(&agent, &line).await;
            assert!(prompt_response.starts_with(expected), "{prompt_response}");
            let mut stream = TcpStream::connect(agent.local_addr()).await.unwrap();
            sleep(2 * check_clients::SHORT_TIMEOUT).await;
            stream.write_all(line.as_bytes()).await.unwrap();
            let mut text = String::new();
            stream.read_to_string(&mut text).await.unwrap();
            assert_eq!(text, prompt_response);
        }
    }

    #[tokio::test]
    async fn the_default_address_answers_by_ipv4_and_ipv6() {
        let agent = AgentCheck::bind((Ipv6Addr::UNSPECIFIED, 0).into()).await.unwrap();
        let port = agent.local_addr().port();
        TcpStream::connect((Ipv4Addr::LOCALHOST, port)).await.unwrap();
        let has_ipv6 = std::net::UdpSocket::bind((Ipv6Addr::LOCALHOST, 0)).is_ok();
        assert_eq!(TcpStream::connect((Ipv6Addr::LOCALHOST, port)).await.is_ok(), has_ipv6);
    }

    #[tokio::test]
    async fn unknown_group_gets_no_response() {
        assert_eq!(query(&agent(&[]).await, "").await, "");
        let agent = agent(&[("web", up(100))]).await;
        assert_eq!(query(&agent, "shop\n").await, "");
        assert_eq!(query(&agent, "../etc\n").await, "");
    }

    #[tokio::test]
    async fn an_http_check_is_answered_on_the_same_port() {
        let agent = agent(&[("api", up(100)), ("web", AgentState::Drain)]).await;
        let request = |path: &str| format!("GET {path} HTTP/1.1\r\nHost: web1\r\n\r\n");
        assert!(query(&agent, &request("/api")).await.starts_with("HTTP/1.1 200 OK\r\n"));
        assert!(query(&agent, &request("/web")).await.starts_with("HTTP/1.1 503 draining\r\n"));
        assert!(query(&agent, &request("/")).await.starts_with("HTTP/1.1 503 draining\r\n"));
    }

    #[tokio::test]
    async fn flood_from_one_address_does_not_block_others() {
        let agent = agent(&[("web", up(100))]).await;
        let mut flood = Vec::new();
        for _ in 0..2 * CONNECTIONS_MAX {
            let socket = TcpSocket::new_v4().unwrap();
            socket.bind("127.0.0.66:0".parse().unwrap()).unwrap();
            flood.push(socket.connect(agent.local_addr()).await.unwrap());
        }
        assert_eq!(query(&agent, "web\n").await, "up 100%\n");
    }
}

//! Reader of the HAProxy beside this node. Decides nothing.
//!
//! HAProxy reports its state on its stats socket (management guide, section 9.3, "show stat"). A connection
//! takes one command, so each reading opens its own.

use std::collections::{BTreeMap, HashSet};
use std::io;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use baton_base::collect::CollectTree as _;
use baton_base::id::GroupName;
use baton_rollout::agent::balancer::{AgentCheckState, BackendServer, BalancerStatus};
use baton_rollout::agent::server_list::ServerList;
use baton_rollout::agent::visit::BalancerSite;
use baton_rollout::slot::ServerName;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::UnixStream;
use tokio::time::timeout;

use super::Balancer;
use super::Sight;
use super::configuration::mandate::Mandate;
use super::configuration::relist::Relisting;
use super::entrance::{self, Found};
use super::pace::Pace;
use super::processes::Counter;
use super::state_file::{self, StateFile};
use super::stats::{self, ConfiguredWeights};

/// Timeout of one reading. HAProxy answers within milliseconds.
const LOOK_WITHIN: Duration = Duration::from_secs(1);

/// Pause between two readings of the sites.
const SITES_EVERY: Duration = Duration::from_secs(5);

/// Bytes of an answer that are read: some 600 for each server, for the largest accepted number of servers.
const ANSWER_BYTES_MAX: u64 = 4 * 1024 * 1024;

/// Requests the statistics of all backends and servers (6) of all proxies (-1). HAProxy would take the name of a backend
/// for that of a frontend with the same name.
const STATISTICS: &str = "show stat -1 6 -1\n";

/// Requests the configured weights, which are not in the statistics, and other data.
const SERVERS_STATE: &str = "show servers state\n";

/// Requests facts about the process, among them its id.
const INFO: &str = "show info\n";

/// Stats socket of one HAProxy, and the backend that holds the servers of each group. Further ones follow it, each after a `+`.
#[derive(Clone, Debug)]
pub struct HaProxy {
    /// Stats socket of HAProxy.
    pub socket: PathBuf,
    /// Backends of each group.
    pub backends: BTreeMap<GroupName, String>,
}

/// Answers of HAProxy to [`STATISTICS`] and [`SERVERS_STATE`].
pub(super) struct Answers {
    pub(super) statistics: String,
    pub(super) states: String,
}

/// HAProxy as a [`Balancer`]. It asks the agents for the weights by itself.
pub struct Reader {
    haproxy: HaProxy,
    files: Vec<StateFile>,
    old: Counter,
    data_dir: PathBuf,
    sites: BTreeMap<GroupName, BalancerSite>,
    sites_due: Instant,
    paces: BTreeMap<GroupName, BTreeMap<ServerName, Pace>>,
}

impl Reader {
    /// Returns a reader that has not looked yet.
    pub fn new(haproxy: HaProxy, data_dir: &Path) -> Self {
        let file = |group| StateFile::new(state_file::path(&haproxy.socket, group));
        Self {
            files: haproxy.backends.keys().map(file).collect(),
            haproxy,
            old: Counter::default(),
            data_dir: data_dir.to_owned(),
            sites: BTreeMap::new(),
            sites_due: Instant::now(),
            paces: BTreeMap::new(),
        }
    }

    /// Reads the sites from HAProxy's file, because its socket does not tell them.
    fn read_sites(&mut self) {
        if Instant::now() < self.sites_due {
            return;
        }
        let site = |group: &GroupName| match entrance::find(&self.data_dir, group) {
            Found::At(entrance) => Some((group.clone(), entrance.site)),
            Found::Missing(_) | Found::Unknown => None,
        };
        self.sites = self.haproxy.backends.keys().filter_map(site).collect_map();
        self.sites_due = Instant::now() + SITES_EVERY;
    }
}

impl Balancer for Reader {
    async fn look(&mut self) -> Vec<Sight> {
        self.read_sites();
        let (Self { haproxy, files, old, sites, paces, data_dir, .. }, mut readings) =
            (self, Vec::new());
        let answers = haproxy.read().await;
        for ((group, backends), file) in haproxy.backends.iter().zip(files) {
            let ((mut status, _), backend) = (status_of(backends, &answers), first_of(backends));
            if let (Ok(answers), BalancerStatus::Seen(servers)) = (&answers, &mut status)
                && let Err(reason) = haproxy.add_old_requests(old, answers, backend, servers).await
            {
                status = BalancerStatus::Unreadable { reason };
            }
            if let (Ok(answers), BalancerStatus::Seen(servers)) = (&answers, &mut status) {
                let paces = paces.entry(group.clone()).or_default();
                paces.retain(|name, _| servers.contains_key(name));
                for (name, figures) in stats::figures(&answers.statistics, backend) {
                    if let Some(count) = servers.get_mut(&name).and_then(|it| it.requests.as_mut())
                    {
                        *count = paces.entry(name).or_default().complete(
                            Instant::now(),
                            *count,
                            figures,
                        );
                    }
                }
            }
            let mandate = Mandate::load(data_dir, group).ok().flatten();
            // The file comes first: once the leader knows of a drain, a restart of HAProxy must not undo it.
            match (&answers, &status) {
                (Ok(answers), BalancerStatus::Seen(servers)) => {
                    let ports = mandate
                        .as_ref()
                        .map(|mandate| mandate.untried_ports.clone())
                        .unwrap_or_default();
                    file.update(&answers.states, backend, servers, &ports)
                }
                _ => file.keep(),
            }
            let is_http = matches!(&status, BalancerStatus::Seen(all) if all.values().any(|it| it.requests.is_some()));
            let site = is_http.then(|| sites.get(group).cloned().unwrap_or_default());
            readings.push(Sight {
                group: group.clone(),
                status,
                remarks: Vec::new(),
                site,
                closure: None,
            });
        }
        readings
    }

    async fn relist(backend: &mut Relisting<'_>, next: &ServerList) -> Result<(), String> {
        backend.change_haproxy(next).await
    }
}

impl HaProxy {
    /// Adds the requests that old processes still have on the servers that get no new ones.
    async fn add_old_requests(
        &self,
        old: &mut Counter,
        answers: &Answers,
        backend: &str,
        servers: &mut BTreeMap<ServerName, BackendServer>,
    ) -> Result<(), String> {
        if servers.values().all(|server| server.sends) {
            return Ok(());
        }
        let addresses = stats::addresses(&answers.states);
        let mut drained: Vec<(SocketAddr, &mut BackendServer)> = servers
            .iter_mut()
            .filter(|(_, server)| !server.sends)
            .filter_map(|(name, it)| {
                Some((*addresses.get(&(backend.to_owned(), name.clone()))?, it))
            })
            .collect();
        let wanted: HashSet<_> = drained.iter().map(|(address, _)| *address).collect();
        // Asked after the statistics: a reload in between then counts requests twice, instead of not at all.
        let counts = old.count(self.process().await?, wanted).await;
        for (address, server) in &mut drained {
            // Until the count is there, a drain must go on waiting.
            let count = counts.as_ref().map_or(1, |counts| *counts.get(address).unwrap_or(&0));
            server.sessions = server.sessions.saturating_add(count);
        }
        Ok(())
    }

    /// Returns the id of the process that answers.
    pub(super) async fn process(&self) -> Result<u32, String> {
        self.about_process("Pid: ").await
    }

    /// Returns the number after `label` in what the answering process says of itself.
    pub(super) async fn about_process(&self, label: &str) -> Result<u32, String> {
        let info = self.look(INFO).await?;
        let number = info.lines().find_map(|line| line.strip_prefix(label)?.parse().ok());
        number.ok_or_else(|| format!("{} names no process", self.socket.display()))
    }

    /// Returns the servers of a group's backend, and the configured weight of each.
    pub async fn inspect(&self, group: &GroupName) -> (BalancerStatus, ConfiguredWeights) {
        let backend = self.backends.get(group).map_or(group.as_str(), String::as_str);
        status_of(backend, &self.read().await)
    }

    pub(super) async fn read(&self) -> Result<Answers, String> {
        let statistics = self.look(STATISTICS).await?;
        Ok(Answers { statistics, states: self.look(SERVERS_STATE).await? })
    }

    /// Returns the answer to a command, or says why there is none.
    async fn look(&self, command: &str) -> Result<String, String> {
        let socket = self.socket.display();
        match timeout(LOOK_WITHIN, self.ask(command)).await {
            Err(_) => Err(format!("{socket} did not answer within {LOOK_WITHIN:?}")),
            Ok(answer) => answer.map_err(|error| format!("{socket}: {error}")),
        }
    }

    async fn ask(&self, command: &str) -> io::Result<String> {
        let mut stream = UnixStream::connect(&self.socket).await?;
        stream.write_all(command.as_bytes()).await?;
        let mut answer = Vec::new();
        stream.take(ANSWER_BYTES_MAX).read_to_end(&mut answer).await?;
        Ok(String::from_utf8_lossy(&answer).into_owned())
    }
}

/// Returns the main one of a group's backends.
pub fn first_of(backends: &str) -> &str {
    backends.split('+').next().unwrap_or(backends)
}

/// Picks the servers of a group's backend. One that drains is in use for as long as a further backend sends to it.
fn status_of(
    backends: &str,
    answers: &Result<Answers, String>,
) -> (BalancerStatus, ConfiguredWeights) {
    let read = answers.as_ref().map_err(Clone::clone).and_then(|answers| {
        let weights = stats::weights(&answers.states, first_of(backends));
        let mut servers = stats::read(&answers.statistics, first_of(backends), &weights)?;
        // A further backend that a person has removed sends nothing.
        let further = backends
            .split('+')
            .skip(1)
            .filter_map(|it| stats::read(&answers.statistics, it, &weights).ok());
        for (name, other) in further.flatten().filter(|(_, it)| it.agent == AgentCheckState::Works)
        {
            let Some(server) = servers.get_mut(&name) else { continue };
            server.sends |= other.sends && server.state.starts_with("UP");
            server.sticky |= other.sticky;
            server.sessions = server.sessions.saturating_add(other.sessions);
        }
        Ok((BalancerStatus::Seen(servers), weights))
    });
    read.unwrap_or_else(|reason| (BalancerStatus::Unreadable { reason }, BTreeMap::new()))
}

#[cfg(test)]
mod tests {
    use tokio::net::UnixListener;

    use super::*;

    async fn seen_of(answer: Option<&'static str>) -> BalancerStatus {
        let dir = tempfile::tempdir().unwrap();
        let socket = dir.path().join("s");
        let listener = UnixListener::bind(&socket).unwrap();
        let serving = tokio::spawn(async move {
            let (mut stream, _) = listener.accept().await.unwrap();
            let mut asked = [0; 64];
            let read = stream.read(&mut asked).await.unwrap();
            assert_eq!(&asked[..read], b"show stat -1 6 -1\n");
            match answer {
                Some(answer) => stream.write_all(answer.as_bytes()).await.unwrap(),
                None => std::future::pending().await,
            }
        });
        let haproxy = HaProxy { socket, backends: BTreeMap::new() };
        let statistics = haproxy.look(STATISTICS).await;
        let answers = statistics.map(|statistics| Answers { statistics, states: String::new() });
        let (status, _) = status_of("shop", &answers);
        serving.abort();
        status
    }

    fn reason(status: BalancerStatus) -> String {
        match status {
            BalancerStatus::Unreadable { reason } => reason,
            BalancerStatus::Seen(servers) => panic!("{servers:?}"),
        }
    }

    #[tokio::test]
    async fn what_cannot_be_read_says_why() {
        assert!(reason(seen_of(None).await).contains("did not answer within 1s"));
        let none = reason(seen_of(Some("Permission denied\n\n")).await);
        assert_eq!(none, "HAProxy says: Permission denied");
        let nowhere = HaProxy { socket: "/nowhere/s".into(), backends: BTreeMap::new() };
        assert!(
            reason(status_of("shop", &nowhere.read().await).0).contains("/nowhere/s: No such file")
        );
    }

    #[tokio::test]
    async fn an_answer_is_read_whole() {
        let status = seen_of(Some(
            "# pxname,svname,qcur,scur,status,weight,agent_status,cookie,algo,\nshop,web1,0,0,UP,1,L7OK,\n\n",
        ));
        let BalancerStatus::Seen(servers) = status.await else { panic!("it was answered") };
        assert!(servers[&"web1".parse().unwrap()].sends);
    }
}

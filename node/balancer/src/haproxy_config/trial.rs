//! A *trial* verifies a reload: HAProxy must load the new configuration, and its checks must take
//! no healthy server down.

use std::path::Path;
use std::time::{Duration, Instant};

use baton_base::slot::Slot;
use baton_traffic::balancer::reading::{self, AgentCheckState};

use crate::haproxy_checks::{CheckedServer, HealthSnapshot};
use baton_api::client::ApiClient;
use baton_api::exit::Exit;
use baton_api::fix::Fix;
use baton_api::request::RolloutQuery;
use baton_api::shell::suggest;
use baton_api::view::{BalancerServer, BalancerView};

/// Time for a new process to respond. `systemctl reload` may return before HAProxy has read its
/// files.
pub const RELOAD_TIMEOUT: Duration = Duration::from_secs(10);

/// Time limit for the checks, however rarely HAProxy runs them.
const CHECKS_TIMEOUT: Duration = Duration::from_secs(300);

/// HAProxy spreads its first checks over time, so fast polling can restore the old file before the
/// last server is down.
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// Verification of one backend after a reload.
pub struct ReloadTrial<'a> {
    pub client: &'a ApiClient,
    pub view: &'a BalancerView,
    pub socket: &'a Path,
    pub backend: &'a str,
    /// State before any change, if HAProxy ran.
    pub health_before: Option<&'a HealthSnapshot>,
}

pub enum ReloadOutcome {
    /// No new process responds.
    NotLoaded,
    /// A server that had traffic and is ready is down. The message names the server and HAProxy's
    /// reason.
    Harmful(String),
    /// No healthy server is down. Contains any warnings.
    Passed(Vec<String>),
}

impl ReloadTrial<'_> {
    /// Waits for a process other than `old_pid`, and then watches its checks for `check_duration`.
    pub async fn run(&self, old_pid: Option<u32>, check_duration: Duration) -> ReloadOutcome {
        let (started, mut loaded_at) = (Instant::now(), None);
        let mut warnings = Vec::new();
        loop {
            let snapshot =
                HealthSnapshot::read(self.socket).await.ok().filter(|it| Some(it.pid) != old_pid);
            if let Some(snapshot) = snapshot {
                let servers: Vec<_> = self.servers(&snapshot).collect();
                if let Some(harm) = self.find_harmed_server(&servers).await {
                    return ReloadOutcome::Harmful(harm);
                }
                warnings = servers
                    .iter()
                    .filter_map(|(server, checked)| self.warning(server, checked))
                    .collect();
                // With a server-state file, a server stays up until `fall` checks have failed.
                let is_falling = servers
                    .iter()
                    .any(|(_, server)| server.status.gets_requests && server.status.fails_check);
                if loaded_at.get_or_insert_with(Instant::now).elapsed() > check_duration
                    && !is_falling
                {
                    return ReloadOutcome::Passed(warnings);
                }
            }
            if loaded_at.is_none() && started.elapsed() > RELOAD_TIMEOUT {
                return ReloadOutcome::NotLoaded;
            }
            if started.elapsed() > CHECKS_TIMEOUT {
                warnings.push(format!(
                    "HAProxy has not finished its checks within {CHECKS_TIMEOUT:?}. To see their result later: {}",
                    suggest(Fix::doctor())
                ));
                return ReloadOutcome::Passed(warnings);
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    /// Returns the servers of the group that the backend has.
    pub fn servers<'a>(
        &'a self,
        snapshot: &'a HealthSnapshot,
    ) -> impl Iterator<Item = (&'a BalancerServer, &'a CheckedServer)> {
        let matching = snapshot.servers.iter().filter(|server| server.backend == self.backend);
        matching.filter_map(|checked| {
            let name = checked.name.to_string();
            Some((self.view.servers.iter().find(|server| server.name == name)?, checked))
        })
    }

    async fn find_harmed_server(
        &self,
        servers: &[(&BalancerServer, &CheckedServer)],
    ) -> Option<String> {
        for (server, checked) in servers {
            // The change may have renamed the server, or moved it to another backend.
            let is_same = |earlier: &&CheckedServer| {
                (earlier.address.is_some() && earlier.address == checked.address)
                    || (earlier.backend == checked.backend && earlier.name == checked.name)
            };
            let servers_before =
                self.health_before.into_iter().flat_map(|snapshot| &snapshot.servers);
            let was_up = servers_before.filter(is_same).any(|it| it.status.gets_requests);
            if was_up && checked.status.state.starts_with("DOWN") && self.is_ready(checked).await {
                return Some(format!("{} is {}", server.name, checked.status.state));
            }
        }
        None
    }

    /// Returns whether the service behind a server passes its readiness probe. If the mesh cannot
    /// tell, the service counts as ready, because HAProxy had it up before.
    async fn is_ready(&self, server: &CheckedServer) -> bool {
        let rollout = match self.client.rollout(&self.view.group, &RolloutQuery::default()).await {
            Ok(rollout) => rollout,
            // The group has no release yet.
            Err(error) => return error.exit != Exit::Refused,
        };
        let node = &server.name.name;
        let second_slot_name = Slot::Second.with_name(node).to_string();
        let has_second_slot = self.view.servers.iter().any(|it| it.name == second_slot_name);
        let mut matching = rollout.nodes.iter().filter(|it| it.name == node.as_str());
        matching.any(|member| match member.ready_in {
            // A server with a permit may be restarting for a rollout, so it is expected to be down.
            _ if member.permit.is_some() => false,
            Some(slot) => slot == server.name.slot || !has_second_slot,
            // An older leader names no slot.
            None => matches!(member.condition.as_deref(), None | Some("available")),
        })
    }

    fn warning(&self, server: &BalancerServer, checked: &CheckedServer) -> Option<String> {
        let (name, status) = (&server.name, &checked.status);
        match server.agent_port {
            Some(port)
                if status.agent_check == AgentCheckState::Unreachable
                    && server.slot == Slot::First =>
            {
                Some(format!(
                    "HAProxy cannot reach the agent of {name} at tcp/{port}, so it does not learn whether the service is ready, and no drain \
                 succeeds. For the cause: {}",
                    suggest(Fix::doctor())
                ))
            }
            // The agent itself takes an empty slot down. So this service should get requests,
            // provided that the group has a release.
            _ if reading::fails_check(&status.state) && self.view.has_process.is_some() => {
                Some(format!("{name} is {}, so HAProxy sends nothing to it", status.state))
            }
            _ => None,
        }
    }
}

//! Trial of a new configuration: HAProxy has loaded it, and its checks take no healthy server down.

use std::path::Path;
use std::time::{Duration, Instant};

use baton_rollout::agent::balancer::AgentCheckState;
use baton_rollout::legacy_text;
use baton_rollout::slot::Slot;

use crate::checks::{CheckedServer, Checks};
use baton_api::client::Client;
use baton_api::exit::Exit;
use baton_api::request::Which;
use baton_api::view::{BalancerServer, BalancerView};

/// Time limit until a new process answers. `systemctl reload` may return before HAProxy has read its files.
pub const LOADS_WITHIN: Duration = Duration::from_secs(10);

/// Time limit for the checks, however rarely HAProxy runs them.
const CHECKED_WITHIN: Duration = Duration::from_secs(300);

/// Poll interval. HAProxy spreads its first checks over time, so the old file may be back before the last server is down.
const LOOK_EVERY: Duration = Duration::from_millis(50);

/// Backend whose new configuration is tried.
pub struct Trial<'a> {
    pub client: &'a Client,
    pub view: &'a BalancerView,
    pub socket: &'a Path,
    pub backend: &'a str,
    /// State before any change, if HAProxy ran.
    pub before: Option<&'a Checks>,
}

/// Result of a trial.
pub enum Verdict {
    /// No new process answers.
    NotLoaded,
    /// A server that got requests, and that is ready, is down. The text names it with HAProxy's reason.
    Harms(String),
    /// No such server is down, but there may be warnings.
    Passes(Vec<String>),
}

impl Trial<'_> {
    /// Waits for a process other than `old`, and then for the time of its checks.
    pub async fn run(&self, old: Option<u32>, checks_take: Duration) -> Verdict {
        let (begun, mut loaded_at) = (Instant::now(), None);
        let mut warnings = Vec::new();
        loop {
            let checks = Checks::read(self.socket).await.ok().filter(|it| Some(it.process) != old);
            if let Some(checks) = checks {
                let servers: Vec<_> = self.servers(&checks).collect();
                if let Some(harm) = self.harm(&servers).await {
                    return Verdict::Harms(harm);
                }
                warnings =
                    servers.iter().filter_map(|(server, now)| self.warning(server, now)).collect();
                // With a server-state file, a server stays up until `fall` checks have failed.
                let is_falling = servers.iter().any(|(_, it)| it.seen.sends && it.seen.fails_check);
                if loaded_at.get_or_insert_with(Instant::now).elapsed() > checks_take && !is_falling
                {
                    return Verdict::Passes(warnings);
                }
            }
            if loaded_at.is_none() && begun.elapsed() > LOADS_WITHIN {
                return Verdict::NotLoaded;
            }
            if begun.elapsed() > CHECKED_WITHIN {
                warnings.push(format!(
                    "HAProxy has not finished its checks within {CHECKED_WITHIN:?}. To see their result later: baton doctor"
                ));
                return Verdict::Passes(warnings);
            }
            tokio::time::sleep(LOOK_EVERY).await;
        }
    }

    /// Returns the servers of the group that the backend has.
    pub fn servers<'a>(
        &'a self,
        checks: &'a Checks,
    ) -> impl Iterator<Item = (&'a BalancerServer, &'a CheckedServer)> {
        let own = checks.servers.iter().filter(|server| server.backend == self.backend);
        own.filter_map(|checked| {
            let name = checked.name.to_string();
            Some((self.view.servers.iter().find(|server| server.name == name)?, checked))
        })
    }

    async fn harm(&self, servers: &[(&BalancerServer, &CheckedServer)]) -> Option<String> {
        for (server, now) in servers {
            // The change may have renamed the server, or moved it to another backend.
            let is_same = |it: &&CheckedServer| {
                (it.address.is_some() && it.address == now.address)
                    || (it.backend == now.backend && it.name == now.name)
            };
            let before = self.before.into_iter().flat_map(|checks| &checks.servers);
            let was_up = before.filter(is_same).any(|it| it.seen.sends);
            if was_up && now.seen.state.starts_with("DOWN") && self.is_ready(now).await {
                return Some(format!("{} is {}", server.name, now.seen.state));
            }
        }
        None
    }

    /// Returns whether the service behind a server passes its own probe. If the mesh cannot tell, HAProxy's earlier word counts.
    async fn is_ready(&self, server: &CheckedServer) -> bool {
        let rollout = match self.client.rollout(&self.view.group, &Which::default()).await {
            Ok(rollout) => rollout,
            // The group has no release yet.
            Err(failed) => return failed.exit != Exit::Refused,
        };
        let node = &server.name.name;
        let second = Slot::Second.with_name(node).to_string();
        let has_second = self.view.servers.iter().any(|it| it.name == second);
        let mut own = rollout.nodes.iter().filter(|it| it.name == node.as_str());
        own.any(|it| match it.ready_in {
            _ if it.permit.is_some() => false,
            Some(slot) => slot == server.name.slot || !has_second,
            // An older leader names no slot.
            None => matches!(it.condition.as_deref(), None | Some("available")),
        })
    }

    fn warning(&self, server: &BalancerServer, now: &CheckedServer) -> Option<String> {
        let (name, seen) = (&server.name, &now.seen);
        match server.agent_port {
            Some(port)
                if seen.agent == AgentCheckState::Unreachable && server.slot == Slot::First =>
            {
                Some(format!(
                    "HAProxy cannot reach the agent of {name}, so it does not learn whether the service is ready, and no drain \
                 succeeds. Open tcp/{port} on {name}, and see that baton runs there"
                ))
            }
            // The agent takes an empty slot down itself, so this is a service that should get requests, if the group has a release.
            _ if legacy_text::fails_check(&seen.state) && self.view.has_process.is_some() => {
                Some(format!("{name} is {}, so HAProxy sends nothing to it", seen.state))
            }
            _ => None,
        }
    }
}

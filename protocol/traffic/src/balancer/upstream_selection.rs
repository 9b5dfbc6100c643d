//! Selects the upstream servers for a balancer that has neither agent checks nor active health
//! checks, such as open-source nginx.
//!
//! The node on the balancer's machine queries each server's agent and checks its port, then applies
//! the result by reloading the balancer.

use core::net::SocketAddr;
use core::time::Duration;
use std::collections::{BTreeMap, BTreeSet};

use crate::balancer::reading::{AgentCheckState, BackendServer, Weighting};
use crate::balancer::weight::Weight;
use baton_base::collect::CollectTree as _;
use baton_base::id::ReleaseId;
use baton_base::slot::{ServerName, Slot};
use baton_base::time::Instant;

/// Checks in a row that must fail before a server is taken out.
const FAILURES_MAX: u32 = 3;

/// How long the last instance of a release still serves static files after it has lost its users.
/// Its drain waits that long.
pub const FILES_LINGER_DURATION: Duration = Duration::from_secs(3);

/// Suffix of an agent check query that requests the release in a second line of the response.
pub const RELEASE_QUERY_SUFFIX: &str = " release";

/// Result of one query to the agent of a server.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum AgentCheckResponse {
    /// The service is ready. With the weight 0, it drains.
    Up(Weight),
    /// The service must not be used.
    Down,
    /// The agent does not know the state of the service, or is unreachable. Its last response stays
    /// in force.
    Unknown(AgentCheckState),
}

/// What the node knows about one upstream server.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct UpstreamState {
    /// Weight that the agent reported last; `None` if it reported the service as down.
    agent_weight: Option<Weight>,
    agent_check: AgentCheckState,
    /// Checks in a row that have failed.
    failures: u32,
    /// Release that the agent reported last.
    release: Option<ReleaseId>,
    /// When the instance was last seen serving, or when it was first seen draining after that.
    served_at: Option<(Instant, Activity)>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Activity {
    Serving,
    Draining,
}

impl UpstreamState {
    /// Returns the state of a server that is new to the balancer. It gets users once a check
    /// passes, unless its agent objects. A second slot gets none until its agent reports it as up.
    pub fn new(slot: Slot) -> Self {
        let initial_weight = slot.pick([Some(Weight::FULL), None]);
        Self {
            agent_weight: initial_weight,
            agent_check: AgentCheckState::Works,
            failures: FAILURES_MAX,
            release: None,
            served_at: None,
        }
    }

    /// Returns a server as an earlier daemon has left it in the balancer.
    pub fn resumed(weight: Option<Weight>) -> Self {
        Self {
            agent_weight: weight,
            agent_check: AgentCheckState::Works,
            failures: 0,
            release: None,
            served_at: None,
        }
    }

    /// Records the agent's response, and whether the service's port accepted a connection.
    pub fn observe(&mut self, response: &AgentCheckResponse, accepts_connection: bool) {
        self.failures = match (accepts_connection, self.desired_weight()) {
            (true, _) => 0,
            (false, Some(_)) => self.failures.saturating_add(1),
            // A server that is out returns only with a check that passes. After a quick restart, it
            // would otherwise get users until its third failure, and that is enough to close its
            // permit.
            (false, None) => FAILURES_MAX,
        };
        (self.agent_weight, self.agent_check) = match *response {
            AgentCheckResponse::Up(weight) => (Some(weight), AgentCheckState::Works),
            AgentCheckResponse::Down => (None, AgentCheckState::Works),
            AgentCheckResponse::Unknown(agent_check) => (self.agent_weight, agent_check),
        };
    }

    /// Records the release in the agent's last response. With `None`, the earlier release stays in
    /// force.
    pub fn observe_release(&mut self, now: Instant, release: Option<ReleaseId>) {
        // An instance that has restarted during its drain has not passed its visit (baton's own
        // test requests) yet.
        let is_replaced = release
            .is_some_and(|new_release| self.release.replace(new_release) != Some(new_release));
        self.served_at = match self.served_at.filter(|_| !is_replaced) {
            _ if self.desired_weight().is_some() => Some((now, Activity::Serving)),
            Some((_, Activity::Serving)) if self.is_draining() => Some((now, Activity::Draining)),
            served_at => served_at.filter(|_| self.is_draining()),
        };
    }

    pub fn release(&self) -> Option<ReleaseId> {
        self.release
    }

    fn still_serves_files(&self, now: Instant) -> bool {
        matches!(self.served_at, Some((at, Activity::Draining)) if now.since(at) < FILES_LINGER_DURATION)
            && !self.fails_check()
    }

    /// Returns whether the agent last reported that the service drains. A machine that shuts down
    /// reports "down" instead.
    pub fn is_draining(&self) -> bool {
        self.agent_weight == Some(Weight(0))
    }

    fn desired_weight(&self) -> Option<Weight> {
        self.agent_weight.filter(|it| *it > Weight(0))
    }

    fn fails_check(&self) -> bool {
        self.failures >= FAILURES_MAX
    }

    /// Returns the server's entry for a balancer reading. `loaded_weight` is the weight that the
    /// balancer actually uses.
    pub fn to_backend_server(
        &self,
        address: SocketAddr,
        loaded_weight: Option<Weight>,
    ) -> BackendServer {
        let state = match (loaded_weight, self.agent_weight) {
            (Some(_), _) => "UP".to_owned(),
            (None, None) => "DOWN (agent)".to_owned(),
            (None, Some(Weight(0))) => "UP, weight 0".to_owned(),
            (None, Some(_)) => format!("DOWN, because {address} accepts no connection from there"),
        };
        BackendServer {
            gets_requests: loaded_weight.is_some(),
            fails_check: self.fails_check(),
            weighting: Weighting::Exact(loaded_weight.unwrap_or(Weight(0))),
            state,
            address: Some(address),
            agent_check: self.agent_check,
            ..BackendServer::up()
        }
    }
}

/// Returns the weights of the servers that should get users. Failed checks never take all servers
/// out: the fault may lie with the checking machine, and nothing is lost by trying.
pub fn weights<'a, K: Ord>(
    upstreams: impl Iterator<Item = (K, &'a UpstreamState)>,
) -> BTreeMap<K, Weight> {
    let mut candidates =
        Vec::from_iter(upstreams.filter_map(|(key, it)| Some((key, it.desired_weight()?, it))));
    if candidates.iter().any(|(.., upstream)| !upstream.fails_check()) {
        candidates.retain(|(.., upstream)| !upstream.fails_check());
    }
    candidates.into_iter().map(|(key, weight, _)| (key, weight)).collect_map()
}

/// Returns the instances to try for a file that another release lacks, each with its release. The
/// result is empty unless two releases are in service.
///
/// Only instances with users qualify, which excludes those that await their visit. Pages of a
/// release are still loading when its last instance loses its users, so that instance stays for
/// [`FILES_LINGER_DURATION`].
pub fn file_sources<'a, K: Ord>(
    now: Instant,
    upstreams: impl Iterator<Item = (K, &'a UpstreamState)>,
) -> BTreeMap<K, ReleaseId> {
    let (mut sources, mut lingering) = (BTreeMap::new(), Vec::new());
    for (key, upstream) in upstreams {
        match upstream.release {
            Some(release) if upstream.desired_weight().is_some() && !upstream.fails_check() => {
                sources.insert(key, release);
            }
            Some(release) if upstream.still_serves_files(now) => lingering.push((key, release)),
            _ => {}
        }
    }
    let in_service = sources.values().copied().collect_set();
    sources.extend(lingering.into_iter().filter(|(_, release)| !in_service.contains(release)));
    let release_count = sources.values().collect_set().len();
    if in_service.is_empty() || release_count < 2 { BTreeMap::new() } else { sources }
}

/// Returns the servers to list on disk while no server should get users, so that a balancer that
/// starts without this node still serves.
///
/// These are the servers that had users last. If none is left, they are the servers with one slot,
/// because one of two slots is idle. A group's only server starts in its first slot.
pub fn fallback_servers(
    servers: &BTreeSet<ServerName>,
    last_used: &BTreeSet<ServerName>,
) -> BTreeSet<ServerName> {
    let has_one_slot = |server: &&ServerName| {
        servers.iter().filter(|other| other.name == server.name).count() == 1
    };
    let is_single_server = servers.first().map(|it| &it.name) == servers.last().map(|it| &it.name);
    match servers & last_used {
        last_used_servers if last_used_servers.is_empty() && is_single_server => {
            servers.first().cloned().into_iter().collect_set()
        }
        last_used_servers if last_used_servers.is_empty() => {
            servers.iter().filter(has_one_slot).cloned().collect_set()
        }
        last_used_servers => last_used_servers,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const UNREACHABLE: AgentCheckResponse =
        AgentCheckResponse::Unknown(AgentCheckState::Unreachable);

    fn used(upstreams: &[UpstreamState]) -> Vec<usize> {
        weights(upstreams.iter().enumerate()).into_keys().collect()
    }

    #[test]
    fn unreachable_agent_changes_nothing() {
        let mut upstreams = [
            UpstreamState::resumed(Some(Weight(11))),
            UpstreamState::resumed(None),
            UpstreamState::new(Slot::Second),
        ];
        upstreams.iter_mut().for_each(|it| it.observe(&UNREACHABLE, true));
        assert_eq!(weights(upstreams.iter().enumerate()), [(0, Weight(11))].into());
    }

    #[test]
    fn checks_take_a_server_out_after_three_failures_and_never_all() {
        let mut upstreams = [
            UpstreamState::resumed(Some(Weight::FULL)),
            UpstreamState::resumed(Some(Weight::FULL)),
        ];
        for (failing, left) in
            [(0, &[0, 1][..]), (0, &[0, 1]), (0, &[1]), (1, &[1]), (1, &[1]), (1, &[0, 1])]
        {
            upstreams[failing].observe(&UNREACHABLE, false);
            assert_eq!(used(&upstreams), left);
        }
    }

    #[test]
    fn a_restarted_server_returns_only_with_a_check_that_passes() {
        for out in [AgentCheckResponse::Up(Weight(0)), AgentCheckResponse::Down] {
            let mut upstreams = [
                UpstreamState::resumed(Some(Weight::FULL)),
                UpstreamState::resumed(Some(Weight::FULL)),
            ];
            upstreams[0].observe(&out, true);
            for (accepts, expected) in [(false, &[1][..]), (false, &[1]), (true, &[0, 1])] {
                upstreams[0].observe(&AgentCheckResponse::Up(Weight::FULL), accepts);
                assert_eq!(used(&upstreams), expected);
            }
        }
    }

    #[test]
    fn fallback_excludes_idle_slots_and_servers_taken_out_earlier() {
        let of = |names: &str| names.split_whitespace().map(|it| it.parse().unwrap()).collect();
        for (servers, last_used, expected) in [
            ("a a:2", "a:2", "a:2"),
            ("a b", "b gone", "b"),
            ("a b", "", "a b"),
            ("a a:2 b", "gone", "b"),
        ] {
            assert_eq!(fallback_servers(&of(servers), &of(last_used)), of(expected));
        }
    }

    #[test]
    fn a_drain_takes_the_last_server_out() {
        let mut upstreams = [UpstreamState::resumed(Some(Weight::FULL))];
        upstreams[0].observe(&AgentCheckResponse::Up(Weight(0)), true);
        assert!(used(&upstreams).is_empty());
    }

    #[test]
    fn only_the_last_instance_of_a_release_serves_its_files_for_a_moment_longer() {
        let (old, new, up, drains) =
            (ReleaseId([1; 32]), ReleaseId([2; 32]), Weight::FULL, Weight(0));
        let mut upstreams = [UpstreamState::new(Slot::First), UpstreamState::new(Slot::First)];
        for (second, responses, asked) in [
            (0, [(up, old), (up, old)], 0),
            (1, [(drains, old), (up, old)], 0),
            (2, [(drains, new), (up, old)], 0),
            (9, [(up, new), (up, old)], 2),
            (20, [(up, new), (drains, old)], 2),
            (22, [(up, new), (drains, old)], 2),
            (23, [(up, new), (drains, old)], 0),
        ] {
            let now = Instant::ZERO.after(Duration::from_secs(second));
            for (upstream, (weight, release)) in upstreams.iter_mut().zip(responses) {
                upstream.observe(&AgentCheckResponse::Up(weight), true);
                upstream.observe_release(now, Some(release));
            }
            assert_eq!(
                file_sources(now, upstreams.iter().enumerate()).len(),
                asked,
                "at {second} s"
            );
        }
    }
}
